//! The start of a replica, and the commands that work on a stopped one.

pub(super) mod classic_store;
pub(super) mod new_group;
pub(super) mod salvage;
pub(super) mod start_log;
pub(super) mod startup;
pub(super) mod tasks;
