//! Tracks the sync latency of a log, and detects syncs that are far slower than the baseline (the usual latency).

use std::time::{Duration, Instant};

/// A sync is slow if it takes this multiple of the baseline.
const SLOW_FACTOR: u32 = 100;
/// A shorter sync is never slow: a thread may wait this long for a core.
const SLOW_MIN: Duration = Duration::from_millis(50);
/// A longer sync is slow on every disk.
const SLOW_MAX: Duration = Duration::from_millis(500);
/// A disk is fast if its baseline is at most this.
const FAST_MAX: Duration = Duration::from_millis(2);
/// Each sync is allowed extra time to write its bytes at this rate.
const BYTES_PER_MICROSECOND: u64 = 50;
/// A streak of consecutive slow syncs ends when the disk has been idle for this long.
const SLOW_STREAK_TTL: Duration = Duration::from_secs(1);
/// After a slow streak of this length, the slow latency becomes the baseline.
const BASELINE_RESET_DELAY: Duration = Duration::from_secs(600);

/// A snapshot of a log's sync latency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SyncLatency {
    /// How long the running sync has taken so far; zero if there is none.
    pub current: Duration,
    /// The total duration of the latest consecutive slow syncs (about 100 times the baseline). A hanging sync counts
    /// while it runs.
    pub slow_streak: Duration,
    /// How long the last sync took.
    pub last: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct SyncLatencyTracker {
    /// The usual latency: a moving average that falls quickly and rises slowly.
    baseline: Option<Duration>,
    last: Duration,
    /// When the next sync was first requested.
    requested_at: Option<Instant>,
    /// The size of the running sync.
    bytes: u64,
    /// The total duration of the current slow streak, and when its last sync ended.
    slow: Option<(Duration, Instant)>,
}

impl SyncLatencyTracker {
    /// Records that a caller waits for a sync. Only the first request reads the clock.
    pub(crate) fn record_request(&mut self, now: impl FnOnce() -> Instant) {
        self.requested_at.get_or_insert_with(now);
    }

    /// Records that no caller waits any more, although no sync has run.
    pub(crate) fn cancel_request(&mut self) {
        self.requested_at = None;
    }

    pub(crate) fn record_start(&mut self, bytes: u64, now: impl FnOnce() -> Instant) {
        self.record_request(now);
        self.bytes = bytes;
    }

    pub(crate) fn record_end(&mut self, now: Instant) {
        let Some(since) = self.requested_at.take() else { return };
        let took = now.saturating_duration_since(since);
        self.last = took;
        let slow_streak_before = self.slow_streak_before(since);
        if slow_streak_before >= BASELINE_RESET_DELAY {
            (self.baseline, self.slow) = (Some(took), None);
        } else if self.is_slow(took) {
            self.slow = Some((slow_streak_before + took, now));
        } else {
            self.slow = None;
            self.baseline = Some(match self.baseline {
                Some(baseline) if took > baseline => baseline + (took - baseline) / 64,
                Some(baseline) => baseline - (baseline - took) / 4,
                None => took,
            });
        }
        self.bytes = 0;
    }

    pub(crate) fn latency(&self, now: Instant) -> SyncLatency {
        let since = self.requested_at.unwrap_or(now);
        let current = now.saturating_duration_since(since);
        let slow = if self.is_slow(current) { current } else { Duration::ZERO };
        SyncLatency { current, slow_streak: self.slow_streak_before(since) + slow, last: self.last }
    }

    pub(crate) fn is_fast(&self) -> bool {
        self.slow.is_none() && self.baseline.is_some_and(|baseline| baseline <= FAST_MAX)
    }

    fn slow_streak_before(&self, moment: Instant) -> Duration {
        let is_recent = |(_, ended): &(Duration, Instant)| moment < *ended + SLOW_STREAK_TTL;
        self.slow.filter(is_recent).map_or(Duration::ZERO, |(took, _)| took)
    }

    fn is_slow(&self, took: Duration) -> bool {
        let limit =
            self.baseline.map_or(SLOW_MAX, |baseline| (baseline * SLOW_FACTOR).clamp(SLOW_MIN, SLOW_MAX));
        took >= limit + Duration::from_micros(self.bytes / BYTES_PER_MICROSECOND)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Fixture {
        tracker: SyncLatencyTracker,
        now: Instant,
    }

    impl Fixture {
        fn with_syncs_of(ms: u64) -> Self {
            let mut fixture = Self { tracker: SyncLatencyTracker::default(), now: Instant::now() };
            assert_eq!(fixture.run_syncs(100, ms, 0), 0);
            fixture
        }

        /// Returns the slow streak afterwards, in milliseconds.
        fn run_syncs(&mut self, count: u32, ms: u64, bytes: u64) -> u128 {
            for _ in 0..count {
                self.tracker.record_start(bytes, || self.now);
                self.now += Duration::from_millis(ms);
                self.tracker.record_end(self.now);
            }
            self.advance(0)
        }

        fn advance(&mut self, ms: u64) -> u128 {
            self.now += Duration::from_millis(ms);
            self.tracker.latency(self.now).slow_streak.as_millis()
        }
    }

    #[test]
    fn syncs_that_take_a_hundred_times_as_long_are_slow_until_one_is_not() {
        let mut fixture = Fixture::with_syncs_of(1);
        assert_eq!(fixture.run_syncs(1_000, 100, 0), 100_000);
        assert_eq!(fixture.run_syncs(1, 99, 0), 0);
        assert_eq!(
            Fixture::with_syncs_of(1).run_syncs(6_010, 100, 0),
            0,
            "after ten minutes they are the usual ones"
        );
        assert_eq!(Fixture::with_syncs_of(4).run_syncs(1, 300, 0), 0);
        assert_eq!(Fixture::with_syncs_of(0).run_syncs(1, 49, 0), 0, "a thread may wait as long for a core");
    }

    #[test]
    fn a_sync_that_hangs_is_slow_before_it_ends_on_every_disk() {
        for baseline_ms in [0, 1, 100] {
            let mut fixture = Fixture::with_syncs_of(baseline_ms);
            fixture.tracker.record_request(|| fixture.now);
            assert_eq!(
                [fixture.advance(10), fixture.advance(490), fixture.advance(60_000)],
                [0, 500, 60_500]
            );
        }
    }

    #[test]
    fn a_large_sync_has_time_for_its_bytes() {
        assert_eq!(Fixture::with_syncs_of(1).run_syncs(1, 300, 16 << 20), 0);
        assert_eq!(Fixture::with_syncs_of(1).run_syncs(1, 600, 16 << 20), 600);
    }

    #[test]
    fn an_idle_disk_does_not_stay_slow() {
        let mut fixture = Fixture::with_syncs_of(1);
        assert_eq!([fixture.run_syncs(1, 700, 0), fixture.advance(900), fixture.advance(100)], [700, 700, 0]);
    }
}
