//! Reads light queues (RocketMQ's LMQ), with the same rules and statuses as consume queues. A *unit* is the index entry
//! of one message.

use bytes::Bytes;

use super::lookup::TimeBoundary;
use super::verified::VerifiedRead;
use crate::commit_log::{StoredRecord, scan_light_events};
use crate::config::FlushDiskType;
use crate::consume_queue::UNIT_BYTES;
use crate::error::StoreError;
use crate::light::{CorruptRun, LightQueue, LightUnit};
use crate::read_request::{GetStatus, ReadRequest, ReadResult};
use crate::state::StoreState;

/// A message of a light queue.
#[derive(Debug, Clone)]
pub struct LightMessage {
    /// The message's offset in the light queue.
    pub offset: u64,
    /// Where it begins in the log.
    pub position: u64,
    /// The stored record; `None` if it is corrupt beyond repair or was just deleted.
    pub record: Option<Bytes>,
}

impl LightMessage {
    /// Reads a unit's message. On a replica, a corrupt message is an error until it is repaired.
    pub(crate) fn read(read: &mut VerifiedRead<'_>, unit: &LightUnit) -> Result<Self, StoreError> {
        let record = read.message_of(&unit.unit)?;
        Ok(Self { offset: unit.offset, position: unit.unit.physical_offset, record })
    }
}

impl StoreState {
    /// The queue and its first units from `from` on. Rebuilds a corrupt run (index file) from the log.
    pub(crate) fn light_units(
        &self,
        name: &str,
        from: u64,
        count_max: usize,
    ) -> Result<Option<(LightQueue, Vec<LightUnit>)>, StoreError> {
        self.light.check_covers_whole_log()?;
        let mut rewritten = Vec::new();
        loop {
            let run = match self.light.units(name, from, count_max.max(1), self.segments.start()) {
                Ok(found) => return Ok(found),
                Err(CorruptRun(run)) if run.to <= self.segments.start() => continue,
                Err(CorruptRun(run)) if rewritten.contains(&run) => {
                    return Err(StoreError::QueueCorrupt { path: self.config.root.join("light") });
                }
                Err(CorruptRun(run)) => run,
            };
            tracing::warn!(
                run = run.number,
                "an index file of the light queues is corrupt; rebuilding it from the log"
            );
            self.light.rebuild_run(run, |table| {
                scan_light_events(&self.segments, run.from, run.to, |batch| {
                    table.replay(batch);
                    Ok(())
                })
                .map(drop)
            })?;
            rewritten.push(run);
        }
    }

    /// A light queue's first retained offset.
    pub(crate) fn light_min_offset(&self, name: &str, queue: &LightQueue) -> Result<u64, StoreError> {
        if queue.first_position >= self.segments.start() {
            return Ok(queue.first);
        }
        let first = self.light_units(name, 0, 1)?.and_then(|(_, units)| units.first().copied());
        Ok(first.map_or(queue.end, |first| first.offset))
    }

    /// Syncs the message at `position` before a consumer sees its offset, so that no power cut can reassign it.
    pub(crate) fn before_expose_light(&self, position: u64) -> Result<(), StoreError> {
        if self.config.flush == FlushDiskType::Sync {
            return Ok(());
        }
        crate::error::ignore_disk_full(self.sync_log(position + 1), "the log")
    }

    /// Reads a light queue. Each slice of the result is one record; the vector holds their offsets.
    pub(crate) fn read_light(&self, request: &ReadRequest<'_>) -> Result<(ReadResult, Vec<u64>), StoreError> {
        let (name, from, started_at) = (request.topic, request.queue_offset, self.now());
        let limits = self.read_limits.read().clone();
        let count_max = request.count_max.clamp(1, limits.count_max).min(limits.memory_count_max);
        let bytes_max = request.bytes_max.unwrap_or(usize::MAX).min(limits.memory_bytes_max);
        let has_filter = request.tags.is_some() || request.properties.is_some();
        let scanned =
            if has_filter { count_max.max(limits.scan_bytes / UNIT_BYTES as usize) } else { count_max };
        let found = if request.queue_id == 0 { self.light_units(name, from, scanned)? } else { None };
        let Some((queue, units)) = found else {
            return Ok((ReadResult::empty(GetStatus::NoMessageInQueue, 0, 0, 0), Vec::new()));
        };
        let (min, max) = (self.light_min_offset(name, &queue)?, queue.end);
        self.before_expose_light(queue.last_position)?;
        let (status, next) = match from {
            _ if from < min => (GetStatus::OffsetTooSmall, min),
            _ if from == max => (GetStatus::OffsetOverflowOne, from),
            // A lite topic (a light queue below a parent topic) has expired and restarted at offset 0.
            _ if from > max && name.starts_with(protocol::light_queue::LITE_PREFIX) => {
                (GetStatus::OffsetOverflowBadly, min)
            }
            _ if from > max => (GetStatus::OffsetOverflowBadly, max),
            _ if units.is_empty() => (GetStatus::MessageWasRemoving, max),
            _ => (GetStatus::NoMatchedMessage, from),
        };
        let (mut result, mut offsets) = (ReadResult::empty(status, next, min, max), Vec::new());
        let mut verified = VerifiedRead::for_consumer(self, started_at);
        let units = units.iter().filter(|_| status == GetStatus::NoMatchedMessage);
        let has_tag = |unit: &LightUnit| request.tags.is_none_or(|is_match| is_match(unit.unit.tags_code));
        self.prefetch_records(units.clone().filter(|unit| has_tag(unit)).map(|unit| unit.unit.range()));
        for unit in units {
            let bytes = unit.unit.bytes as usize;
            if result.count == count_max || (result.count > 0 && result.bytes + bytes > bytes_max) {
                break;
            }
            if has_tag(unit) {
                let record = match verified.message_of(&unit.unit) {
                    Err(_) if result.count > 0 => break,
                    read => read?,
                };
                let is_match = |record: &Bytes| {
                    let properties =
                        StoredRecord::parse(record).map(|record| record.properties).unwrap_or_default();
                    request.properties.is_none_or(|filter| filter.matches(properties))
                };
                if let Some(record) = record.filter(is_match) {
                    result.slices.push(record);
                    offsets.push(unit.offset);
                    (result.status, result.count) = (GetStatus::Found, result.count + 1);
                    result.bytes += bytes;
                }
            }
            result.next_begin_offset = unit.offset + 1;
        }
        self.counters.record_read(
            result.count,
            result.bytes,
            self.now().saturating_duration_since(started_at),
        );
        Ok((result, offsets))
    }

    pub(crate) fn light_record(&self, name: &str, offset: u64) -> Result<Option<Bytes>, StoreError> {
        let units = self.light_units(name, offset, 1)?.map(|(_, units)| units).unwrap_or_default();
        match units.first().filter(|unit| unit.offset == offset) {
            Some(unit) => VerifiedRead::new(self).message_of(&unit.unit),
            None => Ok(None),
        }
    }

    /// The first offset of a light queue's message stored at or after the time (`Lower`), or after it (`Upper`).
    pub(crate) fn light_search_by_time(
        &self,
        name: &str,
        timestamp: i64,
        boundary: TimeBoundary,
    ) -> Result<u64, StoreError> {
        let is_before = |position| Ok(boundary.is_before(self.monotonic_store_time_at(position)?, timestamp));
        self.light_search(name, is_before)
    }

    /// The first offset whose message's position does not satisfy `is_before`.
    pub(crate) fn light_search(
        &self,
        name: &str,
        is_before: impl Fn(u64) -> Result<bool, StoreError>,
    ) -> Result<u64, StoreError> {
        let Some(queue) = self.light.get(name) else { return Ok(0) };
        let (mut low, mut high) = (self.light_min_offset(name, &queue)?, queue.end);
        while low < high {
            let middle = low + (high - low) / 2;
            let next = self.light_units(name, middle, 1)?.and_then(|(_, units)| units.first().copied());
            match next.filter(|next| next.offset < high) {
                Some(next) if is_before(next.unit.physical_offset)? => low = next.offset + 1,
                _ => high = middle,
            }
        }
        Ok(low)
    }
}
