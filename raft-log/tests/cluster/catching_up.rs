//! A follower that was away gets what it missed.

use raft_log::FlushMode;

use super::group::{Group, Shape};
use super::numbers;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_follower_far_behind_catches_up_while_others_go_on_writing() {
    for flush in [FlushMode::Async, FlushMode::Sync] {
        let shape = Shape { flush, segment_bytes: 1024 * 1024, ..Shape::default() };
        let mut group = Group::formed(3, &shape).await;
        let follower = group.leader().await % 3 + 1;
        group.replica(follower).kill();
        group.write_many(0, 400, 50_000).await;
        let missed = group.leading().await.status().last_position;
        group.replica(follower).start().await;
        let mut written = 400;
        while group.replica(follower).status().last_position < missed {
            group.write_many(written, 5, 500).await;
            written += 5;
        }
        group.converge().await;
        group.assert_identical();
        group.assert_holds(follower, &numbers(0, written));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_follower_learns_what_is_committed_from_a_majority_and_not_from_its_leader_alone() {
    let mut group = Group::formed(5, &Shape::default()).await;
    group.voters_are(&[1, 2, 3, 4, 5]).await;
    group.write_many(0, 20, 300).await;
    group.converge().await;
    let leader = group.leader().await;
    let committed = group.replica(leader).applied();
    let others: Vec<u64> = (1..=5).filter(|node| *node != leader).collect();
    group.replica(others[1]).kill();
    group.replica(others[2]).kill();
    let index = group.replica(others[0]).log().read_index().await;
    assert!(index.is_some() && index >= committed, "{index:?}, committed {committed:?}");
    group.replica(others[3]).kill();
    assert_eq!(group.replica(others[0]).log().read_index().await, None);
}
