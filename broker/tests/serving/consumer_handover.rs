//! A starting replica learns the consumer group members from its peers, without waiting for their heartbeats. The tests
//! call such a member a "copy".

use std::time::Duration;

use protocol::header::PullMessageRequestHeader;
use protocol::{RemotingCommand, RequestCode};
use tokio::time::sleep;

use crate::consumers::members;
use crate::support::{Client, pull_header, wait_until, wait_until_async};
use crate::test_cluster::{TestCluster, host};

/// Registers a consumer at every replica and returns its connections.
async fn join(cluster: &TestCluster, id: &str) -> Vec<Client> {
    let connections = cluster.clients();
    for connection in &connections {
        connection.register_consumer(id, "G", "T", "*").await;
    }
    connections
}

pub async fn restart(cluster: &mut TestCluster, number: usize) {
    cluster.stop_replica(number).await;
    cluster.start_replica(number).await;
    wait_until_ready(cluster, number).await;
}

async fn wait_until_ready(cluster: &TestCluster, number: usize) {
    let ready =
        async || cluster.client(number).call(RemotingCommand::request(RequestCode::Ready)).await.code == 0;
    wait_until_async("it is ready", ready).await;
}

/// Starts a Raft group, stores one message, and waits until the replicas know each other's addresses.
async fn start() -> TestCluster {
    let cluster = TestCluster::start(&[]).await;
    cluster.client(0).send("T", 0, "first", "").await;
    sleep(Duration::from_secs(5)).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn members_and_subscriptions_outlast_a_rolling_restart_without_heartbeats() {
    let mut cluster = start().await;
    let _consumers = (join(&cluster, "c1").await, join(&cluster, "c2").await);
    let pull = PullMessageRequestHeader { sys_flag: 0, sub_version: 1, ..pull_header("G", "T", 0, 0) };
    for number in 0..3 {
        restart(&mut cluster, number).await;
        cluster.transfer_leader_to(number).await;
        let client = cluster.client(number);
        assert_eq!(members(&client, "G").await.1, ["c1", "c2"]);
        assert_eq!(client.pull_with(&pull).await.bodies(), ["first"]);
    }
    sleep(Duration::from_secs(125)).await;
    assert_eq!(members(&cluster.client(2), "G").await, (1, vec![]), "copies expire like silent members");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_copied_member_returns_without_a_rebalance_and_leaves_at_once() {
    let mut cluster = start().await;
    let (_one, two) = (join(&cluster, "c1").await, join(&cluster, "c2").await);
    restart(&mut cluster, 1).await;
    restart(&mut cluster, 0).await;
    cluster.transfer_leader_to(0).await;
    let one = cluster.client(0);
    one.register_consumer("c1", "G", "T", "*").await;
    assert_eq!(members(&one, "G").await.1, ["c1", "c2"]);
    assert_eq!(one.push_count(RequestCode::NotifyConsumerIdsChanged), 0);

    let before = two[2].push_count(RequestCode::NotifyConsumerIdsChanged);
    let three = join(&cluster, "c3").await;
    wait_until("a follower notifies c2", || {
        two[2].push_count(RequestCode::NotifyConsumerIdsChanged) > before
    })
    .await;
    two[2].connection().await.close();
    wait_until("it notifies c3", || three[2].push_count(RequestCode::NotifyConsumerIdsChanged) == 2).await;
    assert_eq!(members(&one, "G").await.1, ["c1", "c3"]);
    sleep(Duration::from_secs(5)).await;
    assert_eq!(members(&one, "G").await.1, ["c1", "c3"], "the other copy does not bring it back");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_unresponsive_peer_does_not_keep_a_replica_from_becoming_ready() {
    let mut cluster = start().await;
    let _consumer = join(&cluster, "c1").await;
    cluster.transfer_leader_to(1).await;
    cluster.stop_replica(0).await;
    [0, 1].into_iter().for_each(|other| cluster.memory_network().cut(host(2), host(other)));
    cluster.start_replica(0).await;
    wait_until_ready(&cluster, 0).await;
    cluster.transfer_leader_to(0).await;
    assert_eq!(members(&cluster.client(0), "G").await.1, ["c1"]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_missed_the_heartbeats_leads_with_the_members_of_the_former_leader() {
    let cluster = start().await;
    cluster.transfer_leader_to(1).await;
    sleep(Duration::from_secs(1)).await;
    let (_one, two) = (join(&cluster, "c1").await, cluster.client(1));
    two.register_consumer("c2", "G", "T", "*").await;
    two.register_consumer("c2", "H", "T", "*").await;
    cluster.transfer_leader_to(0).await;
    let client = cluster.client(0);
    assert_eq!(members(&client, "G").await.1, ["c1", "c2"]);
    sleep(Duration::from_secs(1)).await;
    let pull = PullMessageRequestHeader { sys_flag: 0, sub_version: 1, ..pull_header("H", "T", 0, 0) };
    assert_eq!(client.pull_with(&pull).await.bodies(), ["first"]);
    two.connection().await.close();
    wait_until_async("c2 has left", async || members(&client, "G").await.1 == ["c1"]).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_former_leader_that_returns_brings_no_stale_member() {
    let cluster = start().await;
    cluster.transfer_leader_to(0).await;
    let (_one, stale) = (join(&cluster, "c1").await, cluster.client(0));
    sleep(Duration::from_secs(1)).await;
    stale.register_consumer("c2", "G", "T", "*").await;
    [1, 2].into_iter().for_each(|other| cluster.memory_network().cut(host(0), host(other)));
    sleep(Duration::from_secs(20)).await;
    [1, 2].into_iter().for_each(|other| cluster.memory_network().repair(host(0), host(other)));
    sleep(Duration::from_secs(20)).await;
    assert_eq!(members(&cluster.client(1), "G").await.1, ["c1"]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_all_replicas_have_only_copied_leaves_when_it_unregisters_at_any() {
    let mut cluster = start().await;
    let _consumers = (join(&cluster, "c1").await, join(&cluster, "c2").await, join(&cluster, "c3").await);
    for number in 0..3 {
        restart(&mut cluster, number).await;
    }
    cluster.transfer_leader_to(0).await;
    let remaining = join(&cluster, "c1").await;
    for (replica, id, left) in [(0, "c3", &["c1", "c2"][..]), (1, "c2", &["c1"])] {
        let before = remaining[0].push_count(RequestCode::NotifyConsumerIdsChanged);
        let leave = RemotingCommand::request(RequestCode::UnregisterClient).with_ext("clientID", id);
        assert_eq!(cluster.client(replica).call(leave.with_ext("consumerGroup", "G")).await.code, 0);
        sleep(Duration::from_secs(3)).await;
        assert!(remaining[0].push_count(RequestCode::NotifyConsumerIdsChanged) > before);
        assert_eq!(members(&remaining[0], "G").await.1, left);
    }
    cluster.stop().await;
}

/// Starts a Raft group with leader n0. After a quick rolling restart, every replica knows these members only from its
/// peers.
async fn start_with_copies(ids: &[&str]) -> TestCluster {
    let mut cluster = start().await;
    let mut consumers = Vec::new();
    for id in ids {
        consumers.push(join(&cluster, id).await);
    }
    for number in 0..3 {
        restart(&mut cluster, number).await;
    }
    cluster.transfer_leader_to(0).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_copy_ends_when_its_member_has_connected_to_no_replica_for_forty_seconds() {
    let cluster = start_with_copies(&["c1", "c2", "killed"]).await;
    let remaining = join(&cluster, "c1").await;
    sleep(Duration::from_secs(31)).await;
    assert_eq!(members(&remaining[0], "G").await.1, ["c1", "c2", "killed"]);
    // This member's route does not include the leader yet.
    let at_follower = cluster.client(1);
    at_follower.register_consumer("c2", "G", "T", "*").await;
    let before = remaining[0].push_count(RequestCode::NotifyConsumerIdsChanged);
    for seconds in [12, 45] {
        sleep(Duration::from_secs(seconds)).await;
        assert_eq!(remaining[0].push_count(RequestCode::NotifyConsumerIdsChanged), before + 1);
        assert_eq!(members(&remaining[0], "G").await.1, ["c1", "c2"]);
    }
    cluster.transfer_leader_to(2).await;
    assert_eq!(members(&remaining[2], "G").await.1, ["c1", "c2"]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_copy_stays_while_a_consumer_without_a_heartbeat_commits_or_lists_the_members() {
    for (replica, commits) in [(0, true), (1, true), (0, false)] {
        let cluster = start_with_copies(&["c1", "slow"]).await;
        let remaining = join(&cluster, "c1").await;
        let slow = cluster.client(replica);
        for _ in 0..4 {
            if commits {
                assert_eq!(slow.commit("G", "T", 0, 0).await, 0);
            } else {
                assert_eq!(members(&slow, "G").await.0, 0);
            }
            sleep(Duration::from_secs(20)).await;
            assert_eq!(members(&remaining[0], "G").await.1, ["c1", "slow"]);
        }
        sleep(Duration::from_secs(7)).await;
        assert_eq!(members(&remaining[0], "G").await.1, ["c1"]);
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_stays_while_its_member_may_be_connected_to_a_peer_that_does_not_respond() {
    let cluster = start_with_copies(&["c1"]).await;
    [0, 1].into_iter().for_each(|other| cluster.memory_network().cut(host(2), host(other)));
    sleep(Duration::from_secs(80)).await;
    assert_eq!(members(&cluster.client(0), "G").await.1, ["c1"]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn commits_through_a_follower_do_not_keep_a_dead_member() {
    let mut cluster = TestCluster::start(&[("raftGroupAddress", "10.0.0.99:10911")]).await;
    cluster.client(0).send("T", 0, "first", "").await;
    sleep(Duration::from_secs(5)).await;
    let _dead = join(&cluster, "dead").await;
    for number in 0..3 {
        restart(&mut cluster, number).await;
    }
    cluster.transfer_leader_to(0).await;
    // The group's address gives the live member a second connection to a follower.
    let (mut live, second) = (join(&cluster, "live").await, cluster.client(1));
    second.register_consumer("live", "G", "T", "*").await;
    live.push(second);
    assert_eq!(members(&live[0], "G").await.1, ["dead", "live"]);
    let commit = RemotingCommand::request(RequestCode::UpdateConsumerOffset)
        .with_ext("consumerGroup", "G")
        .with_ext("topic", "T")
        .with_ext("queueId", "0")
        .with_ext("commitOffset", "1");
    for _ in 0..10 {
        for connection in &live {
            assert_eq!(connection.call(commit.clone()).await.code, 0);
        }
        sleep(Duration::from_secs(5)).await;
    }
    assert_eq!(members(&live[0], "G").await.1, ["live"]);
    cluster.stop().await;
}
