//! Tests of failed syncs and unreadable sectors.

use std::ops::Range;
use std::sync::Arc;

use disk::Segments;
use protocol::message::MessageView;
use store::{FlushDiskType, GetStatus, KeyQuery, MessageStore, PropertiesFilter, ReadRequest};

use crate::fixture::{RESPONSE_TIMEOUT, StoreFixture, record, request};

#[test]
fn what_consumers_saw_after_a_failed_sync_outlives_the_next_power_cut() {
    for flush in [FlushDiskType::Sync, FlushDiskType::Async] {
        for failures in 1..=2 {
            let mut fixture = StoreFixture::new(flush);
            fixture.send("T", 0, b"kept");
            fixture.store().checkpoint().unwrap();
            for _ in 0..failures {
                fixture.disk.fail_sync(1);
                let response = fixture.put("T", 0, record("T", 0, b"seen", ""));
                let _ = response.recv_timeout(RESPONSE_TIMEOUT).unwrap();
                // In ASYNC_FLUSH the checkpoint is the first step that needs a sync.
                let _ = fixture.store().checkpoint();
                fixture.kill();
            }
            let seen = fixture.drain("T", 0);
            assert_eq!(seen.len(), 1 + failures);
            fixture.power_cut(7);
            assert_eq!(fixture.drain("T", 0), seen, "{flush:?}");
        }
    }
}

#[test]
fn a_start_does_not_write_again_what_was_synced() {
    // Counts the disk writes of a startup with this many segments after the checkpoint.
    let changes = |segments: u64| {
        let mut fixture = StoreFixture::new(FlushDiskType::Sync);
        fixture.store().checkpoint().unwrap();
        for _ in 0..segments {
            fixture.send("T", 0, &[7; 3_000]);
        }
        fixture.store = None;
        let before = fixture.disk.changes() - fixture.disk.syncs();
        fixture.open();
        assert_eq!(fixture.drain("T", 0).len() as u64, segments);
        fixture.disk.changes() - fixture.disk.syncs() - before
    };
    assert_eq!(changes(10), changes(2));
}

/// A filter that passes every message, and has to read each.
#[derive(Debug)]
struct MatchAll;

impl PropertiesFilter for MatchAll {
    fn matches(&self, _: &[u8]) -> bool {
        true
    }

    fn name(&self) -> Option<&str> {
        Some("all")
    }
}

/// Loses a part of the log.
fn lose(fixture: &StoreFixture, root: &str, range: Range<u64>) {
    let segment = fixture.config.segment_bytes;
    let start = range.start / segment * segment;
    let path = format!("{root}/{start:020}");
    fixture.disk.make_unreadable(path.as_ref(), range.start - start..range.end - start);
}

/// The offsets that a consumer reads until the end or the first error, and whether it reached the end.
fn consume(store: &MessageStore, filter: Option<&Arc<dyn PropertiesFilter>>) -> (Vec<u64>, bool) {
    let (mut at, mut found) = (0, Vec::new());
    while at < store.max_offset("T", 0) {
        let read_request = ReadRequest { properties: filter, ..request("T", 0, at) };
        let Ok(result) = store.read(&read_request) else { return (found, false) };
        assert!(result.next_begin_offset > at, "{:?}", result.status);
        assert!(result.count > 0 || result.status != GetStatus::Found);
        let views = result.slices.iter().flat_map(|slice| MessageView::iter(slice));
        found.extend(views.map(|view| view.unwrap().queue_offset));
        at = result.next_begin_offset;
    }
    (found, true)
}

#[test]
fn an_unreadable_message_is_skipped_and_all_others_are_served() {
    let mut fixture = StoreFixture::new(FlushDiskType::Sync);
    let sent: Vec<u64> = (0..60).map(|_| fixture.send("T", 0, &[1; 50]).physical_offsets[0]).collect();
    // A body, and two whole messages.
    lose(&fixture, "/store/commitlog", sent[7] + 90..sent[7] + 91);
    lose(&fixture, "/store/commitlog", sent[30]..sent[31] + 20);
    let good: Vec<u64> = (0..60).filter(|offset| ![7, 30, 31].contains(offset)).collect();
    let all: Arc<dyn PropertiesFilter> = Arc::new(MatchAll);
    for _ in 0..2 {
        assert_eq!(consume(fixture.store(), None), (good.clone(), true));
        assert_eq!(consume(fixture.store(), Some(&all)), (good.clone(), true));
        let query = KeyQuery { topic: "T", key: "none", count_max: 9, begin: 0, end: i64::MAX };
        fixture.store().query(&query).unwrap();
        fixture.restart();
    }
    assert_eq!(fixture.send("T", 0, b"goes on").queue_offset, 60);
}

#[test]
fn a_start_trusts_its_checkpoint_where_the_disk_cannot_read_the_last_message() {
    for is_killed in [false, true] {
        let mut fixture = StoreFixture::new(FlushDiskType::Sync);
        let sent: Vec<u64> = (0..30).map(|_| fixture.send("T", 0, &[1; 50]).physical_offsets[0]).collect();
        fixture.store().checkpoint().unwrap();
        lose(&fixture, "/store/commitlog", sent[29]..sent[29] + 60);
        if is_killed {
            fixture.kill()
        } else {
            fixture.restart()
        }
        assert_eq!(fixture.send("T", 0, b"goes on").queue_offset, 30);
        let good: Vec<u64> = (0..29).chain([30]).collect();
        assert_eq!(consume(fixture.store(), None), (good, true));
    }
}

#[test]
fn a_raft_replica_skips_nothing_that_another_one_has() {
    let fixture = StoreFixture::new(FlushDiskType::Sync);
    let segments =
        Segments::open(Arc::new(fixture.disk.clone()), "/raft/log".into(), fixture.config.segment_bytes);
    let segments = Arc::new(segments.unwrap());
    let mut config = fixture.config.clone();
    config.root = "/raft".into();
    let store = MessageStore::open_with_external_log(
        segments.clone(),
        config,
        Arc::new(fixture.disk.clone()),
        fixture.hooks(),
    );
    let (store, mut position) = (store.unwrap(), 0);
    for offset in 0..10 {
        let mut message = record("T", 0, b"body", "");
        protocol::message::set_offsets_and_store_time(&mut message, offset, position, 0);
        segments.write_at(position, &[std::io::IoSlice::new(&message)]).unwrap();
        store.apply(position, &message).unwrap();
        position += message.len() as u64;
    }
    let all: Arc<dyn PropertiesFilter> = Arc::new(MatchAll);
    let len = position / 10;
    lose(&fixture, "/raft/log", 4 * len..4 * len + 1);
    for filter in [None, Some(&all)] {
        assert_eq!(consume(&store, filter), ((0..4).collect(), false));
    }
    assert!(segments.unreadable_position().is_some(), "a repair finds the place");
}
