//! A cluster of real binaries: its members, their addresses and configuration, and how they are started, stopped, killed, frozen and given
//! their own disks.
//!
//! Everything that outlives a crash of the harness (processes, mounts, namespaces) is written into a ledger before it is created, and the
//! next run removes what a dead run left.

#[allow(clippy::module_inception)]
mod cluster;
mod config;
pub mod files;
mod image;
mod ledger;
pub mod tool;
mod topology;

pub use cluster::{Cluster, ClusterSettings};
pub use config::Retention;
pub use image::DiskImage;
pub use ledger::CleanupLedger;
pub use topology::{AddressRange, Service, Topology};
