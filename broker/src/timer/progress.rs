//! The progress of the timers, for administration, recalls, retention and the delay levels.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use runtime::{Activity, watch};
use timer::{Snapshot, TimerStore};
use tokio::sync::oneshot;

use crate::log::LogError;

/// A recall is late if its message is already being delivered. The broker remembers at most so many until it responds to them.
const LATE_MAX: usize = 10_000;
/// How often the rates are computed.
const RATES_PERIOD: Duration = Duration::from_secs(10);

/// The most requests that wait for a snapshot.
const SNAPSHOTS_MAX: usize = 8;
/// How long the timers' thread may take to make one.
const SNAPSHOT_WITHIN: Duration = Duration::from_secs(3);

/// The number of waiting timers, and the timers; `None` if there has never been one.
type Waiting = Option<(u64, Snapshot)>;

/// The state that the timers' thread shares with others.
#[derive(Debug)]
pub struct TimerProgress {
    /// The queue offset up to which the queue was read.
    read: watch::Sender<u64>,
    /// Recalls, by queue offset, of messages that were already being delivered.
    late: Mutex<VecDeque<u64>>,
    waiting: AtomicU64,
    behind_ms: AtomicU64,
    delivered_before_ms: AtomicI64,
    came: AtomicU64,
    delivered: AtomicU64,
    rates: Mutex<Rates>,
    /// Requests that wait for a snapshot.
    snapshots: Mutex<Vec<oneshot::Sender<Waiting>>>,
    /// The queue offset from which on the log has to keep the queue.
    needed_from: AtomicU64,
    /// The position of the log before which waiting messages shall move; 0 when the timers' thread has taken the request.
    moves_before: AtomicU64,
    /// The queue offset up to which the queue was read, and the first due time among those of its messages that wait.
    first_due: Mutex<(u64, Option<i64>)>,
    /// Wakes the timers' thread.
    pub(crate) activity: Activity,
}

#[derive(Debug, Default)]
struct Rates {
    since: Option<(Instant, u64, u64)>,
    rates: (f64, f64),
}

/// The figures for administration.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct TimerFigures {
    /// The queue offset up to which the queue was read.
    pub read: u64,
    /// The number of waiting messages.
    pub waiting: u64,
    /// How late the first of them is, in ms.
    pub behind_ms: u64,
    /// Every message that was due before this time is delivered.
    pub delivered_before_ms: i64,
    /// New messages per second.
    pub came_rate: f64,
    /// Delivered messages per second.
    pub delivered_rate: f64,
}

impl Default for TimerProgress {
    fn default() -> Self {
        Self {
            read: watch::Sender::new(0),
            late: Mutex::default(),
            waiting: AtomicU64::new(0),
            behind_ms: AtomicU64::new(0),
            delivered_before_ms: AtomicI64::new(0),
            came: AtomicU64::new(0),
            delivered: AtomicU64::new(0),
            rates: Mutex::default(),
            snapshots: Mutex::default(),
            needed_from: AtomicU64::new(0),
            moves_before: AtomicU64::new(0),
            first_due: Mutex::default(),
            activity: Activity::default(),
        }
    }
}

impl TimerProgress {
    /// The current figures.
    pub fn figures(&self) -> TimerFigures {
        let (came_rate, delivered_rate) = self.rates.lock().rates;
        TimerFigures {
            read: *self.read.borrow(),
            waiting: self.waiting.load(Relaxed),
            behind_ms: self.behind_ms.load(Relaxed),
            delivered_before_ms: self.delivered_before_ms.load(Relaxed),
            came_rate,
            delivered_rate,
        }
    }

    /// The timers as they are now, from the thread that owns them.
    pub(crate) async fn snapshot(&self) -> Result<Waiting, LogError> {
        let (sender, receiver) = oneshot::channel();
        {
            let mut snapshots = self.snapshots.lock();
            snapshots.retain(|sender| !sender.is_closed());
            if snapshots.len() >= SNAPSHOTS_MAX {
                return Err(LogError::Busy);
            }
            snapshots.push(sender);
        }
        self.activity.note();
        tokio::time::timeout(SNAPSHOT_WITHIN, receiver).await.ok().and_then(Result::ok).ok_or(LogError::Busy)
    }

    /// Has the timers' thread move the waiting messages before this position of the log.
    pub(crate) fn move_before(&self, position: u64) {
        self.moves_before.store(position, Relaxed);
        self.activity.note();
    }

    /// The messages before this queue offset are delivered if they are due up to the returned time.
    pub(crate) fn delivered_until_ms(&self, queue_offset: u64) -> i64 {
        match *self.first_due.lock() {
            (read, _) if read < queue_offset => i64::MIN,
            (_, first_due_ms) => first_due_ms.map_or(i64::MAX, |due_ms| due_ms.saturating_sub(1)),
        }
    }

    /// The queue offset before which every later snapshot has the messages that wait.
    pub(crate) fn known_until(&self) -> u64 {
        self.first_due.lock().0
    }

    pub(super) fn note_first_due(&self, read: u64, due_ms: Option<i64>) {
        *self.first_due.lock() = (read, due_ms);
    }

    pub(super) fn take_move(&self) -> u64 {
        self.moves_before.swap(0, Relaxed)
    }

    pub(super) fn needed_from(&self) -> u64 {
        self.needed_from.load(Relaxed)
    }

    pub(super) fn note_needed(&self, queue_offset: u64) {
        self.needed_from.store(queue_offset, Relaxed);
    }

    /// Serves the requests that wait for a snapshot.
    pub(super) fn send_snapshots(&self, timers: Option<&TimerStore>) {
        let senders = std::mem::take(&mut *self.snapshots.lock());
        for sender in senders {
            drop(sender.send(timers.map(|timers| (timers.waiting(), timers.snapshot()))));
        }
    }

    /// Waits until the queue was read beyond this offset.
    pub(super) async fn wait_for(&self, queue_offset: u64) {
        // The sender lives as long as `self`.
        drop(self.read.subscribe().wait_for(|read| *read > queue_offset).await);
    }

    /// Whether the recall at this queue offset came too late. Returns true only once.
    pub(super) fn was_late(&self, queue_offset: u64) -> bool {
        let mut late = self.late.lock();
        let at = late.iter().position(|known| *known == queue_offset);
        at.is_some_and(|at| late.remove(at).is_some())
    }

    pub(super) fn note_late(&self, queue_offset: u64) {
        let mut late = self.late.lock();
        if late.len() >= LATE_MAX {
            late.pop_front();
        }
        late.push_back(queue_offset);
    }

    pub(super) fn note_read(&self, queue_offset: u64) {
        self.read.send_if_modified(|read| std::mem::replace(read, queue_offset) != queue_offset);
    }

    pub(super) fn count_came(&self) {
        self.came.fetch_add(1, Relaxed);
    }

    pub(super) fn count_delivered(&self, count: usize) {
        self.delivered.fetch_add(count as u64, Relaxed);
    }

    pub(super) fn note_waiting(&self, waiting: u64, next_due_ms: Option<i64>, now_ms: i64, now: Instant) {
        let before_ms = next_due_ms.unwrap_or(now_ms).min(now_ms);
        self.waiting.store(waiting, Relaxed);
        self.behind_ms.store(u64::try_from(now_ms.saturating_sub(before_ms)).unwrap_or(0), Relaxed);
        self.delivered_before_ms.store(before_ms, Relaxed);
        let counts = (self.came.load(Relaxed), self.delivered.load(Relaxed));
        let mut rates = self.rates.lock();
        let (since, came, delivered) = *rates.since.get_or_insert((now, counts.0, counts.1));
        let seconds = now.saturating_duration_since(since).as_secs_f64();
        if seconds >= RATES_PERIOD.as_secs_f64() {
            rates.rates = ((counts.0 - came) as f64 / seconds, (counts.1 - delivered) as f64 / seconds);
            rates.since = Some((now, counts.0, counts.1));
        }
    }
}
