//! A leader that keeps replicating while its client port hangs.

use std::time::Duration;

use sim::world::{BrokerGroup, SimCluster};
use tokio::time::sleep;

use super::unhealthy_leader::BackgroundProducer;
use super::{term, wait_for_new_leader, with_group};

const SECOND: Duration = Duration::from_secs(1);

fn set_hanging(cluster: &SimCluster, machine: u8, hangs: bool) {
    cluster.network().set_hanging(BrokerGroup::FIRST.address(machine), hangs);
}

#[test]
fn followers_replace_a_leader_that_does_not_respond() {
    with_group(async |cluster, leader| {
        let producer = BackgroundProducer::start(cluster, 1 + leader % 3).await;
        let before = term(cluster);
        set_hanging(cluster, leader, true);
        wait_for_new_leader(cluster, leader).await;
        sleep(20 * SECOND).await;
        assert_eq!(term(cluster), before + 1);
        let gap = producer.longest_ack_gap();
        assert!(gap < 10 * SECOND, "{gap:?}");
    });
}

#[test]
fn a_leader_that_responds_late_stays() {
    with_group(async |cluster, leader| {
        let before = term(cluster);
        for _ in 0..10 {
            set_hanging(cluster, leader, true);
            sleep(4 * SECOND).await;
            set_hanging(cluster, leader, false);
            sleep(SECOND / 100).await;
        }
        assert_eq!((cluster.leader(), term(cluster)), (Some(leader), before));
    });
}

#[test]
fn a_single_follower_deposes_no_leader_and_keeps_acknowledging() {
    with_group(async |cluster, leader| {
        let before = term(cluster);
        cluster.machine_mut(1 + leader % 3).take_down();
        set_hanging(cluster, leader, true);
        sleep(30 * SECOND).await;
        assert!(cluster.machine(leader).broker().expect("it runs").has_lease());
        assert_eq!(term(cluster), before);
    });
}

#[test]
fn replicas_that_reach_no_client_port_of_each_other_keep_their_leader() {
    with_group(async |cluster, leader| {
        let before = term(cluster);
        cluster.brokers().for_each(|machine| set_hanging(cluster, machine, true));
        sleep(30 * SECOND).await;
        assert_eq!((cluster.leader(), term(cluster)), (Some(leader), before));
    });
}

#[test]
fn a_preferred_leader_that_hangs_gets_the_leadership_back_only_when_it_responds() {
    with_group(async |cluster, preferred| {
        for number in 1..=3 {
            cluster.machine_mut(number).configure("preferredLeaderIds", &format!("n{preferred}"));
            cluster.machine(number).kill();
        }
        sleep(SECOND).await;
        cluster.start_all();
        sleep(30 * SECOND).await;
        assert_eq!(cluster.leader(), Some(preferred));
        let before = term(cluster);
        set_hanging(cluster, preferred, true);
        sleep(150 * SECOND).await;
        assert_eq!(term(cluster), before + 1);
        set_hanging(cluster, preferred, false);
        sleep(10 * SECOND).await;
        assert_eq!(cluster.leader(), Some(preferred));
    });
}

#[test]
fn a_planned_stop_hands_no_leadership_to_the_replica_that_was_replaced() {
    with_group(async |cluster, replaced| {
        set_hanging(cluster, replaced, true);
        let (_, second) = wait_for_new_leader(cluster, replaced).await;
        sleep(2 * SECOND).await;
        cluster.machine(second).stop();
        assert_eq!(wait_for_new_leader(cluster, second).await.1, 6 - replaced - second);
    });
}

#[test]
fn a_new_group_whose_replicas_never_reach_a_client_port_keeps_its_first_leader() {
    with_group(async |cluster, _| {
        for number in 1..=3 {
            cluster.machine(number).kill();
            set_hanging(cluster, number, true);
        }
        sleep(SECOND).await;
        (1..=3).for_each(|number| cluster.machine_mut(number).replace_disk());
        cluster.start_all();
        let (_, leader) = wait_for_new_leader(cluster, 0).await;
        let before = term(cluster);
        sleep(30 * SECOND).await;
        assert_eq!((cluster.leader(), term(cluster)), (Some(leader), before));
    });
}
