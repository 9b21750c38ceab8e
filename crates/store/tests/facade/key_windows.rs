//! Tests that in-memory filters rule out a topic's new keys, however many keys other topics store.

use protocol::topic::{SCHEDULE, TIMER};
use store::{DeduplicationWindow, FlushDiskType, KeyQuery};

use crate::fixture::{RESPONSE_TIMEOUT, StoreFixture, record};

const FILES: u32 = 12;
/// Complete filters over two of the files fit into this memory.
const BYTES_MAX: usize = 1_000;
/// Where a message for `Orders` can be stored.
const STORED_IN: [&str; 3] = ["Orders", SCHEDULE, TIMER];

/// A store whose index files each have 3 keys that were sent to `Orders`, and 120 that were sent to `Other`.
fn filled() -> StoreFixture {
    let fixture = StoreFixture::new(FlushDiskType::Sync);
    let put = |topic: &str, properties: String| {
        let stored = fixture.put(topic, 0, record(topic, 0, b"body", &properties));
        stored.recv_timeout(RESPONSE_TIMEOUT).unwrap().unwrap();
    };
    for file in 0..FILES {
        let words: Vec<String> = (0..40).map(|word| format!("{file}.{word}")).collect();
        for (own, other) in STORED_IN.into_iter().zip(["Other", SCHEDULE, TIMER]) {
            put(other, format!("KEYS\u{1}{}\u{2}REAL_TOPIC\u{1}Other\u{2}", words.join(" ")));
            put(own, format!("UNIQ_KEY\u{1}{own}{file}\u{2}REAL_TOPIC\u{1}Orders\u{2}"));
        }
        fixture.store().checkpoint().unwrap();
    }
    fixture
}

fn cache(fixture: &StoreFixture, topics: &[&str]) {
    let windows: Vec<_> =
        topics.iter().map(|topic| DeduplicationWindow { topic: (*topic).into(), since_ms: 0 }).collect();
    fixture.store().load_key_filters(&windows, BYTES_MAX).unwrap();
}

fn query<'a>(topic: &'a str, key: &'a str) -> KeyQuery<'a> {
    KeyQuery { topic, key, count_max: 9, begin: 0, end: i64::MAX }
}

fn is_found(fixture: &StoreFixture, sent_to: &str, query: &KeyQuery<'_>) -> bool {
    fixture.store().may_have_key(sent_to, query.key, 0)
        && fixture.store().query_by_destination(sent_to, query).unwrap().messages.len() == 1
}

#[test]
fn a_new_key_needs_no_read_and_a_stored_one_is_found_also_after_a_restart() {
    let mut fixture = filled();
    for _ in 0..2 {
        cache(&fixture, &["Orders"]);
        let searched =
            (0..1_000).filter(|key| fixture.store().may_have_key("Orders", &key.to_string(), 0)).count();
        assert!(searched < 50, "{searched} of 1,000 new keys need a read");
        for file in 0..FILES {
            for topic in STORED_IN {
                assert!(
                    is_found(&fixture, "Orders", &query(topic, &format!("{topic}{file}"))),
                    "{topic}{file}"
                );
            }
        }
        fixture.restart();
    }
}

#[test]
fn filters_for_one_topic_hide_no_key_of_a_topic_that_gets_a_window_later() {
    let fixture = filled();
    for topics in [&["Orders"][..], &["Orders", "Other"], &[]] {
        cache(&fixture, topics);
        for key in (0..FILES).map(|file| format!("{file}.7")) {
            for topic in ["Other", TIMER] {
                assert!(is_found(&fixture, "Other", &query(topic, &key)), "{topics:?}: {key}");
                assert_eq!(fixture.store().query(&query(topic, &key)).unwrap().messages.len(), 1);
            }
        }
    }
}
