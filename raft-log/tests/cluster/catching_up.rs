//! A follower that was away gets what it missed.

use std::collections::BTreeSet;

use raft_log::FlushMode;

use super::group::{GroupOptions, TestGroup};
use super::numbers;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_follower_far_behind_catches_up_while_others_keep_writing() {
    for flush in [FlushMode::Async, FlushMode::Sync] {
        let options = GroupOptions { flush, segment_bytes: 1024 * 1024, ..GroupOptions::default() };
        let mut group = TestGroup::formed(3, &options).await;
        let follower = group.leader().await % 3 + 1;
        group.replica(follower).kill();
        group.write_many(0, 400, 50_000).await;
        let missed = group.leader_node().await.status().last_position;
        group.replica(follower).start().await;
        let mut written = 400;
        while group.replica(follower).status().last_position < missed {
            group.write_many(written, 5, 500).await;
            written += 5;
        }
        group.converge().await;
        group.assert_identical();
        group.assert_contains(follower, &numbers(0, written));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_load_that_is_handed_off_survives_a_failover() {
    let mut group =
        TestGroup::formed(3, &GroupOptions { segment_bytes: 4 << 20, ..GroupOptions::default() }).await;
    group.write_many(0, 2_000, 1_000).await;
    let replaced = group.fail_over_and_rejoin(2_000, 2_000, 1_000).await;
    let numbers: BTreeSet<u64> = group.numbers(replaced).into_iter().collect();
    assert_eq!(numbers, (0..4_000).collect());
}
