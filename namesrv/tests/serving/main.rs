//! The name server's promises to brokers, clients and operators.

mod absent_names;
mod command;
mod ordered;
mod simulation;
mod sockets;
