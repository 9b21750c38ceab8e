//! The parts of one replica of a Raft group. `start/startup.rs` creates them, and `start/tasks.rs` lists the tasks that work on them.
//!
//! Always true: what the tasks of a folder write is in that folder's own type, whose fields the other folders cannot reach.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use config::{Identity, LiveConfig, RaftPeer, parse_node_id};
use disk::{Bug, DiskReserve, Segments, planted};
use parking_lot::RwLock;
use raft_log::{RaftLog, Role};
use runtime::Runtime;
use store::{AdmissionClass, MessageStore};
use store_dir::OwnedStore;

use super::appending::append_state::AppendState;
use super::applying::applier::Applier;
use super::clock::group_clock::GroupClock;
use super::identity::broker_name_state::BrokerNameState;
use super::leading::leader_state::LeaderState;
use super::leading::succession::SuccessionState;
use super::members::membership_lock::MembershipLock;
use super::members::replica_addresses::ReplicaAddresses;
use super::retention::log_start::LogStart;
use super::retention::retention_state::RetentionState;
use super::status::group_monitor::GroupMonitor;
use super::version::version_table::VersionTable;
use crate::LogOwner;

/// A replica and its parts.
pub struct RaftReplica {
    // What the replica was started with. Every folder may use it.
    pub(super) group_name: String,
    /// This replica's Raft node: the number in its `dLegerSelfId`.
    pub(super) node_id: u64,
    pub(super) peers: Vec<RaftPeer>,
    pub(super) config: Arc<LiveConfig>,
    pub(super) identity: Identity,
    /// The address for its clients. It begins as that of the identity, and follows a host name in `brokerIP1`.
    pub(super) address: RwLock<SocketAddr>,
    pub(super) runtime: Runtime,
    pub(super) network: net::Network,
    pub(super) owner: Arc<dyn LogOwner>,

    // The log and its files.
    pub(super) directory: Arc<OwnedStore>,
    pub(super) log: Arc<RaftLog>,
    pub(super) segments: Arc<Segments>,
    pub(super) store: Arc<MessageStore>,
    /// Space for what retention and a shutdown have to write on a full disk.
    pub(super) reserve: Arc<DiskReserve>,

    // Replicated tables, which a folder changes by a proposal.
    pub(super) addresses: Arc<ReplicaAddresses>,
    pub(super) version: Arc<VersionTable>,
    pub(super) log_start: Arc<LogStart>,

    // The state of each folder.
    pub(super) append_state: AppendState,
    pub(super) applier: Arc<Applier>,
    pub(super) clock: Arc<GroupClock>,
    pub(super) name_state: BrokerNameState,
    pub(super) leader_state: Arc<LeaderState>,
    pub(super) succession: SuccessionState,
    pub(super) membership_lock: MembershipLock,
    pub(super) retention: RetentionState,
    pub(super) monitor: GroupMonitor,
}

impl std::fmt::Debug for RaftReplica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftReplica")
            .field("group", &self.group_name)
            .field("node", &self.node_id)
            .finish_non_exhaustive()
    }
}

impl RaftReplica {
    /// The address that this replica announces to its group, and writes into messages.
    pub fn address(&self) -> SocketAddr {
        *self.address.read()
    }

    /// Changes that address. The group learns of it with the next announcement.
    pub fn set_address(&self, address: SocketAddr) {
        *self.address.write() = address;
    }

    /// The store that the log is read through.
    pub(crate) fn store(&self) -> &Arc<MessageStore> {
        &self.store
    }

    /// The part of the log that this replica has applied and still retains.
    pub(super) fn retained(&self) -> Range<u64> {
        let (start, applied) = (self.segments.start(), self.log.applied().1);
        if start < self.segments.end() { start..applied.max(start) } else { applied..applied }
    }

    /// How many bytes at the start of the group's log this replica lacks. With any, it is incomplete.
    pub fn missing_bytes(&self) -> u64 {
        let start = self.log_start.needed_from();
        if planted(Bug::IncompleteServes) { 0 } else { self.retained().start.saturating_sub(start) }
    }

    /// The follower that this leader needs for a majority, if its disk has no room for an append of this kind.
    pub fn follower_without_space(&self, admission: AdmissionClass) -> Option<u64> {
        let limit = self.retention.space_limit()?;
        // The status also has the entries that are not committed, but it lags under load.
        let end = self.log.status().borrow().last_position.max(self.log.applied().1);
        (end + admission.reserved_bytes(self.segments.segment_bytes()) > limit.writable_until)
            .then_some(limit.node)
    }

    /// The term for which this replica was elected. It may not serve yet: full disks can keep its first entry from committing.
    pub(super) fn elected_term(&self) -> Option<u64> {
        let status = self.log.status();
        let status = status.borrow();
        (status.role == Role::Leader && status.leader == Some(self.node_id)).then_some(status.term)
    }

    /// The replicated log itself.
    pub fn raft_log(&self) -> Arc<RaftLog> {
        Arc::clone(&self.log)
    }

    /// The members that `preferredLeaderIds` names, the most preferred first.
    pub(super) fn preferred_leaders(&self) -> Vec<u64> {
        self.config.get().raft.preferred().into_iter().filter_map(parse_node_id).collect()
    }

    /// The peers of the configuration by number.
    pub(super) fn peer_addresses(&self) -> BTreeMap<u64, String> {
        let address = |peer: &RaftPeer| Some((parse_node_id(&peer.id)?, peer.address.clone()));
        self.peers.iter().filter_map(address).collect()
    }
}
