//! Whole clusters on simulated time.

mod derived_state;
mod divergence;
mod episodes;
mod failover;
mod generated;
mod large_tables;
mod liveness;
mod regressions;
mod runs;
mod send_retries;
