//! Several disks are corrupt at once, also after the durable watermark, where a power cut tears writes.

use std::io::IoSlice;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use disk::{Disk, OpenMode, Segments};
use doubles::sample;
use raft_log::{BootstrapQuorum, EntryKind, FlushMode, NewGroupOptions, Salvage, start_new_group};
use tokio::time::{sleep, timeout};

use super::harness::{NODES, SEGMENT_BYTES, Simulation, address, paused_runtime};

const ALL: [u64; 3] = [1, 2, 3];
const REPAIR_TIMEOUT: Duration = Duration::from_secs(100);

/// A group, and where its records' entries lie.
async fn group(seed: u64, records: u64) -> (Simulation, Vec<Range<u64>>) {
    let simulation = Simulation::formed(seed, FlushMode::Sync).await;
    simulation.write(records).await;
    simulation.converge().await;
    let entries = entries(&simulation, 1);
    (simulation, entries)
}

fn entries(simulation: &Simulation, node: u64) -> Vec<Range<u64>> {
    let entries = simulation.logs[&node].entries(0..u64::MAX, usize::MAX).unwrap();
    entries
        .iter()
        .filter(|entry| entry.kind == EntryKind::Records)
        .map(|entry| entry.position..entry.end)
        .collect()
}

fn segment_path(position: u64) -> PathBuf {
    format!("/commitlog/{:020}", position - position % SEGMENT_BYTES).into()
}

fn flip_bit(simulation: &Simulation, node: u64, position: u64) {
    simulation.disks[&node].corrupt(&segment_path(position), position % SEGMENT_BYTES);
}

fn segments(simulation: &Simulation, node: u64) -> (Arc<dyn Disk>, Arc<Segments>) {
    let disk: Arc<dyn Disk> = Arc::new(simulation.disks[&node].clone());
    (disk.clone(), Arc::new(Segments::open(disk, "/commitlog".into(), SEGMENT_BYTES).unwrap()))
}

/// The bytes up to `end`; `None` while the disk cannot read them.
fn bytes(simulation: &Simulation, node: u64, end: u64) -> Option<Vec<u8>> {
    let read = |start: u64| {
        let mut bytes = vec![0; (end - start).min(SEGMENT_BYTES) as usize];
        simulation.disks[&node]
            .open(&segment_path(start), OpenMode::Read)
            .ok()?
            .read_at(0, &mut bytes)
            .ok()?;
        Some(bytes)
    };
    (0..end).step_by(SEGMENT_BYTES as usize).map(read).collect::<Option<Vec<_>>>().map(|parts| parts.concat())
}

/// Kills a node, and removes the metadata files that a power cut can roll back.
async fn kill_and_lose(simulation: &mut Simulation, node: u64, files: &[&str]) {
    simulation.kill(node).await;
    let disk = &simulation.disks[&node];
    disk.remove_dir_all(Path::new("/raft/recovery_checkpoints")).unwrap();
    files.iter().for_each(|file| disk.remove(&Path::new("/raft").join(file)).unwrap());
}

async fn assert_all_have(simulation: &Simulation, whole: &[u8]) {
    simulation.write(1).await;
    simulation.converge().await;
    let has_it = |node| bytes(simulation, node, whole.len() as u64).is_some_and(|bytes| bytes == whole);
    simulation.wait_until(|_| NODES.into_iter().all(has_it).then_some(())).await;
    assert_eq!(*simulation.fatal.lock().unwrap(), [].into());
}

#[test]
fn replicas_that_are_all_corrupt_repair_each_other_whichever_byte_it_is() {
    for (seed, at) in (0..68).step_by(4).chain([3, 13, 300]).enumerate() {
        paused_runtime().block_on(async {
            let (mut simulation, entries) = group(seed as u64, 6).await;
            let whole = bytes(&simulation, 1, entries[5].end).unwrap();
            for node in NODES {
                kill_and_lose(
                    &mut simulation,
                    node,
                    if seed % 2 == 0 { &[] } else { &["durable", "committed"] },
                )
                .await;
                // Each entry is intact on one disk only.
                let corrupted = (0..).zip(&entries).filter(|(number, _)| number % 3 != node % 3);
                corrupted.for_each(|(_, entry)| flip_bit(&simulation, node, entry.start + at));
            }
            assert_eq!(simulation.repair_and_start(&ALL, REPAIR_TIMEOUT).await, [0_u64; 0], "byte {at}");
            assert_all_have(&simulation, &whole).await;
        });
    }
}

#[test]
fn missing_files_short_files_fillers_and_unreadable_pages_are_repaired_on_all_replicas_at_once() {
    paused_runtime().block_on(async {
        let (mut simulation, entries) = group(1, 150).await;
        let whole = bytes(&simulation, 1, entries[149].end).unwrap();
        let filler = entries.iter().map(|entry| entry.end).rfind(|end| *end < SEGMENT_BYTES).unwrap();
        for node in NODES {
            kill_and_lose(&mut simulation, node, &[]).await;
            flip_bit(&simulation, node, filler + 2 * node);
            simulation.disks[&node]
                .make_unreadable(&segment_path(3 * SEGMENT_BYTES), node * 4096..(node + 1) * 4096);
        }
        flip_bit(&simulation, 1, 20);
        simulation.disks[&1].remove(&segment_path(SEGMENT_BYTES)).unwrap();
        simulation.disks[&2]
            .open(&segment_path(SEGMENT_BYTES), OpenMode::Write)
            .unwrap()
            .set_len(5000)
            .unwrap();
        simulation.disks[&3].remove(&segment_path(2 * SEGMENT_BYTES)).unwrap();
        assert_eq!(simulation.repair_and_start(&ALL, REPAIR_TIMEOUT).await, [0_u64; 0]);
        assert_all_have(&simulation, &whole).await;
    });
}

#[test]
fn running_replicas_repair_each_other_where_readers_report_corruption() {
    paused_runtime().block_on(async {
        let (simulation, entries) = group(1, 90).await;
        let whole = bytes(&simulation, 1, entries[89].end).unwrap();
        for node in NODES {
            let corrupted = (0..).zip(&entries).filter(|(number, _)| number % 3 != node % 3);
            corrupted.for_each(|(number, entry)| flip_bit(&simulation, node, entry.start + number));
        }
        // An entry that was written a moment ago is read unchecked.
        sleep(Duration::from_secs(1)).await;
        for node in NODES {
            // Each read reports one more corrupt position.
            while simulation.logs[&node].entries(0..u64::MAX, usize::MAX).is_err() {
                sleep(Duration::from_millis(100)).await;
            }
        }
        assert_all_have(&simulation, &whole).await;
    });
}

#[test]
fn a_replica_waits_for_the_member_that_has_its_corrupt_entry_and_elects_no_leader_meanwhile() {
    for (corrupted, at) in [(0, 300), (2, 300), (2, 1), (2, 5), (2, 44)] {
        paused_runtime().block_on(async {
            let (mut simulation, _) = group(1, 1).await;
            let leader = simulation.leader().await;
            let (lagging, victim) = (leader % 3 + 1, (leader + 1) % 3 + 1);
            simulation.kill(lagging).await;
            // The first record consists of zeros, as a torn write has them.
            for _ in 0..3 {
                simulation.propose(leader, 0).await.unwrap();
            }
            let entries = entries(&simulation, leader).split_off(1);
            let whole = bytes(&simulation, leader, entries[2].end).unwrap();
            simulation.kill(leader).await;
            kill_and_lose(&mut simulation, victim, &["durable", "committed"]).await;
            flip_bit(&simulation, victim, entries[corrupted].start + at);
            assert_eq!(
                simulation.repair_and_start(&[lagging, victim], REPAIR_TIMEOUT).await,
                [victim],
                "{corrupted} {at}"
            );
            assert_eq!(simulation.repair_and_start(&[leader, victim], REPAIR_TIMEOUT).await, [0_u64; 0]);
            assert_all_have(&simulation, &whole).await;
        });
    }
}

#[test]
fn a_majority_comes_up_with_torn_last_writes() {
    paused_runtime().block_on(async {
        let (mut simulation, entries) = group(1, 3).await;
        for node in NODES {
            kill_and_lose(&mut simulation, node, &["durable", "committed"]).await;
            let torn = entries[2].end - 200;
            segments(&simulation, node).1.write_at(torn, &[IoSlice::new(&[0; 200])]).unwrap();
        }
        assert_eq!(simulation.repair_and_start(&[1, 2], REPAIR_TIMEOUT).await, [0_u64; 0]);
        simulation.write(1).await;
    });
}

#[test]
fn a_group_comes_up_by_itself_whatever_a_power_cut_leaves_of_unsynced_writes() {
    for seed in sample(7, 0..60) {
        paused_runtime().block_on(async {
            let (mut simulation, entries) = group(seed, 25).await;
            let whole = bytes(&simulation, 1, entries[24].end).unwrap();
            let leader = simulation.leader().await;
            NODES.for_each(|node| simulation.disks[&node].power_off_after((seed + node) % 5 + 1));
            let sends = (1..20).map(|number| simulation.propose(leader, number));
            let _pending = timeout(Duration::from_millis(50), futures_util::future::join_all(sends)).await;
            for node in NODES {
                simulation.crash(node).await;
            }
            simulation.fatal.lock().unwrap().clear();
            assert_eq!(simulation.repair_and_start(&ALL, REPAIR_TIMEOUT).await, [0_u64; 0], "seed {seed}");
            assert_all_have(&simulation, &whole).await;
        });
    }
}

#[test]
fn an_entry_that_is_torn_everywhere_is_dropped_although_a_later_write_survived() {
    paused_runtime().block_on(async {
        let (mut simulation, entries) = group(1, 3).await;
        for node in NODES {
            kill_and_lose(&mut simulation, node, &["durable", "committed"]).await;
            segments(&simulation, node).1.write_at(entries[1].start, &[IoSlice::new(&[0; 200])]).unwrap();
        }
        assert_eq!(simulation.repair_and_start(&ALL, REPAIR_TIMEOUT).await, [0_u64; 0]);
        simulation.write(1).await;
    });
}

#[test]
fn a_salvage_keeps_every_intact_entry_and_a_new_member_copies_the_log() {
    paused_runtime().block_on(async {
        let (mut simulation, before) = group(1, 150).await;
        for node in NODES {
            kill_and_lose(&mut simulation, node, &[]).await;
            [3, 4, 149]
                .into_iter()
                .for_each(|number| flip_bit(&simulation, node, before[number].start + 100));
            simulation.disks[&node].remove(&segment_path(2 * SEGMENT_BYTES)).unwrap();
            simulation.disks[&node].make_unreadable(&segment_path(3 * SEGMENT_BYTES), 0..4096);
        }
        assert_eq!(simulation.repair_and_start(&ALL, REPAIR_TIMEOUT).await, ALL);

        let (config, (disk, segments)) = (simulation.config(1), segments(&simulation, 1));
        let salvage = Salvage::plan(&config, &disk, &segments).unwrap().unwrap();
        let lost = salvage.lost();
        assert_eq!(lost.len(), 3, "{lost:?}");
        assert_eq!(lost[0].positions, before[3].start..before[4].end);
        salvage.apply().unwrap();
        assert_eq!(Salvage::plan(&config, &disk, &segments).unwrap().unwrap().lost(), []);
        start_new_group(&config, &disk, &segments, NewGroupOptions::default()).unwrap();
        drop(segments);

        simulation.disks.insert(2, doubles::MemDisk::new());
        simulation.start(1).await;
        simulation.start(2).await;
        simulation.leader().await;
        simulation.logs[&1].add_learner(2, &address(2)).await.unwrap();
        simulation.converge().await;
        let is_retained = |entry: &Range<u64>| !lost.iter().any(|lost| lost.positions.contains(&entry.start));
        assert_eq!(entries(&simulation, 2), before.into_iter().filter(is_retained).collect::<Vec<_>>());
    });
}

#[test]
fn a_leader_repairs_the_raw_bytes_of_a_snapshot_before_it_sends_them() {
    paused_runtime().block_on(async {
        let mut simulation = Simulation::new(1, FlushMode::Sync);
        let record = |nth: u64| [&100_u32.to_be_bytes()[..], &[nth as u8; 96]].concat();
        let whole: Vec<u8> = (1..=50).flat_map(record).collect();
        segments(&simulation, 1).1.write_at(0, &[IoSlice::new(&whole)]).unwrap();
        simulation.record_validator = Some(|bytes, position| {
            bytes.len() == 100 && bytes[4..].iter().all(|byte| u64::from(*byte) == position / 100 + 1)
        });
        simulation.try_start(1, whole.len() as u64).await.unwrap();
        simulation.start(2).await;
        let members = [1, 2].map(|node| (node, address(node))).into();
        simulation.logs[&1].initialize(members, BootstrapQuorum::AllMembers).await.unwrap();
        simulation.wait_for_voters(2).await;

        flip_bit(&simulation, 1, 250);
        flip_bit(&simulation, 2, 750);
        simulation.start(3).await;
        simulation.logs[&simulation.leader().await].add_learner(3, &address(3)).await.unwrap();
        assert_eq!(bytes(&simulation, 3, whole.len() as u64).unwrap(), whole);
    });
}

#[test]
fn the_next_process_continues_a_scrub() {
    paused_runtime().block_on(async {
        let (mut simulation, entries) = group(1, 150).await;
        let whole = bytes(&simulation, 3, entries[149].end).unwrap();
        simulation.checkpoint = simulation.logs[&3].applied().0;
        simulation.logs.remove(&3).unwrap().stop(Duration::from_secs(1)).await.unwrap();
        simulation.kill(3).await;
        // After each corrupt segment the scrub pauses.
        let [first, last] = [5, 110].map(|number| entries[number].start + 100);
        flip_bit(&simulation, 3, first);
        simulation.start(3).await;
        simulation
            .wait_until(|_| (bytes(&simulation, 3, whole.len() as u64).unwrap() == whole).then_some(()))
            .await;
        sleep(Duration::from_millis(20)).await;
        simulation.kill(3).await;
        flip_bit(&simulation, 3, first);
        flip_bit(&simulation, 3, last);
        simulation.start(3).await;
        sleep(Duration::from_secs(10)).await;
        let now = bytes(&simulation, 3, whole.len() as u64).unwrap();
        let differing: Vec<u64> =
            (0..whole.len()).filter(|at| now[*at] != whole[*at]).map(|at| at as u64).collect();
        assert_eq!(differing, [first]);
    });
}
