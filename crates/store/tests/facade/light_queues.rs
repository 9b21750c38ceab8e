//! Tests of the light queue index across crashes, retention and corruption.

use std::assert_matches;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::Ordering;

use disk::Disk;
use doubles::sample;
use protocol::message::MessageView;
use protocol::{light_queue, properties};
use store::{FlushDiskType, GetStatus, PutResult, TimeBoundary, light_expiry_body};

use crate::fixture::{HOUR, RESPONSE_TIMEOUT, StoreFixture, exists, record, request};

const A: &str = "%LMQ%a";
const B: &str = "%LMQ%b";
const DIRECTORY: &str = "/store/light";

fn put(fixture: &StoreFixture, topic: &str, body: &[u8], queues: &[&str]) -> PutResult {
    let mut text = String::new();
    light_queue::append_placeholders(&mut text, queues);
    fixture.put(topic, 0, record(topic, 0, body, &text)).recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap()
}

/// Returns the message's position.
fn send(fixture: &StoreFixture, number: u64, queues: &[&str]) -> u64 {
    put(fixture, "T", &number.to_be_bytes(), queues).physical_offsets[0]
}

fn expire(fixture: &StoreFixture, queue: &str, last_position: u64) {
    put(fixture, light_queue::EXPIRY_TOPIC, &light_expiry_body([(queue, last_position)]), &[]);
}

/// The offset and number of each retained message. Checks the stored offsets.
fn drain(fixture: &StoreFixture, queue: &str) -> Vec<(u64, u64)> {
    let (mut next, mut found) = (fixture.store().min_offset(queue, 0), Vec::new());
    loop {
        let read_request = store::ReadRequest { count_max: 5, ..request(queue, 0, next) };
        let (result, offsets) = fixture.store().read_light(&read_request).unwrap();
        if result.status != GetStatus::Found {
            assert_eq!(next, fixture.store().max_offset(queue, 0), "{:?}", result.status);
            return found;
        }
        for (record, offset) in result.slices.iter().zip(offsets) {
            let view = MessageView::parse(record).unwrap();
            let mut offsets =
                light_queue::queue_offsets(view.properties.as_bytes(), view.physical_offset).unwrap();
            assert!(offsets.any(|entry| entry == (queue, offset)));
            found.push((offset, u64::from_be_bytes(view.body.try_into().unwrap())));
        }
        next = result.next_begin_offset;
    }
}

fn files(fixture: &StoreFixture, ending: &str) -> Vec<String> {
    let names = fixture.disk.list(DIRECTORY.as_ref()).unwrap().into_iter().map(|file| file.name);
    names.filter(|name| name.ends_with(ending)).map(|name| format!("{DIRECTORY}/{name}")).collect()
}

/// 300 messages in `A` over many runs; the first and the last are in `B` too.
fn filled() -> StoreFixture {
    let fixture = StoreFixture::new(FlushDiskType::Sync);
    for number in 0..300 {
        send(&fixture, number, if number % 299 == 0 { &[A, B] } else { &[A] });
        if number % 10 == 0 {
            fixture.store().checkpoint().unwrap();
        }
    }
    fixture
}

fn assert_filled(fixture: &StoreFixture) {
    assert_eq!(drain(fixture, A), (0..300).map(|number| (number, number)).collect::<Vec<_>>());
    assert_eq!(drain(fixture, B), [(0, 0), (1, 299)]);
}

#[test]
fn a_store_without_light_queues_has_no_file_for_them() {
    let mut fixture = StoreFixture::new(FlushDiskType::Sync);
    let mut text = String::new();
    properties::append(&mut text, properties::INNER_MULTI_DISPATCH, A);
    properties::append(&mut text, properties::INNER_MULTI_QUEUE_OFFSET, "0");
    fixture.put("T", 0, record("T", 0, b"old", &text)).recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap();
    fixture.restart();
    assert!(fixture.store().light().is_empty() && !exists(&fixture.disk, DIRECTORY));
}

#[test]
fn the_number_of_files_does_not_grow_with_the_queues() {
    let mut fixture = StoreFixture::with_config(store::StoreConfig {
        segment_bytes: 1 << 20,
        ..StoreFixture::new(FlushDiskType::Sync).config.clone()
    });
    for message in 0..10 {
        let names: Vec<_> =
            (0..500).map(|number| light_queue::queue_of("P", &format!("{message}-{number}"))).collect();
        send(&fixture, message, &names.iter().map(String::as_str).collect::<Vec<_>>());
    }
    fixture.restart();
    assert_eq!((fixture.store().light().lite_topic_count("P"), files(&fixture, "").len()), (5_000, 3));
    assert_eq!(drain(&fixture, "%LMQ%$P$7-499"), [(0, 7)]);
}

#[test]
fn a_queue_keeps_its_end_when_retention_deletes_its_messages_and_their_runs() {
    let mut fixture = filled();
    send(&fixture, 300, &["%LMQ%idle"]);
    (301..400).for_each(|number| _ = send(&fixture, number, &[A]));
    fixture.store().checkpoint().unwrap();
    assert!(files(&fixture, ".run").len() > 10);
    fixture.clock.0.fetch_add(73 * HOUR, Ordering::Relaxed);
    while fixture.store().clean(true).unwrap() > 0 {}
    assert_eq!(files(&fixture, ".run").len(), 1);
    fixture.power_cut(1);
    let (retained, min) = (drain(&fixture, A), fixture.store().min_offset(A, 0));
    assert_eq!((retained.last(), retained.len() as u64), (Some(&(398, 399)), 399 - min));
    let before = fixture.read(A, 0, 0);
    assert_eq!((before.status, before.next_begin_offset), (GetStatus::OffsetTooSmall, min));
    send(&fixture, 400, &["%LMQ%idle"]);
    assert_eq!(drain(&fixture, "%LMQ%idle"), [(1, 400)]);
}

#[test]
fn an_expiry_is_void_if_a_message_came_between() {
    let mut fixture = StoreFixture::new(FlushDiskType::Sync);
    let first = send(&fixture, 1, &[A]);
    let second = send(&fixture, 2, &[A]);
    expire(&fixture, A, first);
    fixture.restart();
    assert_eq!(drain(&fixture, A), [(0, 1), (1, 2)]);
    expire(&fixture, A, second);
    assert!(fixture.store().light().is_empty());
    send(&fixture, 3, &[A]);
    fixture.kill();
    assert_eq!(drain(&fixture, A), [(0, 3)]);
}

#[test]
fn corrupt_and_missing_files_are_rebuilt() {
    let corruptions: [fn(&StoreFixture); 5] = [
        |fixture| fixture.disk.remove_dir_all(DIRECTORY.as_ref()).unwrap(),
        |fixture| fixture.disk.corrupt(Path::new(&files(fixture, "manifest")[0]), 9),
        |fixture| fixture.disk.corrupt(Path::new(&files(fixture, ".ends")[0]), 3),
        |fixture| {
            files(fixture, ".run")
                .iter()
                .step_by(2)
                .for_each(|run| fixture.disk.remove(run.as_ref()).unwrap())
        },
        |fixture| {
            files(fixture, ".run")
                .iter()
                .zip(0..)
                .for_each(|(run, nth)| fixture.disk.corrupt(run.as_ref(), nth * 5))
        },
    ];
    for corrupt in corruptions {
        let mut fixture = filled();
        fixture.store().close().unwrap();
        corrupt(&fixture);
        fixture.open();
        assert_filled(&fixture);
        fixture.restart();
        assert_filled(&fixture);
    }
}

#[test]
fn the_first_start_with_light_queues_enabled_finds_what_an_earlier_release_skipped() {
    let mut fixture = filled();
    fixture.store().close().unwrap();
    // Such a release leaves no directory, and a checkpoint that says nothing of light queues.
    fixture.disk.remove_dir_all(DIRECTORY.as_ref()).unwrap();
    for file in ["/store/checkpoint", "/store/checkpoint.bak"] {
        fixture.disk.remove(file.as_ref()).unwrap();
    }
    fixture.open();
    assert_matches!(fixture.store().read_light(&request(A, 0, 0)), Err(store::StoreError::LightUnindexed));
    fixture.store().close().unwrap();
    fixture.config.light_enabled = true;
    fixture.open();
    assert_filled(&fixture);
    fixture.restart();
    assert_filled(&fixture);
    assert!(!fixture.store().light().may_have_lost_ends());
}

#[test]
fn a_time_finds_its_offset() {
    let fixture = StoreFixture::new(FlushDiskType::Sync);
    let time = |number| {
        let time = fixture.clock.0.fetch_add(10, Ordering::Relaxed) + 10;
        send(&fixture, number, &[A]);
        fixture.store().checkpoint().unwrap();
        time
    };
    let times: Vec<i64> = (0..60).map(time).collect();
    let offset = |time, boundary| fixture.store().offset_by_time(A, 0, time, boundary).unwrap();
    assert_eq!(
        [0, times[17], times[17] + 1, i64::MAX].map(|time| offset(time, TimeBoundary::Lower)),
        [0, 17, 18, 60]
    );
    assert_eq!(
        (offset(times[17] + 1, TimeBoundary::Upper), fixture.store().store_time(A, 0, 3).unwrap()),
        (17, Some(times[3]))
    );
}

#[test]
fn no_power_cut_gives_an_offset_that_was_read_to_another_message() {
    for seed in 0..20 {
        let mut fixture = StoreFixture::new(FlushDiskType::Async);
        (0..5).for_each(|number| _ = send(&fixture, number, &[A]));
        let seen = drain(&fixture, A);
        fixture.power_cut(seed);
        assert_eq!(drain(&fixture, A), seen);
    }
}

#[test]
fn the_queues_are_those_of_the_log_after_a_power_cut_at_any_step() {
    for seed in sample(7, 0..40) {
        let mut fixture = StoreFixture::new(FlushDiskType::Sync);
        let mut model: BTreeMap<String, Vec<(u64, u64)>> = BTreeMap::new();
        for step in 0..250 {
            let draw = runtime::hash_u64(seed << 32 | step);
            let name = format!("%LMQ%{}", (draw >> 8) % 4);
            match (draw % 25, fixture.store().light().get(&name)) {
                (0, Some(queue)) => {
                    expire(&fixture, &name, queue.last_position);
                    model.insert(name, Vec::new());
                }
                (1 | 2, _) => fixture.store().checkpoint().unwrap(),
                (3, _) => fixture.restart(),
                (4, _) => {
                    fixture.disk.power_off_after((draw >> 16) % 60);
                    let _ = fixture.store().close();
                    fixture.power_cut(draw);
                }
                _ => {
                    send(&fixture, step, &[&name]);
                    let known = model.entry(name).or_default();
                    known.push((known.len() as u64, step));
                }
            }
        }
        for (name, expected) in &model {
            assert_eq!(&drain(&fixture, name), expected, "seed {seed}, {name}");
        }
    }
}
