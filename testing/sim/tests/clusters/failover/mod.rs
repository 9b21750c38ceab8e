//! How long a group has no leader, and events after which a leader must stay leader.

mod bootstrap;
mod corruption;
mod forwarding;
mod full_disks;
mod hanging_leader;
mod leases;
mod slow_disks;
mod unhealthy_leader;

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use doubles::sample;
use net::LinkDelay;
use protocol::{RemotingCommand, RequestCode};
use runtime::Runtime;
use sim::world::{ClusterShape, SimCluster, address};
use tokio::time::Instant;
use workloads::Rng;
use workloads::history::Completion;
use workloads::view::Member;
use workloads::workload::{BrokerClient, MessageDelay};

/// A group's default timeouts. The last is also the length of a leader's lease.
const TIMEOUTS: [(&str, &str); 3] =
    [("raftHeartbeatInterval", "50"), ("raftElectionTimeoutMin", "150"), ("raftElectionTimeoutMax", "300")];
const LEASE: Duration = Duration::from_millis(300);

/// Runs a test with a group of three that has had a leader for a while.
fn with_group(test: impl AsyncFn(&mut SimCluster, u8)) {
    for seed in sample(10, 0..10) {
        let tokio = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        tokio.expect("a runtime").block_on(async {
            let keys = TIMEOUTS.map(|(key, value)| (key, value.to_owned())).to_vec();
            let mut cluster = SimCluster::new(ClusterShape::Group(3), 1, keys, &Runtime::simulated(seed, 0));
            cluster.start_all();
            let (_, leader) = wait_for_new_leader(&cluster, 0).await;
            tokio::time::sleep(Duration::from_secs(5)).await;
            test(&mut cluster, leader).await;
            cluster.machines().for_each(|machine| machine.kill());
            tokio::time::sleep(Duration::from_millis(1)).await;
        });
    }
}

/// Runs a test with a cluster that has had a leader or a master for a while, and a client. It has the topic `T` and the consumer group
/// `G`. Messages expire at once, and are deleted when a disk is full.
fn with_client(shape: ClusterShape, test: impl AsyncFnOnce(&mut SimCluster, &BrokerClient)) {
    let tokio = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    tokio.expect("a runtime").block_on(async {
        let runtime = Runtime::simulated(1, 0);
        let mut cluster = SimCluster::new(shape, 1, vec![("fileReservedTime", "0".to_owned())], &runtime);
        cluster.start_all();
        tokio::time::sleep(Duration::from_secs(10)).await;
        let client = BrokerClient::new(Arc::new(cluster.view(&runtime)));
        assert_matches!(client.set_topic(leader(&cluster), "T", 1).await, Completion::Ok(_));
        assert_matches!(client.create_group(leader(&cluster), "G").await, Completion::Ok(_));
        test(&mut cluster, &client).await;
        cluster.machines().for_each(|machine| machine.kill());
        tokio::time::sleep(Duration::from_millis(1)).await;
    });
}

fn leader(cluster: &SimCluster) -> Member {
    Member::from(cluster.leader().expect("a leader") - 1)
}

/// The latest term of a running replica.
fn term(cluster: &SimCluster) -> u64 {
    let logs = cluster.brokers().filter_map(|machine| cluster.machine(machine).broker()?.raft_log());
    logs.map(|log| log.status().borrow().term).max().expect("a replica runs")
}

/// Sends messages of this size to the leader.
async fn send(cluster: &SimCluster, client: &BrokerClient, count: u64, bytes: usize) {
    for value in 0..count {
        let sent =
            client.send(leader(cluster), 0, value + bytes as u64, bytes, MessageDelay::default()).await;
        assert_matches!(sent, Completion::Ok(_));
    }
}

/// Waits for a leader that is not this machine; returns how long that took.
async fn wait_for_new_leader(cluster: &SimCluster, last: u8) -> (Duration, u8) {
    let started = Instant::now();
    loop {
        match cluster.leader() {
            Some(leader) if leader != last => return (started.elapsed(), leader),
            _ => tokio::time::sleep(Duration::from_millis(1)).await,
        }
        assert!(started.elapsed() < Duration::from_secs(60), "there is no other leader");
    }
}

#[test]
fn a_killed_leader_is_replaced_before_its_lease_is_over() {
    with_group(async |cluster, leader| {
        cluster.machine_mut(leader).disable_restart();
        cluster.machine(leader).kill();
        let (elapsed, _) = wait_for_new_leader(cluster, leader).await;
        assert!(elapsed < Duration::from_millis(100), "{elapsed:?}");
    });
}

#[test]
fn a_leader_without_power_is_replaced_when_its_lease_is_over() {
    with_group(async |cluster, leader| {
        cluster.machine_mut(leader).disable_restart();
        cluster.machine(leader).cut_power(7);
        let (elapsed, _) = wait_for_new_leader(cluster, leader).await;
        assert!(elapsed < LEASE + Duration::from_millis(100), "{elapsed:?}");
    });
}

#[test]
fn a_leader_that_pauses_longer_than_its_lease_keeps_the_lead() {
    with_group(async |cluster, leader| {
        cluster.machine(leader).pause(true);
        tokio::time::sleep(LEASE + Duration::from_millis(100)).await;
        cluster.machine(leader).pause(false);
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(cluster.leader(), Some(leader));
    });
}

#[test]
fn a_leader_that_only_one_follower_has_lost_keeps_the_lead() {
    with_group(async |cluster, leader| {
        let follower = cluster.brokers().find(|number| *number != leader).expect("there are three");
        cluster.network().cut(address(leader), address(follower));
        tokio::time::sleep(Duration::from_secs(5)).await;
        cluster.network().repair(address(leader), address(follower));
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(cluster.leader(), Some(leader));
    });
}

/// Disturbs machines with pauses and bursts of packet loss, which delay packets by a retransmission of 200 ms or more.
async fn assert_leader_survives_busy_machine(cluster: &SimCluster, leader: u8, time: Duration) {
    let (end, mut rng) = (Instant::now() + time, Rng::new(7));
    let lossy = LinkDelay { delay_min: Duration::from_millis(1), delay_max: Duration::from_millis(250) };
    while Instant::now() < end {
        let number = 1 + rng.below(3) as u8;
        let disruption = Duration::from_millis(rng.between(1, 300));
        if rng.below(2) == 0 {
            cluster.machine(number).pause(true);
            tokio::time::sleep(disruption).await;
            cluster.machine(number).pause(false);
        } else {
            let other = address(1 + number % 3);
            cluster.network().set_link_delay_between(address(number), other, Some(lossy));
            tokio::time::sleep(disruption).await;
            cluster.network().set_link_delay_between(address(number), other, None);
        }
        assert_eq!(cluster.leader(), Some(leader), "{:?} before the end", end - Instant::now());
        tokio::time::sleep(Duration::from_millis(rng.between(0, 2_000))).await;
    }
}

#[test]
fn a_busy_machine_changes_no_leader() {
    with_group(async |cluster, leader| {
        assert_leader_survives_busy_machine(cluster, leader, Duration::from_secs(60)).await;
    });
}

#[test]
#[ignore = "takes minutes: the groups run for twelve hours together"]
fn a_busy_machine_changes_no_leader_in_twelve_hours() {
    with_group(async |cluster, leader| {
        assert_leader_survives_busy_machine(cluster, leader, Duration::from_secs(12 * 360)).await;
    });
}

#[test]
fn a_replica_that_starts_400_ms_away_serves_as_the_leader() {
    with_client(ClusterShape::Group(3), async |cluster, client| {
        let far = 3;
        delay_links(cluster, far, Duration::from_millis(200));
        // The manual asks for timeouts in proportion to the round trip.
        for number in 1..=3 {
            let machine = cluster.machine_mut(number);
            machine.configure("raftElectionTimeoutMin", "3000");
            machine.configure("raftElectionTimeoutMax", "5000");
            machine.kill();
        }
        tokio::time::sleep(LEASE).await;
        cluster.start_all();
        tokio::time::sleep(Duration::from_secs(30)).await;
        let (_, leader) = wait_for_new_leader(cluster, 0).await;
        let log = cluster.machine(leader).broker().and_then(|broker| broker.raft_log()).expect("it runs");
        log.transfer_leader(far.into(), Duration::from_secs(10)).await.expect("the replica is elected");
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(cluster.leader(), Some(far));
        send(cluster, client, 3, 100).await;
    });
}

#[test]
fn a_transfer_to_a_replica_200_ms_away_reports_its_success() {
    with_client(ClusterShape::Group(3), async |cluster, client| {
        for number in 1..=3 {
            let machine = cluster.machine_mut(number);
            machine.configure("raftElectionTimeoutMin", "3000");
            machine.configure("raftElectionTimeoutMax", "5000");
            machine.kill();
        }
        tokio::time::sleep(LEASE).await;
        cluster.start_all();
        tokio::time::sleep(Duration::from_secs(30)).await;
        let (_, leader) = wait_for_new_leader(cluster, 0).await;
        let far = leader % 3 + 1;
        delay_links(cluster, far, Duration::from_millis(100));
        tokio::time::sleep(Duration::from_secs(10)).await;
        let transfer =
            RemotingCommand::request(RequestCode::RaftTransferLeader).with_ext("node", &format!("n{far}"));
        assert_matches!(client.execute(Member::from(leader - 1), transfer).await, Completion::Ok(_));
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(cluster.leader(), Some(far));
    });
}

/// Delays the packets between one broker and the others, in each direction.
fn delay_links(cluster: &SimCluster, far: u8, delay: Duration) {
    for other in cluster.brokers().filter(|other| *other != far) {
        for (from, to) in [(far, other), (other, far)] {
            let link = LinkDelay { delay_min: delay, delay_max: delay };
            cluster.network().set_link_delay_between(address(from), address(to), Some(link));
        }
    }
}
