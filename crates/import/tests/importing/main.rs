//! Imports of stores that RocketMQ's brokers wrote (`tests/stores`), on a disk in memory.

mod damage;
mod messages;
mod replicas;
mod resuming;
mod rig;
mod rocksdb;
mod starting;
#[path = "../../../../broker/tests/stores/unpack.rs"]
mod unpack;
