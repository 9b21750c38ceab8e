//! Transfers the leadership to another replica without refusing a request.

use std::time::Duration;

use raft_log::{GroupError, Role, Status};
use tokio::sync::oneshot;

use super::leader_state::Hold;
use crate::BrokerLog;
use crate::raft::replica::RaftReplica;

/// How long a transfer waits for admitted requests, and for one replica to take over.
const FINISHED_WITHIN: Duration = Duration::from_millis(300);
const TAKEN_WITHIN: Duration = Duration::from_millis(300);
/// By how much slow disks prolong each of these two steps at most.
const SLOW_DISKS_MAX: Duration = Duration::from_secs(3);
/// A replica that lacks more entries than this does not become the leader. Source: DLedger's `maxLeadershipTransferWaitIndex`.
const BEHIND_MAX: u64 = 1_000;

impl RaftReplica {
    /// Transfers the leadership to the voter `to`, or to the best one, and waits until it leads. Without other voters this does
    /// nothing.
    /// No request is refused meanwhile: new ones are parked, and those admitted before are committed first. A leader that keeps the
    /// leadership admits requests again when this returns.
    pub(in crate::raft) async fn transfer_leadership(
        &self,
        to: Option<u64>,
        within: Duration,
    ) -> Result<(), GroupError> {
        // The last requests need up to three commits, and the election as many syncs.
        let commits = (self.log.commit_time() * 3).min(SLOW_DISKS_MAX);
        let syncs = (self.log.sync_time() * 3).min(SLOW_DISKS_MAX);
        let deadline = tokio::time::Instant::now() + within + commits + syncs;
        if let Some(to) = to {
            check_target(&self.log.status().borrow(), to)?;
        }
        let mut outcome = Ok(());
        let mut hold: Option<Hold> = None;
        loop {
            let status = self.log.status().borrow().clone();
            if status.role != Role::Leader {
                // The state of this replica follows in a moment. A request that it admits before would be refused by the log.
                hold.into_iter().for_each(Hold::keep);
                // A replica that took over after our timeout leads all the same.
                return match (to, outcome) {
                    (None, _) => Ok(()),
                    (Some(to), Err(GroupError::TimedOut)) => self.await_election(to, deadline).await,
                    (Some(_), outcome) => outcome,
                };
            }
            let Some(target) = to.or_else(|| self.best_target(&status)) else { return Ok(()) };
            let left = deadline.saturating_duration_since(tokio::time::Instant::now());
            if left.is_zero() {
                tracing::warn!(target, "leadership transfer timed out");
                return Err(GroupError::TimedOut);
            }
            // In a new term the hold of the earlier one has ended.
            hold = Some(self.state.hold());
            self.finish(left.min(FINISHED_WITHIN + commits)).await;
            outcome = self.log.transfer_leader(target, left.min(TAKEN_WITHIN)).await;
            if let Err(error) = &outcome {
                tracing::debug!(target, %error, "leadership transfer was not accepted; retrying");
            }
        }
    }

    /// The other voter with the longest log, if there is one. One that its followers have replaced comes last.
    fn best_target(&self, status: &Status) -> Option<u64> {
        let deposed = *self.succession.deposed.lock();
        let is_fit = |node: u64| Some(node) != deposed && check_target(status, node).is_ok();
        let others = status.peers.iter().filter(|peer| peer.is_voter && peer.node != self.number);
        others.max_by_key(|peer| (is_fit(peer.node), peer.matched)).map(|peer| peer.node)
    }

    /// Waits for the next leader, and succeeds if that is `target`. The election of a distant or busy replica outlasts
    /// `TAKEN_WITHIN`.
    async fn await_election(&self, target: u64, deadline: tokio::time::Instant) -> Result<(), GroupError> {
        let mut status = self.log.status();
        let elected = status.wait_for(|status| status.leader.is_some());
        match tokio::time::timeout_at(deadline, elected).await {
            Ok(Ok(status)) if status.leader == Some(target) => Ok(()),
            _ => Err(GroupError::TimedOut),
        }
    }

    /// Commits what a leader has noted before its log stops. It may have been elected after the transfer of its planned stop.
    pub(in crate::raft) async fn finish_before_stop(&self) {
        let is_leader = self.log.status().borrow().role == Role::Leader;
        if is_leader {
            self.state.hold().keep();
            self.finish(FINISHED_WITHIN).await;
        }
    }

    /// Waits until all admitted requests are committed, so that the transfer refuses none. The leader must be on hold.
    async fn finish(&self, within: Duration) {
        let done = async {
            self.state.until_served().await;
            self.owner.transfer_begins();
            let (sender, receiver) = oneshot::channel();
            // Offsets that are noted and not proposed would be lost with the leadership.
            self.fence(Box::new(move |outcome| drop(sender.send(outcome))));
            let _ = receiver.await;
            while !self.appends.in_flight.is_empty() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        if tokio::time::timeout(within, done).await.is_err() {
            tracing::debug!("transferring leadership with requests still in flight");
        }
    }
}

/// Checks that this replica can take over at once: no request is served while it catches up.
pub(in crate::raft) fn check_target(status: &Status, to: u64) -> Result<(), GroupError> {
    let refused = |why: &str| Err(GroupError::Refused(format!("n{to} {why}")));
    match status.peers.iter().find(|peer| peer.node == to && peer.is_voter) {
        None => refused("is not a voter of this group"),
        Some(peer) if peer.matched.unwrap_or(0) + BEHIND_MAX < status.last.unwrap_or(0) => {
            refused("is too far behind to lead")
        }
        Some(_) => Ok(()),
    }
}
