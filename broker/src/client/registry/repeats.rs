//! Heartbeats that repeat the last one of their connection, as nearly all do. They are not registered again.
//!
//! Always true: a heartbeat only renews its client if registering it would change nothing else.

use std::sync::Arc;
use std::time::Instant;

use protocol::body::{ConsumerData, HeartbeatData};

use super::{Client, ClientRegistry};
use crate::client::consumers::{ConsumerGroup, ConsumerSettings};

/// A heartbeat that was registered whole.
#[derive(Debug)]
pub(in crate::client) struct LastHeartbeat {
    /// The hash of what its header says about the client.
    pub(in crate::client) sender_hash: u64,
    pub(in crate::client) body_hash: u64,
    pub(in crate::client) data: HeartbeatData,
}

impl<C: Clone> ClientRegistry<C> {
    /// Keeps a heartbeat that has just been registered, until its connection is closed.
    pub(in crate::client) fn keep_heartbeat(&mut self, connection_id: u64, last: LastHeartbeat) {
        if let Some(memberships) = self.connections.get_mut(&connection_id) {
            memberships.last = Some(Arc::new(last));
        }
    }

    pub(in crate::client) fn last_heartbeat(&self, connection_id: u64) -> Option<Arc<LastHeartbeat>> {
        self.connections.get(&connection_id)?.last.clone()
    }

    /// Renews a client whose heartbeat repeats its last one. Returns false if that has to be registered again, because a group has
    /// changed since. While a group's filters change, each of its heartbeats counts.
    pub(in crate::client) fn renew(
        &mut self,
        connection_id: u64,
        data: &HeartbeatData,
        (now, now_ms): (Instant, i64),
    ) -> bool {
        let renew = |client: Option<&mut Client<C>>| {
            client.map(|client| (client.last_heartbeat, client.last_heartbeat_ms) = (now, now_ms)).is_some()
        };
        data.consumer_data_set.iter().all(|consumer| {
            let name = consumer.group_name.as_str();
            let group = self.consumers.get_mut(name).filter(|group| group.knows(connection_id, consumer));
            !self.filters.has_changed_in(name)
                && renew(group.and_then(|group| group.members.get_mut(&connection_id)))
        }) && data.producer_data_set.iter().all(|producer| {
            let group = self.producers.groups.get_mut(producer.group_name.as_str());
            renew(group.and_then(|members| members.get_mut(&connection_id)))
        })
    }
}

impl<C> ConsumerGroup<C> {
    /// Whether the group still has all that this member's last heartbeat has told it.
    fn knows(&self, connection_id: u64, consumer: &ConsumerData) -> bool {
        let wanted = &consumer.subscription_data_set;
        self.settings == ConsumerSettings::of(consumer)
            && self.own.get(&connection_id).is_some_and(|member| !member.filters.0.is_empty())
            && self.subscriptions.len() == wanted.len()
            && wanted.iter().all(|data| {
                let known = self.subscriptions.get(data.topic.as_str());
                known.is_some_and(|known| known.data.sub_version >= data.sub_version)
            })
    }
}
