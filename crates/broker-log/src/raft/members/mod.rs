//! The members of the group, and what they ask each other.

pub(super) mod answers;
pub(super) mod change_lock;
pub(super) mod configured_peers;
pub(super) mod founding;
pub(super) mod membership;
pub(super) mod questions;
pub(super) mod rejoining;
pub(super) mod replica_addresses;
