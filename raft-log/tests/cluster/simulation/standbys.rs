//! A member that copies the log and never votes, and changes of the voters that would stop a group.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use disk::{Disk, Segments};
use doubles::MemDisk;
use raft_log::{FlushMode, GroupError, poll_members};

use super::harness::{NODES, SEGMENT_BYTES, Simulation, address, paused_runtime};

/// A group with a few records, its leader, and the two others.
async fn group() -> (Simulation, [u64; 3]) {
    let simulation = Simulation::formed(7, FlushMode::Sync).await;
    simulation.write(3).await;
    simulation.converge().await;
    let leader = simulation.leader().await;
    (simulation, [leader, leader % 3 + 1, (leader + 1) % 3 + 1])
}

/// Writes more than the disk of this member takes.
async fn overfill(simulation: &Simulation, node: u64) {
    let disk = &simulation.disks[&node];
    disk.set_capacity(Some(disk.space("/".as_ref()).unwrap().used));
    simulation.write(400).await;
    let leader = simulation.leader().await;
    assert!(simulation.logs[&node].applied() < simulation.logs[&leader].applied());
}

/// Gives a voter an empty disk, and adds it again.
async fn replace(simulation: &mut Simulation, leader: u64, node: u64) {
    simulation.kill(node).await;
    simulation.disks.insert(node, MemDisk::new());
    simulation.start(node).await;
    simulation.logs[&leader].add_learner(node, &address(node)).await.unwrap();
}

#[test]
fn a_standby_that_is_down_does_not_block_retention_and_stays_a_standby_after_a_snapshot() {
    paused_runtime().block_on(async {
        let mut simulation = Simulation::formed(7, FlushMode::Sync).await;
        simulation.write(3).await;
        let leader = simulation.leader().await;
        let standby = leader % 3 + 1;
        simulation.logs[&leader].set_standby(standby, true).await.unwrap();
        simulation.crash(standby).await;
        simulation.write(160).await;
        let log = &simulation.logs[&leader];
        while log.first_position() < 2 * SEGMENT_BYTES {
            tokio::time::sleep(Duration::from_millis(10)).await;
            log.expire_before(3 * SEGMENT_BYTES).await.unwrap();
        }

        simulation.start(standby).await;
        simulation.converge().await;
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert!(simulation.logs.values().all(|log| log.status().borrow().is_standby(standby)));
        assert!(simulation.logs[&standby].lag().behind.is_some_and(|lag| lag < Duration::from_secs(1)));
    });
}

#[test]
fn a_voter_stays_if_the_majority_would_need_one_with_a_full_disk() {
    paused_runtime().block_on(async {
        let (simulation, [leader, full, healthy]) = group().await;
        overfill(&simulation, full).await;
        let refused = simulation.logs[&leader].remove_member(healthy).await;
        assert_matches!(refused, Err(GroupError::Invalid(_)));
        simulation.logs[&leader].remove_member(full).await.unwrap();
        simulation.write(1).await;
    });
}

#[test]
fn a_standby_gets_no_vote_while_it_is_dead_or_its_disk_is_full() {
    for is_dead in [true, false] {
        paused_runtime().block_on(async {
            let (mut simulation, [leader, standby, _]) = group().await;
            simulation.logs[&leader].set_standby(standby, true).await.unwrap();
            if is_dead {
                simulation.kill(standby).await;
            } else {
                overfill(&simulation, standby).await;
            }
            let promoting = simulation.logs[&leader].set_standby(standby, false);
            assert!(tokio::time::timeout(Duration::from_secs(10), promoting).await.is_err(), "{is_dead}");
            simulation.wait_for_voters(2).await;

            simulation.disks[&standby].set_capacity(None);
            if is_dead {
                simulation.start(standby).await;
            }
            simulation.wait_for_voters(3).await;
        });
    }
}

#[test]
fn a_standby_follows_a_leader_whose_disk_was_replaced_while_it_was_away() {
    paused_runtime().block_on(async {
        let (mut simulation, [leader, standby, renewed]) = group().await;
        simulation.logs[&leader].set_standby(standby, true).await.unwrap();
        simulation.converge().await;
        simulation.kill(standby).await;
        replace(&mut simulation, leader, renewed).await;
        simulation.write(3).await;
        simulation.converge().await;
        simulation.logs[&leader].transfer_leader(renewed, Duration::from_secs(10)).await.unwrap();
        simulation.start(standby).await;
        simulation.converge().await;
        assert_eq!(simulation.leader().await, renewed);
    });
}

#[test]
fn a_standby_does_not_take_over_if_a_better_store_joined_while_it_was_down() {
    for was_member in [true, false] {
        paused_runtime().block_on(async {
            let (mut simulation, [leader, standby, better]) = group().await;
            simulation.logs[&leader].set_standby(standby, true).await.unwrap();
            if !was_member {
                simulation.logs[&leader].remove_member(better).await.unwrap();
                simulation.kill(better).await;
            }
            simulation.converge().await;
            simulation.kill(standby).await;
            replace(&mut simulation, leader, better).await;
            simulation.kill(leader).await;

            let mut config = simulation.config(standby);
            config.peer_addresses = NODES.map(|node| (node, address(node))).collect();
            let disk: Arc<dyn Disk> = Arc::new(simulation.disks[&standby].clone());
            let segments =
                Arc::new(Segments::open(disk.clone(), "/commitlog".into(), SEGMENT_BYTES).unwrap());
            let refused = poll_members(&config, &disk, &segments, false, 0, false)
                .await
                .unwrap()
                .poll
                .may_take_over()
                .unwrap_err();
            assert!(refused.to_string().starts_with(&format!("n{better} responds")), "{refused}");
        });
    }
}
