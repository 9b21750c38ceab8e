//! Tests that neither a restart nor a Java broker misses the units that a checkpoint buffers.

use std::sync::atomic::Ordering;

use disk::Disk;
use store::FlushDiskType;

use crate::fixture::{HOUR, StoreFixture, exists};

const QUEUES: u32 = 6;

/// Sends so many messages to each queue, and one more to the first: that one is written out.
fn send_round(fixture: &StoreFixture, count: u64) {
    for queue_id in (0..count).flat_map(|_| 0..QUEUES).chain([0]) {
        let offset = fixture.store().max_offset("T", queue_id);
        fixture.send("T", queue_id, format!("{queue_id} at {offset}").as_bytes());
    }
}

fn messages(fixture: &StoreFixture) -> Vec<Vec<(u64, Vec<u8>)>> {
    (0..QUEUES).map(|queue_id| fixture.drain("T", queue_id)).collect()
}

fn with_files(fixture: &StoreFixture) -> Vec<u32> {
    (0..QUEUES)
        .filter(|queue_id| exists(&fixture.disk, &format!("/store/consumequeue/T/{queue_id}")))
        .collect()
}

fn buffering() -> StoreFixture {
    let fixture = StoreFixture::buffering_units(FlushDiskType::Sync);
    send_round(&fixture, 3);
    fixture.store().checkpoint().unwrap();
    assert_eq!(with_files(&fixture), [0]);
    fixture
}

#[test]
fn a_start_finds_the_units_in_the_checkpoint_and_not_in_the_log() {
    let mut fixture = buffering();
    let before = messages(&fixture);
    let unit = fixture.store().queue("T", 5).unwrap().unit(2).unwrap().unwrap();
    // A start that read the log would take this message for one of queue 4.
    let flip_queue_id = |fixture: &StoreFixture| fixture.flip_log(unit.physical_offset + 15, 1);
    flip_queue_id(&fixture);
    fixture.power_cut(1);
    flip_queue_id(&fixture);
    assert_eq!(messages(&fixture), before);
    assert_eq!(with_files(&fixture), [0]);
}

#[test]
fn each_checkpoint_of_an_idle_store_writes_more_queues_and_a_close_writes_all() {
    let mut fixture = buffering();
    let before = messages(&fixture);
    fixture.store().checkpoint().unwrap();
    assert_eq!(with_files(&fixture).len(), 2);
    fixture.restart();
    assert_eq!(with_files(&fixture).len(), QUEUES as usize);
    assert_eq!(messages(&fixture), before);
}

#[test]
fn a_short_queue_is_written_out_although_another_one_is_always_longer() {
    let fixture = buffering();
    for _ in 0..256 {
        (0..4).for_each(|_| _ = fixture.send("T", 0, b"busy"));
        fixture.store().checkpoint().unwrap();
    }
    assert_eq!(with_files(&fixture).len(), QUEUES as usize);
}

#[test]
fn a_store_that_has_lost_the_buffered_units_reads_them_from_the_log() {
    let ends = ["queueends", "queueends.bak"];
    for lost in [&ends[..], &["checkpoint", "checkpoint.bak"], &["queueends"], &["checkpoint"]] {
        let mut fixture = buffering();
        for _ in 0..5 {
            send_round(&fixture, 7);
            fixture.store().checkpoint().unwrap();
        }
        let before = messages(&fixture);
        fixture.store = None;
        lost.iter().for_each(|name| fixture.disk.remove(format!("/store/{name}").as_ref()).unwrap());
        fixture.open();
        assert_eq!(messages(&fixture), before, "without {lost:?}");
    }
}

/// A Java broker reads the log from the time that the checkpoint has for the queues.
#[test]
fn the_time_for_a_java_broker_is_that_of_the_oldest_buffered_unit() {
    let fixture = buffering();
    let first_ms = fixture.clock.0.fetch_add(HOUR, Ordering::Relaxed);
    send_round(&fixture, 1);
    fixture.store().checkpoint().unwrap();
    let checkpoint = disk::read_file(&fixture.disk, "/store/checkpoint".as_ref()).unwrap().unwrap();
    let time_at = |at: usize| i64::from_be_bytes(*checkpoint[at..].first_chunk().unwrap());
    assert_eq!((time_at(0), time_at(8)), (first_ms + HOUR, first_ms));
}

#[test]
fn queues_resume_at_their_ends_when_the_messages_of_their_buffered_units_have_expired() {
    for steps in 0..60 {
        let mut fixture = buffering();
        for _ in 0..8 {
            send_round(&fixture, 7);
            fixture.store().checkpoint().unwrap();
        }
        let ends = |fixture: &StoreFixture| {
            (0..QUEUES).map(|queue_id| fixture.store().max_offset("T", queue_id)).collect::<Vec<_>>()
        };
        let before = ends(&fixture);
        (0..40).for_each(|_| _ = fixture.send("Other", 0, &[0; 200]));
        fixture.store().checkpoint().unwrap();
        fixture.store().write_out_queues().unwrap();
        fixture.clock.0.fetch_add(73 * HOUR, Ordering::Relaxed);
        fixture.disk.power_off_after(steps);
        let _ = fixture.store().clean(true);
        fixture.power_cut(steps);
        assert_eq!(ends(&fixture), before, "{steps} steps");
        send_round(&fixture, 1);
        for (queue_id, end) in (0..).zip(before) {
            let expected = (end, format!("{queue_id} at {end}").into_bytes());
            assert!(fixture.drain("T", queue_id).contains(&expected), "{steps} steps, queue {queue_id}");
        }
    }
}

#[test]
fn the_buffered_units_of_deleted_topics_do_not_come_back() {
    let mut fixture = buffering();
    for topic in ["U", "V"] {
        fixture.send(topic, 0, b"old");
    }
    fixture.store().checkpoint().unwrap();
    fixture.store().delete_topics(&["T", "U", "Unknown"]).unwrap();
    fixture.power_cut(3);
    assert_eq!(fixture.store().topics().iter().map(|topic| &**topic).collect::<Vec<_>>(), ["V"]);
    assert_eq!(fixture.send("U", 0, b"new").queue_offset, 0);
}
