//! The leader has a corrupt entry that a follower needs, and cannot repair it at once.

use std::path::Path;
use std::time::Duration;

use disk::Disk;
use raft_log::FlushMode;
use tokio::time::{sleep, timeout};

use super::harness::{SEGMENT_BYTES, Simulation, host, paused_runtime};

/// A leader reads the entries for a member that is down at most so long before it sends them.
const READ_AHEAD: Duration = Duration::from_secs(5);

/// A group with its leader and both followers.
async fn group() -> (Simulation, u64, [u64; 2]) {
    let simulation = Simulation::formed(7, FlushMode::Sync).await;
    simulation.write(3).await;
    simulation.converge().await;
    let leader = simulation.leader().await;
    (simulation, leader, [leader % 3 + 1, (leader + 1) % 3 + 1])
}

/// Flips a bit in the first segment.
fn corrupt(simulation: &Simulation, node: u64, position: u64) {
    simulation.disks[&node].corrupt(Path::new("/commitlog/00000000000000000000"), position);
}

#[test]
fn a_leader_waits_for_the_member_that_has_a_committed_entry() {
    paused_runtime().block_on(async {
        let (mut simulation, leader, [lagging, owner]) = group().await;
        simulation.crash(lagging).await;
        simulation.write(3).await;
        simulation.converge().await;
        simulation.crash(owner).await;
        corrupt(&simulation, leader, simulation.logs[&leader].applied().1 - 10);
        sleep(READ_AHEAD).await;
        simulation.start(lagging).await;
        sleep(Duration::from_secs(150)).await;
        simulation.start(owner).await;
        simulation.write(1).await;
        simulation.converge().await;
        assert_eq!(*simulation.fatal.lock().unwrap(), [].into());
    });
}

#[test]
fn a_deposed_leader_truncates_its_log_although_headers_around_that_point_are_corrupt() {
    const MAGIC_OFFSET: u64 = 4;
    for is_committed in [true, false] {
        paused_runtime().block_on(async {
            let (simulation, leader, followers) = group().await;
            let before = simulation.logs[&leader].applied().1;
            simulation.write(1).await;
            simulation.converge().await;
            let after = simulation.logs[&leader].applied().1;
            followers.iter().for_each(|node| simulation.network.cut(host(leader), host(*node)));
            let uncommitted = timeout(Duration::from_secs(10), simulation.propose(leader, 9)).await;
            assert!(!matches!(uncommitted, Ok(Ok(_))));
            simulation
                .wait_until(|logs| followers.into_iter().find(|node| logs[node].status().borrow().ready))
                .await;
            corrupt(&simulation, leader, if is_committed { before } else { after } + MAGIC_OFFSET);
            followers.iter().for_each(|node| simulation.network.repair(host(leader), host(*node)));
            sleep(Duration::from_secs(10)).await;
            assert_eq!(*simulation.fatal.lock().unwrap(), [].into());
            simulation.converge().await;
        });
    }
}

#[test]
fn a_leader_without_space_for_a_copy_repairs_in_place() {
    paused_runtime().block_on(async {
        let (mut simulation, leader, [lagging, _]) = group().await;
        simulation.crash(lagging).await;
        simulation.write(3).await;
        let disk = &simulation.disks[&leader];
        disk.set_capacity(Some(disk.space(Path::new("/")).unwrap().used + SEGMENT_BYTES / 2));
        corrupt(&simulation, leader, simulation.logs[&leader].applied().1 - 10);
        sleep(READ_AHEAD).await;
        simulation.start(lagging).await;
        sleep(Duration::from_secs(70)).await;
        assert_eq!(*simulation.fatal.lock().unwrap(), [].into());
        assert_eq!(simulation.logs[&lagging].applied(), simulation.logs[&leader].applied());

        simulation.crash(leader).await;
        simulation.write(1).await;
        simulation.converge().await;
    });
}

#[test]
fn a_leader_ends_its_process_if_no_member_has_the_entry() {
    paused_runtime().block_on(async {
        let (mut simulation, leader, followers) = group().await;
        let start = simulation.logs[&leader].applied().1;
        for follower in followers {
            simulation.crash(follower).await;
        }
        let _pending = timeout(Duration::from_millis(50), simulation.propose(leader, 9)).await;
        corrupt(&simulation, leader, start + 300);
        sleep(READ_AHEAD).await;
        simulation.start(followers[0]).await;
        sleep(Duration::from_secs(70)).await;
        let error = simulation.fatal.lock().unwrap().remove(&leader).expect("it asks to end");
        assert!(error.contains("does not match its checksum"), "{error}");

        simulation.crash(leader).await;
        simulation.start(followers[1]).await;
        simulation.write(1).await;
    });
}
