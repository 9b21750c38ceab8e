//! Restores a queue at startup: from a checkpoint, with its files verified lazily, or by searching the files for their
//! end. A *unit* is the queue's entry for one offset, and the *tail* holds the units that are only in memory.

use std::sync::atomic::Ordering;

use super::ConsumeQueue;
use crate::consume_queue::ends::QueueEnd;
use crate::consume_queue::files::QueueFiles;
use crate::consume_queue::tail::Tail;
use crate::consume_queue::unit::ConsumeQueueUnit;
use crate::error::StoreError;

/// What a queue's files must hold. They are verified on first use or in the background.
#[derive(Debug, Clone, Copy)]
pub(in crate::consume_queue) struct ExpectedFiles {
    /// The first offset that the files must contain.
    pub(in crate::consume_queue) first: u64,
    /// The offset after the last one.
    pub(in crate::consume_queue) end: u64,
    /// Where in the log the last of their messages ends; 0 if that is unknown.
    pub(in crate::consume_queue) log_end: u64,
}

/// Checks that the log has the message that a unit points to.
pub(crate) type UnitCheck<'a> = dyn Fn(&ConsumeQueueUnit) -> Result<bool, StoreError> + 'a;

impl ConsumeQueue {
    /// Restores the queue from a checkpoint, whose own copy of the tail is `buffered`. With `is_trimmed`, its first files
    /// may have been deleted since.
    pub(in crate::consume_queue) fn restore(
        &self,
        checkpoint_end: &QueueEnd,
        buffered: Option<Tail>,
        may_be_torn: bool,
        is_trimmed: bool,
    ) {
        let QueueEnd { min, end, log_end, .. } = *checkpoint_end;
        self.has_units_in_checkpoint.store(buffered.is_some(), Ordering::Release);
        let tail = buffered.unwrap_or_else(|| Tail::new(end, log_end));
        let first = if is_trimmed { tail.start } else { min };
        *self.expected_files.lock() =
            Some(ExpectedFiles { first, end: tail.start, log_end: tail.log_end_before });
        self.has_stale_units.store(may_be_torn, Ordering::Release);
        *self.tail.write() = tail;
        self.known_intact_from.store(end, Ordering::Relaxed);
        self.max.store(end, Ordering::Release);
        self.next.store(end, Ordering::Relaxed);
        self.min.store(min, Ordering::Release);
    }

    /// The queue's end, including unwritten units.
    pub(crate) fn current_end(&self) -> QueueEnd {
        let (topic, queue_id) = (self.topic().clone(), self.queue_id());
        let tail = self.tail.read();
        QueueEnd { topic, queue_id, min: self.min_offset(), end: tail.end(), log_end: tail.log_end() }
    }

    /// The end of the part that is written to the files.
    pub(crate) fn written_end(&self) -> QueueEnd {
        let (topic, queue_id) = (self.topic().clone(), self.queue_id());
        let tail = self.tail.read();
        QueueEnd { topic, queue_id, min: self.min_offset(), end: tail.start, log_end: tail.log_end_before }
    }

    /// Discards the units in the files from `end` on.
    pub(crate) fn truncate(&self, end: u64) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        self.files()?.truncate(end)
    }

    /// The files, verified on first use.
    pub(in crate::consume_queue) fn files(&self) -> Result<&QueueFiles, StoreError> {
        if !self.are_files_checked.load(Ordering::Acquire) {
            if self.is_corrupt() {
                return Err(self.mark_corrupt());
            }
            let mut expected_files = self.expected_files.lock();
            if let Some(expected) = *expected_files {
                self.verify_files(expected)?;
                *expected_files = None;
                self.are_files_checked.store(true, Ordering::Release);
            }
        }
        Ok(&self.unchecked_files)
    }

    fn verify_files(&self, ExpectedFiles { first, end, log_end }: ExpectedFiles) -> Result<(), StoreError> {
        let files = &self.unchecked_files;
        if end == 0 {
            return files.force_remove_all();
        }
        match files.load() {
            Err(StoreError::QueueCorrupt { .. }) => return Err(self.mark_corrupt()),
            loaded => loaded?,
        }
        let (start, limit) = files.offset_span();
        // The topic was deleted and created again after the checkpoint, and the new queue has written these files.
        let is_newer = |last: ConsumeQueueUnit| last.is_message() && last.physical_offset >= log_end;
        let is_replaced = || log_end > 0 && start < end && files.unit(end - 1).is_ok_and(is_newer);
        if first < start || limit < end || is_replaced() { Err(self.mark_corrupt()) } else { Ok(()) }
    }

    /// Marks the files as incomplete or contradicting the log. Until they are rebuilt, the queue accepts messages but
    /// serves only those in memory.
    pub(crate) fn mark_corrupt(&self) -> StoreError {
        let error = StoreError::QueueCorrupt { path: self.unchecked_files.directory().to_path_buf() };
        if !self.is_corrupt.swap(true, Ordering::AcqRel) {
            tracing::error!(%error);
        }
        error
    }

    /// Whether the files must be rebuilt.
    pub(crate) fn is_corrupt(&self) -> bool {
        self.is_corrupt.load(Ordering::Acquire) || self.unchecked_files.is_unreadable.load(Ordering::Acquire)
    }

    /// The files, or `None` if they are corrupt and must not be written.
    pub(in crate::consume_queue) fn intact_files(&self) -> Result<Option<&QueueFiles>, StoreError> {
        match self.files() {
            Err(StoreError::QueueCorrupt { .. }) => Ok(None),
            files => files.map(|files| (!self.is_corrupt()).then_some(files)),
        }
    }

    /// Replaces this queue's files with those of `rebuilt`, which must end where this queue's in-memory tail starts.
    pub(crate) fn replace_files(&self, rebuilt: &Self) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        if self.is_deleted() {
            return Ok(());
        }
        let mut expected_files = self.expected_files.lock();
        self.known_intact_from.store(self.max_offset(), Ordering::Relaxed);
        self.unchecked_files.replace_with(rebuilt.files()?)?;
        *expected_files = None;
        self.are_files_checked.store(true, Ordering::Release);
        self.has_stale_units.store(false, Ordering::Release);
        self.unchecked_files.is_unreadable.store(false, Ordering::Release);
        self.is_corrupt.store(false, Ordering::Release);
        Ok(())
    }

    pub(crate) fn sync_topic_directory(&self) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        if self.is_deleted() { Ok(()) } else { self.unchecked_files.sync_parent() }
    }

    /// Whether the files were checked since the store opened, and hold no stale units.
    pub(crate) fn are_files_verified(&self) -> bool {
        self.are_files_checked.load(Ordering::Acquire) && !self.has_stale_units()
    }

    /// Whether the files may hold units past the queue's end, from before a crash.
    pub(crate) fn has_stale_units(&self) -> bool {
        self.has_stale_units.load(Ordering::Acquire)
    }

    /// Zeroes the units that a crash left past the queue's recovered end.
    pub(crate) fn zero_stale_units(&self) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        if self.is_deleted() || !self.has_stale_units() {
            return Ok(());
        }
        let end = self.tail.read().start;
        self.files()?.truncate_torn(end)?;
        self.has_stale_units.store(false, Ordering::Release);
        Ok(())
    }

    /// Checks the files' first and last unit against the log. An error means that they are corrupt.
    pub(crate) fn check_files(&self, log_start: u64, matches_log: &UnitCheck<'_>) -> Result<(), StoreError> {
        let start = self.tail.read().start;
        let files = self.files()?;
        let (first, limit) = files.offset_span();
        if self.min_offset() < first && first < start {
            // Retention never removes the file with the first retained message.
            let unit = files.unit(first)?;
            if unit.is_message() && unit.physical_offset >= log_start {
                return Err(self.mark_corrupt());
            }
        }
        if first < start && start <= limit {
            let last = files.unit(start - 1)?;
            if last.is_unwritten() || (last.is_message() && !matches_log(&last)?) {
                return Err(self.mark_corrupt());
            }
        }
        Ok(())
    }

    pub(crate) fn load(&self) -> Result<(), StoreError> {
        let mut expected_files = self.expected_files.lock();
        self.unchecked_files.load()?;
        *expected_files = None;
        self.are_files_checked.store(true, Ordering::Release);
        Ok(())
    }

    /// Keeps the units of messages before `log_end` and discards the rest.
    ///
    /// Units up to `log_end` are durable and contiguous, but after a power cut later ones may be garbage. The binary
    /// search can stop among those, so `matches_log` verifies the result.
    pub(crate) fn retain_before(&self, log_end: u64, matches_log: &UnitCheck<'_>) -> Result<(), StoreError> {
        let files = self.files()?;
        let (first, limit) = files.offset_span();
        let is_retained = |unit: &ConsumeQueueUnit| !unit.is_unwritten() && unit.physical_offset < log_end;
        let mut end = self.search(first, limit, &|unit| Ok(!is_retained(unit)))?;
        // Keep trailing holes (units without a message), so that the offsets of lost messages are not reissued.
        let next = files.skip_hole(end, limit)?;
        if next.is_none_or(|(_, unit)| unit.is_unwritten()) {
            end = next.map_or(limit, |(at, _)| at);
        }
        if end > first {
            let last = files.unit(end - 1)?;
            if last.is_message() && !matches_log(&last)? {
                end = self.search(first, limit, &|unit| {
                    Ok(!is_retained(unit) || (unit.is_message() && !matches_log(unit)?))
                })?;
            }
        }
        if end == first && first > 0 {
            // No unit remains: earlier ones have expired, and later ones may not be durable.
            return self.restart_at(first);
        }
        files.truncate_torn(end)?;
        let last = if end > first { files.unit(end - 1)? } else { ConsumeQueueUnit::UNWRITTEN };
        let log_end = if last.is_message() { last.end() } else { 0 };
        *self.tail.write() = Tail { is_end_inferred: true, ..Tail::new(end, log_end) };
        self.known_intact_from.store(end, Ordering::Relaxed);
        self.max.store(end, Ordering::Release);
        self.next.store(end, Ordering::Relaxed);
        self.min.store(first, Ordering::Release);
        Ok(())
    }
}
