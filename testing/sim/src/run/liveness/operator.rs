//! Handles the one case in which a live majority may reject sends: the quorum needs a full disk, and no majority is
//! over its limit (docs/design/retention.md#deletion-in-a-raft-group).
//!
//! A simulated operator then grows that disk, as the doctor advises. The client's pause limit still applies, so any
//! other refusal is a finding.

use std::convert::Infallible;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::REPLICAS;
use super::disks::DiskSize;
use crate::run::deletion_bound::ReplicaDisk;
use crate::world::{BrokerGroup, SEGMENT_BYTES, SimCluster};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// By then a follower that can evict segments has done so.
const OPERATOR_DELAY: Duration = Duration::from_secs(6);
/// By then a learner whose disk can hold the log has become a voter.
const LEARNER_STUCK_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs until it is dropped.
pub(super) async fn grow_needed_disks(
    cluster: &Mutex<SimCluster>,
    sizes: &Mutex<[DiskSize; 3]>,
) -> Infallible {
    let mut refused_since = None;
    loop {
        sleep(POLL_INTERVAL).await;
        let cluster = cluster.lock();
        let Some((leader, full)) =
            REPLICAS.into_iter().find_map(|leader| Some((leader, needed_disk(&cluster, leader)?)))
        else {
            refused_since = None;
            continue;
        };
        let mut sizes = sizes.lock();
        let larger = sizes[usize::from(leader - 1)];
        let size = &mut sizes[usize::from(full - 1)];
        if refused_since.get_or_insert_with(Instant::now).elapsed() >= OPERATOR_DELAY && size.log < larger.log
        {
            tracing::info!(machine = full, "the operator grows a disk");
            *size = larger;
            size.resize_step(cluster.machine(full));
        }
    }
}

/// Grows the disk of a stuck learner if it is too small for the voters' log: the group deletes nothing for a learner.
pub(super) fn grow_disk_of_learner(cluster: &SimCluster, learner: u8, returned: Instant) {
    let is_stuck = || {
        let leader = cluster.leader()?;
        let status = cluster.machine(leader).broker()?.raft_log()?.status().borrow().clone();
        let is_voter = status.peers.iter().find(|peer| peer.node == u64::from(learner))?.is_voter;
        let disk = |number| ReplicaDisk::for_replica(cluster, BrokerGroup::FIRST, number);
        Some(
            !is_voter && disk(leader)?.needed_before() == 0 && disk(learner)?.space.available < SEGMENT_BYTES,
        )
    };
    if returned.elapsed() >= LEARNER_STUCK_TIMEOUT && is_stuck() == Some(true) {
        tracing::info!(machine = learner, "the operator grows the disk of a replica without a vote");
        cluster.machine(learner).disk().set_capacity(None);
    }
}

/// The full follower for which this leader rejects sends, if the disks confirm that.
fn needed_disk(cluster: &SimCluster, leader: u8) -> Option<u8> {
    let broker = cluster.machine(leader).broker()?;
    let full = broker.full_follower()? as u8;
    let third = REPLICAS.into_iter().find(|number| ![leader, full].contains(number))?;
    let disk = |number| ReplicaDisk::for_replica(cluster, BrokerGroup::FIRST, number);
    let status = broker.raft_log()?.status().borrow().clone();
    // A replica whose syncs hang applies what the others have committed, but acknowledges none of it.
    let is_third_stalled = cluster.machine(third).runtime().simulates_slow_workers()
        && status.peers.iter().any(|peer| peer.node == u64::from(third) && peer.matched < status.last);
    let is_third_unavailable = is_third_stalled
        || cluster.machine(third).broker().is_none_or(|third| third.store.applied() < broker.store.applied())
        || status.peers.iter().any(|peer| peer.is_alive == Some(false));
    let is_leader_below_limit = disk(leader)?.needed_before() == 0;
    (is_third_unavailable && is_leader_below_limit && disk(full)?.space.available < SEGMENT_BYTES)
        .then_some(full)
}
