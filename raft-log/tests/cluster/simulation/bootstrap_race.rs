//! Nodes 2 and 3 cannot reach each other, and both bootstrap the group with node 1.

use std::time::Duration;

use futures_util::future::join;
use raft_log::{BootstrapQuorum, FlushMode};
use tokio::time::sleep;

use super::harness::{NODES, SEGMENT_BYTES, Simulation, address, host, paused_runtime};

/// Returns a group of two voters with records, and the loser of the bootstrap race.
async fn after_race(seed: u64, flush: FlushMode) -> (Simulation, u64) {
    let mut simulation = Simulation::new(seed, flush);
    simulation.network.cut(host(2), host(3));
    for node in NODES {
        simulation.start(node).await;
    }
    let members = || NODES.map(|node| (node, address(node))).collect();
    let bootstrap = |node| simulation.logs[&node].initialize(members(), BootstrapQuorum::Majority);
    let (second, third) = join(bootstrap(2), bootstrap(3)).await;
    second.and(third).unwrap();
    simulation.write(5).await;
    simulation.wait_for_voters(2).await;
    let loser = NODES.into_iter().find(|node| simulation.logs[node].status().borrow().applied.is_none());
    (simulation, loser.unwrap())
}

/// The loser becomes a voter with the whole log, and stands in for node 1.
async fn assert_joins(mut simulation: Simulation) {
    simulation.network.repair(host(2), host(3));
    simulation.wait_for_voters(3).await;
    simulation.converge().await;
    simulation.kill(1).await;
    simulation.write(5).await;
    simulation.converge().await;
    assert!(simulation.fatal.lock().unwrap().is_empty(), "{:?}", simulation.fatal);
}

#[test]
fn the_loser_of_a_bootstrap_race_joins_whether_it_was_elected_or_not() {
    let mut last_indexes = Vec::new();
    for seed in 0..16 {
        paused_runtime().block_on(async {
            let (simulation, loser) = after_race(seed, FlushMode::Sync).await;
            last_indexes.extend(simulation.logs[&loser].status().borrow().last);
            assert_joins(simulation).await;
        });
    }
    assert!(last_indexes.contains(&0) && last_indexes.contains(&1), "{last_indexes:?}");
}

#[test]
fn the_loser_of_a_bootstrap_race_joins_after_a_reboot_when_the_first_entries_have_expired() {
    for seed in 0..4 {
        paused_runtime().block_on(async {
            let (mut simulation, loser) = after_race(seed, FlushMode::Sync).await;
            simulation.crash(loser).await;
            simulation.write(120).await;
            simulation.converge().await;
            for log in simulation.logs.values() {
                while log.first_position() < 2 * SEGMENT_BYTES {
                    sleep(Duration::from_millis(10)).await;
                    log.expire_before(3 * SEGMENT_BYTES).await.unwrap();
                }
            }
            simulation.start(loser).await;
            assert_joins(simulation).await;
        });
    }
}

#[test]
fn a_bootstrapper_whose_power_cut_may_have_taken_acknowledged_entries_does_not_yield() {
    paused_runtime().block_on(async {
        let (mut simulation, loser) = after_race(0, FlushMode::Async).await;
        // Its first entry reaches the disk.
        sleep(Duration::from_secs(30)).await;
        simulation.crash(loser).await;
        simulation.start(loser).await;
        simulation.network.repair(host(2), host(3));
        sleep(Duration::from_secs(10)).await;
        let status = simulation.logs[&loser].status().borrow().clone();
        assert!(status.is_vote_suspended && status.applied.is_none(), "{status:?}");
    });
}
