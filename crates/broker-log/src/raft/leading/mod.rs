//! Which replica leads, and how a term begins and ends. `raft_rules::rank` has the rule.

pub(super) mod hand_over;
pub(super) mod leader_state;
pub(super) mod leader_transfer;
pub(super) mod obstacles;
mod role;
mod room_search;
pub(super) mod succession;
pub(super) mod support;
mod term;
pub(super) mod watcher;
