//! A Raft-replicated log of bytes; the only crate that uses openraft and bincode.
//!
//! The Raft log *is* the commit log: an entry is a header and a batch of records, written once, in segments that
//! consumers read directly. Invariant: replicas are byte-identical up to the commit index. An entry is acknowledged
//! once a majority holds it as durably as the flush mode promises. A torn tail is truncated, but never anything below
//! the durable watermark.
//!
//! The broker drives the log through [`RaftLog`], writes offsets into records through [`OffsetStamper`] and builds its queues through
//! [`ApplySink`].
//!
//! A *store* is a replica's data on disk, identified by a random id. A *classic store* was written without Raft; its records may
//! precede the first entry. A *take-over* starts a new *generation* of the group from one store, and supersedes the other
//! members, which *retire*.
//!
//! Each folder uses only those to its left:
//!
//! ```text
//! error, fatal, stage_latencies, status, bulk <- storage <- net <- membership <- repair <- consensus <- start, raft_log
//! ```

mod bulk;
mod config;
mod consensus;
mod error;
mod fatal;
#[cfg(test)]
mod format_tests;
mod membership;
mod migrations;
mod net;
mod raft_log;
mod repair;
mod stage_latencies;
mod start;
mod status;
mod storage;
mod take_over_poll;
#[cfg(test)]
mod test_replica;
mod wait_diagnostics;

pub use self::net::facts::FACTS_QUERY;
pub use bulk::{BulkBudget, BulkLimit};
pub use config::{GroupSecret, OnAuthFailure, PROPOSAL_BYTES_DEFAULT, RaftLogConfig, SEGMENT_BYTES_MIN};
pub use consensus::sink::{AppliedEntry, ApplySink, SinkError, SnapshotRestore};
pub use error::{GroupError, LogError, ProposeError};
pub use fatal::FatalHandler;
pub use membership::new_group::{NewGroupInfo, NewGroupOptions, start_new_group};
pub use membership::replica::QueryHandler;
pub use migrations::{LegacyLog, TranslateLegacy};
pub use raft_log::RaftLog;
pub use raft_log::configured_members::NodeAtAddress;
pub use raft_log::identity::persisted_identity;
pub use raft_log::peer_queries::QueryError;
pub use raft_log::store_replacement::ReplacementStore;
pub use raft_rules::BootstrapQuorum;
pub use repair::attempt::RepairStats;
pub use repair::copy_check::CopyCheck;
pub use repair::deleted_segments::expire_stopped_log;
pub use repair::offline::{find_corruption, has_intact_tail, repair, repair_while_serving};
pub use repair::salvage::{LostRange, Salvage};
pub use start::{RecoveredLog, belongs_to_group};
pub use status::{DataLoss, Exclusion, Freshness, PeerStatus, ReplicaLag, Role, Status};
pub use storage::batch::{CommitLocation, Completions, Proposal, ProposalBatch, Ticket};
pub use storage::entry_header::{
    ENTRY_HEADER_BYTES, ENTRY_HEADER_MAGIC, ENTRY_KIND_OFFSET, EntryHeader, EntryId, EntryKind, FILLER_BYTES,
    FILLER_MAGIC,
};
pub use storage::flush::FlushMode;
pub use storage::manifest::LogInfo;
pub use storage::segment_scanner::RecordValidator;
pub use storage::snapshots::SystemState;
pub use storage::stamper::OffsetStamper;
pub use take_over_poll::{TakeOverPollResult, fetch_missing_entries, poll_members};
pub use wait_diagnostics::WaitDiagnostics;
