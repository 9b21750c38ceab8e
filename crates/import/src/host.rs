//! What an import needs from the program that runs it.

use protocol::RemotingCommand;

/// The terminal, the network and the passing of time.
pub trait Host {
    /// Prints a line for the operator.
    fn say(&self, line: &str);
    /// Sends a request to a server of RocketMQ. The error says why there is no response.
    fn call(&self, address: &str, request: RemotingCommand) -> Result<RemotingCommand, String>;
    /// Waits between two passes over the log of a running broker.
    fn pause(&self);
}
