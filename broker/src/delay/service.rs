//! Delivers delayed messages when they are due, while this broker leads.
//!
//! Always true: each level delivers in the order of its queue, a batch at a time, and notes its progress only when every message
//! of the batch is stored. After a crash some may be delivered twice, none is lost. Messages that pin old segments move to the
//! timers, and the rest of their level waits until the timers have delivered them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use protocol::message::MessageView;
use protocol::topic;
use runtime::{Next, Wake, Work};
use store::{Admission, GetStatus, ReadRequest, ReadResult};

use super::deliver::{Batch, Delayed, Delivered as Outcome};
use super::feature::DelayFeature;
use super::progress::Delivered;
use crate::catch_up::DueWork;
use crate::config::{DelayLevels, LiveConfig};
use crate::delivery::{DeliveryService, Ending, UNUSED_PERIOD, WAITING_PERIOD, is_paused};
use crate::error::BrokerError;
use crate::log::TransferGuard;
use crate::message::MessageWriter;
use crate::request::signed;
use crate::timer::TimerProgress;
use crate::topic::TopicTable;

/// How often the levels are checked while messages arrive. Source: RocketMQ `ScheduleMessageService.DELAY_FOR_A_WHILE`.
const TICK: Duration = Duration::from_millis(100);
/// How often a level with due messages checks whether the timers have delivered those before them.
const TIMERS_TICK: Duration = Duration::from_millis(10);
/// How often the service checks whether a leadership transfer waits for its progress.
const TRANSFER_TICK: Duration = Duration::from_millis(20);
/// The most messages of one batch. Each batch waits for a sync.
const BATCH: usize = 256;
/// Busy levels share that number, because producers wait behind all their batches. Each level may have so many.
const BATCH_MIN: usize = 32;
/// The most bytes of one batch.
const BATCH_BYTES: usize = 256 << 10;
/// The pause of a level after a failed delivery.
const FAILED_PAUSE: Duration = Duration::from_secs(1);
/// How far the clocks of two brokers may differ, or a clock may have been set back, without any message being delivered early.
const CLOCKS_APART_MS: i64 = 60_000;
/// How often the log gets the progress: a new leader may repeat what was delivered since.
const PROGRESS_PERIOD: Duration = Duration::from_millis(200);

/// What the service needs.
#[derive(Debug)]
pub(crate) struct DelayParts {
    pub(crate) writer: Arc<MessageWriter>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) feature: Arc<DelayFeature>,
    pub(crate) timers: Arc<TimerProgress>,
    pub(crate) config: Arc<LiveConfig>,
}

/// Starts the service.
pub(crate) fn start(parts: DelayParts) -> Result<DeliveryService, BrokerError> {
    let (runtime, wake, ending) =
        (parts.writer.runtime.clone(), parts.feature.activity.wake().clone(), Ending::default());
    let now = runtime.now();
    let level = |level| Level {
        level,
        next: None,
        batch: None,
        guard: None,
        look_at: now,
        rests_until: None,
        moved_until: 0,
        is_behind_timers: false,
    };
    let levels = Levels {
        levels: (1..=parts.writer.delay_levels.max()).map(level).collect(),
        parts,
        advanced: BTreeMap::new(),
        guards: Vec::new(),
        progress_due: now,
        is_progress_lost: Arc::default(),
        wake: wake.clone(),
        ending: ending.clone(),
    };
    DeliveryService::start(&runtime, "delay-service", &wake, ending, levels)
}

/// One delay level.
#[derive(Debug)]
struct Level {
    level: u32,
    /// The next queue offset to deliver; `None` until this broker leads.
    next: Option<u64>,
    /// Messages that are being appended.
    batch: Option<Batch>,
    /// Makes a leadership transfer wait for the batch and its progress, so that the next leader does not repeat it.
    guard: Option<TransferGuard>,
    /// The level is not checked before this time, unless a batch ends. This is no wall clock, which may be set back.
    look_at: Instant,
    /// Set when the last check found nothing due: without a new message, the next one is needed at this time.
    rests_until: Option<Instant>,
    /// The timers' queue may hold earlier messages of this level before this offset; 0 once they are delivered.
    moved_until: u64,
    /// Whether the last check found a due message that has to wait for those.
    is_behind_timers: bool,
}

struct Levels {
    parts: DelayParts,
    levels: Vec<Level>,
    /// Progress that the log does not have yet.
    advanced: BTreeMap<u32, i64>,
    /// The guards of the batches in `advanced`.
    guards: Vec<TransferGuard>,
    progress_due: Instant,
    /// Whether the log has refused some progress.
    is_progress_lost: Arc<AtomicBool>,
    wake: Wake,
    ending: Ending,
}

impl Work for Levels {
    fn step(&mut self, now: Instant) -> Next {
        let is_stopping = self.ending.is_near();
        let is_active = self.parts.feature.activity.is_recent(now);
        if !self.parts.writer.log.is_leader() {
            if is_paused(&*self.parts.writer.log) && !self.finish(now) {
                return Next::At(now + TICK);
            }
            for level in &mut self.levels {
                (level.next, level.batch, level.guard, level.look_at) = (None, None, None, now);
            }
            self.advanced.clear();
            self.guards.clear();
            let pause = if is_active || is_paused(&*self.parts.writer.log) { TICK } else { UNUSED_PERIOD };
            return if is_stopping { self.ending.end() } else { Next::At(now + pause) };
        }
        let now_ms = self.parts.writer.runtime.unix_ms();
        let mut levels = std::mem::take(&mut self.levels);
        for number in 0..levels.len() {
            self.end_batch(&mut levels[number], now);
            let busy = levels.iter().filter(|level| level.batch.is_some()).count();
            let level = &mut levels[number];
            if level.batch.is_none() && level.look_at <= now && !is_stopping {
                level.look_at = now + self.serve(level, BATCH_MIN.max(BATCH / (busy + 1)), now, now_ms);
            }
        }
        self.levels = levels;
        if is_stopping && self.finish(now) {
            return self.ending.end();
        }
        self.propose_progress(now);
        // A level with a current batch is woken when that ends. During a stop no level begins another one.
        let waiting = self.levels.iter().filter(|level| level.batch.is_none() && !is_stopping);
        let next = waiting.map(|level| level.look_at).min().unwrap_or(now + TICK).min(now + TICK);
        // `None` is less than any time, so one level that does not rest keeps all awake.
        let rest = self.levels.iter().map(|level| level.rests_until).min().flatten();
        let next = rest.filter(|_| !is_active && !is_stopping).unwrap_or(next);
        let next = if self.guards.is_empty() { next } else { next.min(now + TRANSFER_TICK) };
        Next::At(if self.advanced.is_empty() { next } else { next.min(self.progress_due) })
    }
}

impl DueWork for Levels {
    /// A level that pauses after a failure keeps its pause.
    fn look_again(&mut self, now: Instant) {
        self.parts.feature.activity.note();
        self.levels
            .iter_mut()
            .filter(|level| level.look_at <= now + TICK)
            .for_each(|level| level.look_at = now);
    }

    fn has_caught_up(&self, now: Instant) -> bool {
        let waits = |level: &Level| {
            level.batch.is_none()
                && !level.is_behind_timers
                && now < level.look_at
                && level.look_at <= now + TICK
        };
        !self.parts.writer.log.is_leader() || self.levels.iter().all(waits)
    }
}

impl Levels {
    /// Proposes the progress at once, before a stop or a leadership transfer. Returns whether no batch is left.
    fn finish(&mut self, now: Instant) -> bool {
        let mut levels = std::mem::take(&mut self.levels);
        levels.iter_mut().for_each(|level| self.end_batch(level, now));
        self.levels = levels;
        self.progress_due = now;
        self.propose_progress(now);
        self.levels.iter().all(|level| level.batch.is_none())
    }

    fn end_batch(&mut self, level: &mut Level, now: Instant) {
        let Some(Outcome { next, failed, moved_until }) = level.batch.as_ref().and_then(Batch::outcome)
        else {
            return;
        };
        level.batch = None;
        self.guards.extend(level.guard.take());
        level.look_at = now;
        level.moved_until = moved_until.map_or(0, |end| end.max(level.moved_until));
        self.advance(level, next);
        if let Some(error) = failed {
            tracing::warn!(level = level.level, %error, "failed to deliver delayed messages; will retry");
            level.look_at = now + FAILED_PAUSE;
        }
    }

    fn advance(&mut self, level: &mut Level, next: u64) {
        level.next = Some(next);
        self.advanced.insert(level.level, signed(next));
    }

    /// Proposes the progress. Until the log has it, messages may be delivered twice, and retention keeps them.
    fn propose_progress(&mut self, now: Instant) {
        if self.is_progress_lost.swap(false, Relaxed) {
            self.advanced
                .extend(self.levels.iter().filter_map(|level| Some((level.level, signed(level.next?)))));
        }
        if self.advanced.is_empty() || now < self.progress_due {
            return;
        }
        self.progress_due = now + PROGRESS_PERIOD;
        let delivered = Delivered { levels: std::mem::take(&mut self.advanced) };
        let is_lost = Arc::clone(&self.is_progress_lost);
        let done = move |outcome: Result<(), _>| _ = is_lost.fetch_or(outcome.is_err(), Relaxed);
        self.parts.writer.log.propose(&[delivered.into()], Box::new(done));
        self.guards.clear();
    }

    /// Begins to deliver up to `batch` due messages of one level; returns the time until the next check.
    fn serve(&mut self, level: &mut Level, batch: usize, now: Instant, now_ms: i64) -> Duration {
        (level.rests_until, level.is_behind_timers) = (None, false);
        match self.deliver(level, batch, now, now_ms) {
            Ok(pause) => pause,
            Err(error) => {
                tracing::warn!(level = level.level, %error, "failed to read delayed messages; will retry");
                FAILED_PAUSE
            }
        }
    }

    fn deliver(
        &mut self,
        level: &mut Level,
        batch: usize,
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
                    "delayed messages were deleted with the log before their delivery"
                );
                level.next = Some(min);
                min
            }
            Some(next) => next,
            None => self.begin(level, min, max),
        };
        if from >= max {
            level.rests_until = Some(now + UNUSED_PERIOD);
            return Ok(TICK);
        }
        let moves_before = self.parts.feature.moves_before.load(Relaxed);
        let position = store.queue_positions().needed_from(topic::SCHEDULE, queue, from);
        let is_move = position < moves_before;
        let admission = if is_move { Admission::Move } else { Admission::Delivery };
        let due_until_ms = now_ms.min(self.timers_done_ms(level));
        // A message that is due moves by its delivery. As a timer it would need its space twice more.
        let to_timers =
            is_move && self.read(level.level, from, 1, now_ms, due_until_ms)?.0.status != GetStatus::Found;
        let until_ms = if to_timers { i64::MAX } else { due_until_ms };
        for count_max in [batch, 1] {
            let (read, next_due) = self.read(level.level, from, count_max, now_ms, until_ms)?;
            if read.status != GetStatus::Found {
                // Entries without a message, or messages that retention deleted, are skipped.
                if next_due == i64::MAX && read.next_begin_offset > from {
                    self.advance(level, read.next_begin_offset);
                    return Ok(Duration::ZERO);
                }
                if next_due <= now_ms {
                    level.is_behind_timers = true;
                    return Ok(TIMERS_TICK);
                }
                let wait = Duration::from_millis(u64::try_from(next_due.saturating_sub(now_ms)).unwrap_or(0));
                level.rests_until = Some(now + wait.min(WAITING_PERIOD));
                return Ok(wait.min(TICK));
            }
            match self.delayed(level.level, &read.slices, now_ms, to_timers) {
                Ok(mut messages) => {
                    if is_move {
                        let count = messages
                            .partition_point(|delayed| delayed.message.physical_offset < moves_before);
                        messages.truncate(count.max(1));
                    }
                    let (writer, topics) = (&self.parts.writer, &self.parts.topics);
                    // The order matters: the answer of `is_leader` stays valid while `guard` is held.
                    let guard = writer.log.defer_transfer();
                    if !writer.log.is_leader() {
                        return Ok(TICK);
                    }
                    level.guard = guard;
                    level.batch = Some(Batch::begin(writer, topics, &messages, admission, &self.wake));
                    return Ok(Duration::ZERO);
                }
                // One of them is damaged. They are read one by one, so that it delays no other.
                Err(BrokerError::Message(_)) if count_max > 1 => {}
                Err(BrokerError::Message(error)) => {
                    store.report_damage(position)?;
                    tracing::error!(level = level.level, offset = from, %error, "skipping a corrupt delayed message");
                    self.advance(level, read.next_begin_offset);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Duration::ZERO)
    }

    /// The timers have delivered this level's moved messages that are due up to this time. While an operator has stopped the
    /// timers, the levels continue without them.
    fn timers_done_ms(&self, level: &Level) -> i64 {
        if level.moved_until == 0 || self.parts.config.get().store.timer_delivery_stopped {
            return i64::MAX;
        }
        self.parts.timers.delivered_until_ms(level.moved_until)
    }

    /// Reads the messages of a level that are due up to `until_ms`. Also returns when the first of the others is due.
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
        let is_due = |due: i64| {
            let due = believable(due, now_ms, delay);
            if due <= until_ms {
                return next_due.load(Relaxed) == i64::MAX;
            }
            next_due.fetch_min(due, Relaxed);
            false
        };
        let bytes_max = self.parts.writer.batch_bytes_max().min(BATCH_BYTES);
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

    /// The messages that were read, with their due times if they move to the timers. The error is that of a damaged message.
    fn delayed<'a>(
        &self,
        level: u32,
        slices: &'a [Bytes],
        now_ms: i64,
        to_timers: bool,
    ) -> Result<Vec<Delayed<'a>>, BrokerError> {
        let writer = &self.parts.writer;
        let queue = writer.store.find_queue(topic::SCHEDULE, DelayLevels::queue(level));
        let delay = writer.delay_levels.due_ms(level, 0);
        let mut found = Vec::new();
        for message in slices.iter().flat_map(|slice| MessageView::iter(slice)) {
            let message = message?;
            message.verify_crc()?;
            let mut for_timers = None;
            if to_timers {
                let unit =
                    queue.as_ref().map(|queue| queue.unit(message.queue_offset)).transpose()?.flatten();
                let by_level = || message.store_timestamp.saturating_add(delay);
                let due_ms = unit.map_or_else(by_level, |unit| unit.tags_code);
                for_timers = Some(believable(due_ms, now_ms, delay));
            }
            found.push(Delayed { message, for_timers });
        }
        Ok(found)
    }

    /// The first offset of a level when this broker begins to lead. Progress beyond the queue's end belongs to another log: the
    /// queue was emptied, and its new messages must be delivered, also after a restart.
    /// Source: RocketMQ `ScheduleMessageService.correctDelayOffset`.
    fn begin(&mut self, level: &mut Level, min: u64, max: u64) -> u64 {
        let known =
            self.parts.feature.progress.get(level.level).and_then(|offset| u64::try_from(offset).ok());
        let from = known.unwrap_or(min).clamp(min, max.max(min));
        if known.is_some_and(|known| known > from) {
            self.advance(level, from);
        }
        level.next = Some(from);
        // An earlier leader may have moved messages of this level.
        level.moved_until = self.parts.writer.store.max_offset(topic::TIMER, 0);
        from
    }
}

/// The due time of a message with `due` in its consume queue entry. No message waits much longer than its level's delay. One that
/// seems to was stored before the clock was set back, or before the levels were changed, and is due now.
/// Source: RocketMQ `ScheduleMessageService.correctDeliverTimestamp`, which has no tolerance: it delivers a message from a broker
/// with a slightly faster clock, or one that was stored after `now` was read, at once, by its whole delay too early.
fn believable(due: i64, now: i64, delay: i64) -> i64 {
    if due > now.saturating_add(delay).saturating_add(CLOCKS_APART_MS) { now } else { due }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_due_at_once_only_if_the_clock_went_back_by_over_a_minute() {
        const HOUR: i64 = 3_600_000;
        for (due, now, delay, believed) in [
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
            assert_eq!(believable(due, now, delay), believed, "{due} at {now} after {delay}");
        }
    }
}
