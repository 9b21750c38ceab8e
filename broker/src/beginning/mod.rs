//! Decides the initial offsets of consumer groups, for every protocol (docs/adr/0100-first-offsets.md).
//!
//! `message/first_pull.rs`, `pop/first_pop.rs` and `client/heartbeat.rs` only say which request starts a group.

mod beginnings;
mod catch_up;
mod marks;
mod other_names;
mod place;
mod round;
mod start_offsets;

pub(crate) use beginnings::Beginnings;
pub(crate) use other_names::OtherNames;
pub(crate) use place::{Place, is_young};
pub(crate) use round::BEGIN;
pub(crate) use start_offsets::StartOffsets;
