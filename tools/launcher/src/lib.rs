//! The building blocks of the clusters of `mqlocal`, `interop` and `jepsen`: a [`PortAllocator`], each server's
//! [`ServerSettings`], and its [`Process`].
//!
//! This crate depends on no server's code, so it also starts RocketMQ's servers and those of earlier releases.

mod error;
mod ports;
mod process;
mod settings;

pub use error::{Error, Result};
pub use ports::{PortAllocator, is_free};
pub use process::{Process, ProcessState};
pub use settings::{ServerSettings, peers, replica_keys};
