//! The log of a broker, which orders its messages and the changes to its metadata tables. Internal to the server, and
//! unstable: programs that embed a broker use `broker`.
//!
//! There are two implementations of `BrokerLog`: `local` for a classic broker (a master or a slave), and `raft` for a
//! replica of a Raft group.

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
    AppendCallback, BrokerLog, FENCE_TIMEOUT, MessageAppend, MissingOffsetPolicy, OnAppended, OnApplied,
    Registration, await_append, commit_changes, commit_deletions_and_purge_offsets, current_change_stamp,
    fence, on_appended, on_appended_with_late_outcome,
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
