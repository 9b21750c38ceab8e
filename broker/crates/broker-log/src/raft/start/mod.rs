//! The start of a replica, and the commands that work on a stopped one.

pub(super) mod classic_store;
pub(super) mod log_starter;
pub(super) mod new_group;
pub(super) mod salvage;
pub(super) mod startup;
pub(super) mod tasks;
