//! Queues whose files are damaged are built again from the log while the store serves; offsets without messages hide no
//! message.

use std::sync::atomic::Ordering;

use disk::{Disk, OpenHow};
use store::{ConsumeQueueUnit, FlushDiskType, GetStatus, StoreError};

use crate::rig::{FULL, HOUR, Rig, record, request};

const FILE: &str = "/store/consumequeue/T/0/00000000000000000400";

fn filled() -> Rig {
    let rig = Rig::new(FlushDiskType::Sync);
    for n in 0..100 {
        rig.send("T", 0, format!("{n}").as_bytes());
        rig.send("U", 0, b"another queue");
    }
    rig.store().checkpoint().unwrap();
    rig
}

fn numbers(range: std::ops::Range<u32>) -> Vec<Vec<u8>> {
    range.map(|n| n.to_string().into_bytes()).collect()
}

#[test]
fn a_queue_that_is_found_damaged_is_whole_again_without_a_restart() {
    let flip = |unit: ConsumeQueueUnit, bit: u64| ConsumeQueueUnit {
        physical_offset: unit.physical_offset ^ bit,
        ..unit
    };
    for what in ["missing", "blank", "another place", "a place beyond the log", "another size"] {
        let mut rig = filled();
        rig.store().close().unwrap();
        rig.open();
        // The files are checked, and nothing is wrong.
        assert_eq!(rig.read("T", 0, 0).count, 32);
        let unit = rig.store().queue("T", 0).unwrap().unit(25).unwrap().unwrap();
        let changed = match what {
            "blank" => ConsumeQueueUnit::BLANK,
            "another place" => flip(unit, 8),
            "a place beyond the log" => flip(unit, 1 << 40),
            _ => ConsumeQueueUnit { bytes: unit.bytes ^ 4, ..unit },
        };
        if what == "missing" {
            rig.kill();
            rig.disk.remove(FILE.as_ref()).unwrap();
        } else {
            let file = rig.disk.open(FILE.as_ref(), OpenHow::Write).unwrap();
            file.write_at(5 * 20, &changed.encode()).unwrap();
        }
        let mut offset = 0;
        let damaged = loop {
            match rig.store().read(&request("T", 0, offset)) {
                Ok(found) if found.next_begin_offset < 100 => offset = found.next_begin_offset,
                Ok(_) => break None,
                Err(error) => break Some(error),
            }
        };
        assert!(matches!(damaged, Some(StoreError::QueueDamaged { .. })), "{what}: {damaged:?}");
        assert_eq!(rig.send("T", 0, b"100").queue_offset, 100);
        rig.store().write_out_queues().unwrap();
        rig.store().checkpoint().unwrap();
        rig.store().rebuild_queues().unwrap();
        assert!(rig.served("T", 0) == numbers(0..101), "{what}");
        assert_eq!(rig.send("T", 0, b"101").queue_offset, 101);
        rig.store().checkpoint().unwrap();
        rig.power_cut(1);
        assert!(rig.served("T", 0) == numbers(0..102), "{what}");
        assert_eq!(rig.disk.list("/store/consumequeue/T".as_ref()).unwrap().len(), 1, "{what}");
    }
}

#[test]
fn no_flipped_bit_of_a_position_makes_a_message_one_without_a_place() {
    let mut rig = filled();
    rig.restart();
    let place_of = |position| rig.store().place_of(&rig.store().queue("T", 0).unwrap(), position);
    for bit in 0..16 {
        assert_eq!(rig.read("T", 0, 0).count, 32);
        let unit = rig.store().queue("T", 0).unwrap().unit(25).unwrap().unwrap();
        let position = unit.physical_offset;
        let changed = ConsumeQueueUnit { physical_offset: position ^ 1 << bit, ..unit };
        rig.disk.open(FILE.as_ref(), OpenHow::Write).unwrap().write_at(5 * 20, &changed.encode()).unwrap();
        let place = place_of(position);
        assert!(matches!(place, Err(StoreError::QueueDamaged { .. })), "bit {bit}: {place:?}");
        rig.store().rebuild_queues().unwrap();
        assert_eq!(place_of(position).unwrap(), Some(25), "bit {bit}");
        assert_eq!(place_of(position ^ 1).unwrap(), None, "no message begins there");
    }
}

#[test]
fn the_place_of_a_message_is_found_without_a_search_of_its_queue() {
    let mut rig = filled();
    rig.restart();
    let queue = rig.store().queue("T", 0).unwrap();
    let position = queue.unit(5).unwrap().unwrap().physical_offset;
    // A search would pass unit 25.
    rig.disk.lose(FILE.as_ref(), 0..400);
    assert_eq!(rig.store().place_of(&queue, position).unwrap(), Some(5));
}

#[test]
fn a_message_of_a_deleted_topic_is_no_sign_of_damage_in_the_next_one_of_its_name() {
    let rig = Rig::new(FlushDiskType::Sync);
    let body = vec![0; 512 - record("T", 0, b"", "").len()];
    rig.send("T", 0, &body);
    rig.store().delete_topic("T").unwrap();
    rig.send("T", 0, b"new");
    let queue = rig.store().queue("T", 0).unwrap();
    assert_eq!([0, 512].map(|position| rig.store().place_of(&queue, position).unwrap()), [None, Some(0)]);
}

#[test]
fn a_rebuild_that_meets_a_full_disk_or_a_kill_is_done_later() {
    for step in 0..25 {
        let mut rig = filled();
        rig.store().close().unwrap();
        rig.store = None;
        rig.disk.remove(FILE.as_ref()).unwrap();
        rig.disk.power_off_after(step);
        drop(rig.try_open());
        rig.power_cut(step);
        assert!(rig.served("T", 0) == numbers(0..100), "step {step}");
        assert_eq!(rig.send("T", 0, b"100").queue_offset, 100);
    }
    let mut rig = filled();
    rig.restart();
    rig.disk.remove(FILE.as_ref()).unwrap();
    assert!(rig.store().read(&request("T", 0, 25)).is_err());
    rig.disk.fail_write(1, FULL);
    assert!(rig.store().rebuild_queues().is_err_and(|error| error.is_full()));
    assert!(rig.served("T", 0) == numbers(0..100));
}

/// A store that lost the end of its log: 100 messages are left of 400, the queue has a gap, and 50 more follow.
fn with_gap() -> Rig {
    let mut rig = Rig::new(FlushDiskType::Sync);
    (0..100).for_each(|n| _ = rig.send("T", 0, n.to_string().as_bytes()));
    rig.store().close().unwrap();
    let log = rig.log(rig.store().commit_log_max() / 4096 * 4096 + 4096);
    rig.open();
    (100..400).for_each(|n| _ = rig.send("T", 0, n.to_string().as_bytes()));
    rig.store().close().unwrap();
    rig.store = None;
    rig.disk.remove_dir_all("/store/commitlog".as_ref()).unwrap();
    rig.disk.create_dir_all("/store/commitlog".as_ref()).unwrap();
    for (nth, file) in log.chunks(4096).enumerate() {
        let path = format!("/store/commitlog/{:020}", nth * 4096);
        rig.disk.open(path.as_ref(), OpenHow::Create).unwrap().write_at(0, file).unwrap();
    }
    rig.disk.sync_all("/".as_ref()).unwrap();
    rig.open();
    (400..450).for_each(|n| assert_eq!(rig.send("T", 0, n.to_string().as_bytes()).queue_offset, n));
    rig
}

#[test]
fn one_answer_leads_over_a_gap() {
    let mut rig = with_gap();
    for _ in 0..2 {
        for offset in [100, 101, 399] {
            let found = rig.read("T", 0, offset);
            assert_eq!((found.status, found.next_begin_offset), (GetStatus::Found, 432));
        }
        rig.kill();
    }
}

#[test]
fn messages_around_a_gap_stay_when_the_oldest_file_expires() {
    let mut rig = with_gap();
    rig.store().checkpoint().unwrap();
    let all = [numbers(0..100), numbers(400..450)].concat();
    assert!(rig.served("T", 0) == all);
    for _ in 0..2 {
        // One file after the other.
        rig.config.retention.segments_per_pass = 1;
        rig.config.retention.delete_when = vec![12];
        rig.restart();
        rig.clock.0.fetch_add(73 * HOUR, Ordering::Relaxed);
        assert_eq!(rig.store().clean(false).unwrap(), 1);
        let queue = rig.store().queue("T", 0).unwrap();
        let start = rig.store().commit_log_min();
        let kept: Vec<_> = (0..100)
            .chain(400..450)
            .filter(|n| queue.unit(*n).ok().flatten().is_some_and(|unit| unit.physical_offset >= start))
            .map(|n| n.to_string().into_bytes())
            .collect();
        assert!(kept.len() >= 50 && kept.len() < all.len(), "{}", kept.len());
        assert!(rig.served("T", 0) == kept);
    }
}

#[test]
fn a_time_in_a_gap_leads_to_the_message_behind_it() {
    let mut rig = Rig::new(FlushDiskType::Sync);
    let mut times = Vec::new();
    for n in 0..100 {
        rig.clock.0.fetch_add(1000, Ordering::Relaxed);
        let stored = rig.put("T", 0, record("T", 0, n.to_string().as_bytes(), ""));
        times.push(stored.recv().unwrap().unwrap());
    }
    rig.store().checkpoint().unwrap();
    rig.kill();
    for lost in &times[30..70] {
        rig.flip_log(lost.physical_offsets[0] + 90, 1);
    }
    rig.store().close().unwrap();
    rig.store = None;
    rig.disk.remove_dir_all("/store/consumequeue".as_ref()).unwrap();
    rig.open();
    for (n, stored) in times.iter().enumerate() {
        let found = rig.store().offset_by_time("T", 0, stored.store_timestamp, store::Boundary::Lower);
        let found = found.unwrap();
        let read = rig.read("T", 0, found);
        let first = protocol::message::MessageView::parse(&read.slices[0]).unwrap().queue_offset;
        assert_eq!(first, if (30..70).contains(&n) { 70 } else { n as u64 }, "{n}");
    }
}
