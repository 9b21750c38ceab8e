//! Appends units (entries) to a consume queue, and decides which offset each message gets there: its *logical* offset.
//!
//! Normally the offset stored in the record is the queue's next one. If not, the topic was deleted and recreated,
//! a RocketMQ (Java) broker assigned the offset, messages were lost, or the offset is corrupt (no checksum covers it). The
//! neighbouring messages tell which.

use std::sync::atomic::Ordering;

use protocol::message::RECORD_BYTES_MIN;

use super::ConsumeQueue;
use super::gap::offset_after_power_cut_gap;
use crate::consume_queue::tail::Tail;
use crate::consume_queue::unit::ConsumeQueueUnit;
use crate::error::{StoreError, ignore_disk_full};

/// A larger gap in the offsets restarts the queue, unless the log has space for that many lost messages.
pub(crate) const CONSECUTIVE_HOLES_MAX: u64 = 1 << 20;
/// At most this many holes (units without a message) are kept in memory.
const HOLE_STEP: u64 = 4096;

/// Any higher offset is corrupt.
const OFFSET_MAX: u64 = 1 << 48;

/// Where a stored offset comes from. That decides what happens if it is not the queue's next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OffsetSource {
    /// This store assigned the offset, and may have skipped offsets that were issued before.
    LocalAppend,
    /// A Raft leader assigned the offset, so a mismatch (other than the gap after a power cut) means that the entry or this
    /// replica is wrong. All replicas enqueue it in the same way, and a later comparison of their states shows which is wrong.
    RaftLeader,
    /// A scan of a log that may not record topic deletions, so a queue may restart.
    LogScan,
    /// Like `LogScan`, but before consumers read the queue. A mismatching message is deferred until the next one shows
    /// whether its offset is corrupt, or until `finish_replay`.
    RecoveryScan,
}

impl ConsumeQueue {
    /// Makes a message visible.
    pub(crate) fn extend(
        &self,
        offset: u64,
        unit: ConsumeQueueUnit,
        offset_source: OffsetSource,
    ) -> Result<(), StoreError> {
        {
            let mut tail = self.tail.write();
            if tail.end() == offset && unit.physical_offset >= tail.log_end() && tail.deferred.is_none() {
                tail.units.push_back(unit);
                self.max.store(offset + 1, Ordering::Release);
                return Ok(());
            }
        }
        let is_gap = offset_source == OffsetSource::LocalAppend && offset <= HOLE_STEP;
        if self.max_offset() == 0 && !is_gap && self.has_no_files()? {
            return match offset_source {
                OffsetSource::RecoveryScan => self.push_first_or_defer(offset, unit),
                _ => self.push_first(offset, unit),
            };
        }
        match offset_source {
            OffsetSource::LocalAppend => self.extend_after_gap(offset, unit),
            OffsetSource::RaftLeader | OffsetSource::LogScan
                if offset == offset_after_power_cut_gap(self.max_offset())
                    && unit.physical_offset >= self.log_end() =>
            {
                self.extend_after_gap(offset, unit)
            }
            OffsetSource::RaftLeader => self.force_extend(offset, unit),
            OffsetSource::LogScan => self.extend_out_of_order(offset, unit, None),
            OffsetSource::RecoveryScan => self.extend_or_defer(offset, unit),
        }
    }

    fn push_first(&self, offset: u64, unit: ConsumeQueueUnit) -> Result<(), StoreError> {
        let offset = if offset > OFFSET_MAX { 0 } else { offset };
        self.discard_units(offset)?;
        // More offsets may have been assigned, whose messages are not visible yet.
        self.next.fetch_max(offset + 1, Ordering::Relaxed);
        self.push(unit);
        Ok(())
    }

    /// Defers a queue's first message, if its offset is not 0, until the second confirms that offset.
    fn push_first_or_defer(&self, offset: u64, unit: ConsumeQueueUnit) -> Result<(), StoreError> {
        let first = self.tail.write().deferred.take();
        let Some((stored_offset, first)) =
            first.filter(|(_, first)| first.physical_offset < unit.physical_offset)
        else {
            self.tail.write().deferred = Some((offset, unit));
            return Ok(());
        };
        let lost_max = (unit.physical_offset - first.end()) / RECORD_BYTES_MIN as u64;
        let is_followed = offset > stored_offset && offset - stored_offset <= lost_max + 1;
        self.push_first(if is_followed { stored_offset } else { offset.saturating_sub(1) }, first)?;
        self.extend(offset, unit, OffsetSource::RecoveryScan)
    }

    /// Resumes after offsets that this store skipped.
    fn extend_after_gap(&self, offset: u64, unit: ConsumeQueueUnit) -> Result<(), StoreError> {
        if offset - self.max_offset() > CONSECUTIVE_HOLES_MAX {
            self.discard_units(offset)?;
        } else {
            self.skip_to(offset)?;
        }
        self.push(unit);
        Ok(())
    }

    /// Adds an out-of-sequence message, unless already applied: at its stored offset if that is free, otherwise at the
    /// queue's end.
    fn force_extend(&self, offset: u64, unit: ConsumeQueueUnit) -> Result<(), StoreError> {
        if unit.physical_offset < self.log_end() {
            return Ok(());
        }
        let (topic, queue_id, end) = (self.topic(), self.queue_id(), self.max_offset());
        tracing::error!(%topic, queue_id, end, offset, "a message's offset is not its queue's next offset; enqueuing it anyway");
        if (end..=end + CONSECUTIVE_HOLES_MAX).contains(&offset) {
            self.skip_to(offset)?;
        }
        self.push(unit);
        Ok(())
    }

    /// Defers an out-of-sequence message. If the following message has offset `end + 1`, the deferred one's offset was
    /// corrupt.
    fn extend_or_defer(&self, offset: u64, unit: ConsumeQueueUnit) -> Result<(), StoreError> {
        let (deferred, end) = {
            let mut tail = self.tail.write();
            (tail.deferred.take(), tail.end())
        };
        match deferred {
            Some((_, deferred)) if offset == end + 1 => self.push(deferred),
            Some((stored_offset, deferred)) => {
                self.extend_out_of_order(stored_offset, deferred, Some(offset))?
            }
            None => {}
        }
        let mut tail = self.tail.write();
        if unit.physical_offset < tail.log_end() {
            // Units are in log order, so this message is already enqueued.
        } else if tail.end() == offset {
            tail.units.push_back(unit);
            self.max.store(tail.end(), Ordering::Release);
        } else {
            tail.deferred = Some((offset, unit));
        }
        Ok(())
    }

    /// Ends the replay, and enqueues a message that is still deferred.
    pub(crate) fn finish_replay(&self) -> Result<(), StoreError> {
        let deferred = {
            let mut tail = self.tail.write();
            // From now on a gap in the offsets is real.
            tail.is_end_inferred &= tail.deferred.is_some();
            tail.deferred.take()
        };
        let Some((offset, unit)) = deferred else { return Ok(()) };
        if self.max_offset() > 0 || !self.has_no_files()? {
            return self.extend_out_of_order(offset, unit, None);
        }
        // Upper bound on how many messages can precede this one.
        let offset_max = unit.physical_offset / RECORD_BYTES_MIN as u64 + CONSECUTIVE_HOLES_MAX;
        self.push_first(if offset > offset_max { 0 } else { offset }, unit)
    }

    /// Enqueues a message whatever its stored offset. Java brokers skip offsets and reuse some after a restart; disks
    /// flip bits and lose messages. `next` is the following message's stored offset.
    fn extend_out_of_order(
        &self,
        offset: u64,
        unit: ConsumeQueueUnit,
        next: Option<u64>,
    ) -> Result<(), StoreError> {
        let (end, log_end) = {
            let tail = self.tail.read();
            (tail.end(), tail.log_end())
        };
        if unit.physical_offset < log_end {
            // Units are in log order, so this message is already enqueued.
            return Ok(());
        }
        let (topic, queue_id) = (self.topic(), self.queue_id());
        let is_confirmed = next == Some(offset.wrapping_add(1));
        // At most this many lost messages fit since the last one.
        let lost_max = (unit.physical_offset - log_end) / RECORD_BYTES_MIN as u64;
        let skipped = offset.saturating_sub(end);
        let is_restart = offset == 0 && (is_confirmed || next.is_none());
        if is_restart || (is_confirmed && skipped > CONSECUTIVE_HOLES_MAX.max(lost_max)) {
            tracing::warn!(%topic, queue_id, end, offset, "the queue restarts at a different offset: its topic was deleted and recreated");
            self.restart_at(offset)?;
        } else if skipped > 0 {
            let is_flipped = (offset ^ end).count_ones() == 1 && skipped > lost_max;
            if !is_confirmed && (is_flipped || skipped > CONSECUTIVE_HOLES_MAX.max(lost_max)) {
                tracing::error!(%topic, queue_id, end, offset, "the queue offset of a message is corrupt; serving the message anyway");
            } else if !self.detect_missing_units(offset, unit) {
                tracing::warn!(%topic, queue_id, end, offset, "the log has a gap in the offsets of a queue");
                self.skip_to(offset)?;
            }
        } else {
            self.close_hole(offset);
        }
        self.push(unit);
        Ok(())
    }

    /// Whether the files may be missing units before the first replayed message. If so, marks the queue for a rebuild.
    fn detect_missing_units(&self, offset: u64, unit: ConsumeQueueUnit) -> bool {
        let mut tail = self.tail.write();
        let is_missing = tail.is_end_inferred && tail.units.is_empty();
        if is_missing {
            *tail = Tail::new(offset, unit.physical_offset);
            self.mark_corrupt();
        }
        is_missing
    }

    /// Handles a duplicate offset so that the numbering matches RocketMQ's: the messages after the last hole shift down by one.
    fn close_hole(&self, offset: u64) {
        // A write-out drops as many units from the tail as it has copied. After a shift it would drop an unwritten one.
        let _writing = self.writing.lock();
        let mut filter_bitmaps = self.filter_bitmaps();
        let mut tail = self.tail.write();
        if !std::mem::replace(&mut tail.has_logged_duplicate, true) {
            let (topic, queue_id, end) = (self.topic(), self.queue_id(), tail.end());
            tracing::warn!(%topic, queue_id, end, offset, "duplicate queue offset in the log; appending the message at the end of the queue");
        }
        let hole = if tail.holes > 0 { tail.units.iter().rposition(|unit| !unit.is_message()) } else { None };
        if let Some(hole) = hole {
            tail.units.remove(hole);
            tail.holes -= 1;
            filter_bitmaps.clear();
        }
    }

    fn has_no_files(&self) -> Result<bool, StoreError> {
        let (first, limit) = self.files()?.offset_span();
        Ok(first == limit)
    }

    /// Appends a unit, ignoring the message's stored offset.
    fn push(&self, unit: ConsumeQueueUnit) {
        let mut tail = self.tail.write();
        tail.units.push_back(unit);
        self.known_intact_from.store(tail.end(), Ordering::Relaxed);
        self.max.store(tail.end(), Ordering::Release);
    }

    /// Pads the queue with holes up to `end`. Does not change `next_offset`.
    pub(crate) fn skip_to(&self, end: u64) -> Result<(), StoreError> {
        loop {
            {
                let mut tail = self.tail.write();
                let count = end.saturating_sub(tail.end()).min(HOLE_STEP) as usize;
                tail.holes += count;
                tail.units.extend(std::iter::repeat_n(ConsumeQueueUnit::HOLE, count));
                self.max.store(tail.end(), Ordering::Release);
            }
            if self.max_offset() >= end {
                return Ok(());
            }
            ignore_disk_full(self.write_out(), "consume queue entries")?;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    use doubles::MemDisk;

    use super::*;
    use crate::consume_queue::open_files::OpenFiles;

    #[test]
    fn no_write_out_runs_while_a_duplicate_offset_closes_a_hole() {
        let (disk, open_files) = (Arc::new(MemDisk::new()), Arc::new(OpenFiles::new(1, u64::MAX)));
        let queue = ConsumeQueue::new(disk, "/T/0".into(), 400, open_files, Arc::from("T"), 0);
        let unit = |physical_offset| ConsumeQueueUnit { physical_offset, bytes: 100, tags_code: 0 };
        queue.extend(0, unit(0), OffsetSource::LogScan).unwrap();
        queue.extend(2, unit(100), OffsetSource::LogScan).unwrap();
        assert_eq!(queue.unit(1).unwrap(), Some(ConsumeQueueUnit::HOLE));

        std::thread::scope(|scope| {
            // This lock stops the other thread just before it shifts the units.
            let _filter_bitmaps = queue.filter_bitmaps();
            scope.spawn(|| queue.extend(2, unit(200), OffsetSource::LogScan).unwrap());
            let deadline = Instant::now() + Duration::from_secs(30);
            while !queue.writing.is_locked() {
                assert!(Instant::now() < deadline, "the shift does not exclude a write-out");
                std::thread::yield_now();
            }
        });

        queue.write_out().unwrap();
        let units = [0, 1, 2].map(|offset| queue.unit(offset).unwrap());
        assert_eq!(units, [Some(unit(0)), Some(unit(100)), Some(unit(200))]);
    }
}
