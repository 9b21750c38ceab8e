//! [`ImportHost`]: the environment in which an import runs.

use protocol::RemotingCommand;

use crate::rehearsal::{Rehearsal, RehearsalResult};

/// The terminal, the network, sleeping, and the Trireme broker that will serve the new store.
pub trait ImportHost {
    /// Prints a line for the operator.
    fn print(&self, line: &str);
    /// Sends a request to a RocketMQ server. The error says why there is no response.
    fn call(&self, address: &str, request: RemotingCommand) -> Result<RemotingCommand, String>;
    /// Whether the address refuses connections. A timeout is not a refusal.
    fn refuses_connections(&self, address: &str) -> bool;
    /// Waits between two passes over the log of a running broker.
    fn pause(&self);
    /// Opens the new store as a starting broker does, and compares what that broker would deliver with what RocketMQ would.
    fn compare(&self, rehearsal: &Rehearsal<'_>) -> RehearsalResult;
}
