//! Reads: ranges of a consume queue, with filters, and single messages by offset, time or key.

pub(crate) mod cold_reads;
pub(crate) mod key_scope;
pub(crate) mod light_reader;
mod logical_offsets;
pub(crate) mod lookup;
mod properties_filter;
mod queue_reader;
pub(crate) mod verified;
mod verified_queue;
