//! The leader's write path: proposes messages and changes, and acknowledges them.

mod ack_watermark;
pub(super) mod append_state;
pub(super) mod buffered_changes;
pub(super) mod half_offset;
pub(super) mod in_flight;
pub(super) mod read_fence;
pub(super) mod size_limits;
pub(super) mod stamper;
