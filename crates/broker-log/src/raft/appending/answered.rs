//! Up to where the leader had certainly answered its clients when it was lost.
//!
//! A leader answers a message when it is committed, and tells its followers that it is. So a follower knows of the oldest committed
//! messages that they are answered, and of the newest that they may not be. A leader with slow disks may also have answered that the
//! outcome is unknown, seconds before the commit. The log grows little then, so its last bytes count too.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// A living leader answers a message within this time after its followers know that it is committed.
const ANSWERED_WITHIN: Duration = Duration::from_millis(250);
/// A follower notices within this time that its leader is lost.
const LOSS_NOTICED_WITHIN: Duration = Duration::from_secs(1);
/// The entries within so many of the last bytes count as unanswered, however old they are.
const DOUBTED_BYTES: u64 = 256 << 10;
/// The time between two marks.
const MARKS_APART: Duration = Duration::from_millis(10);

/// The progress of the log under a leader.
#[derive(Debug)]
pub(super) struct AnsweredPart {
    /// When everything below these positions was committed: the last one, those of `ANSWERED_WITHIN` before it, and one more.
    marks: VecDeque<(Instant, u64)>,
    /// The positions of the later marks within `DOUBTED_BYTES` of the last one.
    last_bytes: VecDeque<u64>,
    /// When a leader was last known.
    led: Instant,
}

impl AnsweredPart {
    /// At a start, `position` is how far the log is applied.
    pub(super) fn new(position: u64, now: Instant) -> Self {
        Self { marks: VecDeque::from([(now, position)]), last_bytes: VecDeque::new(), led: now }
    }

    /// Notes up to where the log is committed, while there is a leader.
    pub(super) fn note(&mut self, committed: u64, now: Instant) {
        self.led = now;
        let Some((since, last)) = self.marks.back().copied() else { return };
        if committed <= last || now < since + MARKS_APART {
            return;
        }
        self.marks.push_back((now, committed));
        while self.marks.get(1).is_some_and(|(since, _)| *since + ANSWERED_WITHIN <= now) {
            self.marks.pop_front();
        }
        self.last_bytes.push_back(committed);
        while self.last_bytes.front().is_some_and(|position| position + DOUBTED_BYTES < committed) {
            self.last_bytes.pop_front();
        }
    }

    /// Messages behind this position may have no answer.
    pub(super) fn end(&self) -> u64 {
        let ends = (self.marks.front(), self.marks.back());
        let (Some((_, first)), Some((since, last))) = ends else { return 0 };
        let has_gone_on = self.marks.len() > 1 && *since + LOSS_NOTICED_WITHIN < self.led;
        let answered = if has_gone_on { *last } else { *first };
        self.last_bytes.front().map_or(answered, |position| answered.min(*position))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_commits_of_a_lost_leader_may_be_unacknowledged() {
        let begin = Instant::now();
        let at = |ms| begin + Duration::from_millis(ms);
        let mut answered = AnsweredPart::new(7, begin);
        assert_eq!(answered.end(), 7, "a group that starts again after a crash");
        for step in 1..=100 {
            answered.note(step * DOUBTED_BYTES, at(20 * step));
        }
        // The last mark is of 2,000 ms.
        assert_eq!(answered.end(), 87 * DOUBTED_BYTES);
        answered.note(100 * DOUBTED_BYTES, at(2_900));
        assert_eq!(answered.end(), 87 * DOUBTED_BYTES, "the leader may have been lost at once");
        answered.note(100 * DOUBTED_BYTES, at(3_100));
        assert_eq!(answered.end(), 99 * DOUBTED_BYTES, "it went on for a while without messages");
    }

    #[test]
    fn the_last_bytes_of_a_slow_log_may_be_unacknowledged_however_old_they_are() {
        let begin = Instant::now();
        let mut answered = AnsweredPart::new(7, begin);
        for second in 1..=30 {
            answered.note(1_000 * second.min(20), begin + Duration::from_secs(second));
        }
        assert_eq!(answered.end(), 1_000);
    }
}
