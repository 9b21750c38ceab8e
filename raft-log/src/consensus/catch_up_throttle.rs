//! Throttles a lagging follower's catch-up while clients write.
//!
//! At full speed, catch-up would occupy the consensus thread, the cores and the disk, and clients would wait.
//! Invariant: the lag shrinks however fast the log grows, and without writes there is no limit.

use std::time::{Duration, Instant};

use crate::bulk::COPY_BYTES_MAX;
use crate::config::ENTRY_BYTES_MAX;

/// Followers that lag by at least this much are throttled.
const THROTTLED_LAG_BYTES: u64 = 4 * 1024 * 1024;
/// The most bytes per second by which the lag shrinks, whatever the bulk read budget allows: the consensus thread reads them.
const RATE_MAX: u64 = 375_000_000;
/// How much unused time carries over, so that late timers cost no throughput.
const CARRY_OVER_MAX: Duration = Duration::from_millis(4);
/// The most log growth that is sent unthrottled. A follower that keeps up may be missing all entries in flight: one of
/// the maximum size, and three of 5 MiB before it.
const CREDIT_BYTES_MAX: u64 = 2 * ENTRY_BYTES_MAX;
/// Clients count as idle when the log has not grown for this long.
const IDLE_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Default)]
pub(crate) struct CatchUpThrottle {
    /// The end of the log at the last `schedule`.
    end: Option<u64>,
    /// When `schedule` last saw the log grow.
    grew_at: Option<Instant>,
    /// Present while the limit applies.
    active: Option<ThrottleState>,
}

#[derive(Debug, Clone)]
struct ThrottleState {
    /// By how much the last request reduced the lag.
    progress_bytes: u64,
    /// The time up to which the requests so far have used the rate.
    used_until: Instant,
    /// Log growth that has not been sent yet. It does not count against the rate.
    credit_bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendSchedule {
    Now,
    /// After yielding, not before `from`, and after charging the bulk read budget.
    Throttled {
        from: Instant,
        charged_bytes: usize,
    },
}

impl CatchUpThrottle {
    /// Schedules the next request to a follower that is `lag_bytes` behind `end`.
    pub(crate) fn schedule(&mut self, end: u64, lag_bytes: u64, now: Instant) -> SendSchedule {
        let growth = end.saturating_sub(self.end.replace(end).unwrap_or(end));
        if growth > 0 {
            self.grew_at = Some(now);
        }
        let is_idle = self.grew_at.is_none_or(|grew_at| now.duration_since(grew_at) > IDLE_TIMEOUT);
        if lag_bytes < THROTTLED_LAG_BYTES || is_idle {
            self.active = None;
            return SendSchedule::Now;
        }
        let state =
            self.active.get_or_insert(ThrottleState { progress_bytes: 0, used_until: now, credit_bytes: 0 });
        state.credit_bytes = (state.credit_bytes + growth).min(CREDIT_BYTES_MAX);
        state.used_until = state.used_until.max(now.checked_sub(CARRY_OVER_MAX).unwrap_or(now));
        let from = if state.credit_bytes >= COPY_BYTES_MAX as u64 { now } else { state.used_until };
        SendSchedule::Throttled { from, charged_bytes: std::mem::take(&mut state.progress_bytes) as usize }
    }

    /// Resets after a lost request. Log growth while a follower is unreachable counts as backlog.
    pub(crate) fn restart(&mut self, end: u64) {
        self.end = Some(end);
        self.active = None;
    }

    pub(crate) fn record_sent(&mut self, bytes: u64) {
        let Some(state) = &mut self.active else { return };
        state.progress_bytes = bytes.saturating_sub(state.credit_bytes);
        state.credit_bytes = state.credit_bytes.saturating_sub(bytes);
        state.used_until += Duration::from_nanos(state.progress_bytes * 1_000_000_000 / RATE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const TICK: Duration = Duration::from_millis(1);

    /// Serves a follower on a clock with coarse ticks, while the log grows by `growth` a tick. Returns how much was
    /// sent in the second second.
    fn sent_in_a_second(growth: u64) -> u64 {
        let (start, mut throttle) = (Instant::now(), CatchUpThrottle::default());
        let (mut end, mut sent) = (u64::MAX / 2, 0);
        throttle.schedule(end - growth, THROTTLED_LAG_BYTES, start);
        // A reader that has to wait sends when its time has come, and looks at the log only afterwards.
        let mut waiting = None;
        for tick in 0..2000 {
            let now = start + TICK * tick;
            while let SendSchedule::Throttled { from, .. } =
                *waiting.get_or_insert_with(|| throttle.schedule(end, THROTTLED_LAG_BYTES, now))
                && from <= now
            {
                waiting = None;
                throttle.record_sent(COPY_BYTES_MAX as u64);
                sent += if tick < 1000 { 0 } else { COPY_BYTES_MAX as u64 };
            }
            end += growth;
        }
        sent
    }

    #[test]
    fn the_distance_shrinks_at_the_same_pace_however_fast_the_log_grows() {
        for growth in [1, 100_000, 1_000_000] {
            let shrunk = sent_in_a_second(growth).saturating_sub(growth * 1000);
            assert!(shrunk.abs_diff(RATE_MAX) < RATE_MAX / 100, "{shrunk} bytes beside a growth of {growth}");
        }
    }

    #[test]
    fn what_the_log_grew_by_while_a_follower_was_away_is_charged() {
        let now = Instant::now();
        let mut throttle = CatchUpThrottle::default();
        throttle.schedule(0, 0, now);
        throttle.schedule(1 << 30, 1 << 30, now);
        throttle.restart(2 << 30);
        throttle.schedule(2 << 30, 2 << 30, now);
        throttle.record_sent(1000);
        assert_matches!(
            throttle.schedule(2 << 30, 2 << 30, now),
            SendSchedule::Throttled { charged_bytes: 1000, .. }
        );
    }

    #[test]
    fn followers_near_the_end_and_followers_of_a_quiet_log_do_not_wait() {
        let (start, mut throttle) = (Instant::now(), CatchUpThrottle::default());
        let mut next = |end, lag_bytes, now| throttle.schedule(end, lag_bytes, now);
        let at_once = SendSchedule::Now;
        assert_eq!(next(1 << 40, 1 << 30, start), at_once, "nothing grew yet");
        assert_eq!(next(1 << 40, 1 << 30, start + TICK), at_once);
        let bulk = next((1 << 40) + 1, 1 << 30, start + TICK);
        assert_eq!(bulk, SendSchedule::Throttled { from: start + TICK, charged_bytes: 0 });
        assert_eq!(next((1 << 40) + 2, 1000, start + TICK), at_once, "the rest is everyday traffic");
        assert_eq!(next((1 << 40) + 2, 1 << 30, start + TICK * 2 + IDLE_TIMEOUT), at_once);
    }
}
