//! Transfers the leadership to another replica without rejecting a request. `step_down` chooses the successor.

use std::time::Duration;

use raft_log::{GroupError, Role};
use tokio::sync::oneshot;

use super::leader_state::PauseGuard;
use crate::BrokerLog;
use crate::raft::RaftReplica;

/// The timeouts for draining admitted requests, and for one transfer attempt.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(300);
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(300);
/// Slow commits and slow syncs each extend the timeouts by at most this.
const SLOW_DISK_DELAY_MAX: Duration = Duration::from_secs(3);

impl RaftReplica {
    /// Transfers leadership to the voter `target`. If another replica wins the election, this fails only if
    /// `is_explicit_target`. No request is refused meanwhile: new ones are parked, and admitted ones are committed
    /// first. If this replica stays leader, it resumes on return.
    pub(super) async fn transfer_leadership(
        &self,
        target: u64,
        is_explicit_target: bool,
        timeout: Duration,
    ) -> Result<(), GroupError> {
        // The last requests need up to three commits, and the election as many syncs.
        let commits = (self.log.commit_time() * 3).min(SLOW_DISK_DELAY_MAX);
        let syncs = (self.log.sync_time() * 3).min(SLOW_DISK_DELAY_MAX);
        let deadline = tokio::time::Instant::now() + timeout + commits + syncs;
        let mut outcome = Ok(());
        let mut pause: Option<PauseGuard> = None;
        loop {
            if !self.is_raft_leader() {
                // Stay paused until `leader_state` catches up: the log would refuse a request admitted now.
                pause.into_iter().for_each(PauseGuard::detach);
                // The target may still have won after our timeout.
                return match outcome {
                    _ if !is_explicit_target => Ok(()),
                    Err(GroupError::TimedOut) => self.await_election(target, deadline).await,
                    outcome => outcome,
                };
            }
            let remaining = deadline.saturating_duration_since(tokio::time::Instant::now());
            if remaining.is_zero() {
                tracing::warn!(target, "leadership transfer timed out");
                return Err(GroupError::TimedOut);
            }
            // Pause on each attempt: a new term ends the earlier pause.
            pause = Some(self.leader_state.pause());
            self.drain(remaining.min(DRAIN_TIMEOUT + commits)).await;
            outcome = self.log.transfer_leader(target, remaining.min(TRANSFER_TIMEOUT)).await;
            if let Err(error) = &outcome {
                tracing::debug!(target, %error, "leadership transfer was not accepted; retrying");
            }
        }
    }

    /// Whether this replica is the Raft leader, serving or not.
    pub(super) fn is_raft_leader(&self) -> bool {
        self.log.status().borrow().role == Role::Leader
    }

    /// Waits for the next leader, and succeeds if that is `target`. The election of a distant or busy replica outlasts
    /// `TRANSFER_TIMEOUT`.
    async fn await_election(&self, target: u64, deadline: tokio::time::Instant) -> Result<(), GroupError> {
        let mut status = self.log.status();
        let elected = status.wait_for(|status| status.leader.is_some());
        match tokio::time::timeout_at(deadline, elected).await {
            Ok(Ok(status)) if status.leader == Some(target) => Ok(()),
            _ => Err(GroupError::TimedOut),
        }
    }

    /// Commits a leader's buffered consumer offsets before its log stops, if no other replica has taken over.
    pub(in crate::raft) async fn drain_before_stop(&self) {
        if self.is_raft_leader() {
            self.leader_state.pause().detach();
            self.drain(DRAIN_TIMEOUT).await;
        }
    }

    /// Waits until all admitted requests are committed, so that the transfer refuses none. The leader must be paused.
    async fn drain(&self, timeout: Duration) {
        let done = async {
            self.leader_state.drain_requests().await;
            self.owner.before_leader_transfer();
            let (sender, receiver) = oneshot::channel();
            // The read barrier flushes the buffered consumer offsets, which would be lost with the leadership.
            self.fence(Box::new(move |outcome| drop(sender.send(outcome))));
            let _ = receiver.await;
            while !self.append_state.in_flight.is_empty() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        if tokio::time::timeout(timeout, done).await.is_err() {
            tracing::debug!("transferring leadership with requests still in flight");
        }
    }
}
