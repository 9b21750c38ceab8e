//! What a replica records about its group for tools and metrics.

use std::collections::BTreeMap;
use std::time::Instant;

use parking_lot::Mutex;
use raft_log::WaitDiagnostics;
use raft_rules::GroupView;

use super::group_history::GroupHistory;
use crate::Leadership;

pub(in crate::raft) struct GroupMonitor {
    pub(super) history: Mutex<GroupHistory>,
    /// Written by `diagnosis`.
    pub(super) wait_diagnostics: WaitDiagnostics,
}

impl GroupMonitor {
    pub(in crate::raft) fn new(waiting: WaitDiagnostics) -> Self {
        Self { history: Mutex::default(), wait_diagnostics: waiting }
    }

    pub(in crate::raft) fn record_leadership(
        &self,
        leadership: &Leadership,
        last_transfer: Option<u64>,
        now: Instant,
        now_ms: i64,
    ) {
        self.history.lock().record_leadership(leadership, last_transfer, now, now_ms);
    }

    pub(in crate::raft) fn record_positions(
        &self,
        positions: impl FnOnce() -> BTreeMap<u64, u64>,
        now: Instant,
    ) {
        self.history.lock().record_positions(positions, now);
    }

    pub(in crate::raft) fn has_had_leader(&self) -> bool {
        self.history.lock().has_had_leader()
    }

    /// What this replica last learned of its group while it could neither serve nor follow.
    pub(in crate::raft) fn last_waiting_view(&self) -> Option<GroupView> {
        self.wait_diagnostics.view()
    }
}
