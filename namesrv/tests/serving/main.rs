//! The name server's promises to brokers, clients and operators.

mod command;
mod simulation;
mod sockets;
