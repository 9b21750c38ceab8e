//! How the broker proposes records (messages) and system commands (metadata changes).

use std::time::Duration;

use bytes::BytesMut;

use crate::raft_log::RaftLog;
use crate::storage::batch::{Proposal, Ticket};
use crate::storage::entry_header::EntryKind;

impl RaftLog {
    /// Proposes records, which share an entry with other proposals. The ticket (a callback) gets every outcome, even a refusal.
    pub fn propose(&self, proposal: Proposal) {
        self.queue(proposal);
        self.submit_queued();
    }

    /// Proposes records without waking the log's thread, for a caller that has more of them. It must then call
    /// [`submit_queued`](Self::submit_queued).
    pub fn queue(&self, proposal: Proposal) {
        self.batcher.propose(EntryKind::Records, proposal);
    }

    /// Wakes the log's thread if enough proposals are queued for a batch.
    pub fn submit_queued(&self) {
        self.batcher.submit_queued();
    }

    /// Re-appends records before retention deletes their segment. A full disk accepts them while they fit the existing segments.
    pub fn propose_for_retention(&self, proposal: Proposal) {
        self.batcher.propose_for_retention(proposal);
        self.submit_queued();
    }

    /// Proposes one system command.
    pub fn propose_system(&self, command: &[u8], ticket: Box<dyn Ticket>) {
        self.queue_system_command(None, command, ticket);
        self.submit_queued();
    }

    /// Like [`queue`](Self::queue), for a system command. With a `term`, the command is valid only in that term.
    pub fn queue_system_command(&self, term: Option<u64>, command: &[u8], ticket: Box<dyn Ticket>) {
        let proposal = Proposal { records: BytesMut::from(command), count: 1, ticket };
        match term {
            Some(term) => self.batcher.propose_in_term(term, EntryKind::System, proposal),
            None => self.batcher.propose(EntryKind::System, proposal),
        }
    }

    /// This leader's recent commit latency.
    pub fn commit_time(&self) -> Duration {
        self.batcher.commit_time()
    }
}
