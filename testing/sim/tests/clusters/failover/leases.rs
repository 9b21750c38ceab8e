//! A leader serves as long as a majority responds to it, and no longer.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use sim::world::{SimCluster, address};
use tokio::time::sleep;
use workloads::history::Completion;
use workloads::view::Member;
use workloads::workload::{BrokerClient, MessageDelay};

use super::{LEASE, wait_for_new_leader, with_group};

const INVISIBLE_TIME: Duration = Duration::from_secs(60);

fn followers(cluster: &SimCluster, leader: u8) -> Vec<u8> {
    cluster.brokers().filter(|number| *number != leader).collect()
}

/// A client of a group that has the topic `T` with one message, and the consumer group `G`.
async fn prepare_client(cluster: &SimCluster, leader: u8) -> (BrokerClient, Member) {
    let (client, at) = (
        BrokerClient::new(Arc::new(cluster.view(cluster.machine(leader).runtime()))),
        Member::from(leader - 1),
    );
    assert_matches!(client.set_topic(at, "T", 1).await, Completion::Ok(_));
    assert_matches!(client.create_group(at, "G").await, Completion::Ok(_));
    assert_matches!(client.send(at, 0, 1, 100, MessageDelay::default()).await, Completion::Ok(_));
    (client, at)
}

#[test]
fn a_leader_that_is_cut_off_serves_no_pop_and_no_acknowledgement_after_an_election_timeout() {
    with_group(async |cluster, leader| {
        let (client, at) = prepare_client(cluster, leader).await;
        let popped = client.pop(at, "T", "G", INVISIBLE_TIME).await.expect("it leads");
        assert_matches!(client.send(at, 0, 2, 100, MessageDelay::default()).await, Completion::Ok(_));
        followers(cluster, leader)
            .iter()
            .for_each(|other| cluster.network().cut(address(leader), address(*other)));
        sleep(LEASE).await;
        let (again, acknowledged) = tokio::join!(
            client.pop(at, "T", "G", INVISIBLE_TIME),
            client.acknowledge(at, "T", "G", &popped[0])
        );
        assert!(again.is_none() && !matches!(acknowledged, Completion::Ok(_)), "{acknowledged:?}");
    });
}

#[test]
fn a_leader_that_was_replaced_during_a_pause_serves_no_pop_that_came_meanwhile() {
    with_group(async |cluster, leader| {
        let (client, at) = prepare_client(cluster, leader).await;
        cluster.machine(leader).pause(true);
        followers(cluster, leader)
            .iter()
            .for_each(|other| cluster.network().cut(address(leader), address(*other)));
        wait_for_new_leader(cluster, leader).await;
        let resume = async {
            sleep(Duration::from_millis(10)).await;
            cluster.machine(leader).pause(false);
        };
        assert!(tokio::join!(client.pop(at, "T", "G", INVISIBLE_TIME), resume).0.is_none());
    });
}

#[test]
fn a_leader_whose_majority_returns_serves_the_pending_requests_and_loses_no_delivery() {
    with_group(async |cluster, leader| {
        let (client, at) = prepare_client(cluster, leader).await;
        let popped = client.pop(at, "T", "G", INVISIBLE_TIME).await.expect("it leads");
        let others = followers(cluster, leader);
        others.iter().for_each(|other| cluster.network().cut_one_way(address(*other), address(leader)));
        // The leader sends no heartbeat while one is unacknowledged. This entry keeps the followers from an election
        // until the cut is repaired.
        let send = async {
            sleep(LEASE * 2 / 3).await;
            client.send(at, 0, 2, 100, MessageDelay::default()).await
        };
        let pop = async {
            sleep(LEASE + LEASE / 10).await;
            client.pop(at, "T", "G", INVISIBLE_TIME).await
        };
        let repair = async {
            sleep(LEASE * 4 / 3).await;
            others.iter().for_each(|other| cluster.network().repair(address(*other), address(leader)));
        };
        let (sent, again, ()) = tokio::join!(send, pop, repair);
        assert_matches!(sent, Completion::Ok(_));
        assert!(again.expect("it leads").iter().all(|message| message.offset != popped[0].offset));
        assert_matches!(client.acknowledge(at, "T", "G", &popped[0]).await, Completion::Ok(_));
        assert_eq!(cluster.leader(), Some(leader));
    });
}

#[test]
fn a_leader_stays_when_a_firewall_refuses_one_follower_after_the_other_and_is_replaced_at_once_when_it_dies()
{
    with_group(async |cluster, leader| {
        let log = cluster.machine(leader).broker().and_then(|broker| broker.raft_log()).expect("a replica");
        let status = log.status();
        let term = status.borrow().term;
        drop(log);
        for follower in followers(cluster, leader) {
            cluster.network().refuse(address(leader), address(follower));
            sleep(10 * LEASE).await;
            cluster.network().repair(address(leader), address(follower));
            sleep(10 * LEASE).await;
        }
        cluster.machine(leader).pause(true);
        sleep(LEASE + Duration::from_millis(50)).await;
        cluster.machine(leader).pause(false);
        sleep(10 * LEASE).await;
        assert_eq!((cluster.leader(), status.borrow().term), (Some(leader), term));
        cluster.machine_mut(leader).disable_restart();
        cluster.machine(leader).kill();
        let (elapsed, _) = wait_for_new_leader(cluster, leader).await;
        assert!(elapsed < Duration::from_millis(100), "{elapsed:?}");
    });
}
