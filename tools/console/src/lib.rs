//! The web console, in which an operator watches and changes a cluster with a browser.
//!
//! `mqconsole` is a client like any other: it sends name servers and brokers the requests of RocketMQ's own tools, so that it also works
//! with Java clusters. `http` receives the browsers' requests and decides which to serve, `watch` polls the cluster and keeps the results,
//! `probe` measures availability, and `pages` answers each page's requests with JSON. The pages themselves are in `web/`, written by hand
//! and built into the binary. Always true: apart from the probe's messages, only a POST changes anything, and it comes from a page of this
//! console and a user with the permission to change things.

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
