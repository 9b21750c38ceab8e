//! Disks that return other bytes than were written, while the log runs.

use std::ops::Range;
use std::time::Duration;

use raft_log::{ENTRY_HEADER_BYTES, EntryHeader, EntryKind, FlushMode};

use crate::group::{GroupOptions, TIMEOUT, TestGroup};

fn sync_options() -> GroupOptions {
    GroupOptions { flush: FlushMode::Sync, ..GroupOptions::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_bit_that_flips_under_a_running_replica_is_found_and_repaired_from_another() {
    let options = GroupOptions { scrub_interval: Duration::from_millis(20), ..sync_options() };
    let group = TestGroup::formed(3, &options).await;
    group.write_many(0, 300, 500).await;
    group.converge().await;
    let leader = group.leader().await;
    for victim in [leader, leader % 3 + 1] {
        let log = group.replicas[&victim].log();
        log.flush().unwrap();
        // A body, and an entry header.
        for position in [700, options.segment_bytes + 20] {
            let before = log.read(0, 4096).unwrap().to_vec();
            let other = log.read(options.segment_bytes, 4096).unwrap().to_vec();
            group.replicas[&victim].corrupt(position);
            let is_repaired = || {
                let is_good = log.read(0, 4096).unwrap() == before;
                (is_good && log.read(options.segment_bytes, 4096).unwrap() == other).then_some(())
            };
            group.wait_until("it is repaired", is_repaired).await;
        }
    }
    group.write_many(300, 20, 500).await;
    group.converge().await;
    group.assert_identical();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_lost_end_of_a_segment_is_repaired_under_a_running_replica() {
    let options = GroupOptions { scrub_interval: Duration::from_millis(20), ..sync_options() };
    let group = TestGroup::formed(3, &options).await;
    group.write_many(0, 300, 500).await;
    group.converge().await;
    let replica = &group.replicas[&(group.leader().await % 3 + 1)];
    let log = replica.log();
    log.flush().unwrap();
    let lost = options.segment_bytes - 30_000;
    let before = log.read(lost, 30_000).unwrap().to_vec();
    replica.segments().unwrap().write_at(lost, &[std::io::IoSlice::new(&[0; 30_000])]).unwrap();
    let is_repaired = || (log.read(lost, 30_000).unwrap() == before).then_some(());
    group.wait_until("it is repaired", is_repaired).await;
    group.write_many(300, 20, 500).await;
    group.converge().await;
    group.assert_identical();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_leader_repairs_what_it_is_about_to_send() {
    follower_catches_up_past_corruption(|missed| missed.start + 3000).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_leader_repairs_its_newest_entry_when_a_follower_rejects_it() {
    follower_catches_up_past_corruption(|missed| missed.end - 10).await;
}

/// Corrupts, on the leader, one position of the range that a follower has missed.
async fn follower_catches_up_past_corruption(position: impl Fn(Range<u64>) -> u64) {
    let mut group = TestGroup::formed(3, &sync_options()).await;
    group.write_many(0, 20, 500).await;
    group.converge().await;
    let leader = group.leader().await;
    let lagging = leader % 3 + 1;
    group.replica(lagging).kill();
    let start = group.replicas[&leader].log().applied().1;
    group.write_many(100, 500, 500).await;
    group.converge().await;
    assert_eq!(group.leader().await, leader);
    group.replicas[&leader].log().flush().unwrap();
    let end = group.replicas[&leader].log().applied().1;
    group.replicas[&leader].corrupt(position(start..end));
    group.replica(lagging).start().await;
    group.converge().await;
    group.assert_identical();
    assert!(group.running().all(|replica| replica.fatal.lock().unwrap().is_none()));
}

/// At a start openraft reads entries of every term, before it knows the members of the group.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_replica_starts_although_its_oldest_entries_are_corrupt() {
    let mut group = TestGroup::formed(3, &sync_options()).await;
    group.write_many(0, 300, 500).await;
    group.fail_over_and_rejoin(300, 300, 500).await;
    let victim = group.leader().await % 3 + 1;
    // A start refuses corruption that no recovery checkpoint covers. A clean stop saves the remaining checkpoints.
    let stopped = group.replica(victim).log.take().unwrap();
    stopped.stop(TIMEOUT).await.unwrap();
    drop(stopped);
    group.replica(victim).start().await;
    let mut corrupted = Vec::new();
    let log = group.replicas[&victim].log();
    log.flush().unwrap();
    let mut position = 0;
    while position < sync_options().segment_bytes / 2 {
        let header = EntryHeader::decode(&log.read(position, ENTRY_HEADER_BYTES).unwrap()).unwrap();
        if header.kind == EntryKind::Records {
            corrupted.push(position + ENTRY_HEADER_BYTES as u64 + 8);
        }
        position += u64::from(header.total_bytes);
    }
    assert!(!corrupted.is_empty());
    group.replica(victim).kill();
    corrupted.iter().for_each(|position| group.replicas[&victim].corrupt(*position));
    tokio::time::timeout(TIMEOUT, group.replica(victim).start()).await.expect("the start ends");
    group.write_many(600, 20, 500).await;
    group.converge().await;
}
