//! A checkpoint buffers the newest units of most queues itself. No start, and no other broker, misses one of them.

use std::sync::atomic::Ordering;

use disk::Disk;
use store::FlushDiskType;

use crate::rig::{HOUR, Rig, exists};

const QUEUES: u32 = 6;

/// Sends so many messages to each queue, and one more to the first: that one is written out.
fn send_round(rig: &Rig, count: u64) {
    for queue_id in (0..count).flat_map(|_| 0..QUEUES).chain([0]) {
        let offset = rig.store().max_offset("T", queue_id);
        rig.send("T", queue_id, format!("{queue_id} at {offset}").as_bytes());
    }
}

fn messages(rig: &Rig) -> Vec<Vec<(u64, Vec<u8>)>> {
    (0..QUEUES).map(|queue_id| rig.drain("T", queue_id)).collect()
}

fn with_files(rig: &Rig) -> Vec<u32> {
    (0..QUEUES).filter(|queue_id| exists(&rig.disk, &format!("/store/consumequeue/T/{queue_id}"))).collect()
}

fn buffering() -> Rig {
    let rig = Rig::buffering_units(FlushDiskType::Sync);
    send_round(&rig, 3);
    rig.store().checkpoint().unwrap();
    assert_eq!(with_files(&rig), [0]);
    rig
}

#[test]
fn a_start_finds_the_units_in_the_checkpoint_and_not_in_the_log() {
    let mut rig = buffering();
    let before = messages(&rig);
    let unit = rig.store().queue("T", 5).unwrap().unit(2).unwrap().unwrap();
    // A start that read the log would take this message for one of queue 4.
    let flip_queue_id = |rig: &Rig| rig.flip_log(unit.physical_offset + 15, 1);
    flip_queue_id(&rig);
    rig.power_cut(1);
    flip_queue_id(&rig);
    assert_eq!(messages(&rig), before);
    assert_eq!(with_files(&rig), [0]);
}

#[test]
fn each_checkpoint_of_an_idle_store_writes_more_queues_and_a_close_writes_all() {
    let mut rig = buffering();
    let before = messages(&rig);
    rig.store().checkpoint().unwrap();
    assert_eq!(with_files(&rig).len(), 2);
    rig.restart();
    assert_eq!(with_files(&rig).len(), QUEUES as usize);
    assert_eq!(messages(&rig), before);
}

#[test]
fn a_short_queue_is_written_out_although_another_one_is_always_longer() {
    let rig = buffering();
    for _ in 0..256 {
        (0..4).for_each(|_| _ = rig.send("T", 0, b"busy"));
        rig.store().checkpoint().unwrap();
    }
    assert_eq!(with_files(&rig).len(), QUEUES as usize);
}

#[test]
fn a_store_that_has_lost_the_buffered_units_reads_them_from_the_log() {
    let ends = ["queueends", "queueends.bak"];
    for lost in [&ends[..], &["checkpoint", "checkpoint.bak"], &["queueends"], &["checkpoint"]] {
        let mut rig = buffering();
        for _ in 0..5 {
            send_round(&rig, 7);
            rig.store().checkpoint().unwrap();
        }
        let before = messages(&rig);
        rig.store = None;
        lost.iter().for_each(|name| rig.disk.remove(format!("/store/{name}").as_ref()).unwrap());
        rig.open();
        assert_eq!(messages(&rig), before, "without {lost:?}");
    }
}

/// A Java broker reads the log from the time that the checkpoint has for the queues.
#[test]
fn the_time_for_a_java_broker_is_that_of_the_oldest_buffered_unit() {
    let rig = buffering();
    let first_ms = rig.clock.0.fetch_add(HOUR, Ordering::Relaxed);
    send_round(&rig, 1);
    rig.store().checkpoint().unwrap();
    let checkpoint = disk::read_whole(&rig.disk, "/store/checkpoint".as_ref()).unwrap().unwrap();
    let time_at = |at: usize| i64::from_be_bytes(*checkpoint[at..].first_chunk().unwrap());
    assert_eq!((time_at(0), time_at(8)), (first_ms + HOUR, first_ms));
}

#[test]
fn queues_go_on_at_their_ends_when_the_messages_of_their_buffered_units_have_expired() {
    for steps in 0..60 {
        let mut rig = buffering();
        for _ in 0..8 {
            send_round(&rig, 7);
            rig.store().checkpoint().unwrap();
        }
        let ends =
            |rig: &Rig| (0..QUEUES).map(|queue_id| rig.store().max_offset("T", queue_id)).collect::<Vec<_>>();
        let before = ends(&rig);
        (0..40).for_each(|_| _ = rig.send("Other", 0, &[0; 200]));
        rig.store().checkpoint().unwrap();
        rig.store().write_out_queues().unwrap();
        rig.clock.0.fetch_add(73 * HOUR, Ordering::Relaxed);
        rig.disk.power_off_after(steps);
        let _ = rig.store().clean(true);
        rig.power_cut(steps);
        assert_eq!(ends(&rig), before, "{steps} steps");
        send_round(&rig, 1);
        for (queue_id, end) in (0..).zip(before) {
            let expected = (end, format!("{queue_id} at {end}").into_bytes());
            assert!(rig.drain("T", queue_id).contains(&expected), "{steps} steps, queue {queue_id}");
        }
    }
}

#[test]
fn the_buffered_units_of_deleted_topics_do_not_come_back() {
    let mut rig = buffering();
    for topic in ["U", "V"] {
        rig.send(topic, 0, b"old");
    }
    rig.store().checkpoint().unwrap();
    rig.store().delete_topics(&["T", "U", "Unknown"]).unwrap();
    rig.power_cut(3);
    assert_eq!(rig.store().topics().iter().map(|topic| &**topic).collect::<Vec<_>>(), ["V"]);
    assert_eq!(rig.send("U", 0, b"new").queue_offset, 0);
}
