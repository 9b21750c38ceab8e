//! Reads from tiered storage, for offsets below the local log.
//!
//! Invariant: whether a read was local is decided after the read, because retention may delete a segment at any moment
//! and a local read skips deleted messages.

use bytes::Bytes;

use super::MessageStore;
use crate::commit_log::StoredRecord;
use crate::consume_queue::UNIT_BYTES;
use crate::error::StoreError;
use crate::read_request::{GetStatus, ReadRequest, ReadResult};
use crate::remote::{RemoteLog, RemoteMessage, RemoteQueue};
use crate::state::read::light_reader::LightMessage;
use crate::state::read::lookup::TimeBoundary;

/// A queue that has messages in tiered storage.
#[derive(Clone, Copy)]
pub(super) struct TieredQueue<'a> {
    store: &'a MessageStore,
    log: &'a dyn RemoteLog,
    queue: RemoteQueue<'a>,
    /// The first offset in tiered storage; for a light queue (RocketMQ's LMQ) it may be too low.
    pub(super) min: u64,
}

impl MessageStore {
    /// The visible message that begins at a physical offset, also from tiered storage.
    pub fn local_or_tiered_message_at(&self, physical_offset: u64) -> Result<Option<Bytes>, StoreError> {
        match (self.message_at(physical_offset)?, &self.state.hooks.remote) {
            (None, Some(log)) if physical_offset < self.commit_log_min() => log.message_at(physical_offset),
            (found, _) => Ok(found),
        }
    }

    /// The position from which the log is not uploaded yet; `u64::MAX` without tiered storage.
    pub fn not_uploaded_from(&self) -> u64 {
        self.state.hooks.remote.as_ref().map_or(u64::MAX, |remote| remote.retain_from())
    }

    /// The first uploaded position whose object this broker has not yet verified by reading it; `u64::MAX` without any.
    pub fn first_unverified_upload(&self) -> u64 {
        self.state.hooks.remote.as_ref().map_or(u64::MAX, |remote| remote.first_unverified_upload())
    }

    /// Resumes a locally empty queue after its uploaded messages. Call it before the store accepts messages.
    pub fn resume_queue(&self, topic: &str, queue_id: u32, end: u64) -> Result<(), StoreError> {
        let queue = self.queue(topic, queue_id)?;
        if queue.max_offset() == 0 { queue.clear_and_set_end(end) } else { Ok(()) }
    }

    pub(super) fn tiered<'a>(&'a self, topic: &'a str, queue_id: u32) -> Option<TieredQueue<'a>> {
        let log = self.state.hooks.remote.as_deref()?;
        let start = log.start()?;
        let (queue, min) = match self.find_light(topic, queue_id) {
            Some(light) if light.first_position < self.commit_log_min() && light.last_position >= start => {
                (RemoteQueue::Light { name: topic, queue: light }, light.first)
            }
            Some(_) => return None,
            None => (RemoteQueue::Consume { topic, queue_id }, log.min_offset(topic, queue_id)?),
        };
        Some(TieredQueue { store: self, log, queue, min })
    }

    /// The queue in tiered storage, if the message at `offset` is no longer in the local log.
    pub(super) fn tiered_if_not_local<'a>(
        &'a self,
        topic: &'a str,
        queue_id: u32,
        offset: u64,
    ) -> Result<Option<TieredQueue<'a>>, StoreError> {
        let Some(tiered) = self.tiered(topic, queue_id) else { return Ok(None) };
        if offset >= self.max_offset(topic, queue_id) {
            return Ok(None);
        }
        let start = self.commit_log_min();
        let is_local = match self.find_queue(topic, queue_id) {
            Some(queue) if offset < queue.min_offset() => false,
            Some(queue) => match queue.unit(offset) {
                Ok(Some(unit)) if unit.is_message() => unit.physical_offset >= start,
                _ => offset >= queue.first_offset_from_position(start)?,
            },
            None => {
                let units = self.state.light_units(topic, offset, 1)?;
                units.is_some_and(|(_, units)| units.first().is_some_and(|unit| unit.offset == offset))
            }
        };
        Ok((!is_local).then_some(tiered))
    }

    /// Replaces the result of a local read that began below the local log. The vector holds each record's offset.
    pub(super) fn fall_back_to_tiered(
        &self,
        request: &ReadRequest<'_>,
        local: Result<(ReadResult, Vec<u64>), StoreError>,
    ) -> Result<(ReadResult, Vec<u64>), StoreError> {
        let ReadRequest { topic, queue_id, queue_offset: from, .. } = *request;
        let Some(tiered) = self.tiered(topic, queue_id) else { return local };
        let is_complete = |(read, _): &(ReadResult, _)| read.next_begin_offset == from + read.count as u64;
        if !local.as_ref().is_ok_and(is_complete)
            && self.tiered_if_not_local(topic, queue_id, from)?.is_some()
            && let Some(remote) = tiered.read(request)?
        {
            return Ok(remote);
        }
        let (mut read, offsets) = local?;
        // After OFFSET_TOO_SMALL the next offset must not be below `min_offset`, or consumers would loop forever. An
        // offset above `tiered.min` is in a gap between uploaded and local messages.
        if read.status != GetStatus::OffsetTooSmall || from > tiered.min {
            read.min_offset = read.min_offset.min(tiered.min);
        }
        Ok((read, offsets))
    }
}

impl TieredQueue<'_> {
    /// Reads by the rules of a local read; `None` if the next message is local.
    fn read(self, request: &ReadRequest<'_>) -> Result<Option<(ReadResult, Vec<u64>)>, StoreError> {
        let (state, from) = (&self.store.state, request.queue_offset);
        let (started_at, max) = (state.now(), self.store.max_offset(request.topic, request.queue_id));
        if from < self.min {
            let min = self.min.min(self.store.local_min_offset(request.topic, request.queue_id));
            let read = ReadResult::empty(GetStatus::OffsetTooSmall, min, min, max);
            return Ok((from < min).then_some((read, Vec::new())));
        }
        let limits = state.read_limits.read().clone();
        let count_max = request.count_max.clamp(1, limits.count_max).min(limits.memory_count_max);
        let bytes_max = request.bytes_max.unwrap_or(usize::MAX).min(limits.memory_bytes_max);
        let mut scan_left = count_max.max(limits.scan_bytes / UNIT_BYTES as usize);
        let is_match = |record: &Bytes| {
            let matches_tags =
                |record: &StoredRecord<'_>| request.tags.is_none_or(|filter| filter(record.tags_code()));
            let parsed = StoredRecord::parse(record).filter(matches_tags);
            parsed.is_some_and(|record| {
                request.properties.is_none_or(|filter| filter.matches(record.properties))
            })
        };
        let has_filter = request.tags.is_some() || request.properties.is_some();
        let mut read = ReadResult::empty(GetStatus::NoMatchedMessage, from, self.min, max);
        let mut offsets = Vec::new();
        self.log.read(
            self.queue,
            &|offset| self.position_of(offset),
            from,
            count_max,
            request.tags,
            &mut |RemoteMessage { offset, record }| {
                let bytes = read.bytes + record.as_ref().map_or(0, Bytes::len);
                if offset >= max
                    || scan_left == 0
                    || read.count == count_max
                    || (read.count > 0 && bytes > bytes_max)
                {
                    return false;
                }
                if let Some(record) = record.filter(|record| !has_filter || is_match(record)) {
                    read.slices.push(record);
                    offsets.push(offset);
                    (read.status, read.count, read.bytes) = (GetStatus::Found, read.count + 1, bytes);
                }
                (read.next_begin_offset, scan_left) = (offset + 1, scan_left - 1);
                true
            },
        )?;
        if read.next_begin_offset == from {
            return Ok(None);
        }
        state.counters.record_read(read.count, read.bytes, state.now().saturating_duration_since(started_at));
        Ok(Some((read, offsets)))
    }

    /// The first messages from an offset on. The first one is returned whatever its size.
    pub(super) fn messages(
        self,
        from: u64,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<LightMessage>, StoreError> {
        let (mut messages, mut bytes) = (Vec::new(), 0);
        // Consumer progress needs a position in the light queue, even for a deleted message.
        let first_position =
            if let RemoteQueue::Light { queue, .. } = self.queue { queue.first_position } else { 0 };
        self.log.read(
            self.queue,
            &|offset| self.position_of(offset),
            from,
            count_max,
            None,
            &mut |RemoteMessage { offset, record }| {
                bytes += record.as_ref().map_or(0, Bytes::len);
                let fits = messages.is_empty() || (messages.len() < count_max && bytes <= bytes_max);
                if fits {
                    let parsed = record.as_deref().and_then(StoredRecord::parse);
                    let position = parsed.map_or(first_position, |record| record.physical_offset);
                    messages.push(LightMessage { offset, position, record });
                }
                fits
            },
        )?;
        Ok(messages)
    }

    /// The message's former log position, if known. Retention spares a consume queue's last file, so a quiet queue
    /// still has the entries of long-deleted messages.
    fn position_of(self, offset: u64) -> Option<u64> {
        let queue = match self.queue {
            RemoteQueue::Consume { topic, queue_id } => self.store.find_queue(topic, queue_id)?,
            RemoteQueue::Light { queue, .. } => {
                return (offset + 1 == queue.end).then_some(queue.last_position);
            }
        };
        match queue.unit(offset) {
            Ok(Some(unit)) if unit.is_message() => Some(unit.physical_offset),
            _ => queue.log_end().checked_sub(1).filter(|_| offset + 1 == queue.max_offset()),
        }
    }

    pub(super) fn store_time(self, offset: u64) -> Result<Option<i64>, StoreError> {
        self.log.store_time(self.queue, &|offset| self.position_of(offset), offset)
    }

    /// The first offset that is not before a time; `None` if that is a local one.
    pub(super) fn search(self, timestamp: i64, boundary: TimeBoundary) -> Result<Option<u64>, StoreError> {
        self.log.offset_by_time(self.queue, &|offset| self.position_of(offset), &|stored| {
            boundary.is_before(Some(stored), timestamp)
        })
    }
}
