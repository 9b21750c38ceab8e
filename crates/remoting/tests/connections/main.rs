//! Servers and clients of the remoting protocol.

mod client;
mod server;
mod simulation;
mod support;
mod write_batching;
