//! How every replica derives its queues and tables from the log.

pub(super) mod applier;
pub(super) mod derived_state;
pub(super) mod saver;
pub(super) mod snapshot;
pub(super) mod state_file;
