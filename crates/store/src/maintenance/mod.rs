//! Background work: flushing consume queues, writing checkpoints, and retention.

mod floor;
mod log_room;
pub(crate) mod moment;
pub(crate) mod periodic;
pub(crate) mod retention;
pub(crate) mod schedule;
