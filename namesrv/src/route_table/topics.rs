//! Requests of tools about topics: lists, deletion, permissions.

use std::collections::BTreeSet;

use protocol::perm;
use protocol::sys_flag::topic::{UNIT, UNIT_SUBSCRIPTION};

use crate::route_table::{NAME_BYTES_MAX, QUEUE_ENTRIES_MAX, RouteTable, TopicQueues};

/// Which topics to list, by their flags for RocketMQ's unit mode (`topicSysFlag`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnitTopics {
    /// Topics of a unit.
    Unit,
    /// Topics that a unit subscribes to.
    HasUnitSubscription,
    /// Topics that a unit subscribes to, and that are not unit topics.
    HasUnitSubscriptionAndNoUnit,
}

impl RouteTable {
    /// Every topic.
    pub fn all_topics(&self) -> Vec<String> {
        self.topics.keys().cloned().collect()
    }

    /// The topics that a cluster's brokers hold.
    pub fn topics_of_cluster(&self, cluster: &str) -> Vec<String> {
        let Some(names) = self.clusters.get(cluster) else { return Vec::new() };
        let found =
            self.topics.iter().filter(|(_, topic)| topic.queues.keys().any(|name| names.contains(name)));
        found.map(|(name, _)| name.clone()).collect()
    }

    /// The cluster and broker names, which are system topics, and the address of any one broker.
    pub fn system_topics(&self) -> (Vec<String>, Option<String>) {
        let names = self.clusters.iter().flat_map(|(cluster, names)| std::iter::once(cluster).chain(names));
        let names: BTreeSet<_> = names.cloned().collect();
        let address = self.brokers.values().find_map(|broker| broker.addresses.values().next().cloned());
        (names.into_iter().collect(), address)
    }

    /// The topics with these unit flags, by their flags on the first broker that holds them.
    pub fn unit_topics(&self, which: UnitTopics) -> Vec<String> {
        let is_match = |flag: i32| match which {
            UnitTopics::Unit => flag & UNIT != 0,
            UnitTopics::HasUnitSubscription => flag & UNIT_SUBSCRIPTION != 0,
            UnitTopics::HasUnitSubscriptionAndNoUnit => flag & UNIT_SUBSCRIPTION != 0 && flag & UNIT == 0,
        };
        let flagged = self.topics.iter().filter(|(_, topic)| {
            topic.queues.values().next().is_some_and(|queues| is_match(queues.sys_flag))
        });
        flagged.map(|(name, _)| name.clone()).collect()
    }

    /// Removes a topic, everywhere or on the brokers of one cluster.
    pub fn delete_topic(&mut self, topic: &str, cluster: Option<&str>) {
        self.remove_ordered_topic(topic, cluster);
        let names: Vec<_> = match (cluster, self.topics.get(topic)) {
            (None, Some(entry)) => entry.queues.keys().cloned().collect(),
            (Some(cluster), Some(_)) => self.clusters.get(cluster).into_iter().flatten().cloned().collect(),
            (_, None) => return,
        };
        for name in names {
            self.drop_queues(&name, |candidate| candidate == topic);
        }
    }

    /// Adds a topic for an admin tool. Returns false and changes nothing if a broker name is unknown or the table is full.
    pub fn register_topic(&mut self, topic: &str, queues: &[(String, TopicQueues)]) -> bool {
        let known = queues.iter().all(|(name, _)| self.brokers.contains_key(name));
        let fits = topic.len() <= NAME_BYTES_MAX && self.queue_entries + queues.len() <= QUEUE_ENTRIES_MAX;
        if !known || !fits {
            return false;
        }
        for (name, queues) in queues {
            self.set_queues(topic, name, *queues);
        }
        true
    }

    /// Removes the write permission from all queues of a broker name, until its next changed registration; returns how
    /// many topics it has.
    pub fn wipe_write_perm(&mut self, broker_name: &str) -> usize {
        self.unpin_sharding_keys(broker_name);
        self.update_queues(broker_name, |queues| TopicQueues {
            is_write_perm_wiped: queues.is_write_perm_wiped || perm::is_writable(queues.perm),
            ..queues.without_write()
        })
    }

    /// Restores the write permission that [`Self::wipe_write_perm`] removed from a broker name; returns its number of topics.
    pub fn add_write_perm(&mut self, broker_name: &str) -> usize {
        self.update_queues(broker_name, |queues| {
            let restored = if queues.is_write_perm_wiped { perm::WRITE } else { 0 };
            TopicQueues { perm: queues.perm | restored, is_write_perm_wiped: false, ..queues }
        })
    }
}
