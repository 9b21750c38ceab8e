//! Decides the initial offsets of consumer groups, for every protocol (docs/design/consumers.md#initial-offsets).
//!
//! `consume/pull`, `consume/pop` and `clients/heartbeat.rs` only say which request starts a group.

mod catch_up;
mod initial_offsets;
mod peer_brokers;
mod round;
mod start_from;
mod start_marks;
mod start_offset_seeder;

pub(crate) use initial_offsets::InitialOffsets;
pub(crate) use peer_brokers::PeerBrokers;
pub(crate) use round::GROUP_START_STEP;
pub(crate) use start_from::{StartFrom, is_first_message_recent};
pub(crate) use start_offset_seeder::StartOffsetSeeder;
