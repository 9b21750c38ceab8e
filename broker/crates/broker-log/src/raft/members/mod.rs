//! The group's membership, and queries between members.

pub(super) mod bootstrap;
pub(super) mod configured_peers;
pub(super) mod member_request;
pub(super) mod membership;
pub(super) mod membership_lock;
pub(super) mod rejoining;
pub(super) mod replica_addresses;
pub(super) mod request_handler;
