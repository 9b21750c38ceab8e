//! Retains the write queues of ordered topics while their broker names are down (docs/adr/0041). No I/O.
//!
//! Producers hash a key over all write queues of a topic. If a broker name left that list while it is down, the keys of
//! all names would move. So [`OrderedTopics`] records the queues, and routes list them in an *order configuration*
//! (RocketMQ's `orderTopicConf`). Invariants:
//! - A broker name with a master has the queues that the route table lists, so the record changes no route of a healthy
//!   cluster.
//! - A broker name without a master keeps its last write queues until an operator removes them.
//! - A topic that is recreated on other broker names inherits nothing.

use std::collections::{BTreeMap, BTreeSet};

use protocol::perm;
use serde::{Deserialize, Serialize};

use crate::route_table::{QUEUE_ENTRIES_MAX, RouteTable, TopicEntry};

/// The number of a topic's write queues, by broker name. A name that is closed to producers has 0.
type WriteQueues = BTreeMap<String, i32>;

/// The record of the ordered topics that have several broker names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct OrderedTopics {
    brokers: BTreeMap<String, MasterLocation>,
    topics: BTreeMap<String, WriteQueues>,
}

/// Where the last master of a broker name was.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MasterLocation {
    pub(crate) cluster: String,
    pub(crate) address: String,
    zone: Option<String>,
}

impl RouteTable {
    /// The write queues of the topic's broker names that are down, such as `broker-b:4`.
    pub(crate) fn down_queues_conf(&self, topic: &str) -> Option<String> {
        to_conf(self.down_write_queues(topic))
    }

    /// While a broker name of the topic is down: the order configuration that preserves the topic's full queue list for
    /// producers.
    pub(crate) fn order_conf_in_outage(&self, topic: &str, zone: Option<&str>) -> Option<String> {
        let is_in_zone = |name: &String| {
            let own = || self.location(name)?.zone;
            zone.is_none_or(|zone| own().is_some_and(|own| own.eq_ignore_ascii_case(zone)))
        };
        if !self.down_write_queues(topic).keys().any(is_in_zone) {
            return None;
        }
        let mut all = self.write_queues(topic);
        all.retain(|name, queues| *queues > 0 && is_in_zone(name));
        to_conf(all)
    }

    /// The broker names that have no registered process but still own keys of a served topic.
    pub(crate) fn down_brokers_of_ordered_topics(&self) -> BTreeMap<&str, &MasterLocation> {
        let served = self.ordered.topics.keys().filter(|topic| self.topics.contains_key(*topic));
        let down: BTreeSet<_> = served.flat_map(|topic| self.down_write_queues(topic).into_keys()).collect();
        let all = self.ordered.brokers.iter();
        let awaited = all.filter(|(name, _)| down.contains(*name) && !self.brokers.contains_key(*name));
        awaited.map(|(name, location)| (name.as_str(), location)).collect()
    }

    /// Brings the record up to date. Must be called before a broker leaves the table.
    pub(crate) fn update_ordered_record(&mut self) {
        if self.ordered_updated_at_generation == self.generation {
            return;
        }
        self.ordered_updated_at_generation = self.generation;
        let served =
            self.topics.iter().filter(|(_, topic)| has_key_hashed_queues(topic)).map(|(name, _)| name);
        let unserved = self.ordered.topics.keys().filter(|name| !self.topics.contains_key(*name));
        let mut record = OrderedTopics::default();
        let mut entries = 0;
        for topic in served.chain(unserved) {
            let queues = self.write_queues(topic);
            // With a single broker name, keys cannot move.
            if queues.len() > 1 && entries + queues.len() <= QUEUE_ENTRIES_MAX {
                entries += queues.len();
                record.topics.insert(topic.clone(), queues);
            }
        }
        let names: BTreeSet<_> = record.topics.values().flat_map(BTreeMap::keys).collect();
        let located = names.into_iter().filter_map(|name| Some((name.clone(), self.location(name)?)));
        record.brokers = located.collect();
        if record != self.ordered {
            self.ordered = record;
            self.ordered_revision += 1;
        }
    }

    /// Lets the keys of a broker name that is down move to the other names.
    pub(crate) fn unpin_sharding_keys(&mut self, broker_name: &str) {
        let all = self.ordered.topics.values_mut();
        for queues in all.filter_map(|topic| topic.get_mut(broker_name)) {
            *queues = 0;
            self.ordered_revision += 1;
            self.generation += 1;
        }
    }

    /// Removes the recorded queues of a deleted topic, everywhere or in one cluster.
    pub(crate) fn remove_ordered_topic(&mut self, topic: &str, cluster: Option<&str>) {
        let OrderedTopics { brokers, topics } = &mut self.ordered;
        let Some(queues) = topics.get_mut(topic) else { return };
        let is_elsewhere = |at: &MasterLocation| cluster.is_some_and(|cluster| cluster != at.cluster);
        queues.retain(|name, _| brokers.get(name).is_some_and(is_elsewhere));
        self.ordered_revision += 1;
        self.generation += 1;
    }

    /// The write queues of all broker names of a topic, whether they are up or down.
    fn write_queues(&self, topic: &str) -> WriteQueues {
        let listed = self.topics.get(topic).into_iter().flat_map(|listed| &listed.queues);
        let mut all = self.down_write_queues(topic);
        for (name, queues) in listed.filter(|(name, _)| self.is_up(name, topic)) {
            all.insert(name.clone(), if perm::is_writable(queues.perm) { queues.write_nums } else { 0 });
        }
        all
    }

    /// The recorded write queues of the broker names that are down.
    fn down_write_queues(&self, topic: &str) -> WriteQueues {
        let Some(recorded) = self.ordered.topics.get(topic) else { return WriteQueues::new() };
        let is_same = |listed: &TopicEntry| {
            has_key_hashed_queues(listed) && listed.queues.keys().any(|name| recorded.contains_key(name))
        };
        if !self.topics.get(topic).is_none_or(is_same) {
            return WriteQueues::new();
        }
        let down = recorded.iter().filter(|(name, queues)| **queues > 0 && !self.is_up(name, topic));
        down.map(|(name, queues)| (name.clone(), *queues)).collect()
    }

    /// Whether the table's entry for this broker name and topic is authoritative. A follower that replays its log may
    /// not have the topic yet.
    fn is_up(&self, broker_name: &str, topic: &str) -> bool {
        let is_listed = || self.topics.get(topic).is_some_and(|topic| topic.queues.contains_key(broker_name));
        let broker = self.brokers.get(broker_name);
        broker.is_some_and(|broker| broker.has_master() || (broker.raft_group && is_listed()))
    }

    fn location(&self, broker_name: &str) -> Option<MasterLocation> {
        let live = self.brokers.get(broker_name).filter(|broker| broker.has_master() || broker.raft_group);
        let Some(broker) = live else { return self.ordered.brokers.get(broker_name).cloned() };
        let address = broker.addresses.values().next()?.clone();
        Some(MasterLocation { cluster: broker.cluster.clone(), address, zone: broker.zone.clone() })
    }
}

/// Whether producers choose the queue by hashing a key. The queues of a static topic do not depend on its broker names.
fn has_key_hashed_queues(topic: &TopicEntry) -> bool {
    topic.mappings.is_empty() && topic.queues.values().any(|queues| queues.is_ordered || queues.is_lite)
}

/// The text of an order configuration; `None` if it would be empty, or if a name has one of its separators.
fn to_conf(queues: WriteQueues) -> Option<String> {
    if queues.is_empty() || queues.keys().any(|name| name.contains([':', ';'])) {
        return None;
    }
    let mut queues = Vec::from_iter(queues);
    // Without a configuration, producers sort the names as Java strings. Source: RocketMQ 5.3.3 `QueueData.compareTo`.
    queues.sort_by(|(one, _), (other, _)| one.encode_utf16().cmp(other.encode_utf16()));
    let parts: Vec<_> = queues.iter().map(|(name, count)| format!("{name}:{count}")).collect();
    Some(parts.join(";"))
}
