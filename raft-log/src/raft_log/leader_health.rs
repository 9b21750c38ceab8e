//! What the log and its owner tell each other about who should lead.

use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use raft_rules::LeaderObstacle;

use crate::raft_log::RaftLog;

impl RaftLog {
    /// Notes the worst that the owner knows against this node as the next leader.
    pub fn set_obstacle(&self, obstacle: Option<LeaderObstacle>) {
        *self.replica.obstacle.lock() = obstacle;
    }

    /// Notes that the owner is about to stop: from now on no leader hands over to this node.
    pub fn set_stopping(&self) {
        self.replica.is_stopping.store(true, Ordering::Relaxed);
    }

    /// The worst that the owner or the log knows against this node as the next leader.
    pub fn obstacle(&self) -> Option<LeaderObstacle> {
        self.replica.obstacle()
    }

    /// Whether there was room for the next segment.
    pub fn has_space(&self) -> bool {
        self.replica.background.has_space()
    }

    /// Asks another member whether it has no obstacle; false if it does not answer.
    pub fn is_healthy(&self, node: u64) -> BoxFuture<'_, bool> {
        let member = self.replica.members.read().get(&node).cloned();
        Box::pin(async move {
            let Some(member) = member else { return false };
            matches!(self.handshake(node, &member.address).await, Ok(Ok(welcome)) if welcome.can_lead)
        })
    }

    /// Refuses the heartbeats and entries of the leader of this term, so that its lease ends. `None` ends that.
    pub fn set_rejected_term(&self, term: Option<u64>) {
        *self.replica.rejected_term.lock() = term;
    }
}
