//! The web console, in which an operator monitors and changes a cluster.
//!
//! `mqconsole` is an ordinary client: it sends the same requests as RocketMQ's own tools, so it also works with Java
//! clusters.
//! - `http` serves browsers and controls access.
//! - `monitor` polls the cluster and caches the results.
//! - `probe` measures availability.
//! - `pages` implements the JSON endpoints. The pages themselves are hand-written in `web/`, and embedded in the
//!   binary.
//!
//! Invariant: apart from the probe's messages, only a POST changes anything, and it must come from this console's pages
//! and a user who may make changes.

mod command;
mod config;
mod console;
mod error;
mod error_causes;
mod hang_prober;
mod http;
mod metrics;
mod monitor;
mod pages;
mod probe;
mod response_cache;
#[cfg(test)]
mod test_server;

pub use crate::command::run_command;
pub use crate::config::ConsoleKeys;
