//! The timer thread: reads the queue of `rmq_sys_wheel_timer` into the local timer store on every broker, and delivers due
//! messages on the leader.
//!
//! Invariant: the timer store reflects the queue up to the read offset, and nothing else changes it. So the leader, like any
//! broker, removes a delivered batch when it reads the batch's *progress record* from that queue, and only then starts the next:
//! a crash duplicates at most one batch. For the same reason a new leader reads all of its predecessor's records before it
//! delivers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use disk::{Bug, Disk, planted};
use protocol::topic::TIMER;
use runtime::{NextStep, Wake, Work};
use store::StoreError;
use timer::{BatchLimit, TimerError};

use super::delivery::{self, TimerDelivery};
use super::progress::TimerProgress;
use super::queue_reader::TimerQueueReader;
use super::rocketmq_checkpoint::RocketMqCheckpoint;
use super::timer_move::{MoveStep, TimerMove};
use crate::config::LiveConfig;
use crate::error::BrokerError;
use crate::feature::catch_up::DueWork;
use crate::metadata::topic::TopicTable;
use crate::produce::MessageWriter;
use crate::scheduled::delivery::{DeliveryService, IDLE_POLL_INTERVAL, StopSignal};

/// How often the queue is checked while messages arrive: a message may be due this soon after its arrival.
const ACTIVE_POLL_INTERVAL: Duration = Duration::from_millis(20);
const FAILURE_BACKOFF: Duration = Duration::from_secs(1);
/// How often the files are synced. A restart reads the queue again from there.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// How often to poll for a progress record that is stored but not yet readable.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The most reads of the queue between two checks for due messages.
const READS_MAX: usize = 64;
/// The most messages of one batch, and their bytes. A leadership transfer waits for a batch.
const BATCH_LIMIT: BatchLimit = BatchLimit { count: 2_048, bytes: 4 << 20 };
const DIRECTORY: &str = "timers";

pub(crate) struct TimerParts {
    pub(crate) writer: Arc<MessageWriter>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) progress: Arc<TimerProgress>,
    pub(crate) rocketmq: Arc<RocketMqCheckpoint>,
}

pub(crate) fn start(parts: TimerParts) -> Result<DeliveryService, BrokerError> {
    let (runtime, stop_signal) = (parts.writer.runtime.clone(), StopSignal::default());
    let wake = parts.progress.activity.wake().clone();
    let now = runtime.now();
    let timers = TimerWorker {
        reader: None,
        queue_end_at_start: (!parts.writer.log.is_raft_replica())
            .then(|| parts.writer.store.max_offset(TIMER, 0)),
        parts,
        delivery_barrier_offset: None,
        delivery: None,
        has_logged_rocketmq_progress: false,
        found_none_due: false,
        has_read_all: false,
        timer_move: None,
        paused_until: now,
        sync_at: now,
        move_retry_at: now,
        wake: wake.clone(),
        stop_signal: stop_signal.clone(),
    };
    DeliveryService::start(&runtime, "timers", &wake, stop_signal, timers)
}

struct TimerWorker {
    parts: TimerParts,
    /// Opened when the queue has its first message.
    reader: Option<TimerQueueReader>,
    /// The queue's end at startup, until the files are open. `None` for a Raft replica, which may still have entries to apply.
    queue_end_at_start: Option<u64>,
    /// The leader delivers only after it has read the queue up to this offset.
    delivery_barrier_offset: Option<u64>,
    delivery: Option<TimerDelivery>,
    /// Whether the log has a progress record of RocketMQ's earlier deliveries.
    has_logged_rocketmq_progress: bool,
    /// Whether the last step has read the whole queue, and found no message that is due.
    found_none_due: bool,
    /// Whether the queue has been read to its end once. Before that, nothing is known to be delivered.
    has_read_all: bool,
    /// The running *move*: it copies pending messages to the queue's end, for retention.
    timer_move: Option<TimerMove>,
    /// Nothing is delivered before this time, because the log refused a message.
    paused_until: Instant,
    sync_at: Instant,
    /// The backoff after a failed step of a move.
    move_retry_at: Instant,
    wake: Wake,
    stop_signal: StopSignal,
}

impl Work for TimerWorker {
    fn step(&mut self, now: Instant) -> NextStep {
        let is_stopping = self.stop_signal.is_requested();
        match self.work(now, is_stopping) {
            Ok(_) if is_stopping && self.delivery.is_none() => self.stop(),
            Ok(next) => next,
            Err(error) if is_stopping => {
                tracing::warn!(%error, "the timer service failed while stopping; it will recover from the log");
                self.stop()
            }
            Err(error) => {
                tracing::warn!(%error, "the timer service failed; delayed messages will be late");
                // After a failed sync the files' content is unknown, so reopen them. A full disk or a pending repair
                // loses nothing.
                let is_under_repair = matches!(&error, BrokerError::Store(StoreError::RepairPending { .. }));
                if !is_under_repair && !matches!(&error, BrokerError::Disk(error) if error.is_full()) {
                    (self.reader, self.delivery_barrier_offset) = (None, None);
                }
                NextStep::At(now + FAILURE_BACKOFF)
            }
        }
    }
}

impl DueWork for TimerWorker {
    fn discard_cached_times(&mut self, _now: Instant) {
        self.parts.progress.activity.signal();
    }

    fn has_caught_up(&self, _now: Instant) -> bool {
        let TimerParts { writer, config, .. } = &self.parts;
        self.found_none_due || !writer.log.is_leader() || config.get().store.timer_delivery_stopped
    }
}

impl TimerWorker {
    fn stop(&mut self) -> NextStep {
        if let Some(reader) = &mut self.reader
            && let Err(error) = reader.timers.sync()
        {
            tracing::warn!(%error, "failed to sync the timers; they can be rebuilt from the log");
        }
        self.stop_signal.acknowledge()
    }

    fn work(&mut self, now: Instant, is_stopping: bool) -> Result<NextStep, BrokerError> {
        let writer = Arc::clone(&self.parts.writer);
        self.found_none_due = false;
        if self.reader.is_none() {
            if writer.store.max_offset(TIMER, 0) == 0 {
                self.found_none_due = true;
                self.parts.progress.send_snapshots(None);
                let is_active = self.parts.progress.activity.is_recent(now);
                return Ok(NextStep::At(
                    now + if is_active { ACTIVE_POLL_INTERVAL } else { IDLE_POLL_INTERVAL },
                ));
            }
            self.reader = Some(self.open()?);
        }
        let is_leader = writer.log.is_leader();
        self.poll_delivery(is_leader, now)?;
        self.repair_corruption()?;
        // A slave's RocketMQ checkpoint is its current master's, and applies only after its promotion.
        if let Some(reader) = self.reader.as_mut().filter(|_| is_leader || writer.log.is_raft_replica()) {
            reader.delivered_by_rocketmq = self.parts.rocketmq.delivered(writer.runtime.unix_ms());
        }
        let has_more = self.read(is_leader)?;
        self.has_read_all |= !has_more;
        self.parts.progress.send_snapshots(self.reader.as_ref().map(|reader| &reader.timers));
        if !is_leader {
            (self.delivery_barrier_offset, self.timer_move, self.has_logged_rocketmq_progress) =
                (None, None, false);
        } else if !is_stopping {
            self.move_pending(now);
            if now >= self.paused_until && self.delivery.is_none() && self.may_deliver() {
                self.deliver(writer.runtime.unix_ms())?;
                self.found_none_due &= !has_more;
            }
        }
        self.maintain(now, has_more)
    }

    fn open(&mut self) -> Result<TimerQueueReader, TimerError> {
        let TimerParts { writer, config, disk, progress, .. } = &self.parts;
        let directory = config.get().root_dir().join(DIRECTORY);
        let mut reader =
            TimerQueueReader::open(disk, directory, Arc::clone(&writer.store), Arc::clone(progress))?;
        // The files of an earlier release may be ahead of a log that lost its tail in a power cut.
        if self.queue_end_at_start.is_some_and(|end| reader.next_offset() > end) {
            reader.rebuild()?;
        }
        self.queue_end_at_start = None;
        Ok(reader)
    }

    fn repair_corruption(&mut self) -> Result<(), TimerError> {
        let Some(reader) = &mut self.reader else { return Ok(()) };
        let in_copies = self.timer_move.as_ref().map_or(0, TimerMove::corrupt_bytes);
        if reader.rebuild_if_corrupt(reader.timers.corrupt_bytes().max(in_copies))? {
            (self.delivery_barrier_offset, self.timer_move) = (None, None);
        }
        Ok(())
    }

    /// Reads new messages; returns whether there are more.
    fn read(&mut self, is_leader: bool) -> Result<bool, BrokerError> {
        let Some(reader) = &mut self.reader else { return Ok(false) };
        if is_leader && self.delivery_barrier_offset.is_none() {
            let end = self.parts.writer.store.max_offset(TIMER, 0);
            if reader.next_offset() > end {
                // These files belong to a log that was replaced by this one.
                reader.rebuild()?;
            }
            self.delivery_barrier_offset = Some(end);
        }
        let has_retention_pin = self.parts.writer.log.is_raft_replica();
        for _ in 0..READS_MAX {
            if !reader.read(is_leader, has_retention_pin)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether this leader has read the queue up to `delivery_barrier_offset`.
    fn is_up_to_date(&self) -> bool {
        let (Some(reader), Some(from)) = (&self.reader, self.delivery_barrier_offset) else { return false };
        reader.next_offset() >= from
    }

    fn may_deliver(&self) -> bool {
        self.is_up_to_date() && !self.parts.config.get().store.timer_delivery_stopped
    }

    fn deliver(&mut self, now_ms: i64) -> Result<(), BrokerError> {
        debug_assert!(self.delivery.is_none(), "one batch is in flight at a time");
        debug_assert!(self.is_up_to_date(), "all earlier progress records are read before a delivery");
        let Some(reader) = &mut self.reader else { return Ok(()) };
        // Take the guard first: the result of `is_leader` stays valid while it is held.
        let guard = self.parts.writer.log.defer_leader_transfer();
        if !self.parts.writer.log.is_leader() {
            return Ok(());
        }
        if !std::mem::replace(&mut self.has_logged_rocketmq_progress, true)
            && let Some(delivered) = self.parts.rocketmq.delivered(now_ms)
            && delivered.added_up_to_position > reader.timers.range().rebuilt_from
        {
            let appends = delivery::append_progress(&self.parts.writer, delivered.into(), &self.wake);
            let timers = Vec::new();
            self.delivery = Some(TimerDelivery {
                timers,
                delivered,
                appends,
                is_appending_progress: true,
                _guard: guard,
            });
            return Ok(());
        }
        let limit = BatchLimit {
            bytes: BATCH_LIMIT.bytes.min(self.parts.writer.due_batch_bytes_max()),
            ..BATCH_LIMIT
        };
        let Some(batch) = reader.timers.due(now_ms, limit) else {
            self.found_none_due = true;
            return Ok(());
        };
        if reader.rebuild_if_corrupt(batch.corrupt_bytes)? {
            self.delivery_barrier_offset = None;
            return Ok(());
        }
        reader.in_delivery_until_ms = batch.delivered.due_ms;
        if batch.timers.is_empty() {
            // All were recalled. No progress record is needed: the next leader reads the recalls too.
            return Ok(reader.timers.remove_delivered(batch.delivered)?);
        }
        let TimerParts { writer, topics, .. } = &self.parts;
        let appends = delivery::deliver(writer, topics, &batch.timers, 0..batch.timers.len(), &self.wake);
        let (timers, delivered) = (batch.timers, batch.delivered);
        self.delivery =
            Some(TimerDelivery { timers, delivered, appends, is_appending_progress: false, _guard: guard });
        Ok(())
    }

    /// Continues the current batch. Refused messages are appended again.
    fn poll_delivery(&mut self, is_leader: bool, now: Instant) -> Result<(), TimerError> {
        let Some(delivery) = &mut self.delivery else { return Ok(()) };
        let Some(results) = delivery.appends.results() else { return Ok(()) };
        let TimerParts { writer, topics, progress, .. } = &self.parts;
        if let Some(error) = results.error {
            if !is_leader {
                // The next leader delivers it.
                self.delivery = None;
            } else if now >= self.paused_until {
                tracing::warn!(count = results.failed.len(), %error, "failed to append delayed messages that are due");
                self.paused_until = now + FAILURE_BACKOFF;
                delivery.appends = if delivery.is_appending_progress {
                    delivery::append_progress(writer, delivery.delivered.into(), &self.wake)
                } else {
                    delivery::deliver(
                        writer,
                        topics,
                        &delivery.timers,
                        results.failed.into_iter(),
                        &self.wake,
                    )
                };
            }
        } else if delivery.is_appending_progress {
            // The next batch starts once this progress record has been read.
            self.delivery_barrier_offset = self.delivery_barrier_offset.map(|from| from.max(results.end));
            self.delivery = None;
        } else {
            progress.count_delivered(delivery.timers.len());
            if planted(Bug::TimerDeliveryUnrecorded) {
                let delivered = delivery.delivered;
                self.delivery = None;
                return self
                    .reader
                    .as_mut()
                    .map_or(Ok(()), |reader| reader.timers.remove_delivered(delivered));
            }
            delivery.is_appending_progress = true;
            delivery.appends = delivery::append_progress(writer, delivery.delivered.into(), &self.wake);
        }
        Ok(())
    }

    /// Copies pending messages that keep retention from deleting old segments, or that the log no longer has. A copy must precede
    /// the progress record of its message's delivery, so nothing is copied while such a record is in flight.
    fn move_pending(&mut self, now: Instant) {
        let is_appending_progress =
            self.delivery.as_ref().is_some_and(|delivery| delivery.is_appending_progress);
        let may_copy = now >= self.move_retry_at && self.is_up_to_date() && !is_appending_progress;
        let Some(reader) = self.reader.as_ref().filter(|_| may_copy) else { return };
        let TimerParts { writer, progress, .. } = &self.parts;
        if self.timer_move.is_none() {
            self.timer_move = TimerMove::start(reader, &writer.store, progress.take_move_request());
        }
        let Some(timer_move) = &mut self.timer_move else { return };
        match timer_move.step(writer, reader, &self.wake) {
            Ok(MoveStep::More) => self.wake.wake(),
            Ok(MoveStep::Appending) => {}
            Ok(MoveStep::Done { end }) => {
                // The next move starts once this one's progress record has been read.
                (self.timer_move, self.delivery_barrier_offset) =
                    (None, self.delivery_barrier_offset.map(|from| from.max(end)));
            }
            Err(error) => {
                tracing::warn!(%error, "failed to move pending timers; will retry");
                self.move_retry_at = now + FAILURE_BACKOFF;
            }
        }
    }

    /// Syncs and merges files, and returns when to continue.
    fn maintain(&mut self, now: Instant, has_more: bool) -> Result<NextStep, BrokerError> {
        let Some(reader) = &mut self.reader else { return Ok(NextStep::At(now + ACTIVE_POLL_INTERVAL)) };
        let now_ms = self.parts.writer.runtime.unix_ms();
        let wait_ms = reader.timers.next_due_ms().map_or(i64::MAX, |due_ms| due_ms.saturating_sub(now_ms));
        self.parts.progress.set_first_due(reader.next_offset(), reader.timers.next_due_ms());
        // A slave cannot copy a timer forward, and its master may never do so. So it pins only what its own files do not have
        // yet.
        let log = &self.parts.writer.log;
        let is_slave = !log.is_raft_replica() && !log.is_leader();
        if !is_slave {
            self.parts.progress.set_needed_from(reader.timers.range().complete_from);
        }
        let has_work = reader.timers.maintain()?;
        if now >= self.sync_at {
            self.sync_at = now + SYNC_INTERVAL;
            reader.unpin_log_if_empty()?;
            reader.timers.sync()?;
            if is_slave {
                self.parts.progress.set_needed_from(reader.next_offset());
            }
            let next_due_ms = reader.timers.next_due_ms();
            let known_ms = if self.has_read_all { now_ms } else { 0 };
            self.parts.progress.update_stats(reader.timers.pending_count(), next_due_ms, known_ms, now);
        }
        if has_more || has_work {
            return Ok(NextStep::Now);
        }
        if self.delivery_barrier_offset.is_some() && !self.is_up_to_date() {
            return Ok(NextStep::At(now + PROGRESS_POLL_INTERVAL));
        }
        let is_active = self.parts.progress.activity.is_recent(now);
        let is_idle = !is_active && self.delivery.is_none() && self.timer_move.is_none();
        // The next sync also notices a wall clock jump.
        let pause = if is_idle { self.sync_at - now } else { ACTIVE_POLL_INTERVAL };
        // Due messages that are still here are being delivered, or wait for a leader.
        let wait = u64::try_from(wait_ms).ok().filter(|wait| *wait > 0).map(Duration::from_millis);
        Ok(NextStep::At(now + wait.map_or(ACTIVE_POLL_INTERVAL, |wait| wait.min(pause))))
    }
}
