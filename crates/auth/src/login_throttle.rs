//! Failed attempts to sign in: a connection that keeps failing is slowed down, and no other.
//!
//! Clients behind one address share it with clients that fail, even under the same name: after a change of a password the old
//! and the new one come from the same machines. So nothing here refuses a request; it only returns how long the failing
//! connection rests.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How many failures in a row are allowed before a connection has to rest: a wrong configuration has many threads.
const FAILURE_BURST: u32 = 20;
/// How long it takes until one failure is forgotten. A connection that fails beyond the limit rests for the same time.
const FAILURE_TTL: Duration = Duration::from_secs(1);
/// How many hosts and names are remembered. Beyond this all are forgotten.
const ENTRIES_MAX: usize = 10_000;
/// Longer names share an entry.
const NAME_CHARS_MAX: usize = 64;

/// For each host and name, when all its failures will be forgotten: each failure adds to it.
#[derive(Debug, Default)]
pub struct LoginThrottle {
    expiries: Mutex<HashMap<(IpAddr, Box<str>), Instant>>,
}

impl LoginThrottle {
    /// Counts a failure. Returns how long its connection has to rest, if it has to.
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
        // No more than a burst is remembered, so many failing connections rest no longer than one.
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
