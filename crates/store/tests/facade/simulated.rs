//! The store in a simulation: on one thread, on simulated time, with the same bytes on the disk each time.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use disk::Disk;
use doubles::MemDisk;
use runtime::Runtime;
use store::{FlushDiskType, MessageStore, NoopListener, Put, PutResult, StoreConfig, StoreError, StoreHooks};

use crate::fixture::{record, request};

/// Long enough for the store's background work to do all that it does by itself.
const SETTLE_TIME: Duration = Duration::from_secs(15);

fn open(runtime: &Runtime, disk: &MemDisk, flush: FlushDiskType) -> Arc<MessageStore> {
    let mut config = StoreConfig::new("/store");
    config.segment_bytes = 4096;
    config.flush = flush;
    let fatal = Arc::new(|error: &StoreError| panic!("{error}"));
    let hooks = StoreHooks::new(Arc::new(NoopListener), fatal, runtime.clone());
    MessageStore::open(config, Arc::new(disk.clone()), hooks).unwrap()
}

fn put(store: &MessageStore, body: &[u8]) -> Receiver<Result<PutResult, StoreError>> {
    let (sender, receiver) = channel();
    let thread = std::thread::current().id();
    let done = Box::new(move |result: Result<PutResult, StoreError>| {
        assert_eq!(std::thread::current().id(), thread, "the store has no thread of its own");
        let _ = sender.send(result);
    });
    let queue = store.queue("T", 0).unwrap();
    store.put(Put { queue, records: record("T", 0, body, "KEYS\u{1}k\u{2}"), wait: true, done }).unwrap();
    receiver
}

/// Everything that is on the disk, by path.
fn files(disk: &MemDisk, directory: &str) -> Vec<(String, Vec<u8>)> {
    let mut files = Vec::new();
    for entry in disk.list(directory.as_ref()).unwrap() {
        let path = format!("{directory}/{}", entry.name);
        if entry.is_directory {
            files.extend(self::files(disk, &path));
        } else {
            let content = disk::read_file(disk, path.as_ref()).unwrap().unwrap();
            files.push((format!("{path} {:?}", entry.modified), content));
        }
    }
    files
}

async fn run_store(flush: FlushDiskType) -> Vec<(String, Vec<u8>)> {
    let runtime = Runtime::simulated(3, 1_700_000_000_000);
    let disk = MemDisk::with_clock(runtime.clock().clone());
    let store = open(&runtime, &disk, flush);
    for n in 0..50_u64 {
        let response = put(&store, &n.to_be_bytes());
        while response.try_recv().map(|response| response.unwrap().queue_offset) != Ok(n) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    assert_eq!(store.read(&request("T", 0, 0)).unwrap().count, 32);
    tokio::time::sleep(SETTLE_TIME).await;
    assert!(disk.exists("/store/checkpoint".as_ref()), "the store keeps itself");
    let pending = put(&store, b"while it closes");
    store.checkpoint().unwrap();
    store.close().unwrap();
    assert_eq!(pending.try_recv().unwrap().unwrap().queue_offset, 50);
    drop(store);
    let store = open(&runtime, &disk, flush);
    assert_eq!(store.max_offset("T", 0), 51);
    drop(store);
    files(&disk, "/store")
}

#[test]
fn a_simulated_store_has_no_thread_and_leaves_the_same_files_each_time() {
    let simulate = |flush| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.unwrap().block_on(run_store(flush))
    };
    for flush in [FlushDiskType::Async, FlushDiskType::Sync] {
        let files = simulate(flush);
        assert!(files.len() > 5, "{}", files.len());
        assert!(files == simulate(flush), "{flush:?}");
    }
}
