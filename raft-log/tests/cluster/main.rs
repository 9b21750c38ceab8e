//! Tests of a group of replicas, on real sockets and real files.

mod bootstrap;
mod catching_up;
mod corruption;
mod failing_disk;
mod group;
mod joining;
mod simulation;
mod slow_links;
mod stale_disk;

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use group::{GroupOptions, TestGroup, TestNode};
use raft_log::{BootstrapQuorum, FlushMode, GroupError, LogError, Role};

fn numbers(from: u64, count: u64) -> Vec<u64> {
    (from..from + count).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn three_replicas_elect_one_leader_and_hold_the_same_bytes_across_segments() {
    for flush in [FlushMode::Async, FlushMode::Sync] {
        let group = TestGroup::formed(3, &GroupOptions { flush, ..GroupOptions::default() }).await;
        let repeated = group.write_many(0, 600, 700).await;
        group.command(b"topic a").await;
        group.converge().await;
        group.assert_identical();
        for node in 1..=3 {
            let mut found = group.numbers(node);
            found.sort_unstable();
            found.dedup_by(|one, other| one == other && repeated.contains(one));
            assert_eq!(found, numbers(0, 600));
            assert_eq!(group.replicas[&node].applied_state.lock().unwrap().commands, [b"topic a"]);
        }
        assert!(group.replicas[&1].log().applied().1 > 4 * group.options.segment_bytes);
        assert_eq!(group.running().filter(|replica| replica.status().role == Role::Leader).count(), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn nothing_acknowledged_is_lost_when_leaders_are_killed_and_come_back() {
    let mut group = TestGroup::formed(3, &GroupOptions::default()).await;
    for round in 0..4 {
        group.write_many(round * 100, 100, 300).await;
        let leader = group.leader().await;
        group.replicas.get_mut(&leader).unwrap().kill();
        group.write_many(1000 + round * 100, 50, 300).await;
        assert_ne!(group.leader().await, leader);
        group.replicas.get_mut(&leader).unwrap().start().await;
    }
    group.converge().await;
    group.assert_identical();
    for node in 1..=3 {
        let found: BTreeSet<u64> = group.numbers(node).into_iter().collect();
        for round in 0..4 {
            assert!(numbers(round * 100, 100).iter().all(|number| found.contains(number)));
            assert!(numbers(1000 + round * 100, 50).iter().all(|number| found.contains(number)));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn all_replicas_killed_at_once_come_back_with_everything() {
    let mut group =
        TestGroup::formed(3, &GroupOptions { flush: FlushMode::Sync, ..GroupOptions::default() }).await;
    group.write_many(0, 300, 500).await;
    for replica in group.replicas.values_mut() {
        replica.kill();
    }
    for replica in group.replicas.values_mut() {
        replica.start().await;
    }
    group.write_many(300, 50, 500).await;
    group.converge().await;
    group.assert_identical();
    group.assert_contains(2, &numbers(0, 350));
}

/// The status must not show term 0 and no group before openraft has run once.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_replica_knows_its_term_and_its_group_from_its_first_moment() {
    let mut group = TestGroup::formed(1, &GroupOptions::default()).await;
    let replica = group.replica(1);
    let term = replica.status().term;
    assert!(term > 0);
    for _ in 0..10 {
        replica.kill();
        replica.start().await;
        let status = replica.status();
        assert!(status.term >= term, "{status:?}");
        assert_eq!(status.peers.len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_learner_catches_up_gets_a_vote_and_another_member_leaves() {
    let mut group = TestGroup::formed(3, &GroupOptions::default()).await;
    group.write_many(0, 300, 400).await;
    let mut fourth = TestNode::new(group.root(), 4, &group.options);
    fourth.start().await;
    group.leader_node().await.log().add_learner(4, &fourth.address).await.unwrap();
    group.replicas.insert(4, fourth);
    group.converge().await;
    let leader = group.leader().await;
    let leaving = (1..=3).find(|node| *node != leader).unwrap();
    let voters: BTreeSet<u64> = (1..=4).filter(|node| *node != leaving).collect();
    remove(&group, leaving).await;
    group.replicas.get_mut(&leaving).unwrap().kill();
    group.write_many(300, 100, 400).await;
    group.converge().await;
    group.assert_identical();
    group.assert_contains(4, &numbers(0, 400));
    let members: BTreeSet<u64> = group
        .leader_node()
        .await
        .status()
        .peers
        .iter()
        .filter(|peer| peer.is_voter)
        .map(|peer| peer.node)
        .collect();
    assert_eq!(members, voters);
}

/// Removes a member as an operator does: a leader whose lease ran out for a moment refuses, and gets the request again.
async fn remove(group: &TestGroup, node: u64) {
    let deadline = std::time::Instant::now() + group::TIMEOUT;
    while let Err(error) = group.leader_node().await.log().remove_member(node).await {
        assert!(std::time::Instant::now() < deadline, "{error}");
    }
}

/// Removes a wiped node from the group and adds it again, as an operator does: its earlier vote is worth nothing.
async fn readmit(group: &TestGroup, node: u64) {
    let address = group.replicas[&node].address.clone();
    remove(group, node).await;
    let deadline = std::time::Instant::now() + group::TIMEOUT;
    while let Err(error) = group.leader_node().await.log().add_learner(node, &address).await {
        assert!(std::time::Instant::now() < deadline, "{error}");
    }
    group.wait_for_voters(&Vec::from_iter(group.replicas.keys().copied())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_wiped_replica_is_not_taken_for_the_old_voter_and_catches_up_once_readmitted() {
    let mut group = TestGroup::formed(3, &GroupOptions::default()).await;
    group.write_many(0, 300, 500).await;
    let leader = group.leader().await;
    let wiped = leader % 3 + 1;
    group.replicas.get_mut(&wiped).unwrap().wipe();
    group.replicas.get_mut(&wiped).unwrap().start().await;
    group.write_many(300, 50, 500).await;
    assert_eq!(group.replicas[&wiped].applied(), None, "no leader replicates to a stranger");
    let refused =
        group.replicas[&wiped].log().initialize(group.addresses(), BootstrapQuorum::AllMembers).await;
    assert_matches!(refused, Err(GroupError::AlreadyFormed));
    readmit(&group, wiped).await;
    group.converge().await;
    group.assert_identical();
    group.assert_contains(wiped, &numbers(0, 350));
}

/// Runs retention on a node until this many segments are gone. A thread of its own writes the snapshots at boundaries, and may do so
/// a moment later.
async fn expire(group: &TestGroup, node: u64, segments: usize) -> Vec<u64> {
    let log = group.replicas[&node].log();
    let expected = segments as u64 * group.options.segment_bytes;
    let deadline = std::time::Instant::now() + group::TIMEOUT;
    let mut dropped = Vec::new();
    while log.first_position() < expected {
        assert!(
            std::time::Instant::now() < deadline,
            "{dropped:?} of {expected}: {:?}",
            group.replicas[&node].status()
        );
        dropped.extend(log.expire_before(expected).await.unwrap());
        tokio::task::yield_now().await;
    }
    dropped
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn retention_does_not_wait_for_a_dead_replica_which_starts_at_the_boundary_when_it_is_back() {
    let mut group = TestGroup::formed(3, &GroupOptions::default()).await;
    group.write_many(0, 50, 700).await;
    group.converge().await;
    let leader = group.leader().await;
    let dead = leader % 3 + 1;
    group.replicas.get_mut(&dead).unwrap().kill();
    group.write_many(50, 500, 700).await;
    let leader = group.leader().await;
    assert_eq!(expire(&group, leader, 3).await[0], 0);
    group.replicas.get_mut(&dead).unwrap().start().await;
    group.write_many(550, 50, 700).await;
    group.converge().await;
    group.assert_identical();
    let state = group.replicas[&dead].applied_state.lock().unwrap();
    assert_eq!(state.restored, [(3 * group.options.segment_bytes, 3 * group.options.segment_bytes)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn after_retention_a_wiped_replica_starts_at_the_boundary_with_the_system_state_of_then() {
    let mut group = TestGroup::formed(3, &GroupOptions::default()).await;
    group.command(b"[early]").await;
    group.write_many(0, 600, 700).await;
    group.command(b"[late]").await;
    group.write_many(600, 100, 700).await;
    group.converge().await;
    let segment_bytes = group.options.segment_bytes;
    for node in 1..=3 {
        let dropped = expire(&group, node, 2).await;
        assert_eq!(dropped[..2], [0, segment_bytes]);
        assert!(group.replicas[&node].log().first_position() >= 2 * segment_bytes);
    }
    group.write_many(700, 50, 700).await;
    group.assert_identical();
    // All replicas restart on the shortened log.
    for node in 1..=3 {
        group.replicas.get_mut(&node).unwrap().kill();
        group.replicas.get_mut(&node).unwrap().start().await;
    }
    let leader = group.leader().await;
    let wiped = leader % 3 + 1;
    group.replicas.get_mut(&wiped).unwrap().wipe();
    group.replicas.get_mut(&wiped).unwrap().start().await;
    readmit(&group, wiped).await;
    group.write_many(750, 50, 700).await;
    group.converge().await;
    group.assert_identical();
    let state = group.replicas[&wiped].applied_state.lock().unwrap();
    assert_eq!(state.restored.len(), 1);
    assert_eq!(state.commands.concat(), b"[early][late]");
    assert!(state.records.iter().all(|(_, position, _)| *position >= state.restored[0].1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_classic_store_becomes_the_first_replica_and_the_others_copy_its_records() {
    use disk::{RealDisk, Segments};
    let options = GroupOptions::default();
    let mut group = TestGroup::unformed(3, &options).await;
    let first = group.replicas.get_mut(&1).unwrap();
    first.wipe();
    let classic: Vec<u8> = (0..options.segment_bytes * 2 + 12_345).map(|at| (at % 251) as u8).collect();
    {
        let segments = Segments::open(
            std::sync::Arc::new(RealDisk),
            first.directory.join("commitlog"),
            options.segment_bytes,
        )
        .unwrap();
        for (number, chunk) in classic.chunks(4096).enumerate() {
            segments.write_at(number as u64 * 4096, &[std::io::IoSlice::new(chunk)]).unwrap();
        }
    }
    first.try_start(classic.len() as u64).await.unwrap();
    group.replicas[&1].log().initialize(group.addresses(), BootstrapQuorum::AllMembers).await.unwrap();
    group.write_many(0, 200, 500).await;
    group.wait_for_voters(&[1, 2, 3]).await;
    group.converge().await;
    group.assert_identical();
    for node in 1..=3 {
        let log = group.replicas[&node].log();
        let copied: Vec<u8> = (0..classic.len() as u64)
            .step_by(1024)
            .flat_map(|at| log.read(at, 1024.min(classic.len() - at as usize)).unwrap().to_vec())
            .collect();
        assert!(copied == classic, "node {node} lacks classic records");
    }
    let state = group.replicas[&2].applied_state.lock().unwrap();
    assert_eq!(state.restored.len(), 1);
    assert_eq!(state.restored[0].0, 0);
    assert!(state.restored[0].1 > classic.len() as u64);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_with_other_segments_is_refused_with_both_sizes() {
    let mut group = TestGroup::formed(1, &GroupOptions::default()).await;
    let other = GroupOptions { segment_bytes: 128 * 1024, ..GroupOptions::default() };
    let mut second = TestNode::new(group.root(), 2, &other);
    second.start().await;
    let refused = group.leader_node().await.log().add_learner(2, &second.address).await.unwrap_err();
    let text = refused.to_string();
    assert!(text.contains("131072") && text.contains("65536"), "{text}");
    let replica = group.replicas.get_mut(&1).unwrap();
    replica.kill();
    std::fs::remove_dir_all(replica.directory.join("commitlog")).unwrap();
    let mut changed = TestNode::new(group.root(), 1, &other);
    assert_matches!(changed.try_start(0).await, Err(LogError::Mismatch { what: "segment size", .. }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_leader_without_a_majority_commits_nothing_until_the_majority_is_back() {
    let mut group = TestGroup::formed(3, &GroupOptions::default()).await;
    let leader = group.leader().await;
    for node in (1..=3).filter(|node| *node != leader) {
        group.replicas.get_mut(&node).unwrap().kill();
    }
    let outcome =
        tokio::time::timeout(Duration::from_secs(1), group.replicas[&leader].propose(b"lonely")).await;
    assert!(!matches!(outcome, Ok(Ok(_))), "{outcome:?}");
    for node in (1..=3).filter(|node| *node != leader) {
        group.replicas.get_mut(&node).unwrap().start().await;
    }
    group.write_many(0, 20, 100).await;
    group.converge().await;
    group.assert_identical();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_leader_acknowledges_what_its_followers_have_synced_although_its_own_disk_takes_its_time() {
    let options = GroupOptions { flush: FlushMode::Sync, in_memory: true, ..GroupOptions::default() };
    let mut group = TestGroup::formed(3, &options).await;
    group.write_many(0, 20, 100).await;
    for attempt in 0.. {
        let leader = group.leader().await;
        group.replica(leader).stall_syncs(true);
        let proposed = group.replicas[&leader].propose(b"quick");
        let outcome = tokio::time::timeout(Duration::from_secs(2), proposed).await;
        group.replica(leader).stall_syncs(false);
        // On a busy machine another leader may be elected meanwhile, which then gets the request.
        match outcome {
            Ok(Ok(_)) => break,
            outcome => assert!(attempt < 10, "{outcome:?}"),
        }
    }
    group.write_many(20, 20, 100).await;
    group.converge().await;
    group.assert_identical();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn with_sync_flush_everything_acknowledged_survives_all_machines_losing_power() {
    let options = GroupOptions { flush: FlushMode::Sync, in_memory: true, ..GroupOptions::default() };
    let mut group = TestGroup::formed(3, &options).await;
    for round in 0..4 {
        group.write_many(round * 100, 100, 400).await;
        for (node, replica) in &mut group.replicas {
            replica.lose_power(round * 10 + node);
        }
        for replica in group.replicas.values_mut() {
            replica.start().await;
        }
    }
    group.converge().await;
    group.assert_identical();
    for node in 1..=3 {
        group.assert_contains(node, &numbers(0, 400));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn with_async_flush_everything_acknowledged_survives_any_one_machine_losing_power() {
    let options = GroupOptions {
        in_memory: true,
        flush_interval: Duration::from_secs(3600),
        ..GroupOptions::default()
    };
    let mut group = TestGroup::formed(3, &options).await;
    for round in 0..4 {
        group.write_many(round * 100, 100, 400).await;
        let leader = group.leader().await;
        let victim = if round % 2 == 0 { leader } else { leader % 3 + 1 };
        let replica = group.replicas.get_mut(&victim).unwrap();
        replica.lose_power(round);
        replica.start().await;
        group
            .wait_until("the eligibility is over", || {
                (!group.replicas[&victim].status().is_vote_suspended).then_some(())
            })
            .await;
    }
    group.converge().await;
    group.assert_identical();
    for node in 1..=3 {
        group.assert_contains(node, &numbers(0, 400));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn with_async_flush_a_group_whose_machines_all_lost_power_continues_with_what_survived_anywhere() {
    let options = GroupOptions {
        in_memory: true,
        flush_interval: Duration::from_secs(3600),
        ..GroupOptions::default()
    };
    let mut group = TestGroup::formed(3, &options).await;
    group.write_many(0, 50, 100).await;
    group.converge().await;
    for replica in group.running() {
        replica.log().flush().unwrap();
    }
    group.write_many(50, 50, 100).await;
    group.converge().await;
    // The last records reach one disk of three, and not the leader's.
    let survivor = group.leader().await % 3 + 1;
    group.replicas[&survivor].log().flush().unwrap();
    for node in 1..=3 {
        group.replica(node).lose_power(node);
    }
    // Two of them alone do not know what the third holds.
    let (early, late): (Vec<u64>, Vec<u64>) = (1..=3).partition(|node| *node != survivor);
    for node in early {
        group.replica(node).start().await;
    }
    let watch_start = std::time::Instant::now();
    while watch_start.elapsed() < Duration::from_millis(1500) {
        assert!(group.running().all(|replica| !replica.status().ready), "a leader without what survived");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    group.replica(late[0]).start().await;
    group.write_many(200, 50, 100).await;
    group.converge().await;
    group.assert_identical();
    for node in 1..=3 {
        let what = "it votes again";
        group.wait_until(what, || (!group.replicas[&node].status().is_vote_suspended).then_some(())).await;
        group.assert_contains(node, &numbers(0, 100));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_replica_that_lost_its_tail_does_not_help_to_elect_a_leader_without_it() {
    let options = GroupOptions {
        in_memory: true,
        flush_interval: Duration::from_secs(3600),
        ..GroupOptions::default()
    };
    let mut group = TestGroup::formed(3, &options).await;
    group.write_many(0, 20, 100).await;
    group.converge().await;
    let leader = group.leader().await;
    let (lossy, offline) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    group.replicas.get_mut(&offline).unwrap().kill();
    group.write_many(100, 50, 100).await;
    group.replicas.get_mut(&leader).unwrap().kill();
    // The only other replica with the last acknowledged records loses them, so a majority is missing them.
    group.replicas.get_mut(&lossy).unwrap().lose_power(1);
    group.replicas.get_mut(&lossy).unwrap().start().await;
    group.replicas.get_mut(&offline).unwrap().start().await;
    let watch_start = std::time::Instant::now();
    while watch_start.elapsed() < Duration::from_millis(2500) {
        assert!(
            group.running().all(|replica| !replica.status().ready),
            "a leader without acknowledged records"
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(group.replicas[&lossy].status().is_vote_suspended);
    group.replicas.get_mut(&leader).unwrap().start().await;
    group.write_many(200, 20, 100).await;
    group.converge().await;
    group.assert_identical();
    for node in 1..=3 {
        group.assert_contains(node, &numbers(100, 50));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn replicas_that_lost_power_elect_no_leader_without_the_third_until_an_operator_trusts_them() {
    let options = GroupOptions {
        in_memory: true,
        flush_interval: Duration::from_secs(3600),
        ..GroupOptions::default()
    };
    let mut group = TestGroup::formed(3, &options).await;
    group.write_many(0, 50, 100).await;
    group.converge().await;
    for replica in group.running() {
        replica.log().flush().unwrap();
    }
    for node in 1..=3 {
        group.replica(node).lose_power(node);
    }
    for node in 1..=2 {
        group.replica(node).start().await;
    }
    let watch_start = std::time::Instant::now();
    while watch_start.elapsed() < Duration::from_millis(1500) {
        assert!(group.running().all(|replica| !replica.status().ready && replica.status().is_vote_suspended));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    for node in 1..=2 {
        group.replica(node).log().force_vote_eligibility().await.unwrap();
    }
    group.write_many(50, 20, 100).await;
    group.converge().await;
    for node in 1..=2 {
        group.assert_contains(node, &numbers(0, 50));
    }
}

/// A repaired file system may cut files short, and their size does not show it: they get their length back when they are opened.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn what_a_log_lost_over_several_segments_is_fetched_from_a_peer() {
    let mut group =
        TestGroup::formed(3, &GroupOptions { flush: FlushMode::Sync, ..GroupOptions::default() }).await;
    group.write_many(0, 1500, 500).await;
    group.converge().await;
    let broken = group.leader().await % 3 + 1;
    let peers: Vec<(u64, String)> =
        group.addresses().into_iter().filter(|(node, _)| *node != broken).collect();
    let segment_bytes = group.options.segment_bytes;
    let replica = group.replicas.get_mut(&broken).unwrap();
    replica.log().flush().unwrap();
    replica.kill();
    std::fs::remove_dir_all(replica.directory.join("raft/recovery_checkpoints")).unwrap();
    let segments = std::sync::Arc::new(replica.segments().unwrap());
    let lost = segment_bytes + 20_000..4 * segment_bytes + 10_000;
    assert!(segments.end() > lost.end);
    for start in (0..=4).map(|segment| segment * segment_bytes) {
        let (from, to) = (lost.start.max(start), lost.end.min(start + segment_bytes));
        if from < to {
            let zeros = vec![0; (to - from) as usize];
            segments.write_at(from, &[std::io::IoSlice::new(&zeros)]).unwrap();
        }
    }
    let (config, disk) = (replica.config(0), replica.disk());
    let repaired = raft_log::repair(&config, disk.clone(), segments.clone(), &peers).await.unwrap();
    assert_eq!(raft_log::find_corruption(&config, &disk, &segments).unwrap(), None);
    assert!(repaired.entries > 3 && repaired.bytes < 4 * segment_bytes, "{repaired:?}");
    drop(segments);
    replica.start().await;
    group.write_many(1500, 20, 500).await;
    group.converge().await;
    group.assert_identical();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_flipped_bit_below_the_durable_end_is_repaired_from_a_peer() {
    let mut group =
        TestGroup::formed(3, &GroupOptions { flush: FlushMode::Sync, ..GroupOptions::default() }).await;
    group.write_many(0, 300, 500).await;
    group.converge().await;
    let broken = group.leader().await % 3 + 1;
    let peers: Vec<(u64, String)> =
        group.addresses().into_iter().filter(|(node, _)| *node != broken).collect();
    let segment_bytes = group.options.segment_bytes;
    let replica = group.replicas.get_mut(&broken).unwrap();
    replica.log().flush().unwrap();
    let before = replica.log().read(segment_bytes, 4096).unwrap().to_vec();
    replica.kill();
    // A start does not read what a recovery checkpoint describes, and how far checkpoints reach by now depends on the threads.
    std::fs::remove_dir_all(replica.directory.join("raft/recovery_checkpoints")).unwrap();
    {
        let segments = replica.segments().unwrap();
        for position in [segment_bytes + 700, segment_bytes + 2500] {
            let byte = segments.read(position, 1).unwrap()[0] ^ 1;
            segments.write_at(position, &[std::io::IoSlice::new(&[byte])]).unwrap();
        }
    }
    assert_matches!(replica.try_start(0).await, Err(LogError::Corrupt { .. }));
    let segments = std::sync::Arc::new(replica.segments().unwrap());
    let (config, disk) = (replica.config(0), replica.disk());
    let (position, durable) = raft_log::find_corruption(&config, &disk, &segments).unwrap().unwrap();
    assert!(position <= segment_bytes + 700 && durable > segment_bytes + 2500, "{position} {durable}");
    let repaired = raft_log::repair(&config, disk.clone(), segments.clone(), &peers).await.unwrap();
    assert_eq!(raft_log::find_corruption(&config, &disk, &segments).unwrap(), None);
    assert!(repaired.entries >= 1, "{repaired:?}");
    replica.start().await;
    assert_eq!(replica.log().read(segment_bytes, 4096).unwrap(), before);
    group.write_many(300, 20, 500).await;
    group.converge().await;
    group.assert_identical();
}
