//! The state shared by the retention tasks.

use std::sync::atomic::{AtomicBool, Ordering};

use super::group_space::{GroupSpace, SpaceLimit};

#[derive(Debug, Default)]
pub(in crate::raft) struct RetentionState {
    /// Locked while segments are deleted.
    pub(super) deleting: tokio::sync::Mutex<()>,
    /// Whether a new group has superseded the store, which runs with `--rescue` to be read. Retention then deletes nothing.
    pub(super) is_rescue: bool,
    /// Written by `check`.
    pub(super) is_low_on_space_alone: AtomicBool,
    /// Written by `reporting`.
    pub(super) group_space: GroupSpace,
}

impl RetentionState {
    pub(in crate::raft) fn new(is_rescue: bool) -> Self {
        Self { is_rescue, ..Self::default() }
    }

    pub(in crate::raft) fn is_low_on_space_alone(&self) -> bool {
        self.is_low_on_space_alone.load(Ordering::Relaxed)
    }

    /// How far the log can grow, if this replica leads and its log is near that limit.
    pub(in crate::raft) fn space_limit(&self) -> Option<SpaceLimit> {
        self.group_space.limit()
    }
}
