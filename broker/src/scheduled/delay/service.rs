//! On the leader, delivers delay-level messages when they are due.
//!
//! Invariant: each level delivers in queue order, a batch at a time, and records its progress only when the whole batch is
//! stored. A crash may duplicate messages, but loses none. Messages that keep retention from deleting old segments are *moved*:
//! they become timers, and the rest of their level waits until those are delivered.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use protocol::message::MessageView;
use protocol::topic;
use runtime::{NextStep, Wake, Work};
use store::{DiskAdmissionClass, GetStatus, ReadRequest, ReadResult};

use super::delivery_batch::{BatchOutcome, DelayedMessage, DeliveryBatch};
use super::feature::DelayFeature;
use super::progress::DelayProgressChange;
use crate::config::{DelayLevels, LiveConfig};
use crate::error::BrokerError;
use crate::feature::catch_up::DueWork;
use crate::log::TransferGuard;
use crate::metadata::topic::TopicTable;
use crate::produce::MessageWriter;
use crate::request::signed;
use crate::scheduled::delivery::{
    DeliveryService, IDLE_POLL_INTERVAL, PENDING_POLL_INTERVAL, StopSignal, is_paused_leader,
};
use crate::scheduled::timer::TimerProgress;

/// How often the levels are checked while messages arrive. Source: RocketMQ `ScheduleMessageService.DELAY_FOR_A_WHILE`.
const ACTIVE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a level with due messages checks whether its moved messages have been delivered as timers.
const TIMERS_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How often the service checks whether a leadership transfer waits for its progress.
const TRANSFER_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The most messages of one batch. Each batch waits for a sync.
const BATCH_MAX: usize = 256;
/// The minimum batch limit per level. Busy levels share [`BATCH_MAX`], because sends queue up after all their batches.
const BATCH_MIN: usize = 32;
/// The most bytes of one batch.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// The pause of a level after a failed delivery.
const FAILURE_BACKOFF: Duration = Duration::from_secs(1);
/// The clock skew between brokers, or clock rollback, that is tolerated without delivering early.
const CLOCK_SKEW_MAX_MS: i64 = 60_000;
/// How often progress is proposed: a new leader may redeliver what was delivered since.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(crate) struct DelayServiceParts {
    pub(crate) writer: Arc<MessageWriter>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) feature: Arc<DelayFeature>,
    pub(crate) timers: Arc<TimerProgress>,
    pub(crate) config: Arc<LiveConfig>,
}

pub(crate) fn start(parts: DelayServiceParts) -> Result<DeliveryService, BrokerError> {
    let (runtime, wake, stop_signal) =
        (parts.writer.runtime.clone(), parts.feature.activity.wake().clone(), StopSignal::default());
    let now = runtime.now();
    let level = |level| LevelState {
        level,
        next: None,
        batch: None,
        guard: None,
        check_at: now,
        idle_until: None,
        moved_end_offset: 0,
        waits_for_timers: false,
    };
    let levels = DelayWorker {
        levels: (1..=parts.writer.delay_levels.max()).map(level).collect(),
        parts,
        unproposed: BTreeMap::new(),
        guards: Vec::new(),
        progress_due: now,
        has_proposal_failed: Arc::default(),
        wake: wake.clone(),
        stop_signal: stop_signal.clone(),
    };
    DeliveryService::start(&runtime, "delay-service", &wake, stop_signal, levels)
}

#[derive(Debug)]
struct LevelState {
    level: u32,
    /// The next queue offset to deliver; `None` until this broker is the leader.
    next: Option<u64>,
    /// Messages that are being appended.
    batch: Option<DeliveryBatch>,
    /// Makes a leadership transfer wait for the batch and its progress, so that the next leader does not repeat it.
    guard: Option<TransferGuard>,
    /// The level is not checked before this time, unless a batch ends. Monotonic, because the wall clock may be set
    /// back.
    check_at: Instant,
    /// Set when the last check found nothing due: the time of the next check, unless a message arrives.
    idle_until: Option<Instant>,
    /// The offset in the timer queue after this level's moved messages; 0 once they are delivered.
    moved_end_offset: u64,
    /// Whether the last check found a due message that must wait for the level's moved messages.
    waits_for_timers: bool,
}

struct DelayWorker {
    parts: DelayServiceParts,
    levels: Vec<LevelState>,
    /// Progress that has not been proposed yet.
    unproposed: BTreeMap<u32, i64>,
    /// The transfer guards of the batches in `unproposed`.
    guards: Vec<TransferGuard>,
    progress_due: Instant,
    /// Whether the log has refused some progress.
    has_proposal_failed: Arc<AtomicBool>,
    wake: Wake,
    stop_signal: StopSignal,
}

impl Work for DelayWorker {
    fn step(&mut self, now: Instant) -> NextStep {
        let is_stopping = self.stop_signal.is_requested();
        let is_active = self.parts.feature.activity.is_recent(now);
        if !self.parts.writer.log.is_leader() {
            if is_paused_leader(&*self.parts.writer.log) && !self.flush_progress(now) {
                return NextStep::At(now + ACTIVE_POLL_INTERVAL);
            }
            for level in &mut self.levels {
                (level.next, level.batch, level.guard, level.check_at) = (None, None, None, now);
            }
            self.unproposed.clear();
            self.guards.clear();
            let pause = if is_active || is_paused_leader(&*self.parts.writer.log) {
                ACTIVE_POLL_INTERVAL
            } else {
                IDLE_POLL_INTERVAL
            };
            return if is_stopping { self.stop_signal.acknowledge() } else { NextStep::At(now + pause) };
        }
        let now_ms = self.parts.writer.runtime.unix_ms();
        let mut levels = std::mem::take(&mut self.levels);
        for index in 0..levels.len() {
            self.complete_batch(&mut levels[index], now);
            let busy = levels.iter().filter(|level| level.batch.is_some()).count();
            let level = &mut levels[index];
            if level.batch.is_none() && level.check_at <= now && !is_stopping {
                level.check_at =
                    now + self.poll_level(level, BATCH_MIN.max(BATCH_MAX / (busy + 1)), now, now_ms);
            }
        }
        self.levels = levels;
        if is_stopping && self.flush_progress(now) {
            return self.stop_signal.acknowledge();
        }
        self.propose_progress(now);
        // A level with a batch in flight is woken when it completes. While stopping, no level starts another.
        let without_batch = self.levels.iter().filter(|level| level.batch.is_none() && !is_stopping);
        let next = without_batch
            .map(|level| level.check_at)
            .min()
            .unwrap_or(now + ACTIVE_POLL_INTERVAL)
            .min(now + ACTIVE_POLL_INTERVAL);
        // `None` sorts first, so one busy level keeps the worker awake.
        let idle_until = self.levels.iter().map(|level| level.idle_until).min().flatten();
        let next = idle_until.filter(|_| !is_active && !is_stopping).unwrap_or(next);
        let next = if self.guards.is_empty() { next } else { next.min(now + TRANSFER_POLL_INTERVAL) };
        NextStep::At(if self.unproposed.is_empty() { next } else { next.min(self.progress_due) })
    }
}

impl DueWork for DelayWorker {
    /// A level that is backing off after a failure is left alone.
    fn discard_cached_times(&mut self, now: Instant) {
        self.parts.feature.activity.signal();
        self.levels
            .iter_mut()
            .filter(|level| level.check_at <= now + ACTIVE_POLL_INTERVAL)
            .for_each(|level| level.check_at = now);
    }

    fn has_caught_up(&self, now: Instant) -> bool {
        let is_idle = |level: &LevelState| {
            level.batch.is_none()
                && !level.waits_for_timers
                && now < level.check_at
                && level.check_at <= now + ACTIVE_POLL_INTERVAL
        };
        !self.parts.writer.log.is_leader() || self.levels.iter().all(is_idle)
    }
}

impl DelayWorker {
    /// Proposes the progress at once, before a stop or a leadership transfer. Returns whether no batch is left.
    fn flush_progress(&mut self, now: Instant) -> bool {
        let mut levels = std::mem::take(&mut self.levels);
        levels.iter_mut().for_each(|level| self.complete_batch(level, now));
        self.levels = levels;
        self.progress_due = now;
        self.propose_progress(now);
        self.levels.iter().all(|level| level.batch.is_none())
    }

    fn complete_batch(&mut self, level: &mut LevelState, now: Instant) {
        let Some(BatchOutcome { next, error, moved_end_offset }) =
            level.batch.as_ref().and_then(DeliveryBatch::outcome)
        else {
            return;
        };
        level.batch = None;
        self.guards.extend(level.guard.take());
        level.check_at = now;
        level.moved_end_offset = moved_end_offset.map_or(0, |end| end.max(level.moved_end_offset));
        self.advance(level, next);
        if let Some(error) = error {
            tracing::warn!(level = level.level, %error, "failed to deliver delayed messages; will retry");
            level.check_at = now + FAILURE_BACKOFF;
        }
    }

    fn advance(&mut self, level: &mut LevelState, next: u64) {
        level.next = Some(next);
        self.unproposed.insert(level.level, signed(next));
    }

    /// Proposes the progress. Until the log has it, messages may be delivered twice, and retention keeps them.
    fn propose_progress(&mut self, now: Instant) {
        if self.has_proposal_failed.swap(false, Relaxed) {
            self.unproposed
                .extend(self.levels.iter().filter_map(|level| Some((level.level, signed(level.next?)))));
        }
        if self.unproposed.is_empty() || now < self.progress_due {
            return;
        }
        self.progress_due = now + PROGRESS_INTERVAL;
        let delivered = DelayProgressChange { levels: std::mem::take(&mut self.unproposed) };
        let has_failed = Arc::clone(&self.has_proposal_failed);
        let done = move |outcome: Result<(), _>| _ = has_failed.fetch_or(outcome.is_err(), Relaxed);
        self.parts.writer.log.propose(&[delivered.into()], Box::new(done));
        self.guards.clear();
    }

    /// Starts to deliver up to `batch_max` due messages of one level; returns the time until the next check.
    fn poll_level(
        &mut self,
        level: &mut LevelState,
        batch_max: usize,
        now: Instant,
        now_ms: i64,
    ) -> Duration {
        (level.idle_until, level.waits_for_timers) = (None, false);
        match self.deliver(level, batch_max, now, now_ms) {
            Ok(pause) => pause,
            Err(error) => {
                tracing::warn!(level = level.level, %error, "failed to read delayed messages; will retry");
                FAILURE_BACKOFF
            }
        }
    }

    fn deliver(
        &mut self,
        level: &mut LevelState,
        batch_max: usize,
        now: Instant,
        now_ms: i64,
    ) -> Result<Duration, BrokerError> {
        let store = Arc::clone(&self.parts.writer.store);
        let queue = DelayLevels::queue(level.level);
        let (min, max) = (store.min_offset(topic::SCHEDULE, queue), store.max_offset(topic::SCHEDULE, queue));
        let from = match level.next {
            Some(next) if next < min => {
                tracing::error!(
                    level = level.level,
                    count = min - next,
                    "retention deleted delayed messages before their delivery"
                );
                level.next = Some(min);
                min
            }
            Some(next) => next,
            None => self.start_offset(level, min, max),
        };
        if from >= max {
            level.idle_until = Some(now + IDLE_POLL_INTERVAL);
            return Ok(ACTIVE_POLL_INTERVAL);
        }
        let moves_before = self.parts.feature.moves_before.load(Relaxed);
        let position = store.queue_positions().needed_from(topic::SCHEDULE, queue, from);
        let is_move = position < moves_before;
        let admission = if is_move { DiskAdmissionClass::Move } else { DiskAdmissionClass::Delivery };
        let due_until_ms = now_ms.min(self.moved_delivered_until_ms(level));
        // Deliver a due message instead of moving it. As a timer it would be written twice more.
        let to_timers =
            is_move && self.read(level.level, from, 1, now_ms, due_until_ms)?.0.status != GetStatus::Found;
        let until_ms = if to_timers { i64::MAX } else { due_until_ms };
        for count_max in [batch_max, 1] {
            let (read, next_due) = self.read(level.level, from, count_max, now_ms, until_ms)?;
            if read.status != GetStatus::Found {
                // Entries without a message, or messages that retention deleted, are skipped.
                if next_due == i64::MAX && read.next_begin_offset > from {
                    self.advance(level, read.next_begin_offset);
                    return Ok(Duration::ZERO);
                }
                if next_due <= now_ms {
                    level.waits_for_timers = true;
                    return Ok(TIMERS_POLL_INTERVAL);
                }
                let wait = Duration::from_millis(u64::try_from(next_due.saturating_sub(now_ms)).unwrap_or(0));
                level.idle_until = Some(now + wait.min(PENDING_POLL_INTERVAL));
                return Ok(wait.min(ACTIVE_POLL_INTERVAL));
            }
            match self.parse_messages(level.level, &read.slices, now_ms, to_timers) {
                Ok(mut messages) => {
                    if is_move {
                        let count = messages
                            .partition_point(|delayed| delayed.message.physical_offset < moves_before);
                        messages.truncate(count.max(1));
                    }
                    let (writer, topics) = (&self.parts.writer, &self.parts.topics);
                    // Take the guard first: the result of `is_leader` stays valid while it is held.
                    let guard = writer.log.defer_leader_transfer();
                    if !writer.log.is_leader() {
                        return Ok(ACTIVE_POLL_INTERVAL);
                    }
                    debug_assert!(level.batch.is_none(), "a level has one batch in flight at a time");
                    level.guard = guard;
                    level.batch =
                        Some(DeliveryBatch::start(writer, topics, &messages, admission, &self.wake));
                    return Ok(Duration::ZERO);
                }
                // A message is corrupt. Read one at a time, so that it delays no other.
                Err(BrokerError::Message(_)) if count_max > 1 => {}
                Err(BrokerError::Message(error)) => {
                    store.report_corruption(position)?;
                    tracing::error!(level = level.level, offset = from, %error, "skipping a corrupt delayed message");
                    self.advance(level, read.next_begin_offset);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Duration::ZERO)
    }

    /// The due time up to which this level's moved messages have been delivered as timers. If an operator has stopped
    /// the timers, the levels do not wait for them.
    fn moved_delivered_until_ms(&self, level: &LevelState) -> i64 {
        if level.moved_end_offset == 0 || self.parts.config.get().store.timer_delivery_stopped {
            return i64::MAX;
        }
        self.parts.timers.delivered_until_ms(level.moved_end_offset)
    }

    /// Reads the messages of a level that are due up to `until_ms`. Also returns the next due time, or `i64::MAX`.
    fn read(
        &self,
        level: u32,
        from: u64,
        count_max: usize,
        now_ms: i64,
        until_ms: i64,
    ) -> Result<(ReadResult, i64), BrokerError> {
        let delay = self.parts.writer.delay_levels.due_ms(level, 0);
        let next_due = AtomicI64::new(i64::MAX);
        // In this topic, the tags code of a consume queue entry is its due time.
        let is_due = |due: i64| {
            let due = corrected_due_ms(due, now_ms, delay);
            if due <= until_ms {
                return next_due.load(Relaxed) == i64::MAX;
            }
            next_due.fetch_min(due, Relaxed);
            false
        };
        let bytes_max = self.parts.writer.due_batch_bytes_max().min(BATCH_BYTES_MAX);
        let read = self.parts.writer.store.read_batch(&ReadRequest {
            topic: topic::SCHEDULE,
            queue_id: DelayLevels::queue(level),
            queue_offset: from,
            count_max,
            bytes_max: Some(bytes_max),
            tags: Some(&is_due),
            properties: None,
        })?;
        Ok((read, next_due.into_inner()))
    }

    /// Parses the messages, with their due times if they move to the timers. Fails on a corrupt message.
    fn parse_messages<'a>(
        &self,
        level: u32,
        slices: &'a [Bytes],
        now_ms: i64,
        to_timers: bool,
    ) -> Result<Vec<DelayedMessage<'a>>, BrokerError> {
        let writer = &self.parts.writer;
        let queue = writer.store.find_queue(topic::SCHEDULE, DelayLevels::queue(level));
        let delay = writer.delay_levels.due_ms(level, 0);
        let mut messages = Vec::new();
        for message in slices.iter().flat_map(|slice| MessageView::iter(slice)) {
            let message = message?;
            message.verify_crc()?;
            let mut timer_due_ms = None;
            if to_timers {
                let unit =
                    queue.as_ref().map(|queue| queue.unit(message.queue_offset)).transpose()?.flatten();
                let by_level = || message.store_timestamp.saturating_add(delay);
                let due_ms = unit.map_or_else(by_level, |unit| unit.tags_code);
                timer_due_ms = Some(corrected_due_ms(due_ms, now_ms, delay));
            }
            messages.push(DelayedMessage { message, timer_due_ms });
        }
        Ok(messages)
    }

    /// The first offset of a level when this broker becomes the leader. Progress beyond the queue's end belongs to another log:
    /// the queue was emptied, and its new messages must be delivered, also after a restart. Source: RocketMQ
    /// `ScheduleMessageService.correctDelayOffset`.
    fn start_offset(&mut self, level: &mut LevelState, min: u64, max: u64) -> u64 {
        let stored =
            self.parts.feature.progress.get(level.level).and_then(|offset| u64::try_from(offset).ok());
        let from = stored.unwrap_or(min).clamp(min, max.max(min));
        if stored.is_some_and(|stored| stored > from) {
            self.advance(level, from);
        }
        level.next = Some(from);
        // An earlier leader may have moved messages of this level.
        level.moved_end_offset = self.parts.writer.store.max_offset(topic::TIMER, 0);
        from
    }
}

/// Corrects the `due` time of a consume queue entry. A message due much later than its level's delay was stored before
/// a clock rollback or a change of the levels, and is due now. Source: RocketMQ
/// `ScheduleMessageService.correctDeliverTimestamp`, which has no tolerance: it skips the whole delay of a message from
/// a broker with a slightly faster clock, or one stored after `now` was read.
fn corrected_due_ms(due: i64, now: i64, delay: i64) -> i64 {
    if due > now.saturating_add(delay).saturating_add(CLOCK_SKEW_MAX_MS) { now } else { due }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_due_at_once_only_if_the_clock_went_back_by_over_a_minute() {
        const HOUR: i64 = 3_600_000;
        for (due, now, delay, expected) in [
            (10_500, 10_000, 1_000, 10_500),
            (11_000, 10_000, 1_000, 11_000),
            (11_001, 10_000, 1_000, 11_001),
            (71_000, 10_000, 1_000, 71_000),
            (71_001, 10_000, 1_000, 10_000),
            (9_000, 10_000, 1_000, 9_000),
            (10_000 + HOUR, 10_000, 1_000, 10_000),
            (i64::MAX, 10_000, 1_000, 10_000),
            (10_000, 10_000, i64::MAX, 10_000),
        ] {
            assert_eq!(corrected_due_ms(due, now, delay), expected, "{due} at {now} after {delay}");
        }
    }
}
