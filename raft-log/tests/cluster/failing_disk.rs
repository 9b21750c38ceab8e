//! Disks that cannot read what was written, and full disks.

use std::assert_matches;
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use disk::Disk;
use raft_log::{FlushMode, LogError};

use crate::group::{GroupOptions, TestGroup, TestNode};

fn in_memory() -> GroupOptions {
    GroupOptions { flush: FlushMode::Sync, in_memory: true, ..GroupOptions::default() }
}

/// Loses a part of the log, which lies in one segment.
fn make_unreadable(replica: &TestNode, segment_bytes: u64, range: Range<u64>) {
    let start = range.start / segment_bytes * segment_bytes;
    let path = replica.directory.join(format!("commitlog/{start:020}"));
    replica.memory.make_unreadable(&path, range.start - start..range.end - start);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn what_a_disk_cannot_read_comes_back_from_another_replica() {
    let group = TestGroup::formed(3, &in_memory()).await;
    group.write_many(0, 300, 500).await;
    group.converge().await;
    let (leader, segment) = (group.leader().await, group.options.segment_bytes);
    for victim in [leader, leader % 3 + 1] {
        let replica = &group.replicas[&victim];
        replica.log().flush().unwrap();
        let whole = replica.log().read(segment, 30_000).unwrap().to_vec();
        // Two areas, neither of which begins or ends with an entry.
        make_unreadable(replica, segment, segment + 4096..segment + 8192);
        make_unreadable(replica, segment, segment + 20_480..segment + 24_576);
        assert!(replica.log().read(segment, 30_000).is_err(), "a reader gets the error");
        let is_repaired =
            || replica.log().read(segment, 30_000).is_ok_and(|read| read == whole).then_some(());
        group.wait_until("it is repaired", is_repaired).await;
    }
    group.write_many(300, 20, 500).await;
    group.converge().await;
    group.assert_identical();
    assert!(group.running().all(|replica| replica.fatal.lock().unwrap().is_none()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn what_a_disk_cannot_read_at_a_start_is_repaired_before_it() {
    let mut group = TestGroup::formed(3, &in_memory()).await;
    group.write_many(0, 300, 500).await;
    group.converge().await;
    let (broken, segment) = (group.leader().await % 3 + 1, group.options.segment_bytes);
    let peers: Vec<_> = group.addresses().into_iter().filter(|(node, _)| *node != broken).collect();
    let replica = group.replica(broken);
    replica.log().flush().unwrap();
    replica.kill();
    replica.memory.remove_dir_all(&replica.directory.join("raft/recovery_checkpoints")).unwrap();
    for at in [8192, segment + 4096] {
        make_unreadable(replica, segment, at..at + 4096);
    }
    assert_matches!(replica.try_start(0).await, Err(LogError::Corrupt { .. }));
    let segments = std::sync::Arc::new(replica.segments().unwrap());
    let (config, disk) = (replica.config(0), replica.disk());
    assert!(raft_log::find_corruption(&config, &disk, &segments).unwrap().is_some());
    let repaired = raft_log::repair(&config, disk.clone(), segments.clone(), &peers).await.unwrap();
    assert_eq!(raft_log::find_corruption(&config, &disk, &segments).unwrap(), None);
    assert!((8192..segment).contains(&repaired.bytes), "{repaired:?}");
    replica.start().await;
    group.write_many(300, 20, 500).await;
    group.converge().await;
    group.assert_identical();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_follower_without_space_keeps_what_it_has_and_resumes_when_there_is_some() {
    let mut group = TestGroup::formed(3, &in_memory()).await;
    group.write_many(0, 100, 500).await;
    group.converge().await;
    let (leader, full) = (group.leader().await, group.leader().await % 3 + 1);
    let used = |replica: &TestNode| replica.memory.space(Path::new("/")).unwrap().used;
    let capacity = used(&group.replicas[&full]) + 1000;
    group.replica(full).memory.set_capacity(Some(capacity));
    group.write_many(100, 300, 500).await;
    assert_eq!(group.leader().await, leader, "the others do not suffer");
    let last_before = group.replicas[&full].status().last;
    // It also starts on a full disk, and votes: without its vote no replica can be elected after the leader is gone.
    for _ in 0..2 {
        group.replica(full).kill();
        group.replica(full).start().await;
    }
    assert!(group.replicas[&full].status().last >= last_before);
    group.replica(leader).kill();
    group
        .wait_until("another is elected", || {
            let elected = group.running().find_map(|replica| replica.status().leader);
            elected.filter(|elected| *elected != leader)
        })
        .await;
    assert!(group.running().all(|replica| replica.fatal.lock().unwrap().is_none()));
    group.replica(full).memory.set_capacity(None);
    group.write_many(400, 20, 500).await;
    group.replica(leader).start().await;
    group.converge().await;
    group.assert_identical();
    let numbers: BTreeSet<u64> = group.numbers(full).into_iter().collect();
    assert_eq!(numbers, (0..420).collect());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_replica_without_space_for_a_snapshot_installs_it_when_there_is_some() {
    let mut group = TestGroup::formed(3, &in_memory()).await;
    group.write_many(0, 100, 500).await;
    group.converge().await;
    let lagging = group.leader().await % 3 + 1;
    group.replica(lagging).kill();
    group.write_many(100, 600, 500).await;
    let leader_node = group.leader_node().await;
    let (newest, segment) = (leader_node.log().applied().1, group.options.segment_bytes);
    let expected = newest / segment * segment - segment;
    let deadline = std::time::Instant::now() + crate::group::TIMEOUT;
    while leader_node.log().first_position() < segment * 3 {
        leader_node.log().expire_before(expected).await.unwrap();
        assert!(std::time::Instant::now() < deadline, "nothing expires");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let used = group.replicas[&lagging].memory.space(Path::new("/")).unwrap().used;
    group.replica(lagging).memory.set_capacity(Some(used));
    group.replica(lagging).start().await;
    let last = group.replicas[&lagging].status().last;
    group.write_many(700, 20, 500).await;
    assert_eq!(group.replicas[&lagging].status().last, last, "it keeps what it has");
    assert!(group.replicas[&lagging].fatal.lock().unwrap().is_none());
    group.replica(lagging).memory.set_capacity(None);
    group.converge().await;
    group.assert_identical();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_leader_whose_write_thread_is_stuck_is_replaced() {
    let group = TestGroup::formed(3, &GroupOptions { segment_bytes: 1 << 20, ..in_memory() }).await;
    group.write_many(0, 1, 320_000).await;
    group.converge().await;
    let stuck = group.leader_node().await;
    stuck.memory.set_capacity(Some(stuck.memory.space(Path::new("/")).unwrap().used + 400_000));
    // The last record needs a new segment. Its write is handed off, because the earlier ones cannot commit yet.
    group.running().for_each(|replica| replica.stall_syncs(true));
    let records = [vec![1; 100], vec![2; 400_000], vec![3; 400_000]];
    let last_before = stuck.status().last;
    let large = async {
        group
            .wait_until("the small record is appended", || (stuck.status().last > last_before).then_some(()))
            .await;
        tokio::join!(stuck.propose(&records[1]), stuck.propose(&records[2]))
    };
    let replaced = async {
        let is_stalled = || (stuck.log().stall_duration() > Duration::from_millis(100)).then_some(());
        group.wait_until("the write is stalled", is_stalled).await;
        group.running().for_each(|replica| replica.stall_syncs(false));
        let successor =
            || group.running().filter_map(|replica| replica.status().leader).find(|&node| node != stuck.node);
        group.wait_until("another replica leads", successor).await;
        stuck.memory.set_capacity(None);
    };
    let _outcomes = tokio::join!(stuck.propose(&records[0]), large, replaced);
    group.write_many(4, 20, 500).await;
    group.converge().await;
    group.assert_identical();
}
