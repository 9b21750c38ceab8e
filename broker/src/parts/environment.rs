//! A broker's clocks, network and disk.

use std::sync::Arc;

use disk::Disk;
use net::Network;
use runtime::Runtime;

use crate::feature::clock_advance::ClockAdvance;

/// The clocks beside that of `BrokerParts::runtime`, and I/O.
#[derive(Debug)]
pub(crate) struct Environment {
    /// The runtime with the machine's wall clock, which a test does not advance: for clients, and the replica's health.
    pub(crate) machine_runtime: Runtime,
    /// The same with the group's wall clock, not advanced: for the locks of orderly consumers, which the next leader judges.
    pub(crate) lock_runtime: Runtime,
    /// How far the wall clock of `BrokerParts::runtime` is ahead of that.
    pub(crate) clock_advance: ClockAdvance,
    /// Connections.
    pub(crate) network: Network,
    /// Files.
    pub(crate) disk: Arc<dyn Disk>,
}
