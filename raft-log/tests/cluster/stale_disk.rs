//! A replica whose disk was rolled back, as by an old machine image: it is missing acknowledged entries, and cannot
//! tell.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_log::FlushMode;

use crate::group::{GroupOptions, TestGroup};
use crate::numbers;

fn sync_options() -> GroupOptions {
    GroupOptions { flush: FlushMode::Sync, ..GroupOptions::default() }
}

/// Rolls a follower's disk back to before these records. The third replica is down, so only leader and follower
/// acknowledge them.
async fn roll_back(group: &mut TestGroup, follower: u64, offline: u64, from: u64) {
    group.replica(follower).kill();
    let copy = group.replica(follower).copy();
    group.replica(follower).start().await;
    group.replica(offline).kill();
    group.write_many(from, 50, 300).await;
    group.converge().await;
    group.replica(follower).kill();
    group.replica(follower).roll_back(&copy);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_follower_whose_disk_was_rolled_back_is_brought_up_to_date() {
    for flush in [FlushMode::Sync, FlushMode::Async] {
        let mut group = TestGroup::formed(3, &GroupOptions { flush, ..GroupOptions::default() }).await;
        group.write_many(0, 50, 300).await;
        group.converge().await;
        let leader = group.leader().await;
        let (follower, offline) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        roll_back(&mut group, follower, offline, 100).await;
        group.replica(follower).start().await;
        group.write_many(200, 50, 300).await;
        group.replica(offline).start().await;
        group.converge().await;
        group.assert_identical();
        let what = "it votes again";
        group
            .wait_until(what, || (!group.replicas[&follower].status().is_vote_suspended).then_some(()))
            .await;
        // It counts again: the group goes on with it and one other replica.
        let leader = group.leader().await;
        let other = (1..=3).find(|node| *node != leader && *node != follower).unwrap();
        group.replica(other).kill();
        group.write_many(300, 50, 300).await;
        group.replica(other).start().await;
        group.converge().await;
        group.assert_identical();
        let found: BTreeSet<u64> = group.numbers(follower).into_iter().collect();
        for from in [0, 100, 200, 300] {
            assert!(numbers(from, 50).iter().all(|number| found.contains(number)), "{flush:?} {from}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_replica_whose_disk_was_rolled_back_does_not_help_to_elect_a_leader_without_what_it_acknowledged() {
    let mut group = TestGroup::formed(3, &sync_options()).await;
    group.write_many(0, 50, 300).await;
    group.converge().await;
    let leader = group.leader().await;
    let (follower, offline) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    roll_back(&mut group, follower, offline, 100).await;
    // The old leader accepts calls and makes none: the other two are a majority without it, and neither has the records.
    let follower_is_at = group.replica(follower).change_address();
    let sleeper_is_at = group.replica(offline).change_address();
    group.replica(follower).peer_addresses.insert(offline, sleeper_is_at);
    group.replica(offline).peer_addresses.insert(follower, follower_is_at);
    group.replica(follower).start().await;
    group.wait_until("it knows", || group.replicas[&follower].status().is_vote_suspended.then_some(())).await;
    // This state survives a restart during which no other member can report the loss.
    group.replica(follower).kill();
    group.replica(leader).kill();
    group.replica(follower).start().await;
    group.replica(offline).start().await;
    let watch_start = std::time::Instant::now();
    while watch_start.elapsed() < Duration::from_millis(2500) {
        assert!(
            group.running().all(|replica| !replica.status().ready),
            "a leader without acknowledged records"
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(group.replicas[&follower].status().is_vote_suspended);
    for node in [follower, offline] {
        let address = group.replicas[&node].address.clone();
        group.replica(leader).peer_addresses.insert(node, address);
    }
    group.replica(leader).start().await;
    group.write_many(200, 50, 300).await;
    group.converge().await;
    group.assert_identical();
    let found: BTreeSet<u64> = group.numbers(follower).into_iter().collect();
    assert!(numbers(100, 50).iter().all(|number| found.contains(number)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_replica_whose_vote_is_older_than_its_log_does_not_vote_before_it_has_caught_up() {
    for is_lost in [true, false] {
        let mut group = TestGroup::formed(3, &sync_options()).await;
        group.write_many(0, 50, 300).await;
        group.converge().await;
        let leader = group.leader().await;
        let follower = leader % 3 + 1;
        let vote = group.replica(follower).directory.join("raft/vote");
        group.replica(follower).kill();
        let old = std::fs::read(&vote).unwrap();
        group.replica(follower).start().await;
        // A later term leaves its entries on the follower.
        group.replica(leader).kill();
        group.write_many(100, 50, 300).await;
        group.replica(leader).start().await;
        group.converge().await;
        for node in 1..=3 {
            group.replica(node).kill();
        }
        if is_lost {
            std::fs::remove_file(&vote).unwrap();
        } else {
            std::fs::write(&vote, &old).unwrap();
        }
        group.replica(follower).start().await;
        assert!(group.replicas[&follower].status().is_vote_suspended);
        // It is so over a second start as well, although the vote is repaired by then.
        group.replica(follower).kill();
        group.replica(follower).start().await;
        assert!(group.replicas[&follower].status().is_vote_suspended);
        for node in (1..=3).filter(|node| *node != follower) {
            group.replica(node).start().await;
        }
        group.write_many(200, 50, 300).await;
        group.converge().await;
        group.assert_identical();
        let what = "it votes again";
        group
            .wait_until(what, || (!group.replicas[&follower].status().is_vote_suspended).then_some(()))
            .await;
        for from in [0, 100, 200] {
            group.assert_contains(follower, &numbers(from, 50));
        }
    }
}
