//! A full disk affects only its own replica. If another replica fails, the full one keeps the quorum going for as long
//! as it can free space. After that, sends are refused.

use std::time::Duration;

use disk::Disk;
use protocol::{RemotingCommand, RequestCode};
use store::MessageStore;
use tokio::time::{Instant, sleep, timeout};

use crate::group_retention::fill_disk;
use crate::pending_messages::send_back;
use crate::retention_pin::{expect_each_kind_after, fill, send_each_kind, sleep_secs};
use crate::support::{SendResult, send_request};
use crate::test_cluster::{TestCluster, host};

const KEYS: [(&str, &str); 6] = [
    ("mappedFileSizeCommitLog", "5246976"),
    ("mappedFileSizeConsumeQueue", "6000"),
    ("cleanFileForciblyEnable", "true"),
    ("diskSpaceCleanForciblyRatio", "85"),
    ("cleanResourceInterval", "2000"),
    ("messageDelayLevel", "1s 10m"),
];
/// The replica whose disk fills up. Replica 0 leads.
const FULL: usize = 1;
const FAILING: usize = 2;

fn store(cluster: &TestCluster, number: usize) -> &MessageStore {
    &cluster.replica(number).broker.parts().store
}

async fn start() -> TestCluster {
    let cluster = TestCluster::start_with_slow_heartbeats(&KEYS).await;
    cluster.transfer_leader_to(0).await;
    cluster
}

/// Writes four segments with pending messages in the first, and leaves `FULL` no space for a fifth.
async fn fill_up(cluster: &TestCluster) -> [SendResult; 2] {
    let half_messages = send_each_kind(&cluster.client(0), cluster.now_ms()).await;
    fill(&cluster.client(0), store(cluster, 0), 3).await;
    sleep_secs(5).await;
    let disk = cluster.disk(FULL);
    disk.set_capacity(Some(disk.space("/".as_ref()).expect("measured").used + 100_000));
    half_messages
}

async fn try_send(cluster: &TestCluster) -> bool {
    let request = send_request("Other", 0, &"x".repeat(500_000), "");
    timeout(Duration::from_secs(1), cluster.client(0).call(request))
        .await
        .is_ok_and(|response| response.code == 0)
}

/// Asserts that sends succeed without the third replica, and that the full replica later delivers every pending
/// message.
async fn assert_full_replica_substitutes(cluster: TestCluster, half_messages: &[SendResult; 2]) {
    let deadline = Instant::now() + Duration::from_secs(40);
    while !try_send(&cluster).await {
        let logs = [0, FULL]
            .map(|number| store(&cluster, number))
            .map(|log| log.commit_log_min()..log.commit_log_max());
        assert!(Instant::now() < deadline, "sends fail, and the logs are {logs:?}");
        sleep_secs(4).await;
    }
    sleep_secs(80).await;
    assert_eq!(store(&cluster, 0).commit_log_min(), 0, "the group keeps everything");
    cluster.disk(FULL).set_capacity(None);
    sleep_secs(20).await;
    assert_eq!(store(&cluster, FULL).commit_log_min(), 0);
    cluster.transfer_leader_to(FULL).await;
    expect_each_kind_after(&cluster.client(FULL), half_messages, &["retry"]).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_full_replica_keeps_its_log_until_it_is_needed_and_then_catches_up_by_more_than_its_disk_holds() {
    let mut cluster = start().await;
    let half_messages = fill_up(&cluster).await;
    fill(&cluster.client(0), store(&cluster, 0), 6).await;
    cluster.stop_replica(FAILING).await;
    sleep_secs(2).await;
    cluster.start_replica(FAILING).await;
    sleep_secs(70).await;
    assert_eq!([0, FULL].map(|number| store(&cluster, number).commit_log_min()), [0; 2]);
    cluster.stop_replica(FAILING).await;
    assert_full_replica_substitutes(cluster, &half_messages).await;
}

#[tokio::test(start_paused = true)]
async fn a_full_replica_substitutes_for_one_that_only_the_leader_cannot_reach() {
    let cluster = start().await;
    let half_messages = fill_up(&cluster).await;
    fill(&cluster.client(0), store(&cluster, 0), 2).await;
    cluster.memory_network().cut(host(0), host(FAILING));
    assert_full_replica_substitutes(cluster, &half_messages).await;
}

#[tokio::test(start_paused = true)]
async fn a_full_replica_substitutes_for_a_leader_whose_disk_hangs() {
    let cluster = start().await;
    let half_messages = fill_up(&cluster).await;
    fill(&cluster.client(0), store(&cluster, 0), 2).await;
    cluster.transfer_leader_to(FAILING).await;
    let hanging = cluster.runtime(FAILING).clone();
    hanging.delay_steps(Duration::from_secs(90));
    let recovers = async {
        sleep(Duration::from_secs(60)).await;
        hanging.delay_steps(Duration::ZERO);
    };
    tokio::join!(assert_full_replica_substitutes(cluster, &half_messages), recovers);
}

#[tokio::test(start_paused = true)]
async fn a_full_replica_counts_for_a_deletion_only_when_its_report_reaches_the_leader() {
    let mut cluster = start().await;
    fill_up(&cluster).await;
    fill_disk(&cluster, FAILING, 98);
    cluster.stop_replica(FAILING).await;
    sleep_secs(90).await;
    assert_eq!(store(&cluster, 0).commit_log_min(), 0);
    cluster.start_replica(FAILING).await;
    sleep_secs(40).await;
    assert!(store(&cluster, 0).commit_log_min() > 0, "the waiting messages move");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_fills_up_just_after_the_failure_substitutes_also_after_restarts() {
    let mut cluster = start().await;
    let half_messages = fill_up(&cluster).await;
    cluster.stop_replica(FAILING).await;
    while try_send(&cluster).await {}
    for number in [FULL, 0] {
        cluster.stop_replica(number).await;
    }
    for number in [FULL, 0] {
        cluster.start_replica(number).await;
    }
    assert_full_replica_substitutes(cluster, &half_messages).await;
}

#[tokio::test(start_paused = true)]
async fn a_full_replica_keeps_pending_messages_of_which_only_the_leader_has_another_copy() {
    let mut cluster = start().await;
    cluster.stop_replica(FAILING).await;
    let half_messages = fill_up(&cluster).await;
    while try_send(&cluster).await {}
    sleep_secs(70).await;
    assert!(!try_send(&cluster).await);
    assert_eq!(store(&cluster, FULL).commit_log_min(), 0);
    cluster.start_replica(FAILING).await;
    sleep_secs(10).await;
    cluster.stop_replica(FAILING).await;
    assert_full_replica_substitutes(cluster, &half_messages).await;
}

#[tokio::test(start_paused = true)]
async fn a_deletion_that_the_log_could_not_record_outlives_the_restart_of_both_voters() {
    let mut cluster = start().await;
    fill(&cluster.client(0), store(&cluster, 0), 3).await;
    let disk = cluster.disk(FULL);
    disk.set_capacity(Some(disk.space("/".as_ref()).expect("measured").used + 100_000));
    fill(&cluster.client(0), store(&cluster, 0), 2).await;
    fill_disk(&cluster, 0, 87);
    // A leader that cannot commit the first entry of its term proposes nothing.
    cluster.stop_replica(FAILING).await;
    cluster.stop_replica(0).await;
    cluster.start_replica(0).await;
    let deadline = Instant::now() + Duration::from_secs(80);
    while [0, FULL].iter().any(|number| store(&cluster, *number).commit_log_min() == 0) {
        assert!(Instant::now() < deadline, "nothing is deleted");
        sleep(Duration::from_millis(10)).await;
    }
    for number in [FULL, 0] {
        cluster.stop_replica(number).await;
    }
    for number in [FULL, 0] {
        cluster.start_replica(number).await;
    }
    while !try_send(&cluster).await {
        assert!(Instant::now() < deadline, "sends fail");
        sleep_secs(4).await;
    }
    cluster.stop().await;
}

async fn assert_refused(cluster: &TestCluster) {
    let response = cluster.client(0).call(send_request("Other", 0, "refused", "")).await;
    assert_eq!(response.code, 14, "{:?}", response.remark);
    assert!(response.remark.is_some_and(|remark| remark.contains("the disk is full on replica n1")));
}

#[tokio::test(start_paused = true)]
async fn sends_are_refused_while_the_needed_disk_still_takes_offsets_and_retries() {
    let mut cluster = start().await;
    cluster.stop_replica(FAILING).await;
    let client = cluster.client(0);
    client.send("TopicA", 0, "retry", "").await;
    fill(&client, store(&cluster, 0), 3).await;
    fill_disk(&cluster, FULL, 98);
    sleep_secs(5).await;
    assert!(try_send(&cluster).await, "the last segment has room");
    while try_send(&cluster).await {}
    sleep_secs(120).await;
    assert_refused(&cluster).await;
    send_back(&client).await;
    client.send("%RETRY%G", 0, "of an orderly consumer", "").await;
    assert_eq!(client.commit("G", "Other", 0, 7).await, 0);
    assert_eq!(client.query_offset("G", "Other", None).await, (0, Some(7)));
    assert_eq!([0, FULL].map(|number| store(&cluster, number).commit_log_min()), [0; 2]);
    cluster.disk(FULL).set_capacity(None);
    sleep_secs(3).await;
    assert!(try_send(&cluster).await);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_full_follower_that_has_missed_the_end_of_early_deletion_deletes_nothing_and_consumers_drain() {
    let mut cluster = start().await;
    let client = cluster.client(0);
    fill_up(&cluster).await;
    fill(&client, store(&cluster, 0), 2).await;
    let update = RemotingCommand::request(RequestCode::UpdateBrokerConfig);
    assert_eq!(client.call(update.with_body("cleanFileForciblyEnable=false")).await.code, 0);
    assert_eq!(client.commit("G", "Other", 0, 7).await, 0);
    cluster.stop_replica(FAILING).await;
    sleep_secs(120).await;
    assert_refused(&cluster).await;
    assert_eq!([0, FULL].map(|number| store(&cluster, number).commit_log_min()), [0; 2]);
    assert_eq!(client.query_offset("G", "Other", None).await, (0, Some(7)));
    assert!(!client.pull("G", "Other", 0, 7).await.bodies().is_empty());
    cluster.memory_network().cut(host(0), host(FULL));
    assert_ne!(client.query_offset("G", "Other", None).await.0, 0, "no majority confirms the leader");
    cluster.start_replica(FAILING).await;
    sleep_secs(10).await;
    assert!(try_send(&cluster).await);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_has_evicted_and_is_below_its_limit_needs_no_deletion() {
    let mut cluster = start().await;
    fill_up(&cluster).await;
    fill(&cluster.client(0), store(&cluster, 0), 2).await;
    cluster.stop_replica(FAILING).await;
    sleep_secs(30).await;
    cluster.start_replica(FAILING).await;
    fill_disk(&cluster, FULL, 80);
    sleep_secs(5).await;
    fill_disk(&cluster, FAILING, 95);
    sleep_secs(60).await;
    assert!(store(&cluster, FULL).commit_log_min() > 0);
    assert_eq!(store(&cluster, 0).commit_log_min(), 0);
    cluster.stop().await;
}
