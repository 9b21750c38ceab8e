//! The schedule of faults: pure functions of a seed, so that a seed repeats a schedule.

mod faults;
mod kind;

pub use faults::{FaultPlan, FaultTiming, PlannedFault};
pub use kind::{DiskFault, FaultKind, FaultTarget, IoFault, LinkFault, PartitionKind, Release};
