//! Tests that offsets seen before a power cut, or on another master, are never reused.

use std::sync::Arc;

use doubles::sample;
use store::{FlushDiskType, GetStatus};

use crate::fixture::{StoreFixture, request};

/// A consumer that outlives the store: its next offset and the messages that it got.
#[derive(Default)]
struct Consumer {
    next: u64,
    seen: Vec<Vec<u8>>,
}

impl Consumer {
    /// Reads until there is nothing.
    fn read(&mut self, fixture: &StoreFixture) {
        loop {
            let found = fixture.store().read(&request("T", 0, self.next)).unwrap();
            assert!(found.next_begin_offset >= self.next, "{:?}: it goes back to old messages", found.status);
            let is_end = found.next_begin_offset == self.next;
            assert!(is_end || found.status == GetStatus::Found, "{:?} at {}", found.status, self.next);
            if is_end {
                return;
            }
            let messages = found.slices.iter().flat_map(|slice| protocol::message::MessageView::iter(slice));
            self.seen.extend(messages.map(|message| message.unwrap().body.to_vec()));
            self.next = found.next_begin_offset;
        }
    }
}

fn send(fixture: &StoreFixture, name: &str, count: u64) -> Vec<Vec<u8>> {
    let bodies: Vec<_> = (0..count).map(|n| format!("{name} {n}").into_bytes()).collect();
    bodies.iter().for_each(|body| _ = fixture.send("T", 0, body));
    bodies
}

#[test]
fn a_consumer_that_outlives_a_power_cut_gets_every_later_message() {
    for (retained, lost) in [(10, 10), (0, 1), (0, 700), (3, 1), (40, 3000)] {
        for new in sample(2, [1, 5, 30, 2000]) {
            let mut fixture = StoreFixture::new(FlushDiskType::Async);
            let mut consumer = Consumer::default();
            send(&fixture, "kept", retained);
            consumer.read(&fixture);
            fixture.store().checkpoint().unwrap();
            for _ in 0..3 {
                send(&fixture, "lost", lost / 3 + 1);
                consumer.read(&fixture);
            }
            fixture.disk.crash();
            fixture.open();
            for round in 0..3 {
                // It waits while there are no new messages.
                consumer.seen.clear();
                consumer.read(&fixture);
                assert!(consumer.seen.is_empty());
                let sent = send(&fixture, "new", new);
                consumer.read(&fixture);
                let context = format!("{retained} kept, {lost} lost, {new} new, round {round}");
                assert!(consumer.seen == sent, "{context}: {} came", consumer.seen.len());
                if round == 0 { fixture.restart() } else { fixture.kill() }
            }
        }
    }
}

#[test]
fn a_consumer_that_started_at_the_end_before_a_power_cut_gets_every_later_message() {
    let by_query = |fixture: &StoreFixture| fixture.store().expose_max_offset("T", 0).unwrap();
    let by_overflow =
        |fixture: &StoreFixture| fixture.store().read(&request("T", 0, 1_000)).unwrap().next_begin_offset;
    for find_end in [by_query, by_overflow] {
        let mut fixture = StoreFixture::new(FlushDiskType::Async);
        send(&fixture, "lost", 10);
        let mut consumer = Consumer { next: find_end(&fixture), ..Consumer::default() };
        assert_eq!(consumer.next, 10);
        fixture.disk.crash();
        fixture.open();
        let sent = send(&fixture, "new", 15);
        consumer.read(&fixture);
        assert_eq!(consumer.seen, sent);
    }
}

#[test]
fn a_kill_loses_nothing_and_leaves_no_gap() {
    let mut fixture = StoreFixture::new(FlushDiskType::Async);
    let mut consumer = Consumer::default();
    for round in 0..5 {
        send(&fixture, "kept", 10);
        consumer.read(&fixture);
        fixture.kill();
        assert_eq!(fixture.store().max_offset("T", 0), 10 * (round + 1));
    }
    assert_eq!(fixture.send("T", 0, b"next").queue_offset, 50);
}

#[test]
fn a_slave_that_becomes_a_master_resumes_above_the_offsets_that_its_master_issued() {
    for again in 0..3 {
        let mut fixture = StoreFixture::new(FlushDiskType::Async);
        send(&fixture, "copied", 3);
        let ends = [("T", 0, 7), ("Idle", 2, 5), ("Copied", 0, 0)];
        fixture
            .store()
            .record_master_queue_ends(ends.map(|(topic, queue, end)| (Arc::from(topic), queue, end)))
            .unwrap();
        for _ in 0..again {
            fixture.kill();
        }
        fixture.restart();
        assert_eq!(fixture.store().read(&request("Idle", 2, 5)).unwrap().next_begin_offset, 5);
        assert_eq!(fixture.send("Idle", 2, b"new").queue_offset, 5);
        assert_eq!(fixture.send("Idle", 2, b"newer").queue_offset, 6);
        assert_eq!(fixture.read("Idle", 2, 5).count, 2);
        assert!(fixture.send("T", 0, b"new").queue_offset >= 7);
        assert_eq!(fixture.read("T", 0, 7).count, 1);
        fixture.store().delete_topic("Idle").unwrap();
        fixture.kill();
        assert_eq!(fixture.send("Idle", 2, b"made again").queue_offset, 0);
    }
}
