//! When a poll is due, and for how long its results may be shown.
//!
//! Always true: polls are rare while no page is open, and the first request after that ends their pauses.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};

use crate::watch::now_ms;

/// The least time between two polls while no page is open.
const IDLE_PERIOD: Duration = Duration::from_secs(15);
/// A page counts as open for so long after its last request.
const WATCHING_MS: i64 = 60_000;
/// The shortest pause. A rate over less time would be noise.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// How long the next results of a poll may be overdue before the last ones are too old.
const OVERDUE_MS: i64 = 10_000;

/// Whether a page is open, and since when.
#[derive(Debug, Default)]
pub(super) struct Attention {
    last_asked: AtomicI64,
    opened: AtomicI64,
    opening: Notify,
}

impl Attention {
    /// Records a request of a page.
    pub fn note_asked(&self, now: i64) {
        if now - self.last_asked.swap(now, Relaxed) >= WATCHING_MS {
            self.opened.store(now, Relaxed);
            self.opening.notify_waiters();
        }
    }

    /// The time of the first request after the console was last idle.
    pub fn opened(&self) -> i64 {
        self.opened.load(Relaxed)
    }

    /// Whether a page is open.
    pub fn is_watched(&self) -> bool {
        now_ms() - self.last_asked.load(Relaxed) < WATCHING_MS
    }

    /// The pause of a poll that has this one while a page is open.
    pub fn period(&self, watched: Duration) -> Duration {
        if self.is_watched() { watched } else { watched.max(IDLE_PERIOD) }
    }

    /// Sleeps after a poll that began at `began`, for `period` or until a page opens.
    pub async fn pause(&self, began: i64, period: Duration) {
        let (opening, earliest) = (self.opening.notified(), Instant::now() + PAUSE_MIN);
        if self.opened() <= began {
            let _ = timeout(period, opening).await;
        }
        sleep_until(earliest).await;
    }
}

/// The time from one result of a poll to the next while a page is open. It grows with the cluster.
#[derive(Debug, Default)]
pub(super) struct Pace(AtomicI64);

impl Pace {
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
        let (attention, watched) = (Attention::default(), Duration::from_secs(5));
        let paused = async |began, asked: Option<i64>| {
            let start = Instant::now();
            let ask = async {
                tokio::time::sleep(Duration::from_secs(3)).await;
                asked.into_iter().for_each(|now| attention.note_asked(now));
            };
            let pause = async {
                attention.pause(began, attention.period(watched)).await;
                start.elapsed()
            };
            tokio::join!(pause, ask).0
        };
        let now = now_ms();
        assert_eq!(paused(now, None).await, IDLE_PERIOD);
        assert_eq!(paused(now, Some(now + 1)).await, Duration::from_secs(3));
        assert_eq!(paused(now, None).await, PAUSE_MIN, "this poll began before the page was opened");
        assert_eq!(paused(now + 2, Some(now + 3)).await, watched);
    }

    #[test]
    fn the_results_of_a_long_poll_last_longer() {
        let (pace, at) = (Pace::default(), now_ms() - 100_000);
        pace.set(Duration::from_secs(5));
        assert!(pace.is_current(now_ms()) && !pace.is_current(at));
        pace.set(Duration::from_secs(300));
        assert!(pace.is_current(at));
    }
}
