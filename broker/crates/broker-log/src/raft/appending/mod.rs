//! How a leader puts messages and changes into the log, and answers them.

mod ack_watermark;
pub(super) mod append_state;
pub(super) mod buffered_changes;
pub(super) mod half_offset;
pub(super) mod in_flight;
pub(super) mod read_fence;
pub(super) mod size_limits;
pub(super) mod stamper;
