//! What retention deletes, and what stays.

use std::assert_matches;
use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::time::Duration;

use disk::Disk;
use protocol::message::MessageView;
use store::{FlushDiskType, GetStatus, KeyQuery, ReadRequest, ReadResult, StoreError};

use crate::fixture::{HOUR, RESPONSE_TIMEOUT, StoreFixture, exists, record, request};

fn filled() -> StoreFixture {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    for n in 0..300 {
        let records = record("T", n % 2, &[1; 50], &format!("KEYS\u{1}k{n}\u{2}"));
        fixture.put("T", n % 2, records).recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap();
    }
    fixture.store().checkpoint().unwrap();
    fixture
}

/// Sets the clock so far ahead that all files have expired.
fn expire(fixture: &StoreFixture) {
    fixture.clock.0.fetch_add(73 * HOUR, Ordering::Relaxed);
}

#[test]
fn expired_segments_are_deleted_and_queues_and_index_follow() {
    let mut fixture = filled();
    let last = fixture.store().max_offset("T", 0);
    assert_eq!(fixture.store().clean(true).unwrap(), 0, "nothing has expired");
    expire(&fixture);
    assert_eq!(fixture.store().clean(false).unwrap(), 0, "it is not the hour");
    let deleted = fixture.store().clean(true).unwrap();
    assert!(deleted >= 5, "{deleted}");
    let start = fixture.store().commit_log_min();
    assert_eq!(start, deleted as u64 * 4096);
    for queue_id in 0..2 {
        let min = fixture.store().min_offset("T", queue_id);
        let queue = fixture.store().queue("T", queue_id).unwrap();
        assert!(queue.unit(min).unwrap().unwrap().physical_offset >= start);
        let before = queue.unit(min - 1).unwrap();
        assert!(before.is_none_or(|unit| unit.physical_offset < start));
        let result = fixture.read("T", queue_id, 0);
        assert_eq!((result.status, result.next_begin_offset), (GetStatus::OffsetTooSmall, min));
        assert!(!fixture.drain("T", queue_id).is_empty());
    }
    assert!(!exists(&fixture.disk, "/store/consumequeue/T/0/00000000000000000000"));
    let query =
        |key| fixture.store().query(&KeyQuery { topic: "T", key, count_max: 9, begin: 0, end: i64::MAX });
    assert!(query("k0").unwrap().messages.is_empty());
    assert_eq!(query("k299").unwrap().messages.len(), 1);
    let before = (fixture.store().min_offset("T", 0), fixture.drain("T", 0));
    fixture.restart();
    assert_eq!(before, (fixture.store().min_offset("T", 0), fixture.drain("T", 0)));
    fixture.kill();
    assert_eq!(before, (fixture.store().min_offset("T", 0), fixture.drain("T", 0)));
    assert_eq!(fixture.send("T", 0, b"next").queue_offset, last);
}

#[test]
fn a_walk_through_the_log_continues_after_what_is_deleted_meanwhile() {
    let fixture = filled();
    expire(&fixture);
    let (mut seen, mut retained) = (Vec::new(), Vec::new());
    let mut found = |record: &[u8]| {
        if seen.is_empty() {
            assert!(fixture.store().clean(true).unwrap() >= 5);
        }
        seen.push(record.to_vec());
    };
    fixture.store().messages_since(0, &mut found).unwrap();
    fixture.store().messages_since(0, &mut |record| retained.push(record.to_vec())).unwrap();
    assert!(
        !retained.is_empty() && seen.ends_with(&retained),
        "{} seen, {} kept",
        seen.len(),
        retained.len()
    );
}

#[test]
fn a_queue_whose_messages_are_all_deleted_resumes_at_its_end() {
    let mut fixture = StoreFixture::new(FlushDiskType::Async);
    for _ in 0..47 {
        fixture.send("Old", 0, b"gone");
    }
    for _ in 0..100 {
        fixture.send("New", 0, &[1; 60]);
    }
    fixture.store().checkpoint().unwrap();
    expire(&fixture);
    fixture.store().clean(true).unwrap();
    for round in 0..3 {
        assert_eq!(
            (fixture.store().min_offset("Old", 0), fixture.store().max_offset("Old", 0)),
            (47, 47),
            "round {round}"
        );
        assert_eq!(fixture.read("Old", 0, 47).status, GetStatus::OffsetOverflowOne);
        assert_eq!(fixture.read("Old", 0, 3).next_begin_offset, 47);
        if round == 0 { fixture.restart() } else { fixture.kill() }
    }
    assert_eq!(fixture.send("Old", 0, b"next").queue_offset, 47);
}

#[test]
fn a_recreated_topic_is_rebuilt_from_a_log_whose_start_is_deleted() {
    let mut fixture = StoreFixture::new(FlushDiskType::Async);
    for _ in 0..100 {
        fixture.send("T", 0, b"old");
        fixture.send("Filler", 0, &[1; 300]);
    }
    fixture.store().checkpoint().unwrap();
    expire(&fixture);
    fixture.store().clean(true).unwrap();
    let (min, max) = (fixture.store().min_offset("T", 0), fixture.store().max_offset("T", 0));
    assert!(0 < min && min < max, "the log holds some of the old messages, {min}..{max}");
    fixture.store().delete_topic("T").unwrap();
    assert_eq!(fixture.send("T", 0, b"new").queue_offset, 0);
    fixture.store().close().unwrap();
    fixture.store = None;
    fixture.disk.remove_dir_all("/store/consumequeue".as_ref()).unwrap();
    fixture.open();
    assert_eq!(fixture.drain("T", 0), [(0, b"new".to_vec())]);
}

#[test]
fn returned_slices_stay_readable_after_their_segment_is_deleted() {
    let fixture = filled();
    let held = fixture.read("T", 0, 0);
    let copy: Vec<Vec<u8>> = held.slices.iter().map(|slice| slice.to_vec()).collect();
    expire(&fixture);
    assert!(fixture.store().clean(true).unwrap() > 0);
    assert_eq!(copy, held.slices.iter().map(|slice| slice.to_vec()).collect::<Vec<_>>());
}

/// The queue's last message before a position of the log.
fn last_before(fixture: &StoreFixture, queue_id: u32, position: u64) -> u64 {
    let queue = fixture.store().queue("T", queue_id).unwrap();
    let lies_before = |at: &u64| queue.unit(*at).unwrap().unwrap().physical_offset < position;
    (0..queue.max_offset()).rfind(lies_before).unwrap()
}

/// Reads while retention removes what was looked at first.
fn read_while_cleaned(fixture: &StoreFixture, offset: u64) -> ReadResult {
    let calls = Cell::new(0);
    let clean_at_second = |_| {
        calls.set(calls.get() + 1);
        if calls.get() == 2 {
            assert!(fixture.store().clean(true).unwrap() > 0);
        }
        true
    };
    let request = ReadRequest { tags: Some(&clean_at_second), ..request("T", 0, offset) };
    fixture.store().read(&request).unwrap()
}

#[test]
fn a_read_that_meets_retention_counts_what_it_hands_out() {
    let twin = filled();
    expire(&twin);
    twin.store().clean(true).unwrap();
    let start = twin.store().commit_log_min();
    let fixture = filled();
    expire(&fixture);
    let last_deleted = last_before(&fixture, 0, start);
    let result = read_while_cleaned(&fixture, last_deleted);
    assert_eq!(fixture.store().commit_log_min(), start);
    assert_eq!(result.status, GetStatus::Found);
    assert_eq!(result.bytes, result.slices.iter().map(|slice| slice.len()).sum::<usize>());
    let messages = result.slices.iter().flat_map(|slice| MessageView::iter(slice));
    let offsets: Vec<u64> = messages.map(|message| message.unwrap().queue_offset).collect();
    // The first message was read before its segment was removed.
    assert_eq!(offsets, (last_deleted..result.next_begin_offset).collect::<Vec<_>>());
    assert_eq!(result.count, offsets.len());
}

#[test]
fn a_nearly_full_disk_deletes_what_has_not_expired() {
    let fixture = filled();
    let used: u64 = [
        "/store/commitlog",
        "/store/consumequeue/T/0",
        "/store/consumequeue/T/1",
        "/store/keyindex",
        "/store",
    ]
    .iter()
    .flat_map(|path| fixture.disk.list(path.as_ref()).unwrap())
    .map(|entry| entry.bytes)
    .sum();
    fixture.disk.set_capacity(Some(used * 100 / 87));
    assert!(fixture.store().clean(false).unwrap() > 0);
    assert!(!fixture.store().is_disk_full());
    assert_eq!(fixture.send("T", 0, b"goes on").queue_offset, 150);
}

#[test]
fn a_disk_that_has_just_filled_loses_only_expired_segments_also_at_an_operators_request() {
    let mut fixture = filled();
    fixture.config.clean_interval = Duration::from_secs(3_600);
    fixture.restart();
    fixture.disk.set_capacity(Some(fixture.disk.space("/store".as_ref()).unwrap().used * 100 / 87));
    assert_eq!([false, true, false].map(|is_manual| fixture.store().clean(is_manual).unwrap()), [0; 3]);
    expire(&fixture);
    assert!(fixture.store().clean(false).unwrap() > 0);
}

#[test]
fn a_full_disk_has_space_again_after_one_check() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    for _ in 0..300 {
        fixture.send("T", 0, &[1; 500]);
    }
    let space = fixture.disk.space("/store".as_ref()).unwrap();
    let used = space.total - space.available;
    fixture.disk.set_capacity(Some(used * 100 / 92));
    assert!(fixture.store().clean(false).unwrap() > 0, "the checkpoint that it needs is made first");
    assert!(!fixture.store().is_disk_full(), "what was deleted counts at once");
    assert_eq!(fixture.send("T", 0, b"goes on").queue_offset, 300);
}

#[test]
fn what_no_checkpoint_covers_is_not_deleted() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    for _ in 0..200 {
        fixture.send("T", 0, &[1; 50]);
    }
    expire(&fixture);
    assert_eq!(fixture.store().clean(true).unwrap(), 0);
    fixture.store().checkpoint().unwrap();
    assert!(fixture.store().clean(true).unwrap() > 0);
}

#[test]
fn a_store_opens_on_a_full_disk_serves_what_it_has_and_is_cleaned() {
    for is_clean in [true, false] {
        let mut fixture = filled();
        let all = fixture.drain("T", 0);
        fixture.send("T", 0, b"not covered by the checkpoint");
        if is_clean {
            fixture.store().close().unwrap();
        }
        fixture.store = None;
        fixture.disk.set_capacity(Some(1));
        fixture.open();
        assert!(fixture.drain("T", 0).starts_with(&all));
        assert!(fixture.store().clean(false).unwrap() > 0, "the oldest go");
        let refused = fixture.try_put("T", 0, record("T", 0, b"no room", ""), true);
        assert_matches!(refused, Err(StoreError::DiskFull { .. }));
        fixture.disk.set_capacity(None);
        fixture.store().clean(false).unwrap();
        let next = fixture.send("T", 0, b"goes on").queue_offset;
        assert_eq!(next, all.len() as u64 + 1);
        fixture.store().checkpoint().unwrap();
        fixture.kill();
        assert_eq!(fixture.drain("T", 0).last().map(|(offset, _)| *offset), Some(next));
    }
}
