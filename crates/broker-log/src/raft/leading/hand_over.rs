//! The task that has a leader step down without a command: for an obstacle, or for a preferred replica (docs/adr/0030).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raft_log::{Role, Status};
use raft_rules::{Preference, Reason};

use super::room_search::Search;
use crate::raft::replica::RaftReplica;

/// How often a leader looks for a successor. A new obstacle, or a send that meets a full disk, has it look at once.
const PERIOD: Duration = Duration::from_secs(1);

/// Runs until it is dropped.
pub(in crate::raft) async fn keep_handing_over(replica: Arc<RaftReplica>) {
    let mut preference = Preference::new(replica.preferred());
    let mut logged = None;
    loop {
        let due = replica.runtime.grid().after(replica.runtime.now(), PERIOD);
        let _ = tokio::time::timeout_at(due.into(), replica.succession.wanted.notified()).await;
        let cause = replica.review_obstacles();
        let status = replica.log.status().borrow().clone();
        let preferred = preference.target(replica.number, |node| lacks(&status, node), replica.runtime.now());
        let Some(obstacle) = cause else {
            logged = None;
            replica.succession.room.end(Search::None);
            if let Some(target) = preferred {
                replica.hand_over_to_preferred(target, &mut preference).await;
            }
            continue;
        };
        let moved = replica.step_down(Reason::Obstacle(obstacle), None).await;
        let is_stuck = !matches!(moved, Ok(true)) && !replica.has_room();
        replica.succession.room.end(if is_stuck { Search::NotFound } else { Search::None });
        match moved {
            Ok(true) => {}
            _ if logged.replace(obstacle) == Some(obstacle) => {}
            Ok(false) => {
                tracing::warn!("this machine is unhealthy: {obstacle}; no other replica would lead better")
            }
            Err(error) => {
                tracing::warn!(%error, "this machine is unhealthy: {obstacle}; leadership transfer has not succeeded yet")
            }
        }
    }
}

/// How many entries a voter lacks, as a leader that has begun its term knows it.
fn lacks(status: &Status, node: u64) -> Option<u64> {
    let leads = status.role == Role::Leader && status.ready;
    let peer = status.peers.iter().find(|peer| leads && peer.node == node && peer.is_voter)?;
    Some(status.last.unwrap_or(0).saturating_sub(peer.matched?))
}

impl RaftReplica {
    /// How often this replica began a transfer to a preferred leader.
    pub fn preferred_transfers(&self) -> u64 {
        self.succession.preferred_transfers.load(Ordering::Relaxed)
    }

    async fn hand_over_to_preferred(&self, target: u64, preference: &mut Preference) {
        let began = self.runtime.now();
        match self.step_down(Reason::Preference, Some(target)).await {
            // A replica that died while nothing was sent also counts as near.
            Ok(false) => return tracing::debug!(target, "the preferred leader cannot lead now"),
            Ok(true) => tracing::info!(target, "transferred leadership to the preferred replica"),
            Err(error) => {
                tracing::warn!(target, %error, "leadership transfer to the preferred replica failed")
            }
        }
        preference.note_try(began);
    }
}
