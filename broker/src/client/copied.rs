//! The consumers that a replica has copied from its peers, until their own heartbeats arrive. Pure.
//!
//! Always true: a member is copied once at most. Its copy ends with its first heartbeat here, or when any peer that listed it no
//! longer does. So replicas that copy from each other cannot keep a departed member alive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol::body::{Connection, ConsumerConnection};

use super::consumers::ConsumerSettings;
use super::subscription::Subscription;

/// The copies of one replica, by group. The limits of the peers' registries bound them.
#[derive(Debug, Default)]
pub(super) struct CopiedGroups(BTreeMap<String, CopiedGroup>);

/// One group, as the peers know it.
#[derive(Debug)]
pub(super) struct CopiedGroup {
    pub(super) settings: ConsumerSettings,
    pub(super) subscriptions: BTreeMap<Box<str>, Arc<Subscription>>,
    /// By client id.
    members: BTreeMap<String, CopiedMember>,
    /// The ids that were copied before, or needed no copy.
    seen: BTreeSet<String>,
}

#[derive(Debug)]
struct CopiedMember {
    connection: Connection,
    /// The addresses of the peers that have listed it.
    listed_by: BTreeSet<String>,
}

impl CopiedGroup {
    pub(super) fn members(&self) -> impl Iterator<Item = &Connection> {
        self.members.values().map(|member| &member.connection)
    }
}

impl CopiedGroups {
    /// A group, while it has a copied member.
    pub(super) fn get(&self, group: &str) -> Option<&CopiedGroup> {
        self.0.get(group).filter(|group| !group.members.is_empty())
    }

    /// The groups that have a copied member.
    pub(super) fn names(&self) -> Vec<String> {
        self.0.keys().filter(|name| self.get(name).is_some()).cloned().collect()
    }

    /// Applies a peer's list of a group. `connected` has the ids that need no copy. Returns whether a member has left.
    pub(super) fn apply(
        &mut self,
        name: &str,
        peer: &str,
        list: ConsumerConnection,
        connected: BTreeSet<String>,
    ) -> bool {
        if list.connection_set.is_empty() && !self.0.contains_key(name) {
            return false;
        }
        let group = self.0.entry(name.to_owned()).or_insert_with(|| CopiedGroup {
            settings: ConsumerSettings {
                consume_type: list.consume_type.unwrap_or_default(),
                message_model: list.message_model.unwrap_or_default(),
                consume_from_where: list.consume_from_where.unwrap_or_default(),
            },
            subscriptions: BTreeMap::new(),
            members: BTreeMap::new(),
            seen: BTreeSet::new(),
        });
        for (topic, data) in list.subscription_table {
            let known = group.subscriptions.get(topic.as_str());
            if known.is_none_or(|known| known.data.sub_version < data.sub_version) {
                group.subscriptions.insert(topic.into(), Arc::new(Subscription::new(data)));
            }
        }
        group.seen.extend(connected);
        let mut listed = BTreeSet::new();
        for connection in list.connection_set {
            let id = connection.client_id.clone();
            if group.seen.insert(id.clone()) {
                group.members.insert(id.clone(), CopiedMember { connection, listed_by: BTreeSet::new() });
            }
            if let Some(member) = group.members.get_mut(&id) {
                member.listed_by.insert(peer.to_owned());
            }
            listed.insert(id);
        }
        let before = group.members.len();
        group.members.retain(|id, member| listed.contains(id) || !member.listed_by.contains(peer));
        group.members.len() < before
    }

    /// Ends the copy of a member; returns whether there was one.
    pub(super) fn remove(&mut self, group: &str, client_id: &str) -> bool {
        self.0.get_mut(group).is_some_and(|group| {
            group.seen.insert(client_id.to_owned());
            group.members.remove(client_id).is_some()
        })
    }
}
