//! Decides when a poll is due, and how long its results may be shown.
//!
//! Invariant: polls are rare while no page is open, and the first request after that wakes them.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};

use crate::monitor::now_ms;

/// The least time between two polls while no page is open.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(15);
/// A page counts as open for this long after its last request.
const ACTIVITY_TTL_MS: i64 = 60_000;
/// The shortest pause. A rate over less time would be noise.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// A result counts as too old once its successor is overdue by this long.
const OVERDUE_MS: i64 = 10_000;

/// Whether a page is open, and since when.
#[derive(Debug, Default)]
pub(super) struct PageActivity {
    last_request_ms: AtomicI64,
    active_since: AtomicI64,
    activated: Notify,
}

impl PageActivity {
    /// Records a request of a page.
    pub fn record_page_request(&self, now: i64) {
        if now - self.last_request_ms.swap(now, Relaxed) >= ACTIVITY_TTL_MS {
            self.active_since.store(now, Relaxed);
            self.activated.notify_waiters();
        }
    }

    /// The time of the first request after the console was last idle.
    pub fn active_since(&self) -> i64 {
        self.active_since.load(Relaxed)
    }

    /// Whether a page is open.
    pub fn is_active(&self) -> bool {
        now_ms() - self.last_request_ms.load(Relaxed) < ACTIVITY_TTL_MS
    }

    /// The poll interval: `active_interval` while a page is open, otherwise at least `IDLE_POLL_INTERVAL`.
    pub fn interval(&self, active_interval: Duration) -> Duration {
        if self.is_active() { active_interval } else { active_interval.max(IDLE_POLL_INTERVAL) }
    }

    /// Sleeps for `interval`, unless a page has opened since the poll `started`. Always sleeps at least `PAUSE_MIN`.
    pub async fn pause(&self, started: i64, interval: Duration) {
        let (activated, earliest) = (self.activated.notified(), Instant::now() + PAUSE_MIN);
        if self.active_since() <= started {
            let _ = timeout(interval, activated).await;
        }
        sleep_until(earliest).await;
    }
}

/// The milliseconds from one result of a poll to the next while a page is open. It grows with the cluster.
#[derive(Debug, Default)]
pub(super) struct PollCycle(AtomicI64);

impl PollCycle {
    /// Records how long a poll and its pause take together.
    pub fn set(&self, round: Duration) {
        self.0.store(i64::try_from(round.as_millis()).unwrap_or(i64::MAX), Relaxed);
    }

    /// Whether a result from the time `at` may still be shown.
    pub fn is_current(&self, at: i64) -> bool {
        now_ms() - at - OVERDUE_MS <= self.0.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_first_request_after_an_idle_time_ends_a_pause() {
        let (page_activity, active_interval) = (PageActivity::default(), Duration::from_secs(5));
        let paused = async |started, request_at: Option<i64>| {
            let start = Instant::now();
            let request = async {
                tokio::time::sleep(Duration::from_secs(3)).await;
                request_at.into_iter().for_each(|now| page_activity.record_page_request(now));
            };
            let pause = async {
                page_activity.pause(started, page_activity.interval(active_interval)).await;
                start.elapsed()
            };
            tokio::join!(pause, request).0
        };
        let now = now_ms();
        assert_eq!(paused(now, None).await, IDLE_POLL_INTERVAL);
        assert_eq!(paused(now, Some(now + 1)).await, Duration::from_secs(3));
        assert_eq!(paused(now, None).await, PAUSE_MIN, "this poll began before the page was opened");
        assert_eq!(paused(now + 2, Some(now + 3)).await, active_interval);
    }

    #[test]
    fn the_results_of_a_long_poll_last_longer() {
        let (cycle, at) = (PollCycle::default(), now_ms() - 100_000);
        cycle.set(Duration::from_secs(5));
        assert!(cycle.is_current(now_ms()) && !cycle.is_current(at));
        cycle.set(Duration::from_secs(300));
        assert!(cycle.is_current(at));
    }
}
