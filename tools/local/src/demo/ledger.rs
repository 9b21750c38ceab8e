//! Records for every message of a demo when it was sent, acknowledged and consumed, and how often.
//!
//! Times are arguments: microseconds since the demo started, where 0 means "did not happen". Many tasks write
//! concurrently; the summary is computed when they are done.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

#[derive(Debug, Default)]
struct LedgerEntry {
    sent: AtomicU64,
    acked: AtomicU64,
    consumed: AtomicU64,
    deliveries: AtomicU32,
    /// Where the first consumed copy is stored; 0 for none.
    location: AtomicU64,
}

/// Where a message is stored, as one number, never 0.
pub(crate) fn encode_location(queue: i32, offset: u64) -> u64 {
    (u64::from(queue.unsigned_abs()) << 48 | offset) + 1
}

#[derive(Debug)]
pub(crate) struct Ledger {
    entries: Box<[LedgerEntry]>,
    acked: AtomicU64,
    unknown: AtomicU64,
    consumed: AtomicU64,
    corrupt: AtomicU64,
    stored_twice: AtomicU64,
}

impl Ledger {
    pub(crate) fn new(messages: u64) -> Self {
        let entries = (0..messages).map(|_| LedgerEntry::default()).collect();
        let zero = AtomicU64::default;
        Self {
            entries,
            acked: zero(),
            unknown: zero(),
            consumed: zero(),
            corrupt: zero(),
            stored_twice: zero(),
        }
    }

    /// Records a message's first send attempt.
    pub(crate) fn record_sent(&self, number: u64, now: u64) {
        self.entry(number).sent.store(now, Relaxed);
    }

    pub(crate) fn record_acked(&self, number: u64, now: u64) {
        self.entry(number).acked.store(now, Relaxed);
        self.acked.fetch_add(1, Relaxed);
    }

    /// Records a send that failed with an unknown outcome.
    pub(crate) fn record_unknown_outcome(&self) {
        self.unknown.fetch_add(1, Relaxed);
    }

    /// Records a delivery of the copy stored at `location`.
    pub(crate) fn record_consumed(&self, number: u64, now: u64, location: u64) {
        let entry = self.entry(number);
        if entry.deliveries.fetch_add(1, Relaxed) == 0 {
            entry.consumed.store(now, Relaxed);
            self.consumed.fetch_add(1, Relaxed);
        }
        if entry
            .location
            .compare_exchange(0, location, Relaxed, Relaxed)
            .is_err_and(|first| first != location)
        {
            self.stored_twice.fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn record_corrupt(&self) {
        self.corrupt.fetch_add(1, Relaxed);
    }

    /// Messages acknowledged so far.
    pub(crate) fn acked(&self) -> u64 {
        self.acked.load(Relaxed)
    }

    /// Distinct messages consumed so far.
    pub(crate) fn consumed(&self) -> u64 {
        self.consumed.load(Relaxed)
    }

    /// Whether every acknowledged message was consumed.
    pub(crate) fn is_all_consumed(&self) -> bool {
        self.lost() == 0
    }

    fn lost(&self) -> u64 {
        let lost =
            |entry: &&LedgerEntry| entry.acked.load(Relaxed) != 0 && entry.deliveries.load(Relaxed) == 0;
        self.entries.iter().filter(lost).count() as u64
    }

    fn entry(&self, number: u64) -> &LedgerEntry {
        &self.entries[usize::try_from(number).expect("a message number fits into usize")]
    }

    pub(crate) fn summary(&self) -> DemoSummary {
        let (mut sends, mut end_to_end_latencies) = (Vec::new(), Vec::new());
        let (mut first, mut last_ack, mut last_consumed) = (u64::MAX, 0, 0);
        let (mut duplicates, mut unknown_consumed) = (0, 0);
        for entry in &self.entries {
            let [sent, acked, consumed] =
                [&entry.sent, &entry.acked, &entry.consumed].map(|time| time.load(Relaxed));
            if sent != 0 {
                first = first.min(sent);
            }
            if acked != 0 {
                sends.push(acked.saturating_sub(sent));
                last_ack = last_ack.max(acked);
            }
            if consumed != 0 {
                end_to_end_latencies.push(consumed.saturating_sub(sent));
                last_consumed = last_consumed.max(consumed);
                unknown_consumed += u64::from(acked == 0);
            }
            duplicates += u64::from(entry.deliveries.load(Relaxed).saturating_sub(1));
        }
        DemoSummary {
            acked: self.acked(),
            unknown: self.unknown.load(Relaxed),
            unknown_consumed,
            consumed: self.consumed(),
            duplicates,
            stored_twice: self.stored_twice.load(Relaxed),
            corrupt: self.corrupt.load(Relaxed),
            lost: self.lost(),
            send_micros: last_ack.saturating_sub(first),
            consume_micros: last_consumed.saturating_sub(first),
            send: Percentiles::from_values(sends),
            end_to_end: Percentiles::from_values(end_to_end_latencies),
        }
    }

    /// The longest gap between acknowledgements that started before or shortly after `killed_at`, and ended after it.
    pub(crate) fn ack_gap(&self, killed_at: u64) -> Option<AckGap> {
        let mut acks: Vec<u64> = self.entries.iter().map(|entry| entry.acked.load(Relaxed)).collect();
        acks.retain(|time| *time != 0);
        acks.sort_unstable();
        longest_ack_gap(&acks, killed_at)
    }
}

/// How long after a leader's death its acknowledgements may still be read.
const LATE_ACK_MICROS: u64 = 250_000;

fn longest_ack_gap(acks: &[u64], killed_at: u64) -> Option<AckGap> {
    let pairs = acks.windows(2).map(|pair| AckGap { before: pair[0], after: pair[1] });
    let near = pairs.filter(|gap| gap.after > killed_at && gap.before < killed_at + LATE_ACK_MICROS);
    near.max_by_key(|gap| gap.length())
}

/// A time without acknowledgements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AckGap {
    /// The last acknowledgement before the gap.
    pub(crate) before: u64,
    /// The first acknowledgement after the gap.
    pub(crate) after: u64,
}

impl AckGap {
    pub(crate) fn length(self) -> u64 {
        self.after - self.before
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Percentiles {
    pub(crate) p50: u64,
    pub(crate) p99: u64,
    pub(crate) max: u64,
}

impl Percentiles {
    fn from_values(mut values: Vec<u64>) -> Self {
        values.sort_unstable();
        // The nearest-rank method.
        let at =
            |percent: usize| values.get((values.len() * percent).div_ceil(100).saturating_sub(1)).copied();
        let [p50, p99, max] = [50, 99, 100].map(|percent| at(percent).unwrap_or(0));
        Self { p50, p99, max }
    }
}

/// The results of a demo.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DemoSummary {
    pub(crate) acked: u64,
    /// Sends whose outcome is unknown.
    pub(crate) unknown: u64,
    /// The `unknown` sends that were stored after all.
    pub(crate) unknown_consumed: u64,
    /// Distinct messages.
    pub(crate) consumed: u64,
    /// Repeated deliveries.
    pub(crate) duplicates: u64,
    /// The `duplicates` from another offset: the broker stored a send retry.
    pub(crate) stored_twice: u64,
    pub(crate) corrupt: u64,
    /// Acknowledged, and never consumed.
    pub(crate) lost: u64,
    /// From the first send to the last acknowledgement.
    pub(crate) send_micros: u64,
    /// From the first send to the last message consumed.
    pub(crate) consume_micros: u64,
    /// From the first attempt to the acknowledgement.
    pub(crate) send: Percentiles,
    /// From the first attempt to the listener.
    pub(crate) end_to_end: Percentiles,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_message_is_accounted_for() {
        let ledger = Ledger::new(4);
        for number in 0..4 {
            ledger.record_sent(number, 10 + number);
        }
        ledger.record_acked(0, 20);
        ledger.record_acked(1, 31);
        ledger.record_acked(2, 42);
        ledger.record_unknown_outcome();
        ledger.record_consumed(0, 25, encode_location(1, 7));
        ledger.record_consumed(0, 60, encode_location(1, 7));
        ledger.record_consumed(3, 50, encode_location(2, 7));
        ledger.record_consumed(3, 51, encode_location(3, 7));
        assert!(!ledger.is_all_consumed());
        ledger.record_consumed(1, 40, encode_location(0, 0));
        let summary = ledger.summary();
        assert_eq!((summary.acked, summary.unknown, summary.unknown_consumed), (3, 1, 1));
        assert_eq!((summary.consumed, summary.duplicates, summary.lost), (3, 2, 1));
        assert_eq!(summary.stored_twice, 1);
        assert_eq!((summary.send_micros, summary.consume_micros), (32, 40));
        assert_eq!(summary.send, Percentiles { p50: 20, p99: 30, max: 30 });
        ledger.record_consumed(2, 70, encode_location(0, 1));
        assert!(ledger.is_all_consumed());
    }

    #[test]
    fn the_gap_of_a_failover_is_the_longest_time_without_an_ack_around_the_kill() {
        let acks = [100, 200, 5_000, 605_000, 606_000, 3_000_000];
        let gap = Some(AckGap { before: 5_000, after: 605_000 });
        assert_eq!(longest_ack_gap(&acks, 5_500), gap);
        assert_eq!(longest_ack_gap(&acks, 4_000), gap, "an answer of the dead leader came late");
        assert_eq!(longest_ack_gap(&[1, 2, 3], 10), None, "no send was waiting for its answer");
    }

    #[test]
    fn percentiles_of_few_values_are_those_values() {
        assert_eq!(Percentiles::from_values(vec![]), Percentiles::default());
        assert_eq!(Percentiles::from_values(vec![7]), Percentiles { p50: 7, p99: 7, max: 7 });
        assert_eq!(
            Percentiles::from_values((1..=200).collect()),
            Percentiles { p50: 100, p99: 198, max: 200 }
        );
    }
}
