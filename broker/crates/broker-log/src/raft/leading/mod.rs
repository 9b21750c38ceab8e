//! Which replica leads, and how a term begins and ends. `raft_rules::rank` has the rule.

pub(super) mod auto_transfer;
pub(super) mod leader_probe;
pub(super) mod leader_state;
mod leader_transfer;
pub(super) mod obstacles;
mod role;
pub(super) mod role_watcher;
mod space_search;
mod step_down;
pub(super) mod succession;
mod term;
