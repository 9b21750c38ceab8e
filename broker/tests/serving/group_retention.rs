//! A group deletes what a majority decides on. No single disk, clock or file does, and a replica fetches back what it lacks.

use std::path::PathBuf;
use std::time::Duration;

use disk::{Disk, OpenHow};
use doubles::MemDisk;
use protocol::body::{Body, RaftStatusBody};
use protocol::header::RaftTransferLeaderRequestHeader;
use protocol::{RemotingCommand, RequestCode};
use tokio::time::{Instant, sleep};

use crate::rejoining::until_back;
use crate::simulated::copy;
use crate::standbys::remove;
use crate::support::{send_request, until_asked};
use crate::trio::{Trio, host, stored};

const SEGMENT: u64 = 5_246_976;
const ANY_HOUR: (&str, &str) =
    ("deleteWhen", "0;1;2;3;4;5;6;7;8;9;10;11;12;13;14;15;16;17;18;19;20;21;22;23");
const CHECKS: Duration = Duration::from_secs(40);
const DAY_MS: i64 = 86_400_000;
/// So many messages of a mebibyte fill three segments, and begin a fourth.
const MESSAGES: usize = 17;

const DELETES_EARLY: (&str, &str) = ("cleanFileForciblyEnable", "true");

/// A group with `MESSAGES`, which replica 0 leads.
async fn filled(more: &[(&'static str, &'static str)]) -> Trio {
    let keys = [("mappedFileSizeCommitLog", "5246976"), ("diskSpaceCleanForciblyRatio", "85"), ANY_HOUR];
    let trio = Trio::start(&[&keys[..], &[DELETES_EARLY], more].concat()).await;
    trio.hand_over_to(0).await;
    for number in 0..MESSAGES {
        trio.client(0).send("TopicA", 0, &format!("{number:02}{}", "x".repeat(1_000_000)), "").await;
    }
    sleep(Duration::from_secs(5)).await;
    trio
}

/// Lets another program take so much of a disk that this percentage is used.
pub fn fill_disk(trio: &Trio, number: usize, percent: u64) {
    let disk = trio.disk(number);
    disk.set_capacity(Some(disk.space("/".as_ref()).unwrap().used * 100 / percent));
}

fn segment(trio: &Trio, number: usize, nth: u64) -> PathBuf {
    trio.root(number).join("commitlog").join(format!("{:020}", nth * SEGMENT))
}

/// How many of the first segments each replica lacks.
fn deleted(trio: &Trio) -> [u64; 3] {
    [0, 1, 2].map(|number| (0..).find(|nth| trio.disk(number).exists(&segment(trio, number, *nth))).unwrap())
}

async fn status(trio: &Trio, number: usize) -> RaftStatusBody {
    let answer = trio.client(number).call(RemotingCommand::request(RequestCode::RaftStatus)).await;
    RaftStatusBody::decode(&answer.body).expect("a status")
}

async fn remove_oldest(trio: &mut Trio, number: usize, segments: u64) {
    trio.stop_one(number).await;
    (0..segments).for_each(|nth| trio.disk(number).remove(&segment(trio, number, nth)).expect("removed"));
}

/// Checks that this replica, as the leader, serves every message from `first` on.
async fn assert_serves(trio: &Trio, number: usize, first: usize) {
    until_asked("it is consistent", async || status(trio, number).await.state == "consistent").await;
    trio.hand_over_to(number).await;
    let client = trio.client(number);
    for offset in first..MESSAGES {
        let pulled = client.pull("G", "TopicA", 0, offset as i64).await;
        assert_eq!(pulled.bodies().first().map(|body| &body[..2]), Some(&*format!("{offset:02}")));
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_alone_is_short_of_space_deletes_nothing_and_gives_the_leadership_away() {
    for percent in [87, 95, 100] {
        let trio = filled(&[]).await;
        fill_disk(&trio, 0, percent);
        sleep(CHECKS).await;
        assert_eq!(deleted(&trio), [0; 3]);
        assert_ne!(trio.leader().await, 0);
        trio.disk(0).set_capacity(None);
        sleep(CHECKS).await;
        assert_serves(&trio, 0, 0).await;
        trio.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_majority_that_is_short_of_space_deletes_early_on_all_replicas_as_far_as_it_needs() {
    let trio = filled(&[]).await;
    [1, 2].into_iter().for_each(|number| fill_disk(&trio, number, 87));
    sleep(CHECKS).await;
    assert_eq!(deleted(&trio), [1; 3]);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_of_two_deletes_nothing_for_one_full_disk_and_keeps_serving_on_equal_disks() {
    let mut trio = filled(&[]).await;
    trio.stop_one(2).await;
    assert_eq!(remove(&trio, 2).await, Ok(()));
    trio.set("dLegerPeers", format!("n0-{}:40911;n1-{}:40911", host(0), host(1)).leak());
    for number in [1, 0] {
        trio.stop_one(number).await;
        trio.start_again(number).await;
    }
    fill_disk(&trio, 1, 99);
    sleep(2 * CHECKS).await;
    assert_eq!(deleted(&trio), [0; 3]);
    fill_disk(&trio, 0, 99);
    sleep(CHECKS).await;
    for _ in 0..6 {
        trio.client(0).send("TopicA", 1, &"x".repeat(1_000_000), "").await;
        sleep(CHECKS).await;
    }
    assert!(deleted(&trio)[..2].iter().all(|segments| *segments >= 2));
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_deletes_nothing_for_one_full_disk_while_its_third_replica_is_being_replaced() {
    let mut trio = filled(&[]).await;
    trio.stop_one(2).await;
    assert_eq!(remove(&trio, 2).await, Ok(()));
    fill_disk(&trio, 1, 99);
    sleep(3 * CHECKS).await;
    assert_eq!(deleted(&trio), [0; 3]);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_emptied_replica_and_then_its_old_volume_get_what_retention_has_left() {
    let mut trio = filled(&[]).await;
    trio.stop_one(2).await;
    let unmounted = trio.mount(2, MemDisk::new().into());
    [0, 1].into_iter().for_each(|number| fill_disk(&trio, number, 87));
    sleep(CHECKS).await;
    assert!(!trio.disk(0).exists(&segment(&trio, 0, 0)));
    [0, 1].into_iter().for_each(|number| trio.disk(number).set_capacity(None));
    trio.start_again(2).await;
    until_back(&trio, 2).await;
    assert_serves(&trio, 2, 10).await;
    trio.stop_one(2).await;
    trio.mount(2, unmounted);
    trio.start_again(2).await;
    until_back(&trio, 2).await;
    assert_serves(&trio, 2, 10).await;
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_fills_suddenly_loses_no_unexpired_message_before_other_stores_have_checked_it() {
    let (trio, interval) = (filled(&[]).await, Duration::from_secs(10));
    sleep(2 * interval).await;
    let began = Instant::now();
    (0..3).for_each(|number| fill_disk(&trio, number, 87));
    while deleted(&trio) == [0; 3] {
        assert!(began.elapsed() < 3 * interval, "the oldest segment is deleted early");
        sleep(Duration::from_millis(100)).await;
    }
    assert!(began.elapsed() > interval, "{:?}", began.elapsed());
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn two_replicas_serve_after_a_torn_write_in_a_log_that_has_been_through_retention() {
    let keys = [("fileReservedTime", "0"), ("flushDiskType", "SYNC_FLUSH"), ("raftSpareSegmentsMax", "10")];
    let mut trio = filled(&keys).await;
    sleep(CHECKS).await;
    for _ in 0..10 {
        trio.client(0).send("TopicA", 1, &"x".repeat(1_000_000), "").await;
    }
    trio.client(0).send("TopicA", 2, "acknowledged", "").await;
    sleep(CHECKS).await;
    let (end, disks) = (status(&trio, 0).await.last_position as u64, [MemDisk::new(), MemDisk::new()]);
    (0..2).for_each(|number| copy(trio.disk(number), &disks[number], &trio.root(number)));
    // Of the next entry, these copies get only the beginning, and only at the leader.
    trio.client(0).send("TopicA", 2, &"y".repeat(20_000), "").await;
    let file = |disk: &MemDisk| disk.open(&segment(&trio, 0, end / SEGMENT), OpenHow::Write).unwrap();
    let torn = file(trio.disk(0)).read_bytes(end % SEGMENT, 8_192).unwrap();
    file(&disks[0]).write_at(end % SEGMENT, &torn).unwrap();
    for number in [2, 1, 0] {
        trio.stop_one(number).await;
    }
    for number in [1, 0] {
        trio.disk(number).remove_dir_all(&trio.root(number)).unwrap();
        copy(&disks[number], trio.disk(number), &trio.root(number));
        tokio::time::timeout(CHECKS, trio.start_again(number)).await.expect("it waits for no third replica");
    }
    let client = trio.client(trio.leader().await);
    client.send("TopicA", 2, "new", "").await;
    assert_eq!(client.pull("G", "TopicA", 2, 0).await.bodies(), ["acknowledged", "new"]);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn segments_expire_by_the_clocks_of_a_majority() {
    let trio = filled(&[]).await;
    trio.set_clock_forward(0, 4 * DAY_MS);
    sleep(CHECKS).await;
    assert_eq!(deleted(&trio), [0; 3]);
    trio.set_clock_forward(1, 4 * DAY_MS);
    sleep(CHECKS).await;
    assert_eq!(deleted(&trio), [3; 3]);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_serves_and_deletes_nothing_for_one_short_disk_however_long_another_replica_is_away() {
    let mut trio = filled(&[]).await;
    // With this file, the disk has space for another segment at 87 %.
    trio.disk(1).open("/other".as_ref(), OpenHow::Create).unwrap().allocate(6 * SEGMENT).unwrap();
    fill_disk(&trio, 1, 87);
    trio.stop_one(2).await;
    sleep(10 * CHECKS).await;
    trio.client(0).send("TopicA", 1, "meanwhile", "").await;
    assert_eq!(deleted(&trio), [0; 3]);
    trio.disk(0).open("/other".as_ref(), OpenHow::Create).unwrap().allocate(6 * SEGMENT).unwrap();
    fill_disk(&trio, 0, 87);
    sleep(CHECKS).await;
    assert_eq!(deleted(&trio), [1, 1, 0], "two of three voters are a majority");
    for _ in 0..MESSAGES {
        trio.client(0).send("TopicA", 1, &"x".repeat(1_000_000), "").await;
        sleep(Duration::from_secs(10)).await;
    }
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_stood_still_during_an_outage_does_not_age_new_segments() {
    let mut trio = filled(&[]).await;
    for number in [2, 1, 0] {
        trio.stop_one(number).await;
    }
    [1, 2].into_iter().for_each(|number| trio.set_clock_forward(number, 5 * DAY_MS));
    for number in [0, 1] {
        trio.start_again(number).await;
    }
    trio.hand_over_to(0).await;
    for _ in 0..12 {
        trio.client(0).send("TopicA", 1, &"x".repeat(1_000_000), "").await;
    }
    trio.start_again(2).await;
    sleep(CHECKS).await;
    assert_eq!(deleted(&trio), [3; 3]);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_file_has_a_shorter_retention_deletes_nothing() {
    let mut trio = filled(&[]).await;
    trio.stop_one(0).await;
    trio.set("fileReservedTime", "0");
    trio.start_again(0).await;
    assert_serves(&trio, 0, 0).await;
    assert_eq!(
        trio.client(0).call(RemotingCommand::request(RequestCode::DeleteExpiredCommitLog)).await.code,
        0
    );
    sleep(CHECKS).await;
    assert_eq!(deleted(&trio), [0; 3]);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_deletion_on_request_uses_the_retention_that_was_set_a_moment_before() {
    for asked in [0, 1] {
        let trio = filled(&[]).await;
        let set =
            |text: &'static str| RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body(text);
        let delete = RemotingCommand::request(RequestCode::DeleteExpiredCommitLog);
        let client = trio.client(asked);
        for request in [set("fileReservedTime=0"), delete, set("fileReservedTime=72")] {
            assert_eq!(client.call(request).await.code, 0);
        }
        sleep(CHECKS).await;
        assert_eq!(deleted(&trio), [3; 3]);
        trio.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn one_request_deletes_more_than_a_batch_although_only_a_follower_is_short_of_space() {
    let trio = filled(&[("cleanFileForciblyEnable", "false")]).await;
    let client = trio.client(0);
    for _ in 0..45 {
        client.send("TopicA", 0, &"x".repeat(1_000_000), "").await;
    }
    sleep(Duration::from_secs(5)).await;
    fill_disk(&trio, 1, 94);
    let set = |text: &'static str| RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body(text);
    let delete = RemotingCommand::request(RequestCode::DeleteExpiredCommitLog);
    for request in [set("fileReservedTime=0"), delete, set("fileReservedTime=72")] {
        assert_eq!(client.call(request).await.code, 0);
    }
    sleep(CHECKS).await;
    assert_eq!(deleted(&trio), [12; 3]);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_without_a_majority_deletes_nothing_and_says_so_to_an_operator() {
    let mut trio = filled(&[]).await;
    trio.stop_one(1).await;
    trio.stop_one(2).await;
    fill_disk(&trio, 0, 87);
    trio.set_clock_forward(0, 4 * DAY_MS);
    sleep(CHECKS).await;
    let answer = trio.client(0).call(RemotingCommand::request(RequestCode::DeleteExpiredCommitLog)).await;
    assert!(answer.remark.is_some_and(|said| said.contains("only a majority deletes")));
    assert_eq!(deleted(&trio), [0; 3]);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_whose_oldest_segments_were_removed_fetches_them_back() {
    let mut trio = filled(&[]).await;
    remove_oldest(&mut trio, 0, 2).await;
    trio.start_again(0).await;
    assert_serves(&trio, 0, 0).await;
    trio.stop_one(0).await;
    trio.start_again(0).await;
    assert_serves(&trio, 0, 0).await;
    assert_eq!(deleted(&trio), [0; 3]);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn removed_segments_are_fetched_back_also_without_the_snapshot_behind_them() {
    for lacking in [&[2][..], &[1, 2]] {
        let mut trio = filled(&[]).await;
        remove_oldest(&mut trio, 0, 2).await;
        for nth in lacking {
            let snapshot = trio.root(0).join(format!("raft/snapshots/boundary-{:020}", nth * SEGMENT));
            trio.disk(0).remove(&snapshot).expect("removed");
        }
        trio.start_again(0).await;
        assert_serves(&trio, 0, 0).await;
        trio.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_segment_that_is_put_back_after_a_start_is_served_again() {
    let mut trio = filled(&[]).await;
    for number in [2, 1, 0] {
        trio.stop_one(number).await;
    }
    let (oldest, away) = (segment(&trio, 0, 0), PathBuf::from("/away"));
    trio.disk(0).rename(&oldest, &away).expect("moved");
    trio.start_again(0).await;
    sleep(CHECKS).await;
    trio.stop_one(0).await;
    trio.disk(0).rename(&away, &oldest).expect("moved");
    for number in 0..3 {
        trio.start_again(number).await;
    }
    assert_serves(&trio, 0, 0).await;
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_replica_without_room_says_so_and_is_refused_the_leadership() {
    let mut trio = filled(&[]).await;
    remove_oldest(&mut trio, 0, 2).await;
    fill_disk(&trio, 0, 70);
    trio.start_again(0).await;
    sleep(CHECKS).await;
    assert_eq!((status(&trio, 0).await.state.as_str(), deleted(&trio)), ("incomplete", [2, 0, 0]));
    let header = RaftTransferLeaderRequestHeader { node: Some("n0".into()) };
    let answer = trio.client(0).ask(RequestCode::RaftTransferLeader, &header).await;
    assert!(answer.remark.is_some_and(|said| said.contains("n0 cannot lead: it lacks")));
    assert_eq!(stored(&trio.client(0)).await.len(), MESSAGES, "its leader answers for it");
    trio.disk(0).set_capacity(None);
    assert_serves(&trio, 0, 0).await;
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_stops_in_order_whenever_its_disk_fills_up_during_the_stop() {
    for step in 0.. {
        let mut trio = Trio::start(&[("flushDiskType", "ASYNC_FLUSH")]).await;
        let leader = trio.leader().await;
        trio.client(leader).send("TopicA", 0, "first", "").await;
        // No follower takes over, so each attempt at a hand-over lasts until its timeout.
        for follower in (0..3).filter(|number| *number != leader) {
            trio.memory().cut(host(leader), host(follower));
        }
        let mut stop = Box::pin(trio.replicas[leader].take().expect("it runs").stop());
        let has_ended = tokio::time::timeout(Duration::from_millis(270) * step, &mut stop).await.is_ok();
        if !has_ended {
            fill_disk(&trio, leader, 100);
            stop.await;
        }
        trio.stop().await;
        if has_ended {
            return assert!(step > 1, "the stop did not wait for a hand-over");
        }
    }
}

/// A group in which one follower has no room to fetch its oldest segments, and the other one has a full disk.
async fn with_followers(incomplete: usize, full: usize) -> Trio {
    let mut trio = filled(&[("cleanFileForciblyEnable", "false")]).await;
    remove_oldest(&mut trio, incomplete, 2).await;
    fill_disk(&trio, incomplete, 70);
    trio.start_again(incomplete).await;
    fill_disk(&trio, full, 100);
    sleep(CHECKS).await;
    trio
}

#[tokio::test(start_paused = true)]
async fn a_full_leader_that_stops_does_not_get_the_leadership_back() {
    let mut trio = with_followers(1, 2).await;
    trio.stop_one(0).await;
    sleep(CHECKS).await;
    assert!(trio.leads(2).await);
    let term = status(&trio, 1).await.term;
    // A planned stop begins with these steps, and then waits for the producers.
    let log = trio.running(2).broker.parts().raft_log().expect("a replica");
    log.set_stopping();
    log.transfer_leader(1, CHECKS).await.expect("the incomplete replica is elected");
    drop(log);
    sleep(CHECKS).await;
    assert_eq!(status(&trio, 1).await.term, term + 1);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_leader_hands_over_to_a_complete_replica_although_its_disk_is_full() {
    for (incomplete, full) in [(1, 2), (2, 1)] {
        let mut trio = with_followers(incomplete, full).await;
        let term = status(&trio, full).await.term;
        // A stop would choose the complete replica at once. The election after a crash may not.
        let log = trio.running(0).broker.parts().raft_log().expect("a replica");
        log.set_stopping();
        log.transfer_leader(incomplete as u64, CHECKS).await.expect("the incomplete replica is elected");
        drop(log);
        trio.stop_one(0).await;
        sleep(CHECKS).await;
        assert!(trio.leads(full).await, "replica {full}");
        assert_eq!(status(&trio, full).await.term, term + 2);
        assert_eq!(stored(&trio.client(incomplete)).await.len(), MESSAGES);
        trio.disk(incomplete).set_capacity(None);
        sleep(CHECKS).await;
        assert!(trio.leads(incomplete).await, "replica {incomplete} has room, and the whole log again");
        assert_eq!(deleted(&trio), [0; 3]);
        trio.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_rolling_restart_continues_past_the_replica_whose_full_disk_has_deleted_most() {
    async fn is_ready(trio: &Trio, number: usize) -> bool {
        trio.client(number).call(RemotingCommand::request(RequestCode::Ready)).await.code == 0
    }
    let mut trio = filled(&[]).await;
    for (number, lacking) in [(0, 2), (1, 0), (2, 0)] {
        remove_oldest(&mut trio, number, lacking).await;
        fill_disk(&trio, number, 78);
        trio.client(trio.leader().await).send("TopicA", 1, "meanwhile", "").await;
        trio.start_again(number).await;
        sleep(Duration::from_secs(5)).await;
        assert!(is_ready(&trio, number).await, "replica {number}");
    }
    sleep(CHECKS).await;
    assert_eq!((is_ready(&trio, 0).await, deleted(&trio)), (true, [2, 0, 0]));
    assert_serves(&trio, 1, 0).await;
    trio.stop_one(2).await;
    sleep(CHECKS).await;
    assert!(!is_ready(&trio, 0).await, "only one complete replica runs");
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn two_incomplete_replicas_wait_for_the_one_that_may_have_the_rest() {
    let mut trio = filled(&[]).await;
    trio.stop_one(2).await;
    for number in [0, 1] {
        remove_oldest(&mut trio, number, 1).await;
    }
    for number in [0, 1] {
        trio.start_again(number).await;
    }
    sleep(CHECKS).await;
    assert!(!trio.leads(0).await && !trio.leads(1).await);
    trio.start_again(2).await;
    for number in 0..3 {
        assert_serves(&trio, number, 0).await;
    }
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_lagging_replica_keeps_the_last_copy_of_the_oldest_segments() {
    let mut trio = filled(&[]).await;
    trio.stop_one(2).await;
    for _ in 0..12 {
        trio.client(0).send("TopicA", 1, &"x".repeat(1_000_000), "").await;
    }
    sleep(CHECKS).await;
    for number in [1, 0] {
        remove_oldest(&mut trio, number, 4).await;
    }
    for number in 0..3 {
        trio.start_again(number).await;
    }
    sleep(CHECKS).await;
    assert_eq!(deleted(&trio), [4, 4, 0]);
    assert!(!trio.leads(0).await && !trio.leads(1).await && !trio.leads(2).await);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_replica_beside_a_lagging_one_waits_for_the_third() {
    let mut trio = filled(&[]).await;
    trio.stop_one(2).await;
    for _ in 0..12 {
        trio.client(0).send("TopicA", 1, &"x".repeat(1_000_000), "").await;
    }
    sleep(CHECKS).await;
    trio.stop_one(1).await;
    remove_oldest(&mut trio, 0, 4).await;
    for number in [0, 2] {
        trio.start_again(number).await;
    }
    sleep(CHECKS).await;
    assert!(!trio.leads(0).await && !trio.leads(2).await);
    trio.start_again(1).await;
    assert_serves(&trio, 0, 0).await;
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_goes_on_behind_segments_that_were_removed_on_every_machine() {
    let mut trio = filled(&[]).await;
    for (number, segments) in [(0, 1), (1, 1), (2, 2)] {
        remove_oldest(&mut trio, number, segments).await;
    }
    for number in 0..3 {
        trio.start_again(number).await;
    }
    for number in 0..3 {
        assert_serves(&trio, number, 5).await;
    }
    assert_eq!(deleted(&trio), [1; 3]);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_cannot_take_messages_hands_over_even_to_a_replica_with_a_wrong_clock() {
    let trio = filled(&[("cleanFileForciblyEnable", "false")]).await;
    trio.set_clock_forward(1, 3_000);
    trio.set_clock_forward(2, -3_000);
    fill_disk(&trio, 0, 93);
    sleep(CHECKS).await;
    trio.client(0).send("TopicA", 0, "taken", "").await;
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_keeps_the_oldest_segment_although_a_majority_has_lost_it_and_has_no_room_for_it() {
    let mut trio = filled(&[]).await;
    for number in [1, 2] {
        remove_oldest(&mut trio, number, 1).await;
        fill_disk(&trio, number, 78);
        trio.start_again(number).await;
    }
    sleep(CHECKS).await;
    assert_eq!(deleted(&trio), [0, 1, 1]);
    assert_serves(&trio, 0, 0).await;
    trio.disk(1).set_capacity(None);
    assert_serves(&trio, 1, 0).await;
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn segments_that_were_fetched_back_are_deleted_with_those_of_the_others() {
    let mut trio = filled(&[]).await;
    remove_oldest(&mut trio, 0, 3).await;
    trio.start_again(0).await;
    assert_serves(&trio, 0, 0).await;
    [1, 2].into_iter().for_each(|number| fill_disk(&trio, number, 87));
    sleep(CHECKS).await;
    assert_eq!(deleted(&trio), [1; 3]);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_rebuilds_its_queues_after_a_fetch_without_waiting_for_an_entry() {
    let mut trio = filled(&[]).await;
    for number in 0..3 {
        remove_oldest(&mut trio, number, 1).await;
        trio.start_again(number).await;
        sleep(Duration::from_secs(4)).await;
        assert_eq!(trio.running(number).broker.parts().store.min_offset("TopicA", 0), 0);
    }
    assert_serves(&trio, 0, 0).await;
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_whose_disks_are_all_full_frees_itself_after_a_restart_of_all_replicas() {
    let mut trio = filled(&[]).await;
    (0..3).for_each(|number| fill_disk(&trio, number, 100));
    let body = "x".repeat(100_000);
    while trio.client(0).call(send_request("TopicA", 1, &body, "")).await.code == 0 {}
    for number in [2, 1, 0] {
        trio.stop_one(number).await;
    }
    assert_eq!(deleted(&trio), [0; 3]);
    for number in 0..3 {
        fill_disk(&trio, number, 100);
        trio.start_again(number).await;
    }
    sleep(3 * CHECKS).await;
    trio.client(0).send("TopicA", 1, &body, "").await;
    assert!(deleted(&trio).iter().all(|segments| (1..=2).contains(segments)), "{:?}", deleted(&trio));
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_without_its_volume_decides_nothing_by_the_members_that_it_has_copied() {
    let mut trio = Trio::start(&[
        ("mappedFileSizeCommitLog", "5246976"),
        ("diskSpaceCleanForciblyRatio", "85"),
        DELETES_EARLY,
    ])
    .await;
    trio.hand_over_to(0).await;
    trio.stop_one(1).await;
    assert_eq!(remove(&trio, 1).await, Ok(()));
    for _ in 0..30 {
        trio.client(0).send("TopicA", 0, &"x".repeat(1_000_000), "").await;
    }
    trio.mount(1, MemDisk::new().into());
    trio.start_again(1).await;
    until_back(&trio, 1).await;
    trio.stop_one(2).await;
    trio.mount(2, MemDisk::new().into());
    trio.disk(2).set_capacity(Some(trio.disk(0).space("/".as_ref()).unwrap().used - 3 * SEGMENT));
    trio.start_again(2).await;
    sleep(3 * CHECKS).await;
    assert!(trio.disk(2).exists(&segment(&trio, 2, 1)) && !trio.disk(2).exists(&segment(&trio, 2, 5)));
    assert_eq!(deleted(&trio), [0; 3]);
    trio.stop().await;
}
