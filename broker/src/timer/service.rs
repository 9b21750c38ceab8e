//! The timers' thread: reads the queue on every broker, and delivers due messages on the leader.
//!
//! Always true: the timer store has the state of the queue up to the offset that was read, and nothing else changes it. So a batch
//! is removed when its note has been read, like on every other broker, and the next one begins after that: after a crash, at most
//! one batch is delivered twice. For the same reason a new leader reads everything that the previous one wrote before it delivers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use disk::{Bug, Disk, planted};
use protocol::topic::TIMER;
use runtime::{Next, Wake, Work};
use store::StoreError;
use timer::{BatchLimit, TimerError};

use super::delivery::{self, Delivery};
use super::progress::TimerProgress;
use super::queue_reader::QueueReader;
use super::refresh::{Refresh, Step};
use super::rocketmq_checkpoint::RocketMqCheckpoint;
use crate::catch_up::DueWork;
use crate::config::LiveConfig;
use crate::delivery::{DeliveryService, Ending, UNUSED_PERIOD};
use crate::error::BrokerError;
use crate::message::MessageWriter;
use crate::topic::TopicTable;

/// How often the queue is checked while messages arrive: a message may be due this soon after its arrival.
const TICK: Duration = Duration::from_millis(20);
/// The pause after a failure.
const FAILED_PAUSE: Duration = Duration::from_secs(1);
/// How often the files are synced. A restart reads the queue again from there.
const SYNC_PERIOD: Duration = Duration::from_secs(1);
/// How often to check for a note that is stored and cannot be read yet.
const NOTE_TICK: Duration = Duration::from_millis(1);
/// The most reads of the queue between two checks for due messages.
const READS_MAX: usize = 64;
/// The most messages of one batch, and their bytes. A leadership transfer waits for a batch.
const BATCH: BatchLimit = BatchLimit { count: 2_048, bytes: 4 << 20 };
/// The directory under the store's root.
const DIRECTORY: &str = "timers";

/// What the timers need.
pub(crate) struct TimerParts {
    pub(crate) writer: Arc<MessageWriter>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) progress: Arc<TimerProgress>,
    pub(crate) rocketmq: Arc<RocketMqCheckpoint>,
}

/// Starts to read and deliver.
pub(crate) fn start(parts: TimerParts) -> Result<DeliveryService, BrokerError> {
    let (runtime, ending) = (parts.writer.runtime.clone(), Ending::default());
    let wake = parts.progress.activity.wake().clone();
    let now = runtime.now();
    let timers = Timers {
        reader: None,
        ended_at: (!parts.writer.log.has_peers()).then(|| parts.writer.store.max_offset(TIMER, 0)),
        parts,
        deliver_from: None,
        delivery: None,
        is_rocketmq_noted: false,
        found_none_due: false,
        has_read_all: false,
        refresh: None,
        paused_until: now,
        sync_at: now,
        refresh_at: now,
        wake: wake.clone(),
        ending: ending.clone(),
    };
    DeliveryService::start(&runtime, "timers", &wake, ending, timers)
}

struct Timers {
    parts: TimerParts,
    /// Opened when the queue has its first message.
    reader: Option<QueueReader>,
    /// The end of the queue at the start, until the files are open. `None` for a replica, which may still have to apply some of
    /// it.
    ended_at: Option<u64>,
    /// On a leader: it delivers once the queue was read up to this offset.
    deliver_from: Option<u64>,
    delivery: Option<Delivery>,
    /// Whether the log has a note of what a RocketMQ broker delivered before us.
    is_rocketmq_noted: bool,
    /// Whether the last step has read the whole queue, and found no message that is due.
    found_none_due: bool,
    /// Whether the queue has been read to its end once. Before that, nothing is known to be delivered.
    has_read_all: bool,
    refresh: Option<Refresh>,
    /// Nothing is delivered before this time, because the log refused a message.
    paused_until: Instant,
    sync_at: Instant,
    /// Nothing is copied before this time, because the last step of that failed.
    refresh_at: Instant,
    wake: Wake,
    ending: Ending,
}

impl Work for Timers {
    fn step(&mut self, now: Instant) -> Next {
        let is_stopping = self.ending.is_near();
        match self.work(now, is_stopping) {
            Ok(_) if is_stopping && self.delivery.is_none() => self.end(),
            Ok(next) => next,
            Err(error) if is_stopping => {
                tracing::warn!(%error, "the timers failed; rebuilding them from the log");
                self.end()
            }
            Err(error) => {
                tracing::warn!(%error, "the timers failed; delayed messages will be late");
                // After a failed sync the content of the files is unknown. A full disk has lost nothing, and neither has a read
                // that waits for a repair.
                let is_repaired = matches!(&error, BrokerError::Store(StoreError::RepairPending { .. }));
                if !is_repaired && !matches!(&error, BrokerError::Disk(error) if error.is_full()) {
                    (self.reader, self.deliver_from) = (None, None);
                }
                Next::At(now + FAILED_PAUSE)
            }
        }
    }
}

impl DueWork for Timers {
    fn look_again(&mut self, _now: Instant) {
        self.parts.progress.activity.note();
    }

    fn has_caught_up(&self, _now: Instant) -> bool {
        let TimerParts { writer, config, .. } = &self.parts;
        self.found_none_due || !writer.log.is_leader() || config.get().store.timer_delivery_stopped
    }
}

impl Timers {
    fn end(&mut self) -> Next {
        if let Some(reader) = &mut self.reader
            && let Err(error) = reader.timers.sync()
        {
            tracing::warn!(%error, "failed to sync the timers; they can be rebuilt from the log");
        }
        self.ending.end()
    }

    fn work(&mut self, now: Instant, is_stopping: bool) -> Result<Next, BrokerError> {
        let writer = Arc::clone(&self.parts.writer);
        self.found_none_due = false;
        if self.reader.is_none() {
            if writer.store.max_offset(TIMER, 0) == 0 {
                self.found_none_due = true;
                self.parts.progress.send_snapshots(None);
                let is_active = self.parts.progress.activity.is_recent(now);
                return Ok(Next::At(now + if is_active { TICK } else { UNUSED_PERIOD }));
            }
            self.reader = Some(self.open()?);
        }
        let leads = writer.log.is_leader();
        self.end_delivery(leads, now)?;
        self.see_to_damage()?;
        // A slave's checkpoint is its present master's, and counts only when it takes over.
        if let Some(reader) = self.reader.as_mut().filter(|_| leads || writer.log.has_peers()) {
            reader.delivered_at_rocketmq = self.parts.rocketmq.delivered(writer.runtime.unix_ms());
        }
        let has_more = self.read(leads)?;
        self.has_read_all |= !has_more;
        self.parts.progress.send_snapshots(self.reader.as_ref().map(|reader| &reader.timers));
        if !leads {
            (self.deliver_from, self.refresh, self.is_rocketmq_noted) = (None, None, false);
        } else if !is_stopping {
            self.copy(now);
            if now >= self.paused_until && self.delivery.is_none() && self.may_deliver() {
                self.deliver(writer.runtime.unix_ms())?;
                self.found_none_due &= !has_more;
            }
        }
        self.tidy_up(now, has_more)
    }

    fn open(&mut self) -> Result<QueueReader, TimerError> {
        let TimerParts { writer, config, disk, progress, .. } = &self.parts;
        let directory = config.get().root_dir().join(DIRECTORY);
        let mut reader = QueueReader::open(disk, directory, Arc::clone(&writer.store), Arc::clone(progress))?;
        // The files of an earlier release may be ahead of a log whose end a power cut took.
        if self.ended_at.is_some_and(|end| reader.next_offset() > end) {
            reader.begin_anew()?;
        }
        self.ended_at = None;
        Ok(reader)
    }

    /// Reads timers that the disk has damaged from the log again.
    fn see_to_damage(&mut self) -> Result<(), TimerError> {
        let Some(reader) = &mut self.reader else { return Ok(()) };
        let in_copies = self.refresh.as_ref().map_or(0, Refresh::damaged_bytes);
        if reader.make_whole(reader.timers.damaged_bytes().max(in_copies))? {
            (self.deliver_from, self.refresh) = (None, None);
        }
        Ok(())
    }

    /// Reads new messages; returns whether there are more.
    fn read(&mut self, leads: bool) -> Result<bool, BrokerError> {
        let Some(reader) = &mut self.reader else { return Ok(false) };
        if leads && self.deliver_from.is_none() {
            let end = self.parts.writer.store.max_offset(TIMER, 0);
            if reader.next_offset() > end {
                // These files belong to a log that was replaced by this one.
                reader.begin_anew()?;
            }
            self.deliver_from = Some(end);
        }
        let has_floor = self.parts.writer.log.has_peers();
        for _ in 0..READS_MAX {
            if !reader.read(leads, has_floor)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether this leader has read everything that it must know.
    fn is_up_to_date(&self) -> bool {
        let (Some(reader), Some(from)) = (&self.reader, self.deliver_from) else { return false };
        reader.next_offset() >= from
    }

    fn may_deliver(&self) -> bool {
        self.is_up_to_date() && !self.parts.config.get().store.timer_delivery_stopped
    }

    fn deliver(&mut self, now_ms: i64) -> Result<(), BrokerError> {
        let Some(reader) = &mut self.reader else { return Ok(()) };
        // The order matters: the answer of `is_leader` stays valid while `guard` is held.
        let guard = self.parts.writer.log.defer_transfer();
        if !self.parts.writer.log.is_leader() {
            return Ok(());
        }
        if !std::mem::replace(&mut self.is_rocketmq_noted, true)
            && let Some(delivered) = self.parts.rocketmq.delivered(now_ms)
            && delivered.seen > reader.timers.range().began
        {
            let flight = delivery::write(&self.parts.writer, delivered.into(), &self.wake);
            let timers = Vec::new();
            self.delivery = Some(Delivery { timers, delivered, flight, is_noted: true, _guard: guard });
            return Ok(());
        }
        let limit = BatchLimit { bytes: BATCH.bytes.min(self.parts.writer.batch_bytes_max()), ..BATCH };
        let Some(batch) = reader.timers.due(now_ms, limit) else {
            self.found_none_due = true;
            return Ok(());
        };
        if reader.make_whole(batch.damaged_bytes)? {
            self.deliver_from = None;
            return Ok(());
        }
        reader.handed_over_ms = batch.delivered.due_ms;
        if batch.timers.is_empty() {
            // All of them were recalled. The next leader finds that out itself.
            return Ok(reader.timers.forget(batch.delivered)?);
        }
        let TimerParts { writer, topics, .. } = &self.parts;
        let flight = delivery::deliver(writer, topics, &batch.timers, 0..batch.timers.len(), &self.wake);
        let (timers, delivered) = (batch.timers, batch.delivered);
        self.delivery = Some(Delivery { timers, delivered, flight, is_noted: false, _guard: guard });
        Ok(())
    }

    /// Continues the current batch. Refused messages are appended again.
    fn end_delivery(&mut self, leads: bool, now: Instant) -> Result<(), TimerError> {
        let Some(delivery) = &mut self.delivery else { return Ok(()) };
        let Some(landed) = delivery.flight.landed() else { return Ok(()) };
        let TimerParts { writer, topics, progress, .. } = &self.parts;
        if let Some(error) = landed.error {
            if !leads {
                // The next leader delivers it.
                self.delivery = None;
            } else if now >= self.paused_until {
                tracing::warn!(count = landed.failed.len(), %error, "failed to append delayed messages that are due");
                self.paused_until = now + FAILED_PAUSE;
                delivery.flight = if delivery.is_noted {
                    delivery::write(writer, delivery.delivered.into(), &self.wake)
                } else {
                    delivery::deliver(writer, topics, &delivery.timers, landed.failed.into_iter(), &self.wake)
                };
            }
        } else if delivery.is_noted {
            // The next batch is due once this note has been read.
            self.deliver_from = self.deliver_from.map(|from| from.max(landed.end));
            self.delivery = None;
        } else {
            progress.count_delivered(delivery.timers.len());
            if planted(Bug::TimerUnnoted) {
                let delivered = delivery.delivered;
                self.delivery = None;
                return self.reader.as_mut().map_or(Ok(()), |reader| reader.timers.forget(delivered));
            }
            delivery.is_noted = true;
            delivery.flight = delivery::write(writer, delivery.delivered.into(), &self.wake);
        }
        Ok(())
    }

    /// Copies waiting messages that pin old segments, or that the log no longer has. A copy must precede the note of its
    /// message's delivery, so nothing is copied while such a note is on its way.
    fn copy(&mut self, now: Instant) {
        let is_noting = self.delivery.as_ref().is_some_and(|delivery| delivery.is_noted);
        let may_copy = now >= self.refresh_at && self.is_up_to_date() && !is_noting;
        let Some(reader) = self.reader.as_ref().filter(|_| may_copy) else { return };
        let TimerParts { writer, progress, .. } = &self.parts;
        if self.refresh.is_none() {
            self.refresh = Refresh::begin(reader, &writer.store, progress.take_move());
        }
        let Some(refresh) = &mut self.refresh else { return };
        match refresh.step(writer, reader, &self.wake) {
            Ok(Step::More) => self.wake.wake(),
            Ok(Step::Waits) => {}
            Ok(Step::Done { end }) => {
                // The next one begins when this one's note has been read.
                (self.refresh, self.deliver_from) = (None, self.deliver_from.map(|from| from.max(end)));
            }
            Err(error) => {
                tracing::warn!(%error, "failed to move waiting timers; will retry");
                self.refresh_at = now + FAILED_PAUSE;
            }
        }
    }

    /// Syncs and merges files, and returns when to continue.
    fn tidy_up(&mut self, now: Instant, has_more: bool) -> Result<Next, BrokerError> {
        let Some(reader) = &mut self.reader else { return Ok(Next::At(now + TICK)) };
        let now_ms = self.parts.writer.runtime.unix_ms();
        let wait_ms = reader.timers.next_due_ms().map_or(i64::MAX, |due_ms| due_ms.saturating_sub(now_ms));
        self.parts.progress.note_first_due(reader.next_offset(), reader.timers.next_due_ms());
        // A slave cannot move a timer, and its master may never do so. Its own files keep what it has read.
        let log = &self.parts.writer.log;
        let is_slave = !log.has_peers() && !log.is_leader();
        if !is_slave {
            self.parts.progress.note_needed(reader.timers.range().complete_from);
        }
        let has_work = reader.timers.maintain()?;
        if now >= self.sync_at {
            self.sync_at = now + SYNC_PERIOD;
            reader.release_if_empty()?;
            reader.timers.sync()?;
            if is_slave {
                self.parts.progress.note_needed(reader.next_offset());
            }
            let next_due_ms = reader.timers.next_due_ms();
            let known_ms = if self.has_read_all { now_ms } else { 0 };
            self.parts.progress.note_waiting(reader.timers.waiting(), next_due_ms, known_ms, now);
        }
        if has_more || has_work {
            return Ok(Next::Now);
        }
        if self.deliver_from.is_some() && !self.is_up_to_date() {
            return Ok(Next::At(now + NOTE_TICK));
        }
        let is_active = self.parts.progress.activity.is_recent(now);
        let rests = !is_active && self.delivery.is_none() && self.refresh.is_none();
        // The next sync also notices a wall clock that was set.
        let pause = if rests { self.sync_at - now } else { TICK };
        // Due messages that are still here are being delivered, or wait for a leader.
        let wait = u64::try_from(wait_ms).ok().filter(|wait| *wait > 0).map(Duration::from_millis);
        Ok(Next::At(now + wait.map_or(TICK, |wait| wait.min(pause))))
    }
}
