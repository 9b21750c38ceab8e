//! The proposals that wait for an entry: which of them share the next one, and which have waited too long. Rules without I/O.
//!
//! Always true: records keep their order, and so do system commands. No command overtakes a record. Each kind has its own places in
//! the pipeline, and records overtake a command that waits for one, so that commands take nothing from the capacity for records.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Buf;
use disk::Backlog;

use crate::consensus::pipeline::{LaneLoad, Load};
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

    /// The kind of the batch to submit beside this load, if any. Each entry costs all replicas the same system calls and wake-ups,
    /// whatever its size. So a batch that is smaller than the load of its kind waits for more proposals, or until that load falls.
    fn next_kind(&self, load: Load) -> Option<EntryKind> {
        let Limits { in_flight_max, records_max, bytes_max, .. } = self.limits;
        let has_place =
            |lane: &Lane, load: LaneLoad| !lane.waiting.is_empty() && load.entries < in_flight_max;
        let is_due = |lane: &Lane, load: LaneLoad, bytes_max: usize| {
            has_place(lane, load)
                && (lane.waiting.len() >= load.proposals.min(records_max as usize) || lane.bytes >= bytes_max)
        };
        if !is_due(&self.records, load.records, bytes_max)
            && !is_due(&self.commands, load.commands, SHARED_COMMAND_BYTES_MAX)
        {
            return None;
        }
        if self.commands.first_number() < self.records.first_number()
            && has_place(&self.commands, load.commands)
        {
            return Some(EntryKind::System);
        }
        has_place(&self.records, load.records).then_some(EntryKind::Records)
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
        let is_awaited = self
            .wanted
            .is_some_and(|load| self.next_kind(load).is_some() || load.falls_at.is_some_and(is_due));
        if is_awaited {
            self.wanted = None;
        }
        is_awaited
    }

    /// Takes the proposals of the entry to submit beside this load, with the time at which the first of them arrived.
    pub(super) fn take(&mut self, load: Load) -> Option<(EntryKind, Batch, Instant)> {
        if self.next_kind(load)? == EntryKind::System {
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

    /// Takes the oldest records as long as they [are late](Self::is_late). A commit takes `commit_time`.
    pub(super) fn take_late(&mut self, now: Instant, commit_time: Duration) -> Vec<Proposal> {
        let mut late = Vec::new();
        let mut kept = Vec::new();
        loop {
            let is_late =
                self.records.waiting.front().is_some_and(|first| {
                    self.is_late(now.saturating_duration_since(first.arrived), commit_time)
                });
            let Some(first) = self.records.pop_if(|_| is_late) else { break };
            if first.proposal.ticket.is_awaited() { late.push(first.proposal) } else { kept.push(first) }
        }
        for waiting in kept.into_iter().rev() {
            self.records.bytes += waiting.proposal.records.len();
            self.records.waiting.push_front(waiting);
        }
        late
    }

    /// Whether to refuse the oldest record, which has waited for this long.
    fn is_late(&self, waited: Duration, commit_time: Duration) -> bool {
        let Limits { in_flight_max, bytes_max, records_max, wait_max, .. } = self.limits;
        let count = self.records.waiting.len();
        let entries =
            self.records.bytes.div_ceil(bytes_max).max(count.div_ceil(records_max as usize)).min(count);
        Backlog { waited, batches: entries, places: in_flight_max, commit_time }.is_oldest_late(wait_max)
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
