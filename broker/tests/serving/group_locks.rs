//! A Raft leader renews queue locks from memory, and still no queue has two owners.

use std::time::Duration;

use protocol::body::{Body, LockBatchRequestBody, LockBatchResponseBody, MessageQueue, RaftStatusBody};
use protocol::{RemotingCommand, RequestCode};
use tokio::time::{Instant, sleep, sleep_until};

use crate::support::Client;
use crate::test_cluster::TestCluster;

const RENEWAL_INTERVAL: Duration = Duration::from_secs(20);
const SECOND: Duration = Duration::from_secs(1);

fn request(code: RequestCode, consumer: &str) -> RemotingCommand {
    let body = LockBatchRequestBody {
        client_id: consumer.into(),
        consumer_group: "G".into(),
        mq_set: [MessageQueue::new("TopicA", "broker-a", 0)].into(),
        only_this_broker: false,
    };
    RemotingCommand::request(code).with_body(body.encode())
}

async fn gets_lock(client: &Client, consumer: &str) -> bool {
    let response = client.call(request(RequestCode::LockBatchMq, consumer)).await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
    !LockBatchResponseBody::decode(&response.body).expect("a body").lock_ok_mq_set.is_empty()
}

async fn last_index(client: &Client) -> i64 {
    let response = client.call(RemotingCommand::request(RequestCode::RaftStatus)).await;
    RaftStatusBody::decode(&response.body).expect("a status").last
}

/// A group in which the consumer `first` has just renewed its lock, in the memory of replica 0 only.
async fn group_with_buffered_renewal() -> TestCluster {
    let cluster = TestCluster::start(&[]).await;
    cluster.transfer_leader_to(0).await;
    assert!(gets_lock(&cluster.client(0), "first").await);
    sleep(RENEWAL_INTERVAL).await;
    assert!(gets_lock(&cluster.client(0), "first").await);
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_renewal_writes_no_entry_and_extends_the_lock_by_a_minute() {
    let cluster = TestCluster::start(&[]).await;
    cluster.transfer_leader_to(0).await;
    let (leader, follower) = (cluster.client(0), cluster.client(1));
    assert!(gets_lock(&leader, "first").await && gets_lock(&follower, "first").await);
    sleep(RENEWAL_INTERVAL + SECOND / 2).await;
    let before = last_index(&leader).await;
    assert!(gets_lock(&leader, "first").await && gets_lock(&follower, "first").await);
    assert_eq!(last_index(&leader).await, before);
    sleep(59 * SECOND).await;
    assert!(!gets_lock(&leader, "second").await);
    sleep(2 * SECOND).await;
    assert!(gets_lock(&leader, "second").await && !gets_lock(&leader, "first").await);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn leader_changes_do_not_shorten_a_lock_and_prolong_it_by_at_most_25_s() {
    let cluster = group_with_buffered_renewal().await;
    for _ in 0..2 {
        sleep(RENEWAL_INTERVAL).await;
        assert!(gets_lock(&cluster.client(0), "first").await);
    }
    let renewed = Instant::now();
    for (seconds, is_free) in [(1, false), (34, false), (59, false), (86, true)] {
        cluster.force_leader_change().await;
        sleep_until(renewed + seconds * SECOND).await;
        let leader = cluster.client(cluster.leader().await);
        assert_eq!(gets_lock(&leader, "second").await, is_free, "after {seconds} s");
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_restart_of_the_group_does_not_shorten_a_lock() {
    let mut cluster = group_with_buffered_renewal().await;
    let renewed = Instant::now();
    for number in [2, 1, 0] {
        cluster.stop_replica(number).await;
    }
    let cluster = cluster.start_all().await;
    let leader = cluster.client(cluster.leader().await);
    sleep_until(renewed + 59 * SECOND).await;
    assert!(!gets_lock(&leader, "second").await && gets_lock(&leader, "first").await);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_lock_request_does_not_overtake_its_clients_one_way_unlock() {
    let cluster = group_with_buffered_renewal().await;
    let leader = cluster.client(0);
    leader.oneway(request(RequestCode::UnlockBatchMq, "first")).await;
    assert!(gets_lock(&leader, "first").await);
    sleep(SECOND).await;
    assert!(!gets_lock(&leader, "second").await);
    cluster.stop().await;
}
