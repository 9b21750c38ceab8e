//! Workloads for a cluster, histories of what their clients saw, and checkers that judge them, wherever the servers run.
//!
//! [`workload`]s talk to the cluster that a [`view`] describes and record a [`history`]; [`check`]ers read the history and what the
//! servers [`stored`], and nothing else. `jepsen` runs them against real processes, `sim` in a simulation.
//!
//! Always true: network and clock are arguments, all waiting uses tokio's time, and all random numbers come from [`Rng`]. So a simulation
//! on one thread repeats a run from its seed.

pub mod check;
pub mod error;
pub mod generated;
pub mod history;
mod rng;
pub mod stored;
pub mod view;
pub mod workload;

pub use error::{Error, Result};
pub use rng::Rng;
