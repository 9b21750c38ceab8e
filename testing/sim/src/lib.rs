//! Deterministic simulation of whole clusters under random load and faults, in one process on simulated time.
//!
//! `world` has the machines, and `fault` the faults. `run` executes one seed and verifies it with the checkers of
//! `workloads`. The program `mqsim` runs many seeds.

pub mod fault;
pub mod run;
pub mod world;
