//! One replica has corrupt messages that have expired on the others.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use disk::{Disk, Segments};
use doubles::MemDisk;
use raft_log::FlushMode;

use super::harness::{NODES, SEGMENT_BYTES, Simulation, address, paused_runtime};

/// A group whose node 3 still has its first segment.
async fn group() -> Simulation {
    let simulation = Simulation::formed(7, FlushMode::Sync).await;
    simulation.write(160).await;
    let newest = simulation.logs[&simulation.leader().await].applied().0;
    simulation.wait_until(|logs| logs.values().all(|log| log.applied().0 >= newest).then_some(())).await;
    for node in [1, 2] {
        expire(&simulation, node).await;
    }
    simulation
}

async fn expire(simulation: &Simulation, node: u64) {
    let log = &simulation.logs[&node];
    while log.first_position() < 2 * SEGMENT_BYTES {
        tokio::time::sleep(Duration::from_millis(10)).await;
        log.expire_before(3 * SEGMENT_BYTES).await.unwrap();
    }
}

fn first_segment(disk: &MemDisk) -> std::path::PathBuf {
    let directory = Path::new("/commitlog");
    let first = disk.list(directory).unwrap().into_iter().map(|file| file.name).min().unwrap();
    directory.join(first)
}

#[test]
fn a_replica_keeps_what_other_members_are_missing_unless_the_group_has_deleted_it() {
    paused_runtime().block_on(async {
        let mut simulation = group().await;
        simulation.kill(3).await;
        let disk = simulation.disks[&3].clone();
        let first = first_segment(&disk);
        disk.corrupt(&first, 700);
        disk.remove_dir_all(Path::new("/raft/recovery_checkpoints")).unwrap();
        assert_eq!(simulation.repair_and_start(&[3], Duration::from_secs(100)).await, [3]);
        assert_eq!(first_segment(&disk), first);
    });
}

#[test]
fn a_corrupt_replica_starts_without_what_the_others_have_deleted() {
    paused_runtime().block_on(async {
        let mut simulation = group().await;
        simulation.crash(3).await;
        let disk = simulation.disks[&3].clone();
        disk.corrupt(&first_segment(&disk), 700);
        disk.remove_dir_all(Path::new("/raft/recovery_checkpoints")).unwrap();
        assert!(simulation.try_start(3, 0).await.is_err());
        simulation.logs[&1].set_expired_before(simulation.logs[&1].first_position());

        let disk: Arc<dyn Disk> = Arc::new(disk);
        let segments = Arc::new(Segments::open(disk.clone(), "/commitlog".into(), SEGMENT_BYTES).unwrap());
        let config = simulation.config(3);
        assert!(raft_log::find_corruption(&config, &disk, &segments).unwrap().is_some());
        let peers: Vec<_> = NODES.filter(|node| *node != 3).map(|node| (node, address(node))).collect();
        raft_log::repair(&config, disk.clone(), segments.clone(), &peers).await.unwrap();
        assert_eq!(raft_log::find_corruption(&config, &disk, &segments).unwrap(), None);
        drop(segments);

        simulation.start(3).await;
        assert!(simulation.logs[&3].first_position() >= 2 * SEGMENT_BYTES);
        simulation.write(5).await;
        let newest = simulation.logs[&simulation.leader().await].applied().0;
        simulation.wait_until(|logs| (logs[&3].applied().0 >= newest).then_some(())).await;
    });
}
