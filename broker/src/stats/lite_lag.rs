//! The lag of a lite group (a consumer group of lite topics), summed over its lite topics. `admin/lite_lag.rs` does the scan.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

pub(crate) const RANKED_MAX: usize = 100;

pub(crate) type LiteLags = BTreeMap<String, LiteLag>;

#[derive(Debug, Default)]
pub(crate) struct LiteLagCache {
    /// The result, and the time until which it is reused.
    pub(crate) result: Mutex<Option<(Instant, Arc<LiteLags>)>>,
    pub(crate) scan_lock: Mutex<()>,
}

#[derive(Debug, Default)]
pub(crate) struct LiteLag {
    pub(crate) parent: String,
    /// The sum of the max offsets of its lite topics.
    pub(crate) stored: u64,
    /// The unconsumed messages.
    pub(crate) messages: u64,
    /// The messages in the parent's lite topics that no group reads yet. They are not included in `messages`.
    pub(crate) unclaimed: u64,
    /// The part of `messages` that is delivered but unacknowledged.
    pub(crate) in_flight: u64,
    /// The lite topics with lag.
    pub(crate) lite_topics: u64,
    /// The lite topics with the largest lag, largest first.
    pub(crate) longest: Vec<LaggingLiteTopic>,
    /// The lite topics whose last message is oldest. Their first unconsumed message is at least as old, but its time is
    /// only on disk.
    pub(crate) stalest: Vec<LaggingLiteTopic>,
    /// The store time of the oldest unconsumed message that was found.
    pub(crate) oldest_ms: Option<i64>,
}

#[derive(Debug, Clone)]
pub(crate) struct LaggingLiteTopic {
    pub(crate) lite_topic: String,
    /// The offset of the first unconsumed message.
    pub(crate) offset: u64,
    pub(crate) messages: u64,
    /// The store time of the last message.
    pub(crate) last_ms: i64,
}

impl LiteLag {
    /// Counts a lite topic with these unconsumed offsets, of which `unacked` are delivered but unacked.
    pub(crate) fn add(&mut self, lite_topic: &str, unconsumed: Range<u64>, unacked: u64, last_ms: i64) {
        let Range { start: offset, end } = unconsumed;
        self.stored += end;
        let Some(messages) = end.checked_sub(offset).filter(|messages| *messages > 0) else { return };
        self.messages += messages;
        self.in_flight += unacked.min(messages);
        self.lite_topics += 1;
        let entry = || LaggingLiteTopic { lite_topic: lite_topic.to_owned(), offset, messages, last_ms };
        rank(&mut self.longest, Reverse(messages), |other| Reverse(other.messages), entry);
        rank(&mut self.stalest, last_ms, |other| other.last_ms, entry);
    }
}

fn rank<K: Ord>(
    ranking: &mut Vec<LaggingLiteTopic>,
    key: K,
    key_of: impl Fn(&LaggingLiteTopic) -> K,
    new: impl Fn() -> LaggingLiteTopic,
) {
    let at = ranking.partition_point(|other| key_of(other) <= key);
    if at < RANKED_MAX {
        ranking.insert(at, new());
        ranking.truncate(RANKED_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sums_have_all_lite_topics_and_the_rankings_the_worst() {
        let mut lag = LiteLag::default();
        for number in 0..1_000 {
            lag.add(&format!("s{number}"), 5..5 + number, 1, number as i64);
        }
        lag.add("ahead", Range { start: 9, end: 5 }, 0, -1);
        assert_eq!((lag.messages, lag.in_flight, lag.lite_topics), (499_500, 999, 999));
        assert_eq!((lag.longest.len(), lag.stalest.len()), (RANKED_MAX, RANKED_MAX));
        assert_eq!((lag.longest[0].messages, lag.longest[RANKED_MAX - 1].messages), (999, 900));
        assert_eq!(lag.stalest[0].lite_topic, "s1");
    }
}
