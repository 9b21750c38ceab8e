//! Tracks the longest gap between acknowledgements across many connections.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Times are microseconds on the run's clock.
#[derive(Debug, Default)]
pub(crate) struct AckGapTracker {
    last: AtomicU64,
    longest: AtomicU64,
}

impl AckGapTracker {
    /// Starts as if an acknowledgement had arrived at `now`.
    pub(crate) fn starting_at(now: u64) -> Self {
        Self { last: AtomicU64::new(now), longest: AtomicU64::new(0) }
    }

    pub(crate) fn record_ack(&self, now: u64) {
        let before = self.last.fetch_max(now, Relaxed);
        let gap = now.saturating_sub(before);
        if gap > self.longest.load(Relaxed) {
            self.longest.fetch_max(gap, Relaxed);
        }
    }

    /// The longest gap so far.
    pub(crate) fn longest(&self) -> u64 {
        self.longest.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_gap_is_that_between_two_acks() {
        let tracker = AckGapTracker::starting_at(100);
        [150, 400, 390, 500].into_iter().for_each(|now| tracker.record_ack(now));
        assert_eq!(tracker.longest(), 250);
    }
}
