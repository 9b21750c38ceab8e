//! Rate-limits failed sign-ins per user name, across all connections.
//!
//! Invariant: a name gets [`BURST`] wrong passwords, then one every [`REFILL_INTERVAL`]. Unknown names are limited in
//! the same way, so that responses do not reveal which users exist. At most [`UNKNOWN_NAMES_MAX`] unknown names are
//! tracked, and they never evict a real user's name.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

/// Wrong passwords in a row that need no wait.
pub(super) const BURST: u32 = 5;
/// A name regains one attempt per interval.
pub(super) const REFILL_INTERVAL: Duration = Duration::from_secs(5);
/// The most unknown names that are tracked; they take a few MiB.
const UNKNOWN_NAMES_MAX: usize = 65_536;

/// A token bucket for each user name.
#[derive(Debug, Default)]
pub(super) struct LoginThrottle {
    /// Keys are hashes, so that a long name takes no more memory than a short one.
    hasher: RandomState,
    /// When each name's bucket is full again.
    refilled_at: HashMap<u64, Instant>,
    /// The unknown names, ordered by `refilled_at` for eviction.
    unknown: BTreeSet<(Instant, u64)>,
}

impl LoginThrottle {
    /// How long this name must wait for its next attempt; `None` if it may try now.
    pub fn retry_after(&self, name: &str, now: Instant) -> Option<Duration> {
        let left = self.refilled_at.get(&self.hasher.hash_one(name))?.saturating_duration_since(now);
        Some(left.saturating_sub(REFILL_INTERVAL * (BURST - 1))).filter(|wait| !wait.is_zero())
    }

    /// Records a wrong password.
    pub fn record_failure(&mut self, name: &str, is_user: bool, now: Instant) {
        let key = self.hasher.hash_one(name);
        let before = self.refilled_at.get(&key).copied().unwrap_or(now);
        let refilled_at = before.max(now) + REFILL_INTERVAL;
        self.refilled_at.insert(key, refilled_at);
        if is_user {
            return;
        }
        self.unknown.remove(&(before, key));
        self.unknown.insert((refilled_at, key));
        while let Some(&(first, key)) = self.unknown.first()
            && (first <= now || self.unknown.len() > UNKNOWN_NAMES_MAX)
        {
            self.unknown.pop_first();
            self.refilled_at.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_gets_a_burst_and_then_one_attempt_per_interval() {
        for is_user in [true, false] {
            let (mut throttle, start) = (LoginThrottle::default(), Instant::now());
            let mut checked = 0;
            for now in (0..60_000).map(|ms| start + Duration::from_millis(ms)) {
                if throttle.retry_after("ann", now).is_none() {
                    throttle.record_failure("ann", is_user, now);
                    checked += 1;
                }
            }
            assert_eq!(checked, BURST + 11);
            assert_eq!(
                throttle.retry_after("ann", start + Duration::from_secs(58)),
                Some(Duration::from_secs(2))
            );
            assert_eq!(throttle.retry_after("bob", start), None);
        }
    }

    #[test]
    fn a_flood_of_names_takes_bounded_memory_and_frees_no_name() {
        let (mut throttle, now) = (LoginThrottle::default(), Instant::now());
        for _ in 0..BURST {
            throttle.record_failure("ann", true, now);
            throttle.record_failure("no such user", false, now);
        }
        (0..UNKNOWN_NAMES_MAX + 100).for_each(|name| throttle.record_failure(&name.to_string(), false, now));
        assert_eq!(throttle.refilled_at.len(), UNKNOWN_NAMES_MAX + 1);
        assert!(
            throttle.retry_after("ann", now).is_some() && throttle.retry_after("no such user", now).is_some()
        );
        throttle.record_failure("later", false, now + REFILL_INTERVAL * BURST);
        assert_eq!(throttle.unknown.len(), 1, "names that have their attempts back are forgotten");
    }
}
