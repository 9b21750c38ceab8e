//! Imports of stores that RocketMQ's brokers wrote (`tests/stores`), on a disk in memory.

mod corruption;
mod fixture;
mod messages;
mod replicas;
mod resuming;
mod rocksdb;
mod starting;
#[path = "../../../../tests/stores/unpack.rs"]
mod unpack;
