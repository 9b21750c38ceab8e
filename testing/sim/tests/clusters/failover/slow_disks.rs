//! Syncs that outlast the election timeouts.

use std::time::Duration;

use protocol::{RemotingCommand, RequestCode};
use runtime::Runtime;
use sim::world::SimCluster;
use tokio::time::sleep;
use workloads::view::Member;
use workloads::workload::BrokerClient;

use super::unhealthy_leader::BackgroundProducer;
use super::{term, wait_for_new_leader, with_group};

const SECOND: Duration = Duration::from_secs(1);

fn slow_down(cluster: &SimCluster, machines: impl IntoIterator<Item = u8>, sync: Duration) {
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
            let (elapsed, _) = wait_for_new_leader(cluster, 0).await;
            assert!(elapsed < 10 * sync, "{elapsed:?} with syncs of {sync:?}");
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
            let (elapsed, _) = wait_for_new_leader(cluster, leader).await;
            assert!(elapsed < 20 * SECOND, "{elapsed:?}");
            assert_eq!(term(cluster), before + 1);
        });
    }
}

#[test]
fn two_replicas_serve_at_the_pace_of_the_slower_disk_without_a_new_term() {
    for is_leader_slow in [true, false] {
        with_group(async |cluster, leader| {
            let producer = BackgroundProducer::start(cluster, leader).await;
            let down = 1 + leader % 3;
            cluster.machine_mut(down).take_down();
            let before = term(cluster);
            slow_down(cluster, [if is_leader_slow { leader } else { 6 - leader - down }], SECOND);
            sleep(30 * SECOND).await;
            assert_eq!((cluster.leader(), term(cluster)), (Some(leader), before));
            let gap = producer.longest_ack_gap();
            assert!(gap < 5 * SECOND / 2, "{gap:?}");
        });
    }
}

#[test]
fn a_transfer_between_slow_disks_reaches_its_target_in_one_term() {
    with_group(async |cluster, leader| {
        let producer = BackgroundProducer::start(cluster, leader).await;
        slow_down(cluster, cluster.brokers(), SECOND / 2);
        sleep(5 * SECOND).await;
        let before = term(cluster);
        let target = 1 + leader % 3;
        let client = BrokerClient::new(cluster.view(&Runtime::simulated(1, 0)).into());
        let transfer =
            RemotingCommand::request(RequestCode::RaftTransferLeader).with_ext("node", &format!("n{target}"));
        client.execute(Member::from(leader - 1), transfer).await;
        assert_eq!((wait_for_new_leader(cluster, leader).await.1, term(cluster)), (target, before + 1));
        sleep(5 * SECOND).await;
        let gap = producer.longest_ack_gap();
        assert!(gap < 5 * SECOND, "{gap:?}");
    });
}

#[test]
fn a_transfer_to_a_replica_that_is_down_is_refused_and_interrupts_nothing() {
    with_group(async |cluster, leader| {
        let (before, target) = (term(cluster), 1 + leader % 3);
        cluster.machine_mut(target).take_down();
        let client = BrokerClient::new(cluster.view(&Runtime::simulated(1, 0)).into());
        let transfer =
            RemotingCommand::request(RequestCode::RaftTransferLeader).with_ext("node", &format!("n{target}"));
        client.execute(Member::from(leader - 1), transfer).await;
        sleep(5 * SECOND).await;
        assert_eq!((cluster.leader(), term(cluster)), (Some(leader), before));
    });
}
