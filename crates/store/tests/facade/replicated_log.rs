//! The store on a log that it does not write itself: a slave's bytes, a Raft log.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::channel;
use std::time::Instant;

use bytes::Bytes;
use disk::{Disk, Segments};
use protocol::message::{
    ENTRY_HEADER_BYTES, ENTRY_KIND_AT, ENTRY_KIND_MESSAGES, MAGIC_ENTRY, set_offsets_and_store_time,
};
use store::{ConsumeQueue, FlushDiskType, KeyQuery, MessageStore, ReadRequest, StoreError};

use crate::fixture::{RESPONSE_TIMEOUT, StoreFixture, record};

fn append_raw(fixture: &StoreFixture, position: u64, bytes: &[u8]) -> Result<u64, StoreError> {
    let (sender, receiver) = channel();
    let done = Box::new(move |result| sender.send(result).unwrap());
    // In two parts, as a master's bytes arrive.
    let (head, tail) = bytes.split_at(bytes.len() / 2);
    fixture.store().append_raw(position, [head, tail].map(Bytes::copy_from_slice).to_vec(), done)?;
    receiver.recv_timeout(RESPONSE_TIMEOUT).unwrap()
}

/// Waits until the log is visible up to `end`: confirmed bytes become visible a moment later.
fn until_visible(fixture: &StoreFixture, end: u64) {
    let deadline = Instant::now() + RESPONSE_TIMEOUT;
    while fixture.store().applied() < end {
        assert!(Instant::now() < deadline, "{} of {end} is visible", fixture.store().applied());
        std::thread::yield_now();
    }
}

#[test]
fn a_slave_that_gets_the_log_in_chunks_of_any_size_equals_its_master() {
    for (chunk, flush) in [(1, FlushDiskType::Async), (77, FlushDiskType::Sync), (5000, FlushDiskType::Async)]
    {
        let master = StoreFixture::new(FlushDiskType::Async);
        let count = if chunk == 1 { 30 } else { 150 };
        for n in 0..count {
            let records = record("T", n % 2, &[n as u8; 90], &format!("KEYS\u{1}k{n}\u{2}"));
            master.put("T", n % 2, records).recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap();
        }
        let end = master.store().commit_log_max();
        let mut slave = StoreFixture::new(flush);
        let mut position = 0;
        while position < end {
            let bytes = master.store().read_log(position, chunk).unwrap();
            position = append_raw(&slave, position, &bytes).unwrap();
        }
        until_visible(&slave, end);
        for round in 0..3 {
            assert_eq!(slave.log(end), master.log(end));
            for queue_id in 0..2 {
                assert_eq!(
                    slave.drain("T", queue_id),
                    master.drain("T", queue_id),
                    "pieces of {chunk}, round {round}"
                );
            }
            let query = KeyQuery { topic: "T", key: "k9", count_max: 9, begin: 0, end: i64::MAX };
            assert_eq!(slave.store().query(&query).unwrap().messages.len(), 1);
            if round == 0 { slave.restart() } else { slave.kill() }
        }
        assert_eq!(slave.send("T", 0, b"now a master").queue_offset, master.store().max_offset("T", 0));
    }
}

#[test]
fn bytes_that_do_not_continue_the_log_are_refused() {
    let slave = StoreFixture::new(FlushDiskType::Async);
    assert_matches!(append_raw(&slave, 5, b"x"), Err(StoreError::SegmentSizeMismatch { position: 5, .. }));
    assert_eq!(append_raw(&slave, 0, &[1, 2, 3]).unwrap(), 3);
    assert_matches!(append_raw(&slave, 0, b"x"), Err(StoreError::NotContiguous { position: 0, end: 3 }));
}

#[test]
fn a_slave_may_start_in_the_middle_of_its_masters_log() {
    let master = StoreFixture::new(FlushDiskType::Async);
    for _ in 0..150 {
        master.send("T", 0, &[3; 90]);
    }
    let (start, end) = (8192, master.store().commit_log_max());
    let mut slave = StoreFixture::new(FlushDiskType::Async);
    slave.store = None;
    slave.disk.create_dir_all("/store/commitlog".as_ref()).unwrap();
    let segments = Segments::open(Arc::new(slave.disk.clone()), "/store/commitlog".into(), 4096).unwrap();
    let mut position = start;
    while position < end {
        let bytes = master.store().read_log(position, 100_000).unwrap();
        segments.write_at(position, &[std::io::IoSlice::new(&bytes)]).unwrap();
        position += bytes.len() as u64;
    }
    drop(segments);
    for _ in 0..2 {
        slave.open();
        let first = master.drain("T", 0)[slave.store().min_offset("T", 0) as usize].clone();
        assert_eq!(slave.drain("T", 0)[0], first);
        assert_eq!(slave.store().max_offset("T", 0), 150);
        assert_eq!(slave.store().commit_log_min(), start);
        slave.store().close().unwrap();
    }
}

/// Sends a slave the part of `bytes` that it is missing, in chunks.
fn follow(slave: &StoreFixture, bytes: &[u8], chunk: usize) {
    let mut position = slave.store().commit_log_max();
    while let Some(rest) = bytes.get(position as usize..).filter(|rest| !rest.is_empty()) {
        position = append_raw(slave, position, &rest[..rest.len().min(chunk)]).unwrap();
    }
    until_visible(slave, bytes.len() as u64);
}

#[test]
fn a_slave_copies_what_is_corrupt_on_its_master_and_serves_the_rest() {
    let master = StoreFixture::new(FlushDiskType::Async);
    for n in 0..10 {
        master.send("T", 0, &[n; 90]);
    }
    let end = master.store().commit_log_max();
    let good = master.log(end);
    let record_bytes = end as usize / 10;
    let flipped = |at: usize| {
        let mut bytes = good.clone();
        bytes[5 * record_bytes + at] ^= 1;
        bytes
    };
    let mut torn = good.clone();
    torn[5 * record_bytes..6 * record_bytes].fill(0);
    for (what, bytes) in [
        ("a body's bit", flipped(100)),
        ("a magic's bit", flipped(5)),
        ("a size beyond the file", flipped(0)),
        ("a size within it", flipped(2)),
        ("nothing", torn),
    ] {
        for chunk in [40, 3 * record_bytes + 40, end as usize] {
            let mut slave = StoreFixture::new(FlushDiskType::Async);
            for (nth, part) in bytes.chunks(chunk).enumerate() {
                append_raw(&slave, (nth * chunk) as u64, part).unwrap();
            }
            until_visible(&slave, end);
            for _ in 0..2 {
                let expected: Vec<Vec<u8>> = [0, 1, 2, 3, 4, 6, 7, 8, 9].map(|n| vec![n; 90]).into();
                assert!(slave.read_bodies("T", 0) == expected, "{what} in pieces of {chunk}");
                assert!(slave.log(end) == bytes, "{what} in pieces of {chunk}");
                assert_eq!(slave.store().max_offset("T", 0), 10);
                slave.restart();
            }
        }
    }
}

#[test]
fn one_corrupt_byte_anywhere_in_a_masters_log_costs_its_slave_one_message_at_most() {
    const COUNT: usize = 50;
    let master = StoreFixture::new(FlushDiskType::Async);
    for n in 0..COUNT {
        master.send("T", 0, &[n as u8; 90]);
    }
    let good = master.log(master.store().commit_log_max());
    for at in (0..good.len() - 200).step_by(41) {
        // No checksum covers the queue id and the queue offset.
        if is_location_field(&good, at) {
            continue;
        }
        let mut bytes = good.clone();
        bytes[at] ^= 1 << (at % 8);
        let slave = StoreFixture::new(FlushDiskType::Async);
        follow(&slave, &bytes, 1_000);
        let message = |offset| slave.store().message_in_queue("T", 0, offset).unwrap();
        let count = (0..slave.store().max_offset("T", 0)).filter_map(message).count();
        assert!(count + 1 >= COUNT, "byte {at} costs {} messages", COUNT - count);
    }
}

/// Whether the byte is one of queue, flag and queue offset of a message.
fn is_location_field(log: &[u8], at: usize) -> bool {
    let mut start = 0;
    loop {
        let len = u32::from_be_bytes(log[start..start + 4].try_into().unwrap()) as usize;
        if at < start + len {
            return (12..28).contains(&(at - start));
        }
        start += len;
    }
}

#[test]
fn a_slave_whose_files_have_another_size_than_its_masters_says_so() {
    let master = StoreFixture::new(FlushDiskType::Async);
    for _ in 0..100 {
        master.send("T", 0, &[3; 90]);
    }
    for segment_bytes in [2048, 8192] {
        let mut config = master.config.clone();
        config.segment_bytes = segment_bytes;
        let slave = StoreFixture::with_config(config);
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let mut position = 0;
        let error = loop {
            let bytes = master.store().read_log(position, 700).unwrap();
            match append_raw(&slave, position, if bytes.is_empty() { &[0] } else { &bytes }) {
                Ok(next) => position = next,
                Err(error) => break error,
            }
            assert!(Instant::now() < deadline, "the slave does not notice");
        };
        assert!(error.to_string().contains("set mappedFileSizeCommitLog"), "{segment_bytes}: {error}");
        assert!(!slave.drain("T", 0).is_empty(), "what came before is served");
    }
}

#[test]
fn an_empty_slave_starts_at_any_segment_boundary_and_nowhere_else() {
    let master = StoreFixture::new(FlushDiskType::Async);
    for _ in 0..150 {
        master.send("T", 0, &[3; 90]);
    }
    let (mut position, end) = (8192, master.store().readable());
    let mut slave = StoreFixture::new(FlushDiskType::Async);
    assert!(append_raw(&slave, 100, b"x").is_err());
    while position < end {
        let bytes = master.store().read_log(position, 700).unwrap();
        position = append_raw(&slave, position, &bytes).unwrap();
    }
    assert!(append_raw(&slave, 0, b"x").is_err());
    until_visible(&slave, end);
    for _ in 0..2 {
        let first = master.drain("T", 0)[slave.store().min_offset("T", 0) as usize].clone();
        assert_eq!(slave.drain("T", 0)[0], first);
        assert_eq!(slave.store().max_offset("T", 0), 150);
        assert_eq!((slave.store().commit_log_min(), slave.store().commit_log_max()), (8192, end));
        slave.restart();
    }
}

#[test]
fn readers_of_the_log_are_notified_of_every_confirmed_byte_and_of_no_other() {
    for flush in [FlushDiskType::Async, FlushDiskType::Sync] {
        let fixture = StoreFixture::new(flush);
        let notified = Arc::new(AtomicU64::new(u64::MAX));
        let shared = notified.clone();
        fixture.store().on_readable_by_slaves(move |end| shared.store(end, Ordering::SeqCst));
        assert_eq!(notified.load(Ordering::SeqCst), 0);
        for _ in 0..3 {
            fixture.send("T", 0, b"x");
            let end = fixture.store().commit_log_max();
            assert_eq!(notified.load(Ordering::SeqCst), end);
            assert_eq!(fixture.store().readable(), end);
        }
    }
}

/// Writes records as an entry of a Raft log.
fn write_entry(
    segments: &Segments,
    store: &MessageStore,
    position: u64,
    queue_id: u32,
    count: u64,
) -> (u64, Vec<u8>) {
    let queue = store.queue("T", queue_id).unwrap();
    write_entry_of(segments, store, position, &queue, count)
}

/// Like `write_entry`, for a leader that looked the queue up earlier.
fn write_entry_of(
    segments: &Segments,
    store: &MessageStore,
    position: u64,
    queue: &ConsumeQueue,
    count: u64,
) -> (u64, Vec<u8>) {
    let queue_id = queue.queue_id();
    let first = store.offset_assigner().assign(queue, count);
    let mut bytes = Vec::new();
    for n in 0..count {
        let mut one = record("T", queue_id, b"replicated", "");
        set_offsets_and_store_time(
            &mut one,
            first + n,
            position + ENTRY_HEADER_BYTES as u64 + bytes.len() as u64,
            1_000,
        );
        bytes.extend_from_slice(&one);
    }
    let header = entry_header(position, &bytes);
    segments.write_at(position, &[std::io::IoSlice::new(&header), std::io::IoSlice::new(&bytes)]).unwrap();
    (position + ENTRY_HEADER_BYTES as u64, bytes)
}

/// The header of an entry with these records.
pub fn entry_header(position: u64, records: &[u8]) -> [u8; ENTRY_HEADER_BYTES] {
    let mut header = [0; ENTRY_HEADER_BYTES];
    header[..4].copy_from_slice(&((ENTRY_HEADER_BYTES + records.len()) as u32).to_be_bytes());
    header[4..8].copy_from_slice(&MAGIC_ENTRY.to_be_bytes());
    header[ENTRY_KIND_AT] = ENTRY_KIND_MESSAGES;
    // The term.
    header[31] = 1;
    header[40..48].copy_from_slice(&position.to_be_bytes());
    let crc = crc_fast::crc32_iscsi(&[&header[12..], records].concat());
    header[8..12].copy_from_slice(&crc.to_be_bytes());
    header
}

/// The log of a replica, which is not the store's own.
pub fn raft_log(fixture: &StoreFixture) -> Arc<Segments> {
    Arc::new(Segments::open(Arc::new(fixture.disk.clone()), "/raft/log".into(), 1 << 20).unwrap())
}

/// Opens a store on a replica's log.
pub fn open_with_external_log(fixture: &StoreFixture, segments: &Arc<Segments>) -> Arc<MessageStore> {
    let mut config = fixture.config.clone();
    config.root = "/raft".into();
    MessageStore::open_with_external_log(
        segments.clone(),
        config,
        Arc::new(fixture.disk.clone()),
        fixture.hooks(),
    )
    .unwrap()
}

#[test]
fn on_a_raft_log_the_store_only_applies_and_resumes_from_its_checkpoint() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    let segments = raft_log(&fixture);
    let open = || open_with_external_log(&fixture, &segments);
    let store = open();
    assert_eq!(store.applied(), 0);
    let mut position = 0;
    let mut entries = Vec::new();
    for n in 0..40 {
        let (base, bytes) = write_entry(&segments, &store, position, n % 2, 3);
        position = base + bytes.len() as u64;
        store.apply(base, &bytes).unwrap();
        entries.push((base, bytes));
        if n == 25 {
            store.on_log_flushed(position);
            store.checkpoint().unwrap();
        }
    }
    assert_eq!((store.applied(), store.max_offset("T", 0)), (position, 60));
    let refused = store.put(store::Put {
        queue: store.queue("T", 0).unwrap(),
        records: record("T", 0, b"x", ""),
        wait: true,
        done: Box::new(|_: Result<store::PutResult, store::StoreError>| {}),
    });
    assert_matches!(refused, Err(StoreError::ExternalWriter));
    drop(store);
    let store = open();
    let (base, bytes) = &entries[25];
    assert_eq!(store.applied(), base + bytes.len() as u64);
    assert_eq!((store.max_offset("T", 0), store.max_offset("T", 1)), (39, 39));
    // Offsets that were assigned but never committed are discarded when leadership is lost.
    store.offset_assigner().assign(&store.queue("T", 0).unwrap(), 5);
    for (base, bytes) in &entries[26..] {
        store.apply(*base, bytes).unwrap();
    }
    store.offset_assigner().reset();
    assert_eq!(store.offset_assigner().assign(&store.queue("T", 0).unwrap(), 1), 60);
    let misplaced = store.apply(position + 500, &entries[0].1).unwrap();
    assert_eq!(
        (misplaced, store.max_offset("T", 0)),
        (store::DispatchResult::Unreadable, 60),
        "records know where they belong"
    );
    store.close().unwrap();
}

/// Applies one entry with so many messages to each of these queues. Returns the log's end.
pub fn apply_entries(segments: &Segments, store: &MessageStore, queue_ids: &[u32], count: u64) -> u64 {
    for queue_id in queue_ids {
        let (base, bytes) = write_entry(segments, store, store.applied(), *queue_id, count);
        store.apply(base, &bytes).unwrap();
    }
    store.applied()
}

#[test]
fn a_replica_stores_a_checkpoint_although_entries_are_applied_while_it_syncs_its_log() {
    let fixture = StoreFixture::buffering_units(FlushDiskType::Async);
    let segments = raft_log(&fixture);
    let store = open_with_external_log(&fixture, &segments);
    let synced = apply_entries(&segments, &store, &[0, 0, 1, 2], 3);
    let (snapshot, ()) = store.snapshot_ends(|| ());
    apply_entries(&segments, &store, &[0, 1, 3], 2);
    store.on_log_flushed(synced);
    store.checkpoint_at(snapshot).unwrap();
    drop(store);
    let store = open_with_external_log(&fixture, &segments);
    assert_eq!((store.applied(), [0, 1, 2, 3].map(|id| store.max_offset("T", id))), (synced, [6, 3, 3, 0]));
}

#[test]
fn a_replica_that_has_lost_the_buffered_units_builds_its_queues_again() {
    let fixture = StoreFixture::buffering_units(FlushDiskType::Async);
    let segments = raft_log(&fixture);
    let store = open_with_external_log(&fixture, &segments);
    let end = apply_entries(&segments, &store, &[0, 0, 1, 2], 3);
    store.on_log_flushed(end);
    store.checkpoint().unwrap();
    drop(store);
    fixture.disk.remove("/raft/queueends".as_ref()).unwrap();
    let store = open_with_external_log(&fixture, &segments);
    store.apply_log(store.applied(), end, &|_| None).unwrap();
    assert_eq!([0, 1, 2].map(|queue_id| store.max_offset("T", queue_id)), [6, 3, 3]);
}

/// A replica whose first segment has all messages of queue 0, and some of queue 1. Returns the log's end too.
fn with_two_segments(fixture: &StoreFixture, segments: &Arc<Segments>) -> (Arc<MessageStore>, u64) {
    let store = open_with_external_log(fixture, segments);
    apply_entries(segments, &store, &[0, 1], 50);
    store.skip_to(segments.segment_bytes());
    let end = apply_entries(segments, &store, &[1], 3);
    store.on_log_flushed(end);
    store.checkpoint().unwrap();
    (store, end)
}

/// The log would miss segments that no snapshot covers.
#[test]
fn a_replicas_store_deletes_no_segment_whatever_its_retention_says() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    let segments = raft_log(&fixture);
    let (store, _) = with_two_segments(&fixture, &segments);
    let retention = store::RetentionConfig { reserved_hours: 0, ..fixture.config.retention.clone() };
    store.reconfigure(fixture.config.read.clone(), retention);
    assert_eq!((store.clean(true).unwrap(), segments.start()), (0, 0));
}

/// Otherwise that queue's next message would stop this replica, or the others if it leads.
#[test]
fn a_replica_that_builds_its_queues_again_keeps_the_end_of_one_whose_messages_have_expired() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    let segments = raft_log(&fixture);
    let (store, end) = with_two_segments(&fixture, &segments);
    segments.drop_before(segments.segment_bytes()).unwrap();
    store.trim_to_log().unwrap();
    store.close().unwrap();
    drop(store);
    fixture.disk.remove_dir_all("/raft/consumequeue".as_ref()).unwrap();
    let store = open_with_external_log(&fixture, &segments);
    store.apply_log(store.applied(), end, &|_| None).unwrap();
    store.clear_deleted_topics().unwrap();
    assert_eq!([0, 1].map(|queue_id| store.max_offset("T", queue_id)), [50, 53]);
}

#[test]
fn files_that_expire_between_an_ends_snapshot_and_its_checkpoint_are_no_corruption() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    let segments = raft_log(&fixture);
    let (store, end) = with_two_segments(&fixture, &segments);
    let (snapshot, ()) = store.snapshot_ends(|| ());
    segments.drop_before(segments.segment_bytes()).unwrap();
    store.trim_to_log().unwrap();
    store.checkpoint_at(snapshot).unwrap();
    drop(store);
    assert_eq!(open_with_external_log(&fixture, &segments).applied(), end, "no queue is built again");
}

#[test]
fn on_a_raft_log_a_message_that_does_not_follow_its_queue_is_kept_and_reported() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    let segments = raft_log(&fixture);
    let store = open_with_external_log(&fixture, &segments);
    let (base, bytes) = write_entry(&segments, &store, 0, 0, 3);
    store.apply(base, &bytes).unwrap();
    assert_eq!(
        store.apply(base, &bytes).unwrap(),
        store::DispatchResult::InSequence,
        "what is known already is no difference"
    );
    let mut end = base + bytes.len() as u64;
    // Backwards, and past a hole.
    for (found, logical) in [(0, 3), (6, 6)] {
        let mut one = record("T", 0, b"replicated", "");
        set_offsets_and_store_time(&mut one, found, end, 1_000);
        segments.write_at(end, &[std::io::IoSlice::new(&one)]).unwrap();
        assert_eq!(
            store.apply(end, &one).unwrap(),
            store::DispatchResult::OutOfSequence(["T".into()].into())
        );
        end += one.len() as u64;
        assert_eq!((store.max_offset("T", 0), store.applied()), (logical + 1, end));
    }
    assert_eq!(store.apply(end, b"no record").unwrap(), store::DispatchResult::Unreadable);
    let mut one = record("T", 0, b"replicated", "");
    set_offsets_and_store_time(&mut one, 0, end, 1_000);
    segments.write_at(end, &[std::io::IoSlice::new(&one)]).unwrap();
    store
        .apply_log(end, end + one.len() as u64, &|_| None)
        .expect("a log that is read again may begin a queue anew");
    assert_eq!(store.max_offset("T", 0), 1);
    store.close().unwrap();
}

/// Regression test for a simulated group bootstrap (seed 209): the first replica was killed, rebuilt its queues, and
/// expected other offsets than the leader assigned.
#[test]
fn rebuilt_queues_restart_where_a_classic_store_had_deleted_the_topic() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    let segments = raft_log(&fixture);
    let store = open_with_external_log(&fixture, &segments);
    let mut position = 0;
    for queue in [0, 1, 1] {
        let (base, bytes) = write_entry(&segments, &store, position, queue, 2);
        position = base + bytes.len() as u64;
        store.apply(base, &bytes).unwrap();
    }
    let other = record("Kept", 0, b"kept", "");
    let (mut retained, base) = (other, position);
    set_offsets_and_store_time(&mut retained, 0, base, 1_000);
    segments.write_at(base, &[std::io::IoSlice::new(&retained)]).unwrap();
    store.apply(base, &retained).unwrap();
    position += retained.len() as u64;
    // No entry of the log says so.
    store.delete_topic("T").unwrap();
    store.on_log_flushed(position);
    store.close().unwrap();
    drop(store);
    fixture.disk.remove_dir_all("/raft/consumequeue/Kept".as_ref()).unwrap();
    let store = open_with_external_log(&fixture, &segments);
    assert_eq!(store.applied(), 0, "all queues are built again");
    store.apply_log(0, position, &|_| None).unwrap();
    store.clear_deleted_topics().unwrap();
    let ends = [("T", 0), ("T", 1), ("Kept", 0)].map(|(topic, queue)| store.max_offset(topic, queue));
    assert_eq!(ends, [0, 0, 1]);
    store.close().unwrap();
}

#[test]
fn a_raft_log_is_applied_as_a_whole_up_to_what_is_no_part_of_it() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    let segments = raft_log(&fixture);
    let store = open_with_external_log(&fixture, &segments);
    let mut position = 0;
    for n in 0..5 {
        let (base, bytes) = write_entry(&segments, &store, position, n % 2, 2);
        position = base + bytes.len() as u64;
    }
    store.apply_log(0, position, &|_| None).unwrap();
    assert_eq!((store.applied(), store.max_offset("T", 0), store.max_offset("T", 1)), (position, 6, 4));
    let ends = store.apply_log(position, position + 1, &|_| None);
    assert_matches!(ends, Err(StoreError::UnexpectedLogEnd { position: at, .. }) if at == position);
    segments.write_at(position, &[std::io::IoSlice::new(&[7; 100])]).unwrap();
    let foreign = store.apply_log(0, position + 100, &|_| None);
    assert_matches!(foreign, Err(StoreError::UnrecognizedRecord { magic: 0x0707_0707, .. }));
    assert_eq!((store.applied(), store.max_offset("T", 0)), (position, 6), "what came before is there once");
    store.close().unwrap();
}

#[test]
fn a_single_broker_refuses_the_log_of_a_replica_and_changes_nothing_in_it() {
    for keep_checkpoint in [true, false] {
        let fixture = StoreFixture::new(FlushDiskType::Async);
        let segments =
            Arc::new(Segments::open(Arc::new(fixture.disk.clone()), "/raft/commitlog".into(), 4096).unwrap());
        let store = open_with_external_log(&fixture, &segments);
        let (base, bytes) = write_entry(&segments, &store, 0, 0, 3);
        store.apply(base, &bytes).unwrap();
        let end = base + bytes.len() as u64;
        store.skip_to(end);
        store.on_log_flushed(end);
        store.checkpoint().unwrap();
        store.close().unwrap();
        drop(store);
        if !keep_checkpoint {
            fixture.disk.remove("/raft/checkpoint".as_ref()).unwrap();
        }
        let log = || segments.read(0, 4096).unwrap();
        let before = log();
        let mut config = fixture.config.clone();
        config.root = "/raft".into();
        for _ in 0..2 {
            let refused = MessageStore::open(config.clone(), Arc::new(fixture.disk.clone()), fixture.hooks());
            assert_matches!(refused, Err(StoreError::RaftOwnedLog { .. }));
        }
        assert_eq!(log(), before);
        let store = open_with_external_log(&fixture, &segments);
        store.apply_log(store.applied(), end, &|_| None).unwrap();
        assert_eq!(store.max_offset("T", 0), 3, "the replica goes on");
    }
}

#[test]
fn messages_that_are_applied_together_are_found_by_key_at_the_time_of_each() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    let segments = raft_log(&fixture);
    let store = open_with_external_log(&fixture, &segments);
    let mut bytes = Vec::new();
    for n in 0..3 {
        let mut one = record("T", n, b"replicated", &format!("KEYS\u{1}k{n}\u{2}"));
        set_offsets_and_store_time(&mut one, 0, bytes.len() as u64, 1_000 * i64::from(n));
        bytes.extend_from_slice(&one);
    }
    segments.write_at(0, &[std::io::IoSlice::new(&bytes)]).unwrap();
    store.apply(0, &bytes).unwrap();
    for n in 0..3 {
        let (key, time) = (format!("k{n}"), 1_000 * n);
        let query = KeyQuery { topic: "T", key: &key, count_max: 9, begin: time, end: time };
        assert_eq!(store.query(&query).unwrap().messages.len(), 1, "{key}");
    }
    store.close().unwrap();
}

#[test]
fn a_topic_that_comes_and_goes_between_others_is_dispatched_like_them() {
    // More queues than a batch searches linearly, and more records than one batch holds.
    let master = StoreFixture::new(FlushDiskType::Async);
    let queue_of = |n: u32| (["T", "U", "LONGER"][(n % 7 % 3) as usize], n % 5);
    for n in 0..3000u32 {
        let (topic, queue_id) = queue_of(n);
        master
            .put(topic, queue_id, record(topic, queue_id, &n.to_be_bytes(), ""))
            .recv_timeout(RESPONSE_TIMEOUT)
            .unwrap()
            .unwrap();
    }
    let end = master.store().commit_log_max();
    let mut slave = StoreFixture::new(FlushDiskType::Async);
    append_raw(&slave, 0, &master.log(end)).unwrap();
    until_visible(&slave, end);
    for _ in 0..2 {
        for n in 0..35 {
            let (topic, queue_id) = queue_of(n);
            assert_eq!(slave.drain(topic, queue_id), master.drain(topic, queue_id), "{topic} {queue_id}");
        }
        slave.kill();
    }
}

/// The messages of a leader whose topic is deleted: `before` are appended before the deletion is applied, `late` after it by
/// a request that looked the queue up before, and then one by a new request. All of it applies.
fn delete_with_appends_in_flight(before: u64, late: u64) -> u64 {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    let segments = raft_log(&fixture);
    let store = open_with_external_log(&fixture, &segments);
    let mut position = 0;
    let mut append = |queue: &ConsumeQueue, count: u64| {
        let (base, bytes) = write_entry_of(&segments, &store, position, queue, count);
        position = base + bytes.len() as u64;
        (base, bytes)
    };
    let old = store.queue("T", 0).unwrap();
    let (base, bytes) = append(&old, 3);
    store.apply(base, &bytes).unwrap();
    let mut pending: Vec<_> = (0..before).map(|_| append(&old, 1)).collect();
    store.delete_topic("T").unwrap();
    pending.extend((0..late).map(|_| append(&old, 1)));
    let new = store.queue("T", 0).unwrap();
    pending.push(append(&new, 1));
    for (base, bytes) in pending.drain(..1) {
        store.apply(base, &bytes).unwrap();
    }
    pending.push(append(&new, 2));
    for (base, bytes) in pending {
        store.apply(base, &bytes).unwrap();
    }
    store.max_offset("T", 0)
}

#[test]
fn a_topic_that_is_deleted_on_a_leader_issues_no_offset_twice() {
    assert_eq!(delete_with_appends_in_flight(0, 0), 3, "nothing was under way, the queue begins anew");
    assert_eq!(delete_with_appends_in_flight(0, 2), 5);
    assert_eq!(delete_with_appends_in_flight(1, 0), 7);
    assert_eq!(delete_with_appends_in_flight(2, 2), 10);
}

#[test]
fn queues_end_where_a_snapshot_says_also_after_a_restart() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    let segments = raft_log(&fixture);
    let store = open_with_external_log(&fixture, &segments);
    let mut position = 0;
    for queue_id in [0, 1, 2] {
        let (base, bytes) = write_entry(&segments, &store, position, queue_id, 3);
        store.apply(base, &bytes).unwrap();
        position = base + bytes.len() as u64;
    }
    let ends = [("T", BTreeMap::from([(0, 3), (1, 100)])), ("expired", BTreeMap::from([(7, 9)]))];
    store.set_queue_ends(&ends.map(|(topic, ends)| (topic.to_owned(), ends)).into()).unwrap();
    let seen = |store: &MessageStore| {
        [("T", 0), ("T", 1), ("T", 2), ("expired", 7)].map(|(topic, id)| store.max_offset(topic, id))
    };
    assert_eq!(seen(&store), [3, 100, 0, 9]);
    store.on_log_flushed(position);
    store.checkpoint().unwrap();
    store.close().unwrap();
    drop(store);
    let store = open_with_external_log(&fixture, &segments);
    assert_eq!(seen(&store), [3, 100, 0, 9]);
    store.offset_assigner().reset();
    let (base, bytes) = write_entry(&segments, &store, position, 1, 2);
    store.apply(base, &bytes).unwrap();
    assert_eq!(store.max_offset("T", 1), 102);
    let (tags, properties, bytes_max) = (None, None, None);
    let from =
        ReadRequest { topic: "T", queue_id: 1, queue_offset: 100, count_max: 9, bytes_max, tags, properties };
    assert_eq!(store.read(&from).unwrap().count, 2);
}
