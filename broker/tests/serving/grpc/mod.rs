//! The guarantees to gRPC clients. Time, network and disks are simulated, so hours pass instantly.

mod broken_connections;
mod client_ids;
mod cluster;
mod connecting;
mod consuming;
mod corrupt_master;
mod failover;
mod health;
mod leases;
mod lite;
mod recorded;
mod remote_hosts;
mod replicas;
mod sending;
mod support;
mod telemetry;
mod users;
