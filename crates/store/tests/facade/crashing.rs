//! Power cuts and kills at every step, with losses by seed: what was acknowledged is kept, nothing is served twice.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::Receiver;

use doubles::sample;
use proptest::prelude::*;
use store::{FlushDiskType, GetStatus, PutResult, StoreError};

use crate::fixture::{RESPONSE_TIMEOUT, StoreFixture, record};

type PutReceiver = Receiver<Result<PutResult, StoreError>>;

/// Queue, offset and body of every acknowledged message.
type Acked = BTreeMap<(u32, u64), Vec<u8>>;

/// For odd seeds, checkpoints buffer the units of two of the three queues.
fn fixture_for(flush: FlushDiskType, seed: u64) -> StoreFixture {
    if seed.is_multiple_of(2) { StoreFixture::new(flush) } else { StoreFixture::buffering_units(flush) }
}

/// Puts a few messages of varied sizes and collects the acknowledged ones; the disk may fail meanwhile.
fn work(fixture: &StoreFixture, round: u64, count: u64, acked: &mut Acked) {
    let mut pending: Vec<(u32, Vec<u8>, PutReceiver)> = Vec::new();
    for n in 0..count {
        let queue_id = (n % 3) as u32;
        let mut body = format!("round {round} message {n} ").into_bytes();
        body.resize(body.len() + ((n * 37 + round * 11) % 400) as usize, b'.');
        let records = record("T", queue_id, &body, &format!("KEYS\u{1}k{round}-{n}\u{2}"));
        match fixture.try_put("T", queue_id, records, true) {
            Ok(response) => pending.push((queue_id, body, response)),
            Err(_) => break,
        }
        if n % 4 == 3 {
            collect(&mut pending, acked);
        }
        if n % 10 == 9 {
            let _ = fixture.store().write_out_queues();
        }
        if n % 16 == 15 && fixture.store().checkpoint().is_err() {
            break;
        }
    }
    collect(&mut pending, acked);
}

fn collect(pending: &mut Vec<(u32, Vec<u8>, PutReceiver)>, acked: &mut Acked) {
    for (queue_id, body, response) in pending.drain(..) {
        if let Ok(Ok(result)) = response.recv_timeout(RESPONSE_TIMEOUT) {
            let known = acked.insert((queue_id, result.queue_offset), body);
            assert!(known.is_none(), "queue {queue_id} gave offset {} twice", result.queue_offset);
        }
    }
}

/// Every acknowledged message is where it was, no offset is missing, no body is there twice.
fn check(fixture: &StoreFixture, acked: &mut Acked, must_keep: bool, context: &str) {
    let mut bodies = std::collections::HashSet::new();
    for queue_id in 0..3 {
        let found = fixture.drain("T", queue_id);
        assert_eq!(found.len() as u64, fixture.store().max_offset("T", queue_id), "{context}: dense");
        for (at, (offset, body)) in found.iter().enumerate() {
            assert_eq!(at as u64, *offset, "{context}: dense");
            assert!(bodies.insert(body.clone()), "{context}: served twice");
            if let Some(expected) = acked.get(&(queue_id, *offset)) {
                assert_eq!(expected, body, "{context}: another message at queue {queue_id} offset {offset}");
            }
        }
        if must_keep {
            let missing = acked.range((queue_id, found.len() as u64)..(queue_id + 1, 0)).next();
            assert_eq!(missing, None, "{context}: an acknowledged message is missing");
        }
        for (offset, body) in found {
            acked.insert((queue_id, offset), body);
        }
        acked.retain(|(queue, offset), _| {
            *queue != queue_id || *offset < fixture.store().max_offset("T", queue_id)
        });
    }
}

#[test]
fn sync_flush_keeps_what_it_acknowledged_whenever_the_power_goes() {
    for seed in sample(7, 0..150) {
        let mut fixture = fixture_for(FlushDiskType::Sync, seed);
        let mut acked = Acked::new();
        for round in 0..4 {
            fixture.disk.power_off_after(seed * 7 % 190 + round * 13);
            work(&fixture, round, 40, &mut acked);
            fixture.power_cut(seed * 4 + round);
            check(&fixture, &mut acked, true, &format!("seed {seed} round {round}"));
        }
    }
}

#[test]
fn async_flush_keeps_what_it_acknowledged_whenever_the_process_is_killed() {
    for seed in sample(7, 0..60) {
        let mut fixture = fixture_for(FlushDiskType::Async, seed);
        let mut acked = Acked::new();
        for round in 0..4 {
            work(&fixture, round, 20 + seed % 17, &mut acked);
            fixture.kill();
            check(&fixture, &mut acked, true, &format!("seed {seed} round {round}"));
        }
    }
}

#[test]
fn async_flush_loses_only_the_end_when_the_power_goes() {
    for seed in sample(7, 0..150) {
        let mut fixture = fixture_for(FlushDiskType::Async, seed);
        let mut acked = Acked::new();
        for round in 0..4 {
            fixture.disk.power_off_after(seed * 7 % 120 + round * 13);
            work(&fixture, round, 40, &mut acked);
            fixture.power_cut(seed * 4 + round);
            check(&fixture, &mut acked, false, &format!("seed {seed} round {round}"));
        }
    }
}

#[test]
fn a_power_cut_during_recovery_loses_nothing() {
    for step in 0..60 {
        let mut fixture = fixture_for(FlushDiskType::Sync, step);
        let mut acked = Acked::new();
        work(&fixture, 0, 60, &mut acked);
        fixture.disk.crash_with(step);
        fixture.store = None;
        fixture.disk.power_off_after(step);
        let opened = fixture.try_open();
        drop(opened);
        fixture.power_cut(step + 1000);
        check(&fixture, &mut acked, true, &format!("step {step}"));
    }
}

#[test]
fn a_failed_sync_while_a_topic_is_deleted_is_fatal_and_a_full_disk_is_not() {
    for is_full in [false, true] {
        let fixture = StoreFixture::new(FlushDiskType::Sync);
        fixture.send("Gone", 0, b"old");
        if is_full {
            fixture.disk.fail_write(1, std::io::ErrorKind::StorageFull);
        } else {
            fixture.disk.fail_sync(1);
        }
        assert_eq!(fixture.store().delete_topic("Gone").is_ok(), is_full);
        assert_eq!(fixture.fatal.load(std::sync::atomic::Ordering::SeqCst), usize::from(!is_full));
    }
}

#[test]
fn a_power_cut_while_a_topic_is_deleted_leaves_it_whole_or_gone() {
    for step in 0..40 {
        let mut fixture = StoreFixture::new(FlushDiskType::Sync);
        for _ in 0..50 {
            fixture.send("Gone", 0, b"old");
            fixture.send("T", 0, b"stays");
        }
        fixture.disk.power_off_after(step);
        let _ = fixture.store().delete_topic("Gone");
        fixture.power_cut(step);
        assert_eq!(fixture.drain("T", 0).len(), 50, "step {step}");
        let left = fixture.store().max_offset("Gone", 0);
        assert!(left == 0 || left == 50, "step {step}: {left}");
        fixture.store().delete_topic("Gone").unwrap();
        assert_eq!(fixture.send("Gone", 0, b"new").queue_offset, 0);
        fixture.power_cut(step);
        assert_eq!(fixture.drain("Gone", 0), [(0, b"new".to_vec())], "step {step}");
    }
}

#[test]
fn a_power_cut_during_retention_loses_no_retained_message() {
    for step in 0..30 {
        let mut fixture = StoreFixture::new(FlushDiskType::Sync);
        for n in 0..200u32 {
            fixture.send("T", n % 2, &[1; 50]);
        }
        fixture.store().checkpoint().unwrap();
        fixture.clock.0.store(i64::MAX / 2, std::sync::atomic::Ordering::Relaxed);
        fixture.disk.power_off_after(step);
        let _ = fixture.store().clean(true);
        fixture.power_cut(step);
        for queue_id in 0..2 {
            let store = fixture.store();
            assert_eq!(store.max_offset("T", queue_id), 100, "step {step}");
            let found = fixture.drain("T", queue_id);
            assert_eq!(found.len() as u64, 100 - store.min_offset("T", queue_id), "step {step}");
        }
    }
}

#[test]
fn readers_concurrent_with_writers_see_a_growing_prefix() {
    let fixture = Arc::new(StoreFixture::new(FlushDiskType::Async));
    std::thread::scope(|scope| {
        for writer in 0..3u32 {
            let fixture = fixture.clone();
            scope.spawn(move || {
                let responses: Vec<_> = (0..300u32)
                    .map(|n| {
                        let body = [writer.to_be_bytes(), n.to_be_bytes()].concat();
                        fixture.put("T", 0, record("T", 0, &body, ""))
                    })
                    .collect();
                for response in responses {
                    response.recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap();
                }
            });
        }
        scope.spawn(|| {
            let mut seen = 0;
            while seen < 900 {
                let result = fixture.read("T", 0, seen);
                let is_end = matches!(
                    result.status,
                    GetStatus::OffsetOverflowOne
                        | GetStatus::NoMessageInQueue
                        | GetStatus::NoMatchedLogicQueue
                );
                if is_end {
                    std::thread::yield_now();
                    continue;
                }
                assert_eq!(result.status, GetStatus::Found);
                for slice in &result.slices {
                    for view in protocol::message::MessageView::iter(slice) {
                        let view = view.unwrap();
                        view.verify_crc().unwrap();
                        assert_eq!(view.queue_offset, seen);
                        seen += 1;
                    }
                }
                if seen % 7 == 0 {
                    fixture.store().write_out_queues().unwrap();
                }
            }
        });
    });
    // The order of one producer's messages is kept.
    let mut next = [0u32; 3];
    for (_, body) in fixture.drain("T", 0) {
        let writer = u32::from_be_bytes(body[..4].try_into().unwrap()) as usize;
        assert_eq!(u32::from_be_bytes(body[4..].try_into().unwrap()), next[writer]);
        next[writer] += 1;
    }
    assert_eq!(next, [300; 3]);
}

#[derive(Debug, Clone)]
enum Op {
    Send(u32, usize),
    Batch(u32, usize),
    WriteOut,
    Checkpoint,
    Kill,
    Restart,
    Delete,
}

fn step() -> impl Strategy<Value = Op> {
    prop_oneof![
        8 => (0..3u32, 0..900usize).prop_map(|(queue, len)| Op::Send(queue, len)),
        2 => (0..3u32, 1..5usize).prop_map(|(queue, count)| Op::Batch(queue, count)),
        1 => Just(Op::WriteOut),
        1 => Just(Op::Checkpoint),
        1 => Just(Op::Kill),
        1 => Just(Op::Restart),
        1 => Just(Op::Delete),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn a_store_behaves_as_lists_of_bodies_do(steps in prop::collection::vec(step(), 1..80), sync: bool) {
        let flush = if sync { FlushDiskType::Sync } else { FlushDiskType::Async };
        let mut fixture = StoreFixture::new(flush);
        let mut model: [Vec<Vec<u8>>; 3] = Default::default();
        for (at, step) in steps.into_iter().enumerate() {
            match step {
                Op::Send(queue, len) => {
                    let mut body = at.to_be_bytes().to_vec();
                    body.resize(len.max(8), 1);
                    let result = fixture.send("T", queue, &body);
                    prop_assert_eq!(result.queue_offset, model[queue as usize].len() as u64);
                    model[queue as usize].push(body);
                }
                Op::Batch(queue, count) => {
                    let mut records = bytes::BytesMut::new();
                    for n in 0..count {
                        let body = [at.to_be_bytes(), n.to_be_bytes()].concat();
                        crate::fixture::add_record(&mut records, "T", queue, &body, "", 0);
                        model[queue as usize].push(body);
                    }
                    fixture.put("T", queue, records).recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap();
                }
                Op::WriteOut => fixture.store().write_out_queues().unwrap(),
                Op::Checkpoint => fixture.store().checkpoint().unwrap(),
                Op::Kill => fixture.kill(),
                Op::Restart => fixture.restart(),
                Op::Delete => {
                    fixture.store().delete_topic("T").unwrap();
                    model = Default::default();
                }
            }
        }
        for (queue, bodies) in model.iter().enumerate() {
            let expected: Vec<_> = (0u64..).zip(bodies.iter().cloned()).collect();
            prop_assert_eq!(fixture.drain("T", queue as u32), expected);
        }
    }
}

#[test]
fn no_properties_that_a_producer_can_send_make_a_recovery_cut_the_log() {
    for zeros in [0, 1, 500, 511, 512, 513, 5000] {
        let mut config = StoreFixture::new(FlushDiskType::Async).config.clone();
        config.segment_bytes = 65_536;
        let mut fixture = StoreFixture::with_config(config);
        fixture.send("T", 0, b"before");
        let hole = format!("A\u{1}{}\u{2}B\u{1}b\u{2}", "\0".repeat(zeros));
        let stored =
            fixture.put("T", 0, record("T", 0, b"hole", &hole)).recv_timeout(RESPONSE_TIMEOUT).unwrap();
        match stored {
            Ok(_) => assert!(zeros < 512),
            Err(error) => assert_matches!(error, StoreError::ZeroRunInProperties { at: 0, .. }, "{error}"),
        }
        fixture.send("T", 0, b"after");
        let acked = fixture.drain("T", 0);
        fixture.kill();
        assert_eq!(fixture.drain("T", 0), acked, "{zeros} zeros");
        assert_eq!(acked.last().unwrap().1, b"after");
    }
}
