//! Scenarios: each is written once, and runs in every mode with every protocol.
//!
//! `promises` has one module for each page of the manual that promises something, `routines` what users do every day, and `fixture` the
//! means to say what happens. A test's name ends with its cell, as in `a_retry_…::raft_grpc`.

#[macro_use]
mod fixture;

mod promises;
mod routines;
