//! Handles the loss of committed entries, after which running consumers may hold offsets of lost messages
//! (docs/design/consumers.md#when-the-log-loses-its-end).
//!
//! Invariant: a leader that knows of a loss serves no request before the changes from `LogOwner::reconcile` are
//! committed.

use std::time::Duration;

use disk::{Bug, planted};
use raft_log::DataLoss;
use tokio::sync::oneshot;

use crate::raft::RaftReplica;
use crate::state::{Change, group_into_entries};
use crate::{BrokerLog, LogError, RecoveryKind};

/// A leader handles a loss before it serves, so a follower that has had a leader this long can clear its own record of it.
const LOSS_SETTLE_DELAY: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(50);

impl RaftReplica {
    /// Whether the group was restored from a copy of a store, and has not yet reconciled its metadata.
    pub fn awaits_restore_corrections(&self) -> bool {
        let identity = self.group_identity();
        matches!(self.log.loss(), Some(DataLoss::Restore))
            && identity.restored_in > 0
            && identity.restored_in == identity.generation
    }

    /// Commits the corrections of consumer offsets and other metadata after a data loss. Returns whether there was one.
    pub(in crate::raft) async fn commit_loss_corrections(&self) -> Result<bool, LogError> {
        let Some(loss) = self.log.loss() else { return Ok(false) };
        tracing::warn!(?loss, "the group may have lost messages that consumers have read");
        let changes = match loss {
            DataLoss::PowerCut if planted(Bug::PowerCutReusesOffsets) => Vec::new(),
            DataLoss::PowerCut => self.owner.reconcile(&self.store, RecoveryKind::PowerCut),
            DataLoss::Restore if self.awaits_restore_corrections() => {
                self.owner.reconcile(&self.store, RecoveryKind::Restore)
            }
            DataLoss::Restore => self.owner.reconcile(&self.store, RecoveryKind::Copy),
        };
        for changes in group_into_entries(changes) {
            self.commit_with_retry(&changes).await?;
        }
        Ok(true)
    }

    /// Starts a *loss epoch*, in which the broker distrusts its consumers' offsets, once each time this Raft group is
    /// about to take another's broker name (docs/design/membership.md#who-owns-a-broker-name).
    pub(in crate::raft) async fn start_loss_epoch_for_broker_name(&self, term: u64) -> Result<(), LogError> {
        // A new group at the old addresses is reached by the old consumers even before it gets the name.
        let has_returned = self.log.loss().is_some()
            && self
                .previous_name_owner()
                .is_some_and(|other| !other.name_is_unused && other.is_unrelated_to(self.group_identity()));
        let due = (has_returned || self.is_about_to_get_broker_name()).then_some(term);
        if due.is_some() && self.name_ownership.prepared.lock().loss_epoch_term != due {
            tracing::warn!("another Raft group has owned this broker name; its consumers will be rewound");
            self.commit_with_retry(&self.owner.reconcile(&self.store, RecoveryKind::Succession)).await?;
        }
        self.name_ownership.prepared.lock().loss_epoch_term = due;
        Ok(())
    }

    /// Commits changes, without a timeout. Retries on `NotLeader`, because an expired lease can return in the same
    /// term.
    pub(in crate::raft) async fn commit_with_retry(&self, changes: &[Change]) -> Result<(), LogError> {
        loop {
            let (sender, outcome) = oneshot::channel();
            self.propose(changes, Box::new(move |outcome| drop(sender.send(outcome))));
            match outcome.await.unwrap_or(Err(LogError::Stopping)) {
                Err(LogError::NotLeader { .. }) => tokio::time::sleep(RETRY_DELAY).await,
                outcome => return outcome,
            }
        }
    }

    pub(in crate::raft) async fn clear_handled_data_loss(&self) {
        let is_settled = |since| self.runtime.now().saturating_duration_since(since) >= LOSS_SETTLE_DELAY;
        if self.log.loss().is_some() && self.leader_state.follower_since().is_some_and(is_settled) {
            self.clear_data_loss().await;
        }
    }

    pub(in crate::raft) async fn clear_data_loss(&self) {
        let log = self.raft_log();
        if let Err(error) = self.runtime.run_blocking(move || log.clear_data_loss()).await {
            tracing::warn!(%error, "failed to clear the record of a data loss; a later leader may handle it again");
        }
    }
}
