//! Faults that are injected alone, after the workload, into a healthy cluster, so that exactly one outcome is correct.

use std::sync::Arc;
use std::time::Duration;

use disk::Disk;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use workloads::Rng;
use workloads::history::Completion;
use workloads::view::{ClusterView, Member};
use workloads::workload::BrokerClient;

use super::injector::operator::{FILLER_TOPIC, FILLERS};
use crate::world::{BrokerGroup, ELECTION_TIMEOUT_MAX, SimCluster, address};

/// Within this time brokers with full disks must accept messages again.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);
/// The time between two attempts to send.
const SEND_INTERVAL: Duration = Duration::from_millis(500);

/// The last fault of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastFault {
    /// A firewall blocks the link between the leader and each follower in turn. The leader always has a quorum, so
    /// there must be no election.
    Firewall,
    /// Another program fills all disks permanently, and the brokers may be killed. They must delete expired segments
    /// and serve again.
    StaysFull,
}

impl LastFault {
    /// Injects the fault. The error is a finding.
    pub async fn inject(
        self,
        cluster: &Mutex<SimCluster>,
        view: &Arc<ClusterView>,
        rng: Rng,
    ) -> Result<(), String> {
        match self {
            Self::Firewall => {
                refuse_each_follower(cluster, rng).await;
                Ok(())
            }
            Self::StaysFull => fill_disks(cluster, &BrokerClient::new(Arc::clone(view)), rng).await,
        }
    }
}

async fn refuse_each_follower(cluster: &Mutex<SimCluster>, mut rng: Rng) {
    let (leader, network, brokers) = {
        let cluster = cluster.lock();
        (cluster.leader(), cluster.network().clone(), cluster.brokers().collect::<Vec<_>>())
    };
    let Some(leader) = leader else { return };
    for follower in brokers.into_iter().filter(|number| *number != leader) {
        network.refuse(address(leader), address(follower));
        sleep(Duration::from_millis(rng.between(1, 10_000))).await;
        network.repair(address(leader), address(follower));
        sleep(2 * ELECTION_TIMEOUT_MAX).await;
    }
}

async fn fill_disks(cluster: &Mutex<SimCluster>, client: &BrokerClient, mut rng: Rng) -> Result<(), String> {
    let send = async |value, bytes| {
        let leader = cluster.lock().leader();
        let Some(leader) = leader.map(|leader| Member::from(leader - 1)) else { return false };
        matches!(client.send_to(leader, FILLER_TOPIC, 0, value, bytes, "").await, Completion::Ok(_))
    };
    let (count, bytes) = FILLERS;
    for _ in 0..2 * count {
        if !send(rng.next_u64(), bytes).await {
            // Without full segments there may be nothing to delete.
            return Ok(());
        }
    }
    sleep(Duration::from_millis(rng.between(500, 5_000))).await;
    let first_segments = || -> Vec<Option<String>> {
        let cluster = cluster.lock();
        let first = |number| {
            cluster.machine(number).disk().list(&BrokerGroup::FIRST.commit_log()).ok()?.into_iter().next()
        };
        cluster.brokers().map(|number| first(number).map(|file| file.name)).collect()
    };
    let before = first_segments();
    {
        let cluster = cluster.lock();
        for machine in cluster.brokers().map(|number| cluster.machine(number)) {
            let space = machine.disk().space(&BrokerGroup::FIRST.commit_log());
            machine.disk().set_capacity(space.ok().map(|space| space.used));
            if rng.chance(30) {
                machine.kill();
            }
        }
    }
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        sleep(SEND_INTERVAL).await;
        let have_deleted = before.iter().zip(first_segments()).all(|(before, now)| *before != now);
        if have_deleted && send(rng.next_u64(), 1).await {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let what = if have_deleted { "messages are still refused" } else { "expired segments stay" };
            return Err(format!("full disks: {what} after {RECOVERY_TIMEOUT:?}"));
        }
    }
}
