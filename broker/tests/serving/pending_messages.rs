//! Pending messages (delayed, timer, retry and half) are delivered once, even if the broker loses metadata, files or
//! parts of its log meanwhile. Runs in simulated time.

use std::io::IoSlice;
use std::path::Path;
use std::time::Duration;

use disk::{OpenMode, Segments, read_file};
use protocol::BytesMut;
use protocol::header::ConsumerSendMsgBackRequestHeader;
use protocol::message::{MessageFields, encode_record, set_offsets_and_store_time};
use protocol::{RemotingCommand, RequestCode, topic};

use crate::simulated::SimWorld;
use crate::support::{Client, stop};
use crate::timers::{delivered, send_timer};
use crate::transactions::{COMMIT, end_transaction, send_half};

const LEVEL_2: &str = "DELAY\u{1}2\u{2}";

async fn sleep_secs(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

async fn sorted_bodies(client: &Client, topic: &str) -> Vec<String> {
    let pulled = client.pull("G", topic, 0, 0).await;
    let mut bodies: Vec<_> = pulled.messages.into_iter().map(|message| message.body).collect();
    bodies.sort_unstable();
    bodies
}

/// Sends the first message of TopicA back for a retry at delay level 2.
pub async fn send_back(client: &Client) {
    client.register_consumer("c1", "G", "TopicA", "*").await;
    let first = client.pull("G", "TopicA", 0, 0).await.messages.remove(0);
    let header = ConsumerSendMsgBackRequestHeader {
        offset: first.physical_offset as i64,
        group: "G".into(),
        delay_level: 2,
        origin_topic: Some("TopicA".into()),
        ..ConsumerSendMsgBackRequestHeader::default()
    };
    let response = client.call_with(RequestCode::ConsumerSendMsgBack, &header).await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
}

#[tokio::test(start_paused = true)]
async fn messages_for_topics_and_groups_that_a_new_master_does_not_know_are_there_when_these_are_made() {
    for retention in ["72", "0"] {
        let keys = [("fileReservedTime", retention), ("messageDelayLevel", "1s 10s")];
        let world = SimWorld::new();
        let broker = world.start(&keys).await;
        let client = world.client();
        client.send("TopicA", 0, "first", "").await;
        send_back(&client).await;
        client.send("TopicB", 0, "level", LEVEL_2).await;
        send_timer(&client, "timer", world.now_plus_ms(10_000)).await;
        let half = send_half(&client, "TopicB", 0, "half", "").await;
        sleep_secs(1).await;
        stop(broker).await;
        // Simulate a promoted slave, which has the log but metadata that is some seconds older.
        for name in ["topics.json", "subscriptionGroup.json"] {
            for name in [name.to_owned(), format!("{name}.bak")] {
                let path = Path::new("/store/config").join(name);
                assert!(!world.disk.exists(&path) || world.disk.remove(&path).is_ok());
            }
        }
        let broker = world.start(&keys).await;
        let client = world.client();
        // A message for a known topic is not delayed by the others.
        client.send("TopicC", 0, "known", LEVEL_2).await;
        assert_eq!(end_transaction(&client, &half, COMMIT).await, 0);
        sleep_secs(15).await;
        assert_eq!(sorted_bodies(&client, "TopicC").await, ["known"]);
        for topic in ["TopicA", "TopicB"] {
            assert_eq!(client.pull("G", topic, 0, 0).await.code, 17, "the topic does not exist yet");
            client.send(topic, 0, "makes the topic", "").await;
        }
        client.register_consumer("c1", "G", "TopicA", "*").await;
        assert_eq!(sorted_bodies(&client, "TopicA").await, ["first", "makes the topic", "timer"]);
        assert_eq!(sorted_bodies(&client, "TopicB").await, ["half", "level", "makes the topic"]);
        assert_eq!(sorted_bodies(&client, "%RETRY%G").await, ["first"]);
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_level_that_is_longer_than_the_log_is_kept_is_delivered_and_so_is_a_retry() {
    let world = SimWorld::new();
    let keys = [("messageDelayLevel", "1s 3m"), ("fileReservedTime", "0")];
    let broker = world.start(&keys).await;
    let client = world.client();
    client.send("TopicA", 0, "first", "").await;
    send_back(&client).await;
    for n in 0..20 {
        client.send("TopicB", 0, &format!("{n:02}"), LEVEL_2).await;
    }
    let stored = broker.parts().store.commit_log_max();
    for _ in 0..2 {
        for _ in 0..20 {
            client.send("Other", 0, &"x".repeat(10_000), "").await;
        }
        sleep_secs(80).await;
        client.call(RemotingCommand::request(RequestCode::DeleteExpiredCommitLog)).await;
    }
    assert!(broker.parts().store.commit_log_min() > stored, "the log has forgotten them");
    assert_eq!(client.pull("G", "TopicB", 0, 0).await.bodies(), [""; 0], "it is not time yet");
    sleep_secs(21).await;
    let bodies: Vec<_> = (0..20).map(|n| format!("{n:02}")).collect();
    assert_eq!(sorted_bodies(&client, "TopicB").await, bodies);
    let found = client.pull("G", "TopicB", 0, 0).await.messages.remove(0);
    assert_eq!(found.property("DELAY"), Some("2"), "applications read the level of what they get");
    assert_eq!(sorted_bodies(&client, "%RETRY%G").await, ["first"]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn whatever_becomes_of_the_timers_files_each_message_comes_once() {
    let directory = Path::new("/store/timers");
    let mut file = 0;
    loop {
        for corruption in ["removed", "emptied", "halved", "flipped"] {
            let world = SimWorld::new();
            let broker = world.start(&[]).await;
            let client = world.client();
            let bodies: Vec<_> = (0..30).map(|n| format!("{n:02}")).collect();
            for (n, body) in bodies.iter().enumerate() {
                send_timer(&client, body, world.now_plus_ms(if n < 10 { 1_000 } else { 15_000 })).await;
            }
            sleep_secs(2).await;
            assert_eq!(delivered(&client, 0).await, bodies[..10]);
            stop(broker).await;
            let files = world.disk.list(directory).expect("there are timers");
            assert!(!files.is_empty(), "the timers have no file to damage");
            let Some(file) = files.get(file) else { return };
            let path = directory.join(&file.name);
            let open = || world.disk.open(&path, OpenMode::Write).expect("it opens");
            match corruption {
                "removed" => world.disk.remove(&path).expect("removed"),
                "emptied" => open().set_len(0).expect("cut"),
                "halved" => open().set_len(file.bytes / 2).expect("cut"),
                _ => {
                    let bytes = read_file(&*world.disk, &path).expect("read").expect("it is there");
                    let at = bytes.len() / 3;
                    let flipped = bytes.get(at).map(|byte| byte ^ 1);
                    flipped.iter().for_each(|byte| open().write_at(at as u64, &[*byte]).expect("written"));
                }
            }
            let broker = world.start(&[]).await;
            sleep_secs(15).await;
            assert_eq!(delivered(&world.client(), 0).await, bodies, "{} {corruption}", file.name);
            stop(broker).await;
        }
        file += 1;
    }
}

/// Writes messages of one queue with these queue offsets, as a Java broker may leave them in a log.
fn write_log(world: &SimWorld, topic: &str, offsets: &[u64], properties: &str) {
    world.disk.create_dir_all(Path::new("/store/config")).expect("a root directory");
    let segments = Segments::open(world.disk.clone(), "/store/commitlog".into(), 65_536).expect("a log");
    let host = "10.0.0.9:10911".parse().expect("an address");
    let mut position = 0;
    for (n, offset) in offsets.iter().enumerate() {
        let properties = format!("UNIQ_KEY\u{1}K{n}\u{2}{properties}");
        let body = format!("{n:02}");
        let fields = MessageFields {
            properties: &properties,
            ..MessageFields::new(topic, 0, body.as_bytes(), host, host)
        };
        let mut record = BytesMut::new();
        encode_record(&fields, &mut record).expect("encoded");
        set_offsets_and_store_time(&mut record, *offset, position, world.runtime.unix_ms());
        segments.write_at(position, &[IoSlice::new(&record)]).expect("written");
        position += record.len() as u64;
    }
}

#[tokio::test(start_paused = true)]
async fn pending_messages_in_a_queue_with_an_offset_twice_come_once() {
    let twice: Vec<u64> = (0..10).chain([9, 10, 11]).collect();
    let with_hole: Vec<u64> = (0..5).chain(7..10).chain([9, 10]).collect();
    for offsets in [twice, with_hole] {
        for name in [topic::SCHEDULE, topic::TIMER] {
            let world = SimWorld::new();
            let due_ms = world.now_plus_ms(5_000) / 1_000 * 1_000;
            let destination = "REAL_TOPIC\u{1}TopicA\u{2}REAL_QID\u{1}0\u{2}";
            let time = if name == topic::TIMER {
                format!("TIMER_OUT_MS\u{1}{due_ms}\u{2}")
            } else {
                LEVEL_2.to_owned()
            };
            write_log(&world, name, &offsets, &format!("{destination}{time}"));
            let broker = world.start(&[("fileReservedTime", "72")]).await;
            let client = world.client();
            sleep_secs(12).await;
            client.send("TopicA", 0, "last", "").await;
            let mut bodies: Vec<_> = (0..offsets.len()).map(|n| format!("{n:02}")).collect();
            bodies.push("last".to_owned());
            assert_eq!(delivered(&client, 0).await, bodies, "{name} {offsets:?}");
            stop(broker).await;
            // The next start continues where this one ended.
            let broker = world.start(&[("fileReservedTime", "72")]).await;
            sleep_secs(3).await;
            assert_eq!(delivered(&world.client(), 0).await, bodies, "{name} {offsets:?}");
            stop(broker).await;
        }
    }
}
