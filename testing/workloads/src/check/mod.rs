//! Checkers: pure functions from a history to a [`Finding`].
//!
//! `log` is linear in the size of the history. `register` runs a linearizability search (WGL) after resolving unknown
//! outcomes. Tests cross-check both against `wgl`, a slow, minimal reference implementation.

pub mod availability;
pub mod copies;
pub mod coverage;
pub mod delay;
pub mod duplicates;
mod excuse;
pub mod fifo;
mod finding;
mod incidents;
pub mod leases;
pub mod lite;
pub mod log;
pub mod loss;
pub mod order;
pub mod panics;
pub mod pop;
pub mod queue;
pub mod register;
pub mod replicas;
mod spans;
pub mod terms;
pub mod transaction;
#[cfg(test)]
mod wgl;

pub use excuse::Excuse;
pub use finding::{Finding, Verdict, overall};
pub use incidents::{Incidents, Outage, OutageKind};
