//! The verified read of a consume queue. Its files have no checksums, so each unit from a file is compared with its record.
//!
//! Where a unit names the wrong record, the queue is built again from the log, and the read fails until then. A wrong tags code
//! starts no rebuild, because the record has the tags, and a rebuild changes a queue that RocketMQ has left inconsistent. Always true:
//! an offset is passed only if its message has expired, or is damaged and has no other copy.

use std::ops::Range;

use bytes::Bytes;
use disk::{Bug, planted};
use protocol::message::{FILLER_BYTES_MIN, RecordHead, record_head};

use super::queue_offsets::with_places;
use super::verified::{Finding, VerifiedRead, with_position};
use crate::commit_log::{IndexedProperties, LogReader, RECORD_BYTES_MAX, Record};
use crate::consume_queue::{ConsumeQueue, ConsumeQueueUnit};
use crate::error::StoreError;
use crate::state::StoreState;

/// How far from the position in the consume queue the log is searched for a message.
const SEARCHED_BYTES: u64 = 8 << 20;
/// A due time may differ from its record's by so much, because the two were read from different clocks.
const DUE_WITHIN_MS: u64 = 1_000;
/// So much of the next record is loaded while one is checked. The processor foresees the rest of a longer one.
const PREFETCHED_BYTES: usize = 4 << 10;

/// What a read finds at an offset.
#[derive(Debug)]
pub(super) enum Met {
    /// The message, which bears that offset.
    Message(Bytes),
    /// It has expired, or is lost. The queue goes on at `next`.
    Gone { next: u64 },
}

/// One read of some messages of a queue.
#[derive(Debug)]
pub(super) struct VerifiedQueue<'a> {
    state: &'a StoreState,
    pub(super) queue: &'a ConsumeQueue,
    pub(super) read: VerifiedRead<'a>,
    /// The units from this offset on came from memory.
    in_memory_from: u64,
    /// By how much the last message's offset differed from its place.
    shift: u64,
}

impl<'a> VerifiedQueue<'a> {
    pub(super) fn new(state: &'a StoreState, queue: &'a ConsumeQueue, read: VerifiedRead<'a>) -> Self {
        Self { state, queue, read, in_memory_from: u64::MAX, shift: 0 }
    }

    /// As [`ConsumeQueue::units`]. The other methods take these units from the one at their offset on.
    pub(super) fn units(
        &mut self,
        offset: u64,
        count: usize,
        out: &mut Vec<ConsumeQueueUnit>,
    ) -> Result<(), StoreError> {
        self.queue.units(offset, count, out)?;
        self.read.place = Some((self.queue, offset));
        self.in_memory_from = self.queue.written_to();
        Ok(())
    }

    /// The message at an offset.
    pub(super) fn message(&mut self, offset: u64, units: &[ConsumeQueueUnit]) -> Result<Met, StoreError> {
        match self.read_message(offset, units) {
            Err(_) if units[0].physical_offset < self.state.segments.start() => {
                if offset < self.in_memory_from {
                    self.check_position(offset, &units[0])?;
                }
                Ok(Met::Gone { next: offset + 1 })
            }
            Err(error) if error.is_out_of_range() => Err(self.queue.damaged()),
            read => read,
        }
    }

    /// Whether the tags code at an offset is certainly that of its message. Two copies that agree need no checksum.
    pub(super) fn is_tag_certain(&mut self, offset: u64, units: &[ConsumeQueueUnit]) -> bool {
        if offset >= self.in_memory_from || planted(Bug::UnitsTrusted) {
            return true;
        }
        let bytes = self.fetch(offset, units).ok().flatten();
        bytes.as_deref().and_then(Record::parse).is_some_and(|record| {
            record.queue_offset == offset && self.is_of_queue(&record) && self.has_tags(&record, &units[0])
        })
    }

    fn fetch(&mut self, offset: u64, units: &[ConsumeQueueUnit]) -> Result<Option<Bytes>, StoreError> {
        let unit = &units[0];
        // A queue is extended a moment before the log counts as applied.
        let is_beyond = unit.end() > self.state.applied() && unit.end() > self.queue.log_end();
        if is_beyond || u64::from(unit.bytes) > RECORD_BYTES_MAX {
            return Err(self.queue.damaged());
        }
        self.read.place = self.read.place.map(|(queue, _)| (queue, offset));
        self.read.fetch(unit.physical_offset, unit.bytes as usize, &units[1..])
    }

    fn read_message(&mut self, offset: u64, units: &[ConsumeQueueUnit]) -> Result<Met, StoreError> {
        let (unit, position) = (&units[0], units[0].physical_offset);
        let is_known = offset >= self.in_memory_from.max(self.queue.known_from());
        let bytes = match self.fetch(offset, units)? {
            Some(bytes) if is_known && self.read.is_fresh(position) => return Ok(Met::Message(bytes)),
            bytes => bytes,
        };
        // A checksum waits for memory longer than it computes.
        if let Some(next) = units.get(1) {
            self.read.prefetch(next, PREFETCHED_BYTES);
        }
        let record = match self.read.examine(position, unit.bytes as usize, bytes.as_deref())? {
            Finding::Sound(record) if self.is_of_queue(&record) => record,
            Finding::Sound(_) | Finding::Stray => return Err(self.queue.damaged()),
            Finding::Plausible(record)
                if self.is_of_queue(&record) && !record.has_damaged_tags(unit.tags_code) =>
            {
                record
            }
            Finding::Plausible(_) | Finding::Unsound => {
                return self.pass_damage(offset, unit, bytes.is_some());
            }
        };
        // The unit of a delayed message has its due time, and nothing else does.
        if self.queue.is_schedule() && !self.has_tags(&record, unit) {
            return Err(self.queue.damaged());
        }
        // A log may give offsets out twice, but the unit may also name another message of its queue.
        let shift = record.queue_offset.wrapping_sub(offset);
        if std::mem::replace(&mut self.shift, shift) != shift && shift != 0 && !planted(Bug::UnitsTrusted) {
            self.check_position(offset, unit)?;
            self.check_order(offset, unit, record.queue_offset)?;
        }
        let bytes = with_position(bytes.unwrap_or_default(), position);
        Ok(Met::Message(if shift == 0 { bytes } else { with_places(bytes, offset) }))
    }

    fn is_of_queue(&self, record: &Record<'_>) -> bool {
        record.queue_id == self.queue.queue_id() && record.topic == self.queue.topic().as_bytes()
    }

    fn has_tags(&self, record: &Record<'_>, unit: &ConsumeQueueUnit) -> bool {
        let (is_schedule, levels) = (self.queue.is_schedule(), &self.state.config.delay_levels);
        let properties = IndexedProperties::of(record.properties);
        let difference =
            (properties.tags_code(is_schedule, record.store_timestamp, levels) ^ unit.tags_code) as u64;
        // The delay levels may have changed since, by whole seconds: that is never one bit.
        difference == 0 || (is_schedule && (difference < DUE_WITHIN_MS || !difference.is_power_of_two()))
    }

    /// Fails if a unit is not between its neighbours, or if its message lies where one other bit of its position says. Returns the
    /// visible part of the log between the neighbours.
    fn check_position(&self, offset: u64, unit: &ConsumeQueueUnit) -> Result<Range<u64>, StoreError> {
        let (room, segments) = (self.queue.room_at(offset)?, &self.state.segments);
        let room = room.start.max(segments.start())..room.end.min(self.state.applied());
        let is_there = |position: u64| {
            let bytes = segments.read(position, unit.bytes as usize).ok();
            bytes.as_deref().and_then(Record::parse).is_some_and(|record| {
                (record.physical_offset, record.queue_offset) == (position, offset)
                    && self.is_of_queue(&record)
            })
        };
        let near = (0..u64::BITS).map(|bit| unit.physical_offset ^ 1 << bit);
        if near.filter(|position| room.contains(position)).any(is_there) {
            return Err(self.queue.damaged());
        }
        Ok(room)
    }

    /// Fails if a unit is out of order with the one at the offset that its record bears. A sector that the disk has misplaced is in
    /// order with its neighbours.
    fn check_order(&self, offset: u64, unit: &ConsumeQueueUnit, borne: u64) -> Result<(), StoreError> {
        let other = if borne < self.queue.min_offset() { None } else { self.queue.unit(borne)? };
        let is_in_order = |other: ConsumeQueueUnit| {
            other.is_hole()
                || (other.is_message()
                    && other.physical_offset.cmp(&unit.physical_offset) == borne.cmp(&offset))
        };
        if other.is_none_or(is_in_order) { Ok(()) } else { Err(self.queue.damaged()) }
    }

    /// Goes on behind a record that is damaged, unless the log has the message nearby and only the unit is wrong.
    fn pass_damage(
        &self,
        offset: u64,
        unit: &ConsumeQueueUnit,
        is_readable: bool,
    ) -> Result<Met, StoreError> {
        let (room, position) = (self.check_position(offset, unit)?, unit.physical_offset);
        if !is_readable {
            // A search would wait for each bad sector.
            return self.read.give_up(position, false).map(|()| Met::Gone { next: offset + 1 });
        }
        let from = room.start.max(position.saturating_sub(SEARCHED_BYTES));
        let to = room.end.min(unit.end().saturating_add(SEARCHED_BYTES));
        let mut is_elsewhere = false;
        LogReader::new(&self.state.segments, from, to).over_damage().walk(&mut |record| {
            let is_named = record.physical_offset == position && record.bytes.len() == unit.bytes as usize;
            is_elsewhere = !is_named && self.is_of_queue(record);
            Ok(!is_elsewhere)
        })?;
        if is_elsewhere {
            return Err(self.queue.damaged());
        }
        self.read.give_up(position, true)?;
        let next = self.queue.first_at(self.sound_behind(position)?)?.max(offset + 1);
        let (topic, queue_id) = (self.queue.topic(), self.queue.queue_id());
        tracing::error!(%topic, queue_id, from = offset, to = next, "skipping corrupt messages");
        Ok(Met::Gone { next })
    }

    /// Where the next sound message behind a damaged one begins.
    fn sound_behind(&self, position: u64) -> Result<u64, StoreError> {
        let segments = &self.state.segments;
        let start = segments.segment_start(position);
        let head = segments.salvage(start, FILLER_BYTES_MIN)?;
        let is_lost = matches!(record_head(&head), RecordHead::Filler { len } if u64::from(len) == segments.segment_bytes());
        let from = if is_lost { start + segments.segment_bytes() } else { position };
        let mut next = self.state.applied();
        LogReader::new(segments, from, next).over_damage().walk(&mut |record| {
            next = record.physical_offset;
            Ok(false)
        })?;
        Ok(next)
    }
}
