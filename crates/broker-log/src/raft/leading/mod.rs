//! Which replica leads, and how a term begins and ends. `raft_rules::rank` has the rule.

pub(super) mod hand_over;
pub(super) mod leader_state;
mod leader_transfer;
pub(super) mod obstacles;
mod role;
mod room_search;
mod step_down;
pub(super) mod succession;
pub(super) mod support;
mod term;
pub(super) mod watcher;
