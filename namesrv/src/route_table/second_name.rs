//! A second broker name for the producers of a Raft group (docs/design/membership.md#several-groups-and-names).
//!
//! RocketMQ's producers retry a failed send at another broker name. A topic on a single group has no other, so its
//! route gets a second name that leads to a follower, which forwards to the leader. Consumers ignore it, because it has
//! no read queues.
//!
//! Invariant: the second name has as many write queues as the first, whichever replicas are up. So a key hashes to the
//! same queue with and without it.

use std::collections::BTreeMap;

use protocol::body::{BrokerData, QueueData, TopicRouteData};
use protocol::broker_name::SECOND_NAME_SUFFIX;
use protocol::{LanguageCode, RemotingCommand, perm, topic};

use crate::route_table::{MASTER_ID, RouteTable};

/// The first version of RocketMQ's client that retries at another broker name. Source: `MQVersion.V4_0_0`.
const FIRST_VERSION_WITH_RETRY: i32 = 213;

/// Whether a route request comes from RocketMQ's Java client. Of all clients and tools that claim to be Java, only that
/// client omits `acceptStandardJsonOnly`.
pub(crate) fn is_java_client(request: &RemotingCommand, accepts_standard_json_only: Option<bool>) -> bool {
    request.language == LanguageCode::Java
        && request.version >= FIRST_VERSION_WITH_RETRY
        && accepts_standard_json_only.is_none()
}

impl RouteTable {
    /// Adds the second name, if the topic exists only on one Raft group.
    pub(crate) fn add_second_name(&self, topic_name: &str, route: &mut TopicRouteData) {
        let has_order = route.order_topic_conf.as_ref().is_some_and(|order| !order.is_empty());
        if has_order || route.topic_queue_mapping_by_broker.is_some() || self.is_internal_topic(topic_name) {
            return;
        }
        let Some(topic) = self.topics.get(topic_name).filter(|topic| topic.queues.len() == 1) else { return };
        let Some((name, queues)) = topic.queues.first_key_value() else { return };
        let Some(broker) = self.brokers.get(name).filter(|broker| broker.raft_group) else { return };
        if queues.is_ordered || !perm::is_writable(queues.perm) {
            return;
        }
        // While no follower is registered, the second name leads to the leader, so that the queue count is constant.
        let addresses = broker.route_addresses();
        let Some(address) = addresses.values().nth(1).or_else(|| addresses.values().next()) else { return };
        let second_name = format!("{name}{SECOND_NAME_SUFFIX}");
        route.queue_datas.push(QueueData {
            broker_name: second_name.clone(),
            read_queue_nums: 0,
            write_queue_nums: queues.write_nums,
            perm: perm::WRITE,
            topic_sys_flag: queues.sys_flag,
        });
        route.broker_datas.push(BrokerData {
            cluster: broker.cluster.clone(),
            broker_name: second_name,
            broker_addrs: BTreeMap::from([(MASTER_ID, address.clone())]),
            zone_name: broker.zone.clone(),
            enable_acting_master: broker.enable_acting_master,
        });
    }

    /// Whether the topic belongs to the system or to a consumer group. Tools read the routes of such topics to find brokers.
    fn is_internal_topic(&self, name: &str) -> bool {
        topic::is_system(name)
            || topic::is_retry(name)
            || topic::is_dlq(name)
            || name.ends_with(topic::REPLY_SUFFIX)
            || self.clusters.contains_key(name)
            || self.brokers.contains_key(name)
    }
}

#[cfg(test)]
#[path = "second_name_tests.rs"]
mod tests;
