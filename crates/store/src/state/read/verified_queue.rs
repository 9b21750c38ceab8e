//! Verified reads of a consume queue. Its files have no checksums, so each unit (entry) from a file is compared with its
//! record.
//!
//! If a unit points to the wrong record, the queue is rebuilt from the log, and reads fail until then. A wrong tags
//! code triggers no rebuild: the record has the tags, and a rebuild would alter a queue that RocketMQ left
//! inconsistent. Invariant: an offset is skipped only if its message has expired, or is corrupt and has no other copy.

use std::ops::Range;

use bytes::Bytes;
use disk::{Bug, planted};
use protocol::message::{FILLER_BYTES_MIN, RecordHead, record_head};

use super::logical_offsets::with_logical_offsets;
use super::verified::{RecordCheck, VerifiedRead, with_corrected_position};
use crate::commit_log::{IndexedProperties, LogReader, RECORD_BYTES_MAX, StoredRecord};
use crate::consume_queue::{ConsumeQueue, ConsumeQueueUnit};
use crate::error::StoreError;
use crate::state::StoreState;

/// How far from the position in the consume queue the log is searched for a message.
const SEARCHED_BYTES: u64 = 8 << 20;
/// A due time may differ from its record's by this much, because the two were read from different clocks.
const DUE_TOLERANCE_MS: u64 = 1_000;
/// How much of the next record is CPU-prefetched. The hardware prefetcher handles the rest.
const PREFETCHED_BYTES: usize = 4 << 10;

/// What a read finds at an offset.
#[derive(Debug)]
pub(super) enum QueueSlot {
    /// The message, carrying that offset.
    Message(Bytes),
    /// The message has expired or is lost. Continue at `next`.
    Missing { next: u64 },
}

/// One read of some messages of a queue.
#[derive(Debug)]
pub(super) struct VerifiedQueue<'a> {
    state: &'a StoreState,
    pub(super) queue: &'a ConsumeQueue,
    pub(super) read: VerifiedRead<'a>,
    /// The units from this offset on came from memory.
    in_memory_from: u64,
    /// The offset in the last message's record minus its offset in the queue.
    shift: u64,
}

impl<'a> VerifiedQueue<'a> {
    pub(super) fn new(state: &'a StoreState, queue: &'a ConsumeQueue, read: VerifiedRead<'a>) -> Self {
        Self { state, queue, read, in_memory_from: u64::MAX, shift: 0 }
    }

    /// Like [`ConsumeQueue::units`]. The other methods take a slice of these units that starts at their `offset`.
    pub(super) fn units(
        &mut self,
        offset: u64,
        count: usize,
        out: &mut Vec<ConsumeQueueUnit>,
    ) -> Result<(), StoreError> {
        self.queue.units(offset, count, out)?;
        self.read.cursor = Some((self.queue, offset));
        self.in_memory_from = self.queue.first_in_memory_offset();
        Ok(())
    }

    pub(super) fn message(
        &mut self,
        offset: u64,
        units: &[ConsumeQueueUnit],
    ) -> Result<QueueSlot, StoreError> {
        match self.read_message(offset, units) {
            Err(_) if units[0].physical_offset < self.state.segments.start() => {
                if offset < self.in_memory_from {
                    self.check_position(offset, &units[0])?;
                }
                Ok(QueueSlot::Missing { next: offset + 1 })
            }
            Err(error) if error.is_out_of_range() => Err(self.queue.mark_corrupt()),
            read => read,
        }
    }

    /// Whether the tags code at an offset is certainly that of its message. Two copies that agree need no checksum.
    pub(super) fn is_tags_code_verified(&mut self, offset: u64, units: &[ConsumeQueueUnit]) -> bool {
        if offset >= self.in_memory_from || planted(Bug::UnitsTrusted) {
            return true;
        }
        let bytes = self.fetch(offset, units).ok().flatten();
        bytes.as_deref().and_then(StoredRecord::parse).is_some_and(|record| {
            record.queue_offset == offset
                && self.belongs_to_queue(&record)
                && self.has_tags(&record, &units[0])
        })
    }

    fn fetch(&mut self, offset: u64, units: &[ConsumeQueueUnit]) -> Result<Option<Bytes>, StoreError> {
        let unit = &units[0];
        // A queue is extended a moment before the log counts as applied.
        let is_beyond = unit.end() > self.state.applied() && unit.end() > self.queue.log_end();
        if is_beyond || u64::from(unit.bytes) > RECORD_BYTES_MAX {
            return Err(self.queue.mark_corrupt());
        }
        self.read.cursor = self.read.cursor.map(|(queue, _)| (queue, offset));
        self.read.fetch(unit.physical_offset, unit.bytes as usize, &units[1..])
    }

    fn read_message(&mut self, offset: u64, units: &[ConsumeQueueUnit]) -> Result<QueueSlot, StoreError> {
        let (unit, position) = (&units[0], units[0].physical_offset);
        let is_trusted = offset >= self.in_memory_from.max(self.queue.known_intact_from());
        let bytes = match self.fetch(offset, units)? {
            Some(bytes) if is_trusted && self.read.is_fresh(position) => {
                return Ok(QueueSlot::Message(bytes));
            }
            bytes => bytes,
        };
        // Checksumming is memory-bound, so prefetch the next record.
        if let Some(next) = units.get(1) {
            self.read.prefetch(next, PREFETCHED_BYTES);
        }
        let record = match self.read.verify(position, unit.bytes as usize, bytes.as_deref())? {
            RecordCheck::Intact(record) if self.belongs_to_queue(&record) => record,
            RecordCheck::Intact(_) | RecordCheck::Absent => return Err(self.queue.mark_corrupt()),
            RecordCheck::SelfConsistent(record)
                if self.belongs_to_queue(&record) && !record.has_corrupt_tags(unit.tags_code) =>
            {
                record
            }
            RecordCheck::SelfConsistent(_) | RecordCheck::Corrupt => {
                return self.skip_corrupt(offset, unit, bytes.is_some());
            }
        };
        // A delayed message's due time is only in its unit's tags code, so a wrong code needs a rebuild.
        if self.queue.is_delay_level_queue() && !self.has_tags(&record, unit) {
            return Err(self.queue.mark_corrupt());
        }
        // The offsets differ either because RocketMQ assigned some twice, or because the unit points to the wrong message.
        let shift = record.queue_offset.wrapping_sub(offset);
        if std::mem::replace(&mut self.shift, shift) != shift && shift != 0 && !planted(Bug::UnitsTrusted) {
            self.check_position(offset, unit)?;
            self.check_order(offset, unit, record.queue_offset)?;
        }
        let bytes = with_corrected_position(bytes.unwrap_or_default(), position);
        Ok(QueueSlot::Message(if shift == 0 { bytes } else { with_logical_offsets(bytes, offset) }))
    }

    fn belongs_to_queue(&self, record: &StoredRecord<'_>) -> bool {
        record.queue_id == self.queue.queue_id() && record.topic == self.queue.topic().as_bytes()
    }

    fn has_tags(&self, record: &StoredRecord<'_>, unit: &ConsumeQueueUnit) -> bool {
        let (is_delay_level_queue, levels) =
            (self.queue.is_delay_level_queue(), &self.state.config.delay_levels);
        let properties = IndexedProperties::parse(record.properties);
        let difference = (properties.tags_code(is_delay_level_queue, record.store_timestamp, levels)
            ^ unit.tags_code) as u64;
        // The delay levels may have changed since, by whole seconds: that is never one bit.
        difference == 0
            || (is_delay_level_queue && (difference < DUE_TOLERANCE_MS || !difference.is_power_of_two()))
    }

    /// Fails if a unit is out of order, or if flipping one bit of its position finds its message. Returns the visible
    /// log range between its neighbours.
    fn check_position(&self, offset: u64, unit: &ConsumeQueueUnit) -> Result<Range<u64>, StoreError> {
        let (bounds, segments) = (self.queue.neighbour_bounds(offset)?, &self.state.segments);
        let bounds = bounds.start.max(segments.start())..bounds.end.min(self.state.applied());
        let has_message_at = |position: u64| {
            let bytes = segments.read(position, unit.bytes as usize).ok();
            bytes.as_deref().and_then(StoredRecord::parse).is_some_and(|record| {
                (record.physical_offset, record.queue_offset) == (position, offset)
                    && self.belongs_to_queue(&record)
            })
        };
        let near = (0..u64::BITS).map(|bit| unit.physical_offset ^ 1 << bit);
        if near.filter(|position| bounds.contains(position)).any(has_message_at) {
            return Err(self.queue.mark_corrupt());
        }
        Ok(bounds)
    }

    /// Fails if a unit is out of order with the unit at its record's stored offset. This catches a misplaced sector,
    /// whose units agree with their neighbours.
    fn check_order(
        &self,
        offset: u64,
        unit: &ConsumeQueueUnit,
        stored_offset: u64,
    ) -> Result<(), StoreError> {
        let other =
            if stored_offset < self.queue.min_offset() { None } else { self.queue.unit(stored_offset)? };
        let is_in_order = |other: ConsumeQueueUnit| {
            other.is_hole()
                || (other.is_message()
                    && other.physical_offset.cmp(&unit.physical_offset) == stored_offset.cmp(&offset))
        };
        if other.is_none_or(is_in_order) { Ok(()) } else { Err(self.queue.mark_corrupt()) }
    }

    /// Skips a corrupt record, unless the message is nearby and only the unit is wrong.
    fn skip_corrupt(
        &self,
        offset: u64,
        unit: &ConsumeQueueUnit,
        is_readable: bool,
    ) -> Result<QueueSlot, StoreError> {
        let (bounds, position) = (self.check_position(offset, unit)?, unit.physical_offset);
        if !is_readable {
            // Do not search nearby: that would block on each bad sector.
            return self
                .read
                .handle_corrupt(position, false)
                .map(|()| QueueSlot::Missing { next: offset + 1 });
        }
        let from = bounds.start.max(position.saturating_sub(SEARCHED_BYTES));
        let to = bounds.end.min(unit.end().saturating_add(SEARCHED_BYTES));
        let mut is_elsewhere = false;
        LogReader::new(&self.state.segments, from, to).skip_corrupt().walk(&mut |record| {
            let matches_unit =
                record.physical_offset == position && record.bytes.len() == unit.bytes as usize;
            is_elsewhere = !matches_unit && self.belongs_to_queue(record);
            Ok(!is_elsewhere)
        })?;
        if is_elsewhere {
            return Err(self.queue.mark_corrupt());
        }
        self.read.handle_corrupt(position, true)?;
        let next = self.queue.first_offset_from_position(self.next_intact_after(position)?)?.max(offset + 1);
        let (topic, queue_id) = (self.queue.topic(), self.queue.queue_id());
        tracing::error!(%topic, queue_id, from = offset, to = next, "skipping corrupt messages");
        Ok(QueueSlot::Missing { next })
    }

    /// The position of the next intact message after a corrupt one.
    fn next_intact_after(&self, position: u64) -> Result<u64, StoreError> {
        let segments = &self.state.segments;
        let start = segments.segment_start(position);
        let head = segments.read_best_effort(start, FILLER_BYTES_MIN)?;
        // Startup replaces a missing segment with one filler record of the segment's size.
        let is_segment_missing = matches!(record_head(&head), RecordHead::Filler { len } if u64::from(len) == segments.segment_bytes());
        let from = if is_segment_missing { start + segments.segment_bytes() } else { position };
        let mut next = self.state.applied();
        LogReader::new(segments, from, next).skip_corrupt().walk(&mut |record| {
            next = record.physical_offset;
            Ok(false)
        })?;
        Ok(next)
    }
}
