//! Redelivery of POP messages that were unacked when the store was migrated from RocketMQ.

use std::time::Duration;

use doubles::sample;
use protocol::message::{MessageFields, MessageView, encode_record};
use protocol::{BytesMut, RequestCode};
use store::{MessageStore, Put};

use crate::members::voter_count;
use crate::pop_support::{
    POP_ALL, PopParams, PoppedMessage, acknowledge, bodies, create_topic, parse_popped, pop_header, sleep_for,
};
use crate::simulated::SimWorld;
use crate::support::{Client, stop, wait_until};
use crate::test_cluster::TestCluster;

const REVIVE: &str = "rmq_sys_REVIVE_LOG_DefaultCluster";
const INVISIBLE_MS: i64 = 60_000;
/// Longer than the broker takes to read a revive record and to wait for its acks.
const SETTLE_TIME: Duration = Duration::from_secs(15);

/// Pops what is there, and acknowledges it.
async fn pop_and_ack(client: &Client, now_ms: i64, group: &'static str) -> Vec<PoppedMessage> {
    let params = PopParams { group, ..POP_ALL };
    let messages =
        parse_popped(&client.call_with(RequestCode::PopMessage, &pop_header(now_ms, params)).await, params);
    for message in &messages {
        assert_eq!(acknowledge(client, message).await, 0);
    }
    messages
}

/// Sends m0 to m5 and moves the offsets of groups `G` and `H` past them, as RocketMQ does on delivery.
async fn fill(client: &Client, now_ms: i64) {
    create_topic(client, "TopicA", 1).await;
    for number in 0..6 {
        client.send("TopicA", 0, &format!("m{number}"), &format!("UNIQ_KEY\u{1}K{number}\u{2}")).await;
    }
    for group in ["G", "H"] {
        assert_eq!(pop_and_ack(client, now_ms, group).await.len(), 6);
    }
}

pub async fn put(store: &MessageStore, fields: &MessageFields<'_>) {
    let (mut records, (sender, stored)) = (BytesMut::new(), tokio::sync::oneshot::channel());
    encode_record(fields, &mut records).expect("a record");
    let queue = store.queue(fields.topic, 0).expect("a queue");
    let done = move |outcome: Result<_, _>| sender.send(outcome.is_ok()).expect("the test waits");
    store.put(Put { queue, records, wait: false, done: Box::new(done) }).expect("accepted");
    assert_eq!(stored.await, Ok(true));
}

/// Stores a checkpoint (`ck`) or an acknowledgement of a pop of the group `G` as a timer message, as RocketMQ does.
async fn put_revive_record(
    store: &MessageStore,
    popped_ms: i64,
    (tag, topic): (&str, &str),
    json_fields: &str,
) {
    let body =
        format!(r#"{{"bn":"broker-a","c":"G","pt":{popped_ms},"q":0,"so":0,"t":"{topic}",{json_fields}}}"#);
    let due_ms = popped_ms + INVISIBLE_MS - if tag == "ck" { 1_000 } else { 0 };
    let out_ms = (due_ms - 1) / 1_000 * 1_000;
    let properties = format!(
        "TAGS\u{1}{tag}\u{2}TIMER_DELIVER_MS\u{1}{due_ms}\u{2}TIMER_OUT_MS\u{1}{out_ms}\u{2}REAL_TOPIC\u{1}{REVIVE}\u{2}REAL_QID\u{1}3\u{2}"
    );
    let host = "10.0.0.1:10911".parse().expect("an address");
    let fields = MessageFields::new(protocol::topic::TIMER, 0, body.as_bytes(), host, host);
    put(store, &MessageFields { properties: &properties, ..fields }).await;
}

/// `G` has popped all but m1. It has acknowledged m0 in RocketMQ's buffer, m2 alone, and m4 in a batch.
async fn pop_at_rocketmq(store: &MessageStore, now_ms: i64) {
    let checkpoint = format!(r#""bm":1,"d":[0,2,3,4,5],"it":{INVISIBLE_MS},"n":5,"ro":0"#);
    put_revive_record(store, now_ms, ("ck", "TopicA"), &checkpoint).await;
    put_revive_record(store, now_ms, ("ack", "TopicA"), r#""ao":2"#).await;
    put_revive_record(store, now_ms, ("bAck", "TopicA"), r#""ao":-1,"aol":[4]"#).await;
    // This ack belongs to another pop.
    put_revive_record(store, now_ms - 1, ("ack", "TopicA"), r#""ao":5"#).await;
}

/// Copies a message of `TopicA` to a retry topic. A different `body` simulates a retry whose original has expired.
async fn put_retry(store: &MessageStore, topic: &str, offset: u64, body: Option<&str>) {
    let bytes = store.message_in_queue("TopicA", 0, offset).expect("read").expect("a message");
    let original = MessageView::parse(&bytes).expect("a record");
    let copy = MessageFields::from_stored(&original, topic, 0, original.born_host);
    let body = body.map_or(original.body, str::as_bytes);
    put(store, &MessageFields { body, broker_properties: "1ST_POP_TIME\u{1}1\u{2}", ..copy }).await;
}

#[tokio::test(start_paused = true)]
async fn what_was_in_flight_at_rocketmq_is_redelivered_after_its_invisible_time_and_only_once() {
    let (world, broker, client) = SimWorld::start_serving(&[]).await;
    fill(&client, world.now_plus_ms(0)).await;
    pop_at_rocketmq(&broker.parts().store, world.now_plus_ms(0)).await;
    sleep_for(Duration::from_secs(50)).await;
    assert_eq!(pop_and_ack(&client, world.now_plus_ms(0), "G").await, []);
    sleep_for(Duration::from_secs(10) + SETTLE_TIME).await;
    assert_eq!(bodies(&pop_and_ack(&client, world.now_plus_ms(0), "G").await), [("m3", 0), ("m5", 0)]);
    assert_eq!(pop_and_ack(&client, world.now_plus_ms(0), "H").await, []);
    stop(broker).await;

    let broker = world.start(&[]).await;
    sleep_for(SETTLE_TIME).await;
    assert_eq!(pop_and_ack(&world.client(), world.now_plus_ms(0), "G").await, []);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_kill_at_any_time_loses_nothing_that_was_in_flight_at_rocketmq() {
    for killed_ms in sample(5, (57_000..75_000).step_by(700)) {
        // The consumer offsets reach the disk before the deliveries do.
        let keys = [("flushConsumerOffsetInterval", "1000")];
        let (mut world, broker, client) = SimWorld::start_serving(&keys).await;
        fill(&client, world.now_plus_ms(0)).await;
        pop_at_rocketmq(&broker.parts().store, world.now_plus_ms(0)).await;
        sleep_for(Duration::from_millis(killed_ms)).await;
        world.kill(broker).await;
        let broker = world.start(&keys).await;
        sleep_for(SETTLE_TIME).await;
        let again = pop_and_ack(&world.client(), world.now_plus_ms(0), "G").await;
        assert_eq!(bodies(&again), [("m3", 0), ("m5", 0)], "killed after {killed_ms} ms");
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn what_waits_in_a_retry_topic_or_was_popped_from_it_is_redelivered_to_its_group() {
    for topic in ["%RETRY%G_TopicA", "%RETRY%G+TopicA"] {
        let (world, broker, client) = SimWorld::start_serving(&[]).await;
        fill(&client, world.now_plus_ms(0)).await;
        let parts = broker.parts();
        // RocketMQ has delivered the first two, and the second is acknowledged.
        for offset in [1, 2, 4] {
            put_retry(&parts.store, topic, offset, None).await;
        }
        let checkpoint = format!(r#""bm":2,"it":{INVISIBLE_MS},"n":2"#);
        put_revive_record(&parts.store, world.now_plus_ms(0), ("ck", topic), &checkpoint).await;
        parts.metadata.offsets.buffer("G", topic, 0, 2);
        stop(broker).await;

        let (broker, client) = (world.start(&[]).await, world.client());
        sleep_for(SETTLE_TIME).await;
        assert_eq!(broker.parts().metadata.offsets.get("G", "TopicA", 0), Some(6), "the group may pull now");
        assert_eq!(pop_and_ack(&client, world.now_plus_ms(0), "G").await, []);
        sleep_for(SETTLE_TIME).await;
        assert_eq!(bodies(&pop_and_ack(&client, world.now_plus_ms(0), "G").await), [("m4", 0)], "{topic}");
        sleep_for(Duration::from_secs(60)).await;
        assert_eq!(bodies(&pop_and_ack(&client, world.now_plus_ms(0), "G").await), [("m1", 0)], "{topic}");
        assert_eq!(pop_and_ack(&client, world.now_plus_ms(0), "H").await, []);
        assert_eq!(broker.parts().metadata.offsets.get("G", topic, 0), Some(3));
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_message_whose_original_has_expired_is_stored_in_its_topic_again() {
    let (world, broker, client) = SimWorld::start_serving(&[]).await;
    fill(&client, world.now_plus_ms(0)).await;
    put_retry(&broker.parts().store, "%RETRY%G_TopicA", 0, Some("expired")).await;
    sleep_for(SETTLE_TIME).await;
    assert_eq!(bodies(&pop_and_ack(&client, world.now_plus_ms(0), "G").await), [("expired", 0)]);
    sleep_for(SETTLE_TIME).await;
    assert_eq!(broker.parts().store.max_offset("TopicA", 0), 7);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_retry_message_of_a_removed_queue_is_stored_in_its_topic_again() {
    let (world, broker, client) = SimWorld::start_serving(&[]).await;
    fill(&client, world.now_plus_ms(0)).await;
    create_topic(&client, "TopicA", 2).await;
    client.send("TopicA", 1, "removed", "UNIQ_KEY\u{1}R\u{2}").await;
    create_topic(&client, "TopicA", 1).await;
    let store = &broker.parts().store;
    let bytes = store.message_in_queue("TopicA", 1, 0).expect("read").expect("a message");
    let original = MessageView::parse(&bytes).expect("a record");
    let copy = MessageFields::from_stored(&original, "%RETRY%G_TopicA", 0, original.born_host);
    put(store, &MessageFields { broker_properties: "1ST_POP_TIME\u{1}1\u{2}", ..copy }).await;
    sleep_for(SETTLE_TIME).await;
    assert_eq!(bodies(&pop_and_ack(&client, world.now_plus_ms(0), "G").await), [("removed", 0)]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn acknowledgements_that_wait_in_the_timers_during_a_long_stop_still_count() {
    let (world, broker, client) = SimWorld::start_serving(&[]).await;
    fill(&client, world.now_plus_ms(0)).await;
    pop_at_rocketmq(&broker.parts().store, world.now_plus_ms(0)).await;
    while broker.parts().store.max_offset(REVIVE, 3) == 0 {
        sleep_for(Duration::from_millis(100)).await;
    }
    stop(broker).await;
    sleep_for(Duration::from_secs(30)).await;
    let broker = world.start(&[]).await;
    sleep_for(SETTLE_TIME).await;
    assert_eq!(
        bodies(&pop_and_ack(&world.client(), world.now_plus_ms(0), "G").await),
        [("m3", 0), ("m5", 0)]
    );
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn the_retry_topic_of_a_group_that_pulls_is_not_taken_for_one_of_pop() {
    let (world, broker, client) = SimWorld::start_serving(&[]).await;
    fill(&client, world.now_plus_ms(0)).await;
    pop_and_ack(&client, world.now_plus_ms(0), "G_TopicA").await;
    put_retry(&broker.parts().store, "%RETRY%G_TopicA", 0, None).await;
    sleep_for(SETTLE_TIME).await;
    assert_eq!(pop_and_ack(&client, world.now_plus_ms(0), "G").await, []);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_retry_topic_belongs_to_the_group_that_has_an_offset_in_it() {
    let (world, broker, client) = SimWorld::start_serving(&[]).await;
    fill(&client, world.now_plus_ms(0)).await;
    pop_and_ack(&client, world.now_plus_ms(0), "G_test").await;
    create_topic(&client, "test_TopicA", 1).await;
    let other = PopParams { topic: "test_TopicA", ..POP_ALL };
    client.call_with(RequestCode::PopMessage, &pop_header(world.now_plus_ms(0), other)).await;
    broker.parts().metadata.offsets.buffer("G_test", "%RETRY%G_test_TopicA", 0, 0);
    sleep_for(SETTLE_TIME).await;
    put_retry(&broker.parts().store, "%RETRY%G_test_TopicA", 2, None).await;
    sleep_for(SETTLE_TIME).await;
    assert_eq!(bodies(&pop_and_ack(&client, world.now_plus_ms(0), "G_test").await), [("m2", 0)]);
    assert_eq!(broker.parts().store.max_offset("test_TopicA", 0), 0);
    stop(broker).await;
}

/// Bootstraps a Raft group on a store with m1 in a retry topic and m3 and m5 in flight, and lets their invisible time
/// pass.
async fn bootstrap_group(cluster: &mut TestCluster) {
    let node = cluster.start_classic(0).await;
    fill(&node.client(), cluster.now_ms()).await;
    pop_at_rocketmq(&node.broker.parts().store, cluster.now_ms()).await;
    put_retry(&node.broker.parts().store, "%RETRY%G_TopicA", 1, None).await;
    node.stop().await;
    for number in 0..3 {
        cluster.start_replica(number).await;
    }
    wait_until("all vote", || voter_count(cluster, 0) == 3).await;
    sleep_for(Duration::from_secs(60) + SETTLE_TIME).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_that_is_bootstrapped_on_the_store_redelivers_also_after_a_failover() {
    let mut cluster = TestCluster::unstarted(&[]);
    bootstrap_group(&mut cluster).await;
    let first = cluster.leader().await;
    cluster.stop_replica(first).await;
    let client = cluster.client(cluster.leader().await);
    assert_eq!(bodies(&pop_and_ack(&client, cluster.now_ms(), "G").await), [("m3", 0), ("m5", 0)]);
    sleep_for(SETTLE_TIME).await;
    assert_eq!(bodies(&pop_and_ack(&client, cluster.now_ms(), "G").await), [("m1", 0)]);
    cluster.start_replica(first).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_revive_offset_at_or_beyond_the_end_of_its_queue_skips_no_later_checkpoint() {
    for offset in [0, 5] {
        let (world, broker, client) = SimWorld::start_serving(&[]).await;
        fill(&client, world.now_plus_ms(0)).await;
        pop_at_rocketmq(&broker.parts().store, world.now_plus_ms(0)).await;
        broker.parts().metadata.offsets.buffer(protocol::topic::REVIVE_GROUP, REVIVE, 3, offset);
        stop(broker).await;
        let broker = world.start(&[]).await;
        assert_eq!(broker.parts().metadata.offsets.get(protocol::topic::REVIVE_GROUP, REVIVE, 3), Some(-1));
        sleep_for(Duration::from_secs(60) + SETTLE_TIME).await;
        assert_eq!(
            bodies(&pop_and_ack(&world.client(), world.now_plus_ms(0), "G").await),
            [("m3", 0), ("m5", 0)]
        );
        stop(broker).await;
    }
}
