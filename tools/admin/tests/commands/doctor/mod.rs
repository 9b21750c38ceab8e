//! `mqadmin doctor`: each test injects a problem into real brokers or clients, and expects its finding and no other
//! error.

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
