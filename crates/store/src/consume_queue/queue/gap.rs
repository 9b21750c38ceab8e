//! The offsets that a queue of a Raft group skips after a power cut
//! (docs/design/consumers.md#when-the-log-loses-its-end).
//!
//! Invariant: the gap depends only on the queue's end, so every replica computes it without a log entry. Existing logs
//! contain such gaps, so the function must never change.

use protocol::topic;

use super::ConsumeQueue;

/// The shortest gap.
pub(crate) const POWER_CUT_GAP_MIN: u64 = 1 << 10;
/// The longest gap. Its empty consume queue entries take 1.3 MB.
const POWER_CUT_GAP_MAX: u64 = 1 << 16;

/// Consumers may get offsets below this one while the queue is durable up to `end`. It grows with `end`, so that a busy
/// queue needs few syncs, and a gap is never much longer than its queue. An empty queue has no gap: a power cut may
/// lose the queue itself.
pub(crate) fn exposure_limit(end: u64) -> u64 {
    if end == 0 { 0 } else { end + end.clamp(POWER_CUT_GAP_MIN, POWER_CUT_GAP_MAX) }
}

/// The offset at which a queue with this end continues after a power cut.
pub(crate) fn offset_after_power_cut_gap(end: u64) -> u64 {
    // Recovery treats a one-bit difference from the end as corruption, so differ in at least two.
    (exposure_limit(end)..).find(|next| end == 0 || (next ^ end).count_ones() > 1).unwrap_or(end)
}

impl ConsumeQueue {
    /// Whether consumers hold offsets into this queue. The broker's own progress in its internal queues is in the log, so a
    /// power cut rewinds both together.
    pub(crate) fn is_consumer_facing(&self) -> bool {
        ![
            topic::SCHEDULE,
            topic::TIMER,
            topic::TRANSACTION_HALF,
            topic::TRANSACTION_OP_HALF,
            topic::POPPED_MESSAGE_COPIES,
        ]
        .contains(&&**self.topic())
    }

    /// The offset of the next message, if the queue has had no message since a power cut truncated the log at `cut_at`
    /// (0 if there was no power cut).
    pub(crate) fn offset_after_power_cut(&self, cut_at: u64) -> Option<u64> {
        (cut_at > 0 && self.log_end() <= cut_at && self.is_consumer_facing())
            .then(|| offset_after_power_cut_gap(self.max_offset()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_are_those_that_logs_contain() {
        let ends = [0, 1, 1_024, 5_000, 1 << 16, 1_000_000];
        assert_eq!(ends.map(offset_after_power_cut_gap), [0, 1_026, 2_048, 10_000, 1 << 17, 1_065_536]);
    }

    #[test]
    fn a_queue_continues_above_every_offset_that_may_have_been_exposed() {
        assert!((0..200_000).all(|end| exposure_limit(end) <= exposure_limit(end + 1)
            && exposure_limit(end) <= offset_after_power_cut_gap(end)));
    }
}
