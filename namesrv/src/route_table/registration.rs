//! The rules by which a registration adds a broker to the route table.
//!
//! They run in RocketMQ's order. If two processes want the same id, the higher state version wins; in a Raft group that
//! is the term. An older term never returns as id 0 while any replica knows the newer one, even if the newer leader is
//! gone. A process outside the group cannot take an id from a live replica, because a test system may use the same
//! broker name.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use protocol::body::DataVersion;
use protocol::json::{Json, Value};

use crate::route_table::advertised::AdvertisedAddresses;
use crate::route_table::{
    ADDRESSES_MAX, ADDRESSES_PER_CONNECTION_MAX, BrokerAddress, BrokerEntry, BrokerLiveInfo,
    DEFAULT_HEARTBEAT_TIMEOUT, FILTER_SERVERS_MAX, MAPPING_BYTES_MAX, MAPPINGS_MAX, MASTER_ID, MinIdChange,
    NAME_BYTES_MAX, QUEUE_ENTRIES_MAX, RouteTable, TopicQueues,
};

/// The content of a broker's registration.
#[derive(Clone, Debug, PartialEq)]
pub struct Registration {
    /// Cluster and address.
    pub broker: BrokerAddress,
    /// The name that its replicas share.
    pub broker_name: String,
    /// 0 is the master.
    pub broker_id: i64,
    /// The HA (replication) address.
    pub ha_address: String,
    /// Additional addresses for clients.
    pub advertised: AdvertisedAddresses,
    /// The availability zone.
    pub zone: Option<String>,
    /// The time without a heartbeat after which the broker is removed; `None` for the default.
    pub heartbeat_timeout: Option<Duration>,
    /// Whether a slave may act as master while the master is down; `None` for a 4.x broker.
    pub acting_master: Option<bool>,
    /// Whether its broker name is a Raft group, whose id 0 must never stay empty.
    pub raft_group: bool,
    /// The version of the topics. If two processes want the same id, the higher state version in it wins.
    pub data_version: DataVersion,
    /// The topics.
    pub topics: BTreeMap<String, TopicQueues>,
    /// The static topic mappings, passed on unchanged.
    pub mappings: BTreeMap<String, Value>,
    /// The filter servers; `None` leaves them unchanged.
    pub filter_servers: Option<Vec<String>>,
    /// The connection that carried the registration.
    pub connection: u64,
}

/// The live master of a broker name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MasterAddresses {
    /// The address for clients.
    pub address: String,
    /// The HA (replication) address.
    pub ha_address: String,
}

/// The result of a registration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistrationResult {
    /// The broker is in the table.
    Accepted {
        /// For an id other than 0: the live master.
        master: Option<MasterAddresses>,
        /// Set when the new broker has the smallest id now.
        min_id_change: Option<MinIdChange>,
    },
    /// A newer state version holds the id. The registration is ignored, with an empty success response.
    Fenced {
        /// The newer state version.
        by: i64,
    },
    /// A live replica holds the id, and the new process does not belong to its Raft group. The registration is ignored,
    /// with an empty success response.
    ForeignProcess,
    /// A first registration with a single topic: the full one must come first.
    SingleTopic,
    /// The table would grow past its limits, or a name is too long.
    LimitExceeded,
}

impl RouteTable {
    /// Whether brokers may register only their changed topics. Such a delta cannot express a deletion.
    pub fn accepts_deltas(&self) -> bool {
        !self.rules.delete_missing_topics
    }

    /// Whether a delta registration continues its broker's last one: the connection is the same, and the broker still
    /// has its id.
    pub fn is_delta_continuation(&self, new: &Registration) -> bool {
        let owner =
            self.brokers.get(&new.broker_name).and_then(|broker| broker.addresses.get(&new.broker_id));
        self.accepts_deltas()
            && owner == Some(&new.broker.address)
            && self.live.get(&new.broker).is_some_and(|live| live.connection == new.connection)
    }

    /// The address that has an id of a broker name.
    pub(crate) fn owner(&self, broker_name: &str, id: i64) -> Option<&str> {
        self.brokers.get(broker_name)?.addresses.get(&id).map(String::as_str)
    }

    /// Whether an address has any id of a broker name.
    pub(crate) fn has_broker_id(&self, broker_name: &str, address: &str) -> bool {
        self.brokers
            .get(broker_name)
            .is_some_and(|broker| broker.addresses.values().any(|known| known == address))
    }

    /// The connected processes outside Raft groups whose id another process has taken: the broker name by address.
    pub(crate) fn displaced_brokers(&self) -> BTreeMap<&str, &str> {
        let all = self.live.iter().map(|(broker, live)| (broker.address.as_str(), live.broker_name.as_str()));
        let is_classic = |name: &str| self.brokers.get(name).is_some_and(|broker| !broker.raft_group);
        all.filter(|(address, name)| is_classic(name) && !self.has_broker_id(name, address)).collect()
    }

    /// Applies a registration.
    pub fn register(&mut self, new: Registration, now: Instant) -> RegistrationResult {
        if self.exceeds_limits(&new) {
            return RegistrationResult::LimitExceeded;
        }
        if self.is_outside_raft_group(&new) {
            self.remove_if_without_id(&new.broker);
            return RegistrationResult::ForeignProcess;
        }
        if let Some(by) = self.fence(&new) {
            self.remove_if_without_id(&new.broker);
            return RegistrationResult::Fenced { by };
        }
        let slot_free = self
            .brokers
            .get(&new.broker_name)
            .is_none_or(|broker| !broker.addresses.contains_key(&new.broker_id));
        if slot_free && new.topics.len() == 1 {
            return RegistrationResult::SingleTopic;
        }
        self.unregister_old_name(&new);
        let inserted = self.insert_address(&new);
        if inserted.defines_topics {
            self.confirm_topics(&new);
            let is_successor = inserted.is_first || new.broker_id != MASTER_ID;
            let was_wiped = is_successor && self.is_write_perm_wiped(&new.broker_name);
            self.update_topics(&new, inserted.is_first);
            if was_wiped && !self.is_write_perm_wiped(&new.broker_name) {
                self.brokers
                    .entry(new.broker_name.clone())
                    .and_modify(|broker| broker.write_perm_restored_at = Some(now));
            }
        }
        let min_id_change = inserted.is_new_min.then(|| self.min_id_change(&new)).flatten();
        let master = self.master_addresses(&new);
        self.update_live_info(new, now);
        RegistrationResult::Accepted { master, min_id_change }
    }

    fn is_write_perm_wiped(&self, broker_name: &str) -> bool {
        self.queues_of(broker_name).any(|(_, queues)| queues.is_write_perm_wiped)
    }

    fn exceeds_limits(&self, new: &Registration) -> bool {
        let is_too_long = |name: &String| name.len() > NAME_BYTES_MAX;
        let names = [&new.broker.cluster, &new.broker.address, &new.broker_name, &new.ha_address];
        names
            .into_iter()
            .chain(&new.zone)
            .chain(new.topics.keys())
            .chain(new.mappings.keys())
            .any(is_too_long)
            || new.filter_servers.iter().flatten().chain(new.advertised.addresses()).any(is_too_long)
            || new.filter_servers.as_ref().is_some_and(|servers| servers.len() > FILTER_SERVERS_MAX)
            || (!new.mappings.is_empty() && self.has_too_many_mappings(new))
            || new.mappings.values().any(|mapping| mapping.to_json().len() > MAPPING_BYTES_MAX)
            || (!self.live.contains_key(&new.broker) && self.is_at_address_limit(new.connection))
            || (self.queue_entries + new.topics.len() > QUEUE_ENTRIES_MAX && self.grows_past_limit(new))
    }

    /// Whether the table would hold too many static topic mappings. Few clusters have any.
    fn has_too_many_mappings(&self, new: &Registration) -> bool {
        let others = self.topics.values().flat_map(|topic| topic.mappings.keys());
        let others = others.filter(|broker_name| **broker_name != new.broker_name).count();
        others + new.mappings.len() > MAPPINGS_MAX
    }

    /// Whether the table or the connection has reached its limit of brokers.
    fn is_at_address_limit(&self, connection: u64) -> bool {
        let connection_count = || self.live.values().filter(|live| live.connection == connection).count();
        self.live.len() >= ADDRESSES_MAX || connection_count() >= ADDRESSES_PER_CONNECTION_MAX
    }

    /// Whether a process outside the Raft group wants an id that a live replica of the group holds. A process that registered
    /// under the broker name before belongs to the group, and so does one whose term another replica knows.
    fn is_outside_raft_group(&self, new: &Registration) -> bool {
        let Some(broker) = self.brokers.get(&new.broker_name).filter(|broker| broker.raft_group) else {
            return false;
        };
        let is_taken = broker.addresses.get(&new.broker_id).is_some_and(|owner| *owner != new.broker.address);
        let is_known = self.live.get(&new.broker).is_some_and(|live| live.broker_name == new.broker_name);
        let term = new.data_version.state_version;
        new.broker.cluster != broker.cluster
            || (is_taken && !is_known && self.highest_live_term(broker).is_none_or(|known| known < term))
    }

    /// The highest state version that a live process with an id of this broker name registered.
    pub(crate) fn highest_live_term(&self, broker: &BrokerEntry) -> Option<i64> {
        let key =
            |address: &String| BrokerAddress { cluster: broker.cluster.clone(), address: address.clone() };
        let members = broker.addresses.values().filter_map(|address| self.live.get(&key(address)));
        members.map(|live| live.data_version.state_version).max()
    }

    /// Counts the new queue entries exactly. Called only near the limit.
    fn grows_past_limit(&self, new: &Registration) -> bool {
        let has_queues = |topic: &&String| {
            self.topics.get(*topic).is_some_and(|topic| topic.queues.contains_key(&new.broker_name))
        };
        let added = new.topics.keys().filter(|topic| !has_queues(topic)).count();
        self.queue_entries + added > QUEUE_ENTRIES_MAX
    }

    /// The newer state version that fences this registration, if there is one.
    fn fence(&self, new: &Registration) -> Option<i64> {
        let broker = self.brokers.get(&new.broker_name)?;
        let version = new.data_version.state_version;
        if broker.raft_group && new.broker_id == MASTER_ID && broker.fence > version {
            return Some(broker.fence);
        }
        let owner = broker.addresses.get(&new.broker_id).filter(|owner| **owner != new.broker.address)?;
        let key = BrokerAddress { cluster: new.broker.cluster.clone(), address: owner.clone() };
        let owner_version = self.live.get(&key)?.data_version.state_version;
        (owner_version > version).then_some(owner_version)
    }

    /// Removes the live entry of a refused process, unless it has another id of its broker name.
    fn remove_if_without_id(&mut self, process: &BrokerAddress) {
        let Some(live) = self.live.get(process) else { return };
        let stays = self
            .brokers
            .get(&live.broker_name)
            .is_some_and(|broker| broker.addresses.values().any(|address| *address == process.address));
        if !stays {
            self.live.remove(process);
        }
    }

    /// One address is one broker: when it registers under another broker name or cluster, its old registration is removed.
    fn unregister_old_name(&mut self, new: &Registration) {
        if self.live.get(&new.broker).is_some_and(|live| live.broker_name == new.broker_name) {
            return;
        }
        let same_address = self.live.keys().filter(|other| other.address == new.broker.address);
        for other in same_address.cloned().collect::<Vec<_>>() {
            self.unregister(&other);
        }
    }

    fn insert_address(&mut self, new: &Registration) -> InsertResult {
        let is_new_name = !self.brokers.contains_key(&new.broker_name);
        let broker = self.brokers.entry(new.broker_name.clone()).or_insert_with(|| BrokerEntry {
            cluster: new.broker.cluster.clone(),
            addresses: BTreeMap::new(),
            zone: None,
            enable_acting_master: false,
            raft_group: false,
            fence: i64::MIN,
            unconfirmed_topics: BTreeSet::new(),
            write_perm_restored_at: None,
        });
        let before = (broker.route_addresses(), broker.zone.clone(), broker.enable_acting_master);
        let had_master = broker.has_master();
        let min_before = broker.min_id().unwrap_or(MASTER_ID);
        broker.enable_acting_master = new.acting_master.unwrap_or(false);
        broker.raft_group |= new.raft_group;
        // A role switch: the same process under another id.
        broker.addresses.retain(|id, address| *id == new.broker_id || *address != new.broker.address);
        let replaced = broker.addresses.insert(new.broker_id, new.broker.address.clone());
        if new.broker_id == MASTER_ID {
            broker.fence = broker.fence.max(new.data_version.state_version);
        }
        let knows_roles = new.acting_master.is_some() || new.raft_group;
        let is_smallest = broker.min_id() == Some(new.broker_id);
        // Replicas and slaves may be in other zones, and clients send to id 0.
        if is_smallest {
            broker.zone.clone_from(&new.zone);
        }
        let inserted = InsertResult {
            is_first: is_new_name || replaced.is_none(),
            defines_topics: new.broker_id == MASTER_ID || (knows_roles && is_smallest),
            is_new_min: new.broker_id < min_before,
        };
        let is_changed =
            before != (broker.route_addresses(), broker.zone.clone(), broker.enable_acting_master);
        // A follower listed as id 0 that becomes the leader changes no address, but now determines the name's ordered
        // topics.
        let is_changed = is_changed || had_master != broker.has_master();
        let names = self.clusters.entry(new.broker.cluster.clone()).or_default();
        if names.insert(new.broker_name.clone()) || is_changed {
            self.mark_name_changed(&new.broker_name);
        }
        inserted
    }

    /// A follower that replays its log registers topics that were deleted later. So the topics that a follower adds stay only if
    /// the leader has them too. A replica that has just taken id 0 registers all of its topics.
    fn confirm_topics(&mut self, new: &Registration) {
        let name = &new.broker_name;
        let Some(broker) = self.brokers.get_mut(name).filter(|broker| broker.raft_group) else { return };
        if new.broker_id != MASTER_ID {
            let topics = &self.topics;
            let is_added =
                |topic: &&String| topics.get(*topic).is_none_or(|topic| !topic.queues.contains_key(name));
            broker.unconfirmed_topics.extend(new.topics.keys().filter(is_added).cloned());
        } else if !broker.unconfirmed_topics.is_empty() {
            let unconfirmed = std::mem::take(&mut broker.unconfirmed_topics);
            self.drop_queues(name, |topic| unconfirmed.contains(topic) && !new.topics.contains_key(topic));
        }
    }

    /// Sets the topics of the broker name from its master, or from the replica that acts as master.
    fn update_topics(&mut self, new: &Registration, is_first: bool) {
        if self.rules.delete_missing_topics && new.mappings.is_empty() {
            self.drop_queues(&new.broker_name, |topic| !new.topics.contains_key(topic));
        }
        let version_changed = self.data_version(&new.broker) != Some(new.data_version);
        let is_acting_master =
            new.broker_id != MASTER_ID && new.acting_master == Some(true) && !new.raft_group;
        for (topic, queues) in &new.topics {
            let known =
                self.topics.get(topic).is_some_and(|topic| topic.queues.contains_key(&new.broker_name));
            if is_first || version_changed || !known {
                let queues = if is_acting_master { queues.without_write() } else { *queues };
                self.set_queues(topic, &new.broker_name, queues);
            }
        }
        if is_first || version_changed {
            for (topic, mapping) in &new.mappings {
                if let Some(entry) = self.topics.get_mut(topic) {
                    entry.mappings.insert(new.broker_name.clone(), mapping.clone());
                    self.generation += 1;
                }
            }
        }
        self.drop_old_mappings(new);
    }

    /// Removes the mappings of topics that are no longer static. With `enableSplitRegistration` RocketMQ sends a topic
    /// first and its mapping in the last part, so a mapping is removed only the second time that its topic comes
    /// without it.
    fn drop_old_mappings(&mut self, new: &Registration) {
        let name = &new.broker_name;
        for topic in new.mappings.keys() {
            if let Some(entry) = self.topics.get_mut(topic) {
                entry.unconfirmed_mappings.remove(name);
            }
        }
        for topic in new.topics.keys().filter(|topic| !new.mappings.contains_key(*topic)) {
            if let Some(entry) = self.topics.get_mut(topic)
                && entry.mappings.contains_key(name)
                && !entry.unconfirmed_mappings.insert(name.clone())
            {
                entry.drop_mapping(name);
                self.generation += 1;
            }
        }
    }

    fn update_live_info(&mut self, new: Registration, now: Instant) {
        let before = self.live.remove(&new.broker);
        let (previous_servers, advertised) =
            before.map(|live| (live.filter_servers, live.advertised)).unwrap_or_default();
        let filter_servers = new.filter_servers.unwrap_or_else(|| previous_servers.clone());
        if filter_servers != previous_servers || new.advertised != advertised {
            self.generation += 1;
        }
        let live = BrokerLiveInfo {
            broker_name: new.broker_name,
            last_seen: now,
            heartbeat_timeout: new.heartbeat_timeout.unwrap_or(DEFAULT_HEARTBEAT_TIMEOUT),
            data_version: new.data_version,
            connection: new.connection,
            ha_address: new.ha_address,
            filter_servers,
            advertised: new.advertised,
        };
        self.live.insert(new.broker, live);
    }

    fn master_addresses(&self, new: &Registration) -> Option<MasterAddresses> {
        if new.broker_id == MASTER_ID {
            return None;
        }
        let address = self.brokers.get(&new.broker_name)?.addresses.get(&MASTER_ID)?;
        let key = BrokerAddress { cluster: new.broker.cluster.clone(), address: address.clone() };
        let live = self.live.get(&key)?;
        Some(MasterAddresses { address: key.address, ha_address: live.ha_address.clone() })
    }

    fn min_id_change(&self, new: &Registration) -> Option<MinIdChange> {
        let addresses = &self.brokers.get(&new.broker_name)?.addresses;
        let (id, address) = addresses.first_key_value()?;
        let others: BTreeSet<_> =
            addresses.iter().filter(|(other, _)| addresses.len() == 1 || *other != id).collect();
        Some(MinIdChange {
            broker_name: new.broker_name.clone(),
            id: *id,
            address: address.clone(),
            offline_address: None,
            ha_address: Some(new.ha_address.clone()),
            members: others.into_iter().map(|(_, address)| address.clone()).collect(),
        })
    }
}

/// How the new entry affects the rest of a registration.
struct InsertResult {
    /// The broker name or the id is new, so the topics apply whatever their version.
    is_first: bool,
    /// The process determines the broker name's topics.
    defines_topics: bool,
    /// The process has a smaller id than any before it.
    is_new_min: bool,
}
