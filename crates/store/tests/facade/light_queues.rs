//! Light queues: one index for all of them, which follows the log through crashes, retention and damage.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::Ordering;

use disk::Disk;
use protocol::message::MessageView;
use protocol::{light, properties};
use store::{Boundary, FlushDiskType, GetStatus, PutResult, light_expiry_body};

use crate::rig::{ANSWERED_WITHIN, HOUR, Rig, exists, record, request};

const A: &str = "%LMQ%a";
const B: &str = "%LMQ%b";
const DIRECTORY: &str = "/store/light";

fn put(rig: &Rig, topic: &str, body: &[u8], queues: &[&str]) -> PutResult {
    let mut text = String::new();
    light::reserve(&mut text, queues);
    rig.put(topic, 0, record(topic, 0, body, &text)).recv_timeout(ANSWERED_WITHIN).unwrap().unwrap()
}

/// Returns the message's position.
fn send(rig: &Rig, number: u64, queues: &[&str]) -> u64 {
    put(rig, "T", &number.to_be_bytes(), queues).physical_offsets[0]
}

fn expire(rig: &Rig, queue: &str, last_position: u64) {
    put(rig, light::EXPIRY_TOPIC, &light_expiry_body([(queue, last_position)]), &[]);
}

/// The offset and the number of each kept message, which bears that offset.
fn drain(rig: &Rig, queue: &str) -> Vec<(u64, u64)> {
    let (mut next, mut found) = (rig.store().min_offset(queue, 0), Vec::new());
    loop {
        let asked = store::ReadRequest { count_max: 5, ..request(queue, 0, next) };
        let (result, offsets) = rig.store().read_light(&asked).unwrap();
        if result.status != GetStatus::Found {
            assert_eq!(next, rig.store().max_offset(queue, 0), "{:?}", result.status);
            return found;
        }
        for (record, offset) in result.slices.iter().zip(offsets) {
            let view = MessageView::parse(record).unwrap();
            let mut places = light::places(view.properties.as_bytes(), view.physical_offset).unwrap();
            assert!(places.any(|place| place == (queue, offset)));
            found.push((offset, u64::from_be_bytes(view.body.try_into().unwrap())));
        }
        next = result.next_begin_offset;
    }
}

fn files(rig: &Rig, ending: &str) -> Vec<String> {
    let names = rig.disk.list(DIRECTORY.as_ref()).unwrap().into_iter().map(|file| file.name);
    names.filter(|name| name.ends_with(ending)).map(|name| format!("{DIRECTORY}/{name}")).collect()
}

/// 300 messages in `A` over many runs; the first and the last are in `B` too.
fn filled() -> Rig {
    let rig = Rig::new(FlushDiskType::Sync);
    for number in 0..300 {
        send(&rig, number, if number % 299 == 0 { &[A, B] } else { &[A] });
        if number % 10 == 0 {
            rig.store().checkpoint().unwrap();
        }
    }
    rig
}

fn assert_filled(rig: &Rig) {
    assert_eq!(drain(rig, A), (0..300).map(|number| (number, number)).collect::<Vec<_>>());
    assert_eq!(drain(rig, B), [(0, 0), (1, 299)]);
}

#[test]
fn a_store_without_light_queues_has_no_file_for_them() {
    let mut rig = Rig::new(FlushDiskType::Sync);
    let mut text = String::new();
    properties::append(&mut text, properties::INNER_MULTI_DISPATCH, A);
    properties::append(&mut text, properties::INNER_MULTI_QUEUE_OFFSET, "0");
    rig.put("T", 0, record("T", 0, b"old", &text)).recv_timeout(ANSWERED_WITHIN).unwrap().unwrap();
    rig.restart();
    assert!(rig.store().light().is_empty() && !exists(&rig.disk, DIRECTORY));
}

#[test]
fn the_number_of_files_does_not_grow_with_the_queues() {
    let mut rig = Rig::with(store::StoreConfig {
        segment_bytes: 1 << 20,
        ..Rig::new(FlushDiskType::Sync).config.clone()
    });
    for message in 0..10 {
        let names: Vec<_> =
            (0..500).map(|number| light::queue_of("P", &format!("{message}-{number}"))).collect();
        send(&rig, message, &names.iter().map(String::as_str).collect::<Vec<_>>());
    }
    rig.restart();
    assert_eq!((rig.store().light().count_of("P"), files(&rig, "").len()), (5_000, 3));
    assert_eq!(drain(&rig, "%LMQ%$P$7-499"), [(0, 7)]);
}

#[test]
fn a_queue_keeps_its_end_when_retention_deletes_its_messages_and_their_runs() {
    let mut rig = filled();
    send(&rig, 300, &["%LMQ%idle"]);
    (301..400).for_each(|number| _ = send(&rig, number, &[A]));
    rig.store().checkpoint().unwrap();
    assert!(files(&rig, ".run").len() > 10);
    rig.clock.0.fetch_add(73 * HOUR, Ordering::Relaxed);
    while rig.store().clean(true).unwrap() > 0 {}
    assert_eq!(files(&rig, ".run").len(), 1);
    rig.power_cut(1);
    let (kept, min) = (drain(&rig, A), rig.store().min_offset(A, 0));
    assert_eq!((kept.last(), kept.len() as u64), (Some(&(398, 399)), 399 - min));
    let before = rig.read(A, 0, 0);
    assert_eq!((before.status, before.next_begin_offset), (GetStatus::OffsetTooSmall, min));
    send(&rig, 400, &["%LMQ%idle"]);
    assert_eq!(drain(&rig, "%LMQ%idle"), [(1, 400)]);
}

#[test]
fn an_expiry_is_void_if_a_message_came_between() {
    let mut rig = Rig::new(FlushDiskType::Sync);
    let first = send(&rig, 1, &[A]);
    let second = send(&rig, 2, &[A]);
    expire(&rig, A, first);
    rig.restart();
    assert_eq!(drain(&rig, A), [(0, 1), (1, 2)]);
    expire(&rig, A, second);
    assert!(rig.store().light().is_empty());
    send(&rig, 3, &[A]);
    rig.kill();
    assert_eq!(drain(&rig, A), [(0, 3)]);
}

#[test]
fn damaged_and_missing_files_are_built_again() {
    let harms: [fn(&Rig); 5] = [
        |rig| rig.disk.remove_dir_all(DIRECTORY.as_ref()).unwrap(),
        |rig| rig.disk.damage(Path::new(&files(rig, "manifest")[0]), 9),
        |rig| rig.disk.damage(Path::new(&files(rig, ".ends")[0]), 3),
        |rig| files(rig, ".run").iter().step_by(2).for_each(|run| rig.disk.remove(run.as_ref()).unwrap()),
        |rig| {
            files(rig, ".run").iter().zip(0..).for_each(|(run, nth)| rig.disk.damage(run.as_ref(), nth * 5))
        },
    ];
    for harm in harms {
        let mut rig = filled();
        rig.store().close().unwrap();
        harm(&rig);
        rig.open();
        assert_filled(&rig);
        rig.restart();
        assert_filled(&rig);
    }
}

#[test]
fn the_first_start_with_light_queues_enabled_finds_what_an_earlier_release_passed() {
    let mut rig = filled();
    rig.store().close().unwrap();
    // Such a release leaves no directory, and a checkpoint that says nothing of light queues.
    rig.disk.remove_dir_all(DIRECTORY.as_ref()).unwrap();
    for file in ["/store/checkpoint", "/store/checkpoint.bak"] {
        rig.disk.remove(file.as_ref()).unwrap();
    }
    rig.open();
    assert!(matches!(rig.store().read_light(&request(A, 0, 0)), Err(store::StoreError::LightUnsearched)));
    rig.store().close().unwrap();
    rig.config.light_enabled = true;
    rig.open();
    assert_filled(&rig);
    rig.restart();
    assert_filled(&rig);
    assert!(!rig.store().light().may_lack_ends());
}

#[test]
fn a_time_finds_its_offset() {
    let rig = Rig::new(FlushDiskType::Sync);
    let time = |number| {
        let time = rig.clock.0.fetch_add(10, Ordering::Relaxed) + 10;
        send(&rig, number, &[A]);
        rig.store().checkpoint().unwrap();
        time
    };
    let times: Vec<i64> = (0..60).map(time).collect();
    let offset = |time, boundary| rig.store().offset_by_time(A, 0, time, boundary).unwrap();
    assert_eq!(
        [0, times[17], times[17] + 1, i64::MAX].map(|time| offset(time, Boundary::Lower)),
        [0, 17, 18, 60]
    );
    assert_eq!(
        (offset(times[17] + 1, Boundary::Upper), rig.store().store_time(A, 0, 3).unwrap()),
        (17, Some(times[3]))
    );
}

#[test]
fn no_power_cut_gives_an_offset_that_was_read_to_another_message() {
    for seed in 0..20 {
        let mut rig = Rig::new(FlushDiskType::Async);
        (0..5).for_each(|number| _ = send(&rig, number, &[A]));
        let seen = drain(&rig, A);
        rig.power_cut(seed);
        assert_eq!(drain(&rig, A), seen);
    }
}

#[test]
fn the_queues_are_those_of_the_log_after_a_power_cut_at_any_step() {
    for seed in 0..40 {
        let mut rig = Rig::new(FlushDiskType::Sync);
        let mut model: BTreeMap<String, Vec<(u64, u64)>> = BTreeMap::new();
        for step in 0..250 {
            let draw = runtime::mix(seed << 32 | step);
            let name = format!("%LMQ%{}", (draw >> 8) % 4);
            match (draw % 25, rig.store().light().get(&name)) {
                (0, Some(queue)) => {
                    expire(&rig, &name, queue.last_position);
                    model.insert(name, Vec::new());
                }
                (1 | 2, _) => rig.store().checkpoint().unwrap(),
                (3, _) => rig.restart(),
                (4, _) => {
                    rig.disk.power_off_after((draw >> 16) % 60);
                    let _ = rig.store().close();
                    rig.power_cut(draw);
                }
                _ => {
                    send(&rig, step, &[&name]);
                    let known = model.entry(name).or_default();
                    known.push((known.len() as u64, step));
                }
            }
        }
        for (name, expected) in &model {
            assert_eq!(&drain(&rig, name), expected, "seed {seed}, {name}");
        }
    }
}
