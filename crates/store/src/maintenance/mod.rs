//! Background work: flushing consume queues, writing checkpoints, and retention.

pub(crate) mod disk_usage;
pub(crate) mod expiry;
mod floor;
pub(crate) mod moment;
pub(crate) mod periodic;
pub(crate) mod retention;
pub(crate) mod schedule;
