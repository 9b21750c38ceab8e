//! A query by key reads only the index files that can have its message.

use std::path::Path;

use disk::Disk;
use store::{FlushDiskType, KeyQuery, KeyResult, KeyScope};

use crate::rig::{ANSWERED_WITHIN, Rig, record};

const FILES: usize = 12;
const RARE_FILES: [usize; 2] = [2, 9];
const QUEUED: KeyScope = KeyScope { is_queued_only: true, ..KeyScope::ALL };

/// A store with the key `0`. `Busy` has it in each index file, and `Rare` in two. Also returns where each file begins.
fn filled() -> (Rig, Vec<u64>) {
    let rig = Rig::new(FlushDiskType::Sync);
    let words: Vec<String> = (0..64).map(|word| word.to_string()).collect();
    let put = |topic: &str| {
        let properties = format!("KEYS\u{1}{}\u{2}", words.join(" "));
        let stored = rig.put(topic, 0, record(topic, 0, b"body", &properties));
        stored.recv_timeout(ANSWERED_WITHIN).unwrap().unwrap().physical_offsets[0]
    };
    let mut starts = Vec::new();
    for file in 0..FILES {
        starts.push(put("Busy"));
        if RARE_FILES.contains(&file) {
            put("Rare");
        }
        rig.store().checkpoint().unwrap();
    }
    (rig, starts)
}

/// Removes the other index files, so that a query fails if it reads one of them.
fn keep_files(rig: &Rig, starts: &[u64], kept: &[usize]) {
    for (_, start) in starts.iter().enumerate().filter(|(file, _)| !kept.contains(file)) {
        rig.disk.remove(Path::new(&format!("/store/keyindex/{start:020}.idx"))).unwrap();
    }
}

fn query(topic: &str, count_max: usize) -> KeyQuery<'_> {
    KeyQuery { topic, key: "0", count_max, begin: 0, end: i64::MAX }
}

fn search(rig: &Rig, topic: &str, scope: &KeyScope) -> KeyResult {
    rig.store().query_in(&query(topic, 64), scope).unwrap()
}

#[test]
fn only_files_with_messages_of_the_topic_are_read() {
    let (mut rig, starts) = filled();
    rig.restart();
    keep_files(&rig, &starts, &RARE_FILES);
    assert_eq!(search(&rig, "Rare", &QUEUED).messages.len(), 2);
    assert_eq!(search(&rig, "Unused", &QUEUED).messages.len(), 0);
    assert!(rig.store().query(&query("Unused", 64)).is_err());
}

#[test]
fn no_file_is_read_before_the_scope_or_after_enough_messages() {
    let (rig, starts) = filled();
    keep_files(&rig, &starts, &[10, 11]);
    let recent = search(&rig, "Busy", &KeyScope { positions: starts[10]..u64::MAX, ..QUEUED });
    assert_eq!((recent.messages.len(), recent.next_before), (2, None));
    assert_eq!(rig.store().query(&query("Busy", 2)).unwrap().messages, recent.messages);
}

#[test]
fn the_pages_of_a_search_have_each_message_once() {
    let (rig, _) = filled();
    for (topic, files_max, count) in [("Busy", 0, 12), ("Busy", 5, 3), ("Busy", 12, 1), ("Rare", 1, 2)] {
        let page = |before| search(&rig, topic, &KeyScope { positions: 0..before, files_max, ..QUEUED });
        let pages = std::iter::successors(Some(page(u64::MAX)), |last| last.next_before.map(page));
        let pages: Vec<_> = pages.map(|page| page.messages).collect();
        assert_eq!((pages.len(), pages.concat()), (count, search(&rig, topic, &KeyScope::ALL).messages));
    }
}

#[test]
fn an_unreadable_consume_queue_hides_no_message() {
    let (rig, _) = filled();
    rig.disk.lose(Path::new("/store/consumequeue/Rare/0/00000000000000000000"), 0..40);
    assert_eq!(search(&rig, "Rare", &QUEUED).messages.len(), 2);
}
