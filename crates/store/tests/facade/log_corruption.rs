//! Tests that the store serves whatever is left of a log with corruption or missing files.

use disk::{Disk, OpenMode};
use store::FlushDiskType;

use crate::fixture::{StoreFixture, record};

/// One message that was acknowledged, and where it lies.
#[derive(Debug, Clone)]
struct SentMessage {
    queue_id: u32,
    body: Vec<u8>,
    start: u64,
    end: u64,
}

/// How a store ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shutdown {
    Closed,
    Killed,
    PowerCut,
}

const SEGMENT: u64 = 4096;

/// Sends messages of many sizes to two queues.
fn send(fixture: &StoreFixture, name: &str, count: u64) -> Vec<SentMessage> {
    let mut sent = Vec::new();
    for n in 0..count {
        let queue_id = (n % 2) as u32;
        let body = format!("{name} {n} {}", "x".repeat((n * 31 % 90) as usize)).into_bytes();
        let records = record("T", queue_id, &body, &format!("KEYS\u{1}{name}{n}\u{2}"));
        let bytes = records.len() as u64;
        let stored = fixture.put("T", queue_id, records).recv().unwrap().unwrap();
        let start = stored.physical_offsets[0];
        sent.push(SentMessage { queue_id, body, start, end: start + bytes });
    }
    sent
}

fn end(fixture: &mut StoreFixture, how: Shutdown) {
    match how {
        Shutdown::Closed => fixture.store().close().unwrap(),
        Shutdown::Killed => {}
        Shutdown::PowerCut => fixture.disk.crash_with(3),
    }
    fixture.store = None;
}

/// Reopens the store three times, and checks that it serves every message except those that `is_hit`, and reissues no
/// offset.
fn check(
    fixture: &mut StoreFixture,
    sent: &[SentMessage],
    is_hit: &dyn Fn(&SentMessage) -> bool,
    context: &str,
) {
    let mut new: Vec<SentMessage> = Vec::new();
    for round in 0..3 {
        fixture.open();
        for queue_id in 0..2 {
            let found = fixture.read_bodies("T", queue_id);
            let of_queue = || sent.iter().chain(&new).filter(|message| message.queue_id == queue_id);
            let missing = of_queue().filter(|message| !found.contains(&message.body));
            let missing: Vec<_> = missing.filter(|message| !is_hit(message)).collect();
            assert!(missing.is_empty(), "{context}, round {round}: {} are missing", missing.len());
            let known: Vec<_> = of_queue().filter(|message| found.contains(&message.body)).collect();
            let known: Vec<_> = known.into_iter().map(|message| message.body.clone()).collect();
            assert!(found == known, "{context}, round {round}: each once, in order");
            let issued = of_queue().count() as u64;
            assert_eq!(fixture.store().max_offset("T", queue_id), issued, "{context}, round {round}");
        }
        new.extend(send(fixture, &format!("round{round}"), 4));
        end(fixture, [Shutdown::Closed, Shutdown::Killed, Shutdown::PowerCut][round]);
    }
}

/// Removes the file `name`, and its copy.
fn remove(fixture: &StoreFixture, name: &str) {
    match name {
        "consumequeue" => fixture.disk.remove_dir_all("/store/consumequeue".as_ref()).unwrap(),
        "a queue's file" => {
            fixture.disk.remove("/store/consumequeue/T/1/00000000000000000000".as_ref()).unwrap();
        }
        "checkpoint" => fixture.disk.remove("/store/checkpoint".as_ref()).unwrap(),
        "all that says how far the log went" => {
            for name in ["checkpoint", "checkpoint.bak", "queueends", "queueends.bak"] {
                let _ = fixture.disk.remove(format!("/store/{name}").as_ref());
            }
        }
        _ => {}
    }
}

const REMOVED: [&str; 5] =
    ["nothing", "consumequeue", "a queue's file", "checkpoint", "all that says how far the log went"];

#[test]
fn corruption_loses_only_the_messages_that_it_hits() {
    // Which message, and which of its bytes get other bits.
    type Hits = &'static [(usize, std::ops::Range<u64>)];
    let hits: [(&str, Hits); 11] = [
        ("a body", &[(7, 100..101)]),
        ("a size", &[(7, 2..3)]),
        ("a size beyond the file", &[(7, 0..1)]),
        ("a magic", &[(7, 6..7)]),
        ("a body's length", &[(7, 87..88)]),
        ("a topic's length", &[(7, 95..110)]),
        ("three messages in a row", &[(7, 0..100), (8, 0..100), (9, 0..100)]),
        ("the first message", &[(0, 0..60)]),
        ("the last message", &[(119, 10..100)]),
        ("several places", &[(3, 4..5), (30, 90..91), (60, 1..2), (100, 8..9)]),
        ("the last two messages", &[(118, 1..2), (119, 5..6)]),
    ];
    for (what, hits) in hits {
        for removed in REMOVED {
            for how in [Shutdown::Closed, Shutdown::Killed, Shutdown::PowerCut] {
                let mut fixture = StoreFixture::new(FlushDiskType::Sync);
                let sent = send(&fixture, "old", 120);
                fixture.store().checkpoint().unwrap();
                end(&mut fixture, how);
                for (nth, bytes) in hits {
                    bytes.clone().for_each(|at| fixture.flip_log(sent[*nth].start + at, 0x10));
                }
                remove(&fixture, removed);
                // Without a checkpoint, a corrupt last message looks like a torn write.
                if removed == REMOVED[4] && hits.iter().any(|(nth, _)| *nth == 119) {
                    continue;
                }
                let is_hit =
                    |message: &SentMessage| hits.iter().any(|(nth, _)| sent[*nth].start == message.start);
                check(&mut fixture, &sent, &is_hit, &format!("{what}, without {removed}, {how:?}"));
            }
        }
    }
}

#[test]
fn a_corrupt_filler_and_a_bad_sector_lose_no_other_message() {
    for removed in &REMOVED[..4] {
        for how in [Shutdown::Closed, Shutdown::Killed, Shutdown::PowerCut] {
            for what in ["a filler's size", "a filler's magic", "a sector", "a file's first bytes"] {
                let mut fixture = StoreFixture::new(FlushDiskType::Sync);
                let sent = send(&fixture, "old", 120);
                fixture.store().checkpoint().unwrap();
                end(&mut fixture, how);
                let filler = sent.iter().rfind(|message| message.end <= SEGMENT).unwrap().end;
                let hit = match what {
                    "a filler's size" => filler + 3..filler + 4,
                    "a filler's magic" => filler + 6..filler + 7,
                    "a sector" => SEGMENT + 512..SEGMENT + 1024,
                    _ => SEGMENT..SEGMENT + 200,
                };
                if what == "a sector" {
                    fixture.overwrite_log(hit.start, &[0; 512]);
                } else {
                    hit.clone().for_each(|at| fixture.flip_log(at, 1));
                }
                remove(&fixture, removed);
                let is_hit = |message: &SentMessage| message.start < hit.end && hit.start < message.end;
                check(&mut fixture, &sent, &is_hit, &format!("{what}, without {removed}, {how:?}"));
            }
        }
    }
}

#[test]
fn without_some_of_its_files_a_log_is_served_as_far_as_it_is_there() {
    type Lost = &'static [u64];
    let lost: [(&str, Lost); 7] = [
        ("missing", &[1]),
        ("missing", &[0]),
        ("missing", &[0, 1]),
        ("missing", &[1, 2, 4]),
        ("empty", &[2]),
        ("empty", &[0, 2]),
        ("cut short", &[1, 3]),
    ];
    for (what, files) in lost {
        for removed in &REMOVED[..4] {
            for how in [Shutdown::Closed, Shutdown::Killed] {
                let mut fixture = StoreFixture::new(FlushDiskType::Sync);
                let sent = send(&fixture, "old", 160);
                assert!(fixture.store().commit_log_max() > 6 * SEGMENT);
                fixture.store().checkpoint().unwrap();
                end(&mut fixture, how);
                for nth in files {
                    let path = format!("/store/commitlog/{:020}", nth * SEGMENT);
                    match what {
                        "missing" => fixture.disk.remove(path.as_ref()).unwrap(),
                        "empty" => {
                            let file = fixture.disk.open(path.as_ref(), OpenMode::Write).unwrap();
                            file.set_len(0).unwrap();
                        }
                        _ => {
                            let file = fixture.disk.open(path.as_ref(), OpenMode::Write).unwrap();
                            file.set_len(1000).unwrap();
                        }
                    }
                }
                fixture.disk.sync_all("/".as_ref()).unwrap();
                remove(&fixture, removed);
                let is_hit = |message: &SentMessage| files.contains(&(message.start / SEGMENT));
                let context = format!("{files:?} {what}, without {removed}, {how:?}");
                check(&mut fixture, &sent, &is_hit, &context);
            }
        }
    }
}

#[test]
fn a_wrong_bit_in_any_field_of_a_messages_head_hides_no_other_message() {
    for byte in 0..88 {
        for bits in [1, 0x20] {
            let mut fixture = StoreFixture::new(FlushDiskType::Async);
            let mut sent = send(&fixture, "old", 30);
            fixture.store().checkpoint().unwrap();
            sent.extend(send(&fixture, "new", 6));
            end(&mut fixture, Shutdown::Killed);
            let hit = sent[32].clone();
            fixture.flip_log(hit.start + byte, bits);
            fixture.open();
            let found = [0, 1].map(|queue_id| fixture.read_bodies("T", queue_id)).concat();
            let missing: Vec<_> = sent.iter().filter(|message| !found.contains(&message.body)).collect();
            let is_served = missing.iter().all(|message| message.start == hit.start);
            assert!(is_served, "byte {byte}, bits {bits:#x}: {} are missing", missing.len());
            // A corrupt offset, time or position still leaves the message readable. No client can read a port above
            // 65535.
            let is_port = (52..54).contains(&byte) || (68..70).contains(&byte);
            if !is_port && ((16..36).contains(&byte) || (40..80).contains(&byte)) {
                assert!(missing.is_empty(), "byte {byte}, bits {bits:#x}");
            }
        }
    }
}

#[test]
fn a_log_continues_with_the_size_that_its_files_have() {
    for count in [5, 120] {
        for configured in [1000, 2048, 6000, 8192] {
            for how in [Shutdown::Closed, Shutdown::Killed] {
                let mut fixture = StoreFixture::new(FlushDiskType::Sync);
                let sent = send(&fixture, "old", count);
                end(&mut fixture, how);
                fixture.config.segment_bytes = configured.max(1024);
                fixture.open();
                let found = [0, 1].map(|queue_id| fixture.read_bodies("T", queue_id).len());
                assert_eq!(found.iter().sum::<usize>(), sent.len(), "{count} messages, {configured}");
                send(&fixture, "new", 100);
                fixture.restart();
                let found = [0, 1].map(|queue_id| fixture.read_bodies("T", queue_id).len());
                assert_eq!(found.iter().sum::<usize>(), sent.len() + 100, "{count} messages, {configured}");
            }
        }
    }
}

#[test]
fn a_corrupt_time_misleads_no_search_among_other_messages() {
    let mut fixture = StoreFixture::new(FlushDiskType::Async);
    let mut sent = Vec::new();
    for n in 0..64 {
        fixture.clock.0.fetch_add(5000, std::sync::atomic::Ordering::Relaxed);
        sent.push(fixture.send("T", 0, format!("{n}").as_bytes()));
    }
    // The most significant byte of its time that is not 0: the message seems to be weeks older than its neighbours.
    fixture.flip_log(sent[41].physical_offsets[0] + 60, 0x80);
    fixture.kill();
    for (n, stored) in sent.iter().enumerate().filter(|(n, _)| *n != 41) {
        let found =
            fixture.store().offset_by_time("T", 0, stored.store_timestamp, store::TimeBoundary::Lower);
        assert_eq!(found.unwrap(), n as u64);
    }
}

#[test]
fn a_repaired_file_expires_with_its_neighbours() {
    let mut fixture = StoreFixture::new(FlushDiskType::Sync);
    let sent = send(&fixture, "old", 120);
    end(&mut fixture, Shutdown::Closed);
    fixture.disk.remove(format!("/store/commitlog/{SEGMENT:020}").as_ref()).unwrap();
    fixture.clock.0.fetch_add(73 * crate::fixture::HOUR, std::sync::atomic::Ordering::Relaxed);
    fixture.open();
    fixture.store().checkpoint().unwrap();
    assert!(fixture.store().clean(true).unwrap() > 2);
    let last = sent.last().unwrap();
    assert_eq!(fixture.read_bodies("T", last.queue_id).last(), Some(&last.body));
}

#[test]
fn a_read_that_skips_a_corrupt_message_records_its_position() {
    let mut fixture = StoreFixture::new(FlushDiskType::Sync);
    let sent = send(&fixture, "old", 120);
    fixture.restart();
    fixture.flip_log(sent[7].start + 100, 0x10);
    assert_eq!(fixture.read_bodies("T", 0).len(), 60);
    assert_eq!(fixture.store().last_corrupt_position(), None);
    assert_eq!(fixture.read_bodies("T", 1).len(), 59);
    assert_eq!(fixture.store().last_corrupt_position(), Some(sent[7].start));
}
