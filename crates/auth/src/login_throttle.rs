//! Throttles connections with repeated login failures.
//!
//! Valid clients can share an address and a user name with failing ones: after a password change, both passwords come
//! from the same machines. So no request is rejected here; only the failing connection is paused.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The consecutive failures allowed before throttling starts. A misconfigured client fails on many threads at once.
const FAILURE_BURST: u32 = 20;
/// The time until one failure expires, and also the pause after each failure beyond the burst.
const FAILURE_TTL: Duration = Duration::from_secs(1);
/// The most (host, name) pairs tracked. Beyond this the table is cleared.
const ENTRIES_MAX: usize = 10_000;
/// Names are truncated to this length.
const NAME_CHARS_MAX: usize = 64;

/// A leaky bucket of login failures per host and user name, stored as the time when it will be empty.
#[derive(Debug, Default)]
pub struct LoginThrottle {
    expiries: Mutex<HashMap<(IpAddr, Box<str>), Instant>>,
}

impl LoginThrottle {
    /// Counts a failure. Returns how long to pause its connection, if at all.
    pub fn record_failure(&self, host: IpAddr, name: &str, now: Instant) -> Option<Duration> {
        let mut expiries = self.expiries.lock();
        if expiries.len() >= ENTRIES_MAX {
            expiries.retain(|_, expires_at| *expires_at > now);
            if expiries.len() >= ENTRIES_MAX {
                expiries.clear();
            }
        }
        let name = name.chars().take(NAME_CHARS_MAX).collect::<String>();
        let expires_at = expiries.entry((host, name.into())).or_insert(now);
        // Cap the bucket at one burst, so that many failing connections are throttled no longer than one.
        let latest = now + FAILURE_TTL * FAILURE_BURST;
        *expires_at = ((*expires_at).max(now) + FAILURE_TTL).min(latest);
        (*expires_at == latest).then_some(FAILURE_TTL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failure_beyond_the_burst_is_delayed_by_a_second() {
        let (throttle, start) = (LoginThrottle::default(), Instant::now());
        let (host, other) = ("10.0.0.1".parse().unwrap(), "10.0.0.2".parse().unwrap());
        let (mut now, mut guesses) = (start, 0);
        while now < start + Duration::from_secs(100) {
            now += throttle.record_failure(host, "admin", now).unwrap_or(Duration::from_millis(1));
            guesses += 1;
        }
        assert!((115..=125).contains(&guesses), "{guesses} in 100 s");
        assert_eq!(throttle.record_failure(other, "admin", now), None);
        assert_eq!(throttle.record_failure(host, "bob", now), None);
        assert_eq!(
            throttle.record_failure(host, "admin", now + Duration::from_secs(30)),
            None,
            "all is forgotten"
        );
    }

    #[test]
    fn the_number_of_tracked_hosts_is_bounded() {
        let (throttle, now) = (LoginThrottle::default(), Instant::now());
        for host in 0..30_000_u32 {
            throttle.record_failure(IpAddr::from(host.to_be_bytes()), "admin", now);
        }
        assert!(throttle.expiries.lock().len() <= ENTRIES_MAX);
    }
}
