//! The health signals that decide which member should lead.

use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use raft_rules::LeaderObstacle;

use crate::raft_log::RaftLog;

impl RaftLog {
    /// Sets the broker's most severe reason why this node should not lead.
    pub fn set_obstacle(&self, obstacle: Option<LeaderObstacle>) {
        *self.replica.obstacle.lock() = obstacle;
    }

    /// Records that the broker is about to stop, so that no leader transfers leadership here.
    pub fn set_stopping(&self) {
        self.replica.is_stopping.store(true, Ordering::Relaxed);
    }

    /// The most severe reason, from the broker or the log, why this node should not lead.
    pub fn obstacle(&self) -> Option<LeaderObstacle> {
        self.replica.obstacle()
    }

    /// Whether the disk had space for the next segment.
    pub fn has_space(&self) -> bool {
        self.replica.background.has_space()
    }

    /// Whether another member reports that it is fit to lead; false if it does not respond.
    pub fn is_healthy(&self, node: u64) -> BoxFuture<'_, bool> {
        let member = self.replica.members.read().get(&node).cloned();
        Box::pin(async move {
            let Some(member) = member else { return false };
            matches!(self.handshake(node, &member.address).await, Ok(Ok(welcome)) if welcome.can_lead)
        })
    }

    /// Refuses the heartbeats and entries of the leader of this term, so that its lease ends. `None` accepts them again.
    pub fn reject_leader_of_term(&self, term: Option<u64>) {
        *self.replica.rejected_term.lock() = term;
    }
}
