//! The state for choosing the next leader. An *obstacle* is a reason not to lead, such as a full disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Instant;

use parking_lot::Mutex;
use raft_rules::{HealthAssessment, LeaderObstacle};
use runtime::watch;
use tokio::sync::Notify;

use super::leader_state::LeaderState;
use super::space_search::SpaceSearch;

/// Shared by the tasks of `leading`. Each field names its writer.
#[derive(Debug)]
pub(in crate::raft) struct SuccessionState {
    /// Written by `obstacles`.
    pub(super) review: Mutex<ObstacleReview>,
    /// Whether the disk stalled the log at the last health check in `obstacles`.
    pub(super) is_stalled: watch::Sender<bool>,
    /// Wakes `auto_transfer`.
    pub(super) transfer_requested: Notify,
    /// Started by a send that hits a full disk, and ended by `auto_transfer`.
    pub(super) space_search: SpaceSearch,
    /// How often `step_down` has started a transfer to a preferred leader.
    pub(super) preferred_transfers: AtomicU64,
    /// The term of a leader that `leader_probe` finds unresponsive.
    pub(super) unresponsive_leader_term: Mutex<Option<u64>>,
    /// A leader that `leader_probe` has helped to depose, until it responds again.
    pub(super) deposed_leader: Mutex<Option<u64>>,
    /// The term and address of a leader that the local log does not know yet. `role_watcher` clears it.
    pub(super) newer_leader: Mutex<Option<(u64, String)>>,
}

impl SuccessionState {
    pub(in crate::raft) fn new() -> Self {
        Self {
            review: Mutex::default(),
            is_stalled: watch::Sender::new(false),
            transfer_requested: Notify::new(),
            space_search: SpaceSearch::default(),
            preferred_transfers: AtomicU64::new(0),
            unresponsive_leader_term: Mutex::default(),
            deposed_leader: Mutex::default(),
            newer_leader: Mutex::default(),
        }
    }

    pub(in crate::raft) fn unresponsive_leader_term(&self) -> Option<u64> {
        *self.unresponsive_leader_term.lock()
    }

    /// Called when a send hits a full disk. Returns whether the leader pauses to look for a replica with free space.
    pub(in crate::raft) fn start_space_search(&self, state: &Arc<LeaderState>) -> bool {
        let is_searching = self.space_search.start(state);
        if is_searching {
            self.transfer_requested.notify_one();
        }
        is_searching
    }

    /// Records that the replica at this address leads in a term that this replica's log has not reached.
    pub(in crate::raft) fn record_newer_leader(&self, term: u64, address: &str) {
        *self.newer_leader.lock() = Some((term, address.to_owned()));
    }
}

#[derive(Debug, Default)]
pub(super) struct ObstacleReview {
    pub(super) assessment: HealthAssessment,
    /// Why this replica should transfer leadership now.
    pub(super) cause: Option<LeaderObstacle>,
    /// With the time at which it was last seen.
    pub(super) last_obstacle_as_leader: Option<(LeaderObstacle, Instant)>,
    /// How often it has lost the leadership with an obstacle, by reason.
    pub(super) health_transfers_by_reason: BTreeMap<&'static str, u64>,
}
