//! The proposals that wait for an entry: which of them share the next one, and which have waited too long. Rules without I/O.
//!
//! Always true: records keep their order, and so do system commands. No command overtakes a record. Records overtake a command only
//! together with an older record, so that a mix of both kinds still fills its entries.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Buf;

use crate::consensus::pipeline::Load;
use crate::storage::batch::{Batch, Proposal};
use crate::storage::entry_header::EntryKind;

/// The most bytes of commands that share an entry. The thread that sends the heartbeats applies them in one go.
const SHARED_COMMAND_BYTES_MAX: usize = 32 << 10;

/// The limits of the queue, and of its batches.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) in_flight_max: usize,
    pub(crate) records_max: u32,
    pub(crate) bytes_max: usize,
    pub(crate) proposal_bytes_max: usize,
    pub(crate) waiting_max: usize,
    pub(crate) waiting_bytes_max: usize,
    pub(crate) wait_max: Duration,
    pub(crate) command_head_bytes: Option<usize>,
}

#[derive(Debug)]
struct Waiting {
    proposal: Proposal,
    /// Numbers the proposals of both kinds in the order of their arrival.
    number: u64,
    arrived: Instant,
}

/// The proposals of one kind, oldest first.
#[derive(Debug, Default)]
struct Lane {
    waiting: VecDeque<Waiting>,
    bytes: usize,
}

impl Lane {
    fn pop_if(&mut self, is_taken: impl FnOnce(&Waiting) -> bool) -> Option<Waiting> {
        let taken = self.waiting.pop_front_if(|first| is_taken(first))?;
        self.bytes -= taken.proposal.records.len();
        Some(taken)
    }

    /// The number of the oldest proposal; the largest number if there is none.
    fn first_number(&self) -> u64 {
        self.waiting.front().map_or(u64::MAX, |first| first.number)
    }
}

#[derive(Debug)]
pub(super) struct ProposalQueue {
    limits: Limits,
    records: Lane,
    commands: Lane,
    pushed: u64,
    /// The load when the task began to wait for a batch that is worth submitting; `None` while it does not wait for proposals.
    pub(super) wanted: Option<Load>,
    /// Whether a proposal has found the queue empty since the last `is_awaited`.
    was_empty: bool,
}

impl ProposalQueue {
    pub(super) fn new(limits: Limits) -> Self {
        Self {
            limits,
            records: Lane::default(),
            commands: Lane::default(),
            pushed: 0,
            wanted: None,
            was_empty: false,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.records.waiting.len() + self.commands.waiting.len()
    }

    /// Whether to submit a batch beside this load. Each entry costs all replicas the same system calls and wake-ups, whatever its
    /// size. So a batch that is smaller than the load waits for more proposals, or until the load falls. Commands wait only for
    /// other commands.
    pub(super) fn is_worth_a_batch(&self, load: Load) -> bool {
        let records = self.records.waiting.len();
        load.entries < self.limits.in_flight_max
            && (records >= load.proposals.clamp(1, self.limits.records_max as usize)
                || self.records.bytes >= self.limits.bytes_max
                || self.commands.waiting.len() >= load.commands.clamp(1, self.limits.records_max as usize)
                || self.commands.bytes >= SHARED_COMMAND_BYTES_MAX)
    }

    pub(super) fn push(&mut self, kind: EntryKind, proposal: Proposal, now: Instant) {
        self.was_empty |= self.len() == 0;
        self.pushed += 1;
        let lane = if kind == EntryKind::System { &mut self.commands } else { &mut self.records };
        lane.bytes += proposal.records.len();
        lane.waiting.push_back(Waiting { proposal, number: self.pushed, arrived: now });
    }

    /// Whether the queue has no room for this many bytes. Commands take half of the bytes at most, so that large tables never crowd out
    /// records.
    pub(super) fn is_full(&self, kind: EntryKind, bytes: usize) -> bool {
        let bytes_max = self.limits.waiting_bytes_max;
        self.len() >= self.limits.waiting_max
            || self.records.bytes + self.commands.bytes + bytes > bytes_max
            || (kind == EntryKind::System && self.commands.bytes + bytes > bytes_max / 2)
    }

    /// Whether the task waits for the batch that is there now. True only once for each time that it waits.
    pub(super) fn is_awaited(&mut self, now: Instant) -> bool {
        let was_empty = std::mem::take(&mut self.was_empty);
        // The first proposal has the task set its timer. A later one may come before that timer, which counts milliseconds.
        let is_due = |falls_at: Instant| was_empty || now >= falls_at;
        let is_awaited =
            self.wanted.is_some_and(|load| self.is_worth_a_batch(load) || load.falls_at.is_some_and(is_due));
        if is_awaited {
            self.wanted = None;
        }
        is_awaited
    }

    /// Takes the next entry's proposals, with the time at which the first of them arrived.
    pub(super) fn take(&mut self) -> Option<(EntryKind, Batch, Instant)> {
        if self.commands.first_number() < self.records.first_number() {
            let first = self.commands.pop_if(|_| true)?;
            Some((EntryKind::System, self.with_commands(first.proposal), first.arrived))
        } else {
            let first = self.records.pop_if(|_| true)?;
            Some((EntryKind::Records, self.with_records(first.proposal), first.arrived))
        }
    }

    fn with_records(&mut self, first: Proposal) -> Batch {
        let Limits { bytes_max, records_max, .. } = self.limits;
        let mut bytes = first.records.len();
        let mut count = first.count;
        let mut proposals = Vec::with_capacity(self.records.waiting.len().min(records_max as usize) + 1);
        proposals.push(first);
        while let Some(next) = self.records.pop_if(|Waiting { proposal, .. }| {
            bytes + proposal.records.len() <= bytes_max && count.saturating_add(proposal.count) <= records_max
        }) {
            bytes += next.proposal.records.len();
            count += next.proposal.count;
            proposals.push(next.proposal);
        }
        Batch { proposals }
    }

    /// Joins the next commands to the first one, so that the entry has one command.
    fn with_commands(&mut self, first: Proposal) -> Batch {
        let next_record = self.records.first_number();
        let mut bytes = first.records.len();
        let mut proposals = vec![first];
        while let Some(head_bytes) = self.limits.command_head_bytes
            && proposals.len() < self.limits.records_max as usize
            && let Some(Waiting { mut proposal, .. }) = self.commands.pop_if(|next| {
                next.number < next_record && bytes + next.proposal.records.len() <= SHARED_COMMAND_BYTES_MAX
            })
        {
            proposal.records.advance(head_bytes);
            proposal.count = 0;
            bytes += proposal.records.len();
            proposals.push(proposal);
        }
        Batch { proposals }
    }

    /// Takes the records whose proposers no longer wait. While there are more records than can be in flight, it also takes those whose
    /// proposers will give up before a commit that takes `commit_time`: younger records make better use of the disks.
    pub(super) fn take_late(&mut self, now: Instant, commit_time: Duration) -> Vec<Proposal> {
        let mut late = Vec::new();
        let mut kept = Vec::new();
        loop {
            let given_up_by = if self.has_backlog() { now + commit_time } else { now };
            let wait_max = self.limits.wait_max;
            let Some(first) = self.records.pop_if(|first| first.arrived + wait_max <= given_up_by) else {
                break;
            };
            if first.proposal.ticket.is_awaited() { late.push(first.proposal) } else { kept.push(first) }
        }
        for waiting in kept.into_iter().rev() {
            self.records.bytes += waiting.proposal.records.len();
            self.records.waiting.push_front(waiting);
        }
        late
    }

    fn has_backlog(&self) -> bool {
        let Limits { in_flight_max, bytes_max, records_max, .. } = self.limits;
        let count = self.records.waiting.len();
        count > in_flight_max
            && (self.records.bytes > in_flight_max * bytes_max
                || count > in_flight_max * records_max as usize)
    }

    /// Empties the queue.
    pub(super) fn take_all(&mut self) -> Vec<Proposal> {
        let mut all = Vec::from(std::mem::take(&mut self.records).waiting);
        all.extend(std::mem::take(&mut self.commands).waiting);
        all.sort_by_key(|waiting| waiting.number);
        all.into_iter().map(|waiting| waiting.proposal).collect()
    }
}

#[cfg(test)]
#[path = "proposal_queue_tests.rs"]
pub(super) mod tests;
