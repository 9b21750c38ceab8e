//! Observes when each broker name loses its leader or master, which the faults alone do not show.

use std::time::Duration;

use parking_lot::Mutex;
use workloads::check::{Outage, OutageKind};
use workloads::history::Recorder;

use crate::world::{BrokerGroup, ELECTION_TIMEOUT_MAX, SimCluster, StartCounts};

/// The time between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// A transfer takes less than this, and an election more, in microseconds.
const TRANSFER_MICROS_MAX: u64 = 300_000;

/// A process that serves a broker name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ServingProcess {
    machine: u8,
    starts: StartCounts,
    /// `None` for a classic master.
    term: Option<u64>,
}

/// The state of a broker name that is being served.
#[derive(Debug, Clone, Copy)]
struct Sample {
    process: ServingProcess,
    /// Whether the process has committed all of its entries.
    has_committed: bool,
}

/// What the samples of one broker name have shown.
#[derive(Debug, Default)]
struct OutageDetector {
    last: Option<ServingProcess>,
    /// When the serving process last had no uncommitted entry. An isolated leader keeps serving until its lease ends.
    last_progress: u64,
    is_interrupted: bool,
}

/// Runs `work`, and returns the outages that ended meanwhile.
pub(super) async fn record_during<T>(
    cluster: &Mutex<SimCluster>,
    recorder: &Recorder,
    work: impl Future<Output = T>,
) -> (T, Vec<Outage>) {
    let mut names: Vec<_> =
        cluster.lock().shape().groups().map(|group| (group, OutageDetector::default())).collect();
    let (mut work, mut outages) = (Box::pin(work), Vec::new());
    loop {
        if let Ok(done) = tokio::time::timeout(SAMPLE_INTERVAL, &mut work).await {
            return (done, outages);
        }
        for (group, detector) in &mut names {
            let (cluster, now) = (cluster.lock(), recorder.now());
            // During a transfer a leader appends nothing, so only the end of its lease shows when it lost its majority.
            if detector.last.is_some_and(|last| has_lease_expired(&cluster, *group, last)) {
                detector.last_progress =
                    detector.last_progress.min(now.saturating_sub(ELECTION_TIMEOUT_MAX.as_micros() as u64));
            }
            outages.extend(detector.add(*group, sample(&cluster, *group), now));
        }
    }
}

/// The process that serves, and whether it has committed all of its entries.
fn sample(cluster: &SimCluster, group: BrokerGroup) -> Option<Sample> {
    let machine = cluster.leader_of(group)?;
    let broker = cluster.machine(machine).broker_of(group)?;
    let serving = ServingProcess { machine, starts: cluster.machine(machine).starts(), term: None };
    let Some(log) = broker.raft_log() else { return Some(Sample { process: serving, has_committed: true }) };
    let status = log.status().borrow().clone();
    broker.has_lease().then_some(Sample {
        process: ServingProcess { term: Some(status.term), ..serving },
        has_committed: status.committed == status.last,
    })
}

/// Whether this process still leads in its term, without a lease.
fn has_lease_expired(cluster: &SimCluster, group: BrokerGroup, leader: ServingProcess) -> bool {
    let Some(log) = cluster.machine(leader.machine).broker_of(group).and_then(|broker| broker.raft_log())
    else {
        return false;
    };
    let status = log.status().borrow().clone();
    status.ready && Some(status.term) == leader.term && !log.has_lease()
}

impl OutageDetector {
    /// Returns the outage that ends with this sample.
    fn add(&mut self, group: BrokerGroup, sample: Option<Sample>, now: u64) -> Option<Outage> {
        let was_interrupted = std::mem::replace(&mut self.is_interrupted, sample.is_none());
        let Sample { process: next, has_committed } = sample?;
        let (lost, from) =
            (self.last.replace(next).filter(|last| *last != next || was_interrupted), self.last_progress);
        if has_committed {
            self.last_progress = now;
        }
        let lost = lost?;
        let kind = match lost.term {
            None if lost.starts.after_crash == next.starts.after_crash => OutageKind::Restart,
            None => OutageKind::Crash,
            Some(_) if lost.machine != next.machine && now - from < TRANSFER_MICROS_MAX => {
                OutageKind::Transfer
            }
            Some(_) => OutageKind::Failover,
        };
        Some(Outage { name: group.0.into(), kind, from, to: now })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_tell_how_a_leader_or_master_was_lost() {
        let kind = |one, next, after| {
            let mut detector = OutageDetector::default();
            assert_eq!(
                detector.add(BrokerGroup::FIRST, Some(Sample { process: one, has_committed: true }), 7),
                None
            );
            detector
                .add(BrokerGroup::FIRST, Some(Sample { process: next, has_committed: true }), 7 + after)
                .map(|outage| outage.kind)
        };
        let master = |all, after_crash| ServingProcess {
            machine: 1,
            starts: StartCounts { total: all, after_crash },
            term: None,
        };
        assert_eq!(kind(master(1, 0), master(2, 0), 1), Some(OutageKind::Restart));
        assert_eq!(kind(master(1, 0), master(2, 1), 1), Some(OutageKind::Crash));
        let leader = |machine: u8| ServingProcess { machine, term: Some(machine.into()), ..master(1, 0) };
        assert_eq!(kind(leader(1), leader(1), TRANSFER_MICROS_MAX), None);
        assert_eq!(kind(leader(1), leader(2), TRANSFER_MICROS_MAX - 1), Some(OutageKind::Transfer));
        assert_eq!(kind(leader(1), leader(2), TRANSFER_MICROS_MAX), Some(OutageKind::Failover));
    }
}
