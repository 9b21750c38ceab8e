//! Fills in queue offset, physical offset and store time as the leader appends messages.
//!
//! Invariant: one thread assigns offsets, in log order, after all entries of earlier terms are applied. So no assigned
//! offset ever has to be revoked.

use std::any::Any;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use disk::{Bug, planted};
use protocol::message;
use raft_log::{CommitLocation, OffsetStamper, Proposal, ProposalBatch, ProposeError, Ticket};
use smallvec::SmallVec;
use store::{
    ConsumeQueue, DiskAdmissionClass, MessageStore, PutResult, PutStatus, QueueOffsetAssigner, StoreError,
};

use super::half_offset;
use super::in_flight::InFlightPuts;
use crate::raft::clock::group_clock::GroupClock;
use crate::{LogError, MessageAppend};

/// Follows a proposal of messages for one queue: collects their offsets, and reports the outcome.
pub(in crate::raft) struct PutTicket {
    queue: Arc<ConsumeQueue>,
    /// Whether the messages are a producer's send, and thus not a transaction's commit.
    is_send: bool,
    /// Whether a producer waits for the outcome.
    has_waiting_producer: bool,
    queue_offset: u64,
    physical_offsets: SmallVec<u64, 1>,
    in_flight: Arc<InFlightPuts>,
    put_id: u64,
    /// For the put metrics, like `bytes` and `started_at`.
    store: Arc<MessageStore>,
    bytes: usize,
    started_at: Instant,
}

/// Builds the proposal for these messages. If the records are malformed, fails the put and returns `None`.
pub(in crate::raft) fn make_proposal(
    append: MessageAppend,
    in_flight: &Arc<InFlightPuts>,
    store: &Arc<MessageStore>,
    now: Instant,
) -> Option<Proposal> {
    let count = match count_records(&append.records) {
        Ok(count) => count,
        Err(error) => {
            append.done.complete(Err(error.into()));
            return None;
        }
    };
    let ticket = PutTicket {
        queue: append.queue,
        is_send: matches!(append.admission, DiskAdmissionClass::Send),
        has_waiting_producer: append.has_waiting_producer,
        queue_offset: 0,
        physical_offsets: SmallVec::new(),
        in_flight: Arc::clone(in_flight),
        put_id: in_flight.register(append.done, now),
        store: Arc::clone(store),
        bytes: append.records.len(),
        started_at: now,
    };
    Some(Proposal { records: append.records, count, ticket: Box::new(ticket) })
}

fn count_records(bytes: &[u8]) -> Result<u32, StoreError> {
    let (mut at, mut count) = (0, 0);
    while at < bytes.len() {
        let size = record_bytes(&bytes[at..]).ok_or(StoreError::InvalidRecords { at, bytes: bytes.len() })?;
        at += size;
        count += 1;
    }
    Ok(count)
}

/// The size of the first record, if these bytes contain all of it.
fn record_bytes(bytes: &[u8]) -> Option<usize> {
    match message::record_head(bytes) {
        message::RecordHead::Message { len } if (1..=bytes.len()).contains(&(len as usize)) => {
            Some(len as usize)
        }
        _ => None,
    }
}

impl Ticket for PutTicket {
    fn as_any(&mut self) -> &mut dyn Any {
        self
    }

    fn has_deadline(&self) -> bool {
        self.has_waiting_producer
    }

    fn complete(self: Box<Self>, outcome: Result<CommitLocation, ProposeError>) {
        let Self {
            queue, queue_offset, physical_offsets, in_flight, put_id, store, bytes, started_at, ..
        } = *self;
        match outcome {
            Ok(_) => store.count_put(physical_offsets.len(), bytes, started_at),
            Err(_) => store.count_rejected(),
        }
        let outcome = outcome.map_err(LogError::from).map(|location| PutResult {
            status: PutStatus::Ok,
            physical_offsets,
            queue_offset,
            store_timestamp: i64::try_from(location.timestamp).unwrap_or(i64::MAX),
        });
        if let Err(LogError::Unknown(_)) = outcome {
            tracing::debug!(topic = %queue.topic(), "leadership lost; the outcome of a send is unknown");
        }
        in_flight.complete(put_id, outcome);
    }
}

/// Assigns offsets, continuing from the ends of the store's queues.
pub(in crate::raft) struct QueueStamper {
    store: Arc<MessageStore>,
    offsets: QueueOffsetAssigner,
    clock: Arc<GroupClock>,
    /// Whether entries of another leader, or this leader's blank entry, were appended since the last stamp.
    is_stale: bool,
}

impl QueueStamper {
    pub(in crate::raft) fn new(store: &Arc<MessageStore>, clock: Arc<GroupClock>) -> Self {
        Self { store: Arc::clone(store), offsets: store.offset_assigner(), clock, is_stale: true }
    }

    /// `earlier` is the range of log positions in this segment before the proposal's entry.
    fn stamp_one(&self, earlier: &Range<u64>, position: u64, timestamp: i64, proposal: &mut Proposal) {
        let Some(ticket) = proposal.ticket.as_any().downcast_mut::<PutTicket>() else { return };
        if !ticket.is_send {
            half_offset::strip_half_offset_if_within(&mut proposal.records, earlier);
            ticket.bytes = proposal.records.len();
        }
        let first = self.offsets.assign(&ticket.queue, u64::from(proposal.count));
        ticket.queue_offset = first;
        let mut at = 0;
        for number in 0..u64::from(proposal.count) {
            let record = &mut proposal.records[at..];
            let size = record_bytes(record).expect("the records were counted when they were proposed");
            let physical_offset = position + at as u64;
            message::set_offsets_and_store_time(
                &mut record[..size],
                first + number,
                physical_offset,
                timestamp,
            );
            // A message may also go into light message queues (LMQ), whose offsets are in its properties.
            self.store.fill_light_offsets_and_checksum(&mut record[..size], physical_offset);
            ticket.physical_offsets.push(physical_offset);
            at += size;
        }
        debug_assert_eq!(at, proposal.records.len(), "every record of a proposal gets its offsets");
    }
}

impl OffsetStamper for QueueStamper {
    fn stamp(&mut self, _term: u64, position: u64, timestamp: u64, batch: &mut ProposalBatch) {
        // Proposals are accepted only once our term's blank entry is applied. Only then are the queue ends up to date;
        // in `reset` they were not yet.
        // `planted` injects a bug for the tests; it is false in a release.
        if std::mem::take(&mut self.is_stale) && !planted(Bug::QueueOffsetReused) {
            self.store.clear_assigned_offsets();
        }
        let timestamp = i64::try_from(timestamp).unwrap_or(i64::MAX);
        let segment_start = position - position % self.store.segment_bytes();
        // Empty for the first entry of a segment, which therefore keeps its size.
        let earlier = segment_start..position - message::ENTRY_HEADER_BYTES as u64;
        let mut at = position;
        for proposal in &mut batch.proposals {
            self.stamp_one(&earlier, at, timestamp, proposal);
            at += proposal.records.len() as u64;
        }
    }

    fn clock_uncertainty_ms(&self) -> u64 {
        self.clock.uncertainty_ms()
    }

    fn reset(&mut self) {
        self.is_stale = true;
        if planted(Bug::QueueOffsetReused) {
            self.store.clear_assigned_offsets();
        }
    }
}
