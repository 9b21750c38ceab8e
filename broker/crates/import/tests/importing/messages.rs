//! What the new store holds.

use disk::Disk;
use protocol::message::MessageView;
use store::KeyQuery;

use crate::fixture::{Fixture, LAST_LEADER, SEGMENT_BYTES, SentMessage, assert_contains_all};

#[test]
fn messages_and_tables_are_imported_and_the_source_is_unchanged() {
    for fixture in [Fixture::mixed(), Fixture::dledger(LAST_LEADER), Fixture::controller("b1")] {
        let before = fixture.files(&fixture.root);
        fixture.finish();
        assert_eq!(fixture.files(&fixture.root), before);
        let sent = fixture.sent();
        assert_contains_all(&fixture.output(), &[&format!("equal: {} messages", sent.len()), "--join"]);
        assert!(!fixture.output().contains("Warning"), "{}", fixture.output());
        fixture.assert_serves(&sent);
        assert_contains_all(
            &fixture.text(&fixture.target.join("config/consumerOffset.json")),
            &["Orders@Billing", "0:7"],
        );
        assert_contains_all(&fixture.text(&fixture.target.join("config/topics.json")), &["Orders"]);
        let store = fixture.open();
        for sent in &sent {
            let bytes = store.message_at(sent.position).unwrap().unwrap();
            let at = (sent.position % SEGMENT_BYTES) as usize;
            assert_eq!(
                bytes,
                before[&fixture.segment(sent.position)][at..at + bytes.len()],
                "every field is kept"
            );
            let query =
                KeyQuery { topic: &sent.topic, key: &sent.body, count_max: 8, begin: 0, end: i64::MAX };
            let found = store.query(&query).unwrap().messages;
            assert_eq!(MessageView::parse(&found[0]).unwrap().body, sent.body.as_bytes());
        }
    }
}

#[test]
fn queues_can_be_rebuilt_from_an_imported_log() {
    let fixture = Fixture::dledger(LAST_LEADER);
    fixture.finish();
    fixture.disk.remove_dir_all(&fixture.target.join("consumequeue")).unwrap();
    fixture.assert_serves(&fixture.sent());
}

#[test]
fn a_deleted_topic_does_not_come_back() {
    let fixture = Fixture::mixed();
    fixture.finish();
    assert_contains_all(&fixture.output(), &["deleted topics: Gone"]);
    assert!(!fixture.open().has_topic("Gone"));
}

#[test]
fn a_queue_whose_files_were_lost_in_a_crash_keeps_its_messages() {
    let fixture = Fixture::dledger(LAST_LEADER);
    fixture.disk.remove_dir_all(&fixture.root.join("consumequeue/Old")).unwrap();
    fixture.write(&fixture.root.join("abort"), 0, b"1");
    fixture.finish();
    fixture.assert_serves(&fixture.sent());
}

#[test]
fn queues_keep_their_offsets_when_files_have_expired() {
    let fixture = Fixture::dledger(LAST_LEADER);
    fixture.disk.remove(&fixture.segment(0)).unwrap();
    fixture.finish();
    let mut sent = fixture.sent();
    sent.retain(|sent| sent.position >= SEGMENT_BYTES);
    fixture.assert_serves(&sent);
    let store = fixture.open();
    assert_eq!(
        (store.min_offset("Old", 1), store.max_offset("Old", 1)),
        (2, 2),
        "all its messages have expired"
    );
}

#[test]
fn a_log_without_entries_is_not_taken_for_a_new_store() {
    let fixture = Fixture::dledger(LAST_LEADER);
    for directory in ["data", "index"] {
        fixture
            .disk
            .remove_dir_all(&fixture.root.join(format!("dledger-{LAST_LEADER}/{directory}")))
            .unwrap();
    }
    assert_contains_all(&fixture.refusal(), &["are committed"]);
    fixture.set_committed(-1);
    assert_eq!(fixture.finish(), fixture.finish());
    assert!(fixture.open().commit_log_max() > 0);
}

/// A store in which the last message of queue 0 of `Orders` has offset 0, and the messages of that queue.
fn with_offset_zero_twice() -> (Fixture, Vec<SentMessage>) {
    let fixture = Fixture::dledger(LAST_LEADER);
    let mut queue = fixture.sent();
    queue.retain(|sent| sent.topic == "Orders" && sent.queue_id == 0);
    let position = queue.last().unwrap().position;
    fixture.write(&fixture.segment(position), position % SEGMENT_BYTES + 20, &[0; 8]);
    (fixture, queue)
}

#[test]
fn a_queue_in_which_rocketmq_assigned_offset_zero_twice_keeps_every_message() {
    let (fixture, _) = with_offset_zero_twice();
    fixture.finish();
    assert_contains_all(&fixture.output(), &["assigned offsets of queue 0 of topic Orders twice"]);
    let store = fixture.open();
    for sent in fixture.sent() {
        let bytes = store.message_in_queue(&sent.topic, sent.queue_id, sent.queue_offset).unwrap().unwrap();
        assert_eq!(MessageView::parse(&bytes).unwrap().body, sent.body.as_bytes());
    }
}

#[test]
fn the_messages_of_a_topic_before_it_was_recreated_are_left_out_with_a_warning() {
    let (fixture, queue) = with_offset_zero_twice();
    let (last, directory) = (queue.last().unwrap(), fixture.root.join("consumequeue/Orders/0"));
    fixture.disk.remove_dir_all(&directory).unwrap();
    let unit = [&last.position.to_be_bytes()[..], &100_u32.to_be_bytes(), &[0; 8]].concat();
    fixture.write(&directory.join("0".repeat(20)), 0, &unit);
    fixture.finish();
    assert_contains_all(
        &fixture.output(),
        &["Warning: queue 0 of topic Orders", &format!("The {} messages", queue.len() - 1)],
    );
    assert_eq!(fixture.open().max_offset("Orders", 0), 1);
}

#[test]
fn a_group_continues_after_the_same_message_where_offsets_were_assigned_twice() {
    let fixture = Fixture::dledger(LAST_LEADER);
    let mut queue = fixture.sent();
    queue.retain(|sent| sent.topic == "Orders" && sent.queue_id == 0);
    for SentMessage { position, queue_offset, .. } in &queue[4..] {
        fixture.write(
            &fixture.segment(*position),
            position % SEGMENT_BYTES + 20,
            &(queue_offset - 2).to_be_bytes(),
        );
    }
    fixture.finish();
    assert_contains_all(
        &fixture.text(&fixture.target.join("config/consumerOffset.json")),
        &[r#""Orders@Billing":{0:9"#],
    );
}

#[test]
fn a_property_that_is_not_utf8_is_kept_and_hides_no_other() {
    let fixture = Fixture::dledger(LAST_LEADER);
    let sent = fixture.sent().pop().unwrap();
    let (path, at) = (fixture.segment(sent.position), sent.position % SEGMENT_BYTES);
    let segment = disk::read_file(&fixture.disk, &path).unwrap().unwrap();
    let message = MessageView::parse(&segment[at as usize..]).unwrap();
    let mut properties = protocol::properties::iter(message.properties);
    let (first, last) = (properties.next().unwrap(), properties.last().unwrap());
    fixture.write(
        &path,
        at + (message.bytes.len() - message.properties.len() + first.0.len() + 1) as u64,
        &[0xE5],
    );
    fixture.finish();
    fixture.assert_serves(&fixture.sent());
    let bytes = fixture.open().message_at(sent.position).unwrap().unwrap();
    let kept = MessageView::parse(&bytes).unwrap();
    assert_eq!((kept.property(first.0), kept.property(last.0)), (None, Some(last.1)));
    assert!(kept.property_bytes.contains(&0xE5) && kept.all_properties().contains('\u{fffd}'));
}

#[test]
fn a_log_in_several_directories_is_read_whole() {
    let mut fixture = Fixture::controller("b1");
    fixture.properties.remove("controllerAddr");
    for (position, directory) in [(0, "/read-only"), (SEGMENT_BYTES, "/second")] {
        let (path, directory) = (fixture.segment(position), std::path::Path::new(directory));
        fixture.disk.create_dir_all(directory).unwrap();
        fixture.disk.rename(&path, &directory.join(path.file_name().unwrap())).unwrap();
    }
    fixture.properties.insert("storePathCommitLog", "/second, /old/b1/commitlog");
    fixture.properties.insert("readOnlyCommitLogStorePaths", "/read-only");
    fixture.finish();
    assert_eq!(fixture.open().commit_log_min(), 0);
    config::Config::parse(&fixture.start().unwrap().iter().filter(|(key, _)| key.contains("Path")).collect())
        .unwrap();
}
