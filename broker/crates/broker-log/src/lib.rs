//! A part of the server, which may change: programs that embed a broker use `broker`.
//!
//! The log of a broker keeps messages and the changes of all tables, in order. There are two implementations: `local` for a broker
//! that keeps its own log (a single master, a master with slaves, a slave), and `raft` for a replica of a Raft group. The broker
//! asks the log for what it needs to know: who leads, what an offset that is not here means, whether something was kept.

mod broker_log;
mod error;
mod group_version;
mod leadership;
mod local;
mod open;
mod owner;
mod pending_creations;
pub mod raft;
mod recovery;
pub mod state;
pub mod store_config;

pub use broker_log::{
    AppendCallback, BrokerLog, FENCE_TIMEOUT, MessageAppend, MissingOffset, OnAppended, OnApplied,
    Registration, await_append, commit_changes, delete_with_buffered, fence, on_appended,
    on_appended_or_late, stamp_now,
};
pub use error::{LogError, OperationError, ReplicaError, UnknownCause};
pub use group_version::GroupVersion;
pub use leadership::Leadership;
pub use local::SlaveRole;
pub use open::{LogPorts, OpenParams, OpenedLog, mode, open};
pub(crate) use owner::BUFFERED_BATCHES_MAX;
pub use owner::{LogOwner, StoreKind};
pub use pending_creations::PendingCreations;
pub use raft::TransferGuard;
pub use recovery::RecoveryKind;
