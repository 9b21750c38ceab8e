//! The group version of a Raft group. Migration from earlier versions is in `group_migration.rs`.

use std::time::Duration;

use doubles::sample;
use protocol::body::{Body, RaftStatusBody};
use protocol::{RemotingCommand, RequestCode};

use crate::support::{send_request, wait_until_async};
use crate::test_cluster::{TestCluster, host};

pub const LATEST_VERSION: i64 = 8;

pub async fn group_version(cluster: &TestCluster, number: usize) -> i64 {
    let response = cluster.client(number).call(RemotingCommand::request(RequestCode::RaftStatus)).await;
    RaftStatusBody::decode(&response.body).expect("a status").group_version
}

async fn finalize(cluster: &TestCluster) -> (i32, String) {
    let request = RemotingCommand::request(RequestCode::RaftFinalizeUpgrade);
    let response = cluster.client(cluster.leader().await).call(request).await;
    (response.code, response.remark.unwrap_or_default())
}

#[tokio::test(start_paused = true)]
async fn a_new_group_has_the_latest_version_before_it_stores_a_message() {
    let cluster = TestCluster::start(&[]).await;
    let leader = cluster.leader().await;
    cluster.client(leader).send("TopicA", 0, "first", "").await;
    assert_eq!(group_version(&cluster, leader).await, LATEST_VERSION);
    assert_eq!(finalize(&cluster).await.0, 0);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_group_gets_its_system_topics_although_its_first_leader_loses_the_lease() {
    let delay = Duration::from_millis(5);
    // The network stalls at each step between the election and the leader's first changes.
    for step in sample(6, 0..16) {
        let mut cluster = TestCluster::unstarted(&[]);
        for (from, to) in [(0, 1), (1, 0)] {
            let link = net::LinkDelay { delay_min: delay, delay_max: delay };
            cluster.memory_network().set_link_delay_between(host(from), host(to), Some(link));
            cluster.start_replica(from).await;
        }
        let clients = [cluster.client(0), cluster.client(1)];
        let elected = async {
            for client in clients.iter().cycle() {
                let response = client.call(RemotingCommand::request(RequestCode::RaftStatus)).await;
                if RaftStatusBody::decode(&response.body).expect("a status").role == "LEADER" {
                    break;
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(60), elected).await.expect("an election");
        tokio::time::sleep(delay * step).await;
        cluster.memory_network().cut(host(0), host(1));
        tokio::time::sleep(Duration::from_millis(320)).await;
        cluster.memory_network().repair(host(0), host(1));
        wait_until_async("a send creates its topic from the default topic", async || {
            clients[0].call(send_request("TopicA", 0, "first", "")).await.code == 0
        })
        .await;
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_group_takes_the_latest_version_without_an_absent_member() {
    let mut cluster = TestCluster::unstarted(&[]);
    cluster.start_replica(0).await;
    cluster.start_replica(1).await;
    assert_eq!(group_version(&cluster, cluster.leader().await).await, LATEST_VERSION);
    cluster.start_replica(2).await;
    wait_until_async("it has the latest version", async || {
        group_version(&cluster, 2).await == LATEST_VERSION
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_orderly_stop_of_a_replica_under_load_leaves_no_units_in_its_checkpoint() {
    let mut cluster = TestCluster::start(&[("flushConsumeQueuesPerCheckpoint", "1")]).await;
    cluster.transfer_leader_to(0).await;
    let worker = |queue| {
        let client = cluster.client(0);
        tokio::spawn(async move {
            while client.call(send_request("TopicA", queue, "busy", "")).await.code == 0 {}
        })
    };
    let workers = [0, 1, 2, 3].map(worker);
    for _ in 0..3 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        cluster.stop_replica(2).await;
        let ends = disk::read_file(cluster.disk(2), &cluster.root(2).join("queueends")).expect("readable");
        assert!(ends.expect("a checkpoint").starts_with(b"TRIQEND2"));
        cluster.start_replica(2).await;
    }
    assert!(workers.iter().all(|worker| !worker.is_finished()), "the load has ended early");
    workers.iter().for_each(tokio::task::JoinHandle::abort);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_orderly_stop_with_many_queues_leaves_units_in_its_checkpoint() {
    let mut cluster = TestCluster::start(&[("flushConsumeQueuesPerCheckpoint", "1")]).await;
    cluster.transfer_leader_to(0).await;
    let queues = || (0..16).flat_map(|topic| (0..4).map(move |queue| (format!("Topic{topic}"), queue)));
    for (topic, queue) in queues() {
        cluster.client(0).send(&topic, queue, &topic, "").await;
    }
    cluster.stop_replica(0).await;
    let ends = disk::read_file(cluster.disk(0), &cluster.root(0).join("queueends")).expect("readable");
    assert!(ends.expect("a checkpoint").starts_with(b"TRIQEND3"));
    cluster.start_replica(0).await;
    cluster.transfer_leader_to(0).await;
    for (topic, queue) in queues() {
        assert_eq!(cluster.client(0).pull("G", &topic, queue, 0).await.bodies(), [&topic]);
    }
    cluster.stop().await;
}
