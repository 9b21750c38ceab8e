//! A replica whose disk has filled up stands in for one that fails, although messages wait in its oldest segment.

use std::sync::Arc;
use std::time::Duration;

use disk::Disk;
use store::MessageStore;
use tokio::time::{Instant, sleep, timeout};

use crate::floor::{expect_each_kind, fill, pass, send_each_kind};
use crate::group_retention::fill_disk;
use crate::support::{Sent, send_request};
use crate::trio::{Trio, host};

const KEYS: [(&str, &str); 6] = [
    ("mappedFileSizeCommitLog", "5246976"),
    ("mappedFileSizeConsumeQueue", "6000"),
    ("flushDiskType", "SYNC_FLUSH"),
    ("diskSpaceCleanForciblyRatio", "85"),
    ("cleanResourceInterval", "2000"),
    ("messageDelayLevel", "1s 10m"),
];
/// The replicas: 0 leads, the disk of 1 fills up, and 2 fails.
const FULL: usize = 1;
const FAILING: usize = 2;

fn store(trio: &Trio, number: usize) -> Arc<MessageStore> {
    Arc::clone(&trio.running(number).broker.parts().store)
}

async fn start() -> Trio {
    let trio = Trio::start(&KEYS).await;
    trio.hand_over_to(0).await;
    trio
}

/// Leaves waiting messages in the first of four segments, and one disk without space for a fifth.
async fn fill_up(trio: &Trio) -> [Sent; 2] {
    let halves = send_each_kind(&trio.client(0), trio.now_ms()).await;
    fill(&trio.client(0), &store(trio, 0), 3).await;
    pass(5).await;
    let disk = trio.disk(FULL);
    disk.set_capacity(Some(disk.space("/".as_ref()).expect("measured").used + 100_000));
    halves
}

async fn is_sent(trio: &Trio) -> bool {
    let request = send_request("Other", 0, &"x".repeat(500_000), "");
    timeout(Duration::from_secs(1), trio.client(0).call(request)).await.is_ok_and(|answer| answer.code == 0)
}

/// Demands sends without the third replica, and then every waiting message from the full one.
async fn assert_stands_in(trio: Trio, halves: &[Sent; 2]) {
    let deadline = Instant::now() + Duration::from_secs(40);
    while !is_sent(&trio).await {
        let logs = [0, FULL]
            .map(|number| store(&trio, number))
            .map(|log| log.commit_log_min()..log.commit_log_max());
        assert!(Instant::now() < deadline, "sends fail, and the logs are {logs:?}");
        pass(4).await;
    }
    pass(80).await;
    assert_eq!(store(&trio, 0).commit_log_min(), store(&trio, FULL).commit_log_min());
    trio.disk(FULL).set_capacity(None);
    pass(20).await;
    trio.hand_over_to(FULL).await;
    expect_each_kind(&trio.client(FULL), halves).await;
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_full_replica_keeps_its_log_until_it_is_needed_and_then_catches_up_by_more_than_its_disk_holds() {
    let mut trio = start().await;
    let halves = fill_up(&trio).await;
    fill(&trio.client(0), &store(&trio, 0), 6).await;
    trio.stop_one(FAILING).await;
    pass(5).await;
    trio.start_again(FAILING).await;
    pass(70).await;
    assert_eq!([0, FULL].map(|number| store(&trio, number).commit_log_min()), [0; 2]);
    trio.stop_one(FAILING).await;
    assert_stands_in(trio, &halves).await;
}

#[tokio::test(start_paused = true)]
async fn a_full_replica_stands_in_for_one_that_only_the_leader_cannot_reach() {
    let trio = start().await;
    let halves = fill_up(&trio).await;
    fill(&trio.client(0), &store(&trio, 0), 2).await;
    trio.memory().cut(host(0), host(FAILING));
    assert_stands_in(trio, &halves).await;
}

#[tokio::test(start_paused = true)]
async fn a_full_replica_stands_in_for_a_leader_whose_disk_hangs() {
    let trio = start().await;
    let halves = fill_up(&trio).await;
    fill(&trio.client(0), &store(&trio, 0), 2).await;
    trio.hand_over_to(FAILING).await;
    let hanging = trio.runtime(FAILING).clone();
    hanging.delay_steps(Duration::from_secs(90));
    let recovers = async {
        sleep(Duration::from_secs(60)).await;
        hanging.delay_steps(Duration::ZERO);
    };
    tokio::join!(assert_stands_in(trio, &halves), recovers);
}

#[tokio::test(start_paused = true)]
async fn a_full_replica_that_only_the_leader_cannot_reach_does_not_count_as_having_space() {
    let trio = start().await;
    fill_up(&trio).await;
    trio.memory().cut(host(0), host(FAILING));
    fill_disk(&trio, FAILING, 98);
    assert!(is_sent(&trio).await);
    pass(40).await;
    assert!(store(&trio, 0).commit_log_min() > 0, "the waiting messages move");
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_fills_up_just_after_the_failure_stands_in_also_after_restarts() {
    let mut trio = start().await;
    let halves = fill_up(&trio).await;
    trio.stop_one(FAILING).await;
    while is_sent(&trio).await {}
    for number in [FULL, 0] {
        trio.stop_one(number).await;
    }
    for number in [FULL, 0] {
        trio.start_again(number).await;
    }
    assert_stands_in(trio, &halves).await;
}

#[tokio::test(start_paused = true)]
async fn a_full_replica_keeps_waiting_messages_of_which_only_the_leader_has_another_copy() {
    let mut trio = start().await;
    trio.stop_one(FAILING).await;
    let halves = fill_up(&trio).await;
    while is_sent(&trio).await {}
    pass(70).await;
    assert!(!is_sent(&trio).await);
    assert_eq!(store(&trio, FULL).commit_log_min(), 0);
    trio.start_again(FAILING).await;
    pass(10).await;
    trio.stop_one(FAILING).await;
    assert_stands_in(trio, &halves).await;
}

#[tokio::test(start_paused = true)]
async fn a_deletion_that_the_log_could_not_record_outlives_the_restart_of_both_voters() {
    let mut trio = start().await;
    fill(&trio.client(0), &store(&trio, 0), 3).await;
    let disk = trio.disk(FULL);
    disk.set_capacity(Some(disk.space("/".as_ref()).expect("measured").used + 100_000));
    fill(&trio.client(0), &store(&trio, 0), 2).await;
    // A leader that cannot commit the first entry of its term proposes nothing.
    trio.stop_one(FAILING).await;
    trio.stop_one(0).await;
    trio.start_again(0).await;
    let deadline = Instant::now() + Duration::from_secs(80);
    while [0, FULL].iter().any(|number| store(&trio, *number).commit_log_min() == 0) {
        assert!(Instant::now() < deadline, "nothing is deleted");
        sleep(Duration::from_millis(10)).await;
    }
    for number in [FULL, 0] {
        trio.stop_one(number).await;
    }
    for number in [FULL, 0] {
        trio.start_again(number).await;
    }
    while !is_sent(&trio).await {
        assert!(Instant::now() < deadline, "sends fail");
        pass(4).await;
    }
    trio.stop().await;
}
