//! The log decides: whatever happens to the other files, a start serves every message of the log and gives no offset out
//! twice.
//!
//! The table: each file or directory under the store × what can happen to it × how the store ended.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use disk::{Disk, OpenHow};
use doubles::MemDisk;
use protocol::message::MessageView;
use runtime::{Clock, Runtime};
use store::{
    Admission, FlushDiskType, GetStatus, Hooks, KeyQuery, MessageStore, Put, PutResult, Requester, StoreError,
};

use crate::rig::{ANSWERED_WITHIN, HOUR, Rig, record, request};

/// All files of a store, by path.
type Files = BTreeMap<String, Vec<u8>>;

const ENDS: [End; 3] = [End::Closed, End::Killed, End::PowerCut];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Closed,
    Killed,
    PowerCut,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Damage {
    /// All of it is gone.
    Missing,
    /// Its newest file has no bytes.
    Empty,
    /// It is from an earlier stop of the same store: behind the rest.
    Old,
    /// Its newest file lost its second half.
    CutShort,
    /// Its newest file is there twice: under the next name, or behind itself.
    Doubled,
    /// It is another broker's.
    Foreign,
    /// It is from a later stop of the same store: ahead of the rest.
    Ahead,
}

const DAMAGES: [Damage; 7] = [
    Damage::Missing,
    Damage::Empty,
    Damage::Old,
    Damage::CutShort,
    Damage::Doubled,
    Damage::Foreign,
    Damage::Ahead,
];

fn dump(disk: &MemDisk, directory: &str, files: &mut Files) {
    for entry in disk.list(directory.as_ref()).unwrap() {
        let path = format!("{directory}/{}", entry.name);
        if entry.is_directory {
            dump(disk, &path, files);
        } else if entry.name != "lock" {
            files.insert(path.clone(), disk::read_whole(disk, path.as_ref()).unwrap().unwrap());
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
        disk.open(path.as_ref(), OpenHow::Create).unwrap().write_at(0, content).unwrap();
    }
    disk.sync_all("/".as_ref()).unwrap();
}

/// Sends messages to two queues; some are covered by a checkpoint, some are not.
fn send(rig: &Rig, name: &str, count: u64) {
    for n in 0..count {
        let queue_id = (n % 2) as u32;
        let body = format!("{name} {n} {}", "x".repeat((n * 31 % 90) as usize));
        let records = record("T", queue_id, body.as_bytes(), &format!("KEYS\u{1}{name}{n}\u{2}"));
        rig.put("T", queue_id, records).recv_timeout(ANSWERED_WITHIN).unwrap().unwrap();
        if n == count / 2 {
            rig.store().checkpoint().unwrap();
        }
    }
}

fn stop(rig: &mut Rig, end: End) -> Files {
    match end {
        End::Closed => rig.store().close().unwrap(),
        End::Killed => {}
        End::PowerCut => rig.disk.crash_with(7),
    }
    rig.store = None;
    files_of(&rig.disk)
}

/// One store at three stops, and another broker's.
struct Stops {
    old: Files,
    now: Files,
    later: Files,
    foreign: Files,
}

fn stops(end: End) -> Stops {
    let mut rig = Rig::new(FlushDiskType::Sync);
    send(&rig, "old", 40);
    let old = stop(&mut rig, end);
    rig.open();
    send(&rig, "now", 60);
    let now = stop(&mut rig, end);
    rig.open();
    send(&rig, "later", 50);
    let later = stop(&mut rig, end);
    let mut other = Rig::new(FlushDiskType::Sync);
    send(&other, "foreign", 70);
    Stops { old, now, later, foreign: stop(&mut other, end) }
}

/// Replaces everything below `part` by what is below it in `source`.
fn replace(files: &mut Files, part: &str, source: Option<&Files>) {
    files.retain(|path, _| !path.starts_with(part));
    for (path, content) in source.into_iter().flatten().filter(|(path, _)| path.starts_with(part)) {
        files.insert(path.clone(), content.clone());
    }
}

fn damaged(stops: &Stops, part: &str, damage: Damage) -> Files {
    let mut files = stops.now.clone();
    let is_used = |(path, content): &(&String, &Vec<u8>)| {
        path.starts_with(part) && !path.ends_with(".bak") && content.iter().any(|byte| *byte != 0)
    };
    let newest = files.iter().rfind(is_used).map(|(path, _)| path.clone());
    match (damage, newest) {
        (Damage::Missing, _) | (_, None) => replace(&mut files, part, None),
        (Damage::Empty, Some(path)) => drop(files.insert(path, Vec::new())),
        (Damage::Old, _) => replace(&mut files, part, Some(&stops.old)),
        (Damage::CutShort, Some(path)) => {
            let bytes = files.get_mut(&path).unwrap();
            bytes.truncate(bytes.len() / 2);
        }
        (Damage::Doubled, Some(path)) => double(&mut files, &path),
        (Damage::Foreign, _) => replace(&mut files, part, Some(&stops.foreign)),
        (Damage::Ahead, _) => replace(&mut files, part, Some(&stops.later)),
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

/// The messages of a log: queue, offset and body of each up to the first that is damaged.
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
fn served(rig: &Rig, queue_id: u32) -> Vec<Vec<u8>> {
    let (mut offset, mut bodies) = (rig.store().min_offset("T", queue_id), Vec::new());
    while offset < rig.store().max_offset("T", queue_id) {
        let result = rig.read("T", queue_id, offset);
        assert!(result.next_begin_offset > offset, "{:?} at {offset}", result.status);
        assert!(
            matches!(result.status, GetStatus::Found | GetStatus::MessageWasRemoving),
            "{:?}",
            result.status
        );
        let messages = result.slices.iter().flat_map(|slice| MessageView::iter(slice));
        bodies.extend(messages.map(|message| message.unwrap().body.to_vec()));
        offset = result.next_begin_offset;
    }
    bodies
}

/// Opens a store on damaged files and checks the rule; the error says what is wrong.
fn check(files: &Files, given_out: [u64; 2]) -> Result<(), String> {
    let mut rig = Rig::new(FlushDiskType::Sync);
    rig.store = None;
    rig.disk = MemDisk::new();
    fill(&rig.disk, files);
    match rig.try_open() {
        Ok(store) => rig.store = Some(store),
        Err(error) => return check_refusal(&error, &rig, files),
    }
    let mut expected = messages_in(files);
    for round in 0..3 {
        for queue_id in 0..2 {
            let wanted: Vec<_> = expected
                .iter()
                .filter(|message| message.0 == queue_id)
                .map(|message| message.2.clone())
                .collect();
            let found = served(&rig, queue_id);
            if found != wanted {
                return Err(format!(
                    "round {round}: {} of {} messages are served",
                    found.len(),
                    wanted.len()
                ));
            }
            let body = format!("round {round}");
            let offset = rig.send("T", queue_id, body.as_bytes()).queue_offset;
            let known =
                expected.iter().filter(|message| message.0 == queue_id).map(|message| message.1 + 1).max();
            let free = known.unwrap_or(0).max(given_out[queue_id as usize]);
            if offset < free {
                return Err(format!("round {round}: offset {offset} is given out again, {free} is free"));
            }
            expected.push((queue_id, offset, body.into_bytes()));
        }
        if round == 0 { rig.restart() } else { rig.kill() }
    }
    let keys = ["old3", "now3", "now55", "later3", "foreign3"];
    for key in keys.iter().filter(|key| expected.iter().any(|message| has_name(&message.2, key))) {
        let query = KeyQuery { topic: "T", key, count_max: 9, begin: 0, end: i64::MAX };
        if rig.store().query(&query).unwrap().messages.is_empty() {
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

/// A start may end with one line that says what to do; then it has changed nothing.
fn check_refusal(error: &StoreError, rig: &Rig, files: &Files) -> Result<(), String> {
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
    if log(&files_of(&rig.disk)) == log(files) {
        Ok(())
    } else {
        Err(format!("refused, but changed the log: {text}"))
    }
}

/// A clock that runs a second ahead each time it is read: a start has no time for the files of more than one queue.
#[derive(Debug)]
struct HurriedClock(Instant, AtomicU64);

impl Clock for HurriedClock {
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
fn a_queue_found_damaged_while_the_store_serves_stops_no_other_and_is_whole_after_a_restart() {
    let mut rig = Rig::new(FlushDiskType::Sync);
    for _ in 0..40 {
        for topic in ["A", "B", "C"] {
            rig.send(topic, 0, b"x");
        }
    }
    rig.store().close().unwrap();
    rig.store = None;
    rig.disk.remove("/store/consumequeue/C/0/00000000000000000000".as_ref()).unwrap();
    let clock = Arc::new(HurriedClock(Instant::now(), AtomicU64::new(0)));
    let hooks = Hooks::new(rig.arrivals.clone(), rig.hooks().fatal, Runtime::with_clock(clock));
    rig.store = Some(MessageStore::open(rig.config.clone(), Arc::new(rig.disk.clone()), hooks).unwrap());
    assert_eq!(["A", "B"].map(|topic| rig.drain(topic, 0).len()), [40, 40]);
    assert!(rig.store().read(&request("C", 0, 0)).is_err(), "an error, not an empty queue");
    // By this clock, a producer's send would have waited too long.
    let (sender, stored) = channel();
    let done = Box::new(move |result: Result<PutResult, StoreError>| drop(sender.send(result)));
    let queue = rig.store().queue("C", 0).unwrap();
    let put = Put { queue, records: record("C", 0, b"next", ""), wait: true, done };
    rig.store().put_as(Admission::Send, Requester::Other, put, false);
    assert_eq!(stored.recv_timeout(ANSWERED_WITHIN).unwrap().unwrap().queue_offset, 40);
    assert_eq!(rig.read("C", 0, 40).count, 1);
    rig.store().write_out_queues().unwrap();
    rig.store().checkpoint().unwrap();
    rig.store().clean(true).unwrap();
    assert_eq!(rig.fatal.load(Ordering::SeqCst), 0);
    rig.kill();
    assert_eq!(["A", "B", "C"].map(|topic| rig.drain(topic, 0).len()), [40, 40, 41]);
}

#[test]
fn what_the_log_holds_is_served_whatever_happened_to_a_file() {
    let parts =
        ["commitlog/", "consumequeue/", "consumequeue/T/1/", "keyindex/", "checkpoint", "queueends", "abort"];
    let mut wrong = Vec::new();
    for end in ENDS {
        let stops = stops(end);
        // 20 and 30 messages went to each queue.
        let given_out = |part: &str| {
            if part == "commitlog/" && end != End::Closed { [20 + 16, 20 + 15] } else { [50, 50] }
        };
        for part in parts {
            for damage in DAMAGES {
                let files = damaged(&stops, &format!("/store/{part}"), damage);
                if let Err(what) = check(&files, given_out(part)) {
                    wrong.push(format!("{part} {damage:?}, {end:?}: {what}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{} cells:\n{}", wrong.len(), wrong.join("\n"));
}
