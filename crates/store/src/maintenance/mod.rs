//! Background work: flushing consume queues, writing checkpoints, and retention.

pub(crate) mod ends_snapshot;
pub(crate) mod expiry;
pub(crate) mod periodic;
pub(crate) mod retention;
pub(crate) mod schedule;
