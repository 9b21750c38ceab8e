//! The log of a replica of a Raft group: the commit log is the Raft log.
//!
//! A message or a change of tables is proposed to the log, committed by a majority, applied on every replica in the same order,
//! and answered by the leader. `raft-log` does the first three; this folder defines what a message is in that log.

mod appending;
mod applying;
mod clock;
mod comparison;
mod identity;
mod integrity;
mod leading;
mod members;
mod replica;
mod replica_config;
mod replica_log;
mod retention;
mod start;
mod status;
mod version;

pub use appending::size_limits::BODY_BYTES_MAX;
pub use applying::snapshot::QueueEnds;
pub use clock::group_clock::GroupClock;
pub use integrity::{IntegrityState, IntegrityStatus};
pub use leading::leader_state::{RequestGuard, TransferGuard};
pub use members::replica_addresses::ReplicaAddresses;
pub use raft_log::WaitDiagnostics;
pub use replica::RaftReplica;
pub use replica_config::check_config;
pub(crate) use replica_config::configured_replica;
pub use retention::log_start::LogStart;
pub use start::new_group::{
    NewGroupInfo, NewGroupParams, TakeOver, TakeOverMode, TakeOverRefusal, plan_take_over,
};
pub use start::salvage::check_copy;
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
    assert!(message::ENTRY_KIND_CHANGES == raft_log::EntryKind::System.number());
    assert!(message::MAGIC_FILLER == raft_log::FILLER_MAGIC);
    assert!(message::FILLER_BYTES_MIN == raft_log::FILLER_BYTES);
};
