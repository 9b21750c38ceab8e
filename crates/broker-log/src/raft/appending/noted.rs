//! Proposes what consumers report without waiting for an answer, such as offsets.
//!
//! Notes are split into entries of limited size. Always true: notes that the log refuses, or may or may not have, are noted again.
//! A note is proposed in the term in which it was made, and in no later one.

use std::sync::{Arc, OnceLock};

use raft_log::{Placed, ProposeError, Ticket};

use crate::raft::applying::apply::Applier;
use crate::raft::replica::RaftReplica;
use crate::state::{Change, encode_changes, entries};
use crate::{Leadership, LogError, NOTED_MAX, OnApplied};

/// One entry with notes.
struct NotedTicket {
    applier: Arc<Applier>,
    changes: Vec<Change>,
    /// The first failure among the entries before it.
    failed: Arc<OnceLock<LogError>>,
    done: Option<OnApplied>,
}

impl Ticket for NotedTicket {
    fn as_any(&mut self) -> &mut dyn std::any::Any {
        self
    }

    fn done(self: Box<Self>, outcome: Result<Placed, ProposeError>) {
        let Self { applier, changes, failed, done } = *self;
        if let Err(error) = outcome {
            applier.note_again(&changes);
            let _ = failed.set(error.into());
        }
        if let Some(done) = done {
            done(failed.get().cloned().map_or(Ok(()), Err));
        }
    }
}

impl RaftReplica {
    /// Proposes the oldest notes.
    pub(in crate::raft) fn propose_noted(&self) {
        let _gathering = self.appends.gathering.lock();
        // Read before the notes are taken: notes of an older term are already dropped by now.
        let Leadership::Leads { term } = self.state.current() else { return };
        let failed = Arc::default();
        for changes in entries(self.owner.noted_changes()) {
            self.propose_entry(term, changes, &failed, None);
        }
    }

    /// Proposes all notes, and calls `done` when everything that was proposed before is in force. The last notes share the entry
    /// of the fence.
    pub(in crate::raft) fn propose_noted_and(&self, done: OnApplied) {
        let _gathering = self.appends.gathering.lock();
        let Leadership::Leads { term } = self.state.current() else {
            return done(Err(LogError::NotLeader { leader: None }));
        };
        let (failed, mut last) = (Arc::default(), Vec::new());
        for _ in 0..NOTED_MAX {
            let noted = self.owner.noted_changes();
            if noted.is_empty() || OnceLock::get(&failed).is_some() {
                self.applier.note_again(&noted);
                break;
            }
            for next in entries(noted) {
                let before = std::mem::replace(&mut last, next);
                if !before.is_empty() {
                    self.propose_entry(term, before, &failed, None);
                }
            }
        }
        self.propose_entry(term, last, &failed, Some(done));
    }

    fn propose_entry(
        &self,
        term: u64,
        changes: Vec<Change>,
        failed: &Arc<OnceLock<LogError>>,
        done: Option<OnApplied>,
    ) {
        let command = encode_changes(&changes);
        let (applier, failed) = (Arc::clone(&self.applier), Arc::clone(failed));
        let ticket = NotedTicket { applier, changes, failed, done };
        self.log.queue_system(Some(term), &command, Box::new(ticket));
        self.appends.submit_queued();
    }
}
