//! The queue of proposals: decides which share the next entry, and which have expired. No I/O.
//!
//! Invariant: records (messages) keep their order, and so do system commands (metadata changes). No command overtakes a record.
//! Each kind has its own pipeline slots, and records overtake a command that waits for a slot, so that commands cost records no
//! capacity.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Buf;
use disk::SendBacklog;

use crate::consensus::pipeline::{LaneLoad, PipelineLoad};
use crate::storage::batch::{Proposal, ProposalBatch};
use crate::storage::entry_header::EntryKind;

/// The most bytes of commands that share an entry. The thread that sends the heartbeats applies them in one go.
const SHARED_COMMAND_BYTES_MAX: usize = 32 << 10;

/// The limits of the queue and its batches; `RaftLogConfig` describes them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchLimits {
    pub(crate) in_flight_max: usize,
    pub(crate) records_max: u32,
    pub(crate) bytes_max: usize,
    pub(crate) proposal_bytes_max: usize,
    pub(crate) queued_proposals_max: usize,
    pub(crate) queued_bytes_max: usize,
    pub(crate) wait_max: Duration,
    pub(crate) command_header_bytes: Option<usize>,
}

#[derive(Debug)]
struct QueuedProposal {
    proposal: Proposal,
    /// Numbers the proposals of both kinds in the order of their arrival.
    sequence: u64,
    arrived_at: Instant,
}

/// The proposals of one kind, oldest first.
#[derive(Debug, Default)]
struct ProposalLane {
    queued: VecDeque<QueuedProposal>,
    bytes: usize,
}

impl ProposalLane {
    fn pop_if(&mut self, is_taken: impl FnOnce(&QueuedProposal) -> bool) -> Option<QueuedProposal> {
        let taken = self.queued.pop_front_if(|first| is_taken(first))?;
        self.bytes -= taken.proposal.records.len();
        debug_assert!(!self.queued.is_empty() || self.bytes == 0, "an empty lane counts no bytes");
        Some(taken)
    }

    /// The oldest proposal's sequence; `u64::MAX` if there is none.
    fn first_sequence(&self) -> u64 {
        self.queued.front().map_or(u64::MAX, |first| first.sequence)
    }
}

#[derive(Debug)]
pub(super) struct ProposalQueue {
    limits: BatchLimits,
    records: ProposalLane,
    commands: ProposalLane,
    last_sequence: u64,
    /// The *load* (entries and proposals in flight) when the batcher started to wait for a larger batch; otherwise `None`.
    pub(super) awaited_load: Option<PipelineLoad>,
    /// Whether a proposal has found the queue empty since the last `should_wake`.
    was_empty: bool,
}

impl ProposalQueue {
    pub(super) fn new(limits: BatchLimits) -> Self {
        Self {
            limits,
            records: ProposalLane::default(),
            commands: ProposalLane::default(),
            last_sequence: 0,
            awaited_load: None,
            was_empty: false,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.records.queued.len() + self.commands.queued.len()
    }

    /// The kind of batch to submit under this load, if any. Each entry costs all replicas the same system calls and
    /// wake-ups, whatever its size. So a batch smaller than the load of its kind waits for more proposals, or for that
    /// load to drop.
    fn next_kind(&self, load: PipelineLoad) -> Option<EntryKind> {
        let BatchLimits { in_flight_max, records_max, bytes_max, .. } = self.limits;
        let has_slot =
            |lane: &ProposalLane, load: LaneLoad| !lane.queued.is_empty() && load.entries < in_flight_max;
        let is_due = |lane: &ProposalLane, load: LaneLoad, bytes_max: usize| {
            has_slot(lane, load)
                && (lane.queued.len() >= load.proposals.min(records_max as usize) || lane.bytes >= bytes_max)
        };
        if !is_due(&self.records, load.records, bytes_max)
            && !is_due(&self.commands, load.commands, SHARED_COMMAND_BYTES_MAX)
        {
            return None;
        }
        if self.commands.first_sequence() < self.records.first_sequence()
            && has_slot(&self.commands, load.commands)
        {
            return Some(EntryKind::System);
        }
        has_slot(&self.records, load.records).then_some(EntryKind::Records)
    }

    pub(super) fn push(&mut self, kind: EntryKind, proposal: Proposal, now: Instant) {
        debug_assert!(
            matches!(kind, EntryKind::Records | EntryKind::System),
            "only records and system commands are proposed"
        );
        self.was_empty |= self.len() == 0;
        self.last_sequence += 1;
        let lane = if kind == EntryKind::System { &mut self.commands } else { &mut self.records };
        lane.bytes += proposal.records.len();
        lane.queued.push_back(QueuedProposal { proposal, sequence: self.last_sequence, arrived_at: now });
    }

    /// Whether `bytes` more would overflow the queue. Commands get at most half of the bytes, so that they never starve records.
    pub(super) fn is_full(&self, kind: EntryKind, bytes: usize) -> bool {
        let bytes_max = self.limits.queued_bytes_max;
        self.len() >= self.limits.queued_proposals_max
            || self.records.bytes + self.commands.bytes + bytes > bytes_max
            || (kind == EntryKind::System && self.commands.bytes + bytes > bytes_max / 2)
    }

    /// Whether to wake the batcher for the queued proposals. True at most once per wait.
    pub(super) fn should_wake(&mut self, now: Instant) -> bool {
        let was_empty = std::mem::take(&mut self.was_empty);
        // The first proposal makes the batcher set its timer. A later one may beat that timer, which has millisecond
        // resolution.
        let is_due = |drops_at: Instant| was_empty || now >= drops_at;
        let should_wake = self
            .awaited_load
            .is_some_and(|load| self.next_kind(load).is_some() || load.drops_at.is_some_and(is_due));
        if should_wake {
            self.awaited_load = None;
        }
        should_wake
    }

    /// Takes the next batch under this load, with its first proposal's arrival time.
    pub(super) fn take_batch(&mut self, load: PipelineLoad) -> Option<(EntryKind, ProposalBatch, Instant)> {
        if self.next_kind(load)? == EntryKind::System {
            let first = self.commands.pop_if(|_| true)?;
            debug_assert!(first.sequence < self.records.first_sequence(), "no command overtakes a record");
            Some((EntryKind::System, self.batch_commands(first.proposal), first.arrived_at))
        } else {
            let first = self.records.pop_if(|_| true)?;
            Some((EntryKind::Records, self.batch_records(first.proposal), first.arrived_at))
        }
    }

    fn batch_records(&mut self, first: Proposal) -> ProposalBatch {
        let BatchLimits { bytes_max, records_max, .. } = self.limits;
        let mut bytes = first.records.len();
        let mut count = first.count;
        let mut proposals = Vec::with_capacity(self.records.queued.len().min(records_max as usize) + 1);
        proposals.push(first);
        while let Some(next) = self.records.pop_if(|QueuedProposal { proposal, .. }| {
            bytes + proposal.records.len() <= bytes_max && count.saturating_add(proposal.count) <= records_max
        }) {
            bytes += next.proposal.records.len();
            count += next.proposal.count;
            proposals.push(next.proposal);
        }
        ProposalBatch { proposals }
    }

    /// Appends the next commands to `first` without their headers, so that the entry holds a single command.
    fn batch_commands(&mut self, first: Proposal) -> ProposalBatch {
        let next_record = self.records.first_sequence();
        let mut bytes = first.records.len();
        let mut proposals = vec![first];
        while let Some(head_bytes) = self.limits.command_header_bytes
            && proposals.len() < self.limits.records_max as usize
            && let Some(QueuedProposal { mut proposal, .. }) = self.commands.pop_if(|next| {
                next.sequence < next_record && bytes + next.proposal.records.len() <= SHARED_COMMAND_BYTES_MAX
            })
        {
            proposal.records.advance(head_bytes);
            proposal.count = 0;
            bytes += proposal.records.len();
            proposals.push(proposal);
        }
        ProposalBatch { proposals }
    }

    /// Takes the oldest records that [have expired](Self::is_expired) and have a deadline.
    pub(super) fn take_expired(&mut self, now: Instant, commit_time: Duration) -> Vec<Proposal> {
        let mut expired = Vec::new();
        let mut retained = Vec::new();
        loop {
            let is_expired = self.records.queued.front().is_some_and(|first| {
                self.is_expired(now.saturating_duration_since(first.arrived_at), commit_time)
            });
            let Some(first) = self.records.pop_if(|_| is_expired) else { break };
            if first.proposal.ticket.has_deadline() {
                expired.push(first.proposal)
            } else {
                retained.push(first)
            }
        }
        for queued in retained.into_iter().rev() {
            debug_assert!(queued.sequence < self.records.first_sequence(), "records keep their order");
            self.records.bytes += queued.proposal.records.len();
            self.records.queued.push_front(queued);
        }
        expired
    }

    /// Whether to refuse the oldest record, which has waited for this long.
    fn is_expired(&self, waited: Duration, commit_time: Duration) -> bool {
        let BatchLimits { in_flight_max, bytes_max, records_max, wait_max, .. } = self.limits;
        let count = self.records.queued.len();
        let entries =
            self.records.bytes.div_ceil(bytes_max).max(count.div_ceil(records_max as usize)).min(count);
        SendBacklog { waited, batches: entries, pipeline_slots: in_flight_max, commit_time }
            .should_reject_oldest(wait_max)
    }

    pub(super) fn take_all(&mut self) -> Vec<Proposal> {
        let mut all = Vec::from(std::mem::take(&mut self.records).queued);
        all.extend(std::mem::take(&mut self.commands).queued);
        all.sort_by_key(|queued| queued.sequence);
        all.into_iter().map(|queued| queued.proposal).collect()
    }
}

#[cfg(test)]
#[path = "proposal_queue_tests.rs"]
pub(super) mod tests;
