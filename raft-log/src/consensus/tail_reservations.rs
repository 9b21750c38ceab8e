//! Counts the records in flight that retention re-appends before it deletes their segment. They may use the rest of the last
//! segment on a full disk.
//!
//! An append that finds no space stops the log, so a burst of such records must fit as a whole.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::error::ProposeError;
use crate::storage::batch::{CommitLocation, Proposal, Ticket};
use crate::storage::entry_header::ENTRY_HEADER_BYTES;

/// The bytes that these proposals may still add to the log.
#[derive(Debug, Default)]
pub(super) struct TailReservations(Arc<AtomicUsize>);

impl TailReservations {
    /// Counts a proposal until its ticket (completion callback) gets the outcome.
    pub(super) fn reserve(&self, proposal: Proposal) -> Proposal {
        let bytes = ENTRY_HEADER_BYTES + proposal.records.len();
        self.0.fetch_add(bytes, Ordering::AcqRel);
        let ticket =
            Box::new(ReservationTicket { ticket: proposal.ticket, bytes, total_bytes: Arc::clone(&self.0) });
        Proposal { ticket, ..proposal }
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.load(Ordering::Acquire)
    }
}

struct ReservationTicket {
    ticket: Box<dyn Ticket>,
    bytes: usize,
    total_bytes: Arc<AtomicUsize>,
}

impl Ticket for ReservationTicket {
    fn as_any(&mut self) -> &mut dyn Any {
        self.ticket.as_any()
    }

    fn complete(self: Box<Self>, outcome: Result<CommitLocation, ProposeError>) {
        let reserved_bytes = self.total_bytes.fetch_sub(self.bytes, Ordering::AcqRel);
        debug_assert!(reserved_bytes >= self.bytes, "each reservation is released exactly once");
        self.ticket.complete(outcome);
    }
}
