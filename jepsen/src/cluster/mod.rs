//! A cluster of real binaries: its members, their addresses and configuration, and how they are started, stopped, killed, frozen and given
//! their own disks.
//!
//! Everything that outlives a crash of the harness (processes, mounts, namespaces) is written into a ledger before it is created, and the
//! next run removes what a dead run left.

#[allow(clippy::module_inception)]
mod cluster;
mod conf;
pub mod files;
mod image;
mod ledger;
mod plan;
pub mod tool;

pub use cluster::{Cluster, Settings};
pub use conf::Retention;
pub use image::Image;
pub use ledger::Ledger;
pub use plan::{Addresses, Plan, Service};
