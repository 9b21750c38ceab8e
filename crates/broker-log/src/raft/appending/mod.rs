//! How a leader puts messages and changes into the log, and answers them.

mod answered;
pub(super) mod appends;
pub(super) mod half_offset;
pub(super) mod in_flight;
pub(super) mod noted;
pub(super) mod read_fence;
pub(super) mod size_limits;
pub(super) mod stamper;
