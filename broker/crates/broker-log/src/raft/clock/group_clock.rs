//! The wall clock of a replica, which `clock_comparison` corrects (docs/design/retention.md#deletion-in-a-raft-group).
//!
//! Invariant: the broker's time follows a jump of the machine's clock only after a comparison has confirmed it.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Instant;

use runtime::{Clock, watch};

/// A clock that differs from the group's time by this much is wrong.
pub(in crate::raft) const SKEW_MAX_MS: i64 = 1_000;
/// The value of `origin_ms` while the group's time is unknown.
pub(in crate::raft) const UNKNOWN_TIME: i64 = i64::MIN;

/// The wall clock of a broker: its machine's, unless that differs from its Raft group's median time.
#[derive(Debug)]
pub struct GroupClock {
    pub(super) machine: Arc<dyn Clock>,
    started_at: Instant,
    /// The group's time at `started_at`. The monotonic clock advances it between comparisons.
    pub(super) origin_ms: AtomicI64,
    pub(super) uncertainty_ms: AtomicU64,
    /// Whether a quorum of clocks has been compared since the start.
    pub(in crate::raft) is_compared: watch::Sender<bool>,
}

impl GroupClock {
    /// A clock that shows the machine's time until a replica compares it.
    pub fn new(machine: Arc<dyn Clock>) -> Self {
        let (origin_ms, is_compared) = (AtomicI64::new(UNKNOWN_TIME), watch::Sender::new(false));
        Self { started_at: machine.now(), machine, origin_ms, uncertainty_ms: AtomicU64::new(0), is_compared }
    }

    /// By how much the machine's clock is ahead of the group's time; 0 if it is right.
    pub fn ahead_ms(&self) -> i64 {
        self.skew_ms(self.machine.unix_ms())
    }

    /// By how much the group's time may move forward once the unreachable voters report their clocks.
    pub(in crate::raft) fn uncertainty_ms(&self) -> u64 {
        self.uncertainty_ms.load(Ordering::Relaxed)
    }

    fn skew_ms(&self, machine_ms: i64) -> i64 {
        let ahead_ms = match self.origin_ms.load(Ordering::Relaxed) {
            UNKNOWN_TIME => 0,
            origin_ms => self.reading_at_start_ms(machine_ms, self.now()).saturating_sub(origin_ms),
        };
        if ahead_ms.saturating_abs() < SKEW_MAX_MS { 0 } else { ahead_ms }
    }

    /// What a clock showed at `started_at`, if it shows `unix_ms` at `at`.
    pub(in crate::raft) fn reading_at_start_ms(&self, unix_ms: i64, at: Instant) -> i64 {
        let elapsed = at.saturating_duration_since(self.started_at);
        unix_ms.saturating_sub(i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX))
    }
}

impl Clock for GroupClock {
    fn now(&self) -> Instant {
        self.machine.now()
    }

    fn unix_ms(&self) -> i64 {
        let machine_ms = self.machine.unix_ms();
        machine_ms - self.skew_ms(machine_ms)
    }

    fn hour(&self) -> u8 {
        self.machine.hour()
    }
}
