//! Jepsen-style fault tests on real processes.
//!
//! A seed determines a [`schedule`] of faults. The [`cluster`] runs real binaries. The clients of [`workloads`] use it
//! and record a history, while the [`nemesis`] injects the faults. Checkers then verify the history, and the [`report`]
//! shows the verdict. The only caller is the `jepsen` command (`main.rs`).
//!
//! Invariants: the servers do not know that they are under test, a fault that did not take effect never counts as
//! survived, and a harness failure never passes.

pub mod cluster;
pub mod error;
pub mod nemesis;
pub mod net;
pub mod report;
pub mod run;
pub mod schedule;

pub use error::{Error, Result};
