//! The progress of the timers, for administration, recalls, retention and the delay levels.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use runtime::{Activity, watch};
use timer::{TimerSnapshot, TimerStore};
use tokio::sync::oneshot;

use crate::log::LogError;

/// The most late recalls that await their response. A recall is late if its message is already being delivered.
const LATE_RECALLS_MAX: usize = 10_000;
const RATES_INTERVAL: Duration = Duration::from_secs(10);

const SNAPSHOT_WAITERS_MAX: usize = 8;
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(3);

/// The count and a snapshot of the pending timers; `None` if the broker has never had one.
type PendingSnapshot = Option<(u64, TimerSnapshot)>;

/// The state that the timers' thread shares with others.
#[derive(Debug)]
pub struct TimerProgress {
    /// The queue offset up to which the queue was read.
    read_offset: watch::Sender<u64>,
    /// Recalls, by queue offset, of messages that were already being delivered.
    late_recalls: Mutex<VecDeque<u64>>,
    pending: AtomicU64,
    lag_ms: AtomicU64,
    delivered_before_ms: AtomicI64,
    enqueued: AtomicU64,
    delivered: AtomicU64,
    rates: Mutex<RateWindow>,
    snapshot_waiters: Mutex<Vec<oneshot::Sender<PendingSnapshot>>>,
    /// The first queue offset that retention must keep.
    needed_from: AtomicU64,
    /// Retention needs the pending messages before this log position copied; 0 once the timer thread has taken the request.
    moves_before: AtomicU64,
    /// The queue offset read so far, and the earliest due time of the pending messages before it.
    first_due: Mutex<(u64, Option<i64>)>,
    /// Wakes the timers' thread.
    pub(crate) activity: Activity,
}

#[derive(Debug, Default)]
struct RateWindow {
    /// The window's start, and the enqueued and delivered counts then.
    since: Option<(Instant, u64, u64)>,
    rates: (f64, f64),
}

/// Timer statistics for admin requests.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct TimerStats {
    /// The queue offset up to which the queue was read.
    pub read_offset: u64,
    /// The number of pending messages.
    pub pending: u64,
    /// How overdue the earliest pending message is, in ms.
    pub lag_ms: u64,
    /// Every message that was due before this time is delivered.
    pub delivered_before_ms: i64,
    /// New messages per second.
    pub enqueue_rate: f64,
    /// Delivered messages per second.
    pub delivered_rate: f64,
}

impl Default for TimerProgress {
    fn default() -> Self {
        Self {
            read_offset: watch::Sender::new(0),
            late_recalls: Mutex::default(),
            pending: AtomicU64::new(0),
            lag_ms: AtomicU64::new(0),
            delivered_before_ms: AtomicI64::new(0),
            enqueued: AtomicU64::new(0),
            delivered: AtomicU64::new(0),
            rates: Mutex::default(),
            snapshot_waiters: Mutex::default(),
            needed_from: AtomicU64::new(0),
            moves_before: AtomicU64::new(0),
            first_due: Mutex::default(),
            activity: Activity::default(),
        }
    }
}

impl TimerProgress {
    /// The current statistics.
    pub fn stats(&self) -> TimerStats {
        let (enqueue_rate, delivered_rate) = self.rates.lock().rates;
        TimerStats {
            read_offset: *self.read_offset.borrow(),
            pending: self.pending.load(Relaxed),
            lag_ms: self.lag_ms.load(Relaxed),
            delivered_before_ms: self.delivered_before_ms.load(Relaxed),
            enqueue_rate,
            delivered_rate,
        }
    }

    /// The timers as they are now, from the thread that owns them.
    pub(crate) async fn snapshot(&self) -> Result<PendingSnapshot, LogError> {
        let (sender, receiver) = oneshot::channel();
        {
            let mut snapshot_waiters = self.snapshot_waiters.lock();
            snapshot_waiters.retain(|sender| !sender.is_closed());
            if snapshot_waiters.len() >= SNAPSHOT_WAITERS_MAX {
                return Err(LogError::Busy);
            }
            snapshot_waiters.push(sender);
        }
        self.activity.signal();
        tokio::time::timeout(SNAPSHOT_TIMEOUT, receiver).await.ok().and_then(Result::ok).ok_or(LogError::Busy)
    }

    /// Makes the timer thread copy the pending messages before this log position to the log's end.
    pub(crate) fn move_before(&self, position: u64) {
        self.moves_before.store(position, Relaxed);
        self.activity.signal();
    }

    /// The due time up to which all messages before this queue offset are delivered.
    pub(crate) fn delivered_until_ms(&self, queue_offset: u64) -> i64 {
        match *self.first_due.lock() {
            (read_offset, _) if read_offset < queue_offset => i64::MIN,
            (_, first_due_ms) => first_due_ms.map_or(i64::MAX, |due_ms| due_ms.saturating_sub(1)),
        }
    }

    /// The queue offset up to which any later snapshot covers all pending messages.
    pub(crate) fn loaded_end_offset(&self) -> u64 {
        self.first_due.lock().0
    }

    pub(super) fn set_first_due(&self, read_offset: u64, due_ms: Option<i64>) {
        *self.first_due.lock() = (read_offset, due_ms);
    }

    pub(super) fn take_move_request(&self) -> u64 {
        self.moves_before.swap(0, Relaxed)
    }

    pub(super) fn needed_from(&self) -> u64 {
        self.needed_from.load(Relaxed)
    }

    pub(super) fn set_needed_from(&self, queue_offset: u64) {
        self.needed_from.store(queue_offset, Relaxed);
    }

    pub(super) fn send_snapshots(&self, timers: Option<&TimerStore>) {
        let senders = std::mem::take(&mut *self.snapshot_waiters.lock());
        for sender in senders {
            drop(sender.send(timers.map(|timers| (timers.pending_count(), timers.snapshot()))));
        }
    }

    /// Waits until the queue was read beyond this offset.
    pub(super) async fn wait_for(&self, queue_offset: u64) {
        // The sender lives as long as `self`.
        drop(self.read_offset.subscribe().wait_for(|read_offset| *read_offset > queue_offset).await);
    }

    /// Whether the recall at this queue offset came too late. Returns true only once.
    pub(super) fn take_late_recall(&self, queue_offset: u64) -> bool {
        let mut late_recalls = self.late_recalls.lock();
        let at = late_recalls.iter().position(|known| *known == queue_offset);
        at.is_some_and(|at| late_recalls.remove(at).is_some())
    }

    pub(super) fn record_late_recall(&self, queue_offset: u64) {
        let mut late_recalls = self.late_recalls.lock();
        if late_recalls.len() >= LATE_RECALLS_MAX {
            late_recalls.pop_front();
        }
        late_recalls.push_back(queue_offset);
    }

    pub(super) fn set_read_offset(&self, queue_offset: u64) {
        self.read_offset
            .send_if_modified(|read_offset| std::mem::replace(read_offset, queue_offset) != queue_offset);
    }

    pub(super) fn count_enqueued(&self) {
        self.enqueued.fetch_add(1, Relaxed);
    }

    pub(super) fn count_delivered(&self, count: usize) {
        self.delivered.fetch_add(count as u64, Relaxed);
    }

    pub(super) fn update_stats(&self, pending: u64, next_due_ms: Option<i64>, now_ms: i64, now: Instant) {
        let before_ms = next_due_ms.unwrap_or(now_ms).min(now_ms);
        self.pending.store(pending, Relaxed);
        self.lag_ms.store(u64::try_from(now_ms.saturating_sub(before_ms)).unwrap_or(0), Relaxed);
        self.delivered_before_ms.store(before_ms, Relaxed);
        let counts = (self.enqueued.load(Relaxed), self.delivered.load(Relaxed));
        let mut rates = self.rates.lock();
        let (since, enqueued, delivered) = *rates.since.get_or_insert((now, counts.0, counts.1));
        let seconds = now.saturating_duration_since(since).as_secs_f64();
        if seconds >= RATES_INTERVAL.as_secs_f64() {
            rates.rates = ((counts.0 - enqueued) as f64 / seconds, (counts.1 - delivered) as f64 / seconds);
            rates.since = Some((now, counts.0, counts.1));
        }
    }
}
