//! The task that transfers leadership automatically: away from a leader with an *obstacle*, such as a full or slow disk, or to a
//! preferred replica (docs/design/replication.md#who-should-lead).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raft_log::{Role, Status};
use raft_rules::{LeaderPreference, TransferReason};

use super::space_search::SpaceSearchState;
use crate::raft::RaftReplica;

/// How often a leader looks for a successor. A new obstacle, or a send that hits a full disk, triggers a check at once.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(in crate::raft) async fn run_auto_transfer(replica: Arc<RaftReplica>) {
    let mut preference = LeaderPreference::new(replica.preferred_leaders());
    let mut logged = None;
    loop {
        let due = replica.runtime.aligned_timer().deadline_after(replica.runtime.now(), CHECK_INTERVAL);
        let _ = tokio::time::timeout_at(due.into(), replica.succession.transfer_requested.notified()).await;
        let cause = replica.refresh_leader_obstacles();
        let status = replica.log.status().borrow().clone();
        let preferred =
            preference.target(replica.node_id, |node| lag_entries(&status, node), replica.runtime.now());
        let Some(obstacle) = cause else {
            logged = None;
            // A send that hits a full disk pauses the leader while it searches for a successor with free space.
            replica.succession.space_search.finish(SpaceSearchState::Idle);
            if let Some(target) = preferred {
                replica.transfer_to_preferred(target, &mut preference).await;
            }
            continue;
        };
        let transferred = replica.step_down(TransferReason::Obstacle(obstacle), None).await;
        let is_stuck = !matches!(transferred, Ok(true)) && !replica.has_space();
        replica.succession.space_search.finish(if is_stuck {
            SpaceSearchState::NotFound
        } else {
            SpaceSearchState::Idle
        });
        match transferred {
            Ok(true) => {}
            _ if logged.replace(obstacle) == Some(obstacle) => {}
            Ok(false) => {
                tracing::warn!(
                    "this machine is unhealthy: {obstacle}; no other replica is better suited to lead"
                )
            }
            Err(error) => {
                tracing::warn!(%error, "this machine is unhealthy: {obstacle}; leadership transfer has not succeeded yet")
            }
        }
    }
}

/// How many entries a voter lags; `None` unless this replica leads, and has applied its term's first entry (`ready`).
fn lag_entries(status: &Status, node: u64) -> Option<u64> {
    let is_leader = status.role == Role::Leader && status.ready;
    let peer = status.peers.iter().find(|peer| is_leader && peer.node == node && peer.is_voter)?;
    Some(status.last.unwrap_or(0).saturating_sub(peer.matched?))
}

impl RaftReplica {
    /// How often this replica has started a transfer to a preferred leader.
    pub fn preferred_transfers(&self) -> u64 {
        self.succession.preferred_transfers.load(Ordering::Relaxed)
    }

    async fn transfer_to_preferred(&self, target: u64, preference: &mut LeaderPreference) {
        let started_at = self.runtime.now();
        match self.step_down(TransferReason::Preference, Some(target)).await {
            // A replica that died while the group was idle also appears caught up.
            Ok(false) => return tracing::debug!(target, "the preferred leader cannot lead now"),
            Ok(true) => tracing::info!(target, "transferred leadership to the preferred replica"),
            Err(error) => {
                tracing::warn!(target, %error, "leadership transfer to the preferred replica failed")
            }
        }
        preference.record_attempt(started_at);
    }
}
