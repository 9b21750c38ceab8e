//! Tests that corrupt queues are rebuilt online, and that holes hide no message.

use std::assert_matches;
use std::sync::atomic::Ordering;

use disk::{Disk, OpenMode};
use store::{ConsumeQueueUnit, FlushDiskType, GetStatus, StoreError};

use crate::fixture::{FULL, HOUR, StoreFixture, record, request};

const FILE: &str = "/store/consumequeue/T/0/00000000000000000400";

fn filled() -> StoreFixture {
    let fixture = StoreFixture::new(FlushDiskType::Sync);
    for n in 0..100 {
        fixture.send("T", 0, format!("{n}").as_bytes());
        fixture.send("U", 0, b"another queue");
    }
    fixture.store().checkpoint().unwrap();
    fixture
}

fn numbers(range: std::ops::Range<u32>) -> Vec<Vec<u8>> {
    range.map(|n| n.to_string().into_bytes()).collect()
}

#[test]
fn a_queue_that_is_found_corrupt_is_rebuilt_without_a_restart() {
    let flip = |unit: ConsumeQueueUnit, bit: u64| ConsumeQueueUnit {
        physical_offset: unit.physical_offset ^ bit,
        ..unit
    };
    for what in ["missing", "blank", "another place", "a place beyond the log", "another size"] {
        let mut fixture = filled();
        fixture.store().close().unwrap();
        fixture.open();
        // The files are checked, and nothing is wrong.
        assert_eq!(fixture.read("T", 0, 0).count, 32);
        let unit = fixture.store().queue("T", 0).unwrap().unit(25).unwrap().unwrap();
        let changed = match what {
            "blank" => ConsumeQueueUnit::UNWRITTEN,
            "another place" => flip(unit, 8),
            "a place beyond the log" => flip(unit, 1 << 40),
            _ => ConsumeQueueUnit { bytes: unit.bytes ^ 4, ..unit },
        };
        if what == "missing" {
            fixture.kill();
            fixture.disk.remove(FILE.as_ref()).unwrap();
        } else {
            let file = fixture.disk.open(FILE.as_ref(), OpenMode::Write).unwrap();
            file.write_at(5 * 20, &changed.encode()).unwrap();
        }
        let mut offset = 0;
        let corrupt = loop {
            match fixture.store().read(&request("T", 0, offset)) {
                Ok(found) if found.next_begin_offset < 100 => offset = found.next_begin_offset,
                Ok(_) => break None,
                Err(error) => break Some(error),
            }
        };
        assert_matches!(corrupt, Some(StoreError::QueueCorrupt { .. }), "{what}: {corrupt:?}");
        assert_eq!(fixture.send("T", 0, b"100").queue_offset, 100);
        fixture.store().write_out_queues().unwrap();
        fixture.store().checkpoint().unwrap();
        fixture.store().rebuild_queues().unwrap();
        assert!(fixture.read_bodies("T", 0) == numbers(0..101), "{what}");
        assert_eq!(fixture.send("T", 0, b"101").queue_offset, 101);
        fixture.store().checkpoint().unwrap();
        fixture.power_cut(1);
        assert!(fixture.read_bodies("T", 0) == numbers(0..102), "{what}");
        assert_eq!(fixture.disk.list("/store/consumequeue/T".as_ref()).unwrap().len(), 1, "{what}");
    }
}

#[test]
fn no_flipped_bit_of_a_position_hides_the_logical_offset_of_a_message() {
    let mut fixture = filled();
    fixture.restart();
    let offset_of =
        |position| fixture.store().logical_offset_of(&fixture.store().queue("T", 0).unwrap(), position);
    for bit in 0..16 {
        assert_eq!(fixture.read("T", 0, 0).count, 32);
        let unit = fixture.store().queue("T", 0).unwrap().unit(25).unwrap().unwrap();
        let position = unit.physical_offset;
        let changed = ConsumeQueueUnit { physical_offset: position ^ 1 << bit, ..unit };
        fixture
            .disk
            .open(FILE.as_ref(), OpenMode::Write)
            .unwrap()
            .write_at(5 * 20, &changed.encode())
            .unwrap();
        let logical = offset_of(position);
        assert_matches!(logical, Err(StoreError::QueueCorrupt { .. }), "bit {bit}: {logical:?}");
        fixture.store().rebuild_queues().unwrap();
        assert_eq!(offset_of(position).unwrap(), Some(25), "bit {bit}");
        assert_eq!(offset_of(position ^ 1).unwrap(), None, "no message begins there");
    }
}

#[test]
fn the_logical_offset_of_a_message_is_found_without_a_search_of_its_queue() {
    let mut fixture = filled();
    fixture.restart();
    let queue = fixture.store().queue("T", 0).unwrap();
    let position = queue.unit(5).unwrap().unwrap().physical_offset;
    // A search would pass unit 25.
    fixture.disk.make_unreadable(FILE.as_ref(), 0..400);
    assert_eq!(fixture.store().logical_offset_of(&queue, position).unwrap(), Some(5));
}

#[test]
fn a_message_of_a_deleted_topic_is_no_sign_of_corruption_in_the_recreated_topic() {
    let fixture = StoreFixture::new(FlushDiskType::Sync);
    let body = vec![0; 512 - record("T", 0, b"", "").len()];
    fixture.send("T", 0, &body);
    fixture.store().delete_topic("T").unwrap();
    fixture.send("T", 0, b"new");
    let queue = fixture.store().queue("T", 0).unwrap();
    assert_eq!(
        [0, 512].map(|position| fixture.store().logical_offset_of(&queue, position).unwrap()),
        [None, Some(0)]
    );
}

#[test]
fn a_rebuild_that_meets_a_full_disk_or_a_kill_is_done_later() {
    for step in 0..25 {
        let mut fixture = filled();
        fixture.store().close().unwrap();
        fixture.store = None;
        fixture.disk.remove(FILE.as_ref()).unwrap();
        fixture.disk.power_off_after(step);
        drop(fixture.try_open());
        fixture.power_cut(step);
        assert!(fixture.read_bodies("T", 0) == numbers(0..100), "step {step}");
        assert_eq!(fixture.send("T", 0, b"100").queue_offset, 100);
    }
    let mut fixture = filled();
    fixture.restart();
    fixture.disk.remove(FILE.as_ref()).unwrap();
    assert!(fixture.store().read(&request("T", 0, 25)).is_err());
    fixture.disk.fail_write(1, FULL);
    assert!(fixture.store().rebuild_queues().is_err_and(|error| error.is_full()));
    assert!(fixture.read_bodies("T", 0) == numbers(0..100));
}

/// A store that lost the end of its log: 100 messages are left of 400, the queue has a gap, and 50 more follow.
fn with_gap() -> StoreFixture {
    let mut fixture = StoreFixture::new(FlushDiskType::Sync);
    (0..100).for_each(|n| _ = fixture.send("T", 0, n.to_string().as_bytes()));
    fixture.store().close().unwrap();
    let log = fixture.log(fixture.store().commit_log_max() / 4096 * 4096 + 4096);
    fixture.open();
    (100..400).for_each(|n| _ = fixture.send("T", 0, n.to_string().as_bytes()));
    fixture.store().close().unwrap();
    fixture.store = None;
    fixture.disk.remove_dir_all("/store/commitlog".as_ref()).unwrap();
    fixture.disk.create_dir_all("/store/commitlog".as_ref()).unwrap();
    for (nth, file) in log.chunks(4096).enumerate() {
        let path = format!("/store/commitlog/{:020}", nth * 4096);
        fixture.disk.open(path.as_ref(), OpenMode::Create).unwrap().write_at(0, file).unwrap();
    }
    fixture.disk.sync_all("/".as_ref()).unwrap();
    fixture.open();
    (400..450).for_each(|n| assert_eq!(fixture.send("T", 0, n.to_string().as_bytes()).queue_offset, n));
    fixture
}

#[test]
fn one_read_skips_a_whole_gap() {
    let mut fixture = with_gap();
    for _ in 0..2 {
        for offset in [100, 101, 399] {
            let found = fixture.read("T", 0, offset);
            assert_eq!((found.status, found.next_begin_offset), (GetStatus::Found, 432));
        }
        fixture.kill();
    }
}

#[test]
fn messages_around_a_gap_stay_when_the_oldest_file_expires() {
    let mut fixture = with_gap();
    fixture.store().checkpoint().unwrap();
    let all = [numbers(0..100), numbers(400..450)].concat();
    assert!(fixture.read_bodies("T", 0) == all);
    for _ in 0..2 {
        // One file after the other.
        fixture.config.retention.segments_per_pass = 1;
        fixture.config.retention.delete_when = vec![12];
        fixture.restart();
        fixture.clock.0.fetch_add(73 * HOUR, Ordering::Relaxed);
        assert_eq!(fixture.store().clean(false).unwrap(), 1);
        let queue = fixture.store().queue("T", 0).unwrap();
        let start = fixture.store().commit_log_min();
        let retained: Vec<_> = (0..100)
            .chain(400..450)
            .filter(|n| queue.unit(*n).ok().flatten().is_some_and(|unit| unit.physical_offset >= start))
            .map(|n| n.to_string().into_bytes())
            .collect();
        assert!(retained.len() >= 50 && retained.len() < all.len(), "{}", retained.len());
        assert!(fixture.read_bodies("T", 0) == retained);
    }
}

#[test]
fn a_time_in_a_gap_leads_to_the_message_after_it() {
    let mut fixture = StoreFixture::new(FlushDiskType::Sync);
    let mut times = Vec::new();
    for n in 0..100 {
        fixture.clock.0.fetch_add(1000, Ordering::Relaxed);
        let stored = fixture.put("T", 0, record("T", 0, n.to_string().as_bytes(), ""));
        times.push(stored.recv().unwrap().unwrap());
    }
    fixture.store().checkpoint().unwrap();
    fixture.kill();
    for lost in &times[30..70] {
        fixture.flip_log(lost.physical_offsets[0] + 90, 1);
    }
    fixture.store().close().unwrap();
    fixture.store = None;
    fixture.disk.remove_dir_all("/store/consumequeue".as_ref()).unwrap();
    fixture.open();
    for (n, stored) in times.iter().enumerate() {
        let found =
            fixture.store().offset_by_time("T", 0, stored.store_timestamp, store::TimeBoundary::Lower);
        let found = found.unwrap();
        let read = fixture.read("T", 0, found);
        let first = protocol::message::MessageView::parse(&read.slices[0]).unwrap().queue_offset;
        assert_eq!(first, if (30..70).contains(&n) { 70 } else { n as u64 }, "{n}");
    }
}
