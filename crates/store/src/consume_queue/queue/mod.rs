//! One consume queue: for each offset a *unit* ([`ConsumeQueueUnit`]) that points to the message, in log order. The unit
//! of an offset without a message is a *hole*.
//!
//! Invariant: every offset has a unit, and units on disk never change. The newest units stay in memory until
//! maintenance writes them out to the files, so appends and tail reads need no system call. Only the thread that makes messages
//! visible extends a queue, and only the appender changes `next`. Any thread may read.

pub(crate) mod buffered;
pub(crate) mod extend;
pub(crate) mod gap;
mod restore;

use std::collections::VecDeque;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use disk::Disk;
use parking_lot::{Mutex, MutexGuard, RwLock};

use super::files::QueueFiles;
use super::filter_bitmaps::FilterBitmaps;
use super::open_files::OpenFiles;
use super::tail::Tail;
use super::unit::ConsumeQueueUnit;
use crate::error::StoreError;
use crate::index::KeyHash;
use crate::read_request::PropertiesFilter;
use buffered::WRITE_OUT_UNITS;
use restore::ExpectedFiles;

/// The index of one queue of a topic: maps queue offsets to messages in the commit log.
#[derive(Debug)]
pub struct ConsumeQueue {
    topic: Arc<str>,
    queue_id: u32,
    topic_hash: KeyHash,
    /// Whether this is a queue of the delay levels' topic, whose tags codes are due times.
    is_delay_level_queue: bool,
    /// Prefer `files()`, which checks them first.
    pub(super) unchecked_files: QueueFiles,
    /// What the files must hold, until they were checked.
    pub(super) expected_files: Mutex<Option<ExpectedFiles>>,
    pub(super) are_files_checked: AtomicBool,
    /// The files may hold *stale* units: past the queue's end, from before a crash.
    pub(super) has_stale_units: AtomicBool,
    /// The files are missing units, or contradict the log.
    pub(super) is_corrupt: AtomicBool,
    /// A checkpoint may hold its own copy of this queue's newest units, and then needs the file that precedes them.
    pub(super) has_units_in_checkpoint: AtomicBool,
    pub(super) tail: RwLock<Tail>,
    /// The offset after the last visible message: `tail.end()` for readers without a lock.
    pub(super) max: AtomicU64,
    /// The first offset whose message the log still has.
    pub(super) min: AtomicU64,
    /// The offset that the next appended message gets; ahead of `max` while messages wait for their flush.
    pub(super) next: AtomicU64,
    /// Offsets up to here were issued for lost messages. A consumer at such an offset waits for the next message.
    pub(super) lost_offsets_end: AtomicU64,
    /// See [`known_intact_from`](Self::known_intact_from).
    pub(super) known_intact_from: AtomicU64,
    /// Offsets below this may be exposed to consumers before their messages are synced.
    pub(crate) exposed_bound: AtomicU64,
    /// The queue's end when `exposed_bound` was set.
    pub(crate) end_at_last_bound: AtomicU64,
    /// Reading this offset triggers the next read-ahead.
    pub(crate) read_ahead_at: AtomicU64,
    is_deleted: AtomicBool,
    /// Cached results of consumers' filters. Locked while existing offsets are remapped to other messages.
    filter_bitmaps: Mutex<FilterBitmaps>,
    /// A consumer reads with a filter that runs on new messages, or did so not long ago.
    has_filters: AtomicBool,
    /// Held while units are written from memory to the files.
    pub(super) writing: Mutex<()>,
}

impl ConsumeQueue {
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        directory: PathBuf,
        file_bytes: u64,
        open_files: Arc<OpenFiles>,
        topic: Arc<str>,
        queue_id: u32,
    ) -> Self {
        Self {
            topic_hash: KeyHash::for_topic(&topic),
            is_delay_level_queue: &*topic == protocol::topic::SCHEDULE,
            topic,
            queue_id,
            unchecked_files: QueueFiles::new(disk, directory, file_bytes, open_files),
            // A crash may have left files of a queue that the store does not know.
            expected_files: Mutex::new(Some(ExpectedFiles { first: 0, end: 0, log_end: 0 })),
            are_files_checked: AtomicBool::new(false),
            has_stale_units: AtomicBool::new(false),
            is_corrupt: AtomicBool::new(false),
            has_units_in_checkpoint: AtomicBool::new(false),
            tail: RwLock::default(),
            max: AtomicU64::new(0),
            min: AtomicU64::new(0),
            next: AtomicU64::new(0),
            lost_offsets_end: AtomicU64::new(0),
            known_intact_from: AtomicU64::new(0),
            exposed_bound: AtomicU64::new(0),
            end_at_last_bound: AtomicU64::new(0),
            read_ahead_at: AtomicU64::new(u64::MAX),
            is_deleted: AtomicBool::new(false),
            filter_bitmaps: Mutex::default(),
            has_filters: AtomicBool::new(false),
            writing: Mutex::new(()),
        }
    }

    /// The topic.
    pub fn topic(&self) -> &Arc<str> {
        &self.topic
    }

    /// The queue's id in its topic.
    pub fn queue_id(&self) -> u32 {
        self.queue_id
    }

    /// The first retained offset.
    pub fn min_offset(&self) -> u64 {
        self.min.load(Ordering::Acquire)
    }

    /// The offset that the next visible message will have.
    pub fn max_offset(&self) -> u64 {
        self.max.load(Ordering::Acquire)
    }

    /// The unit at an offset, if any.
    pub fn unit(&self, offset: u64) -> Result<Option<ConsumeQueueUnit>, StoreError> {
        let mut units = Vec::with_capacity(1);
        self.units(offset, 1, &mut units)?;
        Ok(units.pop())
    }

    /// Appends up to `count` units from `offset` on to `out`; fewer when the queue, or one of its files, ends.
    pub fn units(
        &self,
        offset: u64,
        count: usize,
        out: &mut Vec<ConsumeQueueUnit>,
    ) -> Result<(), StoreError> {
        let in_files = {
            let tail = self.tail.read();
            if offset >= tail.start {
                let skip = usize::try_from(offset - tail.start).unwrap_or(usize::MAX);
                out.extend(tail.units.iter().skip(skip).take(count));
                return Ok(());
            }
            tail.start - offset
        };
        // Units before the in-memory tail are in the files and never change, so no lock is needed.
        self.files()?.read(offset, count.min(usize::try_from(in_files).unwrap_or(usize::MAX)), out)
    }

    pub(crate) fn first_in_memory_offset(&self) -> u64 {
        self.tail.read().start
    }

    /// The log range between the previous and the next message. Units are in log order, so the queue is corrupt if the
    /// message at `offset` lies outside it.
    pub(crate) fn neighbour_bounds(&self, offset: u64) -> Result<Range<u64>, StoreError> {
        let message = |offset: u64| self.unit(offset).map(|unit| unit.filter(ConsumeQueueUnit::is_message));
        let (first, limit) = self.files()?.offset_span();
        let first = if first < limit { first } else { self.first_in_memory_offset() };
        let before = if offset > first { message(offset - 1)? } else { None };
        let after = message(offset + 1)?;
        let bounds = before.map_or(0, |unit| unit.end())..after.map_or(u64::MAX, |unit| unit.physical_offset);
        match message(offset)? {
            Some(unit) if unit.physical_offset < bounds.start || unit.end() > bounds.end => {
                Err(self.mark_corrupt())
            }
            _ => Ok(bounds),
        }
    }

    /// The first offset from `offset` on that has a message; the queue's end when there is none.
    pub(crate) fn skip_hole(&self, offset: u64) -> Result<u64, StoreError> {
        let mut at = offset;
        loop {
            let written = {
                let tail = self.tail.read();
                if let Some(skip) = at.checked_sub(tail.start) {
                    let skip = usize::try_from(skip).unwrap_or(usize::MAX);
                    let holes = tail.units.iter().skip(skip).take_while(|unit| unit.is_hole());
                    return Ok(at + holes.count() as u64);
                }
                tail.start
            };
            if let Some((found, _)) = self.files()?.skip_hole(at, written)? {
                return Ok(found);
            }
            at = written;
        }
    }

    /// From this offset on, this process enqueued only intact messages at their stored offsets, so reads of recent ones
    /// can skip verification. Read this after `max_offset`.
    pub(crate) fn known_intact_from(&self) -> u64 {
        self.known_intact_from.load(Ordering::Relaxed)
    }

    pub(crate) fn topic_hash(&self) -> KeyHash {
        self.topic_hash
    }

    pub(crate) fn is_delay_level_queue(&self) -> bool {
        self.is_delay_level_queue
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.is_deleted.load(Ordering::Acquire)
    }

    /// The offset that the next appended message gets. Only the thread that appends may rely on it.
    pub(crate) fn next_offset(&self) -> u64 {
        self.next.load(Ordering::Relaxed)
    }

    pub(crate) fn set_next_offset(&self, next: u64) {
        self.next.store(next, Ordering::Relaxed);
    }

    /// Issues no offset below `bound`, because those belonged to lost messages.
    pub(crate) fn resume_at(&self, bound: u64) {
        let end = self.max_offset();
        // Recovery treats a one-bit difference from the end as corruption, so differ in at least two.
        let is_distinct = |next: &u64| end == 0 || (next ^ end).count_ones() > 1;
        let next = (bound..).find(is_distinct).unwrap_or(bound);
        self.set_next_offset(next);
        self.lost_offsets_end.store(next, Ordering::Release);
    }

    /// Whether an offset past the queue's end was issued for a lost message.
    pub(crate) fn is_lost_offset(&self, offset: u64) -> bool {
        offset > self.max_offset() && offset <= self.lost_offsets_end.load(Ordering::Acquire)
    }

    /// Discards all units; the next one will be at `offset`.
    pub(crate) fn restart_at(&self, offset: u64) -> Result<(), StoreError> {
        self.discard_units(offset)?;
        self.set_next_offset(offset);
        Ok(())
    }

    /// Like `restart_at`, but keeps `next_offset`, from which another thread may be assigning offsets.
    fn discard_units(&self, offset: u64) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        let mut filter_bitmaps = self.filter_bitmaps.lock();
        filter_bitmaps.clear();
        self.remove_files()?;
        *self.tail.write() = Tail::new(offset, 0);
        self.max.store(offset, Ordering::Release);
        self.min.store(offset, Ordering::Release);
        Ok(())
    }

    /// Discards all units and sets the end. One hole unit preserves that end across a restart.
    pub(crate) fn clear_and_set_end(&self, end: u64) -> Result<(), StoreError> {
        let Some(last) = end.checked_sub(1) else { return self.restart_at(0) };
        self.restart_at(last)?;
        self.tail.write().units.push_back(ConsumeQueueUnit::HOLE);
        self.max.store(end, Ordering::Release);
        self.min.store(end, Ordering::Release);
        self.next.store(end, Ordering::Relaxed);
        Ok(())
    }

    /// Where in the log the last message ends.
    pub(crate) fn log_end(&self) -> u64 {
        self.tail.read().log_end()
    }

    pub(crate) fn in_memory_units(&self) -> usize {
        self.tail.read().units.len()
    }

    /// Writes the units in memory to the files. A kill of the process then loses none of them; a power cut may.
    pub(crate) fn write_out(&self) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        if self.is_deleted() {
            return Ok(());
        }
        let (start, units) = {
            let tail = self.tail.read();
            (tail.start, tail.units.iter().copied().collect::<Vec<_>>())
        };
        if units.is_empty() {
            return Ok(());
        }
        let Some(files) = self.intact_files()? else { return Ok(()) };
        match files.write(start, &units) {
            // The files were removed.
            Err(error) if error.is_not_found() => {
                self.mark_corrupt();
                return Ok(());
            }
            written => written?,
        }
        let mut tail = self.tail.write();
        debug_assert_eq!(tail.start, start, "the tail's start does not move during a write-out");
        tail.units.drain(..units.len());
        tail.start += units.len() as u64;
        tail.holes = 0;
        if let Some(last) = units.iter().rev().find(|unit| unit.is_message()) {
            tail.log_end_before = last.end();
        }
        if tail.units.is_empty() {
            tail.units = VecDeque::new();
        }
        Ok(())
    }

    pub(crate) fn is_unsynced(&self) -> bool {
        !self.is_deleted() && self.unchecked_files.is_unsynced()
    }

    /// Syncs the written units. On failure, such as a full disk, any of them may be lost, so the queue is marked
    /// corrupt.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        if self.is_deleted() {
            return Ok(());
        }
        match self.unchecked_files.sync() {
            Err(error) => {
                self.mark_corrupt();
                if error.is_not_found() { Ok(()) } else { Err(error) }
            }
            synced => synced,
        }
    }

    /// Syncs recovery's zeroing of stale units.
    pub(crate) fn sync_zeroed_units(&self) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        if self.is_deleted() { Ok(()) } else { self.unchecked_files.sync_zeroed_units() }
    }

    /// Whether recovery's zeroing of stale units is not synced yet.
    pub(crate) fn has_unsynced_zeroing(&self) -> bool {
        self.unchecked_files.has_unsynced_zeroing()
    }

    /// Marks the files as synced; the caller is about to sync everything written out so far.
    pub(crate) fn mark_synced(&self) {
        // Wait for an in-flight write, which could otherwise finish after the sync yet count as synced.
        let _writing = self.writing.lock();
        self.unchecked_files.mark_synced();
    }

    /// Marks the queue as deleted and removes its files.
    pub(crate) fn delete(&self) -> Result<(), StoreError> {
        self.is_deleted.store(true, Ordering::Release);
        let _writing = self.writing.lock();
        self.remove_files()
    }

    /// Never writes or removes the files of this deleted queue again: its directory may soon belong to a new queue.
    pub(crate) fn abandon_files(&self) {
        let _writing = self.writing.lock();
        *self.expected_files.lock() = None;
        self.are_files_checked.store(true, Ordering::Release);
        self.unchecked_files.detach();
    }

    fn remove_files(&self) -> Result<(), StoreError> {
        let mut expected_files = self.expected_files.lock();
        if expected_files.is_some() {
            self.unchecked_files.force_remove_all()
        } else {
            self.unchecked_files.remove_all()
        }?;
        *expected_files = None;
        self.are_files_checked.store(true, Ordering::Release);
        self.has_stale_units.store(false, Ordering::Release);
        Ok(())
    }

    /// Marks the queue as deleted; the files stay until `delete`.
    pub(crate) fn mark_deleted(&self) {
        self.is_deleted.store(true, Ordering::Release);
    }

    pub(crate) fn filter_bitmaps(&self) -> MutexGuard<'_, FilterBitmaps> {
        self.filter_bitmaps.lock()
    }

    pub(crate) fn register_filter(&self, filter: &Arc<dyn PropertiesFilter>, now: Instant) {
        let mut filter_bitmaps = self.filter_bitmaps();
        filter_bitmaps.register(filter, now);
        self.has_filters.store(!filter_bitmaps.is_empty(), Ordering::Relaxed);
    }

    /// Whether a filter may have to run on new messages.
    pub(crate) fn has_filters(&self) -> bool {
        self.has_filters.load(Ordering::Relaxed)
    }

    /// Closes the open file unless it was used since the last call, and evicts unused filters.
    pub(crate) fn close_unused(&self, now: Instant) {
        self.unchecked_files.close_unused();
        if self.has_filters() {
            let mut filter_bitmaps = self.filter_bitmaps();
            filter_bitmaps.drop_unused(now);
            self.has_filters.store(!filter_bitmaps.is_empty(), Ordering::Relaxed);
        }
    }

    /// Advances `min` to the first message at or after `log_start`, and removes files that hold only older units.
    /// `matches_log` checks that a unit points to a message of this queue.
    pub(crate) fn trim(
        &self,
        log_start: u64,
        matches_log: &dyn Fn(&ConsumeQueueUnit) -> Result<bool, StoreError>,
    ) -> Result<usize, StoreError> {
        let _writing = self.writing.lock();
        if self.is_deleted() {
            return Ok(0);
        }
        if self.intact_files()?.is_none() {
            return Ok(0);
        }
        let min = match self
            .first_offset_from_position(log_start)
            .and_then(|min| self.check_expired(min, log_start, matches_log))
        {
            // The queue must be rebuilt before anything is removed.
            Err(StoreError::QueueCorrupt { .. }) => return Ok(0),
            min => min?,
        };
        self.min.fetch_max(min, Ordering::AcqRel);
        // Startup needs the file that precedes the units stored in the checkpoint.
        let needed =
            if self.has_units_in_checkpoint.load(Ordering::Acquire) { WRITE_OUT_UNITS as u64 } else { 0 };
        self.files()?.drop_before(min.saturating_sub(needed))
    }

    /// Returns `min`, unless the previous unit only looks expired because one bit of its position was cleared. No read
    /// would detect that later.
    fn check_expired(
        &self,
        min: u64,
        log_start: u64,
        matches_log: &dyn Fn(&ConsumeQueueUnit) -> Result<bool, StoreError>,
    ) -> Result<u64, StoreError> {
        let last = if min > self.min_offset().max(self.files()?.offset_span().0) {
            self.unit(min - 1)?
        } else {
            None
        };
        let Some(last) = last.filter(ConsumeQueueUnit::is_message) else { return Ok(min) };
        let retained = log_start..self.neighbour_bounds(min - 1)?.end.min(self.log_end());
        for physical_offset in (0..u64::BITS).map(|bit| last.physical_offset | 1 << bit) {
            if retained.contains(&physical_offset)
                && matches_log(&ConsumeQueueUnit { physical_offset, ..last })?
            {
                return Err(self.mark_corrupt());
            }
        }
        Ok(min)
    }

    /// The first offset whose message lies at or after `log_start`; the queue's end when there is none.
    pub(crate) fn first_offset_from_position(&self, log_start: u64) -> Result<u64, StoreError> {
        let files = self.files()?;
        let first = files.offset_span().0.max(self.min_offset());
        let (tail_start, in_tail) = {
            let tail = self.tail.read();
            let at =
                tail.units.iter().position(|unit| unit.is_message() && unit.physical_offset >= log_start);
            (tail.start, tail.start + at.unwrap_or(tail.units.len()) as u64)
        };
        if first >= tail_start {
            return Ok(in_tail.max(first));
        }
        let is_at_or_after = |unit: &ConsumeQueueUnit| match unit {
            unit if unit.is_unwritten() => Err(self.mark_corrupt()),
            unit => Ok(unit.is_message() && unit.physical_offset >= log_start),
        };
        if is_at_or_after(&files.unit(first)?)? {
            return Ok(first);
        }
        let found = self.search(first, tail_start, &is_at_or_after)?;
        // A corrupt position can mislead the binary search past any number of messages.
        self.neighbour_bounds(found.saturating_sub(1).max(first))?;
        self.neighbour_bounds(found)?;
        let message = files.skip_hole(found, tail_start)?;
        Ok(message.map_or(in_tail, |(at, _)| at))
    }

    /// Binary search for the first unit in `from..to` of the files that satisfies the monotonic `predicate`. A hole
    /// counts as the next message.
    pub(super) fn search(
        &self,
        from: u64,
        to: u64,
        predicate: &dyn Fn(&ConsumeQueueUnit) -> Result<bool, StoreError>,
    ) -> Result<u64, StoreError> {
        let files = self.files()?;
        let mut reader = files.reader();
        let (mut low, mut high) = (from, to);
        while low < high {
            let middle = low + (high - low) / 2;
            let unit = reader.unit(middle)?;
            let found = if unit.is_hole() { files.skip_hole(middle, high)? } else { Some((middle, unit)) };
            match found {
                Some((at, unit)) if !predicate(&unit)? => low = at + 1,
                _ => high = middle,
            }
        }
        Ok(low)
    }

    /// How far ahead to set the next `exposed_bound`: four times the queue's growth since the last one.
    pub(crate) fn next_bound_distance(&self) -> u64 {
        let has_bound = self.exposed_bound.load(Ordering::Relaxed) > 0;
        let grown = self.max_offset().saturating_sub(self.end_at_last_bound.load(Ordering::Relaxed));
        if has_bound { grown.saturating_mul(4) } else { 0 }
    }

    /// Whether the queue has grown more than halfway to its `exposed_bound`.
    pub(crate) fn is_near_exposed_bound(&self) -> bool {
        let bound = self.exposed_bound.load(Ordering::Relaxed);
        let half = (bound - self.end_at_last_bound.load(Ordering::Relaxed).min(bound)) / 2;
        bound > 0 && self.max_offset() + half > bound
    }
}
