//! A broker's clocks, network and disk.

use std::sync::Arc;

use disk::Disk;
use net::Network;
use runtime::Runtime;

use crate::feature::clock_advance::ClockAdvance;

/// I/O, and the clocks other than that of `BrokerParts::runtime`.
#[derive(Debug)]
pub(crate) struct Environment {
    /// The runtime with the machine's wall clock, which a test does not advance: for clients, and the replica's health.
    pub(crate) machine_runtime: Runtime,
    /// The runtime with the Raft group's shared wall clock, which a test does not advance: for the queue locks of orderly
    /// consumers, whose expiry the next leader evaluates.
    pub(crate) queue_lock_runtime: Runtime,
    /// How far the wall clock of `BrokerParts::runtime` is ahead of `queue_lock_runtime`'s.
    pub(crate) clock_advance: ClockAdvance,
    pub(crate) network: Network,
    pub(crate) disk: Arc<dyn Disk>,
}
