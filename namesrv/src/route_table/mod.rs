//! The route table: which broker holds which queues of which topic, and which brokers are alive.
//!
//! Time is an argument, and there is no I/O. Invariants:
//! - a topic has at least one queue entry, and each entry's broker name was registered;
//! - a broker name has at least one address and belongs to the cluster that lists it;
//! - every address in the table has a [`BrokerLiveInfo`], and is removed with it;
//! - `generation` grows whenever a response to a client may have changed.
//!
//! The operations are in `registration`, `removal`, `route`, `topics` and `ordered_topics`. Called by `requests`, under
//! one lock.

pub(crate) mod advertised;
pub(crate) mod name_snapshot;
pub(crate) mod ordered_topics;
pub(crate) mod registration;
pub(crate) mod removal;
pub(crate) mod route;
pub(crate) mod second_name;
pub(crate) mod topics;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use protocol::body::DataVersion;
use protocol::json::Value;
use protocol::{perm, topic};

use crate::route_table::advertised::AdvertisedAddresses;
use crate::route_table::ordered_topics::OrderedTopics;

/// The id of a master.
pub const MASTER_ID: i64 = 0;

/// A broker without a heartbeat for this long is removed, unless its registration sets a timeout. Source: RocketMQ
/// 5.3.3 `RouteInfoManager.DEFAULT_BROKER_CHANNEL_EXPIRED_TIME`.
pub const DEFAULT_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(120);

/// How many addresses may be registered at a time.
pub const ADDRESSES_MAX: usize = 10_000;

/// How many addresses may be registered over one connection: one, or those of a few brokers in one process.
pub const ADDRESSES_PER_CONNECTION_MAX: usize = 64;

/// The limit for queue entries (a topic on a broker name) of the whole table. At about 150 bytes each they stay below
/// 150 MiB.
pub const QUEUE_ENTRIES_MAX: usize = 1_000_000;

/// The longest name or address in the table.
pub const NAME_BYTES_MAX: usize = 512;

/// The largest static topic mapping, as JSON.
pub const MAPPING_BYTES_MAX: usize = 64 * 1024;

/// The most static topic mappings in the whole table.
pub const MAPPINGS_MAX: usize = 4_096;

/// The limit for filter servers of one broker. RocketMQ 5 has none any more.
pub const FILTER_SERVERS_MAX: usize = 64;

/// The settings that affect the route table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RouteRules {
    /// A full registration removes the topics that it does not name.
    pub delete_missing_topics: bool,
    /// Where a master is missing, the slave with the smallest id is shown as id 0, without write permission.
    pub support_acting_master: bool,
}

/// One broker process: its cluster and its address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BrokerAddress {
    /// Name of the cluster.
    pub cluster: String,
    /// `ip:port` that clients use.
    pub address: String,
}

/// Queues of one topic on one broker name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicQueues {
    /// Queues to read from.
    pub read_nums: i32,
    /// Queues to write to.
    pub write_nums: i32,
    /// Permission bits.
    pub perm: i32,
    /// RocketMQ's `topicSysFlag`: the flags of its unit mode.
    pub sys_flag: i32,
    /// Whether the topic is ordered (FIFO).
    pub is_ordered: bool,
    /// Whether the topic has lite topics (lightweight subtopics), whose names choose the queue.
    pub is_lite: bool,
    /// Whether an operator has removed a write permission that the broker had registered.
    pub is_write_perm_wiped: bool,
}

impl TopicQueues {
    /// Clamps the queue counts, because clients allocate memory for each queue in a route.
    pub(crate) fn with_clamped_counts(self) -> Self {
        let number = |queues: i32| queues.clamp(0, topic::QUEUES_MAX);
        Self { read_nums: number(self.read_nums), write_nums: number(self.write_nums), ..self }
    }

    pub(crate) fn without_write(self) -> Self {
        Self { perm: self.perm & !perm::WRITE, ..self }
    }
}

/// A topic on all the brokers that hold it.
#[derive(Debug, Default)]
pub(crate) struct TopicEntry {
    /// By broker name.
    pub(crate) queues: BTreeMap<String, TopicQueues>,
    /// Static topic mappings by broker name, passed on unchanged.
    pub(crate) mappings: BTreeMap<String, Value>,
    /// The broker names whose last registration had the topic but not its known mapping.
    pub(crate) unconfirmed_mappings: BTreeSet<String>,
}

impl TopicEntry {
    /// Removes the static mapping of a broker name; false if there was none.
    pub(crate) fn drop_mapping(&mut self, broker_name: &str) -> bool {
        self.unconfirmed_mappings.remove(broker_name);
        self.mappings.remove(broker_name).is_some()
    }
}

/// A broker name and its processes.
#[derive(Debug)]
pub(crate) struct BrokerEntry {
    pub(crate) cluster: String,
    /// Id to address.
    pub(crate) addresses: BTreeMap<i64, String>,
    pub(crate) zone: Option<String>,
    pub(crate) enable_acting_master: bool,
    /// The processes form a Raft group: id 0 never stays empty, and is fenced by term.
    pub(crate) raft_group: bool,
    /// The lowest term that may register as id 0 of a Raft group: the highest so far, capped at the highest that a live
    /// process has registered.
    pub(crate) fence: i64,
    /// The topics that a follower has added while no leader was registered.
    pub(crate) unconfirmed_topics: BTreeSet<String>,
    /// When the registration of a new leader, or of a slave, last undid `wipeWritePerm`.
    pub(crate) write_perm_restored_at: Option<Instant>,
}

impl BrokerEntry {
    pub(crate) fn min_id(&self) -> Option<i64> {
        self.addresses.keys().next().copied()
    }

    pub(crate) fn has_master(&self) -> bool {
        self.addresses.contains_key(&MASTER_ID)
    }

    /// The addresses with the smallest id shown as id 0.
    pub(crate) fn addresses_with_min_id_as_master(&self) -> BTreeMap<i64, String> {
        let mut addresses = self.addresses.clone();
        if let Some((_, address)) = addresses.pop_first() {
            addresses.insert(MASTER_ID, address);
        }
        addresses
    }

    /// The addresses in responses to clients: a Raft group always has an id 0.
    pub(crate) fn route_addresses(&self) -> BTreeMap<i64, String> {
        if self.raft_group { self.addresses_with_min_id_as_master() } else { self.addresses.clone() }
    }
}

/// A registered process.
#[derive(Debug)]
pub(crate) struct BrokerLiveInfo {
    pub(crate) broker_name: String,
    pub(crate) last_seen: Instant,
    pub(crate) heartbeat_timeout: Duration,
    pub(crate) data_version: DataVersion,
    /// The connection that registered last.
    pub(crate) connection: u64,
    pub(crate) ha_address: String,
    pub(crate) filter_servers: Vec<String>,
    pub(crate) advertised: AdvertisedAddresses,
}

/// A change of the smallest id of a broker name, of which its members may be notified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MinIdChange {
    /// The broker name.
    pub broker_name: String,
    /// The new smallest id.
    pub id: i64,
    /// Its address.
    pub address: String,
    /// The address that left, if that was the cause.
    pub offline_address: Option<String>,
    /// The HA (replication) address of the new smallest id, if it has just registered.
    pub ha_address: Option<String>,
    /// The addresses to notify.
    pub members: Vec<String>,
}

/// The topics, broker names, clusters and live processes that a name server knows.
#[derive(Debug, Default)]
pub struct RouteTable {
    pub(crate) rules: RouteRules,
    pub(crate) topics: BTreeMap<String, TopicEntry>,
    pub(crate) brokers: BTreeMap<String, BrokerEntry>,
    pub(crate) clusters: BTreeMap<String, BTreeSet<String>>,
    pub(crate) live: BTreeMap<BrokerAddress, BrokerLiveInfo>,
    pub(crate) queue_entries: usize,
    pub(crate) generation: u64,
    pub(crate) ordered: OrderedTopics,
    /// Grows with each change of `ordered`.
    pub(crate) ordered_revision: u64,
    /// The generation at which `ordered` was last brought up to date.
    pub(crate) ordered_updated_at_generation: u64,
    /// The broker names whose [`NameSnapshot`](crate::NameSnapshot) may have changed since it was last recorded.
    pub(crate) changed_names: BTreeSet<String>,
}

impl RouteTable {
    /// An empty table.
    pub fn new(rules: RouteRules) -> Self {
        Self { rules, ..Self::default() }
    }

    /// Changes the rules.
    pub fn set_rules(&mut self, rules: RouteRules) {
        self.rules = rules;
        self.bump_generation();
    }

    /// Grows whenever a response to a client may have changed. It invalidates the route cache.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Records a change outside the table that affects responses.
    pub fn bump_generation(&mut self) {
        self.generation += 1;
    }

    /// Records a change of a broker name's addresses or topics.
    pub(crate) fn mark_name_changed(&mut self, broker_name: &str) {
        self.generation += 1;
        if !self.changed_names.contains(broker_name) {
            self.changed_names.insert(broker_name.to_owned());
        }
    }

    /// How many broker processes are registered.
    pub fn address_count(&self) -> usize {
        self.live.len()
    }

    /// How many topics there are.
    pub fn topic_count(&self) -> usize {
        self.topics.len()
    }

    /// Records a heartbeat. False if the broker is not registered.
    pub fn heartbeat(&mut self, broker: &BrokerAddress, now: Instant) -> bool {
        self.live.get_mut(broker).map(|live| live.last_seen = now).is_some()
    }

    /// The data version that a process registered last.
    pub fn data_version(&self, broker: &BrokerAddress) -> Option<DataVersion> {
        self.live.get(broker).map(|live| live.data_version)
    }

    pub(crate) fn set_queues(&mut self, topic: &str, broker_name: &str, queues: TopicQueues) {
        let entry = match self.topics.get_mut(topic) {
            Some(entry) => entry,
            None => self.topics.entry(topic.to_owned()).or_default(),
        };
        match entry.queues.get_mut(broker_name) {
            Some(present) if *present == queues => return,
            Some(present) => *present = queues,
            None => {
                entry.queues.insert(broker_name.to_owned(), queues);
                self.queue_entries += 1;
            }
        }
        self.mark_name_changed(broker_name);
    }

    /// Removes a broker name from the topics for which `should_drop` is true; topics without a broker are removed.
    pub(crate) fn drop_queues(&mut self, broker_name: &str, should_drop: impl Fn(&str) -> bool) {
        let (mut dropped, mut is_changed) = (0, false);
        self.topics.retain(|name, topic| {
            if should_drop(name) {
                let had_queues = topic.queues.remove(broker_name).is_some();
                // A broker may have a mapping without queues of its own.
                is_changed |= topic.drop_mapping(broker_name) | had_queues;
                dropped += usize::from(had_queues);
            }
            !topic.queues.is_empty()
        });
        self.queue_entries -= dropped;
        if is_changed {
            self.mark_name_changed(broker_name);
        }
    }

    /// Clears the write bit of all queues of a broker name; returns how many topics it has.
    pub(crate) fn clear_write(&mut self, broker_name: &str) -> usize {
        self.update_queues(broker_name, TopicQueues::without_write)
    }

    pub(crate) fn update_queues(
        &mut self,
        broker_name: &str,
        update: impl Fn(TopicQueues) -> TopicQueues,
    ) -> usize {
        let mut count = 0;
        for topic in self.topics.values_mut() {
            if let Some(queues) = topic.queues.get_mut(broker_name) {
                *queues = update(*queues);
                count += 1;
            }
        }
        self.mark_name_changed(broker_name);
        count
    }
}

#[cfg(test)]
#[path = "route_table_tests.rs"]
mod tests;
