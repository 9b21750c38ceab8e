//! The fault injector. It executes a fault plan on a running cluster, and records whether each fault was installed,
//! skipped or indeterminate, and when it was healed.
//!
//! It runs on its own thread and may block. `targets` and `network` choose members and links without I/O; the other
//! files each implement one kind of fault.

mod disk_fault;
mod group;
mod injection;
mod injector;
mod io_fault;
mod majority;
mod network;
mod power;
mod process;
mod take_over;
mod targets;
mod unequal_disks;

pub use injection::{Injection, Undo};
pub use injector::{ActiveFaultNames, Injector, StopSignal};
