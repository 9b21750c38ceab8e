//! Writes to the commit log: it takes all waiting requests, gives each message its physical offset and its queue offset, and
//! writes everything with one call per segment.
//!
//! Always true: one thread at a time writes the log and assigns offsets, either the append thread or a thread that appends its
//! own puts (docs/adr/0011). A put that is refused leaves nothing behind, neither bytes that a recovery could find nor a hole in
//! a queue's offsets.

mod raw;
mod sends;

use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::BytesMut;
use disk::{DiskError, GroupFlush};
use protocol::message::{FILLER_BYTES_MIN, encode_filler, patch_record};
use runtime::{Next, Work};
use smallvec::SmallVec;

use self::raw::RawRun;
use super::append_queue::{AppendQueue, AppendRequest, Taken};
use super::group_commit::{AppendedBatch, AppendedPut, Completion, QueuedUnit};
use super::light_records::{add_all_light, stamp_light};
use super::put::{Put, PutResult, PutStatus, Requester};
use super::record::{IndexedProperties, Record, fill_checksum};
use super::store_times::next_store_time;
use super::waiting_sends::WaitingSends;
use crate::config::FlushDiskType;
use crate::consume_queue::ConsumeQueueUnit;
use crate::error::StoreError;
use crate::index::Entry;
use crate::light::LightBatch;
use crate::state::{LogEnd, StoreState};

/// The used percentage of a disk that has refused to take bytes.
const USED_PERCENT_FULL: u8 = 100;
/// A slave acknowledges at least this many bytes before it takes more.
const RAW_RUN_BYTES: u64 = 1 << 20;

/// How many times a thread with other work takes requests before it leaves them to the append thread.
const ROUNDS_MAX: usize = 4;

/// The append thread: it appends the requests that no other thread takes.
pub(crate) struct AppendWork(pub(crate) Arc<AppendQueue<CommitLogAppender>>);

impl Work for AppendWork {
    fn step(&mut self, _now: Instant) -> Next {
        match self.0.take_or_sleep() {
            Some(taken) => {
                append_rounds(&self.0, taken, usize::MAX);
                Next::Now
            }
            None => Next::Woken,
        }
    }
}

/// Refuses new requests, and appends the rest on the calling thread.
pub(crate) fn close(queue: &AppendQueue<CommitLogAppender>) {
    let mut taken = queue.close();
    taken.appender.is_closing = true;
    append_rounds(queue, taken, usize::MAX);
}

/// Appends the waiting requests on the calling thread, unless another thread appends: that one looks again before it stops.
pub(crate) fn append_here(queue: &AppendQueue<CommitLogAppender>) {
    if let Some(taken) = queue.try_take() {
        append_rounds(queue, taken, ROUNDS_MAX);
    }
}

fn append_rounds<'a>(
    queue: &'a AppendQueue<CommitLogAppender>,
    mut taken: Taken<'a, CommitLogAppender>,
    rounds_max: usize,
) {
    for round in 1.. {
        taken.appender.append(&mut taken.requests);
        match queue.give_back(taken, round < rounds_max) {
            Some(more) => taken = more,
            None => return,
        }
    }
}

/// The writer of the commit log.
pub(crate) struct CommitLogAppender {
    state: Arc<StoreState>,
    flush: Arc<GroupFlush>,
    /// Where the next byte goes.
    end: LogEnd,
    /// The machine's clock when this round began. It may have been set back since the last message.
    now: i64,
    /// When this round began.
    began: Instant,
    waiting: WaitingSends<Put>,
    /// Whether this is the last round, in which no send waits for room.
    is_closing: bool,
}

/// Puts that have their offsets and are not written yet.
#[derive(Default)]
struct Plan {
    puts: Vec<PlannedPut>,
    units: Vec<QueuedUnit>,
    keys: Vec<Entry>,
    runs: Vec<Run>,
}

/// Bytes for one segment.
struct Run {
    /// The log's end before it.
    begin: LogEnd,
    /// The end of the run's puts in `Plan::puts`; they begin where those of the run before end.
    puts_end: usize,
    /// Fills the rest of the segment when the next record does not fit.
    filler: Option<BytesMut>,
    /// The log's end after it.
    end: LogEnd,
}

struct PlannedPut {
    put: Put,
    requester: Requester,
    began: Instant,
    result: PutResult,
    units: usize,
    keys: usize,
    /// Whether one of its records is in light queues.
    is_light: bool,
    /// The log's end after it.
    end: u64,
}

impl CommitLogAppender {
    pub(crate) fn new(state: Arc<StoreState>, flush: Arc<GroupFlush>, end: LogEnd) -> Self {
        let (began, waiting) = (state.now(), WaitingSends::new());
        Self { state, flush, end, now: end.timestamp, began, waiting, is_closing: false }
    }

    fn append(&mut self, requests: &mut Vec<AppendRequest>) {
        self.began = self.state.now();
        self.state.counters.append_begins(self.began);
        let mut room = self.state.group_commit.window.lock().room(self.began);
        if self.is_closing {
            room.limit = u64::MAX;
        }
        let had_waiting = self.waiting.len() > 0;
        self.now = self.state.hooks.runtime.unix_ms();
        self.end.timestamp = next_store_time(self.end.timestamp, self.now);
        let mut plan = Plan::default();
        let mut raw = RawRun::default();
        for request in requests.drain(..) {
            if self.state.is_failed() {
                request.refuse(StoreError::Failed);
                continue;
            }
            match request {
                AppendRequest::Put { put, requester, began } => {
                    self.write_raw(std::mem::take(&mut raw));
                    self.admit(&mut plan, put, requester, began, room);
                }
                AppendRequest::Resume => {}
                AppendRequest::Raw { position, parts, done } => {
                    self.write(std::mem::take(&mut plan));
                    self.gather_raw(&mut raw, position, parts, done);
                    if raw.bytes >= RAW_RUN_BYTES {
                        self.write_raw(std::mem::take(&mut raw));
                    }
                }
            }
        }
        if self.state.is_failed() {
            self.refuse_waiting(&StoreError::Failed);
        }
        let has_refused = self.admit_waiting(&mut plan, room);
        self.write(plan);
        self.write_raw(raw);
        if had_waiting || has_refused || self.waiting.len() > 0 {
            self.state.move_window(|window| {
                window.note_waiting(self.waiting.len(), has_refused.then_some(self.began))
            });
        }
        self.state.counters.append_ended();
    }

    /// Gives a put its offsets in the log and in its queue, or refuses it.
    fn place(&mut self, plan: &mut Plan, put: Put, requester: Requester, began: Instant) {
        let (units, keys) = (plan.units.len(), plan.keys.len());
        match self.try_place(plan, put, requester, began) {
            Ok(()) => {}
            Err((put, error)) => {
                plan.units.truncate(units);
                plan.keys.truncate(keys);
                self.state.counters.refused();
                put.done.done(Err(error));
            }
        }
    }

    fn try_place(
        &mut self,
        plan: &mut Plan,
        mut put: Put,
        requester: Requester,
        began: Instant,
    ) -> Result<(), (Put, StoreError)> {
        if put.queue.is_deleted() {
            let topic = put.queue.topic().to_string();
            let error = StoreError::QueueDeleted { topic, queue_id: put.queue.queue_id() };
            return Err((put, error));
        }
        let (units_before, keys_before) = (plan.units.len(), plan.keys.len());
        let starts = match self.take_apart(plan, &put) {
            Ok(starts) => starts,
            Err(error) => return Err((put, error)),
        };
        let bytes = put.records.len() as u64;
        let segment_bytes = self.state.segments.segment_bytes();
        if bytes + FILLER_BYTES_MIN as u64 > segment_bytes {
            let error = StoreError::TooLarge { bytes: put.records.len(), segment_bytes };
            return Err((put, error));
        }
        let left = segment_bytes - self.end.position % segment_bytes;
        if bytes + FILLER_BYTES_MIN as u64 > left {
            self.close_segment(plan, left);
        } else if plan.runs.is_empty() {
            self.open_run(plan);
        }
        let base = self.end.position;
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
            patch_record(record, queue_offset, position, self.end.timestamp);
            is_light |= stamp_light(&self.state, record, position);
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
        let end = self.end.position;
        plan.puts.push(PlannedPut { put, requester, began, result, units, keys, is_light, end });
        let run = plan.runs.last_mut().expect("a run is open");
        run.puts_end = plan.puts.len();
        run.end = self.end;
        Ok(())
    }

    /// Finds the records of a put. Their units and keys count offsets from the put's first byte.
    fn take_apart(&self, plan: &mut Plan, put: &Put) -> Result<SmallVec<u32, 1>, StoreError> {
        let mut starts = SmallVec::new();
        let mut at = 0;
        let queue = &put.queue;
        while at < put.records.len() || starts.is_empty() {
            let record = Record::parse(&put.records[at..]).filter(|record| {
                record.queue_id == queue.queue_id() && record.topic == queue.topic().as_bytes()
            });
            let Some(record) = record else {
                return Err(StoreError::NotRecords { at, bytes: put.records.len() });
            };
            if record.has_hole() {
                // A recovery would take the record for a torn one, and cut it off with everything behind it.
                return Err(StoreError::PropertiesHole { at, bytes: put.records.len() });
            }
            let properties = IndexedProperties::of(record.properties);
            if self.state.index.is_some() && record.is_indexed() {
                properties.each_key(queue.topic_hash(), |hash| {
                    plan.keys.push(Entry { hash, physical_offset: at as u64 });
                });
            }
            if record.is_queued() {
                // The delay counts from now, because the same clock decides when it is over.
                let tags_code =
                    properties.tags_code(queue.is_schedule(), self.now, &self.state.config.delay_levels);
                let unit = ConsumeQueueUnit {
                    physical_offset: at as u64,
                    bytes: record.bytes.len() as u32,
                    tags_code,
                };
                plan.units.push(QueuedUnit { offset: 0, unit, committed_half: record.committed_half() });
            }
            starts.push(at as u32);
            at += record.bytes.len();
        }
        Ok(starts)
    }

    fn open_run(&self, plan: &mut Plan) {
        let puts_end = plan.puts.len();
        plan.runs.push(Run { begin: self.end, puts_end, filler: None, end: self.end });
    }

    /// Fills the rest of the segment, so that the next record begins the next one.
    fn close_segment(&mut self, plan: &mut Plan, left: u64) {
        if plan.runs.is_empty() {
            self.open_run(plan);
        }
        let mut filler = BytesMut::with_capacity(FILLER_BYTES_MIN);
        encode_filler(left as u32, &mut filler);
        self.end.position += left;
        let run = plan.runs.last_mut().expect("a run is open");
        run.filler = Some(filler);
        run.end = self.end;
        self.open_run(plan);
    }

    /// Writes the planned puts and queues them for group commit.
    fn write(&mut self, mut plan: Plan) {
        if plan.runs.is_empty() {
            return;
        }
        let mut written = None;
        let mut failed = None;
        let mut puts_begin = 0;
        for run in &plan.runs {
            match self.write_run(run, &plan.puts[puts_begin..run.puts_end]) {
                Ok(()) => {
                    puts_begin = run.puts_end;
                    written = Some(run.end);
                }
                Err(error) => {
                    failed = Some((run.begin, error));
                    break;
                }
            }
        }
        if let Some((end, error)) = failed {
            self.end = end;
            self.take_back(&mut plan, puts_begin, error);
        }
        if let Some(end) = written {
            self.hand_on(plan, end);
        }
    }

    fn write_run(&self, run: &Run, puts: &[PlannedPut]) -> Result<(), DiskError> {
        let mut slices: Vec<IoSlice<'_>> = Vec::with_capacity(puts.len() + 1);
        slices.extend(puts.iter().map(|planned| IoSlice::new(&planned.put.records)));
        slices.extend(run.filler.as_deref().map(IoSlice::new));
        if slices.is_empty() { Ok(()) } else { self.state.segments.write_at(run.begin.position, &slices) }
    }

    /// Undoes the placing of all puts from `begin` on, whose bytes could not be written, and refuses them.
    fn take_back(&mut self, plan: &mut Plan, begin: usize, error: DiskError) {
        let refused: Vec<_> = plan.puts.drain(begin..).collect();
        let units: usize = refused.iter().map(|planned| planned.units).sum();
        let keys: usize = refused.iter().map(|planned| planned.keys).sum();
        let (units_kept, keys_kept) = (plan.units.len() - units, plan.keys.len() - keys);
        for (planned, queued) in refused.iter().zip(firsts(&refused, &plan.units[units_kept..])).rev() {
            if let Some(queued) = queued {
                planned.put.queue.set_next_offset(queued.offset);
            }
        }
        plan.units.truncate(units_kept);
        plan.keys.truncate(keys_kept);
        let error = self.clear_up(error);
        for planned in refused {
            self.state.counters.refused();
            planned.put.done.done(Err(error.clone()));
        }
    }

    /// Makes sure that a recovery finds nothing of a write that failed. Returns the error for the producers.
    fn clear_up(&mut self, error: DiskError) -> StoreError {
        let is_full = error.is_full();
        let cleared = if is_full { self.state.segments.truncate(self.end.position) } else { Err(error) };
        match cleared {
            Ok(()) => {
                tracing::error!(position = self.end.position, "the disk is full, messages are refused");
                self.state.disk_full.store(USED_PERCENT_FULL, Ordering::Release);
                StoreError::DiskFull { used_percent: USED_PERCENT_FULL }
            }
            Err(error) => {
                self.state.fail(&StoreError::from(error));
                StoreError::Failed
            }
        }
    }

    /// Queues what was written for group commit.
    fn hand_on(&mut self, plan: Plan, end: LogEnd) {
        let messages: usize = plan.puts.iter().map(|planned| planned.result.physical_offsets.len()).sum();
        self.state.counters.stored(messages as u64, end.position - self.state.written());
        let is_async = self.state.config.flush == FlushDiskType::Async;
        let now = self.state.now();
        let mut puts = Vec::with_capacity(plan.puts.len());
        let mut light = LightBatch::default();
        for PlannedPut { put, requester, began, result, units, is_light, end, .. } in plan.puts {
            if is_light {
                add_all_light(&mut light, &put.records);
            }
            let completion = Completion { done: put.done, result, requester, began };
            // A producer that does not want to wait is answered before the message is on the disk.
            let completion = if put.wait || is_async {
                Some(completion)
            } else {
                self.state.answer(completion, PutStatus::Ok, now);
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
        self.state.group_commit.window.lock().wrote(position, self.began);
        self.state.group_commit.push(batch);
        self.state.written.store(position, Ordering::Release);
        if self.state.is_failed() {
            // The flush failed meanwhile, and no other thread answers this batch.
            return self.state.group_commit.fail();
        }
        if is_async {
            self.flush.mark(position);
            self.state.notify_readable();
            self.state.advance();
        } else {
            self.flush.request(position);
        }
    }
}

/// The first unit of each put, where it has one.
fn firsts<'a>(puts: &[PlannedPut], units: &'a [QueuedUnit]) -> Vec<Option<&'a QueuedUnit>> {
    let mut left = units;
    puts.iter()
        .map(|planned| {
            let (own, rest) = left.split_at(planned.units);
            left = rest;
            own.first()
        })
        .collect()
}
