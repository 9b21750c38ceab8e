//! Workloads for a cluster, histories of what their clients saw, and checkers that verify those histories.
//!
//! [`workload`]s talk to the cluster that a [`view`] describes and record a [`history`]; [`check`]ers read only the
//! history and what the servers [`stored`]. `jepsen` runs them against real processes, `sim` in a simulation.
//!
//! Invariant: network and clock are parameters, all waiting uses tokio's time, and all random numbers come from
//! [`Rng`]. So a single-threaded simulation is reproducible from its seed.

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
