//! `mqadmin doctor`: each trouble is planted at real brokers with real clients, and must cause its finding and no other error.

mod access;
mod advice;
mod cluster;
mod dead_letters;
mod full_disks;
mod group_address;
mod grpc_clients;
mod identity;
mod lite;
mod metadata;
mod migration;
mod parked_transactions;
mod refusals;
mod remoting_clients;
mod replicas;
mod server_reported;
mod servers;
mod tiered;
