//! Which replica leads, and how a term begins and ends.

pub(super) mod disk_full;
pub(super) mod leader_state;
pub(super) mod leader_transfer;
pub(super) mod machine_health;
pub(super) mod preferred_leader;
pub(super) mod role;
pub(super) mod room_search;
pub(super) mod sick_leader;
