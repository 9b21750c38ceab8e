//! The log of a Raft replica: the commit log is the Raft log.
//!
//! A message or a metadata change is proposed, committed by a quorum, applied on every replica in the same order, and
//! acknowledged by the leader. `raft-log` does the first three steps; this module defines what the entries mean.

mod appending;
mod applying;
mod clock;
mod comparison;
mod identity;
mod integrity;
mod leading;
mod members;
mod replica_config;
mod replica_log;
mod retention;
mod start;
mod status;
mod version;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use config::{Identity, LiveConfig, RaftPeer, parse_node_id};
use disk::{Bug, DiskReserve, Segments, planted};
use parking_lot::RwLock;
use raft_log::{RaftLog, Role};
use runtime::Runtime;
use store::{DiskAdmissionClass, MessageStore};
use store_dir::WritableStoreDir;

use self::appending::append_state::AppendState;
use self::applying::applier::Applier;
use self::identity::broker_name_state::BrokerNameState;
use self::leading::leader_state::LeaderState;
use self::leading::succession::SuccessionState;
use self::members::membership_lock::MembershipLock;
use self::retention::retention_state::RetentionState;
use self::status::group_monitor::GroupMonitor;
use crate::LogOwner;

pub use appending::size_limits::BODY_BYTES_MAX;
pub use applying::snapshot::QueueEnds;
pub use clock::group_clock::GroupClock;
pub use integrity::{IntegrityState, IntegrityStatus};
pub use leading::leader_state::{RequestGuard, TransferGuard};
pub use members::replica_addresses::ReplicaAddresses;
pub use raft_log::WaitDiagnostics;
pub use replica_config::check_config;
pub(crate) use replica_config::configured_replica;
pub use retention::log_start::LogStart;
pub use start::new_group::{
    NewGroupInfo, NewGroupParams, TakeOver, TakeOverMode, TakeOverRefusal, plan_take_over,
};
pub use start::salvage::start_copy_check;
pub(crate) use start::startup::ReplicaParts;
pub use status::group_history::Failover;
pub use version::migrations::{LegacyCommand, LegacyState};
pub use version::version_table::VersionTable;

/// `store` reads the log that `raft-log` writes. Neither depends on the other, so the constants that both use are compared here.
const _: () = {
    use protocol::message;
    assert!(message::ENTRY_HEADER_BYTES == raft_log::ENTRY_HEADER_BYTES);
    assert!(message::MAGIC_ENTRY == raft_log::ENTRY_HEADER_MAGIC);
    assert!(message::ENTRY_KIND_AT == raft_log::ENTRY_KIND_OFFSET);
    assert!(message::ENTRY_KIND_MESSAGES == raft_log::EntryKind::Records.number());
    assert!(message::ENTRY_KIND_METADATA_CHANGES == raft_log::EntryKind::System.number());
    assert!(message::MAGIC_FILLER == raft_log::FILLER_MAGIC);
    assert!(message::FILLER_BYTES_MIN == raft_log::FILLER_BYTES);
};

/// A replica of a Raft group. `start/startup.rs` creates it, and `start/tasks.rs` lists its tasks.
///
/// Invariant: each submodule keeps its mutable state in its own type, whose fields the other submodules cannot reach.
pub struct RaftReplica {
    // Startup parameters, shared by all submodules.
    group_name: String,
    /// This replica's Raft node: the number in its `dLegerSelfId`.
    node_id: u64,
    peers: Vec<RaftPeer>,
    config: Arc<LiveConfig>,
    identity: Identity,
    /// The client address. Initially that of `identity`; follows DNS changes of a host name in `brokerIP1`.
    address: RwLock<SocketAddr>,
    runtime: Runtime,
    network: net::Network,
    owner: Arc<dyn LogOwner>,

    // The log and its files.
    directory: Arc<WritableStoreDir>,
    log: Arc<RaftLog>,
    segments: Arc<Segments>,
    store: Arc<MessageStore>,
    /// Disk space set aside, so that retention and shutdown can write on a full disk.
    reserve: Arc<DiskReserve>,

    // Replicated tables, changed only by proposals.
    addresses: Arc<ReplicaAddresses>,
    version: Arc<VersionTable>,
    log_start: Arc<LogStart>,

    // The state of each submodule.
    append_state: AppendState,
    applier: Arc<Applier>,
    clock: Arc<GroupClock>,
    name_ownership: BrokerNameState,
    leader_state: Arc<LeaderState>,
    succession: SuccessionState,
    membership_lock: MembershipLock,
    retention: RetentionState,
    monitor: GroupMonitor,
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

    /// Changes the client address. The group learns of it with the next announcement.
    pub fn set_address(&self, address: SocketAddr) {
        *self.address.write() = address;
    }

    pub(crate) fn store(&self) -> &Arc<MessageStore> {
        &self.store
    }

    fn retained(&self) -> Range<u64> {
        let (start, applied) = (self.segments.start(), self.log.applied().1);
        if start < self.segments.end() { start..applied.max(start) } else { applied..applied }
    }

    /// How many bytes at the start of the group's log this replica is missing. If any, it is called incomplete.
    pub fn missing_bytes(&self) -> u64 {
        let start = self.log_start.log_start_needed_to_serve();
        if planted(Bug::IncompleteServes) { 0 } else { self.retained().start.saturating_sub(start) }
    }

    /// A follower that the quorum needs, and that has no free space for this class of append.
    pub fn follower_without_space(&self, admission: DiskAdmissionClass) -> Option<u64> {
        let limit = self.retention.space_limit()?;
        // The status includes uncommitted entries, but lags under load.
        let end = self.log.status().borrow().last_position.max(self.log.applied().1);
        (end + admission.reserved_bytes(self.segments.segment_bytes()) > limit.writable_until)
            .then_some(limit.node)
    }

    /// The term for which this replica was elected. It may not serve yet: full disks can keep its first entry from committing.
    fn elected_term(&self) -> Option<u64> {
        let status = self.log.status();
        let status = status.borrow();
        (status.role == Role::Leader && status.leader == Some(self.node_id)).then_some(status.term)
    }

    /// The underlying Raft log.
    pub fn raft_log(&self) -> Arc<RaftLog> {
        Arc::clone(&self.log)
    }

    /// The members that `preferredLeaderIds` names, the most preferred first.
    fn preferred_leaders(&self) -> Vec<u64> {
        self.config.get().raft.preferred().into_iter().filter_map(parse_node_id).collect()
    }

    fn peer_addresses(&self) -> BTreeMap<u64, String> {
        let address = |peer: &RaftPeer| Some((parse_node_id(&peer.id)?, peer.address.clone()));
        self.peers.iter().filter_map(address).collect()
    }
}
