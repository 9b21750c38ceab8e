//! Tests of disk I/O for a backlog that has left the page cache.

use std::assert_matches;
use std::io::IoSlice;
use std::sync::Arc;
use std::time::Duration;

use disk::{Disk, OpenMode, RealDisk, Segments};
use protocol::message::{ENTRY_HEADER_BYTES, set_offsets_and_store_time};
use runtime::Runtime;
use store::{MessageStore, NoopListener, StoreConfig, StoreError, StoreHooks};
use tempfile::TempDir;

use crate::fixture::{record, request};
use crate::replicated_log::entry_header;

const SEGMENT_BYTES: u64 = 16 << 20;
const PAGE_BYTES: u64 = 4 << 10;
/// Each entry has one record of each queue.
const QUEUES: u32 = 100;
const ENTRIES: u64 = 64;

/// A replica's store.
struct Backlog {
    store: Arc<MessageStore>,
    segments: Arc<Segments>,
    /// The records of queue 7, with their positions.
    sent: Vec<(u64, Vec<u8>)>,
    directory: TempDir,
}

impl Backlog {
    fn open(directory: TempDir, sent: Vec<(u64, Vec<u8>)>) -> Self {
        let disk = Arc::new(RealDisk);
        let segments =
            Arc::new(Segments::open(disk.clone(), directory.path().join("log"), SEGMENT_BYTES).unwrap());
        segments.set_repairable(Some(0));
        let config = StoreConfig { maintenance_paused: true, ..StoreConfig::new(directory.path()) };
        let hooks =
            StoreHooks::new(Arc::new(NoopListener), Arc::new(|_: &StoreError| {}), Runtime::simulated(1, 0));
        let store = MessageStore::open_with_external_log(segments.clone(), config, disk, hooks).unwrap();
        Self { store, segments, sent, directory }
    }

    async fn new() -> Self {
        let Self { store, segments, mut sent, directory } =
            Self::open(tempfile::tempdir().unwrap(), Vec::new());
        // Newer messages of another topic follow.
        for (topic, offset) in (0..ENTRIES).map(|nth| ("T", nth)).chain((0..20).map(|nth| ("U", nth))) {
            let (position, mut records) = (store.applied(), Vec::new());
            for queue_id in 0..QUEUES {
                let at = position + (ENTRY_HEADER_BYTES + records.len()) as u64;
                let mut one = record(topic, queue_id, &[7; 1024], "colour\u{1}red\u{2}");
                set_offsets_and_store_time(&mut one, offset, at, 0);
                records.extend_from_slice(&one);
                sent.extend((topic == "T" && queue_id == 7).then(|| (at, one.to_vec())));
            }
            let header = entry_header(position, &records);
            segments.write_at(position, &[IoSlice::new(&header), IoSlice::new(&records)]).unwrap();
            store.apply(position + ENTRY_HEADER_BYTES as u64, &records).unwrap();
        }
        // Mapped pages stay in the page cache.
        store.on_log_flushed(store.applied());
        store.checkpoint().unwrap();
        store.close().unwrap();
        drop((store, segments));
        tokio::time::sleep(Duration::from_secs(1)).await;
        evict(&directory);
        Self::open(directory, sent)
    }

    /// The bytes that this thread reads from the disk for `work`; 0 if the kernel does not count them. Minimum of three
    /// runs, because the first also loads code.
    fn cost_of(&self, work: impl Fn()) -> u64 {
        let read_bytes = || -> u64 {
            let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap_or_default();
            counters.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok()).unwrap_or(0)
        };
        let run = |_| {
            evict(&self.directory);
            let before = read_bytes();
            work();
            let cost = read_bytes() - before;
            // A page cannot be evicted while the disk reads it.
            for (at, record) in &self.sent {
                self.segments.read_exact(*at, record.len()).unwrap();
            }
            cost
        };
        (0..3).map(run).min().unwrap()
    }

    fn pull_all(&self) {
        let mut found = Vec::new();
        while found.len() < self.sent.len() {
            let read = self.store.read(&request("T", 7, found.len() as u64)).unwrap();
            assert!(read.count > 0);
            found.extend(read.slices);
        }
        assert!(found.iter().zip(&self.sent).all(|(found, (_, sent))| found[..] == sent[..]));
    }
}

fn evict(directory: &TempDir) {
    let file = RealDisk.open(&directory.path().join("log/00000000000000000000"), OpenMode::Write).unwrap();
    file.sync_data().unwrap();
    file.evict(0, SEGMENT_BYTES as usize);
}

#[tokio::test(start_paused = true)]
async fn a_sparse_read_fetches_little_more_than_the_pages_of_its_records() {
    let backlog = Backlog::new().await;
    let pages = backlog
        .sent
        .iter()
        .map(|(at, record)| (at + record.len() as u64).div_ceil(PAGE_BYTES) - at / PAGE_BYTES);
    let minimum = pages.sum::<u64>() * PAGE_BYTES;
    let pulls = backlog.cost_of(|| backlog.pull_all());
    let lookups = backlog.cost_of(|| {
        for (at, record) in backlog.sent.iter().step_by(2) {
            assert_eq!(backlog.store.message_at(*at).unwrap().unwrap()[..], record[..]);
        }
    });
    // The delivery of delayed messages asks this before each read.
    let positions = backlog.cost_of(|| {
        for (offset, (at, _)) in (0..).zip(&backlog.sent) {
            assert_eq!(backlog.store.queue_positions().needed_from("T", 7, offset), *at);
        }
    });
    assert!(pulls.max(2 * lookups).max(positions) <= minimum * 3 / 2);
    // A read that has left its bytes in the page cache makes the next one cheaper.
    let scrub = || drop(backlog.segments.read_without_caching(0, 8 << 20).unwrap());
    let both = backlog.cost_of(|| (0..2).for_each(|_| scrub()));
    assert!(both >= backlog.cost_of(scrub) * 3 / 2);
}

#[tokio::test(start_paused = true)]
async fn the_next_records_are_prefetched_before_they_are_read() {
    let backlog = Backlog::new().await;
    let (store, all) = (&backlog.store, backlog.cost_of(|| backlog.pull_all()));
    let first_pull = backlog.cost_of(|| assert_eq!(store.read(&request("T", 7, 0)).unwrap().count, 32));
    let announced = backlog.cost_of(|| store.prefetch("T", 7, 0..ENTRIES));
    for read_bytes in [first_pull, announced] {
        assert!((all * 3 / 4..=all * 5 / 4).contains(&read_bytes), "{read_bytes} of {all} bytes");
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_from_the_disk_detects_a_corrupt_property() {
    let backlog = Backlog::new().await;
    let (at, record) = &backlog.sent[5];
    backlog.segments.write_at(at + record.len() as u64 - 2, &[IoSlice::new(b"x")]).unwrap();
    evict(&backlog.directory);
    assert_eq!(backlog.store.read(&request("T", 7, 0)).unwrap().count, 5);
    assert_matches!(backlog.store.read(&request("T", 7, 5)), Err(StoreError::RepairPending { .. }));
    assert_matches!(backlog.store.message_at(*at), Err(StoreError::RepairPending { .. }));
}

#[tokio::test(start_paused = true)]
async fn wrong_or_missing_checksums_of_pages_fail_no_read() {
    let backlog = Backlog::new().await;
    let path = backlog.directory.path().join("checksums/00000000000000000000");
    std::fs::write(&path, [1; 5_000]).unwrap();
    evict(&backlog.directory);
    backlog.pull_all();
    std::fs::remove_file(path).unwrap();
    evict(&backlog.directory);
    backlog.pull_all();
    assert_eq!(backlog.segments.take_repair_request(), None);
}
