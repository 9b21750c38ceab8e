//! Tests that, whatever happens to the other files, startup serves every message of the log and reissues no offset.
//!
//! The matrix: each file or directory × kind of corruption × kind of shutdown.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use disk::{Disk, OpenMode};
use doubles::MemDisk;
use protocol::message::MessageView;
use runtime::{Clock, Runtime};
use store::{
    DiskAdmissionClass, FlushDiskType, GetStatus, KeyQuery, MessageStore, Put, PutResult, PutSource,
    StoreError, StoreHooks,
};

use crate::fixture::{HOUR, RESPONSE_TIMEOUT, StoreFixture, record, request};

/// All files of a store, by path.
type Files = BTreeMap<String, Vec<u8>>;

const ENDS: [Shutdown; 3] = [Shutdown::Closed, Shutdown::Killed, Shutdown::PowerCut];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shutdown {
    Closed,
    Killed,
    PowerCut,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Corruption {
    /// Deleted.
    Missing,
    /// The newest file is empty.
    Empty,
    /// Copied from an earlier stop of the same store.
    Old,
    /// The newest file lost its second half.
    Truncated,
    /// The newest file is repeated: under the next name, or appended to itself.
    Duplicated,
    /// Copied from another broker.
    Foreign,
    /// Copied from a later stop of the same store.
    Ahead,
}

const CORRUPTIONS: [Corruption; 7] = [
    Corruption::Missing,
    Corruption::Empty,
    Corruption::Old,
    Corruption::Truncated,
    Corruption::Duplicated,
    Corruption::Foreign,
    Corruption::Ahead,
];

fn dump(disk: &MemDisk, directory: &str, files: &mut Files) {
    for entry in disk.list(directory.as_ref()).unwrap() {
        let path = format!("{directory}/{}", entry.name);
        if entry.is_directory {
            dump(disk, &path, files);
        } else if entry.name != "lock" {
            files.insert(path.clone(), disk::read_file(disk, path.as_ref()).unwrap().unwrap());
        }
    }
}

fn files_of(disk: &MemDisk) -> Files {
    let mut files = Files::new();
    dump(disk, "/store", &mut files);
    files
}

fn fill(disk: &MemDisk, files: &Files) {
    for (path, content) in files {
        let (directory, _) = path.rsplit_once('/').unwrap();
        disk.create_dir_all(directory.as_ref()).unwrap();
        disk.open(path.as_ref(), OpenMode::Create).unwrap().write_at(0, content).unwrap();
    }
    disk.sync_all("/".as_ref()).unwrap();
}

/// Sends messages to two queues; some are covered by a checkpoint, some are not.
fn send(fixture: &StoreFixture, name: &str, count: u64) {
    for n in 0..count {
        let queue_id = (n % 2) as u32;
        let body = format!("{name} {n} {}", "x".repeat((n * 31 % 90) as usize));
        let records = record("T", queue_id, body.as_bytes(), &format!("KEYS\u{1}{name}{n}\u{2}"));
        fixture.put("T", queue_id, records).recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap();
        if n == count / 2 {
            fixture.store().checkpoint().unwrap();
        }
    }
}

fn stop(fixture: &mut StoreFixture, end: Shutdown) -> Files {
    match end {
        Shutdown::Closed => fixture.store().close().unwrap(),
        Shutdown::Killed => {}
        Shutdown::PowerCut => fixture.disk.crash_with(7),
    }
    fixture.store = None;
    files_of(&fixture.disk)
}

/// One store at three stops, and another broker's.
struct Backups {
    old: Files,
    now: Files,
    later: Files,
    foreign: Files,
}

fn stops(end: Shutdown) -> Backups {
    let mut fixture = StoreFixture::new(FlushDiskType::Sync);
    send(&fixture, "old", 40);
    let old = stop(&mut fixture, end);
    fixture.open();
    send(&fixture, "now", 60);
    let now = stop(&mut fixture, end);
    fixture.open();
    send(&fixture, "later", 50);
    let later = stop(&mut fixture, end);
    let mut other = StoreFixture::new(FlushDiskType::Sync);
    send(&other, "foreign", 70);
    Backups { old, now, later, foreign: stop(&mut other, end) }
}

/// Replaces everything below `part` by what is below it in `source`.
fn replace(files: &mut Files, part: &str, source: Option<&Files>) {
    files.retain(|path, _| !path.starts_with(part));
    for (path, content) in source.into_iter().flatten().filter(|(path, _)| path.starts_with(part)) {
        files.insert(path.clone(), content.clone());
    }
}

fn corrupted_files(stops: &Backups, part: &str, corruption: Corruption) -> Files {
    let mut files = stops.now.clone();
    let is_used = |(path, content): &(&String, &Vec<u8>)| {
        path.starts_with(part) && !path.ends_with(".bak") && content.iter().any(|byte| *byte != 0)
    };
    let newest = files.iter().rfind(is_used).map(|(path, _)| path.clone());
    match (corruption, newest) {
        (Corruption::Missing, _) | (_, None) => replace(&mut files, part, None),
        (Corruption::Empty, Some(path)) => drop(files.insert(path, Vec::new())),
        (Corruption::Old, _) => replace(&mut files, part, Some(&stops.old)),
        (Corruption::Truncated, Some(path)) => {
            let bytes = files.get_mut(&path).unwrap();
            bytes.truncate(bytes.len() / 2);
        }
        (Corruption::Duplicated, Some(path)) => double(&mut files, &path),
        (Corruption::Foreign, _) => replace(&mut files, part, Some(&stops.foreign)),
        (Corruption::Ahead, _) => replace(&mut files, part, Some(&stops.later)),
    }
    files
}

fn double(files: &mut Files, path: &str) {
    let content = files[path].clone();
    let (directory, name) = path.rsplit_once('/').unwrap();
    if let Ok(start) = name.parse::<u64>() {
        files.insert(format!("{directory}/{:020}", start + content.len() as u64), content);
    } else {
        files.insert(path.to_owned(), [&content[..], &content].concat());
    }
}

/// Queue, offset and body of each message of a log, up to the first corrupt one.
fn messages_in(files: &Files) -> Vec<(u32, u64, Vec<u8>)> {
    let segments = files.iter().filter(|(path, _)| path.starts_with("/store/commitlog/"));
    let mut messages = Vec::new();
    for (path, bytes) in segments {
        let start: u64 = path.rsplit_once('/').unwrap().1.parse().unwrap();
        let mut at = 0;
        while let Ok(view) = MessageView::parse(&bytes[at..]) {
            if view.verify_crc().is_err() || view.physical_offset != start + at as u64 {
                return messages;
            }
            messages.push((view.queue_id as u32, view.queue_offset, view.body.to_vec()));
            at += view.bytes.len();
        }
        if bytes.get(at + 4..at + 8) != Some(&protocol::message::MAGIC_FILLER.to_be_bytes()) {
            return messages;
        }
    }
    messages
}

/// The bodies that a consumer gets when it reads the whole queue.
fn read_bodies(fixture: &StoreFixture, queue_id: u32) -> Vec<Vec<u8>> {
    let (mut offset, mut bodies) = (fixture.store().min_offset("T", queue_id), Vec::new());
    while offset < fixture.store().max_offset("T", queue_id) {
        let result = fixture.read("T", queue_id, offset);
        assert!(result.next_begin_offset > offset, "{:?} at {offset}", result.status);
        assert_matches!(
            result.status,
            GetStatus::Found | GetStatus::MessageWasRemoving,
            "{:?}",
            result.status
        );
        let messages = result.slices.iter().flat_map(|slice| MessageView::iter(slice));
        bodies.extend(messages.map(|message| message.unwrap().body.to_vec()));
        offset = result.next_begin_offset;
    }
    bodies
}

/// Opens a store on corrupt files, and checks that it serves the log and reissues no offset.
fn check(files: &Files, issued: [u64; 2]) -> Result<(), String> {
    let mut fixture = StoreFixture::new(FlushDiskType::Sync);
    fixture.store = None;
    fixture.disk = MemDisk::new();
    fill(&fixture.disk, files);
    match fixture.try_open() {
        Ok(store) => fixture.store = Some(store),
        Err(error) => return check_refusal(&error, &fixture, files),
    }
    let mut expected = messages_in(files);
    for round in 0..3 {
        for queue_id in 0..2 {
            let expected_bodies: Vec<_> = expected
                .iter()
                .filter(|message| message.0 == queue_id)
                .map(|message| message.2.clone())
                .collect();
            let found = read_bodies(&fixture, queue_id);
            if found != expected_bodies {
                return Err(format!(
                    "round {round}: {} of {} messages are served",
                    found.len(),
                    expected_bodies.len()
                ));
            }
            let body = format!("round {round}");
            let offset = fixture.send("T", queue_id, body.as_bytes()).queue_offset;
            let known =
                expected.iter().filter(|message| message.0 == queue_id).map(|message| message.1 + 1).max();
            let free = known.unwrap_or(0).max(issued[queue_id as usize]);
            if offset < free {
                return Err(format!("round {round}: offset {offset} is given out again, {free} is free"));
            }
            expected.push((queue_id, offset, body.into_bytes()));
        }
        if round == 0 { fixture.restart() } else { fixture.kill() }
    }
    let keys = ["old3", "now3", "now55", "later3", "foreign3"];
    for key in keys.iter().filter(|key| expected.iter().any(|message| has_name(&message.2, key))) {
        let query = KeyQuery { topic: "T", key, count_max: 9, begin: 0, end: i64::MAX };
        if fixture.store().query(&query).unwrap().messages.is_empty() {
            return Err(format!("{key} is not found by its key"));
        }
    }
    Ok(())
}

/// Whether the message with this body has this key: "now 3 xxx" has "now3".
fn has_name(body: &[u8], key: &str) -> bool {
    let text = String::from_utf8_lossy(body);
    let mut words = text.split(' ');
    format!("{}{}", words.next().unwrap_or_default(), words.next().unwrap_or_default()) == key
}

/// Startup may fail, but only with one line of advice and an unchanged log.
fn check_refusal(error: &StoreError, fixture: &StoreFixture, files: &Files) -> Result<(), String> {
    let text = error.to_string();
    let says_what_to_do = ["restore", "move", "remove"].iter().any(|word| text.contains(word));
    if text.contains('\n') || !says_what_to_do {
        return Err(format!("refused without advice: {text}"));
    }
    let log = |files: &Files| -> Files {
        files
            .iter()
            .filter(|(path, _)| path.contains("/commitlog/"))
            .map(|(path, bytes)| (path.clone(), bytes.clone()))
            .collect()
    };
    if log(&files_of(&fixture.disk)) == log(files) {
        Ok(())
    } else {
        Err(format!("refused, but changed the log: {text}"))
    }
}

/// A clock that runs a second ahead each time it is read: a start has no time for the files of more than one queue.
#[derive(Debug)]
struct FastClock(Instant, AtomicU64);

impl Clock for FastClock {
    fn now(&self) -> Instant {
        self.0 + Duration::from_secs(self.1.fetch_add(1, Ordering::Relaxed))
    }

    fn unix_ms(&self) -> i64 {
        1_000 * HOUR
    }

    fn hour(&self) -> u8 {
        12
    }
}

#[test]
fn a_queue_found_corrupt_at_runtime_blocks_no_other_and_is_intact_after_a_restart() {
    let mut fixture = StoreFixture::new(FlushDiskType::Sync);
    for _ in 0..40 {
        for topic in ["A", "B", "C"] {
            fixture.send(topic, 0, b"x");
        }
    }
    fixture.store().close().unwrap();
    fixture.store = None;
    fixture.disk.remove("/store/consumequeue/C/0/00000000000000000000".as_ref()).unwrap();
    let clock = Arc::new(FastClock(Instant::now(), AtomicU64::new(0)));
    let hooks = StoreHooks::new(fixture.arrivals.clone(), fixture.hooks().fatal, Runtime::with_clock(clock));
    fixture.store =
        Some(MessageStore::open(fixture.config.clone(), Arc::new(fixture.disk.clone()), hooks).unwrap());
    assert_eq!(["A", "B"].map(|topic| fixture.drain(topic, 0).len()), [40, 40]);
    assert!(fixture.store().read(&request("C", 0, 0)).is_err(), "an error, not an empty queue");
    // By this clock, a producer's send would have waited too long.
    let (sender, stored) = channel();
    let done = Box::new(move |result: Result<PutResult, StoreError>| drop(sender.send(result)));
    let queue = fixture.store().queue("C", 0).unwrap();
    let put = Put { queue, records: record("C", 0, b"next", ""), wait: true, done };
    fixture.store().put_with_admission(DiskAdmissionClass::Send, PutSource::Other, put, false);
    assert_eq!(stored.recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap().queue_offset, 40);
    assert_eq!(fixture.read("C", 0, 40).count, 1);
    fixture.store().write_out_queues().unwrap();
    fixture.store().checkpoint().unwrap();
    fixture.store().clean(true).unwrap();
    assert_eq!(fixture.fatal.load(Ordering::SeqCst), 0);
    fixture.kill();
    assert_eq!(["A", "B", "C"].map(|topic| fixture.drain(topic, 0).len()), [40, 40, 41]);
}

#[test]
fn what_the_log_holds_is_served_whatever_happened_to_a_file() {
    let parts =
        ["commitlog/", "consumequeue/", "consumequeue/T/1/", "keyindex/", "checkpoint", "queueends", "abort"];
    let mut wrong = Vec::new();
    for end in ENDS {
        let stops = stops(end);
        // 20 and 30 messages went to each queue.
        let issued = |part: &str| {
            if part == "commitlog/" && end != Shutdown::Closed { [20 + 16, 20 + 15] } else { [50, 50] }
        };
        for part in parts {
            for corruption in CORRUPTIONS {
                let files = corrupted_files(&stops, &format!("/store/{part}"), corruption);
                if let Err(what) = check(&files, issued(part)) {
                    wrong.push(format!("{part} {corruption:?}, {end:?}: {what}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{} cells:\n{}", wrong.len(), wrong.join("\n"));
}
