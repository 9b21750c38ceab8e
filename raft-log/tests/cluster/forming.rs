//! How a group begins: with a majority, once, whichever member is missing and whichever node forms it.

use std::sync::Arc;

use raft_log::{Bootstrap, FlushMode, GroupError, LogError, NewGroup, begin_new_group};

use crate::group::{Group, Shape};
use crate::numbers;

async fn form(group: &Group, first: u64) -> Result<(), GroupError> {
    group.replicas[&first].log().initialize(group.addresses(), Bootstrap::Majority).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn two_of_three_form_a_group_and_the_third_gets_its_vote_when_it_comes() {
    for (first, absent) in [(1, 3), (2, 1), (3, 2)] {
        let mut group = Group::unformed(3, &Shape { flush: FlushMode::Sync, ..Shape::default() }).await;
        group.replica(absent).kill();
        form(&group, first).await.unwrap();
        group.write_many(0, 200, 500).await;
        let there: Vec<u64> = (1..=3).filter(|node| *node != absent).collect();
        group.voters_are(&there).await;
        group.replica(absent).start().await;
        group.voters_are(&[1, 2, 3]).await;
        group.converge().await;
        // From here on it is a group of three like any other: it survives the loss of any member.
        group.outlive_the_leader(200, 100, 500).await;
        group.assert_holds(absent, &numbers(0, 300));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_of_three_forms_nothing_and_everybody_can_be_demanded() {
    let mut group = Group::unformed(3, &Shape::default()).await;
    group.replica(3).kill();
    let everybody = group.replicas[&1].log().initialize(group.addresses(), Bootstrap::Everybody).await;
    assert!(matches!(everybody, Err(GroupError::PeerUnreachable { node: 3, .. })), "{everybody:?}");
    group.replica(2).kill();
    let alone = form(&group, 1).await;
    assert!(matches!(alone, Err(GroupError::TooFewMembers { present: 1, needed: 2, .. })), "{alone:?}");
    assert!(group.replicas[&1].status().peers.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn several_nodes_that_form_a_group_at_once_end_in_one() {
    for absent in [None, Some(3)] {
        let mut group = Group::unformed(3, &Shape::default()).await;
        if let Some(absent) = absent {
            group.replica(absent).kill();
        }
        let first_members = group.running().map(|replica| form(&group, replica.node));
        let outcomes = futures_util::future::join_all(first_members).await;
        assert!(outcomes.iter().any(Result::is_ok), "{outcomes:?}");
        group.write_many(0, 100, 300).await;
        if let Some(absent) = absent {
            group.replica(absent).start().await;
        }
        group.voters_are(&[1, 2, 3]).await;
        group.converge().await;
        group.assert_identical();
        assert!(group.running().all(|replica| replica.fatal.lock().unwrap().is_none()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_wiped_member_and_one_that_never_came_form_no_second_group_while_a_member_answers() {
    let mut group = Group::unformed(3, &Shape::default()).await;
    group.replica(3).kill();
    form(&group, 1).await.unwrap();
    group.write_many(0, 50, 300).await;
    group.voters_are(&[1, 2]).await;
    group.replica(2).wipe();
    group.replica(2).start().await;
    group.replica(3).start().await;
    for first in [2, 3] {
        let refused = form(&group, first).await;
        assert!(matches!(refused, Err(GroupError::AlreadyFormed)), "{refused:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_member_that_was_silent_when_a_second_group_formed_keeps_its_log_and_belongs_to_neither() {
    let mut group = Group::unformed(3, &Shape::default()).await;
    group.replica(3).kill();
    form(&group, 1).await.unwrap();
    group.write_many(0, 50, 300).await;
    group.voters_are(&[1, 2]).await;
    group.converge().await;
    // One disk is lost, the other machine with the data is down, the third member never came: no member is left that
    // knows the group.
    group.replica(1).kill();
    group.replica(2).wipe();
    group.replica(2).start().await;
    group.replica(3).start().await;
    form(&group, 2).await.unwrap();
    group.write_many(100, 50, 300).await;
    let before = group.numbers(1);
    group.replica(1).start().await;
    group.write_many(150, 50, 300).await;
    assert_eq!(group.numbers(1), before);
    assert!(group.replicas[&1].status().last.is_some_and(|last| last > 0));
    assert!(!group.replicas[&1].status().ready);
    group.voters_are(&[2, 3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_store_begins_a_new_group_with_all_that_it_holds_and_what_is_left_of_the_old_one_stays_out() {
    for flush in [FlushMode::Sync, FlushMode::Async] {
        let mut group = Group::formed(3, &Shape { flush, ..Shape::default() }).await;
        group.write_many(0, 200, 500).await;
        group.converge().await;
        for node in 1..=3 {
            group.replica(node).kill();
        }
        group.replica(3).wipe();
        // The old group's second member comes back later, with a vote and a log of its own.
        let (disk, segments) = (group.replicas[&1].disk(), Arc::new(group.replicas[&1].segments().unwrap()));
        let entries = begin_new_group(&group.replicas[&1].config(0), &disk, &segments, NewGroup::default())
            .unwrap()
            .entries;
        assert!(entries > 1, "{entries}");
        group.replica(1).start().await;
        group.replica(2).start().await;
        group.write_many(200, 50, 500).await;
        group.assert_holds(1, &numbers(0, 250));
        group.voters_are(&[1]).await;
        assert!(group.replicas[&1].status().term > 10_000, "no election of the old members reaches it");

        group.replica(2).wipe();
        for node in [2, 3] {
            group.replica(node).start().await;
            let address = group.replicas[&node].address.clone();
            group.replicas[&1].log().add_learner(node, &address).await.unwrap();
        }
        group.voters_are(&[1, 2, 3]).await;
        group.converge().await;
        group.assert_identical();
        group.outlive_the_leader(250, 50, 500).await;
        group.assert_holds(3, &numbers(0, 300));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_that_was_in_no_group_begins_none() {
    let mut group = Group::unformed(1, &Shape::default()).await;
    group.replica(1).kill();
    let segments = Arc::new(group.replicas[&1].segments().unwrap());
    let refused = begin_new_group(
        &group.replicas[&1].config(0),
        &group.replicas[&1].disk(),
        &segments,
        NewGroup::default(),
    );
    assert!(matches!(refused, Err(LogError::NoGroup)), "{refused:?}");
}
