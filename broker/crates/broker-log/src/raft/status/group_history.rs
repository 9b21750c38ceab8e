//! The last failover and each member's replication rate, for tools and metrics.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::Leadership;

const RATE_INTERVAL: Duration = Duration::from_secs(1);

/// A change of leaders that clients could notice.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Failover {
    /// When the new leader was known here, in Unix milliseconds; 0 before the first failover.
    pub at_ms: i64,
    /// How long no leader was known.
    pub took: Duration,
    /// The number of failovers since this broker started.
    pub count: u64,
    /// The number of failovers without a leadership transfer.
    pub unplanned: u64,
}

#[derive(Debug, Default)]
pub(in crate::raft) struct GroupHistory {
    last_leader_term: Option<u64>,
    leaderless_since: Option<Instant>,
    pub(in crate::raft) failover: Failover,
    rates: ReplicationRates,
}

/// The position of each replica a second ago, and the bytes that it received in that second.
#[derive(Debug, Default)]
struct ReplicationRates {
    sampled: Option<Instant>,
    positions: BTreeMap<u64, u64>,
    bytes_per_second: BTreeMap<u64, u64>,
}

impl GroupHistory {
    pub(in crate::raft) fn replication_rate(&self, node: u64) -> u64 {
        self.rates.bytes_per_second.get(&node).copied().unwrap_or_default()
    }

    pub(in crate::raft) fn has_had_leader(&self) -> bool {
        self.last_leader_term.is_some()
    }

    /// Records the current leadership. `last_transfer` is the last term whose leader started a transfer.
    pub(in crate::raft) fn record_leadership(
        &mut self,
        leadership: &Leadership,
        last_transfer: Option<u64>,
        now: Instant,
        now_ms: i64,
    ) {
        match leadership {
            Leadership::Leaderless { .. } => drop(self.leaderless_since.get_or_insert(now)),
            Leadership::Leader { term } | Leadership::Follower { term, .. } => {
                let since = self.leaderless_since.take();
                if let Some(before) = self.last_leader_term.replace(*term).filter(|before| before != term) {
                    let took = since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since));
                    let unplanned = self.failover.unplanned + u64::from(last_transfer < Some(before));
                    self.failover =
                        Failover { at_ms: now_ms, took, count: self.failover.count + 1, unplanned };
                }
            }
            Leadership::Slave => {}
        }
    }

    /// Samples the replicas' positions, at most once a second.
    pub(in crate::raft) fn record_positions(
        &mut self,
        positions: impl FnOnce() -> BTreeMap<u64, u64>,
        now: Instant,
    ) {
        let rates = &mut self.rates;
        let elapsed = rates.sampled.map(|sampled| now.saturating_duration_since(sampled));
        if elapsed.is_some_and(|elapsed| elapsed < RATE_INTERVAL) {
            return;
        }
        let positions = positions();
        let seconds = elapsed.unwrap_or(RATE_INTERVAL).as_secs_f64();
        let rate = |(node, position): (&u64, &u64)| {
            let before = rates.positions.get(node).copied().unwrap_or(*position);
            (*node, (position.saturating_sub(before) as f64 / seconds) as u64)
        };
        rates.bytes_per_second = positions.iter().map(rate).collect();
        (rates.positions, rates.sampled) = (positions, Some(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failover_is_counted_when_a_new_leader_is_known_and_the_first_leader_is_none() {
        let (mut history, start) = (GroupHistory::default(), Instant::now());
        let mut record = |leadership: &Leadership, at_ms: u64| {
            history.record_leadership(
                leadership,
                Some(1),
                start + Duration::from_millis(at_ms),
                at_ms as i64,
            );
            history.failover
        };
        let leaderless = Leadership::Leaderless { term: 1 };
        record(&leaderless, 0);
        assert_eq!(record(&Leadership::Leader { term: 1 }, 300), Failover::default());
        record(&leaderless, 5_000);
        record(&leaderless, 5_100);
        let follows = Leadership::Follower { term: 2, leader: None };
        let expected = Failover { at_ms: 5_250, took: Duration::from_millis(250), count: 1, unplanned: 0 };
        assert_eq!(record(&follows, 5_250), expected);
        assert_eq!(record(&follows, 9_000), expected);
        let expected = Failover { at_ms: 9_500, took: Duration::ZERO, count: 2, unplanned: 1 };
        assert_eq!(
            record(&Leadership::Leader { term: 3 }, 9_500),
            expected,
            "no time without a known leader"
        );
    }

    #[test]
    fn rates_are_bytes_of_the_last_second() {
        let (mut history, start) = (GroupHistory::default(), Instant::now());
        for (at_ms, position) in [(0, 1_000), (500, 1_500), (2_000, 5_000)] {
            history
                .record_positions(|| BTreeMap::from([(1, position)]), start + Duration::from_millis(at_ms));
        }
        assert_eq!(history.rates.bytes_per_second[&1], 2_000);
    }
}
