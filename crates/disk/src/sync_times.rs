//! Whether the syncs of a log take far longer than they usually do: rules without I/O.

use std::time::{Duration, Instant};

/// A sync is slow when it takes so many times as long as usual.
const SLOW_FACTOR: u32 = 100;
/// No shorter sync is slow: a thread may wait as long for a core.
const SLOW_MIN: Duration = Duration::from_millis(50);
/// A longer sync is slow on every disk.
const SLOW_MAX: Duration = Duration::from_millis(500);
/// A disk is quick if its syncs usually take no longer.
const QUICK_MAX: Duration = Duration::from_millis(2);
/// Each sync has the time to write its bytes at this rate, on top of that.
const BYTES_PER_MICROSECOND: u64 = 50;
/// Slow syncs say nothing about a disk that had nothing to do for so long since.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(1);
/// Syncs that have been slow for so long are the usual ones from then on.
const USUAL_AFTER: Duration = Duration::from_secs(600);

/// How the syncs of a log go at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SyncPace {
    /// How long the present sync has taken so far; zero if there is none.
    pub runs_for: Duration,
    /// How long the latest syncs took together, as far back as each took a hundred times as long as usual. One that hangs counts while it
    /// runs.
    pub slow_for: Duration,
    /// How long the last sync took.
    pub last: Duration,
}

/// The times of one log's syncs.
#[derive(Debug, Default)]
pub(crate) struct SyncTimes {
    /// Follows fast syncs at once and slower ones little by little.
    usual: Option<Duration>,
    last: Duration,
    /// Since when the next sync is waited for.
    wanted_since: Option<Instant>,
    /// The bytes of the sync that runs.
    bytes: u64,
    /// How long the slow syncs since the last other one took together, and when they ended.
    slow: Option<(Duration, Instant)>,
}

impl SyncTimes {
    /// Notes that a caller waits for a sync. The clock is read for the first one only.
    pub(crate) fn wanted(&mut self, now: impl FnOnce() -> Instant) {
        self.wanted_since.get_or_insert_with(now);
    }

    /// Notes that no caller waits any more, although no sync has run.
    pub(crate) fn unwanted(&mut self) {
        self.wanted_since = None;
    }

    /// Notes that a sync of so many bytes begins.
    pub(crate) fn began(&mut self, bytes: u64, now: impl FnOnce() -> Instant) {
        self.wanted(now);
        self.bytes = bytes;
    }

    /// Notes that the sync has ended.
    pub(crate) fn ended(&mut self, now: Instant) {
        let Some(since) = self.wanted_since.take() else { return };
        let took = now.saturating_duration_since(since);
        self.last = took;
        let slow_before = self.slow_before(since);
        if slow_before >= USUAL_AFTER {
            (self.usual, self.slow) = (Some(took), None);
        } else if self.is_slow(took) {
            self.slow = Some((slow_before + took, now));
        } else {
            self.slow = None;
            self.usual = Some(match self.usual {
                Some(usual) if took > usual => usual + (took - usual) / 64,
                Some(usual) => usual - (usual - took) / 4,
                None => took,
            });
        }
        self.bytes = 0;
    }

    pub(crate) fn pace(&self, now: Instant) -> SyncPace {
        let since = self.wanted_since.unwrap_or(now);
        let runs_for = now.saturating_duration_since(since);
        let slow = if self.is_slow(runs_for) { runs_for } else { Duration::ZERO };
        SyncPace { runs_for, slow_for: self.slow_before(since) + slow, last: self.last }
    }

    /// Whether the last sync was not slow, and the usual one is quick.
    pub(crate) fn is_quick(&self) -> bool {
        self.slow.is_none() && self.usual.is_some_and(|usual| usual <= QUICK_MAX)
    }

    fn slow_before(&self, moment: Instant) -> Duration {
        let is_recent = |(_, ended): &(Duration, Instant)| moment < *ended + FORGOTTEN_AFTER;
        self.slow.filter(is_recent).map_or(Duration::ZERO, |(took, _)| took)
    }

    fn is_slow(&self, took: Duration) -> bool {
        let limit = self.usual.map_or(SLOW_MAX, |usual| (usual * SLOW_FACTOR).clamp(SLOW_MIN, SLOW_MAX));
        took >= limit + Duration::from_micros(self.bytes / BYTES_PER_MICROSECOND)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Log {
        times: SyncTimes,
        now: Instant,
    }

    impl Log {
        fn with_syncs_of(ms: u64) -> Self {
            let mut log = Self { times: SyncTimes::default(), now: Instant::now() };
            assert_eq!(log.syncs(100, ms, 0), 0);
            log
        }

        /// Returns for how many milliseconds the log is slow afterwards.
        fn syncs(&mut self, count: u32, ms: u64, bytes: u64) -> u128 {
            for _ in 0..count {
                self.times.began(bytes, || self.now);
                self.now += Duration::from_millis(ms);
                self.times.ended(self.now);
            }
            self.waits(0)
        }

        fn waits(&mut self, ms: u64) -> u128 {
            self.now += Duration::from_millis(ms);
            self.times.pace(self.now).slow_for.as_millis()
        }
    }

    #[test]
    fn syncs_that_take_a_hundred_times_as_long_are_slow_until_one_is_not() {
        let mut log = Log::with_syncs_of(1);
        assert_eq!(log.syncs(1_000, 100, 0), 100_000);
        assert_eq!(log.syncs(1, 99, 0), 0);
        assert_eq!(
            Log::with_syncs_of(1).syncs(6_010, 100, 0),
            0,
            "after ten minutes they are the usual ones"
        );
        assert_eq!(Log::with_syncs_of(4).syncs(1, 300, 0), 0);
        assert_eq!(Log::with_syncs_of(0).syncs(1, 49, 0), 0, "a thread may wait as long for a core");
    }

    #[test]
    fn a_sync_that_hangs_is_slow_before_it_ends_on_every_disk() {
        for usual_ms in [0, 1, 100] {
            let mut log = Log::with_syncs_of(usual_ms);
            log.times.wanted(|| log.now);
            assert_eq!([log.waits(10), log.waits(490), log.waits(60_000)], [0, 500, 60_500]);
        }
    }

    #[test]
    fn a_large_sync_has_time_for_its_bytes() {
        assert_eq!(Log::with_syncs_of(1).syncs(1, 300, 16 << 20), 0);
        assert_eq!(Log::with_syncs_of(1).syncs(1, 600, 16 << 20), 600);
    }

    #[test]
    fn a_disk_with_nothing_to_do_is_not_slow_for_ever() {
        let mut log = Log::with_syncs_of(1);
        assert_eq!([log.syncs(1, 700, 0), log.waits(900), log.waits(100)], [700, 700, 0]);
    }
}
