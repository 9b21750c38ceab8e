//! Reads a consume queue: its units (entries) select the messages, which are returned as stored.
//!
//! Rules, limits and statuses follow RocketMQ's `DefaultMessageStore.getMessage`. A read that meets corruption returns
//! the messages before it, and the next read fails until the repair.

use std::time::Instant;

use bytes::Bytes;
use protocol::topic;

use super::properties_filter::evaluate_filter;
use super::verified::VerifiedRead;
use super::verified_queue::{QueueSlot, VerifiedQueue};
use crate::commit_log::{StoredRecord, properties_of};
use crate::config::ReadLimits;
use crate::consume_queue::{BITMAP_WORD_MESSAGES, ConsumeQueue, ConsumeQueueUnit, UNIT_BYTES};
use crate::error::StoreError;
use crate::read_request::{GetStatus, ReadRequest, ReadResult};
use crate::state::StoreState;

impl StoreState {
    pub(crate) fn read(
        &self,
        request: &ReadRequest<'_>,
        limits: &ReadLimits,
    ) -> Result<ReadResult, StoreError> {
        let started_at = self.now();
        // The broker copies the messages of its internal topics under new checksums, so these are always verified.
        let result = self.read_at(request, limits, started_at, topic::is_internal(request.topic))?;
        self.counters.record_read(
            result.count,
            result.bytes,
            self.now().saturating_duration_since(started_at),
        );
        Ok(result)
    }

    /// Like `read`, but always verified, and not counted in the statistics.
    pub(crate) fn read_uncounted(&self, request: &ReadRequest<'_>) -> Result<ReadResult, StoreError> {
        let limits = self.read_limits.read().clone();
        self.read_at(request, &limits, self.now(), true)
    }

    fn read_at(
        &self,
        request: &ReadRequest<'_>,
        limits: &ReadLimits,
        started_at: Instant,
        always_verify: bool,
    ) -> Result<ReadResult, StoreError> {
        match self.queues.find(request.topic, request.queue_id) {
            None => Ok(ReadResult::empty(GetStatus::NoMatchedLogicQueue, 0, 0, 0)),
            Some(queue) => match self.read_queue(&queue, request, limits, started_at, always_verify) {
                // The queue's files were removed during the read.
                Err(_) if queue.is_deleted() => {
                    Ok(ReadResult::empty(GetStatus::NoMatchedLogicQueue, 0, 0, 0))
                }
                Err(_) if request.queue_offset < queue.min_offset() => {
                    let (min, max) = (queue.min_offset(), queue.max_offset());
                    Ok(ReadResult::empty(GetStatus::OffsetTooSmall, min, min, max))
                }
                // A file of the queue was removed.
                Err(error) if error.is_not_found() => Err(queue.mark_corrupt()),
                other => other,
            },
        }
    }

    fn read_queue(
        &self,
        queue: &ConsumeQueue,
        request: &ReadRequest<'_>,
        limits: &ReadLimits,
        now: Instant,
        always_verify: bool,
    ) -> Result<ReadResult, StoreError> {
        if let Some(filter) = request.properties {
            queue.register_filter(filter, now);
        }
        // Read `max` first: retention may advance `min` meanwhile, and no offset may look both retained and beyond the
        // end.
        let (max, min) = (queue.max_offset(), queue.min_offset());
        let offset = request.queue_offset;
        // A consumer at the offset of a message that a power cut lost waits for the next message.
        if queue.is_lost_offset(offset) {
            return Ok(ReadResult::empty(GetStatus::OffsetOverflowOne, offset, min, max));
        } else if max == 0 {
            return Ok(ReadResult::empty(GetStatus::NoMessageInQueue, 0, min, max));
        } else if offset < min {
            return Ok(ReadResult::empty(GetStatus::OffsetTooSmall, min, min, max));
        } else if offset >= max {
            // The consumer learns the queue's end, so no lower offset may be reassigned after a power cut.
            self.before_expose(queue, max, queue.log_end())?;
            return Ok(if offset == max || self.is_in_power_cut_gap(queue, offset) {
                ReadResult::empty(GetStatus::OffsetOverflowOne, offset, min, max)
            } else {
                ReadResult::empty(GetStatus::OffsetOverflowBadly, max, min, max)
            });
        }
        let read =
            if always_verify { VerifiedRead::new(self) } else { VerifiedRead::for_consumer(self, now) };
        let read = VerifiedQueue::new(self, queue, read);
        let (found, exposed_end) = QueueScan::new(self, limits, request, read).run(min, max)?;
        self.continue_read_ahead(queue, offset..found.next_begin_offset);
        self.before_expose(queue, found.next_begin_offset, exposed_end)?;
        Ok(found)
    }
}

struct QueueScan<'a> {
    limits: &'a ReadLimits,
    request: &'a ReadRequest<'a>,
    read: VerifiedQueue<'a>,
    log_end: u64,
    count_max: usize,
    bytes_max: usize,
    slices: Vec<Bytes>,
    count: usize,
    bytes: usize,
    /// Where in the log the last message of the result ends.
    exposed_end: u64,
    /// The last message that was considered, whether it passed the filters or not.
    last_physical: Option<u64>,
    /// A delayed message was not due, so no later one is delivered, whatever its unit says.
    is_blocked: bool,
    /// The status if nothing is found.
    status: GetStatus,
}

impl<'a> QueueScan<'a> {
    fn new(
        state: &StoreState,
        limits: &'a ReadLimits,
        request: &'a ReadRequest<'a>,
        read: VerifiedQueue<'a>,
    ) -> Self {
        Self {
            limits,
            request,
            read,
            log_end: state.applied(),
            count_max: request.count_max.clamp(1, limits.count_max),
            bytes_max: request.bytes_max.unwrap_or(usize::MAX),
            slices: Vec::new(),
            count: 0,
            bytes: 0,
            exposed_end: 0,
            last_physical: None,
            is_blocked: false,
            status: GetStatus::NoMatchedMessage,
        }
    }

    /// Returns the result, and where in the log its last message ends.
    fn run(mut self, min: u64, max: u64) -> Result<(ReadResult, u64), StoreError> {
        let queue = self.read.queue;
        let scan_max = (self.limits.scan_bytes / UNIT_BYTES as usize)
            .max(self.request.count_max.min(self.limits.count_max));
        let mut at = self.request.queue_offset;
        let mut end = max.min(at.saturating_add(scan_max as u64));
        let has_filter = self.request.tags.is_some() || self.request.properties.is_some();
        let mut units = Vec::new();
        'scan: while at < end && self.count < self.count_max {
            units.clear();
            // With a filter, read up to the end of a filter bitmap word. Otherwise read one unit per requested message.
            let batch_len = if has_filter {
                BITMAP_WORD_MESSAGES - at % BITMAP_WORD_MESSAGES
            } else {
                (self.count_max - self.count) as u64
            };
            let filter_key =
                self.request.properties.map(|filter| (filter, queue.filter_bitmaps().generation()));
            self.read.units(at, (end - at).min(batch_len) as usize, &mut units)?;
            if units.is_empty() {
                // A file is too short, unless retention has removed it meanwhile.
                if self.count == 0 && (queue.min_offset()..queue.first_in_memory_offset()).contains(&at) {
                    return Err(queue.mark_corrupt());
                }
                self.status = GetStatus::OffsetFoundNull;
                break;
            }
            let matched = filter_key.and_then(|(filter, generation)| {
                evaluate_filter(filter, generation, &mut self.read, at, &units)
            });
            for (nth, unit) in units.iter().enumerate() {
                if self.is_full(unit) {
                    break 'scan;
                }
                if unit.is_hole() {
                    // Offsets without messages are skipped at once, however many there are.
                    self.status = GetStatus::MessageWasRemoving;
                    at = queue.skip_hole(at)?.min(max);
                    end = max.min(at.saturating_add(scan_max as u64));
                    continue 'scan;
                }
                match self.visit(at, &units[nth..], matched.map(|matched| matched >> nth & 1 == 1)) {
                    Ok(next) if next == at + 1 => at = next,
                    Ok(next) => {
                        at = next.min(max);
                        continue 'scan;
                    }
                    Err(_) if self.count > 0 => break 'scan,
                    Err(error) => return Err(error),
                }
            }
        }
        debug_assert!(
            (self.request.queue_offset..=max).contains(&at),
            "a read moves the consumer neither backwards nor past the queue's end"
        );
        // The backlog, in log bytes after the last scanned message.
        let left = self.last_physical.map_or(0, |last| self.log_end.saturating_sub(last));
        let found = ReadResult {
            status: if self.count > 0 { GetStatus::Found } else { self.status },
            next_begin_offset: at,
            min_offset: min,
            max_offset: max,
            slices: self.slices,
            count: self.count,
            bytes: self.bytes,
            suggests_slave: left > self.limits.in_memory_bytes,
        };
        Ok((found, self.exposed_end))
    }

    /// Whether adding this message would exceed a limit. The first message always fits.
    fn is_full(&self, unit: &ConsumeQueueUnit) -> bool {
        if self.count == 0 {
            return false;
        }
        let bytes = self.bytes + unit.bytes as usize;
        let (bytes_max, count_max) = if self.is_in_memory(unit.physical_offset) {
            (self.limits.memory_bytes_max, self.limits.memory_count_max)
        } else {
            (self.limits.disk_bytes_max, self.limits.disk_count_max)
        };
        self.count >= self.count_max.min(count_max) || bytes > self.bytes_max.min(bytes_max)
    }

    /// Whether a message is so new that it is still in memory, by RocketMQ's rule.
    fn is_in_memory(&self, physical_offset: u64) -> bool {
        self.log_end.saturating_sub(physical_offset) <= self.limits.in_memory_bytes
    }

    /// Adds the message at `offset` if it passes the filters, and returns the next offset. `has_matched` is the
    /// property filter's result, if known.
    fn visit(
        &mut self,
        offset: u64,
        units: &[ConsumeQueueUnit],
        has_matched: Option<bool>,
    ) -> Result<u64, StoreError> {
        let unit = &units[0];
        if unit.is_unwritten() {
            return Err(self.read.queue.mark_corrupt());
        }
        self.last_physical = Some(unit.physical_offset);
        let has_tag = self.request.tags.is_none_or(|is_match| is_match(unit.tags_code));
        let is_filtered_out = !has_tag && (self.is_blocked || self.read.is_tags_code_verified(offset, units));
        // In a delay level's queue the tags code is the due time, and the tags filter selects what is due.
        self.is_blocked |= !has_tag && self.read.queue.is_delay_level_queue();
        if is_filtered_out || has_matched == Some(false) {
            return Ok(offset + 1);
        }
        let message = match self.read.message(offset, units)? {
            QueueSlot::Message(message) => message,
            QueueSlot::Missing { next } => {
                self.status = GetStatus::MessageWasRemoving;
                return Ok(next);
            }
        };
        let has_tag = has_tag || self.matches_tag(&message);
        let filter = self.request.properties.filter(|_| has_matched.is_none());
        if has_tag && filter.is_none_or(|filter| filter.matches(properties_of(&message).unwrap_or_default()))
        {
            (self.count, self.bytes, self.exposed_end) =
                (self.count + 1, self.bytes + message.len(), unit.end());
            self.read.read.append(&mut self.slices, message);
        }
        Ok(offset + 1)
    }

    /// Whether the record's own tags match, whatever its unit says.
    fn matches_tag(&self, message: &[u8]) -> bool {
        let tags = self.request.tags.filter(|_| !self.read.queue.is_delay_level_queue());
        tags.zip(StoredRecord::parse(message)).is_some_and(|(is_match, record)| is_match(record.tags_code()))
    }
}
