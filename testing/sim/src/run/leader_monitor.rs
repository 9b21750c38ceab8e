//! Monitors a Raft group's leaders from inside its replicas: a deposed leader must stop serving, and every election
//! must have a cause.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use workloads::history::{Event, FaultPhase, Recorder};

use crate::world::{BrokerGroup, ELECTION_TIMEOUT_MAX, SimCluster};

/// The time between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// The total time for which a leader may serve alongside a later one. Its lease lasts one election timeout, and a
/// delayed response may renew it (docs/design/replication.md#the-election).
const OVERLAP_MAX: Duration = ELECTION_TIMEOUT_MAX.saturating_mul(3);
/// For how long after its end a fault explains an election, in microseconds.
const FAULT_AFTERMATH_MICROS: u64 = 20_000_000;
/// A leader counts as replaced if it served within this time before a new term. A replica also reports a leadership
/// transfer within this time.
const ELECTION_WINDOW_MICROS: u64 = 5_000_000;

/// What the samples of one group have shown. Times are those of the history.
#[derive(Debug, Clone, Default)]
pub(super) struct LeaderMonitor {
    term: u64,
    /// The latest term in which a leader served, and when it did last.
    served: Option<(u64, u64)>,
    /// For how long each machine served in a term although a later leader had.
    overlaps: BTreeMap<(u8, u64), Duration>,
    /// When a leader was replaced, and the new term.
    elections: Vec<(u64, u64)>,
    /// When a replica was down, or transferred leadership because its machine was unhealthy.
    causes: BTreeSet<u64>,
    /// Each machine's number of starts and of transfers for health. A restart can fit between two samples.
    counts: BTreeMap<u8, (u32, u64)>,
    /// How often each machine has begun a transfer to a preferred leader.
    transfers: BTreeMap<u8, u64>,
    /// When the last transfer to a preferred leader started, until such a leader serves.
    transfer_started: Option<u64>,
}

/// Takes samples of each group until it is dropped.
pub(super) async fn watch(
    cluster: Arc<Mutex<SimCluster>>,
    recorder: Recorder,
    groups: Arc<Mutex<Vec<LeaderMonitor>>>,
) {
    loop {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let cluster = cluster.lock();
        for (monitor, group) in groups.lock().iter_mut().zip(cluster.shape().groups()) {
            monitor.sample(&cluster, group, recorder.now());
        }
    }
}

impl LeaderMonitor {
    fn sample(&mut self, cluster: &SimCluster, group: BrokerGroup, now: u64) {
        let mut preferred_term = None;
        for machine in cluster.brokers() {
            let broker = cluster.machine(machine).broker_of(group);
            let Some((log, broker)) = broker.and_then(|broker| Some((broker.raft_log()?, broker))) else {
                self.causes.insert(now);
                continue;
            };
            let health_transfers = broker.health_transfers_by_reason().iter().map(|(_, count)| count).sum();
            let counts = (cluster.machine(machine).starts().total, health_transfers);
            if self.counts.insert(machine, counts) != Some(counts) {
                self.causes.insert(now);
            }
            let status = log.status().borrow().clone();
            let serves = status.ready && broker.has_lease();
            self.record_sample(machine, status.term, serves, now);
            self.record_transfers(machine, broker.preferred_transfers(), now);
            if serves && broker.config.get().raft.preferred().contains(&format!("n{machine}").as_str()) {
                preferred_term = Some(status.term);
            }
        }
        if let Some(term) = preferred_term {
            self.record_preferred_leader(term);
        }
    }

    fn record_transfers(&mut self, machine: u8, count: u64, now: u64) {
        if self.transfers.insert(machine, count).unwrap_or(0) < count {
            self.transfer_started = Some(now);
        }
    }

    /// Excuses the election of a preferred leader that serves in `won_term`, if a transfer began shortly before that election.
    fn record_preferred_leader(&mut self, won_term: u64) {
        if let Some(started) = self.transfer_started.take() {
            self.elections.retain(|(at, term)| {
                *term != won_term || !(started..=started + ELECTION_WINDOW_MICROS).contains(at)
            });
        }
    }

    fn record_sample(&mut self, machine: u8, term: u64, serves: bool, now: u64) {
        if term > self.term && self.served.is_some_and(|(_, at)| now <= at + ELECTION_WINDOW_MICROS) {
            self.elections.push((now, term));
        }
        self.term = self.term.max(term);
        if serves && self.served.is_some_and(|(latest, _)| term < latest) {
            *self.overlaps.entry((machine, term)).or_default() += SAMPLE_INTERVAL;
        } else if serves {
            self.served = Some((term, now));
        }
    }

    /// Resets the term and keeps the findings, for a new generation whose terms may be lower.
    pub(super) fn in_next_generation(self) -> Self {
        Self { term: 0, served: None, ..self }
    }

    /// Excuses all elections from `since` on: their causes are not in the history.
    pub(super) fn excuse_since(&mut self, since: u64) {
        self.elections.retain(|(at, _)| *at < since);
    }

    /// The anomalies, given the faults in this history.
    pub(super) fn findings(&self, history: &[Event]) -> Vec<String> {
        let mut faults: BTreeMap<u32, (u64, u64)> = BTreeMap::new();
        for (at, record) in history.iter().filter_map(|event| Some((event.at, event.fault.as_ref()?))) {
            let span = faults.entry(record.id).or_insert((at, u64::MAX));
            if record.phase == FaultPhase::Healed {
                span.1 = at;
            }
        }
        let has_cause = |at: u64| {
            let since = at.saturating_sub(FAULT_AFTERMATH_MICROS);
            self.causes.range(since..=at + ELECTION_WINDOW_MICROS).next().is_some()
                || faults.values().any(|(started, ended)| *started <= at && *ended >= since)
        };
        // A run can end between a transfer and the sample that would show its winner.
        let is_undecided = |at: u64, term: u64| {
            self.served.is_some_and(|(served, _)| served < term)
                && self
                    .transfer_started
                    .is_some_and(|started| (started..=started + ELECTION_WINDOW_MICROS).contains(&at))
        };
        let elections =
            self.elections.iter().filter(|(at, term)| !has_cause(*at) && !is_undecided(*at, *term));
        let elections = elections
            .map(|(at, term)| format!("leaders: election without a cause: term {term} at {} ms", at / 1_000));
        let overlaps = self.overlaps.iter().filter(|(_, overlap)| **overlap > OVERLAP_MAX);
        let overlaps = overlaps.map(|((machine, term), overlap)| {
            format!("leaders: a deposed leader serves: broker-{machine} in term {term}, for {overlap:?}")
        });
        overlaps.chain(elections).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    #[test]
    fn a_leader_may_overlap_with_a_later_one_for_a_short_time_only() {
        let mut monitor = LeaderMonitor::default();
        monitor.record_sample(2, 2, true, 0);
        (0..OVERLAP_MAX.as_millis() / SAMPLE_INTERVAL.as_millis())
            .for_each(|_| monitor.record_sample(1, 1, true, 0));
        monitor.record_sample(1, 1, false, 0);
        assert_eq!(monitor.findings(&[]), [""; 0]);
        monitor.record_sample(1, 1, true, 0);
        assert_eq!(
            monitor.findings(&[]),
            ["leaders: a deposed leader serves: broker-1 in term 1, for 6.25s"]
        );
    }

    #[test]
    fn only_a_recent_transfer_explains_that_a_preferred_leader_wins() {
        for (transfers, started, findings) in [(0, 100, 1), (1, 90, 1), (1, 100, 0), (1, 101, 0)] {
            let mut monitor = LeaderMonitor::default();
            monitor.record_sample(2, 1, true, 100 * SECOND);
            monitor.record_transfers(2, transfers, started * SECOND);
            monitor.record_transfers(2, transfers, 101 * SECOND);
            monitor.record_sample(1, 2, true, 101 * SECOND);
            monitor.record_preferred_leader(2);
            assert_eq!(monitor.findings(&[]).len(), findings, "{transfers} transfers at {started} s");
            monitor.record_sample(1, 3, true, 102 * SECOND);
            monitor.record_preferred_leader(3);
            assert_eq!(monitor.findings(&[]).len(), findings + 1, "a transfer explains one election");
        }
    }

    #[test]
    fn a_transfer_explains_an_election_until_another_replica_has_won_it() {
        let mut monitor = LeaderMonitor::default();
        monitor.record_sample(2, 1, true, 100 * SECOND);
        monitor.record_transfers(2, 1, 101 * SECOND);
        monitor.record_sample(1, 2, false, 101 * SECOND);
        assert_eq!(monitor.findings(&[]), [""; 0]);
        monitor.record_sample(3, 2, true, 102 * SECOND);
        assert_eq!(monitor.findings(&[]).len(), 1);
    }

    #[test]
    fn only_a_recent_cause_explains_that_a_leader_is_replaced() {
        let mut monitor = LeaderMonitor::default();
        monitor.record_sample(1, 1, true, 100 * SECOND);
        monitor.record_sample(2, 2, false, 101 * SECOND);
        monitor.causes.insert(80 * SECOND);
        assert_eq!(monitor.findings(&[]), ["leaders: election without a cause: term 2 at 101000 ms"]);
        monitor.causes.insert(90 * SECOND);
        assert_eq!(monitor.findings(&[]), [""; 0]);
    }
}
