//! Limits failed sign-ins per user name, over all connections. Pure: time is an argument.
//!
//! Always true: a name gets [`BURST`] wrong passwords, then one every [`INTERVAL`]. Names that do not exist are limited in the same way, so
//! that responses do not tell which exist. At most [`UNKNOWN_MAX`] of those are remembered, and they never displace a user's name.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

/// Wrong passwords in a row that need no wait.
pub(super) const BURST: u32 = 5;
/// The time in which a name gets one attempt back.
pub(super) const INTERVAL: Duration = Duration::from_secs(5);
/// Remembered names that no user has: a few MiB.
const UNKNOWN_MAX: usize = 65_536;

/// The recent failures of each name.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    /// Keys are hashes, so that a long name takes no more memory than a short one.
    hasher: RandomState,
    /// When a name has all its attempts back.
    restored: HashMap<u64, Instant>,
    /// The names that no user has, in the order of that time.
    unknown: BTreeSet<(Instant, u64)>,
}

impl Attempts {
    /// How long this name has to wait for its next attempt; `None` if it has one now.
    pub fn wait(&self, name: &str, now: Instant) -> Option<Duration> {
        let left = self.restored.get(&self.hasher.hash_one(name))?.saturating_duration_since(now);
        Some(left.saturating_sub(INTERVAL * (BURST - 1))).filter(|wait| !wait.is_zero())
    }

    /// Records a wrong password.
    pub fn fail(&mut self, name: &str, is_user: bool, now: Instant) {
        let key = self.hasher.hash_one(name);
        let before = self.restored.get(&key).copied().unwrap_or(now);
        let restored = before.max(now) + INTERVAL;
        self.restored.insert(key, restored);
        if is_user {
            return;
        }
        self.unknown.remove(&(before, key));
        self.unknown.insert((restored, key));
        while let Some(&(first, key)) = self.unknown.first()
            && (first <= now || self.unknown.len() > UNKNOWN_MAX)
        {
            self.unknown.pop_first();
            self.restored.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_gets_a_burst_and_then_one_attempt_per_interval() {
        for is_user in [true, false] {
            let (mut attempts, start) = (Attempts::default(), Instant::now());
            let mut checked = 0;
            for now in (0..60_000).map(|ms| start + Duration::from_millis(ms)) {
                if attempts.wait("ann", now).is_none() {
                    attempts.fail("ann", is_user, now);
                    checked += 1;
                }
            }
            assert_eq!(checked, BURST + 11);
            assert_eq!(attempts.wait("ann", start + Duration::from_secs(58)), Some(Duration::from_secs(2)));
            assert_eq!(attempts.wait("bob", start), None);
        }
    }

    #[test]
    fn a_flood_of_names_takes_bounded_memory_and_frees_no_name() {
        let (mut attempts, now) = (Attempts::default(), Instant::now());
        for _ in 0..BURST {
            attempts.fail("ann", true, now);
            attempts.fail("no such user", false, now);
        }
        (0..UNKNOWN_MAX + 100).for_each(|name| attempts.fail(&name.to_string(), false, now));
        assert_eq!(attempts.restored.len(), UNKNOWN_MAX + 1);
        assert!(attempts.wait("ann", now).is_some() && attempts.wait("no such user", now).is_some());
        attempts.fail("later", false, now + INTERVAL * BURST);
        assert_eq!(attempts.unknown.len(), 1, "names that have their attempts back are forgotten");
    }
}
