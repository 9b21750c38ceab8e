//! A replica was away for longer than the others keep their log. Its power is cut, at each step, while a snapshot replaces its
//! own log.

use std::time::Duration;

use raft_log::FlushMode;

use super::harness::{SEGMENT_BYTES, Simulation, cut_power_at_each_step, host, until_power_cut};

/// How many changes of its disk lie between two tested power cuts.
const STEP: usize = 11;

/// Waits until all running replicas have applied what the leader has.
async fn converge(simulation: &Simulation) {
    let newest = simulation.logs[&simulation.leader().await].applied().0;
    simulation.wait_until(|logs| logs.values().all(|log| log.applied().0 >= newest).then_some(())).await;
}

/// Cuts the power after this many changes of the replica's disk. Returns whether there were so many.
async fn rejoin_with_power_cut(changes: u64) -> bool {
    let mut simulation = Simulation::formed(changes, FlushMode::Sync).await;
    simulation.write(5).await;
    let away = simulation.leader().await % 3 + 1;
    simulation.crash(away).await;
    simulation.write(120).await;
    converge(&simulation).await;
    for log in simulation.logs.values() {
        while log.first_position() < 2 * SEGMENT_BYTES {
            tokio::time::sleep(Duration::from_millis(10)).await;
            log.expire_before(3 * SEGMENT_BYTES).await.unwrap();
        }
    }
    let disk = simulation.disks[&away].clone();
    let changes_before = disk.changes();
    disk.power_off_after(changes);
    let is_power_cut = || disk.changes() > changes_before + changes;
    if simulation.try_start(away, 0).await.is_ok() {
        until_power_cut(is_power_cut, converge(&simulation)).await;
    }
    let is_power_cut = is_power_cut();
    simulation.crash(away).await;
    simulation.start(away).await;
    simulation.write(5).await;
    converge(&simulation).await;
    assert!(simulation.logs[&away].first_position() >= 2 * SEGMENT_BYTES);
    is_power_cut
}

#[test]
fn a_replica_starts_again_whenever_it_loses_power_while_it_installs_a_snapshot() {
    cut_power_at_each_step(STEP, 20, rejoin_with_power_cut);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_steps_down_during_a_deletion_completes_it() {
    let mut simulation = Simulation::formed(1, FlushMode::Sync).await;
    simulation.write(5).await;
    converge(&simulation).await;
    let leader = simulation.leader().await;
    let (next, unreachable) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    // The purge waits for the entries in flight to this member.
    simulation.network.cut(host(leader), host(unreachable));
    simulation.write(70).await;
    let log = simulation.logs.remove(&leader).unwrap();
    let step_down = async {
        tokio::time::sleep(Duration::from_millis(150)).await;
        assert_eq!(log.first_position(), 0, "the purge was put off");
        log.transfer_leader(next, Duration::from_secs(5)).await.unwrap();
    };
    let (dropped, ()) = tokio::join!(log.expire_before(SEGMENT_BYTES), step_down);
    assert_eq!(dropped.unwrap(), [0]);

    simulation.logs.insert(leader, log);
    simulation.write(5).await;
    simulation.logs[&next].transfer_leader(leader, Duration::from_secs(5)).await.unwrap();
    simulation.network.repair(host(leader), host(unreachable));
    simulation.write(5).await;
    converge(&simulation).await;
}
