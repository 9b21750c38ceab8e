//! How fast a follower catches up: as fast as the commits of clients allow. Rules without I/O.
//!
//! What a catch-up costs clients depends on disks, network and cores. So the rate begins low, and rises until commits take twice as long
//! as they did at the lowest rate (docs/adr/0009).

use std::time::{Duration, Instant};

use crate::membership::replica::CommitTimes;

/// The limits of the rate, in bytes a second.
pub(super) const RATE_MIN: u64 = 24_000_000;
pub(super) const RATE_MAX: u64 = 375_000_000;
/// The rate changes at most once in this time.
const PERIOD: Duration = Duration::from_millis(50);
/// Commits are slow when they take so many times as long as usual.
const SLOW_FACTOR: u32 = 2;
/// No shorter commit is slow: a thread may wait as long for a core.
const SLOW_MIN: Duration = Duration::from_millis(2);

/// The rate of one catch-up.
#[derive(Debug, Clone)]
pub(super) struct CatchUpRate {
    bytes_per_second: u64,
    /// When the present period began, and the commits before it.
    period: (Instant, CommitTimes),
    /// How long a commit takes at the lowest rate.
    usual: Option<Duration>,
    /// Whether commits were slow at some rate. Until then the rate doubles.
    has_met_limit: bool,
}

impl CatchUpRate {
    pub(super) fn new(now: Instant, commits: CommitTimes) -> Self {
        Self { bytes_per_second: RATE_MIN, period: (now, commits), usual: None, has_met_limit: false }
    }

    pub(super) fn bytes_per_second(&self) -> u64 {
        self.bytes_per_second
    }

    /// Ends the period if its time is over and it has a commit.
    pub(super) fn adapt(&mut self, now: Instant, commits: CommitTimes) {
        let (began, before) = self.period;
        let Some(took) = commits.mean_since(before).filter(|_| now >= began + PERIOD) else { return };
        self.period = (now, commits);
        let (rate, usual) = (self.bytes_per_second, self.usual.unwrap_or(took));
        // The load of clients changes. A lower rate cannot help against commits that are slow at the lowest one.
        self.usual = Some(if rate == RATE_MIN || took < usual { (usual * 7 + took) / 8 } else { usual });
        let is_slow = took > (usual * SLOW_FACTOR).max(SLOW_MIN);
        self.has_met_limit |= is_slow;
        let next = match (is_slow, self.has_met_limit) {
            (true, _) => rate / 2,
            (false, true) => rate + rate / 8,
            (false, false) => rate * 2,
        };
        self.bytes_per_second = next.clamp(RATE_MIN, RATE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rates of so many periods, on a machine whose commits take `took_ms(period, rate)`.
    fn rates(periods: u32, took_ms: impl Fn(u32, u64) -> u64) -> Vec<u64> {
        let (start, mut commits) = (Instant::now(), CommitTimes::default());
        let mut rate = CatchUpRate::new(start, commits);
        let period = |number| {
            commits.add(Duration::from_millis(took_ms(number, rate.bytes_per_second())));
            rate.adapt(start + PERIOD * number, commits);
            rate.bytes_per_second()
        };
        (1..=periods).map(period).collect()
    }

    #[test]
    fn the_highest_rate_is_reached_at_once_where_commits_do_not_suffer() {
        for took_ms in [0, 1, 50] {
            assert!(rates(100, |_, _| took_ms)[3..].iter().all(|rate| *rate == RATE_MAX), "{took_ms}");
        }
    }

    #[test]
    fn the_rate_stays_near_what_the_machine_has_to_spare() {
        const SPARE: u64 = 100_000_000;
        let rates = rates(1_000, |_, rate| if rate > SPARE { 30 } else { 4 });
        let near = SPARE / 2..=SPARE + SPARE / 8;
        assert!(rates[10..].iter().all(|rate| near.contains(rate)), "{rates:?}");
    }

    #[test]
    fn commits_that_became_slow_for_another_reason_hold_the_rate_down_only_for_a_while() {
        let rates = rates(60, |period, _| if period < 10 { 1 } else { 40 });
        assert!(rates[10..].contains(&RATE_MIN) && rates.last() == Some(&RATE_MAX), "{rates:?}");
    }
}
