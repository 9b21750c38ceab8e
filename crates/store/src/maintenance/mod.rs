//! Background work: flushing consume queues, writing checkpoints, and retention.

pub(crate) mod disk_usage;
pub(crate) mod ends_snapshot;
pub(crate) mod expiry;
pub(crate) mod periodic;
mod pin;
pub(crate) mod retention;
pub(crate) mod schedule;
