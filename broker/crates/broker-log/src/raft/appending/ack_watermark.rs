//! Estimates, on a follower, how much of the log the leader has acknowledged to producers.
//!
//! A leader can crash between a commit and its ack, so the newest committed messages may be unacknowledged. A leader
//! with slow disks may also have responded "outcome unknown" seconds before the commit. The log grows little then, so
//! its last bytes count as unacknowledged too.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// A live leader acknowledges a message within this time after its followers learn of the commit.
const ACK_DELAY_MAX: Duration = Duration::from_millis(250);
/// A follower notices within this time that its leader is lost.
const LEADER_LOSS_TIMEOUT: Duration = Duration::from_secs(1);
/// This many bytes at the log's end count as unacknowledged, however old they are.
const IN_DOUBT_BYTES: u64 = 256 << 10;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct AckWatermark {
    /// Times and commit positions: those within `ACK_DELAY_MAX` of the newest sample, and one older.
    samples: VecDeque<(Instant, u64)>,
    /// The sampled positions within `IN_DOUBT_BYTES` of the newest.
    tail_positions: VecDeque<u64>,
    /// When a leader was last known.
    leader_seen_at: Instant,
}

impl AckWatermark {
    /// `position` is the applied position at startup.
    pub(super) fn new(position: u64, now: Instant) -> Self {
        Self {
            samples: VecDeque::from([(now, position)]),
            tail_positions: VecDeque::new(),
            leader_seen_at: now,
        }
    }

    /// Records the commit position. Called only while there is a leader.
    pub(super) fn record_commit(&mut self, committed: u64, now: Instant) {
        self.leader_seen_at = now;
        let Some((since, last)) = self.samples.back().copied() else { return };
        if committed <= last || now < since + SAMPLE_INTERVAL {
            return;
        }
        self.samples.push_back((now, committed));
        while self.samples.get(1).is_some_and(|(since, _)| *since + ACK_DELAY_MAX <= now) {
            self.samples.pop_front();
        }
        self.tail_positions.push_back(committed);
        while self.tail_positions.front().is_some_and(|position| position + IN_DOUBT_BYTES < committed) {
            self.tail_positions.pop_front();
        }
    }

    /// Messages after this position may be unacknowledged.
    pub(super) fn position(&self) -> u64 {
        debug_assert!(!self.samples.is_empty(), "one sample is always retained");
        let ends = (self.samples.front(), self.samples.back());
        let (Some((_, first)), Some((since, last))) = ends else { return 0 };
        let leader_outlived_commit =
            self.samples.len() > 1 && *since + LEADER_LOSS_TIMEOUT < self.leader_seen_at;
        let watermark = if leader_outlived_commit { *last } else { *first };
        self.tail_positions.front().map_or(watermark, |position| watermark.min(*position))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_commits_of_a_lost_leader_may_be_unacknowledged() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut watermark = AckWatermark::new(7, start);
        assert_eq!(watermark.position(), 7, "a group that starts again after a crash");
        for step in 1..=100 {
            watermark.record_commit(step * IN_DOUBT_BYTES, at(20 * step));
        }
        // The last sample is at 2,000 ms.
        assert_eq!(watermark.position(), 87 * IN_DOUBT_BYTES);
        watermark.record_commit(100 * IN_DOUBT_BYTES, at(2_900));
        assert_eq!(watermark.position(), 87 * IN_DOUBT_BYTES, "the leader may have been lost at once");
        watermark.record_commit(100 * IN_DOUBT_BYTES, at(3_100));
        assert_eq!(watermark.position(), 99 * IN_DOUBT_BYTES, "it went on for a while without messages");
    }

    #[test]
    fn the_last_bytes_of_a_slow_log_may_be_unacknowledged_however_old_they_are() {
        let start = Instant::now();
        let mut watermark = AckWatermark::new(7, start);
        for second in 1..=30 {
            watermark.record_commit(1_000 * second.min(20), start + Duration::from_secs(second));
        }
        assert_eq!(watermark.position(), 1_000);
    }
}
