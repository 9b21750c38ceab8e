//! The broker's metadata: topics, consumer groups, their offsets and the shared settings, and its registration with the name
//! servers.

pub mod consumer_group;
pub mod consumer_offset;
pub(crate) mod initial_offset;
pub(crate) mod name_server;
pub(crate) mod shared_config;
pub mod topic;
