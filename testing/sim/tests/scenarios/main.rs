//! Scenarios: each is written once, and runs in every mode with every protocol.
//!
//! `promises` has one module for each page of the manual that makes guarantees, `routines` covers what users do every
//! day, and `fixture` provides the test API. A test's name ends with its cell, as in `a_retry_…::raft_grpc`.

#[macro_use]
mod fixture;

mod promises;
mod routines;
