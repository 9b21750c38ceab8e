//! The time of the group.

pub(super) mod clock_comparison;
pub(super) mod group_clock;
