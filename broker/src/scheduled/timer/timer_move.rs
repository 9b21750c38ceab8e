//! Copies pending timers from the start of the queue to its end, so that retention can delete the start.
//!
//! Invariant: every pending message, or a copy, is in the log, so that a broker without timer files finds them all: a new slave,
//! a replica that restored a snapshot, or RocketMQ. The timer of a deleted topic is not copied. It stays in the timer stores
//! until it is due, so the [`Purge`] that discards it is copied instead.

use std::collections::BTreeSet;

use protocol::topic::TIMER;
use roaring::RoaringTreemap;
use runtime::Wake;
use store::MessageStore;
use timer::{Timer, TimerSnapshot};

use super::delivery;
use super::entry::ProgressRecord;
use super::pending::TimerQueueScan;
use super::queue_reader::TimerQueueReader;
use crate::error::BrokerError;
use crate::produce::{MessageWriter, Purge, PurgeIndex};
use crate::scheduled::delivery::InFlightAppends;

/// The most copies that are appended at once, and their bytes: deliveries must not wait for them.
const BATCH_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The most timers that one step examines.
const VISITS_MAX: usize = 10_000;

#[derive(Debug)]
pub(super) struct TimerMove {
    snapshot: TimerSnapshot,
    /// Scans the part of the queue being released. Afterwards the queue is *complete* from there: it holds every pending message.
    scan: TimerQueueScan,
    /// The timers that the scan found, by position in the timer store.
    found: RoaringTreemap,
    /// Timers first stored from this queue offset up to the scan's end are copied even if the scan misses them. An earlier timer
    /// that the scan misses already has a later copy.
    sent_from: u64,
    batch: Vec<Timer>,
    /// The purges of the timers that were visited.
    purges: BTreeSet<Purge>,
    appends: Option<(InFlightAppends, AppendKind)>,
}

/// What is being appended; the kinds follow in this order.
#[derive(Debug, Clone, Copy)]
enum AppendKind {
    Copies,
    Purges,
    Progress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MoveStep {
    /// There are more timers to visit.
    More,
    /// Copies are being appended.
    Appending,
    /// Everything is copied, and the progress record precedes offset `end`.
    Done { end: u64 },
}

impl TimerMove {
    /// Starts to copy the pending messages before log position `before`, and those that only the timer store has.
    /// Unless `before` is 0, the move appends its progress record even if it finds no message, because other replicas
    /// may not know yet that nothing is pending there.
    pub(super) fn start(reader: &TimerQueueReader, store: &MessageStore, before: u64) -> Option<Self> {
        let (complete_from, is_complete) = (reader.timers.range().complete_from, reader.is_log_complete());
        if before == 0 && (is_complete || reader.timers.pending_count() == 0) {
            return None;
        }
        let next = complete_from.max(store.min_offset(TIMER, 0));
        Some(Self {
            snapshot: reader.timers.snapshot(),
            scan: TimerQueueScan { next, end: reader.next_offset(), before },
            found: RoaringTreemap::new(),
            sent_from: if is_complete { complete_from } else { 0 },
            batch: Vec::new(),
            purges: BTreeSet::new(),
            appends: None,
        })
    }

    /// The corrupt bytes skipped among the messages to copy.
    pub(super) fn corrupt_bytes(&self) -> u64 {
        self.snapshot.corrupt_bytes()
    }

    /// Continues as far as possible without waiting; may be called again after an error. While the log is complete,
    /// corrupt timers can be rebuilt from it, so no progress record may claim that all are copied.
    pub(super) fn step(
        &mut self,
        writer: &MessageWriter,
        reader: &TimerQueueReader,
        wake: &Wake,
    ) -> Result<MoveStep, BrokerError> {
        if !self.scan.is_done() {
            self.scan.advance(&writer.store, &mut |timer, _| _ = self.found.insert(timer))?;
            return Ok(MoveStep::More);
        }
        if let Some((appends, kind)) = &self.appends {
            let Some(results) = appends.results() else { return Ok(MoveStep::Appending) };
            let kind = *kind;
            self.appends = None;
            self.batch = results.failed.iter().filter_map(|index| self.batch.get(*index).cloned()).collect();
            if let Some(error) = results.error {
                return Err(error.into());
            }
            match kind {
                AppendKind::Copies => {}
                AppendKind::Purges => self.purges.clear(),
                AppendKind::Progress => return Ok(MoveStep::Done { end: results.end }),
            }
        }
        let has_more = !self.batch.is_empty() || self.fill_batch(&writer.purges);
        // Drop the timers delivered since the snapshot.
        let first_due_ms = reader.timers.next_due_ms().unwrap_or(i64::MAX);
        self.batch.retain(|timer| timer.due_ms >= first_due_ms);
        if (has_more && self.batch.is_empty()) || (reader.is_log_complete() && self.corrupt_bytes() > 0) {
            return Ok(MoveStep::More);
        }
        self.appends = Some(if !self.batch.is_empty() {
            (delivery::append_copies(writer, &self.batch, wake), AppendKind::Copies)
        } else if !self.purges.is_empty() {
            (delivery::reappend_purges(writer, &Vec::from_iter(&self.purges), wake), AppendKind::Purges)
        } else {
            (
                delivery::append_progress(writer, ProgressRecord::Copied { from: self.scan.next }, wake),
                AppendKind::Progress,
            )
        });
        Ok(MoveStep::Appending)
    }

    /// Takes the next timers to copy; false when all timers are visited.
    fn fill_batch(&mut self, purges: &PurgeIndex) -> bool {
        if self.sent_from >= self.scan.next {
            return false;
        }
        let mut bytes = 0;
        for _ in 0..VISITS_MAX {
            let Some(timer) = self.snapshot.next() else { return false };
            if let Ok(Some(purge)) = purges.find(&timer.message) {
                self.purges.insert(purge);
                continue;
            }
            // The scan misses a message that is corrupt in the log, or deleted.
            let sent_at = (timer.position / 2).saturating_sub(1);
            if self.found.contains(timer.position) || (self.sent_from..self.scan.next).contains(&sent_at) {
                bytes += timer.message.len();
                self.batch.push(timer);
            }
            if self.batch.len() >= BATCH_MAX || bytes >= BATCH_BYTES_MAX {
                break;
            }
        }
        true
    }
}
