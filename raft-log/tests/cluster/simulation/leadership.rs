//! Tests that need their leader to stay, which a stalled machine cannot promise in real time.

use std::assert_matches;
use std::time::Duration;

use net::LinkDelay;
use raft_log::{FlushMode, RaftLog};
use tokio::time::Instant;

use super::harness::Simulation;

const TIMEOUT: Duration = Duration::from_secs(5);

#[tokio::test(start_paused = true)]
async fn leadership_is_transferred_on_request_and_a_stopped_leader_is_replaced() {
    let mut group = Simulation::formed(1, FlushMode::Async).await;
    group.write(20).await;
    let leader = group.leader().await;
    let next = leader % 3 + 1;
    group.logs[&leader].transfer_leader(next, TIMEOUT).await.unwrap();
    group.wait_until(|logs| logs[&next].status().borrow().ready.then_some(())).await;
    assert_matches!(group.propose(leader, 0).await, Err(raft_log::ProposeError::NotLeader { .. }));
    group.write(20).await;

    let log = group.logs.remove(&next).unwrap();
    let before = Instant::now();
    log.stop(TIMEOUT).await.unwrap();
    assert!(before.elapsed() < TIMEOUT);
    drop(log);
    group.write(20).await;
    group.start(next).await;
    group.converge().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_learns_which_voters_could_lead() {
    let mut group = Simulation::formed(1, FlushMode::Async).await;
    group.write(1).await;
    group.converge().await;
    let leader = group.leader().await;
    let (full, healthy) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    assert!(group.logs[&leader].is_healthy(full).await && group.logs[&leader].is_healthy(healthy).await);
    group.logs[&full].set_obstacle(Some(raft_rules::LeaderObstacle::FullDisk));
    assert!(!group.logs[&leader].is_healthy(full).await && group.logs[&leader].is_healthy(healthy).await);
    group.logs[&healthy].set_stopping();
    assert!(!group.logs[&leader].is_healthy(healthy).await, "it is about to stop");
    group.logs[&full].set_obstacle(None);
    assert!(group.logs[&leader].is_healthy(full).await);
    group.crash(full).await;
    assert!(!group.logs[&leader].is_healthy(full).await);
}

/// Responses that arrive after the next heartbeat is due still count.
#[tokio::test(start_paused = true)]
async fn a_distant_leader_is_not_replaced_while_clients_are_quiet() {
    let group = Simulation::formed(1, FlushMode::Async).await;
    group.write(10).await;
    group.converge().await;
    // The round trip is longer than a heartbeat's interval, and shorter than the shortest election timeout.
    let one_way = Duration::from_millis(60);
    group.network.set_link_delay(LinkDelay { delay_min: one_way, delay_max: one_way });
    let leader = group.leader().await;
    let view = |log: &RaftLog| {
        let status = log.status().borrow().clone();
        (status.term, status.leader)
    };
    let expected = view(&group.logs[&leader]);
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(group.logs.values().map(view).collect::<Vec<_>>(), [expected; 3]);
    // Its lease has not expired either: it takes the first record that comes.
    group.propose(leader, 0).await.unwrap();
}
