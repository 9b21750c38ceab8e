//! A store on the machine's own disk, with its maintenance at work; and its files as a Java broker finds them.

use std::assert_matches;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use disk::{Disk, RealDisk};
use runtime::Runtime;
use store::{
    ConsumeQueueUnit, FlushDiskType, MessageStore, NoopListener, Put, StoreConfig, StoreError, StoreHooks,
    UNIT_BYTES,
};

use crate::fixture::{RESPONSE_TIMEOUT, StoreFixture, add_record, record};

/// Waits until a condition holds that the maintenance brings about in its own time.
fn eventually(what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + RESPONSE_TIMEOUT;
    while !holds() {
        assert!(Instant::now() < deadline, "{what} did not happen");
        std::thread::yield_now();
    }
}

fn open(config: &StoreConfig) -> Result<Arc<MessageStore>, StoreError> {
    let hooks = StoreHooks::new(
        Arc::new(NoopListener),
        Arc::new(|error: &StoreError| panic!("{error}")),
        Runtime::system(),
    );
    MessageStore::open(config.clone(), Arc::new(RealDisk), hooks)
}

#[test]
fn a_store_flushes_writes_out_checkpoints_and_prepares_by_itself() {
    let root = tempfile::tempdir().unwrap();
    let mut config = StoreConfig::new(root.path());
    config.segment_bytes = 1 << 16;
    config.flush_interval = Duration::from_millis(5);
    config.queue_flush_interval = Duration::from_millis(5);
    config.checkpoint_interval = Duration::from_millis(10);
    config.clean_interval = Duration::from_millis(10);
    let store = open(&config).unwrap();
    let queue = store.queue("T", 3).unwrap();
    for _ in 0..200 {
        let mut records = BytesMut::new();
        add_record(&mut records, "T", 3, &[1; 200], "", 0);
        store
            .put(Put {
                queue: queue.clone(),
                records,
                wait: true,
                done: Box::new(|_: Result<store::PutResult, store::StoreError>| {}),
            })
            .unwrap();
    }
    eventually("a flush", || store.flushed() == store.commit_log_max() && store.max_offset("T", 3) == 200);
    let file = root.path().join("consumequeue/T/3/00000000000000000000");
    eventually("the queue's file", || RealDisk.exists(&file));
    eventually("a checkpoint", || RealDisk.exists(&root.path().join("checkpoint")));
    let next = root.path().join("commitlog").join(format!("{:020}", 1 << 16));
    eventually("the next segment", || RealDisk.exists(&next));
    assert_matches!(open(&config), Err(StoreError::Disk(_)), "a second process is refused");
    // A put is counted on completion, just after its message becomes visible.
    eventually("the last answer", || store.stats().unwrap().put_times.iter().sum::<u64>() >= 200);
    let stats = store.stats().unwrap();
    assert_eq!((stats.put_messages, stats.put_times.iter().sum::<u64>()), (200, 200));
    store.close().unwrap();
    drop(store);
    let store = open(&config).unwrap();
    assert_eq!(store.max_offset("T", 3), 200);
    store.close().unwrap();
}

#[test]
fn a_queues_file_is_what_a_java_broker_would_have_written() {
    let mut fixture = StoreFixture::new(FlushDiskType::Async);
    fixture.config.queue_file_bytes = 6_000_000;
    fixture.config.segment_bytes = 1 << 20;
    fixture.disk = doubles::MemDisk::new();
    fixture.open();
    let mut expected = Vec::new();
    for tag in ["TagA", "TagB"] {
        let one = record("TopicA", 2, b"hello", &format!("TAGS\u{1}{tag}\u{2}"));
        let bytes = one.len() as u32;
        let at =
            fixture.put("TopicA", 2, one).recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap().physical_offsets
                [0];
        let code: i64 = if tag == "TagA" { 2_598_919 } else { 2_598_920 };
        expected.extend(at.to_be_bytes());
        expected.extend(bytes.to_be_bytes());
        expected.extend(code.to_be_bytes());
    }
    fixture.store().close().unwrap();
    let path = "/store/consumequeue/TopicA/2/00000000000000000000";
    let file = disk::read_file(&fixture.disk, path.as_ref()).unwrap().unwrap();
    assert_eq!(file.len(), 6_000_000);
    assert_eq!(file[..expected.len()], expected);
    assert!(file[expected.len()..].iter().all(|byte| *byte == 0));
    let checkpoint = disk::read_file(&fixture.disk, "/store/checkpoint".as_ref()).unwrap().unwrap();
    assert_eq!(checkpoint.len(), 4096);
}

#[test]
fn a_queue_that_starts_later_has_rocketmqs_blanks_before_its_first_message() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    for _ in 0..25 {
        fixture.send("T", 0, b"x");
    }
    let log = fixture.log(fixture.store().commit_log_max());
    let first = fixture.store().queue("T", 0).unwrap().unit(23).unwrap().unwrap();
    // A slave that begins with the 24th message.
    let mut slave = StoreFixture::new(FlushDiskType::Async);
    slave.store = None;
    slave.config.segment_bytes = first.physical_offset;
    slave.disk = doubles::MemDisk::new();
    let segment = first.physical_offset;
    let segments =
        disk::Segments::open(Arc::new(slave.disk.clone()), "/store/commitlog".into(), segment).unwrap();
    let rest = &log[segment as usize..];
    segments.write_at(segment, &[std::io::IoSlice::new(rest)]).unwrap();
    drop(segments);
    slave.open();
    assert_eq!((slave.store().min_offset("T", 0), slave.store().max_offset("T", 0)), (23, 25));
    slave.store().close().unwrap();
    // 20 units a file: the queue begins in the second.
    let file = disk::read_file(&slave.disk, "/store/consumequeue/T/0/00000000000000000400".as_ref())
        .unwrap()
        .unwrap();
    let units: Vec<_> =
        file.as_chunks::<{ UNIT_BYTES as usize }>().0.iter().map(ConsumeQueueUnit::decode).collect();
    assert_eq!(units[..3], [ConsumeQueueUnit::HOLE; 3]);
    assert_eq!(units[3], first);
}

#[test]
fn a_topic_deleted_under_load_comes_back_empty_every_time() {
    let fixture = Arc::new(StoreFixture::new(FlushDiskType::Async));
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                for n in 0..200u32 {
                    let response = fixture.put("T", 0, record("T", 0, &n.to_be_bytes(), ""));
                    match response.recv_timeout(RESPONSE_TIMEOUT).unwrap() {
                        Ok(_) | Err(StoreError::QueueDeleted { .. }) => {}
                        Err(error) => panic!("{error}"),
                    }
                    if n % 10 == 0 {
                        fixture.store().write_out_queues().unwrap();
                    }
                }
            });
        }
        for _ in 0..30 {
            fixture.store().delete_topic("T").unwrap();
            std::thread::yield_now();
        }
    });
    let found = fixture.drain("T", 0);
    assert!(found.iter().enumerate().all(|(at, (offset, _))| at as u64 == *offset));
    fixture.store().delete_topic("T").unwrap();
    assert_eq!(fixture.send("T", 0, b"first").queue_offset, 0);
}

#[test]
fn a_put_that_waits_too_long_for_a_slave_times_out() {
    let root = tempfile::tempdir().unwrap();
    let mut config = StoreConfig::new(root.path());
    config.segment_bytes = 1 << 16;
    config.slave_timeout = Duration::from_millis(1);
    config.flush = FlushDiskType::Sync;
    let store = open(&config).unwrap();
    store.set_replication(store::ReplicationMode::Awaited);
    let (sender, receiver) = std::sync::mpsc::channel();
    let done =
        Box::new(move |result: Result<store::PutResult, store::StoreError>| sender.send(result).unwrap());
    let queue = store.queue("T", 0).unwrap();
    store.put(Put { queue, records: record("T", 0, b"x", ""), wait: true, done }).unwrap();
    let response = receiver.recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap();
    assert_eq!(response.status, store::PutStatus::FlushSlaveTimeout);
    assert_eq!(store.max_offset("T", 0), 1);
    store.close().unwrap();
}
