//! Bootstrap needs a majority and happens once, whichever member is absent and whichever node starts it.

use std::assert_matches;
use std::sync::Arc;

use raft_log::{BootstrapQuorum, FlushMode, GroupError, LogError, NewGroupOptions, start_new_group};

use crate::group::{GroupOptions, TestGroup};
use crate::numbers;

async fn bootstrap(group: &TestGroup, first: u64) -> Result<(), GroupError> {
    group.replicas[&first].log().initialize(group.addresses(), BootstrapQuorum::Majority).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn two_of_three_form_a_group_and_the_third_gets_its_vote_when_it_comes() {
    for (first, absent) in [(1, 3), (2, 1), (3, 2)] {
        let mut group =
            TestGroup::unformed(3, &GroupOptions { flush: FlushMode::Sync, ..GroupOptions::default() }).await;
        group.replica(absent).kill();
        bootstrap(&group, first).await.unwrap();
        group.write_many(0, 200, 500).await;
        let there: Vec<u64> = (1..=3).filter(|node| *node != absent).collect();
        group.wait_for_voters(&there).await;
        group.replica(absent).start().await;
        group.wait_for_voters(&[1, 2, 3]).await;
        group.converge().await;
        // From here on it is a group of three like any other: it survives the loss of any member.
        group.fail_over_and_rejoin(200, 100, 500).await;
        group.assert_contains(absent, &numbers(0, 300));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_of_three_forms_nothing_and_everybody_can_be_demanded() {
    let mut group = TestGroup::unformed(3, &GroupOptions::default()).await;
    group.replica(3).kill();
    let everybody = group.replicas[&1].log().initialize(group.addresses(), BootstrapQuorum::AllMembers).await;
    assert_matches!(everybody, Err(GroupError::PeerUnreachable { node: 3, .. }));
    group.replica(2).kill();
    let alone = bootstrap(&group, 1).await;
    assert_matches!(alone, Err(GroupError::TooFewMembers { present: 1, needed: 2, .. }));
    assert!(group.replicas[&1].status().peers.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn several_nodes_that_form_a_group_at_once_end_in_one() {
    for absent in [None, Some(3)] {
        let mut group = TestGroup::unformed(3, &GroupOptions::default()).await;
        if let Some(absent) = absent {
            group.replica(absent).kill();
        }
        let attempts = group.running().map(|replica| bootstrap(&group, replica.node));
        let outcomes = futures_util::future::join_all(attempts).await;
        assert!(outcomes.iter().any(Result::is_ok), "{outcomes:?}");
        group.write_many(0, 100, 300).await;
        if let Some(absent) = absent {
            group.replica(absent).start().await;
        }
        group.wait_for_voters(&[1, 2, 3]).await;
        group.converge().await;
        group.assert_identical();
        assert!(group.running().all(|replica| replica.fatal.lock().unwrap().is_none()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_wiped_member_and_one_that_never_started_form_no_second_group_while_a_member_responds() {
    let mut group = TestGroup::unformed(3, &GroupOptions::default()).await;
    group.replica(3).kill();
    bootstrap(&group, 1).await.unwrap();
    group.write_many(0, 50, 300).await;
    group.wait_for_voters(&[1, 2]).await;
    group.replica(2).wipe();
    group.replica(2).start().await;
    group.replica(3).start().await;
    for first in [2, 3] {
        let refused = bootstrap(&group, first).await;
        assert_matches!(refused, Err(GroupError::AlreadyFormed));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_member_that_was_down_when_a_second_group_formed_keeps_its_log_and_belongs_to_neither() {
    let mut group = TestGroup::unformed(3, &GroupOptions::default()).await;
    group.replica(3).kill();
    bootstrap(&group, 1).await.unwrap();
    group.write_many(0, 50, 300).await;
    group.wait_for_voters(&[1, 2]).await;
    group.converge().await;
    // One disk is lost, the other machine with the data is down, the third member never came: no member is left that
    // knows the group.
    group.replica(1).kill();
    group.replica(2).wipe();
    group.replica(2).start().await;
    group.replica(3).start().await;
    bootstrap(&group, 2).await.unwrap();
    group.write_many(100, 50, 300).await;
    let before = group.numbers(1);
    group.replica(1).start().await;
    group.write_many(150, 50, 300).await;
    assert_eq!(group.numbers(1), before);
    assert!(group.replicas[&1].status().last.is_some_and(|last| last > 0));
    assert!(!group.replicas[&1].status().ready);
    group.wait_for_voters(&[2, 3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_store_starts_a_new_group_with_all_its_entries_and_the_rest_of_the_old_one_stays_out() {
    for flush in [FlushMode::Sync, FlushMode::Async] {
        let mut group = TestGroup::formed(3, &GroupOptions { flush, ..GroupOptions::default() }).await;
        group.write_many(0, 200, 500).await;
        group.converge().await;
        for node in 1..=3 {
            group.replica(node).kill();
        }
        group.replica(3).wipe();
        // The old group's second member comes back later, with a vote and a log of its own.
        let (disk, segments) = (group.replicas[&1].disk(), Arc::new(group.replicas[&1].segments().unwrap()));
        let entries =
            start_new_group(&group.replicas[&1].config(0), &disk, &segments, NewGroupOptions::default())
                .unwrap()
                .entries;
        assert!(entries > 1, "{entries}");
        group.replica(1).start().await;
        group.replica(2).start().await;
        group.write_many(200, 50, 500).await;
        group.assert_contains(1, &numbers(0, 250));
        group.wait_for_voters(&[1]).await;
        assert!(group.replicas[&1].status().term > 10_000, "no election of the old members reaches it");

        group.replica(2).wipe();
        for node in [2, 3] {
            group.replica(node).start().await;
            let address = group.replicas[&node].address.clone();
            group.replicas[&1].log().add_learner(node, &address).await.unwrap();
        }
        group.wait_for_voters(&[1, 2, 3]).await;
        group.converge().await;
        group.assert_identical();
        group.fail_over_and_rejoin(250, 50, 500).await;
        group.assert_contains(3, &numbers(0, 300));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_that_was_in_no_group_cannot_start_a_new_one() {
    let mut group = TestGroup::unformed(1, &GroupOptions::default()).await;
    group.replica(1).kill();
    let segments = Arc::new(group.replicas[&1].segments().unwrap());
    let refused = start_new_group(
        &group.replicas[&1].config(0),
        &group.replicas[&1].disk(),
        &segments,
        NewGroupOptions::default(),
    );
    assert_matches!(refused, Err(LogError::NoGroup));
}
