//! Group commit: written batches wait here until the flush mode confirms them. Then their messages become visible and their
//! puts are answered.
//!
//! Always true: batches become visible in the order of the log, one thread at a time. A put is answered after its messages are
//! visible, unless its producer did not want to wait or the timeout is over. Two positions decide: a batch becomes visible
//! when the flush has passed it, and a put that waits for a slave is answered when the slave has passed it.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::append_queue::{AppendQueue, AppendRequest, Fetched, RawDone};
use super::appender::CommitLogAppender;
use super::put::{Done, PutResult, PutStatus, Requester};
use super::record::Record;
use super::window::Window;
use crate::config::FlushDiskType;
use crate::consume_queue::{ConsumeQueue, ConsumeQueueUnit, Continuity};
use crate::error::StoreError;
use crate::hooks::Arrival;
use crate::index::{Entry, TimeSpan};
use crate::light::LightBatch;
use crate::state::{LogEnd, StoreState};

/// A queue with this many units in memory is written out at once; as a rule the maintenance writes it out much earlier.
pub(crate) const UNWRITTEN_MAX: usize = 65_536;

/// Any put but a producer's send waits for the slave until this long after it began. Its request succeeds without the slave too, and a
/// client that gives up, after 3 s, stores a second copy.
const OTHERS_WAIT_MAX: Duration = Duration::from_secs(1);

/// A slave that has acknowledged nothing for this long hangs. It limits no send then, so that it soon is too far behind to be awaited.
const SLAVE_HANGS_AFTER: Duration = Duration::from_secs(2);

/// Whether puts wait for a slave (SYNC_MASTER).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replication {
    /// They do not.
    Off,
    /// They wait until `replicated` passes them or `slaveTimeout` is over.
    Awaited,
    /// They should, but no slave follows closely enough: they are answered SLAVE_NOT_AVAILABLE.
    Unavailable,
}

/// Messages that were written with one call.
pub(crate) struct AppendedBatch {
    pub(crate) end: LogEnd,
    pub(crate) puts: Vec<AppendedPut>,
    /// The units of all puts, in order.
    pub(crate) units: Vec<QueuedUnit>,
    /// The index entries of all puts.
    pub(crate) keys: Vec<Entry>,
    /// What the puts mean for light queues.
    pub(crate) light: LightBatch,
    /// The batch is a master's bytes: its messages are found by walking the log.
    pub(crate) is_raw: bool,
    /// The callbacks that wait for a master's bytes to be confirmed.
    pub(crate) raw: Vec<RawDone>,
    /// When the batch's puts are answered FLUSH_DISK_TIMEOUT.
    pub(crate) deadline: Instant,
}

/// One put of a batch.
pub(crate) struct AppendedPut {
    pub(crate) queue: Arc<ConsumeQueue>,
    /// How many of the batch's units are its own.
    pub(crate) units: usize,
    /// The log's end after it.
    pub(crate) end: u64,
    /// Whether it waits for the slave.
    pub(crate) wait: bool,
    pub(crate) completion: Option<Completion>,
}

/// A unit and its place in the queue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueuedUnit {
    pub(crate) offset: u64,
    pub(crate) unit: ConsumeQueueUnit,
    /// Where the half message lies that this message commits.
    pub(crate) committed_half: Option<u64>,
}

/// A put that is not answered yet.
pub(crate) struct Completion {
    pub(crate) done: Done,
    pub(crate) result: PutResult,
    pub(crate) requester: Requester,
    pub(crate) began: Instant,
}

/// A visible put that waits for the slave.
struct UnreplicatedPut {
    end: u64,
    deadline: Instant,
    completion: Completion,
}

/// The batches and puts that wait.
pub(crate) struct GroupCommit {
    pending: Mutex<VecDeque<AppendedBatch>>,
    /// Where the visible log ends. Locked by the thread that makes messages visible.
    pub(super) applying: Mutex<LogEnd>,
    replication: Mutex<Waits>,
    /// Locked after `applying`, and before `replication`.
    pub(super) window: Mutex<Window>,
    /// The queue of the appender, which has the sends that wait for room in the window.
    pub(crate) queue: OnceLock<Weak<AppendQueue<CommitLogAppender>>>,
}

struct Waits {
    mode: Replication,
    replicated: u64,
    puts: VecDeque<UnreplicatedPut>,
    /// Since when the slave owes an acknowledgement.
    silent_since: Option<Instant>,
}

impl Waits {
    /// The position of the oldest put that waits for a slave which does not hang.
    fn unreplicated(&self, now: Instant) -> Option<u64> {
        let hangs = self.silent_since.is_some_and(|since| now >= since + SLAVE_HANGS_AFTER);
        self.puts.front().filter(|_| !hangs)?.completion.result.physical_offsets.first().copied()
    }
}

impl std::fmt::Debug for GroupCommit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("GroupCommit")
    }
}

impl GroupCommit {
    pub(crate) fn new(end: LogEnd) -> Self {
        let waits =
            Waits { mode: Replication::Off, replicated: 0, puts: VecDeque::new(), silent_since: None };
        Self {
            pending: Mutex::default(),
            applying: Mutex::new(end),
            replication: Mutex::new(waits),
            window: Mutex::new(Window::at(end.position)),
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
    pub(crate) fn status_at(&self, end: u64) -> PutStatus {
        let waits = self.replication.lock();
        match waits.mode {
            Replication::Awaited if waits.replicated < end => PutStatus::FlushSlaveTimeout,
            Replication::Unavailable => PutStatus::SlaveNotAvailable,
            Replication::Awaited | Replication::Off => PutStatus::Ok,
        }
    }

    pub(crate) fn restart_at(&self, end: LogEnd) {
        *self.applying.lock() = end;
        *self.window.lock() = Window::at(end.position);
    }

    /// How many sends wait for room in the window.
    pub(crate) fn waiting_sends(&self) -> usize {
        self.window.lock().waiting()
    }

    /// Has the appender look at the sends that wait. A queue that is full or closed refuses this, but then an append follows anyway.
    fn resume_appends(&self) {
        if let Some(queue) = self.queue.get().and_then(Weak::upgrade) {
            let _ = queue.push(AppendRequest::Resume, Fetched::ByThread);
        }
    }

    /// Answers everything that waits with an error: the disk failed, and what it kept is unknown.
    pub(crate) fn fail(&self) {
        let batches: Vec<_> = self.pending.lock().drain(..).collect();
        for batch in batches {
            for done in batch.raw {
                done(Err(StoreError::Failed));
            }
            for completion in batch.puts.into_iter().filter_map(|put| put.completion) {
                completion.done.done(Err(StoreError::Failed));
            }
        }
        let puts: Vec<_> = self.replication.lock().puts.drain(..).collect();
        for put in puts {
            put.completion.done.done(Err(StoreError::Failed));
        }
    }
}

impl StoreState {
    /// Runs `action` with the end of the visible log. No message becomes visible meanwhile.
    pub(crate) fn at_end<T>(&self, action: impl FnOnce(LogEnd) -> T) -> T {
        let end = self.group_commit.applying.lock();
        action(*end)
    }

    /// Makes visible what the flush mode confirms, in order, and answers the puts.
    pub(crate) fn advance(&self) {
        let mut end = self.group_commit.applying.lock();
        let mut is_settled = true;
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
                // The master gets its answer before the messages are visible here: it needs the bytes to be kept, no more.
                done(Ok(batch.end.position));
            }
            let shown = self.show(&mut end, &mut batch);
            if let Err(error) = shown {
                drop(end);
                // Put back into the queue, which `fail` answers.
                self.group_commit.pending.lock().push_front(batch);
                return self.fail(&error);
            }
            self.answer_batch(batch);
            is_settled = false;
        }
        if !is_settled {
            self.move_window(|window| window.flushed(end.position));
            self.hooks.listener.settled();
        }
    }

    /// Notes that the log is about to be synced up to this position.
    pub(crate) fn sync_begins(&self, position: u64) {
        self.move_window(|window| window.syncs_to(position));
    }

    /// Changes the window, notes which puts still wait for the slave, and lets waiting sends in if that has made room.
    pub(super) fn move_window(&self, change: impl FnOnce(&mut Window)) {
        let now = self.now();
        let mut window = self.group_commit.window.lock();
        change(&mut window);
        window.confirm(self.group_commit.replication.lock().unreplicated(now), now);
        let lets_one_in = window.lets_one_in(now);
        drop(window);
        if lets_one_in {
            self.group_commit.resume_appends();
        }
    }

    /// Answers puts that no longer wait for the slave.
    fn release(&self, released: Vec<UnreplicatedPut>, status: PutStatus, now: Instant) {
        if !released.is_empty() {
            released.into_iter().for_each(|put| self.answer(put.completion, status, now));
            self.move_window(|_| {});
        }
    }

    /// Makes the messages of a batch visible.
    fn show(&self, end: &mut LogEnd, batch: &mut AppendedBatch) -> Result<(), StoreError> {
        if batch.is_raw {
            return self.apply_masters(end, batch.end.position);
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
        if let Some(index) = &self.index {
            index.extend(&batch.keys, TimeSpan::at(batch.end.timestamp), batch.end.last_record);
        }
        self.light.extend(&mut batch.light)?;
        *end = self.end_behind(end, &batch.end);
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

    /// Answers the puts of a visible batch.
    fn answer_batch(&self, batch: AppendedBatch) {
        let now = self.now();
        for put in batch.puts {
            match put.completion {
                Some(completion) if put.wait => self.answer_or_hold(completion, put.end, now),
                Some(completion) => self.answer(completion, PutStatus::Ok, now),
                None => {}
            }
        }
    }

    fn extend_queue(&self, queue: &ConsumeQueue, units: &[QueuedUnit]) -> Result<(), StoreError> {
        for queued in units {
            queue.extend(queued.offset, queued.unit, Continuity::Appended)?;
        }
        self.write_out_if_long(queue)
    }

    /// Writes a queue out whose units in memory have become too many.
    pub(crate) fn write_out_if_long(&self, queue: &ConsumeQueue) -> Result<(), StoreError> {
        if queue.unwritten() < UNWRITTEN_MAX || queue.is_damaged() {
            return Ok(());
        }
        match queue.write_out() {
            // The units stay in memory until the disk has room. Messages are refused long before that is too much.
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
        self.ask_live_filters(queue, units);
        for QueuedUnit { offset, unit, committed_half } in units {
            self.hooks.listener.arrived(&Arrival {
                queue,
                queue_offset: *offset,
                tags_code: unit.tags_code,
                store_timestamp,
                physical_offset: unit.physical_offset,
                bytes: unit.bytes,
                committed_half: *committed_half,
            });
        }
    }

    fn answer_or_hold(&self, completion: Completion, end: u64, now: Instant) {
        let mut waits = self.group_commit.replication.lock();
        let status = match waits.mode {
            Replication::Unavailable => PutStatus::SlaveNotAvailable,
            Replication::Awaited if waits.replicated < end => {
                let deadline = now + self.config.slave_timeout;
                let deadline = match completion.requester {
                    Requester::Producer => deadline,
                    Requester::Other => deadline.min(completion.began + OTHERS_WAIT_MAX),
                };
                waits.puts.push_back(UnreplicatedPut { end, deadline, completion });
                waits.silent_since.get_or_insert(now);
                return;
            }
            Replication::Awaited | Replication::Off => PutStatus::Ok,
        };
        drop(waits);
        self.answer(completion, status, now);
    }

    /// Answers one put.
    pub(crate) fn answer(&self, mut completion: Completion, status: PutStatus, now: Instant) {
        completion.result.status = status;
        self.counters.completed(now.saturating_duration_since(completion.began));
        completion.done.done(Ok(completion.result));
    }

    /// A slave has everything before `position`.
    pub(crate) fn replicated(&self, position: u64) {
        let now = self.now();
        let released: Vec<UnreplicatedPut> = {
            let mut waits = self.group_commit.replication.lock();
            let count = waits.puts.partition_point(|put| put.end <= position);
            if position > waits.replicated {
                waits.replicated = position;
                waits.silent_since = (count < waits.puts.len()).then_some(now);
            }
            waits.puts.drain(..count).collect()
        };
        self.release(released, PutStatus::Ok, now);
    }

    /// Sets whether puts wait for a slave. Puts that wait already are answered by the new mode.
    pub(crate) fn set_replication(&self, mode: Replication) {
        let released: Vec<UnreplicatedPut> = {
            let mut waits = self.group_commit.replication.lock();
            waits.mode = mode;
            waits.silent_since = None;
            if mode != Replication::Awaited {
                waits.puts.drain(..).collect()
            } else {
                // The next slave need not have what the last one had.
                waits.replicated = 0;
                Vec::new()
            }
        };
        let status = if mode == Replication::Off { PutStatus::Ok } else { PutStatus::SlaveNotAvailable };
        self.release(released, status, self.now());
    }

    /// Whether a put may have to wait for more than its own append.
    pub(crate) fn may_wait(&self) -> bool {
        self.config.flush == FlushDiskType::Sync
            || self.group_commit.replication.lock().mode == Replication::Awaited
    }

    /// Answers puts that have waited too long. Returns whether others still wait.
    pub(crate) fn expire(&self, now: Instant) -> bool {
        let mut late = Vec::new();
        let mut is_waiting = false;
        for batch in self.group_commit.pending.lock().iter_mut() {
            if batch.deadline > now {
                is_waiting = true;
                break;
            }
            late.extend(batch.puts.iter_mut().filter_map(|put| put.completion.take()));
        }
        for completion in late {
            self.answer(completion, PutStatus::FlushDiskTimeout, now);
        }
        let puts: Vec<UnreplicatedPut> = {
            let mut waits = self.group_commit.replication.lock();
            let mut all = Vec::from(std::mem::take(&mut waits.puts));
            let expired = all.extract_if(.., |put| put.deadline <= now).collect();
            is_waiting |= !all.is_empty();
            waits.puts = all.into();
            expired
        };
        self.release(puts, PutStatus::FlushSlaveTimeout, now);
        if self.group_commit.waiting_sends() > 0 {
            is_waiting = true;
            self.move_window(|_| {});
            self.group_commit.resume_appends();
        }
        is_waiting
    }

    /// Answers the puts that wait for a slave, because the store closes.
    pub(crate) fn release_unreplicated(&self) {
        let puts: Vec<UnreplicatedPut> = self.group_commit.replication.lock().puts.drain(..).collect();
        self.release(puts, PutStatus::FlushSlaveTimeout, self.now());
    }
}

/// The log's end behind a record.
pub(crate) fn end_of(record: &Record<'_>) -> LogEnd {
    LogEnd {
        position: record.physical_offset + record.bytes.len() as u64,
        last_record: record.physical_offset,
        timestamp: record.store_timestamp,
    }
}
