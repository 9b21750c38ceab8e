//! Syncs that outlast the election timeouts.

use std::time::Duration;

use protocol::{RemotingCommand, RequestCode};
use runtime::Runtime;
use sim::world::Cluster;
use tokio::time::sleep;
use workloads::view::Member;
use workloads::workload::Wire;

use super::sick_leader::Producer;
use super::{next_leader, term, with_group};

const SECOND: Duration = Duration::from_secs(1);

fn slow_down(cluster: &Cluster, machines: impl IntoIterator<Item = u8>, sync: Duration) {
    machines.into_iter().for_each(|machine| cluster.machine(machine).runtime().delay_steps(sync));
}

#[test]
fn a_group_whose_syncs_take_seconds_elects_a_leader_within_ten_of_them() {
    for sync in [SECOND / 2, 2 * SECOND, 5 * SECOND] {
        with_group(async |cluster, leader| {
            slow_down(cluster, cluster.brokers(), sync);
            let before = term(cluster);
            cluster.machine(leader).kill();
            sleep(SECOND / 100).await;
            cluster.start_all();
            let (took, _) = next_leader(cluster, 0).await;
            assert!(took < 10 * sync, "{took:?} with syncs of {sync:?}");
            assert_eq!(term(cluster), before + 1);
        });
    }
}

#[test]
fn a_quick_replica_gets_the_vote_of_a_slow_one() {
    for slow in [1, 2] {
        with_group(async |cluster, leader| {
            slow_down(cluster, [1 + (leader + slow - 1) % 3], 4 * SECOND);
            let before = term(cluster);
            cluster.machine_mut(leader).take_down();
            let (took, _) = next_leader(cluster, leader).await;
            assert!(took < 20 * SECOND, "{took:?}");
            assert_eq!(term(cluster), before + 1);
        });
    }
}

#[test]
fn two_replicas_serve_at_the_pace_of_the_slower_disk_without_a_new_term() {
    for is_leader_slow in [true, false] {
        with_group(async |cluster, leader| {
            let producer = Producer::start(cluster, leader).await;
            let down = 1 + leader % 3;
            cluster.machine_mut(down).take_down();
            let before = term(cluster);
            slow_down(cluster, [if is_leader_slow { leader } else { 6 - leader - down }], SECOND);
            sleep(30 * SECOND).await;
            assert_eq!((cluster.leader(), term(cluster)), (Some(leader), before));
            let silence = producer.longest_silence();
            assert!(silence < 5 * SECOND / 2, "{silence:?}");
        });
    }
}

#[test]
fn a_transfer_between_slow_disks_reaches_its_target_in_one_term() {
    with_group(async |cluster, leader| {
        let producer = Producer::start(cluster, leader).await;
        slow_down(cluster, cluster.brokers(), SECOND / 2);
        sleep(5 * SECOND).await;
        let before = term(cluster);
        let target = 1 + leader % 3;
        let wire = Wire::new(cluster.view(&Runtime::simulated(1, 0)).into());
        let transfer =
            RemotingCommand::request(RequestCode::RaftTransferLeader).with_ext("node", &format!("n{target}"));
        wire.ask(Member::from(leader - 1), transfer).await;
        assert_eq!((next_leader(cluster, leader).await.1, term(cluster)), (target, before + 1));
        sleep(5 * SECOND).await;
        let silence = producer.longest_silence();
        assert!(silence < 5 * SECOND, "{silence:?}");
    });
}

#[test]
fn a_transfer_to_a_replica_that_is_down_is_refused_and_interrupts_nothing() {
    with_group(async |cluster, leader| {
        let (before, target) = (term(cluster), 1 + leader % 3);
        cluster.machine_mut(target).take_down();
        let wire = Wire::new(cluster.view(&Runtime::simulated(1, 0)).into());
        let transfer =
            RemotingCommand::request(RequestCode::RaftTransferLeader).with_ext("node", &format!("n{target}"));
        wire.ask(Member::from(leader - 1), transfer).await;
        sleep(5 * SECOND).await;
        assert_eq!((cluster.leader(), term(cluster)), (Some(leader), before));
    });
}
