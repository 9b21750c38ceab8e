//! Tests of puts: offsets, order, log bytes and acknowledgements.

use std::assert_matches;
use std::sync::atomic::Ordering;
use std::sync::mpsc::channel;
use std::thread::ThreadId;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use disk::{Disk, OpenMode};
use protocol::message::{MAGIC_FILLER, MessageView};
use store::{FlushDiskType, Put, PutResult, PutStatus, ReplicationMode, StoreError};

use crate::fixture::{FULL, HOUR, RESPONSE_TIMEOUT, StoreFixture, add_record, record};

#[test]
fn a_stored_message_has_its_offsets() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    for n in 0..5u64 {
        let result = fixture.send("TopicA", 1, b"body");
        assert_eq!((result.status, result.queue_offset), (PutStatus::Ok, n));
        let message = fixture.store().message_at(result.physical_offsets[0]).unwrap().unwrap();
        let view = MessageView::parse(&message).unwrap();
        assert_eq!((view.queue_offset, view.physical_offset), (n, result.physical_offsets[0]));
        assert_eq!(view.store_timestamp, result.store_timestamp);
        view.verify_crc().unwrap();
    }
    assert_eq!(fixture.arrivals.0.lock().unwrap().len(), 5);
    assert_eq!(fixture.store().stats().unwrap().put_messages, 5);
}

#[test]
fn the_records_of_one_put_get_consecutive_offsets() {
    let fixture = StoreFixture::new(FlushDiskType::Sync);
    fixture.send("TopicA", 0, b"before");
    let mut records = BytesMut::new();
    for body in [b"one", b"two"] {
        add_record(&mut records, "TopicA", 0, body, "", 0);
    }
    let result = fixture.put("TopicA", 0, records).recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap();
    assert_eq!(result.queue_offset, 1);
    assert_eq!(result.physical_offsets.len(), 2);
    let bodies: Vec<_> = fixture.drain("TopicA", 0).into_iter().map(|(_, body)| body).collect();
    assert_eq!(bodies, [b"before".to_vec(), b"one".to_vec(), b"two".to_vec()]);
}

#[test]
fn a_segment_ends_with_a_filler_and_the_message_starts_the_next() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    let len = record("T", 0, &[7; 1000], "").len();
    let mut positions = Vec::new();
    for _ in 0..5 {
        positions.push(fixture.send("T", 0, &[7; 1000]).physical_offsets[0]);
    }
    let end_of_third = 3 * len as u64;
    assert_eq!(positions[2..], [2 * len as u64, 4096, 4096 + len as u64]);
    let log = fixture.log(8192);
    let left = 4096 - end_of_third as u32;
    assert_eq!(log[end_of_third as usize..][..4], left.to_be_bytes());
    assert_eq!(log[end_of_third as usize + 4..][..4], MAGIC_FILLER.to_be_bytes());
    assert_eq!(fixture.drain("T", 0).len(), 5);
}

#[test]
fn a_record_that_leaves_exactly_a_filler_fits_and_one_byte_more_does_not() {
    let empty = record("T", 0, b"", "").len();
    for (body, second) in [(4096 - 8 - empty, 4096), (4096 - 9 - empty, 4096)] {
        let fixture = StoreFixture::new(FlushDiskType::Async);
        assert_eq!(fixture.send("T", 0, &vec![1; body]).physical_offsets[0], 0);
        assert_eq!(fixture.send("T", 0, b"next").physical_offsets[0], second);
    }
    let fixture = StoreFixture::new(FlushDiskType::Async);
    let too_large = fixture.put("T", 0, record("T", 0, &vec![1; 4096 - 7 - empty], ""));
    assert_matches!(too_large.recv_timeout(RESPONSE_TIMEOUT).unwrap(), Err(StoreError::TooLarge { .. }));
    assert_eq!(fixture.send("T", 0, b"goes on").queue_offset, 0);
}

/// Puts three messages and appends them inline. Returns the threads that completed them.
fn append_own(fixture: &StoreFixture, first_offset: u64) -> Vec<ThreadId> {
    let (sender, responses) = channel();
    for n in 0..3u8 {
        let sender = sender.clone();
        let done = Box::new(move |result: Result<PutResult, StoreError>| {
            let _ = sender.send((std::thread::current().id(), result.unwrap().queue_offset));
        });
        let queue = fixture.store().queue("T", 0).unwrap();
        fixture
            .store()
            .put_deferred(Put { queue, records: record("T", 0, &[n], ""), wait: true, done })
            .unwrap();
    }
    fixture.store().append_inline();
    let responses = (0..3).map(|n| {
        let (thread, offset) = responses.recv_timeout(RESPONSE_TIMEOUT).unwrap();
        assert_eq!(offset, first_offset + n);
        thread
    });
    responses.collect()
}

#[test]
fn a_thread_that_appends_its_own_puts_completes_them_itself() {
    let here = std::thread::current().id();
    let fixture = StoreFixture::new(FlushDiskType::Async);
    // The store's own thread takes what it finds while it is awake, as at its start.
    let deadline = Instant::now() + RESPONSE_TIMEOUT;
    let mut rounds = 1;
    while append_own(&fixture, 3 * (rounds - 1)) != [here; 3] {
        assert!(Instant::now() < deadline, "the store's thread always answers");
        rounds += 1;
    }
    assert_eq!(fixture.drain("T", 0).len() as u64, 3 * rounds);
    // With SYNC_FLUSH the flush thread completes them, unless they are already flushed.
    let fixture = StoreFixture::new(FlushDiskType::Sync);
    append_own(&fixture, 0);
    assert_eq!(fixture.drain("T", 0).len(), 3);
}

#[test]
fn a_close_appends_the_puts_that_their_caller_did_not() {
    let mut fixture = StoreFixture::new(FlushDiskType::Async);
    let queue = fixture.store().queue("T", 0).unwrap();
    let (sender, responses) = channel();
    let done = Box::new(move |result: Result<PutResult, StoreError>| _ = sender.send(result.is_ok()));
    fixture
        .store()
        .put_deferred(Put { queue, records: record("T", 0, b"left", ""), wait: true, done })
        .unwrap();
    fixture.restart();
    assert!(responses.try_recv().unwrap());
    assert_eq!(fixture.drain("T", 0), [(0, b"left".to_vec())]);
}

#[test]
fn threads_that_append_by_turns_leave_no_hole() {
    const EACH: u64 = 200;
    let fixture = StoreFixture::new(FlushDiskType::Async);
    let (sender, responses) = channel();
    std::thread::scope(|scope| {
        for thread in 0..4u8 {
            let (store, sender) = (fixture.store().clone(), sender.clone());
            scope.spawn(move || {
                for n in 0..EACH {
                    let sender = sender.clone();
                    let done = Box::new(move |result: Result<PutResult, StoreError>| {
                        let _ = sender.send(result.unwrap().queue_offset);
                    });
                    let queue = store.queue("T", 0).unwrap();
                    let put = Put { queue, records: record("T", 0, &[thread; 40], ""), wait: true, done };
                    if thread == 0 {
                        store.put(put).unwrap();
                    } else {
                        store.put_deferred(put).unwrap();
                        if n % 3 == 2 || n + 1 == EACH {
                            store.append_inline();
                        }
                    }
                }
            });
        }
    });
    let mut offsets: Vec<_> =
        (0..4 * EACH).map(|_| responses.recv_timeout(RESPONSE_TIMEOUT).unwrap()).collect();
    offsets.sort_unstable();
    assert_eq!(offsets, (0..4 * EACH).collect::<Vec<_>>());
    assert_eq!(fixture.drain("T", 0).len() as u64, 4 * EACH);
}

#[test]
fn a_put_that_is_not_whole_records_is_refused_and_leaves_no_hole() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    let good = record("T", 0, b"good", "");
    let mut torn = good.clone();
    torn.truncate(good.len() - 1);
    let mut second_torn = good;
    second_torn.extend_from_slice(&torn);
    let foreign = record("T", 1, b"other queue", "");
    for records in [torn, second_torn, foreign, BytesMut::new()] {
        let response = fixture.put("T", 0, records).recv_timeout(RESPONSE_TIMEOUT).unwrap();
        assert_matches!(response, Err(StoreError::InvalidRecords { .. }));
    }
    let result = fixture.send("T", 0, b"good");
    assert_eq!((result.queue_offset, result.physical_offsets[0]), (0, 0));
}

#[test]
fn half_and_rolled_back_messages_are_in_the_log_and_in_no_queue() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    fixture.send("T", 0, b"first");
    for sys_flag in [4, 12] {
        let mut half = BytesMut::new();
        add_record(&mut half, "T", 0, b"half", "", sys_flag);
        let result = fixture.put("T", 0, half).recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap();
        let message = fixture.store().message_at(result.physical_offsets[0]).unwrap().unwrap();
        assert_eq!(MessageView::parse(&message).unwrap().queue_offset, 0);
    }
    assert_eq!(fixture.send("T", 0, b"second").queue_offset, 1);
    assert_eq!(fixture.drain("T", 0).len(), 2);
}

#[test]
fn store_times_stand_still_while_a_clock_is_adjusted() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    let first = fixture.send("T", 0, b"1").store_timestamp;
    fixture.clock.0.fetch_sub(500, Ordering::Relaxed);
    assert_eq!(fixture.send("T", 0, b"2").store_timestamp, first);
    fixture.clock.0.fetch_add(505, Ordering::Relaxed);
    assert_eq!(fixture.send("T", 0, b"3").store_timestamp, first + 5);
}

#[test]
fn a_delayed_message_has_its_due_time_as_tags_code() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    let topic = protocol::topic::SCHEDULE;
    for (delay, seconds) in [("1", 1), ("18", 7200), ("99", 7200)] {
        let records = record(topic, 0, b"later", &format!("DELAY\u{1}{delay}\u{2}TAGS\u{1}TagA\u{2}"));
        let result = fixture.put(topic, 0, records).recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap();
        let unit = fixture.store().queue(topic, 0).unwrap().unit(result.queue_offset).unwrap().unwrap();
        assert_eq!(unit.tags_code, result.store_timestamp + seconds * 1000);
    }
    let records = record("T", 0, b"now", "DELAY\u{1}3\u{2}TAGS\u{1}TagA\u{2}");
    fixture.put("T", 0, records).recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap();
    assert_eq!(fixture.store().queue("T", 0).unwrap().unit(0).unwrap().unwrap().tags_code, 2_598_919);
}

#[test]
fn a_message_is_acknowledged_and_visible_only_once_it_is_on_the_disk() {
    let fixture = StoreFixture::new(FlushDiskType::Sync);
    let before = fixture.disk.syncs();
    let result = fixture.send("T", 0, b"kept");
    assert!(fixture.disk.syncs() > before);
    assert_eq!(fixture.store().flushed(), fixture.store().commit_log_max());
    assert_eq!(result.queue_offset, 0);
    assert_eq!(fixture.store().max_offset("T", 0), 1);
}

#[test]
fn a_failed_sync_is_fatal_and_nothing_waiting_is_acknowledged() {
    let mut fixture = StoreFixture::new(FlushDiskType::Sync);
    fixture.send("T", 0, b"kept");
    fixture.disk.fail_sync(1);
    let response =
        fixture.put("T", 0, record("T", 0, b"who knows", "")).recv_timeout(RESPONSE_TIMEOUT).unwrap();
    assert_matches!(response, Err(StoreError::Failed));
    let deadline = Instant::now() + RESPONSE_TIMEOUT;
    while fixture.fatal.load(Ordering::SeqCst) == 0 {
        assert!(Instant::now() < deadline, "the process is to be ended");
        std::thread::yield_now();
    }
    assert!(fixture.try_put("T", 0, record("T", 0, b"more", ""), true).is_err());
    assert_eq!(fixture.drain("T", 0).len(), 1);
    fixture.power_cut(1);
    assert_eq!(fixture.drain("T", 0)[0].1, b"kept");
}

#[test]
fn a_full_disk_refuses_messages_and_what_was_refused_never_appears() {
    let mut fixture = StoreFixture::new(FlushDiskType::Async);
    fixture.send("T", 0, b"before");
    fixture.disk.fail_write(1, FULL);
    let response =
        fixture.put("T", 0, record("T", 0, b"refused", "")).recv_timeout(RESPONSE_TIMEOUT).unwrap();
    assert_matches!(response, Err(StoreError::DiskFull { .. }));
    assert_matches!(
        fixture.try_put("T", 0, record("T", 0, b"x", ""), true),
        Err(StoreError::DiskFull { .. })
    );
    fixture.kill();
    assert_eq!(fixture.drain("T", 0), [(0, b"before".to_vec())]);
    assert_eq!(fixture.send("T", 0, b"after").queue_offset, 1);
}

#[test]
fn the_gate_opens_again_when_space_returns() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    fixture.send("T", 0, b"before");
    fixture.disk.set_capacity(Some(6_000));
    assert!(!fixture.store().is_disk_full());
    fixture.disk.set_capacity(Some(4_400));
    fixture.store().clean(false).unwrap();
    assert!(fixture.store().is_disk_full());
    let refused = fixture.try_put("T", 0, record("T", 0, b"x", ""), true).err().unwrap();
    assert_matches!(refused, StoreError::DiskFull { .. }, "{refused}");
    fixture.disk.set_capacity(None);
    fixture.store().clean(false).unwrap();
    assert_eq!(fixture.send("T", 0, b"after").queue_offset, 1);
}

#[test]
fn only_a_put_that_waits_is_acknowledged_after_the_slave() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    fixture.store().set_replication(ReplicationMode::Awaited);
    let waits = fixture.put("T", 0, record("T", 0, b"waits", ""));
    let no_wait = fixture.try_put("T", 0, record("T", 0, b"hurries", ""), false).unwrap();
    let no_wait_result = no_wait.recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap();
    assert_eq!(no_wait_result.status, PutStatus::Ok);
    assert_eq!(fixture.drain("T", 0).len(), 2, "consumers do not wait for the slave");
    assert!(waits.try_recv().is_err());
    assert_eq!(no_wait_result.queue_offset, 1);
    fixture.store().on_replicated(no_wait_result.physical_offsets[0] - 1);
    assert!(waits.try_recv().is_err());
    fixture.store().on_replicated(no_wait_result.physical_offsets[0]);
    assert_eq!(waits.recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap().status, PutStatus::Ok);
}

#[test]
fn an_unresponsive_slave_costs_a_timeout_and_a_missing_one_nothing() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    fixture.store().set_replication(ReplicationMode::Awaited);
    let waits = fixture.put("T", 0, record("T", 0, b"waits", ""));
    let no_wait = fixture.try_put("T", 0, record("T", 0, b"marks the end", ""), false).unwrap();
    no_wait.recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap();
    fixture.store().time_out_puts(Instant::now());
    assert!(waits.try_recv().is_err());
    fixture.store().time_out_puts(Instant::now() + Duration::from_secs(3));
    assert_eq!(waits.recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap().status, PutStatus::FlushSlaveTimeout);
    fixture.store().set_replication(ReplicationMode::Unavailable);
    assert_eq!(fixture.send("T", 0, b"alone").status, PutStatus::SlaveNotAvailable);
    fixture.store().set_replication(ReplicationMode::Off);
    assert_eq!(fixture.send("T", 0, b"single").status, PutStatus::Ok);
}

#[test]
fn a_closed_store_refuses_puts_and_has_completed_all_earlier_ones() {
    let fixture = StoreFixture::new(FlushDiskType::Sync);
    let responses: Vec<_> = (0..50).map(|_| fixture.put("T", 0, record("T", 0, b"in time", ""))).collect();
    fixture.store().close().unwrap();
    for response in responses {
        response.recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap();
    }
    let late = fixture.try_put("T", 0, record("T", 0, b"late", ""), true);
    assert_matches!(late, Err(StoreError::ShuttingDown));
    fixture.store().close().unwrap();
}

#[test]
fn a_refused_write_leaves_neither_bytes_nor_a_hole_in_the_offsets() {
    let mut fixture = StoreFixture::new(FlushDiskType::Async);
    fixture.send("T", 0, b"before");
    let end = fixture.store().commit_log_max();
    // The disk took the bytes of the record and then said that it is full.
    let mut partial = record("T", 0, b"refused", "");
    protocol::message::set_offsets_and_store_time(&mut partial, 1, end, 1);
    let file = fixture.disk.open("/store/commitlog/00000000000000000000".as_ref(), OpenMode::Write).unwrap();
    file.write_at(end, &partial).unwrap();
    fixture.disk.fail_write(1, FULL);
    let response =
        fixture.put("T", 0, record("T", 0, b"refused", "")).recv_timeout(RESPONSE_TIMEOUT).unwrap();
    assert_matches!(response, Err(StoreError::DiskFull { .. }));
    fixture.kill();
    assert_eq!(fixture.drain("T", 0).len(), 1);
    fixture.disk.fail_write(1, FULL);
    let response =
        fixture.put("T", 0, record("T", 0, b"refused", "")).recv_timeout(RESPONSE_TIMEOUT).unwrap();
    assert!(response.is_err());
    fixture.store().clean(false).unwrap();
    let after = fixture.send("T", 0, b"after");
    assert_eq!((after.queue_offset, after.physical_offsets[0]), (1, end));
    assert_eq!(fixture.drain("T", 0).len(), 2);
}

#[test]
fn a_delay_is_counted_from_what_the_clock_shows_after_it_was_set_back() {
    let fixture = StoreFixture::new(FlushDiskType::Async);
    let before = fixture.send("T", 0, b"x").store_timestamp;
    fixture.clock.0.store(before - HOUR, Ordering::Relaxed);
    let records = record("SCHEDULE_TOPIC_XXXX", 0, b"later", "DELAY\u{1}1\u{2}");
    let put = fixture.put("SCHEDULE_TOPIC_XXXX", 0, records).recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap();
    assert_eq!(put.store_timestamp, before - HOUR);
    let unit = fixture.store().queue("SCHEDULE_TOPIC_XXXX", 0).unwrap().unit(0).unwrap().unwrap();
    assert_eq!(unit.tags_code, before - HOUR + 1_000, "it is due in a second");
}
