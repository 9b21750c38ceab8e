//! The operations of clients and their results, event by event.
//!
//! Checkers read only the history and never ask the cluster, so that the files of a run are enough to repeat its verdict.

mod event;
mod file;
mod light;
mod operation;
mod recorder;

pub use event::{
    Call, Event, EventKind, FaultPhase, FaultRecord, Placement, QUEUES_PER_NAME, RegisterKey, Response,
};
pub use file::{HistoryWriter, read, write};
pub use light::{LightCall, LightMessage, SubscriptionAction};
pub use operation::{Faults, OpOutcome, Operation, pair_events};
pub use recorder::{Completion, EventBuffer, Recorder};
