//! What a store finds when it opens: after a clean stop, after a kill, after another broker worked on it.

use std::assert_matches;
use std::cell::Cell;

use bytes::Bytes;
use disk::{Disk, DiskError, OpenMode};
use doubles::sample;
use store::{ConsumeQueueUnit, FlushDiskType, GetStatus, KeyQuery, ReadRequest, StoreError};

use crate::fixture::{RESPONSE_TIMEOUT, StoreFixture, exists, record, request};

fn bodies(fixture: &StoreFixture, topic: &str, queue_id: u32) -> Vec<String> {
    fixture.drain(topic, queue_id).into_iter().map(|(_, body)| String::from_utf8(body).unwrap()).collect()
}

#[test]
fn after_a_clean_stop_everything_is_as_it_was() {
    let mut fixture = StoreFixture::new(FlushDiskType::Async);
    for n in 0..150 {
        fixture.send(["TopicA", "TopicB"][n % 2], (n % 3) as u32, format!("message {n}").as_bytes());
    }
    let before: Vec<_> = (0..6).map(|q| fixture.drain(["TopicA", "TopicB"][q % 2], (q / 2) as u32)).collect();
    let log = fixture.log(fixture.store().commit_log_max());
    fixture.store().close().unwrap();
    assert!(!exists(&fixture.disk, "/store/abort"));
    fixture.open();
    assert!(exists(&fixture.disk, "/store/abort"));
    let after: Vec<_> = (0..6).map(|q| fixture.drain(["TopicA", "TopicB"][q % 2], (q / 2) as u32)).collect();
    assert_eq!(before, after);
    assert_eq!(log, fixture.log(fixture.store().commit_log_max()));
    let next = fixture.send("TopicA", 0, b"next");
    assert_eq!(next.queue_offset, before[0].len() as u64);
    assert_eq!(next.physical_offsets[0], log.len() as u64);
}

#[test]
fn a_clean_restart_reads_nothing_of_the_log_again_and_arrivals_are_not_repeated() {
    let mut fixture = StoreFixture::new(FlushDiskType::Async);
    for _ in 0..100 {
        fixture.send("T", 0, b"once");
    }
    fixture.restart();
    assert_eq!(fixture.arrivals.0.lock().unwrap().len(), 100);
    let changes = fixture.disk.changes();
    assert_eq!(bodies(&fixture, "T", 0).len(), 100);
    assert_eq!(fixture.disk.changes(), changes);
}

#[test]
fn a_second_process_on_the_same_store_is_refused() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    let refused = fixture.try_open().err().unwrap();
    assert_matches!(&refused, StoreError::Disk(error) if matches!(**error, DiskError::Locked { .. }), "{refused}");
    assert_eq!(fixture.send("T", 0, b"undisturbed").queue_offset, 0);
}

#[test]
fn a_log_torn_at_any_byte_of_its_last_record_loses_that_record_and_no_other() {
    let properties = "TAGS\u{1}TagA\u{2}KEYS\u{1}k1 k2\u{2}UNIQ_KEY\u{1}0A0B\u{2}";
    for body in [&b"the last body"[..], b""] {
        let last = record("TopicA", 0, body, properties);
        for keep in sample(7, (0..=last.len()).rev()) {
            let mut fixture = StoreFixture::new(FlushDiskType::Async);
            for n in 0..3 {
                fixture.send("TopicA", 0, format!("kept {n}").as_bytes());
            }
            let result =
                fixture.put("TopicA", 0, last.clone()).recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap();
            let at = result.physical_offsets[0];
            let file =
                fixture.disk.open("/store/commitlog/00000000000000000000".as_ref(), OpenMode::Write).unwrap();
            file.zero(at + keep as u64, (last.len() - keep) as u64).unwrap();
            fixture.kill();
            let found = fixture.drain("TopicA", 0).len();
            assert_eq!(found, if keep == last.len() { 4 } else { 3 }, "{keep} of {} bytes kept", last.len());
            let next = fixture.send("TopicA", 0, b"next");
            assert_eq!(next.queue_offset, found as u64);
            fixture.kill();
            assert_eq!(fixture.drain("TopicA", 0).len(), found + 1);
        }
    }
}

#[test]
fn a_recovery_starts_at_the_checkpoint() {
    let mut fixture = StoreFixture::new(FlushDiskType::Async);
    for n in 0..60 {
        fixture.send("T", n % 2, format!("before {n}").as_bytes());
    }
    fixture.store().checkpoint().unwrap();
    let covered = fixture.store().applied();
    for n in 0..10 {
        fixture.send("T", n % 2, format!("after {n}").as_bytes());
    }
    let first = fixture.store().queue("T", 0).unwrap().unit(3).unwrap().unwrap();
    // A recovery that read what the checkpoint covers would miss this message.
    fixture.disk.corrupt("/store/commitlog/00000000000000000000".as_ref(), first.physical_offset + 4);
    fixture.kill();
    assert!(fixture.store().commit_log_max() > covered);
    assert_eq!(fixture.store().max_offset("T", 0), 35);
    assert_eq!(fixture.store().max_offset("T", 1), 35);
}

#[test]
fn without_queues_all_of_them_are_built_from_the_log() {
    let mut fixture = StoreFixture::new(FlushDiskType::Async);
    for n in 0..100 {
        fixture.send("T", n % 3, format!("{n}").as_bytes());
    }
    let before: Vec<_> = (0..3).map(|q| fixture.drain("T", q)).collect();
    fixture.store().close().unwrap();
    fixture.store = None;
    fixture.disk.remove_dir_all("/store/consumequeue".as_ref()).unwrap();
    fixture.open();
    assert_eq!(before, (0..3).map(|q| fixture.drain("T", q)).collect::<Vec<_>>());
}

#[test]
fn without_a_checkpoint_the_whole_log_is_read() {
    let mut fixture = StoreFixture::new(FlushDiskType::Async);
    for n in 0..100 {
        fixture.send("T", n % 3, format!("{n}").as_bytes());
    }
    let before: Vec<_> = (0..3).map(|q| fixture.drain("T", q)).collect();
    fixture.store().close().unwrap();
    for name in ["/store/checkpoint", "/store/checkpoint.bak"] {
        let _ = fixture.disk.remove(name.as_ref());
    }
    fixture.open();
    assert_eq!(before, (0..3).map(|q| fixture.drain("T", q)).collect::<Vec<_>>());
}

#[test]
fn a_checkpoint_that_the_log_contradicts_is_not_trusted() {
    let mut fixture = StoreFixture::new(FlushDiskType::Async);
    for n in 0..20 {
        fixture.send("T", 0, format!("{n}").as_bytes());
    }
    fixture.store().close().unwrap();
    fixture.store = None;
    let checkpoint = disk::read_file(&fixture.disk, "/store/checkpoint".as_ref()).unwrap().unwrap();
    // An operator brings back an older log and does not remove the checkpoint.
    let log = fixture.disk.open("/store/commitlog/00000000000000000000".as_ref(), OpenMode::Write).unwrap();
    log.zero(1000, 3096).unwrap();
    disk::replace_file(&fixture.disk, "/store/checkpoint".as_ref(), &checkpoint).unwrap();
    fixture.open();
    let retained = fixture.drain("T", 0);
    assert!((5..15).contains(&retained.len()), "{}", retained.len());
    assert!(fixture.store().commit_log_max() <= 1000);
    assert_eq!(fixture.send("T", 0, b"next").queue_offset, 20, "consumers have passed the others");
}

#[test]
fn a_java_brokers_checkpoint_is_trusted_as_far_as_its_times_reach() {
    let mut fixture = StoreFixture::new(FlushDiskType::Async);
    let mut times = Vec::new();
    for n in 0..200 {
        fixture.clock.0.fetch_add(1000, std::sync::atomic::Ordering::Relaxed);
        times.push(fixture.send("T", n % 3, format!("{n}").as_bytes()).store_timestamp);
    }
    let before: Vec<_> = (0..3).map(|q| fixture.drain("T", q)).collect();
    fixture.store().close().unwrap();
    fixture.store = None;
    let mut java = vec![0; 4096];
    for at in [0, 8, 16] {
        java[at..at + 8].copy_from_slice(&times[150].to_be_bytes());
    }
    disk::replace_file(&fixture.disk, "/store/checkpoint".as_ref(), &java).unwrap();
    // What lies in segments before that time is not read again.
    fixture.disk.corrupt("/store/commitlog/00000000000000000000".as_ref(), 4);
    fixture.open();
    assert_eq!(before[1..], (1..3).map(|q| fixture.drain("T", q)).collect::<Vec<_>>());
    assert_eq!(fixture.store().max_offset("T", 0), 67);
}

#[test]
fn a_recreated_topic_starts_at_zero_after_every_kind_of_shutdown() {
    for keep_checkpoint in [true, false] {
        let mut fixture = StoreFixture::new(FlushDiskType::Async);
        for _ in 0..30 {
            fixture.send("T", 0, b"old");
        }
        fixture.store().delete_topic("T").unwrap();
        assert_eq!(fixture.read("T", 0, 0).status, GetStatus::NoMatchedLogicQueue);
        assert!(!exists(&fixture.disk, "/store/consumequeue/T"));
        assert_eq!(fixture.send("T", 0, b"new 0").queue_offset, 0);
        fixture.send("T", 0, b"new 1");
        if !keep_checkpoint {
            fixture.store().write_out_queues().unwrap();
            fixture.disk.remove("/store/checkpoint".as_ref()).unwrap();
        }
        fixture.kill();
        assert_eq!(bodies(&fixture, "T", 0), ["new 0", "new 1"], "checkpoint kept: {keep_checkpoint}");
        assert_eq!(fixture.send("T", 0, b"new 2").queue_offset, 2);
    }
}

#[test]
fn a_put_into_a_deleted_queue_is_refused() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    let queue = fixture.store().queue("T", 0).unwrap();
    fixture.send("T", 0, b"old");
    fixture.store().delete_topic("T").unwrap();
    let (sender, receiver) = std::sync::mpsc::channel();
    let done =
        Box::new(move |result: Result<store::PutResult, store::StoreError>| sender.send(result).unwrap());
    fixture.store().put(store::Put { queue, records: record("T", 0, b"x", ""), wait: true, done }).unwrap();
    assert_matches!(receiver.recv_timeout(RESPONSE_TIMEOUT).unwrap(), Err(StoreError::QueueDeleted { .. }));
}

#[test]
fn keys_are_found_before_and_after_every_kind_of_shutdown() {
    let mut fixture = StoreFixture::new(FlushDiskType::Async);
    let put = |fixture: &StoreFixture, n: usize| {
        let properties = format!("KEYS\u{1}order{} all\u{2}UNIQ_KEY\u{1}UNIQ{n}\u{2}", n % 10);
        fixture
            .put("T", 0, record("T", 0, n.to_string().as_bytes(), &properties))
            .recv_timeout(RESPONSE_TIMEOUT)
            .unwrap()
            .unwrap();
    };
    let found = |fixture: &StoreFixture, key: &str| -> Vec<String> {
        let query = KeyQuery { topic: "T", key, count_max: 64, begin: 0, end: i64::MAX };
        let messages: Vec<Bytes> = fixture.store().query(&query).unwrap().messages;
        let views = messages.iter().map(|message| protocol::message::MessageView::parse(message).unwrap());
        views.map(|view| String::from_utf8(view.body.to_vec()).unwrap()).collect()
    };
    (0..50).for_each(|n| put(&fixture, n));
    fixture.store().checkpoint().unwrap();
    (50..80).for_each(|n| put(&fixture, n));
    let expected = ["73", "63", "53", "43", "33", "23", "13", "3"];
    for round in 0..4 {
        assert_eq!(found(&fixture, "order3"), expected, "round {round}");
        assert_eq!(found(&fixture, "UNIQ77"), ["77"]);
        assert_eq!(found(&fixture, "order"), [""; 0]);
        assert_eq!(found(&fixture, "all").len(), 64);
        if round % 2 == 0 { fixture.kill() } else { fixture.restart() }
    }
    fixture.power_cut(3);
    assert_eq!(found(&fixture, "order3"), expected, "recovery made everything durable");
}

#[test]
fn a_foreign_file_in_the_log_is_one_clear_error() {
    let mut fixture = StoreFixture::new(FlushDiskType::Async);
    fixture.send("T", 0, b"x");
    fixture.store().close().unwrap();
    fixture.store = None;
    fixture.disk.open("/store/commitlog/notes.txt".as_ref(), OpenMode::Create).unwrap();
    let refused = fixture.try_open().err().unwrap().to_string();
    assert!(refused.contains("notes.txt"), "{refused}");
}

/// Writes bytes into the log like a writer that ends before it could sync them.
fn write_unsynced(fixture: &StoreFixture, position: u64, bytes: &[u8]) {
    let name = format!("/store/commitlog/{:020}", position / 4096 * 4096);
    let file = fixture.disk.open(name.as_ref(), OpenMode::Write).unwrap();
    file.write_at(position % 4096, bytes).unwrap();
}

/// A record as the append thread would have stored it.
fn stored(position: u64, queue_offset: u64, body: &[u8]) -> bytes::BytesMut {
    let mut one = record("T", 0, body, "");
    protocol::message::set_offsets_and_store_time(
        &mut one,
        queue_offset,
        position,
        1_000 * crate::fixture::HOUR,
    );
    one
}

#[test]
fn what_a_recovery_makes_visible_survives_the_next_power_cut() {
    let mut fixture = StoreFixture::new(FlushDiskType::Sync);
    fixture.send("T", 0, b"acknowledged");
    let end = fixture.store().commit_log_max();
    write_unsynced(&fixture, end, &stored(end, 1, b"written, never synced"));
    // Add a record in a second segment: both must be synced.
    let written = stored(end, 1, b"written, never synced");
    let filler_at = end + written.len() as u64;
    let filler =
        [((4096 - filler_at) as u32).to_be_bytes(), protocol::message::MAGIC_FILLER.to_be_bytes()].concat();
    write_unsynced(&fixture, filler_at, &filler);
    let name = "/store/commitlog/00000000000000004096".as_ref();
    let next = fixture.disk.open(name, OpenMode::Create).unwrap();
    next.set_len(4096).unwrap();
    next.write_at(0, &stored(4096, 2, b"in the next segment")).unwrap();
    fixture.disk.sync_dir("/store/commitlog".as_ref()).unwrap();
    fixture.kill();
    assert_eq!(fixture.drain("T", 0).len(), 3);
    fixture.disk.crash();
    fixture.open();
    assert_eq!(fixture.drain("T", 0).len(), 3);
}

#[test]
fn records_after_the_truncation_point_never_come_back() {
    let mut fixture = StoreFixture::new(FlushDiskType::Sync);
    fixture.send("T", 0, b"kept");
    let end = fixture.store().commit_log_max();
    let lost = stored(end, 1, b"lost in the power cut");
    // The disk kept the second record and not the first.
    write_unsynced(&fixture, end + lost.len() as u64, &stored(end + lost.len() as u64, 2, b"stale"));
    fixture.kill();
    assert_eq!(fixture.drain("T", 0).len(), 1);
    fixture.send("T", 0, b"takes the same place.");
    assert_eq!(fixture.store().commit_log_max(), end + lost.len() as u64);
    fixture.kill();
    assert_eq!(bodies(&fixture, "T", 0), ["kept", "takes the same place."]);
}

#[test]
fn units_that_the_log_does_not_confirm_are_not_trusted() {
    let mut fixture = StoreFixture::new(FlushDiskType::Async);
    for n in 0..5 {
        fixture.send("T", 0, format!("{n}").as_bytes());
        fixture.send("U", 0, b"another queue");
    }
    fixture.store().checkpoint().unwrap();
    let stale = fixture.store().queue("U", 0).unwrap().unit(4).unwrap().unwrap();
    let path = "/store/consumequeue/T/0/00000000000000000000";
    let file = fixture.disk.open(path.as_ref(), OpenMode::Write).unwrap();
    for at in 5..15 {
        file.write_at(at * 20, &stale.encode()).unwrap();
    }
    fixture.kill();
    assert_eq!(bodies(&fixture, "T", 0), ["0", "1", "2", "3", "4"]);
    assert_eq!(fixture.send("T", 0, b"5").queue_offset, 5);
    fixture.restart();
    assert_eq!(bodies(&fixture, "T", 0).len(), 6);
    let file = disk::read_file(&fixture.disk, path.as_ref()).unwrap().unwrap();
    assert!(file[6 * 20..].iter().all(|byte| *byte == 0), "a Java broker would believe them");
}

/// A store whose log holds messages with these queue offsets, one after the other, as a Java broker may leave them.
fn log_with_offsets(offsets: &[u64]) -> StoreFixture {
    let mut config = StoreFixture::new(FlushDiskType::Async).config.clone();
    config.segment_bytes = 1 << 20;
    let mut fixture = StoreFixture::with_config(config);
    fixture.store = None;
    let name = "/store/commitlog/00000000000000000000".as_ref();
    let file = fixture.disk.open(name, OpenMode::Create).unwrap();
    file.allocate(1 << 20).unwrap();
    let mut position = 0;
    for (n, offset) in offsets.iter().enumerate() {
        let one = stored(position, *offset, n.to_string().as_bytes());
        file.write_at(position, &one).unwrap();
        position += one.len() as u64;
    }
    fixture.open();
    fixture
}

/// The bodies that a consumer gets when it reads the queue from its beginning.
fn read_bodies(fixture: &StoreFixture) -> Vec<String> {
    let (mut offset, mut found) = (fixture.store().min_offset("T", 0), Vec::new());
    while offset < fixture.store().max_offset("T", 0) {
        let result = fixture.read("T", 0, offset);
        let messages = result.slices.iter().flat_map(|slice| protocol::message::MessageView::iter(slice));
        found.extend(messages.map(|message| String::from_utf8(message.unwrap().body.to_vec()).unwrap()));
        offset = result.next_begin_offset;
    }
    found
}

#[test]
fn a_log_that_holds_a_queue_offset_twice_is_served_whole() {
    // Java lost a unit, resumed from those it had, and so issued an offset twice.
    let with_hole: Vec<u64> = (0..99).chain([100]).chain(100..105).collect();
    let twice: Vec<u64> = (0..=100).chain(100..105).collect();
    for (offsets, end) in [(with_hole, 105), (twice, 106)] {
        let mut fixture = log_with_offsets(&offsets);
        let all: Vec<_> = (0..offsets.len()).map(|n| n.to_string()).collect();
        for round in 0..3 {
            assert_eq!(read_bodies(&fixture), all, "round {round}");
            assert_eq!(fixture.store().max_offset("T", 0), end);
            if round == 0 { fixture.kill() } else { fixture.restart() }
        }
        assert_eq!(fixture.send("T", 0, b"next").queue_offset, end);
    }
}

#[test]
fn consumers_get_the_logical_offset_of_a_message_whatever_offset_it_stores() {
    let with_hole: Vec<u64> = (0..99).chain([100]).chain(100..105).collect();
    let twice: Vec<u64> = (0..=100).chain(100..105).collect();
    for offsets in [with_hole, twice] {
        let mut fixture = log_with_offsets(&offsets);
        for _ in 0..3 {
            let all = fixture.drain("T", 0);
            assert_eq!(all.len(), offsets.len());
            for (logical, (queue_offset, body)) in all.iter().enumerate() {
                assert_eq!(*queue_offset, logical as u64);
                let message = fixture.store().message_in_queue("T", 0, *queue_offset).unwrap().unwrap();
                let message = protocol::message::MessageView::parse(&message).unwrap();
                assert_eq!((message.queue_offset, message.body), (*queue_offset, &body[..]));
                // Looked up by position, the record has a different stored offset.
                let found = fixture.store().message_at(message.physical_offset).unwrap().unwrap();
                let found = fixture.store().with_logical_offset(found).unwrap();
                assert_eq!(
                    protocol::message::MessageView::parse(&found).unwrap().queue_offset,
                    *queue_offset
                );
            }
            let turn = Cell::new(false);
            let every_second = |_| turn.replace(!turn.get());
            let read = fixture
                .store()
                .read(&ReadRequest { tags: Some(&every_second), ..request("T", 0, 90) })
                .unwrap();
            let messages = read.slices.iter().flat_map(|slice| protocol::message::MessageView::iter(slice));
            let queue_offset: Vec<u64> = messages.map(|message| message.unwrap().queue_offset).collect();
            assert_eq!(queue_offset, (91..offsets.len() as u64).step_by(2).collect::<Vec<_>>());
            fixture.kill();
        }
    }
}

/// A killed store whose queue has 5 units, a gap, and then stale units past the log's end: a power cut persisted a
/// later chunk of the file but not the one before.
fn torn_queue() -> StoreFixture {
    let mut config = StoreFixture::new(FlushDiskType::Async).config.clone();
    config.queue_file_bytes = 64 * 20;
    let mut fixture = StoreFixture::with_config(config);
    (0..5).for_each(|_| _ = fixture.send("T", 0, b"kept"));
    fixture.store().checkpoint().unwrap();
    let end = fixture.store().commit_log_max();
    let file = fixture.disk.open(TORN_QUEUE.as_ref(), OpenMode::Write).unwrap();
    for at in 30..40 {
        let stale = ConsumeQueueUnit { physical_offset: end + 1000 + at * 100, bytes: 100, tags_code: 0 };
        file.write_at(at * 20, &stale.encode()).unwrap();
    }
    file.sync_data().unwrap();
    fixture.kill();
    fixture
}

const TORN_QUEUE: &str = "/store/consumequeue/T/0/00000000000000000000";

/// Lets the log grow past the units behind the gap, and checks whether the store uses them then.
fn check_torn_queue(mut fixture: StoreFixture) {
    fixture.send("T", 0, b"new");
    while fixture.store().commit_log_max() < 8192 {
        fixture.send("U", 0, &[1; 500]);
    }
    fixture.restart();
    assert_eq!(fixture.store().max_offset("T", 0), 6);
    assert_eq!(bodies(&fixture, "T", 0), ["kept", "kept", "kept", "kept", "kept", "new"]);
    let file = disk::read_file(&fixture.disk, TORN_QUEUE.as_ref()).unwrap().unwrap();
    assert_eq!(file.len(), 64 * 20);
    assert!(file[6 * 20..].iter().all(|byte| *byte == 0), "a Java broker would believe them");
}

#[test]
fn stale_units_after_a_gap_stay_invisible_when_the_log_has_grown_past_them() {
    check_torn_queue(torn_queue());
}

#[test]
fn what_a_recovery_blanked_stays_blank_after_a_clean_stop_and_a_power_cut() {
    let mut fixture = torn_queue();
    fixture.store().close().unwrap();
    fixture.disk.crash();
    fixture.open();
    check_torn_queue(fixture);
}
