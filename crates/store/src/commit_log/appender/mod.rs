//! The commit log's writer: takes all queued requests, assigns physical and queue offsets, and writes with one call per
//! segment. A [`Put`] holds the records for one queue, and a *unit* is a record's entry in its consume queue.
//!
//! Invariant: one thread at a time writes and assigns offsets, either the append thread or a thread that appends its
//! own puts (docs/design/replication.md#master-and-slave). A rejected put leaves neither bytes that recovery could find
//! nor a hole in a queue's offsets.

mod admission;
mod raw;

use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::BytesMut;
use disk::{DiskError, GroupFlush};
use protocol::message::{FILLER_BYTES_MIN, encode_filler, set_offsets_and_store_time};
use runtime::{NextStep, Work};
use smallvec::SmallVec;

use self::raw::RawBuffer;
use super::append_queue::{AppendGuard, AppendQueue, AppendRequest};
use super::light_records::{add_light_events_of_records, assign_light_offsets};
use super::pending_sends::PendingSends;
use super::put::{Put, PutResult, PutSource, PutStatus};
use super::record::{IndexedProperties, StoredRecord, fill_checksum};
use super::store_times::next_store_time;
use crate::config::FlushDiskType;
use crate::consume_queue::ConsumeQueueUnit;
use crate::error::StoreError;
use crate::index::IndexEntry;
use crate::light::LightBatch;
use crate::state::group_commit::{AppendedBatch, AppendedPut, Completion, QueuedUnit};
use crate::state::{LogEnd, StoreState};

/// Disk usage reported after a write failed for lack of space.
const USED_PERCENT_FULL: u8 = 100;
/// A slave writes buffered bytes once it has this many.
const RAW_BUFFER_BYTES: u64 = 1 << 20;

/// How many batches of requests an inline caller appends before it leaves the rest to the append thread.
const ROUNDS_MAX: usize = 4;

/// The append thread: it appends the requests that no other thread takes.
pub(crate) struct AppendWork(pub(crate) Arc<AppendQueue<CommitLogAppender>>);

impl Work for AppendWork {
    fn step(&mut self, _now: Instant) -> NextStep {
        match self.0.take_or_sleep() {
            Some(guard) => {
                append_rounds(&self.0, guard, usize::MAX);
                NextStep::Now
            }
            None => NextStep::OnWake,
        }
    }
}

/// Rejects new requests, and appends the queued ones on the calling thread.
pub(crate) fn close(queue: &AppendQueue<CommitLogAppender>) {
    let mut guard = queue.close();
    guard.appender.is_closing = true;
    append_rounds(queue, guard, usize::MAX);
}

/// Appends the queued requests on the calling thread, unless another thread is appending and will pick them up.
pub(crate) fn append_inline(queue: &AppendQueue<CommitLogAppender>) {
    if let Some(guard) = queue.try_take() {
        append_rounds(queue, guard, ROUNDS_MAX);
    }
}

fn append_rounds<'a>(
    queue: &'a AppendQueue<CommitLogAppender>,
    mut guard: AppendGuard<'a, CommitLogAppender>,
    rounds_max: usize,
) {
    for round in 1.. {
        guard.appender.append(&mut guard.requests);
        match queue.release(guard, round < rounds_max) {
            Some(more) => guard = more,
            None => return,
        }
    }
}

pub(crate) struct CommitLogAppender {
    state: Arc<StoreState>,
    flush: Arc<GroupFlush>,
    /// Where the next byte goes.
    end: LogEnd,
    /// Unix time in ms at the start of this round (one batch of requests). It may be earlier than the last store time.
    now: i64,
    started_at: Instant,
    /// Sends that flow control holds back.
    pending: PendingSends<Put>,
    /// Whether this is the last round, which ignores flow control.
    is_closing: bool,
}

/// Puts that have their offsets and are not written yet.
#[derive(Default)]
struct AppendPlan {
    puts: Vec<PlannedPut>,
    units: Vec<QueuedUnit>,
    keys: Vec<IndexEntry>,
    writes: Vec<SegmentWrite>,
}

/// Bytes for one segment.
struct SegmentWrite {
    /// The log's end before this write.
    start: LogEnd,
    /// End of this write's puts in `AppendPlan::puts`. They start where the previous write's puts end.
    puts_end: usize,
    /// Fills the rest of the segment when the next record does not fit.
    filler: Option<BytesMut>,
    /// The log's end after this write.
    end: LogEnd,
}

struct PlannedPut {
    put: Put,
    source: PutSource,
    started_at: Instant,
    result: PutResult,
    /// How many of the plan's units and index keys belong to this put.
    units: usize,
    keys: usize,
    /// Whether one of its records is also in a light queue (RocketMQ's LMQ).
    is_light: bool,
    /// The log's end after this put.
    end: u64,
}

impl CommitLogAppender {
    pub(crate) fn new(state: Arc<StoreState>, flush: Arc<GroupFlush>, end: LogEnd) -> Self {
        let (started_at, pending) = (state.now(), PendingSends::new());
        Self { state, flush, end, now: end.timestamp, started_at, pending, is_closing: false }
    }

    fn append(&mut self, requests: &mut Vec<AppendRequest>) {
        self.started_at = self.state.now();
        self.state.counters.record_append_start(self.started_at);
        let mut capacity = self.state.group_commit.window.lock().capacity(self.started_at);
        // No later round will admit the pending sends.
        if self.is_closing {
            capacity.limit = u64::MAX;
        }
        let had_pending = self.pending.len() > 0;
        self.now = self.state.hooks.runtime.unix_ms();
        self.end.timestamp = next_store_time(self.end.timestamp, self.now);
        let mut plan = AppendPlan::default();
        let mut raw = RawBuffer::default();
        for request in requests.drain(..) {
            if self.state.is_failed() {
                request.reject(StoreError::Failed);
                continue;
            }
            // Puts and a master's ("raw") bytes both extend `self.end`, so write one kind before buffering the other.
            match request {
                AppendRequest::Put { put, source, started_at } => {
                    self.write_raw(std::mem::take(&mut raw));
                    self.admit(&mut plan, put, source, started_at, capacity);
                }
                AppendRequest::Resume => {}
                AppendRequest::Raw { position, parts, done } => {
                    self.write(std::mem::take(&mut plan));
                    self.buffer_raw(&mut raw, position, parts, done);
                    if raw.bytes >= RAW_BUFFER_BYTES {
                        self.write_raw(std::mem::take(&mut raw));
                    }
                }
            }
        }
        if self.state.is_failed() {
            self.reject_pending(&StoreError::Failed);
        }
        let has_rejected = self.admit_pending(&mut plan, capacity);
        self.write(plan);
        self.write_raw(raw);
        if had_pending || has_rejected || self.pending.len() > 0 {
            self.state.update_window(|window| {
                window.set_pending(self.pending.len(), has_rejected.then_some(self.started_at))
            });
        }
        self.state.counters.record_append_end();
    }

    /// Assigns a put its physical and queue offsets, or rejects it.
    fn assign_offsets(&mut self, plan: &mut AppendPlan, put: Put, source: PutSource, started_at: Instant) {
        let (units, keys) = (plan.units.len(), plan.keys.len());
        match self.try_assign_offsets(plan, put, source, started_at) {
            Ok(()) => {}
            Err((put, error)) => {
                plan.units.truncate(units);
                plan.keys.truncate(keys);
                self.state.counters.record_rejected();
                put.done.on_complete(Err(error));
            }
        }
    }

    fn try_assign_offsets(
        &mut self,
        plan: &mut AppendPlan,
        mut put: Put,
        source: PutSource,
        started_at: Instant,
    ) -> Result<(), (Put, StoreError)> {
        if put.queue.is_deleted() {
            let topic = put.queue.topic().to_string();
            let error = StoreError::QueueDeleted { topic, queue_id: put.queue.queue_id() };
            return Err((put, error));
        }
        let (units_before, keys_before) = (plan.units.len(), plan.keys.len());
        let starts = match self.parse_records(plan, &put) {
            Ok(starts) => starts,
            Err(error) => return Err((put, error)),
        };
        let bytes = put.records.len() as u64;
        let segment_bytes = self.state.segments.segment_bytes();
        if bytes + FILLER_BYTES_MIN as u64 > segment_bytes {
            let error = StoreError::TooLarge { bytes: put.records.len(), segment_bytes };
            return Err((put, error));
        }
        // A put never spans segments, and must leave space for the filler that ends one.
        let left = segment_bytes - self.end.position % segment_bytes;
        if bytes + FILLER_BYTES_MIN as u64 > left {
            self.close_segment(plan, left);
        } else if plan.writes.is_empty() {
            self.start_write(plan);
        }
        let base = self.end.position;
        debug_assert!(
            base % segment_bytes + bytes + FILLER_BYTES_MIN as u64 <= segment_bytes,
            "a put and a filler fit into the rest of the segment"
        );
        let first = put.queue.next_offset();
        let mut next = first;
        for queued in &mut plan.units[units_before..] {
            queued.unit.physical_offset += base;
        }
        for key in &mut plan.keys[keys_before..] {
            key.physical_offset += base;
        }
        let mut own_units = plan.units[units_before..].iter_mut().peekable();
        let mut physical_offsets = SmallVec::with_capacity(starts.len());
        let mut is_light = false;
        for (nth, &start) in starts.iter().enumerate() {
            let position = base + u64::from(start);
            // Half and rolled back messages are in no queue, and their offset there is 0.
            let mut queue_offset = 0;
            if let Some(queued) = own_units.next_if(|queued| queued.unit.physical_offset == position) {
                queued.offset = next;
                queue_offset = next;
                next += 1;
            }
            let end = starts.get(nth + 1).map_or(put.records.len(), |end| *end as usize);
            let record = &mut put.records[start as usize..end];
            set_offsets_and_store_time(record, queue_offset, position, self.end.timestamp);
            is_light |= assign_light_offsets(&self.state, record, position);
            // Last, because the checksum covers fields that were just filled in.
            fill_checksum(record, position);
            physical_offsets.push(position);
            self.end.last_record = position;
        }
        put.queue.set_next_offset(next);
        self.end.position += bytes;
        let queue_offset = if next > first { first } else { 0 };
        let result = PutResult {
            status: PutStatus::Ok,
            physical_offsets,
            queue_offset,
            store_timestamp: self.end.timestamp,
        };
        let (units, keys) = (plan.units.len() - units_before, plan.keys.len() - keys_before);
        debug_assert_eq!(next - first, units as u64, "each unit takes exactly one queue offset");
        let end = self.end.position;
        plan.puts.push(PlannedPut { put, source, started_at, result, units, keys, is_light, end });
        let write = plan.writes.last_mut().expect("a segment write was started");
        write.puts_end = plan.puts.len();
        write.end = self.end;
        Ok(())
    }

    /// Parses a put and returns where each record starts. The units and keys added to `plan` have positions relative to
    /// the put's first byte.
    fn parse_records(&self, plan: &mut AppendPlan, put: &Put) -> Result<SmallVec<u32, 1>, StoreError> {
        let mut starts = SmallVec::new();
        let mut at = 0;
        let queue = &put.queue;
        while at < put.records.len() || starts.is_empty() {
            let record = StoredRecord::parse(&put.records[at..]).filter(|record| {
                record.queue_id == queue.queue_id() && record.topic == queue.topic().as_bytes()
            });
            let Some(record) = record else {
                return Err(StoreError::InvalidRecords { at, bytes: put.records.len() });
            };
            if record.has_zero_run() {
                // Recovery would mistake the record for a torn write and truncate the log there.
                return Err(StoreError::ZeroRunInProperties { at, bytes: put.records.len() });
            }
            let properties = IndexedProperties::parse(record.properties);
            if self.state.index.is_some() && record.has_key_index_entries() {
                properties.for_each_key(queue.topic_hash(), |hash| {
                    plan.keys.push(IndexEntry { hash, physical_offset: at as u64 });
                });
            }
            if record.has_consume_queue_entry() {
                // Count a delay from `now`, not from the store time, because the wall clock decides when the message is due.
                let tags_code = properties.tags_code(
                    queue.is_delay_level_queue(),
                    self.now,
                    &self.state.config.delay_levels,
                );
                let unit = ConsumeQueueUnit {
                    physical_offset: at as u64,
                    bytes: record.bytes.len() as u32,
                    tags_code,
                };
                plan.units.push(QueuedUnit {
                    offset: 0,
                    unit,
                    committed_half_offset: record.committed_half_offset(),
                });
            }
            starts.push(at as u32);
            at += record.bytes.len();
        }
        Ok(starts)
    }

    fn start_write(&self, plan: &mut AppendPlan) {
        let puts_end = plan.puts.len();
        plan.writes.push(SegmentWrite { start: self.end, puts_end, filler: None, end: self.end });
    }

    /// Fills the rest of the segment, so that the next record begins the next one.
    fn close_segment(&mut self, plan: &mut AppendPlan, left: u64) {
        if plan.writes.is_empty() {
            self.start_write(plan);
        }
        let mut filler = BytesMut::with_capacity(FILLER_BYTES_MIN);
        encode_filler(left as u32, &mut filler);
        self.end.position += left;
        let write = plan.writes.last_mut().expect("a segment write was started");
        write.filler = Some(filler);
        write.end = self.end;
        self.start_write(plan);
    }

    /// Writes the planned puts and queues them for group commit.
    fn write(&mut self, mut plan: AppendPlan) {
        debug_assert_eq!(
            plan.writes.last().map_or(0, |write| write.puts_end),
            plan.puts.len(),
            "every planned put belongs to a segment write"
        );
        if plan.writes.is_empty() {
            return;
        }
        let mut written = None;
        let mut failed = None;
        let mut puts_start = 0;
        for write in &plan.writes {
            match self.write_segment(write, &plan.puts[puts_start..write.puts_end]) {
                Ok(()) => {
                    puts_start = write.puts_end;
                    written = Some(write.end);
                }
                Err(error) => {
                    failed = Some((write.start, error));
                    break;
                }
            }
        }
        if let Some((end, error)) = failed {
            self.end = end;
            self.roll_back(&mut plan, puts_start, error);
        }
        if let Some(end) = written {
            self.enqueue_for_commit(plan, end);
        }
    }

    fn write_segment(&self, write: &SegmentWrite, puts: &[PlannedPut]) -> Result<(), DiskError> {
        let mut slices: Vec<IoSlice<'_>> = Vec::with_capacity(puts.len() + 1);
        slices.extend(puts.iter().map(|planned| IoSlice::new(&planned.put.records)));
        slices.extend(write.filler.as_deref().map(IoSlice::new));
        if slices.is_empty() { Ok(()) } else { self.state.segments.write_at(write.start.position, &slices) }
    }

    /// Reverts the offsets of the puts from index `start` on, whose write failed, and rejects them.
    fn roll_back(&mut self, plan: &mut AppendPlan, start: usize, error: DiskError) {
        let rejected: Vec<_> = plan.puts.drain(start..).collect();
        let units: usize = rejected.iter().map(|planned| planned.units).sum();
        let keys: usize = rejected.iter().map(|planned| planned.keys).sum();
        let (units_left, keys_left) = (plan.units.len() - units, plan.keys.len() - keys);
        for (planned, queued) in rejected.iter().zip(first_units(&rejected, &plan.units[units_left..])).rev()
        {
            if let Some(queued) = queued {
                planned.put.queue.set_next_offset(queued.offset);
            }
        }
        plan.units.truncate(units_left);
        plan.keys.truncate(keys_left);
        let error = self.discard_failed_write(error);
        for planned in rejected {
            self.state.counters.record_rejected();
            planned.put.done.on_complete(Err(error.clone()));
        }
    }

    /// Truncates a write that hit a full disk, so that recovery cannot find it. Any other error is fatal. Returns the
    /// error for the producers.
    fn discard_failed_write(&mut self, error: DiskError) -> StoreError {
        let is_full = error.is_full();
        let cleared = if is_full { self.state.segments.truncate(self.end.position) } else { Err(error) };
        match cleared {
            Ok(()) => {
                tracing::error!(position = self.end.position, "the disk is full, messages are refused");
                self.state.disk_full_percent.store(USED_PERCENT_FULL, Ordering::Release);
                StoreError::DiskFull { used_percent: USED_PERCENT_FULL }
            }
            Err(error) => {
                self.state.fail(&StoreError::from(error));
                StoreError::Failed
            }
        }
    }

    fn enqueue_for_commit(&mut self, plan: AppendPlan, end: LogEnd) {
        let messages: usize = plan.puts.iter().map(|planned| planned.result.physical_offsets.len()).sum();
        self.state.counters.record_stored(messages as u64, end.position - self.state.written());
        let is_async = self.state.config.flush == FlushDiskType::Async;
        let now = self.state.now();
        let mut puts = Vec::with_capacity(plan.puts.len());
        let mut light = LightBatch::default();
        for PlannedPut { put, source, started_at, result, units, is_light, end, .. } in plan.puts {
            if is_light {
                add_light_events_of_records(&mut light, &put.records);
            }
            let completion = Completion { done: put.done, result, source, started_at };
            // A producer that does not wait is acknowledged before the sync.
            let completion = if put.wait || is_async {
                Some(completion)
            } else {
                self.state.complete(completion, PutStatus::Ok, now);
                None
            };
            puts.push(AppendedPut { queue: put.queue, units, end, wait: put.wait, completion });
        }
        let deadline = now + self.state.config.sync_flush_timeout;
        let batch = AppendedBatch {
            end,
            puts,
            units: plan.units,
            keys: plan.keys,
            light,
            is_raw: false,
            raw: Vec::new(),
            deadline,
        };
        self.publish(batch, is_async);
    }

    fn publish(&self, batch: AppendedBatch, is_async: bool) {
        let position = batch.end.position;
        self.state.group_commit.window.lock().record_write(position, self.started_at);
        // Queue the batch before advancing `written`, so that whoever confirms this position finds it.
        self.state.group_commit.push(batch);
        self.state.written.store(position, Ordering::Release);
        if self.state.is_failed() {
            // The flush failed meanwhile, so no other thread will complete this batch.
            return self.state.group_commit.fail();
        }
        if is_async {
            self.flush.record_written(position);
            self.state.notify_readable_by_slaves();
            self.state.apply_confirmed_batches();
        } else {
            self.flush.request(position);
        }
    }
}

fn first_units<'a>(puts: &[PlannedPut], units: &'a [QueuedUnit]) -> Vec<Option<&'a QueuedUnit>> {
    let mut left = units;
    puts.iter()
        .map(|planned| {
            let (own, rest) = left.split_at(planned.units);
            left = rest;
            own.first()
        })
        .collect()
}
