//! A Raft group deletes segments by majority decision, never because of one disk, clock or config file. A replica
//! fetches missing segments from its peers.

use std::path::PathBuf;
use std::time::Duration;

use disk::{Disk, OpenMode};
use doubles::{MemDisk, sample};
use protocol::body::{Body, RaftStatusBody};
use protocol::header::RaftTransferLeaderRequestHeader;
use protocol::{RemotingCommand, RequestCode};
use tokio::time::{Instant, sleep};

use crate::rejoining::wait_until_rejoined;
use crate::simulated::copy_dir;
use crate::standbys::remove_replica;
use crate::support::{send_request, wait_until_async};
use crate::test_cluster::{TestCluster, host, stored_bodies};

const SEGMENT_BYTES: u64 = 5_246_976;
const DELETE_ANY_HOUR: (&str, &str) =
    ("deleteWhen", "0;1;2;3;4;5;6;7;8;9;10;11;12;13;14;15;16;17;18;19;20;21;22;23");
const RETENTION_WAIT: Duration = Duration::from_secs(40);
const DAY_MS: i64 = 86_400_000;
/// This many 1 MB messages fill three segments and start a fourth.
const MESSAGES: usize = 17;

const DELETES_EARLY: (&str, &str) = ("cleanFileForciblyEnable", "true");

/// Starts a Raft group with leader n0 and sends `MESSAGES` messages.
async fn start_filled(extra: &[(&'static str, &'static str)]) -> TestCluster {
    let keys =
        [("mappedFileSizeCommitLog", "5246976"), ("diskSpaceCleanForciblyRatio", "85"), DELETE_ANY_HOUR];
    let cluster = TestCluster::start(&[&keys[..], &[DELETES_EARLY], extra].concat()).await;
    cluster.transfer_leader_to(0).await;
    for number in 0..MESSAGES {
        cluster.client(0).send("TopicA", 0, &format!("{number:02}{}", "x".repeat(1_000_000)), "").await;
    }
    sleep(Duration::from_secs(5)).await;
    cluster
}

/// Shrinks a disk until this percentage is used, as if another program had filled it.
pub fn fill_disk(cluster: &TestCluster, number: usize, percent: u64) {
    let disk = cluster.disk(number);
    disk.set_capacity(Some(disk.space("/".as_ref()).unwrap().used * 100 / percent));
}

fn segment(cluster: &TestCluster, number: usize, nth: u64) -> PathBuf {
    cluster.root(number).join("commitlog").join(format!("{:020}", nth * SEGMENT_BYTES))
}

/// How many of the oldest segments each replica is missing.
fn deleted_segments(cluster: &TestCluster) -> [u64; 3] {
    [0, 1, 2]
        .map(|number| (0..).find(|nth| cluster.disk(number).exists(&segment(cluster, number, *nth))).unwrap())
}

async fn status(cluster: &TestCluster, number: usize) -> RaftStatusBody {
    let response = cluster.client(number).call(RemotingCommand::request(RequestCode::RaftStatus)).await;
    RaftStatusBody::decode(&response.body).expect("a status")
}

async fn remove_oldest(cluster: &mut TestCluster, number: usize, segments: u64) {
    cluster.stop_replica(number).await;
    (0..segments)
        .for_each(|nth| cluster.disk(number).remove(&segment(cluster, number, nth)).expect("removed"));
}

/// Checks that this replica, as the leader, serves every message from `first` on.
async fn assert_serves(cluster: &TestCluster, number: usize, first: usize) {
    wait_until_async("it is consistent", async || status(cluster, number).await.state == "consistent").await;
    cluster.transfer_leader_to(number).await;
    let client = cluster.client(number);
    for offset in first..MESSAGES {
        let pulled = client.pull("G", "TopicA", 0, offset as i64).await;
        assert_eq!(pulled.bodies().first().map(|body| &body[..2]), Some(&*format!("{offset:02}")));
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_alone_is_short_of_space_deletes_nothing_and_transfers_leadership() {
    for percent in [87, 95, 100] {
        let cluster = start_filled(&[]).await;
        fill_disk(&cluster, 0, percent);
        sleep(RETENTION_WAIT).await;
        assert_eq!(deleted_segments(&cluster), [0; 3]);
        assert_ne!(cluster.leader().await, 0);
        cluster.disk(0).set_capacity(None);
        sleep(RETENTION_WAIT).await;
        assert_serves(&cluster, 0, 0).await;
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_majority_that_is_short_of_space_deletes_early_on_all_replicas_as_far_as_it_needs() {
    let cluster = start_filled(&[]).await;
    [1, 2].into_iter().for_each(|number| fill_disk(&cluster, number, 87));
    sleep(RETENTION_WAIT).await;
    assert_eq!(deleted_segments(&cluster), [1; 3]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_of_two_deletes_nothing_for_one_full_disk_and_keeps_serving_on_equal_disks() {
    let mut cluster = start_filled(&[]).await;
    cluster.stop_replica(2).await;
    assert_eq!(remove_replica(&cluster, 2).await, Ok(()));
    cluster.set_config("dLegerPeers", format!("n0-{}:40911;n1-{}:40911", host(0), host(1)).leak());
    for number in [1, 0] {
        cluster.stop_replica(number).await;
        cluster.start_replica(number).await;
    }
    fill_disk(&cluster, 1, 99);
    sleep(2 * RETENTION_WAIT).await;
    assert_eq!(deleted_segments(&cluster), [0; 3]);
    fill_disk(&cluster, 0, 99);
    sleep(RETENTION_WAIT).await;
    for _ in 0..6 {
        cluster.client(0).send("TopicA", 1, &"x".repeat(1_000_000), "").await;
        sleep(RETENTION_WAIT).await;
    }
    assert!(deleted_segments(&cluster)[..2].iter().all(|segments| *segments >= 2));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_deletes_nothing_for_one_full_disk_while_its_third_replica_is_being_replaced() {
    let mut cluster = start_filled(&[]).await;
    cluster.stop_replica(2).await;
    assert_eq!(remove_replica(&cluster, 2).await, Ok(()));
    fill_disk(&cluster, 1, 99);
    sleep(3 * RETENTION_WAIT).await;
    assert_eq!(deleted_segments(&cluster), [0; 3]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_emptied_replica_and_then_its_old_volume_get_what_retention_has_left() {
    let mut cluster = start_filled(&[]).await;
    cluster.stop_replica(2).await;
    let unmounted = cluster.swap_disk(2, MemDisk::new().into());
    [0, 1].into_iter().for_each(|number| fill_disk(&cluster, number, 87));
    sleep(RETENTION_WAIT).await;
    assert!(!cluster.disk(0).exists(&segment(&cluster, 0, 0)));
    [0, 1].into_iter().for_each(|number| cluster.disk(number).set_capacity(None));
    cluster.start_replica(2).await;
    wait_until_rejoined(&cluster, 2).await;
    assert_serves(&cluster, 2, 10).await;
    cluster.stop_replica(2).await;
    cluster.swap_disk(2, unmounted);
    cluster.start_replica(2).await;
    wait_until_rejoined(&cluster, 2).await;
    assert_serves(&cluster, 2, 10).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_fills_suddenly_loses_no_unexpired_message_before_other_stores_have_checked_it() {
    let (cluster, interval) = (start_filled(&[]).await, Duration::from_secs(10));
    sleep(2 * interval).await;
    let started = Instant::now();
    (0..3).for_each(|number| fill_disk(&cluster, number, 87));
    while deleted_segments(&cluster) == [0; 3] {
        assert!(started.elapsed() < 3 * interval, "the oldest segment is deleted early");
        sleep(Duration::from_millis(100)).await;
    }
    assert!(started.elapsed() > interval, "{:?}", started.elapsed());
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn two_replicas_serve_after_a_torn_write_in_a_log_that_has_been_through_retention() {
    let keys = [("fileReservedTime", "0"), ("flushDiskType", "SYNC_FLUSH"), ("raftSpareSegmentsMax", "10")];
    let mut cluster = start_filled(&keys).await;
    sleep(RETENTION_WAIT).await;
    for _ in 0..10 {
        cluster.client(0).send("TopicA", 1, &"x".repeat(1_000_000), "").await;
    }
    cluster.client(0).send("TopicA", 2, "acknowledged", "").await;
    sleep(RETENTION_WAIT).await;
    let (end, disks) = (status(&cluster, 0).await.last_position as u64, [MemDisk::new(), MemDisk::new()]);
    (0..2).for_each(|number| copy_dir(cluster.disk(number), &disks[number], &cluster.root(number)));
    // Simulate a torn write: only the leader's disk copy gets the next entry, and only its first 8 KiB.
    cluster.client(0).send("TopicA", 2, &"y".repeat(20_000), "").await;
    let file =
        |disk: &MemDisk| disk.open(&segment(&cluster, 0, end / SEGMENT_BYTES), OpenMode::Write).unwrap();
    let torn = file(cluster.disk(0)).read_bytes(end % SEGMENT_BYTES, 8_192).unwrap();
    file(&disks[0]).write_at(end % SEGMENT_BYTES, &torn).unwrap();
    for number in [2, 1, 0] {
        cluster.stop_replica(number).await;
    }
    for number in [1, 0] {
        cluster.disk(number).remove_dir_all(&cluster.root(number)).unwrap();
        copy_dir(&disks[number], cluster.disk(number), &cluster.root(number));
        tokio::time::timeout(RETENTION_WAIT, cluster.start_replica(number))
            .await
            .expect("it waits for no third replica");
    }
    let client = cluster.client(cluster.leader().await);
    client.send("TopicA", 2, "new", "").await;
    assert_eq!(client.pull("G", "TopicA", 2, 0).await.bodies(), ["acknowledged", "new"]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn segments_expire_by_the_clocks_of_a_majority() {
    let cluster = start_filled(&[]).await;
    cluster.set_clock_forward(0, 4 * DAY_MS);
    sleep(RETENTION_WAIT).await;
    assert_eq!(deleted_segments(&cluster), [0; 3]);
    cluster.set_clock_forward(1, 4 * DAY_MS);
    sleep(RETENTION_WAIT).await;
    assert_eq!(deleted_segments(&cluster), [3; 3]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_serves_and_deletes_nothing_for_one_short_disk_however_long_another_replica_is_away() {
    let mut cluster = start_filled(&[]).await;
    // With this file, the disk has space for another segment at 87 %.
    cluster.disk(1).open("/other".as_ref(), OpenMode::Create).unwrap().allocate(6 * SEGMENT_BYTES).unwrap();
    fill_disk(&cluster, 1, 87);
    cluster.stop_replica(2).await;
    sleep(10 * RETENTION_WAIT).await;
    cluster.client(0).send("TopicA", 1, "meanwhile", "").await;
    assert_eq!(deleted_segments(&cluster), [0; 3]);
    cluster.disk(0).open("/other".as_ref(), OpenMode::Create).unwrap().allocate(6 * SEGMENT_BYTES).unwrap();
    fill_disk(&cluster, 0, 87);
    sleep(RETENTION_WAIT).await;
    assert_eq!(deleted_segments(&cluster), [1, 1, 0], "two of three voters are a majority");
    for _ in 0..MESSAGES {
        cluster.client(0).send("TopicA", 1, &"x".repeat(1_000_000), "").await;
        sleep(Duration::from_secs(10)).await;
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_stood_still_during_an_outage_does_not_age_new_segments() {
    let mut cluster = start_filled(&[]).await;
    for number in [2, 1, 0] {
        cluster.stop_replica(number).await;
    }
    [1, 2].into_iter().for_each(|number| cluster.set_clock_forward(number, 5 * DAY_MS));
    for number in [0, 1] {
        cluster.start_replica(number).await;
    }
    cluster.transfer_leader_to(0).await;
    for _ in 0..12 {
        cluster.client(0).send("TopicA", 1, &"x".repeat(1_000_000), "").await;
    }
    cluster.start_replica(2).await;
    sleep(RETENTION_WAIT).await;
    assert_eq!(deleted_segments(&cluster), [3; 3]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_file_has_a_shorter_retention_deletes_nothing() {
    let mut cluster = start_filled(&[]).await;
    cluster.stop_replica(0).await;
    cluster.set_config("fileReservedTime", "0");
    cluster.start_replica(0).await;
    assert_serves(&cluster, 0, 0).await;
    assert_eq!(
        cluster.client(0).call(RemotingCommand::request(RequestCode::DeleteExpiredCommitLog)).await.code,
        0
    );
    sleep(RETENTION_WAIT).await;
    assert_eq!(deleted_segments(&cluster), [0; 3]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_deletion_on_request_uses_the_retention_that_was_set_a_moment_before() {
    for replica in [0, 1] {
        let cluster = start_filled(&[]).await;
        let set =
            |text: &'static str| RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body(text);
        let delete = RemotingCommand::request(RequestCode::DeleteExpiredCommitLog);
        let client = cluster.client(replica);
        for request in [set("fileReservedTime=0"), delete, set("fileReservedTime=72")] {
            assert_eq!(client.call(request).await.code, 0);
        }
        sleep(RETENTION_WAIT).await;
        assert_eq!(deleted_segments(&cluster), [3; 3]);
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn one_request_deletes_more_than_a_batch_although_only_a_follower_is_short_of_space() {
    let cluster = start_filled(&[("cleanFileForciblyEnable", "false")]).await;
    let client = cluster.client(0);
    for _ in 0..45 {
        client.send("TopicA", 0, &"x".repeat(1_000_000), "").await;
    }
    sleep(Duration::from_secs(5)).await;
    fill_disk(&cluster, 1, 94);
    let set = |text: &'static str| RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body(text);
    let delete = RemotingCommand::request(RequestCode::DeleteExpiredCommitLog);
    for request in [set("fileReservedTime=0"), delete, set("fileReservedTime=72")] {
        assert_eq!(client.call(request).await.code, 0);
    }
    sleep(RETENTION_WAIT).await;
    assert_eq!(deleted_segments(&cluster), [12; 3]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_without_a_majority_deletes_nothing_and_says_so_to_an_operator() {
    let mut cluster = start_filled(&[]).await;
    cluster.stop_replica(1).await;
    cluster.stop_replica(2).await;
    fill_disk(&cluster, 0, 87);
    cluster.set_clock_forward(0, 4 * DAY_MS);
    sleep(RETENTION_WAIT).await;
    let response =
        cluster.client(0).call(RemotingCommand::request(RequestCode::DeleteExpiredCommitLog)).await;
    assert!(response.remark.is_some_and(|remark| remark.contains("deleting segments needs a majority")));
    assert_eq!(deleted_segments(&cluster), [0; 3]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_whose_oldest_segments_were_removed_fetches_them_back() {
    let mut cluster = start_filled(&[]).await;
    remove_oldest(&mut cluster, 0, 2).await;
    cluster.start_replica(0).await;
    assert_serves(&cluster, 0, 0).await;
    cluster.stop_replica(0).await;
    cluster.start_replica(0).await;
    assert_serves(&cluster, 0, 0).await;
    assert_eq!(deleted_segments(&cluster), [0; 3]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn removed_segments_are_fetched_back_also_without_the_snapshot_after_them() {
    for missing in [&[2][..], &[1, 2]] {
        let mut cluster = start_filled(&[]).await;
        remove_oldest(&mut cluster, 0, 2).await;
        for nth in missing {
            let snapshot =
                cluster.root(0).join(format!("raft/snapshots/boundary-{:020}", nth * SEGMENT_BYTES));
            cluster.disk(0).remove(&snapshot).expect("removed");
        }
        cluster.start_replica(0).await;
        assert_serves(&cluster, 0, 0).await;
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_segment_that_is_put_back_after_a_start_is_served_again() {
    let mut cluster = start_filled(&[]).await;
    for number in [2, 1, 0] {
        cluster.stop_replica(number).await;
    }
    let (oldest, away) = (segment(&cluster, 0, 0), PathBuf::from("/away"));
    cluster.disk(0).rename(&oldest, &away).expect("moved");
    cluster.start_replica(0).await;
    sleep(RETENTION_WAIT).await;
    cluster.stop_replica(0).await;
    cluster.disk(0).rename(&away, &oldest).expect("moved");
    for number in 0..3 {
        cluster.start_replica(number).await;
    }
    assert_serves(&cluster, 0, 0).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_replica_without_space_says_so_and_is_refused_the_leadership() {
    let mut cluster = start_filled(&[]).await;
    remove_oldest(&mut cluster, 0, 2).await;
    fill_disk(&cluster, 0, 70);
    cluster.start_replica(0).await;
    sleep(RETENTION_WAIT).await;
    assert_eq!(
        (status(&cluster, 0).await.state.as_str(), deleted_segments(&cluster)),
        ("incomplete", [2, 0, 0])
    );
    let header = RaftTransferLeaderRequestHeader { node: Some("n0".into()) };
    let response = cluster.client(0).call_with(RequestCode::RaftTransferLeader, &header).await;
    assert!(response.remark.is_some_and(|remark| remark.contains("n0 cannot lead: it is missing")));
    assert_eq!(stored_bodies(&cluster.client(0)).await.len(), MESSAGES, "its leader answers for it");
    cluster.disk(0).set_capacity(None);
    assert_serves(&cluster, 0, 0).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_stops_in_order_whenever_its_disk_fills_up_during_the_stop() {
    for step in sample(5, 0..) {
        let mut cluster = TestCluster::start(&[("flushDiskType", "ASYNC_FLUSH")]).await;
        let leader = cluster.leader().await;
        cluster.client(leader).send("TopicA", 0, "first", "").await;
        // No follower is reachable, so each leadership transfer attempt times out.
        for follower in (0..3).filter(|number| *number != leader) {
            cluster.memory_network().cut(host(leader), host(follower));
        }
        let mut stop = Box::pin(cluster.replicas[leader].take().expect("it runs").stop());
        let has_ended = tokio::time::timeout(Duration::from_millis(270) * step, &mut stop).await.is_ok();
        if !has_ended {
            fill_disk(&cluster, leader, 100);
            stop.await;
        }
        cluster.stop().await;
        if has_ended {
            return assert!(step > 1, "the stop did not wait for a hand-over");
        }
    }
}

/// Starts a Raft group in which follower `incomplete` has no space to fetch its missing segments, and follower `full`
/// has a full disk.
async fn with_followers(incomplete: usize, full: usize) -> TestCluster {
    let mut cluster = start_filled(&[("cleanFileForciblyEnable", "false")]).await;
    remove_oldest(&mut cluster, incomplete, 2).await;
    fill_disk(&cluster, incomplete, 70);
    cluster.start_replica(incomplete).await;
    fill_disk(&cluster, full, 100);
    sleep(RETENTION_WAIT).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_full_leader_that_stops_does_not_get_the_leadership_back() {
    let mut cluster = with_followers(1, 2).await;
    cluster.stop_replica(0).await;
    sleep(RETENTION_WAIT).await;
    assert!(cluster.is_leader(2).await);
    let term = status(&cluster, 1).await.term;
    // A planned stop begins with these steps, and then waits for the producers.
    let log = cluster.replica(2).broker.parts().raft_log().expect("a replica");
    log.set_stopping();
    log.transfer_leader(1, RETENTION_WAIT).await.expect("the incomplete replica is elected");
    drop(log);
    sleep(RETENTION_WAIT).await;
    assert_eq!(status(&cluster, 1).await.term, term + 1);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_leader_transfers_leadership_to_a_complete_replica_although_its_disk_is_full() {
    for (incomplete, full) in sample(2, [(1, 2), (2, 1)]) {
        let mut cluster = with_followers(incomplete, full).await;
        let term = status(&cluster, full).await.term;
        // A stop would choose the complete replica at once. The election after a crash may not.
        let log = cluster.replica(0).broker.parts().raft_log().expect("a replica");
        log.set_stopping();
        log.transfer_leader(incomplete as u64, RETENTION_WAIT)
            .await
            .expect("the incomplete replica is elected");
        drop(log);
        cluster.stop_replica(0).await;
        sleep(RETENTION_WAIT).await;
        assert!(cluster.is_leader(full).await, "replica {full}");
        assert_eq!(status(&cluster, full).await.term, term + 2);
        assert_eq!(stored_bodies(&cluster.client(incomplete)).await.len(), MESSAGES);
        cluster.disk(incomplete).set_capacity(None);
        sleep(RETENTION_WAIT).await;
        assert!(
            cluster.is_leader(incomplete).await,
            "replica {incomplete} has room, and the whole log again"
        );
        assert_eq!(deleted_segments(&cluster), [0; 3]);
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_rolling_restart_continues_past_the_replica_whose_full_disk_has_deleted_most() {
    async fn is_ready(cluster: &TestCluster, number: usize) -> bool {
        cluster.client(number).call(RemotingCommand::request(RequestCode::Ready)).await.code == 0
    }
    let mut cluster = start_filled(&[]).await;
    for (number, missing) in [(0, 2), (1, 0), (2, 0)] {
        remove_oldest(&mut cluster, number, missing).await;
        fill_disk(&cluster, number, 78);
        cluster.client(cluster.leader().await).send("TopicA", 1, "meanwhile", "").await;
        cluster.start_replica(number).await;
        sleep(Duration::from_secs(5)).await;
        assert!(is_ready(&cluster, number).await, "replica {number}");
    }
    sleep(RETENTION_WAIT).await;
    assert_eq!((is_ready(&cluster, 0).await, deleted_segments(&cluster)), (true, [2, 0, 0]));
    assert_serves(&cluster, 1, 0).await;
    cluster.stop_replica(2).await;
    sleep(RETENTION_WAIT).await;
    assert!(!is_ready(&cluster, 0).await, "only one complete replica runs");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn two_incomplete_replicas_wait_for_the_one_that_may_have_the_rest() {
    let mut cluster = start_filled(&[]).await;
    cluster.stop_replica(2).await;
    for number in [0, 1] {
        remove_oldest(&mut cluster, number, 1).await;
    }
    for number in [0, 1] {
        cluster.start_replica(number).await;
    }
    sleep(RETENTION_WAIT).await;
    assert!(!cluster.is_leader(0).await && !cluster.is_leader(1).await);
    cluster.start_replica(2).await;
    for number in 0..3 {
        assert_serves(&cluster, number, 0).await;
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_lagging_replica_keeps_the_last_copy_of_the_oldest_segments() {
    let mut cluster = start_filled(&[]).await;
    cluster.stop_replica(2).await;
    for _ in 0..12 {
        cluster.client(0).send("TopicA", 1, &"x".repeat(1_000_000), "").await;
    }
    sleep(RETENTION_WAIT).await;
    for number in [1, 0] {
        remove_oldest(&mut cluster, number, 4).await;
    }
    for number in 0..3 {
        cluster.start_replica(number).await;
    }
    sleep(RETENTION_WAIT).await;
    assert_eq!(deleted_segments(&cluster), [4, 4, 0]);
    assert!(!cluster.is_leader(0).await && !cluster.is_leader(1).await && !cluster.is_leader(2).await);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_replica_with_a_lagging_one_waits_for_the_third() {
    let mut cluster = start_filled(&[]).await;
    cluster.stop_replica(2).await;
    for _ in 0..12 {
        cluster.client(0).send("TopicA", 1, &"x".repeat(1_000_000), "").await;
    }
    sleep(RETENTION_WAIT).await;
    cluster.stop_replica(1).await;
    remove_oldest(&mut cluster, 0, 4).await;
    for number in [0, 2] {
        cluster.start_replica(number).await;
    }
    sleep(RETENTION_WAIT).await;
    assert!(!cluster.is_leader(0).await && !cluster.is_leader(2).await);
    cluster.start_replica(1).await;
    assert_serves(&cluster, 0, 0).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_continues_after_segments_that_were_removed_on_every_machine() {
    let mut cluster = start_filled(&[]).await;
    for (number, segments) in [(0, 1), (1, 1), (2, 2)] {
        remove_oldest(&mut cluster, number, segments).await;
    }
    for number in 0..3 {
        cluster.start_replica(number).await;
    }
    for number in 0..3 {
        assert_serves(&cluster, number, 5).await;
    }
    assert_eq!(deleted_segments(&cluster), [1; 3]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_cannot_take_messages_transfers_leadership_even_to_a_replica_with_a_wrong_clock() {
    let cluster = start_filled(&[("cleanFileForciblyEnable", "false")]).await;
    cluster.set_clock_forward(1, 3_000);
    cluster.set_clock_forward(2, -3_000);
    fill_disk(&cluster, 0, 93);
    sleep(RETENTION_WAIT).await;
    cluster.client(0).send("TopicA", 0, "taken", "").await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_keeps_the_oldest_segment_although_a_majority_has_lost_it_and_has_no_space_for_it() {
    let mut cluster = start_filled(&[]).await;
    for number in [1, 2] {
        remove_oldest(&mut cluster, number, 1).await;
        fill_disk(&cluster, number, 78);
        cluster.start_replica(number).await;
    }
    sleep(RETENTION_WAIT).await;
    assert_eq!(deleted_segments(&cluster), [0, 1, 1]);
    assert_serves(&cluster, 0, 0).await;
    cluster.disk(1).set_capacity(None);
    assert_serves(&cluster, 1, 0).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn segments_that_were_fetched_back_are_deleted_with_those_of_the_others() {
    let mut cluster = start_filled(&[]).await;
    remove_oldest(&mut cluster, 0, 3).await;
    cluster.start_replica(0).await;
    assert_serves(&cluster, 0, 0).await;
    [1, 2].into_iter().for_each(|number| fill_disk(&cluster, number, 87));
    sleep(RETENTION_WAIT).await;
    assert_eq!(deleted_segments(&cluster), [1; 3]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_rebuilds_its_queues_after_a_fetch_without_waiting_for_an_entry() {
    let mut cluster = start_filled(&[]).await;
    for number in 0..3 {
        remove_oldest(&mut cluster, number, 1).await;
        cluster.start_replica(number).await;
        sleep(Duration::from_secs(4)).await;
        assert_eq!(cluster.replica(number).broker.parts().store.min_offset("TopicA", 0), 0);
    }
    assert_serves(&cluster, 0, 0).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_whose_disks_are_all_full_frees_itself_after_a_restart_of_all_replicas() {
    let mut cluster = start_filled(&[]).await;
    (0..3).for_each(|number| fill_disk(&cluster, number, 100));
    let body = "x".repeat(100_000);
    while cluster.client(0).call(send_request("TopicA", 1, &body, "")).await.code == 0 {}
    for number in [2, 1, 0] {
        cluster.stop_replica(number).await;
    }
    assert_eq!(deleted_segments(&cluster), [0; 3]);
    for number in 0..3 {
        fill_disk(&cluster, number, 100);
        cluster.start_replica(number).await;
    }
    sleep(3 * RETENTION_WAIT).await;
    cluster.client(0).send("TopicA", 1, &body, "").await;
    assert!(
        deleted_segments(&cluster).iter().all(|segments| (1..=2).contains(segments)),
        "{:?}",
        deleted_segments(&cluster)
    );
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_without_its_volume_decides_nothing_by_the_members_that_it_has_copied() {
    let mut cluster = TestCluster::start(&[
        ("mappedFileSizeCommitLog", "5246976"),
        ("diskSpaceCleanForciblyRatio", "85"),
        DELETES_EARLY,
    ])
    .await;
    cluster.transfer_leader_to(0).await;
    cluster.stop_replica(1).await;
    assert_eq!(remove_replica(&cluster, 1).await, Ok(()));
    for _ in 0..30 {
        cluster.client(0).send("TopicA", 0, &"x".repeat(1_000_000), "").await;
    }
    cluster.swap_disk(1, MemDisk::new().into());
    cluster.start_replica(1).await;
    wait_until_rejoined(&cluster, 1).await;
    cluster.stop_replica(2).await;
    cluster.swap_disk(2, MemDisk::new().into());
    cluster.disk(2).set_capacity(Some(cluster.disk(0).space("/".as_ref()).unwrap().used - 3 * SEGMENT_BYTES));
    cluster.start_replica(2).await;
    sleep(3 * RETENTION_WAIT).await;
    assert!(
        cluster.disk(2).exists(&segment(&cluster, 2, 1)) && !cluster.disk(2).exists(&segment(&cluster, 2, 5))
    );
    assert_eq!(deleted_segments(&cluster), [0; 3]);
    cluster.stop().await;
}
