//! What `mqlocal`, `interop` and `jepsen` make their clusters of: free [`PortAllocator`], the [`ServerSettings`] of each server, and its
//! [`Process`].
//!
//! This crate knows no server's code, so it also starts RocketMQ's servers and those of earlier releases.

mod error;
mod ports;
mod process;
mod settings;

pub use error::{Error, Result};
pub use ports::{PortAllocator, is_free};
pub use process::{Process, ProcessState};
pub use settings::{ServerSettings, peers, replica_keys};
