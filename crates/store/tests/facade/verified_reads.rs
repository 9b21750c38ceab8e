//! Tests that no read returns a corrupt byte, or skips a message of which another copy exists.

use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use disk::{Disk, OpenMode, Segments};
use doubles::MemDisk;
use protocol::message::{ENTRY_HEADER_BYTES, MessageView, set_offsets_and_store_time};
use protocol::tags::tags_code;
use runtime::Runtime;
use store::{
    FlushDiskType, KeyQuery, MessageStore, NoopListener, PropertiesFilter, ReadRequest, StoreConfig,
    StoreError, StoreHooks, TimeBoundary,
};

use crate::fixture::{HOUR, StoreFixture, record, request};
use crate::replicated_log::entry_header;

/// The one file of a replica's log.
const LOG: &str = "/raft/log/00000000000000000000";

/// A replica's store, on simulated time. Other replicas repair its log.
struct TestReplica {
    disk: MemDisk,
    segments: Arc<Segments>,
    store: Arc<MessageStore>,
    /// The records in the order of the log, with their positions. They alternate between the queues 0 and 1.
    sent: Vec<(u64, Bytes)>,
}

impl TestReplica {
    fn new() -> Self {
        let disk = MemDisk::new();
        let segments = Arc::new(Segments::open(Arc::new(disk.clone()), "/raft/log".into(), 1 << 16).unwrap());
        segments.set_repairable(Some(0));
        let config = StoreConfig { maintenance_paused: true, ..StoreConfig::new("/raft") };
        let hooks =
            StoreHooks::new(Arc::new(NoopListener), Arc::new(|_: &StoreError| {}), Runtime::simulated(1, 0));
        let store =
            MessageStore::open_with_external_log(segments.clone(), config, Arc::new(disk.clone()), hooks)
                .unwrap();
        Self { disk, segments, store, sent: Vec::new() }
    }

    /// Appends records as a classic store does.
    fn add_classic(&mut self, count: usize) {
        let position = self.store.applied();
        let records = self.records(position, count, b"classic");
        self.segments.write_at(position, &[IoSlice::new(&records)]).unwrap();
        self.store.apply(position, &records).unwrap();
    }

    fn add_entry(&mut self, count: usize, body: &[u8]) {
        let position = self.store.applied();
        let records = self.records(position + ENTRY_HEADER_BYTES as u64, count, body);
        let header = entry_header(position, &records);
        self.segments.write_at(position, &[IoSlice::new(&header), IoSlice::new(&records)]).unwrap();
        self.store.apply(position + ENTRY_HEADER_BYTES as u64, &records).unwrap();
    }

    fn records(&mut self, position: u64, count: usize, body: &[u8]) -> Vec<u8> {
        let mut records = Vec::new();
        for _ in 0..count {
            let (nth, at) = (self.sent.len(), position + records.len() as u64);
            let mut one =
                record("T", nth as u32 % 2, body, &format!("TAGS\u{1}TagB\u{2}KEYS\u{1}k{nth:03}\u{2}"));
            set_offsets_and_store_time(&mut one, nth as u64 / 2, at, 1_000 * nth as i64);
            records.extend_from_slice(&one);
            self.sent.push((at, one.freeze()));
        }
        records
    }

    /// What each way to read gives for the nth message.
    fn reads(&self, nth: usize) -> Vec<Result<Option<Bytes>, StoreError>> {
        let (store, queue_id, offset) = (&self.store, nth as u32 % 2, nth as u64 / 2);
        let one = ReadRequest { count_max: 1, ..request("T", queue_id, offset) };
        let (tags, properties): (_, Arc<dyn PropertiesFilter>) = (is_tag_b, Arc::new(HasTagB));
        let pull = |request| store.read(&request).map(|mut found| found.slices.pop());
        let key = format!("k{nth:03}");
        let query = KeyQuery { topic: "T", key: &key, count_max: 1, begin: 0, end: i64::MAX };
        vec![
            pull(one),
            pull(ReadRequest { tags: Some(&tags), ..one }),
            pull(ReadRequest { properties: Some(&properties), ..one }),
            store.message_in_queue("T", queue_id, offset),
            store.message_at(self.sent[nth].0),
            store.query(&query).map(|mut found| found.messages.pop()),
        ]
    }

    fn serves(&self, nth: usize) -> bool {
        self.reads(nth).into_iter().all(|read| read.unwrap().as_ref() == Some(&self.sent[nth].1))
    }

    fn is_repair_pending(&self, nth: usize) -> bool {
        let waits = self.reads(nth).iter().all(|read| matches!(read, Err(StoreError::RepairPending { .. })));
        waits && self.segments.take_repair_request().is_some()
    }
}

fn is_tag_b(code: i64) -> bool {
    code == tags_code("TagB")
}

#[derive(Debug)]
struct HasTagB;

impl PropertiesFilter for HasTagB {
    fn matches(&self, properties: &[u8]) -> bool {
        properties.starts_with(b"TAGS\x01TagB")
    }

    fn name(&self) -> Option<&str> {
        Some("TagB")
    }
}

fn flip(disk: &MemDisk, path: &str, at: u64, bits: u8) {
    let (file, mut byte) = (disk.open(path.as_ref(), OpenMode::Write).unwrap(), [0]);
    file.read_at(at, &mut byte).unwrap();
    file.write_at(at, &[byte[0] ^ bits]).unwrap();
}

/// The bodies that a consumer gets from queue 0 of T, rebuilding corrupt queues as needed.
fn consume(store: &MessageStore, tags: Option<&dyn Fn(i64) -> bool>) -> Vec<Vec<u8>> {
    let (mut offset, mut bodies) = (store.min_offset("T", 0), Vec::new());
    while offset < store.max_offset("T", 0) {
        let read = || store.read(&ReadRequest { tags, ..request("T", 0, offset) });
        let found = read().or_else(|_| store.rebuild_queues().and_then(|()| read())).unwrap();
        let messages = found.slices.iter().flat_map(|slice| MessageView::iter(slice));
        bodies.extend(messages.map(|message| message.unwrap().body.to_vec()));
        offset = found.next_begin_offset;
    }
    bodies
}

#[tokio::test(start_paused = true)]
async fn a_replica_waits_for_the_repair_of_any_byte_of_a_record() {
    // An entry that is read whole each time, and one whose records are checked one by one.
    for count in [4, 100] {
        let mut replica = TestReplica::new();
        replica.add_classic(2);
        replica.add_entry(count, b"body");
        assert!(replica.serves(3));
        let (position, len) = (replica.sent[3].0, replica.sent[3].1.len() as u64);
        for at in position..position + len {
            flip(&replica.disk, LOG, at, 1 << (at % 8));
            assert!(replica.is_repair_pending(3), "byte {} of {count} records", at - position);
            flip(&replica.disk, LOG, at, 1 << (at % 8));
        }
        assert!((0..count + 2).all(|nth| replica.serves(nth)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_corrupt_time_that_misleads_a_search_is_detected() {
    // The search begins with the message at offset 8. The other two messages are the ends of the queue.
    for (corrupt_offset, time, lower, upper) in
        [(8_usize, 28_000, 14, 14), (0, 1_000, 1, 0), (15, 40_000, 16, 15)]
    {
        let mut replica = TestReplica::new();
        (0..16).for_each(|_| replica.add_entry(2, b"body"));
        let search = |boundary| replica.store.offset_by_time("T", 0, time, boundary);
        assert_eq!(search(TimeBoundary::Lower).unwrap(), lower);
        assert_eq!(search(TimeBoundary::Upper).unwrap(), upper);
        // The message now seems to be stored after all others.
        flip(&replica.disk, LOG, replica.sent[2 * corrupt_offset].0 + 58, 1);
        for boundary in [TimeBoundary::Lower, TimeBoundary::Upper] {
            assert!(
                matches!(search(boundary), Err(StoreError::RepairPending { .. })),
                "offset {corrupt_offset}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_corrupt_header_does_not_make_an_entry_look_like_classic_records() {
    for first in [0, 2] {
        let mut replica = TestReplica::new();
        replica.add_entry(2, b"body");
        replica.add_entry(2, b"body");
        let header = replica.sent[first].0 - ENTRY_HEADER_BYTES as u64;
        for at in header..replica.sent[first].0 {
            flip(&replica.disk, LOG, at, 2);
            assert!(replica.is_repair_pending(first + 1), "byte {at}");
            flip(&replica.disk, LOG, at, 2);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_header_in_a_body_and_a_position_between_records_are_no_corruption() {
    let mut replica = TestReplica::new();
    replica.add_entry(2, &entry_header(ENTRY_HEADER_BYTES as u64 + 88, &[0; 200]));
    assert!(replica.serves(0) && replica.serves(1));
    for position in (0..replica.store.applied()).filter(|at| replica.sent.iter().all(|sent| sent.0 != *at)) {
        assert_eq!(replica.store.message_at(position).unwrap(), None, "{position}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_is_trusted_only_for_a_moment_and_never_for_a_copy() {
    let mut replica = TestReplica::new();
    replica.add_entry(2, b"body");
    assert!(replica.serves(0));
    replica.add_entry(2, b"body");
    flip(&replica.disk, LOG, replica.sent[2].0 + 88, 1);
    let is_read: Vec<bool> = replica.reads(2).iter().map(Result::is_ok).collect();
    assert_eq!(is_read, [true, true, true, false, false, false]);
    tokio::time::advance(Duration::from_millis(250)).await;
    assert!(replica.is_repair_pending(2));
}

#[tokio::test(start_paused = true)]
async fn nothing_is_built_on_a_corrupt_entry() {
    let mut replica = TestReplica::new();
    (0..3).for_each(|_| replica.add_entry(2, b"body"));
    let (store, end) = (&replica.store, replica.store.applied());
    store.write_out_queues().unwrap();
    // The queue id of the third message.
    let flip_it = || flip(&replica.disk, LOG, replica.sent[2].0 + 15, 1);
    flip_it();
    let waits = |done: Result<(), StoreError>| matches!(done, Err(StoreError::RepairPending { .. }));
    assert!(waits(store.check_segment(0..end)));
    assert!(waits(store.messages_since(0, &mut |_| {})));
    let mut last = 0;
    let mut track_last =
        |record: &[u8]| last = protocol::message::MessageView::parse(record).unwrap().physical_offset;
    store.intact_messages_since(0, &mut track_last).unwrap();
    assert_eq!(last, replica.sent[5].0, "only a search for retries goes on after it");
    // The corrupt message is the result of the first search, and precedes that of the second.
    for time in [2_000, 3_000] {
        assert!(waits(store.offset_by_time("T", 0, time, TimeBoundary::Lower).map(drop)));
    }
    store.reset_queues(0, store::QueueEndsPolicy::Discard).unwrap();
    assert!(waits(store.apply_log(0, end, &|_| None)));
    flip_it();
    store.apply_log(0, end, &|_| None).unwrap();
    assert!((0..6).all(|nth| replica.serves(nth)));
}

#[tokio::test(start_paused = true)]
async fn the_last_copy_of_an_entry_is_served_around_its_corrupt_record() {
    let mut replica = TestReplica::new();
    replica.add_entry(6, b"body");
    replica.segments.set_repairable(None);
    flip(&replica.disk, LOG, replica.sent[2].0 + 88, 1);
    assert_eq!(consume(&replica.store, None), [b"body"; 2]);
    assert_eq!(store::find_corruption(&replica.segments, 0..replica.store.applied()).unwrap()[0], 0);
}

/// A classic store with twelve messages of 128 bytes in queue 0, so that one bit of a position leads to another message.
fn classic() -> (StoreFixture, Vec<Vec<u8>>) {
    let mut fixture = StoreFixture::new(FlushDiskType::Sync);
    let bodies: Vec<Vec<u8>> = (0..12).map(|n| format!("{n:026}").into_bytes()).collect();
    for (n, body) in bodies.iter().enumerate() {
        for queue_id in 0..=u32::from(n % 3 == 0) {
            let record = record("T", queue_id, body, "TAGS\u{1}TagB\u{2}");
            assert_eq!(record.len(), 128);
            fixture.put("T", queue_id, record).recv().unwrap().unwrap();
        }
    }
    fixture.store().write_out_queues().unwrap();
    fixture.restart();
    (fixture, bodies)
}

#[test]
fn no_bit_of_a_unit_hides_a_message_or_shows_another_one() {
    let (fixture, bodies) = classic();
    for tags in [None, Some(&is_tag_b as &dyn Fn(i64) -> bool)] {
        for (offset, bit) in [0, 5, 11].into_iter().flat_map(|offset| (0..160).map(move |bit| (offset, bit)))
        {
            flip(
                &fixture.disk,
                "/store/consumequeue/T/0/00000000000000000000",
                offset * 20 + bit / 8,
                1 << (bit % 8),
            );
            assert!(consume(fixture.store(), tags) == bodies, "bit {bit} of unit {offset}");
        }
    }
}

fn queue_file(fixture: &StoreFixture) -> Arc<dyn disk::DiskFile> {
    fixture.disk.open("/store/consumequeue/T/0/00000000000000000000".as_ref(), OpenMode::Write).unwrap()
}

#[test]
fn misplaced_or_truncated_units_neither_hide_messages_nor_return_others() {
    let (fixture, bodies) = classic();
    let mut later = [0; 3 * 20];
    queue_file(&fixture).read_at(6 * 20, &mut later).unwrap();
    queue_file(&fixture).write_at(0, &later).unwrap();
    assert!(consume(fixture.store(), None) == bodies);
    queue_file(&fixture).set_len(5 * 20).unwrap();
    assert!(consume(fixture.store(), None) == bodies);
}

#[test]
fn a_queue_whose_tags_codes_are_addresses_of_rocketmqs_extension_is_served_without_a_rebuild() {
    let (fixture, bodies) = classic();
    for offset in 0..12 {
        queue_file(&fixture)
            .write_at(offset * 20 + 12, &(i64::MIN + 32 * offset as i64).to_be_bytes())
            .unwrap();
    }
    for (tags, count) in
        [(&is_tag_b as &dyn Fn(i64) -> bool, bodies.len()), (&|code| code == tags_code("TagC"), 0)]
    {
        let found = fixture.store().read(&ReadRequest { tags: Some(tags), ..request("T", 0, 0) }).unwrap();
        assert_eq!((found.count, found.next_begin_offset), (count, 12));
    }
}

#[test]
fn a_corrupt_unit_does_not_hide_another_message_from_a_search_by_position() {
    // The search starts at unit 6, because the message's stored offset is out of range.
    for (byte, bits, offset) in [(3, 1, 9), (6, 4, 3)] {
        let (fixture, _) = classic();
        let queue = fixture.store().queue("T", 0).unwrap();
        let position = queue.unit(offset).unwrap().unwrap().physical_offset;
        fixture.flip_log(position + 21, 1);
        flip(&fixture.disk, "/store/consumequeue/T/0/00000000000000000000", 6 * 20 + byte, bits);
        let search = || fixture.store().logical_offset_of(&fixture.store().queue("T", 0).unwrap(), position);
        let logical = search().or_else(|_| fixture.store().rebuild_queues().and_then(|()| search()));
        assert_eq!(logical.unwrap(), Some(offset));
    }
}

#[test]
fn no_bit_of_a_position_makes_the_oldest_message_look_expired() {
    for bit in 0..16 {
        let mut fixture = StoreFixture::new(FlushDiskType::Sync);
        fixture.send("T", 0, b"expired");
        (0..12).for_each(|_| drop(fixture.send("Other", 0, &[1; 1000])));
        (0..3).for_each(|_| drop(fixture.send("T", 0, b"kept")));
        fixture.store().write_out_queues().unwrap();
        fixture.store().checkpoint().unwrap();
        fixture.clock.0.fetch_add(73 * HOUR, Ordering::Relaxed);
        assert!(fixture.store().clean(true).unwrap() > 0);
        assert_eq!(consume(fixture.store(), None), [b"kept"; 3]);
        flip(&fixture.disk, "/store/consumequeue/T/0/00000000000000000000", 20 + 7 - bit / 8, 1 << (bit % 8));
        fixture.restart();
        assert_eq!(consume(fixture.store(), None), [b"kept"; 3], "bit {bit}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_bit_of_a_replicas_unit_hides_a_message_or_requests_a_repair() {
    let mut replica = TestReplica::new();
    (0..3).for_each(|_| replica.add_entry(2, b"body"));
    replica.store.write_out_queues().unwrap();
    for bit in 0..160 {
        flip(&replica.disk, "/raft/consumequeue/T/0/00000000000000000000", 20 + bit / 8, 1 << (bit % 8));
        assert_eq!(consume(&replica.store, Some(&is_tag_b)), [b"body"; 3], "bit {bit}");
        assert!(replica.serves(2) && replica.segments.take_repair_request().is_none(), "bit {bit}");
    }
}

#[test]
fn a_classic_store_neither_serves_nor_copies_a_detectably_corrupt_record() {
    // The size, the checksum, the queue id, the body, the topic, the name TAGS, and the tag.
    for byte in [3, 9, 15, 100, 115, 119, 124] {
        let (fixture, mut bodies) = classic();
        let position = fixture.store().queue("T", 0).unwrap().unit(5).unwrap().unwrap().physical_offset;
        fixture.flip_log(position + byte, 4);
        bodies.remove(5);
        assert!(consume(fixture.store(), None) == bodies, "byte {byte}");
        assert_eq!(fixture.store().message_in_queue("T", 0, 5).unwrap(), None, "byte {byte}");
        // Without its queue, nothing says that a record names another one.
        assert!(
            [15, 115].contains(&byte) || fixture.store().message_at(position).unwrap().is_none(),
            "byte {byte}"
        );
    }
}
