//! A query by key reads only the index files that can have its message.

use std::path::Path;

use disk::Disk;
use store::{FlushDiskType, KeyQuery, KeyResult, KeyScope};

use crate::fixture::{RESPONSE_TIMEOUT, StoreFixture, record};

const FILES: usize = 12;
const RARE_FILES: [usize; 2] = [2, 9];
const QUEUED: KeyScope = KeyScope { is_queued_only: true, ..KeyScope::ALL };

/// A store with the key `0`. `Busy` has it in each index file, and `Rare` in two. Also returns where each file begins.
fn filled() -> (StoreFixture, Vec<u64>) {
    let fixture = StoreFixture::new(FlushDiskType::Sync);
    let words: Vec<String> = (0..64).map(|word| word.to_string()).collect();
    let put = |topic: &str| {
        let properties = format!("KEYS\u{1}{}\u{2}", words.join(" "));
        let stored = fixture.put(topic, 0, record(topic, 0, b"body", &properties));
        stored.recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap().physical_offsets[0]
    };
    let mut starts = Vec::new();
    for file in 0..FILES {
        starts.push(put("Busy"));
        if RARE_FILES.contains(&file) {
            put("Rare");
        }
        fixture.store().checkpoint().unwrap();
    }
    (fixture, starts)
}

/// Removes the other index files, so that a query fails if it reads one of them.
fn keep_files(fixture: &StoreFixture, starts: &[u64], retained: &[usize]) {
    for (_, start) in starts.iter().enumerate().filter(|(file, _)| !retained.contains(file)) {
        fixture.disk.remove(Path::new(&format!("/store/keyindex/{start:020}.idx"))).unwrap();
    }
}

fn query(topic: &str, count_max: usize) -> KeyQuery<'_> {
    KeyQuery { topic, key: "0", count_max, begin: 0, end: i64::MAX }
}

fn search(fixture: &StoreFixture, topic: &str, scope: &KeyScope) -> KeyResult {
    fixture.store().query_scoped(&query(topic, 64), scope).unwrap()
}

#[test]
fn only_files_with_messages_of_the_topic_are_read() {
    let (mut fixture, starts) = filled();
    fixture.restart();
    keep_files(&fixture, &starts, &RARE_FILES);
    assert_eq!(search(&fixture, "Rare", &QUEUED).messages.len(), 2);
    assert_eq!(search(&fixture, "Unused", &QUEUED).messages.len(), 0);
    assert!(fixture.store().query(&query("Unused", 64)).is_err());
}

#[test]
fn no_file_is_read_before_the_scope_or_after_enough_messages() {
    let (fixture, starts) = filled();
    keep_files(&fixture, &starts, &[10, 11]);
    let recent = search(&fixture, "Busy", &KeyScope { positions: starts[10]..u64::MAX, ..QUEUED });
    assert_eq!((recent.messages.len(), recent.next_before), (2, None));
    assert_eq!(fixture.store().query(&query("Busy", 2)).unwrap().messages, recent.messages);
}

#[test]
fn the_pages_of_a_search_have_each_message_once() {
    let (fixture, _) = filled();
    for (topic, files_max, count) in [("Busy", 0, 12), ("Busy", 5, 3), ("Busy", 12, 1), ("Rare", 1, 2)] {
        let page = |before| search(&fixture, topic, &KeyScope { positions: 0..before, files_max, ..QUEUED });
        let pages = std::iter::successors(Some(page(u64::MAX)), |last| last.next_before.map(page));
        let pages: Vec<_> = pages.map(|page| page.messages).collect();
        assert_eq!((pages.len(), pages.concat()), (count, search(&fixture, topic, &KeyScope::ALL).messages));
    }
}

#[test]
fn an_unreadable_consume_queue_hides_no_message() {
    let (fixture, _) = filled();
    fixture.disk.make_unreadable(Path::new("/store/consumequeue/Rare/0/00000000000000000000"), 0..40);
    assert_eq!(search(&fixture, "Rare", &QUEUED).messages.len(), 2);
}
