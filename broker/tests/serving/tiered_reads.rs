//! Messages that only the object store has are served like all others.

use std::path::Path;
use std::time::Duration;

use broker::Broker;
use doubles::Fault;
use protocol::RequestCode;
use protocol::body::{Body, ConsumeStats};
use protocol::header::{
    ConsumerSendMsgBackRequestHeader, GetConsumeStatsRequestHeader, PullMessageRequestHeader,
    QueryMessageRequestHeader, SearchOffsetRequestHeader, SearchOffsetResponseHeader,
    UpdateConsumerOffsetRequestHeader, ViewMessageRequestHeader,
};
use tokio::time::Instant;

use crate::lite_groups;
use crate::pop_support::{
    INVISIBLE_TIME, POP_ALL, acknowledge, create_topic, delete_topic, pop, pop_header, sleep_for,
};
use crate::simulated::SimWorld;
use crate::support::{Client, parse_messages, pull_header, stop, wait_until};

pub const TIERED: [(&str, &str); 4] = [
    ("messageStorePlugIn", "org.apache.rocketmq.tieredstore.TieredMessageStore"),
    ("objectStoreEndpoint", "memory"),
    ("fileReservedTime", "0"),
    ("readAheadCacheExpireDuration", "2000"),
];
const SECOND: Duration = Duration::from_secs(1);

/// A body of about a kilobyte.
pub fn body(number: usize) -> String {
    format!("{number:04}").repeat(250)
}

/// Sends the bodies of these numbers to a queue, a millisecond apart, each with a key, and with a tag for odd and even.
pub async fn send(client: &Client, topic: &str, queue: i32, numbers: std::ops::Range<usize>) {
    for number in numbers {
        let properties = format!("TAGS\u{1}t{}\u{2}KEYS\u{1}k{number} all\u{2}", number % 2);
        client.send(topic, queue, &body(number), &properties).await;
        sleep_for(Duration::from_millis(1)).await;
    }
}

/// Fills the current segment, and waits until all earlier messages are only in the bucket.
pub async fn move_to_bucket(broker: &Broker, client: &Client) {
    let (parts, filler) = (broker.parts(), "f".repeat(30_000));
    let end = parts.store.commit_log_max();
    while parts.store.commit_log_max() < end.next_multiple_of(parts.store.segment_bytes()) + 1 {
        client.send("Filler", 0, &filler, "").await;
    }
    wait_until("the segments are uploaded", || parts.tiered_status().unwrap().uploaded_to >= end).await;
    wait_until("they are deleted", || {
        parts.store.checkpoint().unwrap();
        parts.store.clean(true).unwrap();
        parts.store.commit_log_min() >= end
    })
    .await;
}

/// Pulls a queue from an offset to its end. No offset may be refused.
pub async fn replay(client: &Client, header: PullMessageRequestHeader) -> Vec<String> {
    let (mut header, mut bodies) = (header, Vec::new());
    loop {
        let pulled = client.pull_with(&header).await;
        assert!([0, 19, 20].contains(&pulled.code), "{} {}", pulled.code, pulled.remark);
        if pulled.code == 19 {
            return bodies;
        }
        bodies.extend(pulled.messages.into_iter().map(|message| message.body));
        header.queue_offset = pulled.next;
    }
}

pub fn bodies(numbers: impl Iterator<Item = usize>) -> Vec<String> {
    numbers.map(body).collect()
}

/// Starts a master with 200 messages in the bucket and 5 later ones in the local log.
async fn with_history() -> (SimWorld, Broker, Client) {
    let (world, broker, client) = SimWorld::start_serving(&TIERED).await;
    create_topic(&client, "TopicA", 2).await;
    send(&client, "TopicA", 0, 0..200).await;
    move_to_bucket(&broker, &client).await;
    send(&client, "TopicA", 0, 200..205).await;
    (world, broker, client)
}

#[tokio::test(start_paused = true)]
async fn a_consumer_reads_from_the_bucket_into_the_local_log_also_without_the_local_indexes() {
    let (mut world, broker, client) = with_history().await;
    assert_eq!(client.pull("G", "TopicA", 0, 204).await.min, 0);
    assert_eq!(replay(&client, pull_header("G", "TopicA", 0, 0)).await, bodies(0..205));
    let odd =
        PullMessageRequestHeader { subscription: Some("t1".into()), ..pull_header("G", "TopicA", 0, 0) };
    assert_eq!(replay(&client, odd).await, bodies((1..205).step_by(2)));
    world.kill(broker).await;
    world.disk.remove_dir_all(Path::new("/store/tiered")).unwrap();
    world.bucket.set_latency(SECOND);
    let _broker = world.start(&TIERED).await;
    assert_eq!(replay(&world.client(), pull_header("G", "TopicA", 0, 77)).await, bodies(77..205));
}

#[tokio::test(start_paused = true)]
async fn a_tag_that_no_message_has_costs_no_download() {
    let (world, _broker, client) = with_history().await;
    sleep_for(10 * SECOND).await;
    world.bucket.set_fault(Some(Fault::Down));
    let other =
        PullMessageRequestHeader { subscription: Some("other".into()), ..pull_header("G", "TopicA", 0, 0) };
    assert_eq!(replay(&client, other).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn old_messages_are_found_by_time_id_and_key_and_can_be_sent_back() {
    let (world, broker, client) = SimWorld::start_serving(&TIERED).await;
    send(&client, "TopicA", 0, 0..90).await;
    let between = world.now_plus_ms(0);
    send(&client, "TopicA", 0, 90..200).await;
    let position = client.pull("G", "TopicA", 0, 90).await.messages[0].physical_offset as i64;
    move_to_bucket(&broker, &client).await;
    for (timestamp, offset) in [(0, 0), (between, 90), (i64::MAX, 200)] {
        let header = SearchOffsetRequestHeader { topic: "TopicA".into(), timestamp, ..Default::default() };
        let response = client.call_with(RequestCode::SearchOffsetByTimestamp, &header).await;
        assert_eq!(response.header::<SearchOffsetResponseHeader>().unwrap().offset, offset);
    }
    let by_id = async |offset| {
        client
            .call_with(
                RequestCode::ViewMessageById,
                &ViewMessageRequestHeader { offset, topic: Some("TopicA".into()) },
            )
            .await
    };
    assert_eq!(parse_messages(&by_id(position).await.body)[0].body, body(90));
    assert_ne!(by_id(position + 1).await.code, 0);
    send(&client, "TopicA", 0, 200..201).await;
    for (key, numbers) in [("k7", vec![7]), ("all", vec![200, 199, 198]), ("none", vec![])] {
        let (topic, key) = ("TopicA".into(), key.into());
        let header =
            QueryMessageRequestHeader { topic, key, max_num: 3, begin_timestamp: 0, end_timestamp: i64::MAX };
        let found = parse_messages(&client.call_with(RequestCode::QueryMessage, &header).await.body);
        assert_eq!(
            found.into_iter().map(|message| message.body).collect::<Vec<_>>(),
            bodies(numbers.into_iter())
        );
    }
    let send_back = ConsumerSendMsgBackRequestHeader {
        offset: position,
        group: "G".into(),
        delay_level: -1,
        ..Default::default()
    };
    assert_eq!(client.call_with(RequestCode::ConsumerSendMsgBack, &send_back).await.code, 0);
    assert_eq!(client.pull("G", "%DLQ%G", 0, 0).await.bodies(), [body(90)]);
}

#[tokio::test(start_paused = true)]
async fn a_message_is_found_by_key_and_time_before_thousands_of_later_ones_with_its_key() {
    let (world, broker, client) =
        SimWorld::start_serving(&[&TIERED[..], &[("mappedFileSizeCommitLog", "1048576")]].concat()).await;
    client.send("TopicA", 0, "wanted", "KEYS\u{1}k\u{2}").await;
    let end_timestamp = world.now_plus_ms(0);
    sleep_for(SECOND).await;
    for _ in 0..2_100 {
        client.send("TopicA", 0, "later", "KEYS\u{1}k\u{2}").await;
    }
    move_to_bucket(&broker, &client).await;
    let (topic, key) = ("TopicA".into(), "k".into());
    let header = QueryMessageRequestHeader { topic, key, max_num: 32, begin_timestamp: 0, end_timestamp };
    let found = parse_messages(&client.call_with(RequestCode::QueryMessage, &header).await.body);
    assert_eq!(found.into_iter().map(|message| message.body).collect::<Vec<_>>(), ["wanted"]);
}

#[tokio::test(start_paused = true)]
async fn pops_get_old_messages_and_get_them_again_until_they_are_acknowledged() {
    let (world, _broker, client) = with_history().await;
    world.bucket.set_latency(Duration::from_millis(50));
    let held = pop(&world, &client, POP_ALL).await.remove(0);
    assert_eq!((held.offset, held.reconsume_times), (0, 0));
    sleep_for(INVISIBLE_TIME + SECOND).await;
    let mut received = Vec::new();
    while let Some(messages) =
        Some(pop(&world, &client, POP_ALL).await).filter(|messages| !messages.is_empty())
    {
        for message in messages {
            assert_eq!(acknowledge(&client, &message).await, 0);
            received.push(message.body);
        }
    }
    received.sort();
    assert_eq!(received, bodies(0..205));
    sleep_for(INVISIBLE_TIME + SECOND).await;
    assert_eq!(pop(&world, &client, POP_ALL).await, []);
}

#[tokio::test(start_paused = true)]
async fn a_failing_store_gives_errors_and_skips_nothing() {
    let (world, broker, client) = with_history().await;
    for fault in [Fault::Down, Fault::Busy, Fault::Short, Fault::Wrong, Fault::Hidden] {
        sleep_for(10 * SECOND).await;
        world.bucket.set_fault(Some(fault));
        let pulled = client.pull("G", "TopicA", 0, 0).await;
        assert!(pulled.code == 1 && pulled.remark.contains("object store"), "{fault:?}: {}", pulled.remark);
        assert_eq!(
            client.call_with(RequestCode::PopMessage, &pop_header(world.now_plus_ms(0), POP_ALL)).await.code,
            1
        );
        assert!(broker.parts().tiered_status().unwrap().read_error.is_some());
        world.bucket.set_fault(None);
    }
    sleep_for(10 * SECOND).await;
    assert_eq!(pop(&world, &client, POP_ALL).await[0].body, body(0));
    assert_eq!(replay(&client, pull_header("G", "TopicA", 0, 0)).await, bodies(0..205));
}

#[tokio::test(start_paused = true)]
async fn a_queue_in_a_failing_store_holds_up_no_other_queue_of_a_pop() {
    let (world, _broker, client) = with_history().await;
    world.bucket.set_fault(Some(Fault::Busy));
    for number in 300..304 {
        send(&client, "TopicA", 1, number..number + 1).await;
        assert_eq!(pop(&world, &client, POP_ALL).await[0].body, body(number));
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_object_fails_only_the_reads_of_its_own_messages() {
    let (world, _broker, client) = with_history().await;
    let first = world.bucket.keys().into_iter().find(|key| key.starts_with("segments/")).unwrap();
    world.bucket.remove(&first);
    world.disk.remove(&Path::new("/store/tiered").join(&first["segments/".len()..])).unwrap();
    sleep_for(10 * SECOND).await;
    let pulled = client.pull("G", "TopicA", 0, 5).await;
    assert!(pulled.code == 1 && pulled.remark.contains(&first), "{}", pulled.remark);
    assert_eq!(replay(&client, pull_header("G", "TopicA", 0, 100)).await, bodies(100..205));
}

#[tokio::test(start_paused = true)]
async fn a_redelivery_in_a_failing_store_holds_up_no_new_message() {
    let (world, broker, client) = SimWorld::start_serving(&TIERED).await;
    send(&client, "TopicA", 0, 0..1).await;
    assert_eq!(pop(&world, &client, POP_ALL).await.len(), 1);
    move_to_bucket(&broker, &client).await;
    sleep_for(INVISIBLE_TIME + SECOND).await;
    world.bucket.set_fault(Some(Fault::Busy));
    send(&client, "TopicA", 0, 1..2).await;
    assert_eq!(pop(&world, &client, POP_ALL).await[0].body, body(1));
    world.bucket.set_fault(None);
    sleep_for(2 * SECOND).await;
    assert_eq!(pop(&world, &client, POP_ALL).await[0].body, body(0));
}

#[tokio::test(start_paused = true)]
async fn consumers_wait_for_uploaded_messages_while_uploads_are_disabled() {
    let (world, broker, _) = with_history().await;
    stop(broker).await;
    world.bucket.set_fault(Some(Fault::Busy));
    let _broker = world.start(&[&TIERED[..], &[("tieredStorageLevel", "DISABLE")]].concat()).await;
    assert_eq!(world.client().pull("G", "TopicA", 0, 0).await.code, 1);
    world.bucket.set_fault(None);
    sleep_for(10 * SECOND).await;
    assert_eq!(replay(&world.client(), pull_header("G", "TopicA", 0, 0)).await, bodies(0..205));
}

#[tokio::test(start_paused = true)]
async fn a_broker_without_the_keys_refuses_old_offsets_until_an_operator_gives_them_up() {
    let (world, broker, _) = with_history().await;
    stop(broker).await;
    let broker = world.start(&[]).await;
    let pulled = world.client().pull("G", "TopicA", 0, 0).await;
    assert!(pulled.code == 1 && pulled.remark.contains("messageStorePlugIn"), "{}", pulled.remark);
    stop(broker).await;
    let _broker = world.start(&[("tieredStorageLevel", "DISABLE")]).await;
    let pulled = world.client().pull("G", "TopicA", 0, 0).await;
    assert_eq!((pulled.code, pulled.next), (21, 200));
}

#[tokio::test(start_paused = true)]
async fn a_recreated_topic_shows_nothing_of_the_deleted_one() {
    let (_world, broker, client) = with_history().await;
    delete_topic(&client, "TopicA").await;
    create_topic(&client, "TopicA", 2).await;
    send(&client, "TopicA", 0, 500..520).await;
    move_to_bucket(&broker, &client).await;
    assert_eq!(replay(&client, pull_header("G", "TopicA", 0, 0)).await, bodies(500..520));
    let (topic, key) = ("TopicA".into(), "k7".into());
    let header =
        QueryMessageRequestHeader { topic, key, max_num: 3, begin_timestamp: 0, end_timestamp: i64::MAX };
    assert!(client.call_with(RequestCode::QueryMessage, &header).await.body.is_empty());
}

#[tokio::test(start_paused = true)]
async fn lite_sessions_and_light_queues_continue_from_the_bucket() {
    let (world, broker, client) =
        SimWorld::start_serving(&[&TIERED[..], &lite_groups::LMQ_ENABLED].concat()).await;
    world.bucket.set_latency(Duration::from_millis(50));
    lite_groups::create(&client, &[]).await;
    lite_groups::subscribe(&client, "x", &["a"]).await;
    for bodies in [["a0", "b0", "a1"], ["b1", "a2", "a3"]] {
        lite_groups::send(&client, &bodies).await;
        move_to_bucket(&broker, &client).await;
    }
    lite_groups::send(&client, &["a4"]).await;
    assert_eq!(lite_groups::consume(&client, "x").await, ["a0", "a1", "a2", "a3", "a4"]);
    assert_eq!(replay(&client, pull_header("G", "%LMQ%$P$b", 0, 0)).await, ["b0", "b1"]);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_knows_only_the_end_of_its_light_queues_gets_the_rest_from_the_objects() {
    let keys = [&TIERED[..], &lite_groups::LMQ_ENABLED].concat();
    let (world, broker, client) = SimWorld::start_serving(&keys).await;
    lite_groups::create(&client, &[]).await;
    lite_groups::send(&client, &["a0", "b0", "a1"]).await;
    move_to_bucket(&broker, &client).await;
    lite_groups::send(&client, &["a2"]).await;
    sleep_for(SECOND).await;
    stop(broker).await;
    // Simulate a slave that started replicating at the last segment.
    world.disk.remove_dir_all(Path::new("/store/light")).unwrap();
    world.disk.open(Path::new("/store/light-incomplete"), disk::OpenMode::Create).unwrap();
    stop(world.start(&keys).await).await;
    let (_broker, client) = (world.start(&keys).await, world.client());
    lite_groups::send(&client, &["b1"]).await;
    lite_groups::subscribe(&client, "x", &["a", "b"]).await;
    let mut consumed = lite_groups::consume(&client, "x").await;
    consumed.sort();
    assert_eq!(consumed, ["a0", "a1", "a2", "b0", "b1"]);
}

#[tokio::test(start_paused = true)]
async fn an_expired_lite_topic_does_not_come_back_below_offsets_that_it_has_used() {
    let keys = [&TIERED[..], &lite_groups::LMQ_ENABLED].concat();
    let (world, broker, client) = SimWorld::start_serving(&keys).await;
    lite_groups::create(&client, &[]).await;
    lite_groups::send(&client, &["a0"]).await;
    move_to_bucket(&broker, &client).await;
    lite_groups::send(&client, &["a1", "a2"]).await;
    sleep_for(11 * 60 * SECOND).await;
    assert!(broker.parts().store.light().is_empty());
    stop(broker).await;
    world.disk.open(Path::new("/store/light-incomplete"), disk::OpenMode::Create).unwrap();
    let (broker, client) = (world.start(&keys).await, world.client());
    move_to_bucket(&broker, &client).await;
    lite_groups::send(&client, &["a new"]).await;
    move_to_bucket(&broker, &client).await;
    assert_eq!(replay(&client, pull_header("G", "%LMQ%$P$a", 0, 0)).await, ["a new"]);
}

/// Simulated time counts the round trips to the bucket.
#[tokio::test(start_paused = true)]
async fn the_first_old_message_takes_one_request_and_the_rest_is_read_ahead() {
    let (world, broker, client) = SimWorld::start_serving(&TIERED).await;
    send(&client, "TopicA", 0, 0..4_000).await;
    move_to_bucket(&broker, &client).await;
    sleep_for(10 * SECOND).await;
    let (latency, started) = (Duration::from_millis(50), Instant::now());
    world.bucket.set_latency(latency);
    assert_eq!(client.pull("G", "TopicA", 0, 2_345).await.messages[0].body, body(2_345));
    assert!(started.elapsed() < 2 * latency, "{:?}", started.elapsed());
    let (objects, started) = (broker.parts().tiered_status().unwrap().objects as u32, Instant::now());
    assert_eq!(replay(&client, pull_header("G", "TopicA", 0, 0)).await, bodies(0..4_000));
    assert!(started.elapsed() < objects * latency / 4, "{:?} for {objects} objects", started.elapsed());
    sleep_for(10 * SECOND).await;
    assert_eq!(broker.parts().tiered_status().unwrap().cache_bytes, 0);
}

#[tokio::test(start_paused = true)]
async fn a_lag_is_shown_while_the_bucket_is_down_and_a_query_says_that_it_is_partial() {
    let (world, _broker, client) = with_history().await;
    let commit = UpdateConsumerOffsetRequestHeader {
        consumer_group: "G".into(),
        topic: "TopicA".into(),
        commit_offset: 7,
        ..Default::default()
    };
    client.pull("G", "TopicA", 0, 204).await;
    assert_eq!(client.call_with(RequestCode::UpdateConsumerOffset, &commit).await.code, 0);
    sleep_for(10 * SECOND).await;
    world.disk.remove_dir_all(Path::new("/store/tiered")).unwrap();
    let stats_header = GetConsumeStatsRequestHeader { consumer_group: "G".into(), ..Default::default() };
    let (topic, key) = ("TopicA".into(), "all".into());
    let query =
        QueryMessageRequestHeader { topic, key, max_num: 9, begin_timestamp: 0, end_timestamp: i64::MAX };
    for (fault, found) in [(Some(Fault::Down), 5), (Some(Fault::Busy), 5), (None, 9)] {
        world.bucket.set_fault(fault);
        let started = Instant::now();
        let stats =
            ConsumeStats::decode(&client.call_with(RequestCode::GetConsumeStats, &stats_header).await.body)
                .unwrap();
        let queue = stats.offset_table.values().next().unwrap();
        assert_eq!((queue.lag(), queue.last_timestamp > 0), (198, fault.is_none()));
        assert!(started.elapsed() < 2 * SECOND);
        let response = client.call_with(RequestCode::QueryMessage, &query).await;
        assert_eq!(parse_messages(&response.body).len(), found);
        assert_eq!(response.remark.is_some_and(|remark| remark.contains("partial")), fault.is_some());
        sleep_for(10 * SECOND).await;
    }
}
