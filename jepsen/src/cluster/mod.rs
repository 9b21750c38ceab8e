//! A cluster of real processes: their addresses, configuration, disks and lifecycle.
//!
//! Everything that would outlive a crash of the harness (processes, mounts, namespaces) is recorded in a ledger, from
//! which the next run cleans up.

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
