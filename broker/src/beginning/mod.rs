//! Where a consumer group begins a topic, for every protocol (docs/adr/0100-first-offsets.md). `message/first_pull.rs`,
//! `pop/first_pop.rs` and `client/heartbeat.rs` say only what counts as beginning.

mod beginnings;
mod marks;
mod other_names;
mod start_offsets;
mod steps;

pub(crate) use beginnings::{Beginnings, Place, is_young};
pub(crate) use other_names::{OtherNames, lost_in};
pub(crate) use start_offsets::StartOffsets;
pub(crate) use steps::{ASK, BEGIN, HAS_BEGUN, MARKED, MARKED_WITHIN, mark_if_new};
