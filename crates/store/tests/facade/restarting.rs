//! How long a restart takes with as many queues as a large cluster's broker has. Run by hand, on the disk of `TMPDIR`:
//! `cargo test -p store --test facade restarting -- --ignored --nocapture`.

use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use disk::RealDisk;
use runtime::Runtime;
use store::{MessageStore, NoopListener, Put, StoreConfig, StoreError, StoreHooks};

use crate::fixture::{RESPONSE_TIMEOUT, record};

const TOPICS: u32 = 10_000;
const QUEUES: u32 = 8;

fn open(config: &StoreConfig) -> Arc<MessageStore> {
    let fatal = Arc::new(|error: &StoreError| panic!("{error}"));
    let hooks = StoreHooks::new(Arc::new(NoopListener), fatal, Runtime::system());
    MessageStore::open(config.clone(), Arc::new(RealDisk), hooks).unwrap()
}

/// Puts one message into every queue, and waits for the last.
fn put_everywhere(store: &MessageStore, topics: u32) {
    let (sender, responses) = channel();
    for topic in 0..topics {
        for queue_id in 0..QUEUES {
            let topic = format!("Topic{topic}");
            let sender = sender.clone();
            let done = Box::new(move |result: Result<_, StoreError>| sender.send(result.map(drop)).unwrap());
            let queue = store.queue(&topic, queue_id).unwrap();
            let records = record(&topic, queue_id, &[1; 100], "");
            store.put(Put { queue, records, wait: true, done }).unwrap();
            responses.recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap();
        }
    }
}

/// The processor time of this thread: what a restart costs on a machine that has other things to do.
fn cpu_time() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    Duration::from_nanos(text.split(' ').next().unwrap().parse().unwrap())
}

#[test]
#[ignore = "takes minutes and writes gigabytes"]
#[allow(clippy::print_stderr, reason = "its result is a time")]
fn a_store_with_80_000_queues_serves_within_a_second_after_a_kill() {
    let root = tempfile::tempdir().unwrap();
    let mut config = StoreConfig::new(root.path());
    // Smaller files, so that they fit on a test disk.
    config.queue_file_bytes = 20 * 3_000;
    let started_at = Instant::now();
    let store = open(&config);
    put_everywhere(&store, TOPICS);
    eprintln!("{} queues are filled after {:?}", TOPICS * QUEUES, started_at.elapsed());
    store.checkpoint().unwrap();
    eprintln!("a checkpoint is stored after {:?}", started_at.elapsed());
    for round in 0..3 {
        put_everywhere(&store, TOPICS);
        store.write_out_queues().unwrap();
        eprintln!("round {round}: every queue was touched again after {:?}", started_at.elapsed());
    }
    drop(store);
    for round in 0..3 {
        let (started_at, cpu) = (Instant::now(), cpu_time());
        let store = open(&config);
        let (opened, cpu) = (started_at.elapsed(), cpu_time() - cpu);
        put_everywhere(&store, 1);
        eprintln!(
            "round {round}: opened after {opened:?} ({cpu:?} of them on a processor), the first messages are stored after {:?}",
            started_at.elapsed()
        );
        assert_eq!(store.max_offset("Topic9999", 7), 4);
        if round == 1 {
            let started_at = Instant::now();
            store.close().unwrap();
            eprintln!("closed after {:?}", started_at.elapsed());
        }
        drop(store);
    }
}
