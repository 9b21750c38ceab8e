//! Proposals: records (encoded messages), and the [`Ticket`] that gets their outcome. Many proposals share one entry.
//!
//! A batch is shared: the log takes out the records, fills in their offsets and writes them; the batcher keeps the tickets.
//! Invariant: each ticket is completed exactly once.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

use crate::error::ProposeError;
use crate::storage::entry_header::{EntryId, EntryKind};

/// Receives the outcome of a proposal.
pub trait Ticket: Send + 'static {
    /// Lets the broker's `Stamper` downcast the ticket, to find the message's queue and store its queue offset.
    fn as_any(&mut self) -> &mut dyn Any;
    /// Whether the proposer waits only for a limited time, and can retry a proposal that has
    /// [expired](ProposeError::Expired).
    fn has_deadline(&self) -> bool {
        false
    }
    /// Called exactly once with the outcome.
    fn complete(self: Box<Self>, outcome: Result<CommitLocation, ProposeError>);
}

/// Where a proposal was committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommitLocation {
    /// The entry that holds it.
    pub id: EntryId,
    /// The position of the proposal's first byte in the log.
    pub position: u64,
    /// The store timestamp of the entry.
    pub timestamp: u64,
}

/// Records of one proposer, back to back.
pub struct Proposal {
    /// The encoded records; the stamper patches them in place.
    pub records: BytesMut,
    /// The number of records.
    pub count: u32,
    /// Gets the outcome.
    pub ticket: Box<dyn Ticket>,
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proposal").field("bytes", &self.records.len()).field("count", &self.count).finish()
    }
}

/// The proposals of one entry, in order.
#[derive(Debug, Default)]
pub struct ProposalBatch {
    /// The proposals.
    pub proposals: Vec<Proposal>,
}

impl ProposalBatch {
    /// The size of all records.
    pub fn bytes(&self) -> usize {
        self.proposals.iter().map(|proposal| proposal.records.len()).sum()
    }

    /// The number of all records.
    pub fn count(&self) -> u32 {
        self.proposals.iter().map(|proposal| proposal.count).sum()
    }
}

/// The tickets of one committed entry. The state machine completes them once it has applied the entry. Dropping this instead
/// ends every ticket with an unknown outcome.
#[derive(Default)]
pub struct Completions {
    tickets: Vec<(Box<dyn Ticket>, CommitLocation)>,
}

impl Completions {
    /// Whether there are no tickets; always so on a follower.
    pub fn is_empty(&self) -> bool {
        self.tickets.is_empty()
    }

    /// The number of tickets.
    pub fn len(&self) -> usize {
        self.tickets.len()
    }

    /// Completes every ticket as committed.
    pub fn complete(mut self) {
        for (ticket, location) in self.tickets.drain(..) {
            ticket.complete(Ok(location));
        }
    }
}

impl Drop for Completions {
    fn drop(&mut self) {
        for (ticket, _) in self.tickets.drain(..) {
            ticket.complete(Err(ProposeError::Unknown));
        }
    }
}

impl fmt::Debug for Completions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Completions").field("pending", &self.tickets.len()).finish()
    }
}

/// A batch in flight through openraft. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct SharedBatch {
    pub(crate) kind: EntryKind,
    pub(crate) state: Arc<Mutex<BatchState>>,
}

#[derive(Default)]
pub(crate) struct BatchState {
    pub(crate) batch: ProposalBatch,
    tickets: Vec<(Box<dyn Ticket>, CommitLocation)>,
    is_appended: bool,
}

impl fmt::Debug for BatchState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BatchState")
            .field("batch", &self.batch)
            .field("is_appended", &self.is_appended)
            .finish()
    }
}

impl SharedBatch {
    pub(crate) fn new(kind: EntryKind, batch: ProposalBatch) -> Self {
        Self { kind, state: Arc::new(Mutex::new(BatchState { batch, ..BatchState::default() })) }
    }

    /// Takes the stamped records out for writing, and records each proposal's position.
    pub(crate) fn take_records(&self, id: EntryId, position: u64, timestamp: u64) -> Vec<Bytes> {
        let mut state = self.state.lock();
        debug_assert!(!state.is_appended, "a batch is appended only once");
        state.is_appended = true;
        let mut at = position;
        let proposals = std::mem::take(&mut state.batch.proposals);
        let mut records = Vec::with_capacity(proposals.len());
        for proposal in proposals {
            state.tickets.push((proposal.ticket, CommitLocation { id, position: at, timestamp }));
            at += proposal.records.len() as u64;
            records.push(proposal.records.freeze());
        }
        records
    }

    /// Takes the tickets, for the state machine.
    pub(crate) fn completions(&self) -> Completions {
        Completions { tickets: std::mem::take(&mut self.state.lock().tickets) }
    }

    /// Ends a batch that was refused. Whether an appended proposal will be committed is unknown; one that was not appended
    /// never will be.
    pub(crate) fn refuse(&self, reason: &ProposeError) {
        let (batch, tickets, is_appended) = {
            let mut state = self.state.lock();
            (std::mem::take(&mut state.batch), std::mem::take(&mut state.tickets), state.is_appended)
        };
        for proposal in batch.proposals {
            let outcome = if is_appended { ProposeError::Unknown } else { reason.clone() };
            proposal.ticket.complete(Err(outcome));
        }
        for (ticket, _) in tickets {
            ticket.complete(Err(ProposeError::Unknown));
        }
    }
}

impl fmt::Display for SharedBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} x{}", self.kind, self.state.lock().batch.proposals.len())
    }
}
