//! Derives from a history the periods in which the run had no leader or master.
//!
//! Every leader change counts as a failover: on a busy machine, elections happen without a fault, and a leadership
//! transfer may time out.

use workloads::check::{Outage, OutageKind};
use workloads::history::{Call, FaultPhase, FaultRecord, Operation, Response};
use workloads::view::Mode;

use crate::schedule::{FaultKind, IoFault};

/// An isolated leader reports that it serves for less than this long, and a healthy leader is observed more often than
/// this.
const LEASE_US: u64 = 1_000_000;

/// The outages of the run's broker name.
pub(super) fn outages(mode: Mode, operations: &[Operation], faults: &[(u64, FaultRecord)]) -> Vec<Outage> {
    let leads = |operation: &Operation| match (&operation.call, &operation.response) {
        (Call::ReplicaState { .. }, Some(Response::ReplicaState { term, leads: true })) => {
            Some(TermObservation { term: *term, invoked: operation.invoked, returned: operation.returned? })
        }
        _ => None,
    };
    let observations: Vec<TermObservation> = operations.iter().filter_map(leads).collect();
    let mut outages = failovers(&observations);
    if !mode.is_raft() {
        outages.extend(faults.iter().filter_map(|(at, record)| master_outage(*at, record, faults)));
    } else if let (Mode::Bootstrapping, Some(first)) = (mode, observations.first()) {
        // The bootstrap is recorded as a fault only after it has finished.
        outages.push(Outage { name: 0, kind: OutageKind::Crash, from: 0, to: first.returned });
    }
    outages
}

/// A state request to which a serving leader responded.
struct TermObservation {
    term: u64,
    invoked: u64,
    returned: u64,
}

fn failovers(observations: &[TermObservation]) -> Vec<Outage> {
    let between = |(last, next): (&TermObservation, &TermObservation)| {
        let (from, to) = (last.invoked.saturating_sub(LEASE_US), next.returned);
        let is_lost = last.term != next.term || last.invoked + LEASE_US < to;
        is_lost.then_some(Outage { name: 0, kind: OutageKind::Failover, from, to })
    };
    observations.iter().zip(observations.iter().skip(1)).filter_map(between).collect()
}

/// The outage of a classic master that `record` starts, if any.
fn master_outage(from: u64, record: &FaultRecord, faults: &[(u64, FaultRecord)]) -> Option<Outage> {
    let has_hit_master = matches!(record.phase, FaultPhase::Installed | FaultPhase::Indeterminate)
        && record.nodes.contains(&0);
    let kind = match FaultKind::from_name(&record.nemesis).filter(|_| has_hit_master)? {
        FaultKind::Kill(_) | FaultKind::PowerCut(_) | FaultKind::Io(IoFault::SyncError, _) => {
            OutageKind::Crash
        }
        FaultKind::Stop(_) | FaultKind::RollingRestart | FaultKind::RollTo(_) => OutageKind::Restart,
        _ => return None,
    };
    let healed = faults.iter().find(|(_, other)| other.id == record.id && other.phase == FaultPhase::Healed);
    Some(Outage { name: 0, kind, from, to: healed.map_or(u64::MAX, |(at, _)| *at) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_term_or_an_unresponsive_leader_is_a_failover_without_any_fault() {
        let observation =
            |(term, ms): (u64, u64)| TermObservation { term, invoked: 1_000 * ms, returned: 1_000 * ms };
        let found = failovers(&[(1, 5_000), (1, 5_100), (2, 5_200), (2, 6_200), (2, 7_201)].map(observation));
        let times: Vec<_> = found.iter().map(|outage| (outage.from / 1_000, outage.to / 1_000)).collect();
        assert_eq!(times, [(4_100, 5_200), (5_200, 7_201)]);
    }

    #[test]
    fn only_the_end_of_a_classic_master_is_an_outage() {
        let outages_for = |nemesis: &str, node| {
            let record = |phase| FaultRecord {
                id: 1,
                nemesis: nemesis.into(),
                phase,
                nodes: vec![node],
                what: String::new(),
            };
            outages(
                Mode::SyncMaster,
                &[],
                &[(3, record(FaultPhase::Installed)), (8, record(FaultPhase::Healed))],
            )
        };
        assert_eq!(
            outages_for("power-one", 0),
            [Outage { name: 0, kind: OutageKind::Crash, from: 3, to: 8 }]
        );
        assert_eq!(outages_for("stop-leader", 0)[0].kind, OutageKind::Restart);
        assert!(outages_for("power-one", 1).is_empty() && outages_for("pause-leader", 0).is_empty());
    }
}
