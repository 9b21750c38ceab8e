//! What a group does after it has lost committed entries: consumers that kept running may hold offsets of lost messages
//! (docs/adr/0069).
//!
//! Always true: a leader that knows of a loss serves no request before the log has the owner's changes for it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use disk::{Bug, planted};
use raft_log::{Loss, RaftLog};

use crate::raft::replica::RaftReplica;
use crate::state::entries;
use crate::{BrokerLog, LogError, Recovery};

/// The changes are a leader's first. After this time with a leader, a follower need not pass the loss on.
const FOLLOWED_FOR: Duration = Duration::from_secs(5);

impl RaftReplica {
    /// Whether the group has begun from a copy of a store, and the owner's changes for that are not in force yet.
    pub fn is_being_restored(&self) -> bool {
        let identity = self.group_identity();
        matches!(self.log.loss(), Some(Loss::Restore))
            && identity.restored_in > 0
            && identity.restored_in == identity.generation
    }

    /// Proposes the changes for a loss, if there was one, and keeps `on_failure` until they are in force. Returns whether there are
    /// any.
    pub(in crate::raft) fn respond_to_loss(
        &self,
        on_failure: impl Fn(&LogError) + Clone + Send + 'static,
    ) -> bool {
        let Some(loss) = self.log.loss() else { return false };
        tracing::warn!(?loss, "the group may have lost messages that consumers have read");
        let changes = match loss {
            Loss::PowerCut if planted(Bug::PowerCutReusesOffsets) => Vec::new(),
            Loss::PowerCut => self.owner.reconcile(&self.store, Recovery::PowerCut),
            Loss::Restore if self.is_being_restored() => self.owner.reconcile(&self.store, Recovery::Restore),
            Loss::Restore => self.owner.reconcile(&self.store, Recovery::Copy),
        };
        let entries = entries(changes);
        let count = entries.len();
        if count == 0 {
            forget(&self.log);
        }
        for (number, changes) in (1..).zip(entries) {
            let (log, on_failure) = (Arc::clone(&self.log), on_failure.clone());
            let done = move |outcome: Result<(), LogError>| {
                match outcome {
                    Ok(()) if number == count => forget(&log),
                    Ok(()) => {}
                    Err(error) => {
                        tracing::error!(%error, "the loss was not recorded; this leader or the next one retries");
                        on_failure(&error);
                    }
                }
                drop(on_failure);
            };
            self.propose(&changes, Box::new(done));
        }
        count > 0
    }

    /// Begins an epoch for the consumers of another group, once each time that its name is about to pass to this one (docs/adr/0071).
    /// Keeps `held` until that is in force, and returns whether it has proposed one.
    pub(in crate::raft) fn prepare_succession(
        self: &Arc<Self>,
        term: u64,
        held: impl Send + 'static,
    ) -> bool {
        // Stores that return at the same addresses get those consumers before they get the name.
        let has_returned = self.log.loss().is_some()
            && self.predecessor().is_some_and(|other| other.is_unrelated_to(self.group_identity()));
        let due = (has_returned || self.is_offered_name()).then_some(term);
        let mut prepared = self.prepared.lock();
        if std::mem::replace(&mut prepared.epoch_proposed, due) == due {
            return false;
        }
        prepared.epoch_begun = None;
        drop(prepared);
        if due.is_none() {
            return false;
        }
        tracing::warn!("another group has had this broker name; its consumers will be moved back");
        let replica = Arc::downgrade(self);
        let done = move |outcome: Result<(), LogError>| {
            if let Some(replica) = replica.upgrade() {
                let mut prepared = replica.prepared.lock();
                if prepared.epoch_proposed == due {
                    let begun = outcome.ok().and(due);
                    (prepared.epoch_proposed, prepared.epoch_begun) = (begun, begun);
                }
            }
            drop(held);
        };
        self.propose(&self.owner.reconcile(&self.store, Recovery::Succession), Box::new(done));
        true
    }

    /// Forgets a loss that another replica has responded to.
    pub(in crate::raft) fn forget_settled_loss(&self, now: Instant) {
        let is_settled = |since| now.saturating_duration_since(since) >= FOLLOWED_FOR;
        if self.log.loss().is_some() && self.state.followed_since().is_some_and(is_settled) {
            forget(&self.log);
        }
    }
}

fn forget(log: &RaftLog) {
    if let Err(error) = log.forget_loss() {
        tracing::warn!(%error, "failed to clear the record of a loss; a later leader may respond to it again");
    }
}
