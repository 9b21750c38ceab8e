//! The fault injector: carries out a plan of faults on a running cluster, and records the outcome of each: installed, skipped or
//! indeterminate, and when it was healed.
//!
//! It runs on its own thread, which may block. The choice of members and links is pure, in `targets` and `split`. Each kind of fault has
//! one file that carries it out.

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
