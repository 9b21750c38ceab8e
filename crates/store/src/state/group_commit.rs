//! Group commit: written batches wait here until they are *confirmed*: synced with SYNC_FLUSH, or just written with
//! ASYNC_FLUSH. Then their messages become visible and their puts (requests to store messages) are acknowledged.
//!
//! Invariant: batches become visible in log order, on one thread at a time. A put is acknowledged only once it is
//! visible and, if it waits for a slave, replicated. The exceptions are timeouts and producers that do not wait.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::commit_log::AppendWindow;
use crate::commit_log::CommitLogAppender;
use crate::commit_log::StoredRecord;
use crate::commit_log::{AppendQueue, AppendRequest, AppendedBy, RawCallback};
use crate::commit_log::{PutCallback, PutResult, PutSource, PutStatus};
use crate::config::FlushDiskType;
use crate::consume_queue::{ConsumeQueue, ConsumeQueueUnit, OffsetSource};
use crate::error::StoreError;
use crate::hooks::Arrival;
use crate::index::{IndexEntry, TimeSpan};
use crate::light::LightBatch;
use crate::state::{LogEnd, StoreState};

/// A consume queue with this many units (entries) in memory is written to its files at once. Maintenance normally does
/// so much earlier.
pub(crate) const IN_MEMORY_UNITS_MAX: usize = 65_536;

/// How long a put other than a producer's send waits for the slave. It succeeds without the slave too, and a client
/// that times out (3 s) would store a duplicate.
const OTHER_PUT_TIMEOUT: Duration = Duration::from_secs(1);

/// A slave without an ack for this long is stalled. It then stops throttling sends, and soon lags too far to be
/// awaited.
const SLAVE_STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether puts wait for a slave (SYNC_MASTER).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicationMode {
    /// Puts do not wait for a slave.
    Off,
    /// Puts wait until the slave acknowledges them or `slaveTimeout` expires.
    Awaited,
    /// No slave is sufficiently in sync, so puts get SLAVE_NOT_AVAILABLE.
    Unavailable,
}

/// Messages that were written with one call.
pub(crate) struct AppendedBatch {
    pub(crate) end: LogEnd,
    pub(crate) puts: Vec<AppendedPut>,
    /// The units of all puts, in order.
    pub(crate) units: Vec<QueuedUnit>,
    /// The index entries of all puts.
    pub(crate) keys: Vec<IndexEntry>,
    /// The puts' events for light queues (RocketMQ's LMQ).
    pub(crate) light: LightBatch,
    /// On a slave: the batch is the master's bytes, so its messages are found by scanning the log.
    pub(crate) is_raw: bool,
    /// The callbacks that wait for a master's bytes to be confirmed.
    pub(crate) raw: Vec<RawCallback>,
    /// When the batch's puts time out with FLUSH_DISK_TIMEOUT.
    pub(crate) deadline: Instant,
}

pub(crate) struct AppendedPut {
    pub(crate) queue: Arc<ConsumeQueue>,
    /// How many of the batch's units are its own.
    pub(crate) units: usize,
    /// The log's end after this put.
    pub(crate) end: u64,
    /// Whether it waits for the slave.
    pub(crate) wait: bool,
    /// `None` if the put was already acknowledged or has timed out.
    pub(crate) completion: Option<Completion>,
}

/// A unit and its queue offset.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueuedUnit {
    pub(crate) offset: u64,
    pub(crate) unit: ConsumeQueueUnit,
    /// The position of the half message that this message commits.
    pub(crate) committed_half_offset: Option<u64>,
}

/// A put that is not acknowledged yet.
pub(crate) struct Completion {
    pub(crate) done: PutCallback,
    pub(crate) result: PutResult,
    pub(crate) source: PutSource,
    pub(crate) started_at: Instant,
}

/// A visible put that waits for the slave.
struct UnreplicatedPut {
    end: u64,
    deadline: Instant,
    completion: Completion,
}

/// The batches that wait for the flush, and the puts that wait for the slave.
pub(crate) struct GroupCommit {
    pending: Mutex<VecDeque<AppendedBatch>>,
    /// Where the visible log ends. Locked by the thread that makes messages visible.
    pub(crate) applying: Mutex<LogEnd>,
    replication: Mutex<ReplicationState>,
    /// Flow control. Locked after `applying`, and before `replication`.
    pub(crate) window: Mutex<AppendWindow>,
    /// The appender's queue, for resuming sends that wait for window capacity.
    pub(crate) queue: OnceLock<Weak<AppendQueue<CommitLogAppender>>>,
}

struct ReplicationState {
    mode: ReplicationMode,
    replicated: u64,
    puts: VecDeque<UnreplicatedPut>,
    /// Since when a put has waited without the slave making progress.
    unacked_since: Option<Instant>,
}

impl ReplicationState {
    /// The position of the oldest put that waits for the slave, unless the slave is stalled.
    fn oldest_unreplicated(&self, now: Instant) -> Option<u64> {
        let is_stalled = self.unacked_since.is_some_and(|since| now >= since + SLAVE_STALL_TIMEOUT);
        self.puts.front().filter(|_| !is_stalled)?.completion.result.physical_offsets.first().copied()
    }
}

impl std::fmt::Debug for GroupCommit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("GroupCommit")
    }
}

impl GroupCommit {
    pub(crate) fn new(end: LogEnd) -> Self {
        let replication = ReplicationState {
            mode: ReplicationMode::Off,
            replicated: 0,
            puts: VecDeque::new(),
            unacked_since: None,
        };
        Self {
            pending: Mutex::default(),
            applying: Mutex::new(end),
            replication: Mutex::new(replication),
            window: Mutex::new(AppendWindow::new(end.position)),
            queue: OnceLock::new(),
        }
    }

    pub(crate) fn push(&self, batch: AppendedBatch) {
        self.pending.lock().push_back(batch);
    }

    /// Where the visible log ends, whole batches only.
    pub(crate) fn end(&self) -> LogEnd {
        *self.applying.lock()
    }

    /// The status of a visible put that ends at this position and waits for the slave.
    pub(crate) fn replication_status_at(&self, end: u64) -> PutStatus {
        let replication = self.replication.lock();
        match replication.mode {
            ReplicationMode::Awaited if replication.replicated < end => PutStatus::FlushSlaveTimeout,
            ReplicationMode::Unavailable => PutStatus::SlaveNotAvailable,
            ReplicationMode::Awaited | ReplicationMode::Off => PutStatus::Ok,
        }
    }

    pub(crate) fn restart_at(&self, end: LogEnd) {
        *self.applying.lock() = end;
        *self.window.lock() = AppendWindow::new(end.position);
    }

    /// How many sends wait for window capacity.
    pub(crate) fn pending_sends(&self) -> usize {
        self.window.lock().pending()
    }

    /// Makes the appender recheck the pending sends. Failure is harmless: a full or closed queue is followed by an
    /// append anyway.
    fn resume_appends(&self) {
        if let Some(queue) = self.queue.get().and_then(Weak::upgrade) {
            let _ = queue.push(AppendRequest::Resume, AppendedBy::AppendThread);
        }
    }

    /// Fails everything that waits, after a disk failure.
    pub(crate) fn fail(&self) {
        let batches: Vec<_> = self.pending.lock().drain(..).collect();
        for batch in batches {
            for done in batch.raw {
                done(Err(StoreError::Failed));
            }
            for completion in batch.puts.into_iter().filter_map(|put| put.completion) {
                completion.done.on_complete(Err(StoreError::Failed));
            }
        }
        let puts: Vec<_> = self.replication.lock().puts.drain(..).collect();
        for put in puts {
            put.completion.done.on_complete(Err(StoreError::Failed));
        }
    }
}

impl StoreState {
    /// Runs `action` with the end of the visible log. No message becomes visible meanwhile.
    pub(crate) fn with_log_end<T>(&self, action: impl FnOnce(LogEnd) -> T) -> T {
        let end = self.group_commit.applying.lock();
        action(*end)
    }

    /// Makes them visible in order, and acknowledges their puts.
    pub(crate) fn apply_confirmed_batches(&self) {
        let mut end = self.group_commit.applying.lock();
        let mut is_unchanged = true;
        loop {
            let confirmed = self.confirmed();
            let batch = {
                let mut pending = self.group_commit.pending.lock();
                if pending.front().is_none_or(|batch| batch.end.position > confirmed) {
                    break;
                }
                pending.pop_front()
            };
            let Some(mut batch) = batch else { break };
            for done in batch.raw.drain(..) {
                // Acknowledge to the master before dispatch: it only needs the bytes to be stored.
                done(Ok(batch.end.position));
            }
            let result = self.make_visible(&mut end, &mut batch);
            if let Err(error) = result {
                drop(end);
                // Requeue the batch, so that `fail` completes it.
                self.group_commit.pending.lock().push_front(batch);
                return self.fail(&error);
            }
            self.complete_batch(batch);
            is_unchanged = false;
        }
        if !is_unchanged {
            self.update_window(|window| window.record_flush(end.position));
            self.hooks.listener.on_batch_end();
        }
    }

    pub(crate) fn on_sync_start(&self, position: u64) {
        self.update_window(|window| window.record_sync_start(position));
    }

    /// Applies `change`, updates the confirmed position, and resumes pending sends if the window has capacity.
    pub(crate) fn update_window(&self, change: impl FnOnce(&mut AppendWindow)) {
        let now = self.now();
        let mut window = self.group_commit.window.lock();
        change(&mut window);
        window.confirm(self.group_commit.replication.lock().oldest_unreplicated(now), now);
        let can_admit = window.can_admit(now);
        drop(window);
        if can_admit {
            self.group_commit.resume_appends();
        }
    }

    /// Completes puts that no longer wait for the slave.
    fn release(&self, released: Vec<UnreplicatedPut>, status: PutStatus, now: Instant) {
        if !released.is_empty() {
            released.into_iter().for_each(|put| self.complete(put.completion, status, now));
            self.update_window(|_| {});
        }
    }

    fn make_visible(&self, end: &mut LogEnd, batch: &mut AppendedBatch) -> Result<(), StoreError> {
        if batch.is_raw {
            return self.apply_raw(end, batch.end.position);
        }
        let mut units = batch.units.as_slice();
        for put in &batch.puts {
            let (own, rest) = units.split_at(put.units);
            units = rest;
            // A queue that was deleted meanwhile has no readers.
            if !put.queue.is_deleted() {
                self.extend_queue(&put.queue, own)?;
            }
        }
        debug_assert!(units.is_empty(), "every unit of a batch belongs to one of its puts");
        if let Some(index) = &self.index {
            index.extend(&batch.keys, TimeSpan::at(batch.end.timestamp), batch.end.last_record);
        }
        self.light.extend(&mut batch.light)?;
        *end = self.advance_log_end(end, &batch.end);
        self.set_applied(end.position);
        let mut units = batch.units.as_slice();
        for put in &batch.puts {
            let (own, rest) = units.split_at(put.units);
            units = rest;
            self.notify_arrivals(&put.queue, own, batch.end.timestamp);
        }
        self.notify_light_arrivals(&batch.light);
        Ok(())
    }

    /// Completes a visible batch's puts, or holds them for the slave.
    fn complete_batch(&self, batch: AppendedBatch) {
        let now = self.now();
        for put in batch.puts {
            match put.completion {
                Some(completion) if put.wait => self.complete_or_hold(completion, put.end, now),
                Some(completion) => self.complete(completion, PutStatus::Ok, now),
                None => {}
            }
        }
    }

    fn extend_queue(&self, queue: &ConsumeQueue, units: &[QueuedUnit]) -> Result<(), StoreError> {
        for queued in units {
            queue.extend(queued.offset, queued.unit, OffsetSource::LocalAppend)?;
        }
        self.write_out_if_large(queue)
    }

    /// Writes a queue's in-memory units to its files if there are too many.
    pub(crate) fn write_out_if_large(&self, queue: &ConsumeQueue) -> Result<(), StoreError> {
        if queue.in_memory_units() < IN_MEMORY_UNITS_MAX || queue.is_corrupt() {
            return Ok(());
        }
        match queue.write_out() {
            // On a full disk the units stay in memory. Sends are rejected long before that grows too large.
            Err(error) if error.is_full() => Ok(()),
            other => other,
        }
    }

    pub(crate) fn notify_arrivals(
        &self,
        queue: &Arc<ConsumeQueue>,
        units: &[QueuedUnit],
        store_timestamp: i64,
    ) {
        self.evaluate_live_filters(queue, units);
        for QueuedUnit { offset, unit, committed_half_offset } in units {
            self.hooks.listener.on_arrival(&Arrival {
                queue,
                queue_offset: *offset,
                tags_code: unit.tags_code,
                store_timestamp,
                physical_offset: unit.physical_offset,
                bytes: unit.bytes,
                committed_half_offset: *committed_half_offset,
            });
        }
    }

    fn complete_or_hold(&self, completion: Completion, end: u64, now: Instant) {
        let mut replication = self.group_commit.replication.lock();
        let status = match replication.mode {
            ReplicationMode::Unavailable => PutStatus::SlaveNotAvailable,
            ReplicationMode::Awaited if replication.replicated < end => {
                let deadline = now + self.config.slave_timeout;
                let deadline = match completion.source {
                    PutSource::Producer => deadline,
                    PutSource::Other => deadline.min(completion.started_at + OTHER_PUT_TIMEOUT),
                };
                debug_assert!(
                    replication.puts.back().is_none_or(|last| last.end <= end),
                    "puts wait for the slave in log order"
                );
                replication.puts.push_back(UnreplicatedPut { end, deadline, completion });
                replication.unacked_since.get_or_insert(now);
                return;
            }
            ReplicationMode::Awaited | ReplicationMode::Off => PutStatus::Ok,
        };
        drop(replication);
        self.complete(completion, status, now);
    }

    pub(crate) fn complete(&self, mut completion: Completion, status: PutStatus, now: Instant) {
        completion.result.status = status;
        self.counters.record_completed(now.saturating_duration_since(completion.started_at));
        completion.done.on_complete(Ok(completion.result));
    }

    /// Records that a slave has acknowledged the log up to `position`.
    pub(crate) fn on_replicated(&self, position: u64) {
        let now = self.now();
        let released: Vec<UnreplicatedPut> = {
            let mut replication = self.group_commit.replication.lock();
            let count = replication.puts.partition_point(|put| put.end <= position);
            if position > replication.replicated {
                replication.replicated = position;
                replication.unacked_since = (count < replication.puts.len()).then_some(now);
            }
            replication.puts.drain(..count).collect()
        };
        self.release(released, PutStatus::Ok, now);
    }

    /// Sets whether puts wait for a slave. The new mode also applies to puts that already wait.
    pub(crate) fn set_replication(&self, mode: ReplicationMode) {
        let released: Vec<UnreplicatedPut> = {
            let mut replication = self.group_commit.replication.lock();
            replication.mode = mode;
            replication.unacked_since = None;
            if mode != ReplicationMode::Awaited {
                replication.puts.drain(..).collect()
            } else {
                // A new slave may have less of the log than the previous one.
                replication.replicated = 0;
                Vec::new()
            }
        };
        let status = if mode == ReplicationMode::Off { PutStatus::Ok } else { PutStatus::SlaveNotAvailable };
        self.release(released, status, self.now());
    }

    /// Whether a put may have to wait for more than its own append.
    pub(crate) fn puts_may_wait(&self) -> bool {
        self.config.flush == FlushDiskType::Sync
            || self.group_commit.replication.lock().mode == ReplicationMode::Awaited
    }

    /// Times out overdue puts. Returns whether others still wait.
    pub(crate) fn time_out_puts(&self, now: Instant) -> bool {
        let mut timed_out = Vec::new();
        let mut has_pending = false;
        for batch in self.group_commit.pending.lock().iter_mut() {
            if batch.deadline > now {
                has_pending = true;
                break;
            }
            timed_out.extend(batch.puts.iter_mut().filter_map(|put| put.completion.take()));
        }
        for completion in timed_out {
            self.complete(completion, PutStatus::FlushDiskTimeout, now);
        }
        let puts: Vec<UnreplicatedPut> = {
            let mut replication = self.group_commit.replication.lock();
            let mut all = Vec::from(std::mem::take(&mut replication.puts));
            let expired = all.extract_if(.., |put| put.deadline <= now).collect();
            has_pending |= !all.is_empty();
            replication.puts = all.into();
            expired
        };
        self.release(puts, PutStatus::FlushSlaveTimeout, now);
        if self.group_commit.pending_sends() > 0 {
            has_pending = true;
            self.update_window(|_| {});
            self.group_commit.resume_appends();
        }
        has_pending
    }

    /// Completes the puts that wait for a slave, because the store is closing.
    pub(crate) fn release_unreplicated(&self) {
        let puts: Vec<UnreplicatedPut> = self.group_commit.replication.lock().puts.drain(..).collect();
        self.release(puts, PutStatus::FlushSlaveTimeout, self.now());
    }
}

/// The log's end after a record.
pub(crate) fn log_end_after_record(record: &StoredRecord<'_>) -> LogEnd {
    LogEnd {
        position: record.physical_offset + record.bytes.len() as u64,
        last_record: record.physical_offset,
        timestamp: record.store_timestamp,
    }
}
