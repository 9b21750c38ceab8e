//! A part of the server, which may change: programs that embed a broker use `broker`.
//!
//! The log of a broker keeps messages and the changes of all tables, in order. There are two implementations: `local` for a broker
//! that keeps its own log (a single master, a master with slaves, a slave), and `raft` for a replica of a Raft group. The broker
//! asks the log for what it needs to know: who leads, what an offset that is not here means, whether something was kept.

mod broker_log;
mod creations;
mod error;
mod group_version;
mod leadership;
mod local;
mod opening;
mod owner;
pub mod raft;
mod recovery;
pub mod state;
pub mod store_config;

pub use broker_log::{
    Append, Appended, BrokerLog, FENCED_WITHIN, MissingOffset, OnAppended, OnApplied, Registration, change,
    delete_with_notes, fence, on_appended, on_appended_or_late, outcome_of, stamp_now,
};
pub use creations::Creations;
pub use error::{LogError, OperationError, ReplicaError, UnknownCause};
pub use group_version::GroupVersion;
pub use leadership::Leadership;
pub use local::SlaveRole;
pub use opening::{LogPorts, Opened, Opening, mode, open};
pub(crate) use owner::NOTED_MAX;
pub use owner::{LogOwner, StoreOrigin};
pub use raft::TransferGuard;
pub use recovery::Recovery;
