//! Watches this node's role, its vote and the membership.
//!
//! openraft's own channel also changes with each message from the leader, which would wake its readers for every entry.

use openraft::ServerState;
use openraft::async_runtime::watch::{RecvError, WatchReceiver};
use openraft::metrics::RaftServerMetrics;

use crate::consensus::ordered_watch::Receiver;
use crate::consensus::types::{LogId, RaftHandle, RaftVote, TypeConfig};

/// Reports each change once.
pub(crate) struct RoleWatch {
    metrics: Receiver<RaftServerMetrics<TypeConfig>>,
    last: RoleSnapshot,
}

#[derive(PartialEq, Eq)]
struct RoleSnapshot {
    state: ServerState,
    vote: RaftVote,
    leader: Option<u64>,
    /// The ids of the latest and the latest committed membership entries.
    members: [Option<LogId>; 2],
}

impl RoleSnapshot {
    fn from_metrics(metrics: &RaftServerMetrics<TypeConfig>) -> Self {
        Self {
            state: metrics.state,
            vote: metrics.vote,
            leader: metrics.current_leader,
            members: [*metrics.membership_config.log_id(), *metrics.committed_membership_config.log_id()],
        }
    }
}

impl RoleWatch {
    pub(crate) fn new(raft: &RaftHandle) -> Self {
        let metrics = raft.server_metrics();
        let last = RoleSnapshot::from_metrics(&metrics.borrow_watched());
        Self { metrics, last }
    }

    /// Whether this node leads, and its vote.
    pub(crate) fn current(&self) -> (bool, RaftVote) {
        let metrics = self.metrics.borrow_watched();
        (metrics.state.is_leader(), metrics.vote)
    }

    /// Waits for a change; an error when openraft has ended. Cancel safe.
    pub(crate) async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            self.metrics.changed().await?;
            let now = RoleSnapshot::from_metrics(&self.metrics.borrow_watched());
            if now != self.last {
                self.last = now;
                return Ok(());
            }
        }
    }
}
