//! The snapshot of a cluster that the rules of `mqadmin doctor` evaluate, as plain data.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use auth::Acl;
use diagnostics::{
    ConsumerFacts, DepartedBroker, Diagnostics, LostBroker, MessageFacts, NameServerFacts, Refusal,
    TieredFacts, UnreachableLeader,
};
use protocol::body::{BrokerData, HARuntimeInfo, RaftStatusBody, SubscriptionGroupWrapper, TopicConfig};
use protocol::topic::is_internal;
use protocol::trireme_fields::GROUP_ADDRESS;
use raft_rules::GroupView;

use super::group_address::BadGroupAddress;

/// The state of all name servers and brokers: the input of the rules.
#[derive(Debug, Clone, Default)]
pub struct ClusterSnapshot {
    pub(super) name_servers: Vec<NameServerSnapshot>,
    pub(super) brokers: Vec<BrokerSnapshot>,
    /// The lost broker names: those that have disappeared from all name servers without being drained.
    pub(super) lost: BTreeMap<String, LostBroker>,
    pub(super) at_ms: i64,
    /// Whether the doctor itself runs in Kubernetes.
    pub(super) is_in_pod: bool,
}

impl ClusterSnapshot {
    /// When the snapshot was taken, in Unix milliseconds.
    pub fn at_ms(&self) -> i64 {
        self.at_ms
    }

    /// The broker names that have disappeared from the name servers without being drained.
    pub fn lost_brokers(&self) -> impl Iterator<Item = &String> {
        self.lost.keys()
    }

    /// The processes that are gone, as (cluster, broker name, address): the last one of each lost broker name, and those of
    /// other names whose registration ended in the last `ms`.
    pub fn absent_processes(&self, ms: i64) -> impl Iterator<Item = (&str, &str, &str)> {
        let lost = self.lost.iter().map(|(name, lost)| (&*lost.cluster, name.as_str(), &*lost.address));
        lost.chain(self.departed().filter_map(move |(_, address, departed)| {
            let broker = self.brokers.iter().find(|broker| broker.name == departed.broker)?;
            let ago_ms =
                departed.unregistered_ago_ms.or_else(|| departed.dropouts_ago_ms.first().copied())?;
            (ago_ms < ms).then_some((broker.cluster.as_str(), broker.name.as_str(), address))
        }))
    }

    /// (broker name, address) for each Raft group with a `raftGroupAddress`, which leads clients to a live replica.
    pub fn group_addresses(&self) -> impl Iterator<Item = (&str, &str)> {
        self.brokers.iter().filter_map(|broker| {
            let process = broker.leader().or_else(|| broker.processes.first())?;
            let address = process.settings.get(GROUP_ADDRESS)?.trim();
            (!address.is_empty()).then_some((broker.name.as_str(), address))
        })
    }

    /// (broker name, address, status) for each process that reports on tiered storage.
    pub fn tiered(&self) -> impl Iterator<Item = (&str, &str, &TieredFacts)> {
        self.process_diagnostics().filter_map(|(broker, process, diagnostics)| {
            Some((broker.name.as_str(), process.address.as_str(), diagnostics.tiered.as_ref()?))
        })
    }

    /// (name server address, process address, details) for each process whose registration has recently ended.
    pub(super) fn departed(&self) -> impl Iterator<Item = (&str, &str, &DepartedBroker)> {
        self.name_servers.iter().flat_map(|server| {
            let departed = server.server_state.iter().flat_map(|server_state| &server_state.departed);
            departed.map(|(address, departed)| (server.address.as_str(), address.as_str(), departed))
        })
    }

    /// The Raft status that replicas which cannot serve yet have reported to the name servers.
    pub(super) fn waiting_replicas(&self) -> impl Iterator<Item = &GroupView> {
        self.name_servers
            .iter()
            .flat_map(|server| &server.server_state)
            .flat_map(|server_state| &server_state.waiting_replicas)
    }

    /// The name servers that reported their own state, with their addresses.
    pub(super) fn name_server_facts(&self) -> impl Iterator<Item = (&str, &NameServerFacts)> {
        self.name_servers.iter().filter_map(|server| {
            Some((server.address.as_str(), server.server_state.as_ref().ok()?.facts.as_ref()?))
        })
    }

    /// The brokers whose leader responded, with their metadata.
    pub(super) fn broker_metadata(&self) -> impl Iterator<Item = (&BrokerSnapshot, &BrokerMetadata)> + Clone {
        self.brokers.iter().filter_map(|broker| Some((broker, broker.metadata.as_ref()?)))
    }

    pub(super) fn process_diagnostics(
        &self,
    ) -> impl Iterator<Item = (&BrokerSnapshot, &ProcessSnapshot, &Diagnostics)> {
        let processes = self
            .brokers
            .iter()
            .flat_map(|broker| broker.processes.iter().map(move |process| (broker, process)));
        processes.filter_map(|(broker, process)| Some((broker, process, process.diagnostics.as_ref()?)))
    }
}

#[derive(Debug, Clone)]
pub(super) struct NameServerSnapshot {
    pub address: String,
    pub server_state: Result<NameServerState, RequestFailure>,
}

/// What one name server knows.
#[derive(Debug, Clone, Default)]
pub(super) struct NameServerState {
    pub brokers: BTreeMap<String, BrokerData>,
    /// `None` if the topic list could not be fetched.
    pub topics: Option<BTreeSet<String>>,
    /// The broker names listed without write permission.
    pub read_only: BTreeSet<String>,
    /// The broker names that have disappeared; `None` from RocketMQ.
    pub lost: Option<BTreeMap<String, LostBroker>>,
    /// The processes whose registration has recently ended, by address. They may have registered again.
    pub departed: BTreeMap<String, DepartedBroker>,
    /// The processes whose broker id another process has taken: broker name by address.
    pub displaced: BTreeMap<String, String>,
    /// The name server's own state; `None` from RocketMQ.
    pub facts: Option<NameServerFacts>,
    /// The requests that the name server has recently refused.
    pub refusals: Vec<Refusal>,
    /// The replicas that cannot serve yet, registered or not.
    pub waiting_replicas: Vec<GroupView>,
    /// The settings that await a restart, by replica, such as `n0-mq0`. Each value is a time in milliseconds followed by the
    /// keys. The `apply --no-restart` script of `initCluster` records them.
    pub pending_settings: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct RequestFailure {
    pub kind: RequestFailureKind,
    pub text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestFailureKind {
    /// There is no connection, or the server is shutting down.
    Down,
    /// The server has accepted the connection, and closed it.
    Closed,
    /// The connection attempt timed out.
    Unreachable,
    TimedOut,
    /// Credentials or a permission are missing.
    Denied,
    /// The server does not know the request.
    Unsupported,
    Other,
}

impl RequestFailure {
    /// Whether a server shutdown would explain the failure.
    pub fn may_be_shutdown(&self) -> bool {
        matches!(self.kind, RequestFailureKind::Down | RequestFailureKind::Closed)
    }
}

/// All processes of one broker name.
#[derive(Debug, Clone, Default)]
pub(super) struct BrokerSnapshot {
    pub cluster: String,
    pub name: String,
    /// The registered processes that responded, and the standbys (non-voting replicas).
    pub processes: Vec<ProcessSnapshot>,
    /// The registered processes that did not respond, by address.
    pub unreachable: BTreeMap<String, RequestFailure>,
    /// The responding processes whose broker id another process has taken.
    pub displaced: Vec<ProcessSnapshot>,
    /// The metadata from the leader.
    pub metadata: Option<BrokerMetadata>,
    /// The ACLs of the users who were recently denied a permission, by user.
    pub acls: BTreeMap<String, Acl>,
    /// The queries that failed on processes that otherwise responded.
    pub failed_checks: Vec<String>,
    /// Set if `raftGroupAddress` does not lead to this Raft group.
    pub bad_group_address: Option<BadGroupAddress>,
}

impl BrokerSnapshot {
    /// The followers that cannot reach the leader, although the doctor can. Reports from another term stem from a
    /// failover, and are ignored.
    pub(super) fn forwarding_failures(&self) -> impl Iterator<Item = (&ProcessSnapshot, &UnreachableLeader)> {
        // A port at `connectionsMax` refuses a follower's check, but the existing forwarding connection still works.
        let leader = self.leader().filter(|leader| leader.fast_port_address.is_none());
        let term = leader.and_then(|leader| leader.raft.as_ref()).map(|status| status.term);
        self.processes.iter().filter_map(move |process| {
            let leader = process.diagnostics.as_ref()?.replication.unreachable_leader.as_ref()?;
            (Some(leader.term) == term).then_some((process, leader))
        })
    }

    /// The Raft leader, or the master.
    pub fn leader(&self) -> Option<&ProcessSnapshot> {
        let leaders = self.processes.iter().filter(|process| process.is_leader());
        leaders.max_by_key(|process| process.raft.as_ref().map(|raft| raft.term))
    }

    /// The replica with this id, if it responded. Addresses are no safe key: Raft peers and name servers may use different ones.
    pub fn replica(&self, node: &str) -> Option<&ProcessSnapshot> {
        self.processes.iter().find(|process| process.raft.as_ref().is_some_and(|raft| raft.node == node))
    }

    /// The address for requests to this broker name: the leader's, else any process's, else empty.
    pub fn address(&self) -> &str {
        self.leader().or_else(|| self.processes.first()).map_or("", |process| &process.address)
    }

    pub fn setting<T: FromStr>(&self, key: &str) -> Option<T> {
        self.leader()?.setting(key)
    }

    /// Whether the topic's messages go to tiered storage.
    pub fn uploads_topic(&self, topic: &str) -> bool {
        !is_internal(topic) && self.leader().and_then(ProcessSnapshot::tiered).is_some()
    }

    /// Whether the object store has objects although the leader's tiered storage is disabled or unconfigured.
    pub fn has_inaccessible_objects(&self) -> bool {
        let leader = self.leader().filter(|leader| leader.tiered().is_none());
        let tiered = leader.and_then(|leader| leader.diagnostics.as_ref()?.tiered.as_ref());
        tiered.is_some_and(|tiered| tiered.objects > 0)
    }

    /// For how many hours the unread messages of a topic stay readable; `None` if that is unknown, or unlimited.
    pub fn retention_hours(&self, topic: &str) -> Option<i64> {
        let local_hours: i64 = self.setting("fileReservedTime")?;
        let facts = self.leader().and_then(|leader| leader.diagnostics.as_ref());
        let log_hours = facts.is_none_or(|facts| !facts.disk.keeps_unread).then_some(local_hours);
        if !self.uploads_topic(topic) {
            return log_hours;
        }
        // A lower setting takes effect in the object store only after `shortenTieredRetention`.
        let tiered = facts.and_then(|facts| facts.tiered.as_ref());
        if self.setting("tieredStoreDeleteFileEnable") == Some(false)
            || tiered.is_some_and(|tiered| !tiered.shorter_settings.is_empty())
        {
            return None;
        }
        let config = self.metadata.as_ref().and_then(|metadata| metadata.topics.get(topic));
        let topic_hours =
            config.and_then(|config| config.attributes.get("reserve.time")?.parse::<i64>().ok());
        let tiered_hours =
            topic_hours.filter(|hours| *hours > 0).or_else(|| self.setting("tieredStoreFileReservedTime"))?;
        if tiered_hours > local_hours { Some(tiered_hours) } else { log_hours }
    }

    pub fn restarted_within(&self, ms: i64) -> bool {
        self.processes.iter().any(|process| process.restarted_ago_ms.is_some_and(|ago_ms| ago_ms < ms))
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct ProcessSnapshot {
    pub address: String,
    /// The fast (VIP) port's address, if the process was queried there because its main port closes new connections.
    pub fast_port_address: Option<String>,
    /// Whether a name server lists it with the master's broker id, 0.
    pub is_listed_master: bool,
    /// The response to GET_BROKER_RUNTIME_INFO.
    pub runtime: BTreeMap<String, String>,
    pub settings: BTreeMap<String, String>,
    pub raft: Option<RaftStatusBody>,
    /// The replica's view of its Raft group; `None` for a master or slave.
    pub view: Option<GroupView>,
    pub ha: Option<HARuntimeInfo>,
    /// `None` from RocketMQ's brokers.
    pub diagnostics: Option<Diagnostics>,
    pub diagnostics_unsupported: bool,
    /// The lower and upper bound of how far its clock is ahead of this machine's.
    pub clock_ahead_ms: Option<(i64, i64)>,
    /// The time since startup; `None` if the store was empty then, which counts as a first start.
    pub restarted_ago_ms: Option<i64>,
}

impl ProcessSnapshot {
    pub fn is_leader(&self) -> bool {
        self.raft.as_ref().map_or(self.is_listed_master, |raft| raft.ready)
    }

    pub fn is_standby(&self) -> bool {
        self.raft.as_ref().is_some_and(RaftStatusBody::is_standby)
    }

    /// Its tiered storage, if it has an object store and uses it.
    pub fn tiered(&self) -> Option<&TieredFacts> {
        let tiered = self.diagnostics.as_ref()?.tiered.as_ref()?;
        (!tiered.is_disabled && !tiered.location.is_empty()).then_some(tiered)
    }

    /// `replica n0 (host:port)`, `master host:port` or `slave host:port`.
    pub fn label(&self) -> String {
        match &self.raft {
            Some(raft) if raft.is_standby() => format!("standby {} ({})", raft.node, self.address),
            Some(raft) => format!("replica {} ({})", raft.node, self.address),
            None if self.is_listed_master => format!("master {}", self.address),
            None => format!("slave {}", self.address),
        }
    }

    pub fn setting<T: FromStr>(&self, key: &str) -> Option<T> {
        self.settings.get(key)?.parse().ok()
    }

    pub fn runtime_stat<T: FromStr>(&self, key: &str) -> Option<T> {
        self.runtime.get(key)?.parse().ok()
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct BrokerMetadata {
    pub topics: BTreeMap<String, TopicConfig>,
    pub groups: SubscriptionGroupWrapper,
    /// The consumers that are connected to the leader, by group.
    pub consumers: BTreeMap<String, Vec<ConsumerFacts>>,
    /// The ids of consumers that did not return their running info.
    pub unresponsive_consumers: BTreeSet<String>,
    pub messages: MessageFacts,
}
