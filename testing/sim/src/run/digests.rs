//! Checks that the replicas of each group have equal digests: none ever diverges, and in the end all are confirmed.

use std::collections::BTreeSet;
use std::time::Duration;

use broker_log::raft::{IntegrityState, IntegrityStatus};
use parking_lot::Mutex;
use tokio::time::Instant;
use workloads::check::{Excuse, Finding};

use crate::world::SimCluster;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The running replicas of all groups.
fn replicas(cluster: &SimCluster) -> Vec<(String, IntegrityStatus)> {
    let mut replicas = Vec::new();
    for group in cluster.shape().groups() {
        for machine in cluster.brokers().map(|number| cluster.machine(number)) {
            let status = machine.broker_of(group).and_then(|broker| broker.integrity());
            replicas.extend(status.map(|status| (machine.name(), status)));
        }
    }
    replicas
}

/// Records the replicas that have diverged since their start. They repair themselves, so clients may never notice.
pub(super) fn record_diverged(cluster: &SimCluster, findings: &mut BTreeSet<String>) {
    let diverged = replicas(cluster).into_iter().filter(|(_, status)| status.divergences > 0);
    findings.extend(diverged.map(|(machine, _)| format!("{machine} has diverged from its group")));
}

/// Checks what [`record_diverged`] has recorded. A failed restore excuses one replica.
pub(super) fn check(diverged: &BTreeSet<String>, has_failed_restore: bool) -> Finding {
    let mut finding = Finding::new("digests");
    let excuse = Excuse::RestoreFailed.when(has_failed_restore && diverged.len() == 1);
    for detail in diverged {
        finding.add_violation(excuse, "divergence", || detail.clone());
    }
    finding
}

/// Waits until every replica has passed a comparison, and returns findings for those that do not.
pub(super) async fn unconfirmed(cluster: &Mutex<SimCluster>, time_limit: Duration) -> Vec<String> {
    let deadline = Instant::now() + time_limit;
    loop {
        let mut replicas = replicas(&cluster.lock());
        replicas.retain(|(_, status)| status.state != IntegrityState::Consistent);
        if replicas.is_empty() || Instant::now() > deadline {
            let finding = |(machine, status): (String, IntegrityStatus)| {
                format!("digests: {machine} is {:?} at the end", status.state)
            };
            return replicas.into_iter().map(finding).collect();
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_restore_excuses_the_divergence_of_one_replica() {
        let one = BTreeSet::from(["a".to_owned()]);
        assert_eq!(check(&one, true).excused.get(&Excuse::RestoreFailed), Some(&1));
        assert_eq!(check(&one, false).count_of("divergence"), 1);
        assert_eq!(check(&BTreeSet::from(["a", "b"].map(str::to_owned)), true).count_of("divergence"), 2);
    }
}
