//! The gRPC endpoint for RocketMQ 5.x clients.
//!
//! Invariants:
//! - A process has one endpoint, which serves every topic of the cluster.
//! - A call is translated into remoting requests, each for one broker name, which go through that broker's dispatcher.
//!   So permissions, forwarding to the leader, limits and statistics are the same as for remoting clients.
//! - Calls are independent, so a client may switch endpoints between them. All that a call needs is in the call, or in
//!   the topic and group metadata.
//! - A client's commands and registration depend on its telemetry stream and its heartbeats. Both may be missing.

mod acknowledge;
mod admission;
mod authenticator;
mod client;
mod client_commands;
mod client_shedding;
mod cluster;
mod command_queue;
mod connection_activity;
mod credentials;
mod delivery;
mod endpoint;
mod endpoint_state;
mod filter;
mod heartbeat;
mod known_clients;
mod lease_confirmations;
mod leases;
mod lite;
mod lite_subscription;
mod long_polling;
mod name_checks;
mod offsets;
mod pop_fan_out;
mod pop_request;
mod popped_message;
mod receive;
mod receive_filters;
mod recent_lite_changes;
mod refusals;
mod route;
mod send;
mod send_properties;
mod session;
mod settings;
mod status;
mod stored_message;
mod telemetry;
mod telemetry_streams;
mod transaction;
mod transaction_id;

pub(crate) use cluster::{LocalBroker, LocalBrokerParts};
pub(crate) use endpoint::GrpcEndpoint;
pub(crate) use endpoint_state::GrpcParts;
