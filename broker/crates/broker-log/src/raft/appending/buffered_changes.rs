//! Proposes buffered changes: consumer offsets and the like, for which no client waits.
//!
//! They are split into entries of limited size. Invariant: a change that is refused, or whose outcome is unknown, is
//! buffered again. A change is proposed only in the term in which it was buffered.

use std::sync::{Arc, OnceLock};

use raft_log::{CommitLocation, ProposeError, Ticket};

use crate::raft::RaftReplica;
use crate::raft::applying::applier::Applier;
use crate::state::{Change, encode_changes, group_into_entries};
use crate::{BUFFERED_BATCHES_MAX, Leadership, LogError, OnApplied};

/// Receives the outcome of one entry's proposal.
struct BufferedTicket {
    applier: Arc<Applier>,
    changes: Vec<Change>,
    /// The first failure among the entries before it.
    first_error: Arc<OnceLock<LogError>>,
    done: Option<OnApplied>,
}

impl Ticket for BufferedTicket {
    fn as_any(&mut self) -> &mut dyn std::any::Any {
        self
    }

    fn complete(self: Box<Self>, outcome: Result<CommitLocation, ProposeError>) {
        let Self { applier, changes, first_error, done } = *self;
        if let Err(error) = outcome {
            applier.rebuffer(&changes);
            let _ = first_error.set(error.into());
        }
        if let Some(done) = done {
            done(first_error.get().cloned().map_or(Ok(()), Err));
        }
    }
}

impl RaftReplica {
    pub(in crate::raft) fn propose_buffered(&self) {
        let _flush_guard = self.append_state.flush_lock.lock();
        // Read the term before taking the changes: those of an older term are already dropped by now.
        let Leadership::Leader { term } = self.leader_state.current() else { return };
        let first_error = Arc::default();
        for changes in group_into_entries(self.owner.take_buffered_changes()) {
            self.propose_entry(term, changes, &first_error, None);
        }
    }

    /// Proposes all buffered changes, and calls `done` once every earlier proposal is applied. The last batch doubles
    /// as the read barrier.
    pub(in crate::raft) fn propose_buffered_with_fence(&self, done: OnApplied) {
        let _flush_guard = self.append_state.flush_lock.lock();
        let Leadership::Leader { term } = self.leader_state.current() else {
            return done(Err(LogError::NotLeader { leader: None }));
        };
        let (first_error, mut last) = (Arc::default(), Vec::new());
        for _ in 0..BUFFERED_BATCHES_MAX {
            let buffered = self.owner.take_buffered_changes();
            if buffered.is_empty() || OnceLock::get(&first_error).is_some() {
                self.applier.rebuffer(&buffered);
                break;
            }
            for next in group_into_entries(buffered) {
                let before = std::mem::replace(&mut last, next);
                if !before.is_empty() {
                    self.propose_entry(term, before, &first_error, None);
                }
            }
        }
        self.propose_entry(term, last, &first_error, Some(done));
    }

    fn propose_entry(
        &self,
        term: u64,
        changes: Vec<Change>,
        first_error: &Arc<OnceLock<LogError>>,
        done: Option<OnApplied>,
    ) {
        debug_assert!(
            self.append_state.flush_lock.is_locked(),
            "buffered changes are proposed under the flush lock, to keep their order"
        );
        let command = encode_changes(&changes);
        let (applier, first_error) = (Arc::clone(&self.applier), Arc::clone(first_error));
        let ticket = BufferedTicket { applier, changes, first_error, done };
        self.log.queue_system_command(Some(term), &command, Box::new(ticket));
        self.append_state.submit_queued();
    }
}
