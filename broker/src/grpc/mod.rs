//! The endpoint of RocketMQ's 5.x clients, which speak gRPC.
//!
//! Always true:
//! - A process has one endpoint, and it serves every topic of the cluster.
//! - A call becomes the requests that a client of the remoting protocol would send, each for one broker name, and they pass that
//!   broker's gate. So permissions, forwarding to the leader, limits and statistics are the same.
//! - No call needs an earlier one. A client may use any endpoint, and another one for its next call: everything that a call needs
//!   is in it, or in the tables of topics and groups.
//! - A client's commands and registration come from its telemetry stream and its heartbeats. Both may be missing.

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
