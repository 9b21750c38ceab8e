//! Light message queues (LMQ): a message is stored once, and read from each queue that its producer lists.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use broker::Broker;
use bytes::BytesMut;
use protocol::body::{Body, ConsumeStats, SubscriptionGroupConfig, TopicStatsTable};
use protocol::header::{
    ConsumerSendMsgBackRequestHeader, PullMessageRequestHeader, ResetOffsetRequestHeader,
};
use protocol::message::{BatchMessage, encode_batch_message};
use protocol::{RemotingCommand, RequestCode, light_queue, trireme_fields};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::pop_support::{
    INVISIBLE_TIME, POP_ALL, PopParams, acknowledge, bodies, create_topic, delete_topic, pop,
};
use crate::send_retries::{expect_sent, update_topic};
use crate::simulated::SimWorld;
use crate::support::{
    Client, Message, PairingNameServer, parse_pull_result, pull_header, reset_header, send_header,
    send_request, start, stop, try_start_in, wait_until_async,
};
use crate::test_cluster::TestCluster;
use crate::transactions::{COMMIT, end_transaction, send_half};

const LMQ_ENABLED: [(&str, &str); 2] = [("enableLmq", "true"), ("enableMultiDispatch", "true")];
const SECOND: Duration = Duration::from_secs(1);
const A: &str = "%LMQ%a";
const B: &str = "%LMQ%b";
const OFFSETS: &str = "INNER_MULTI_QUEUE_OFFSET";

fn dispatch_to(queues: &str) -> String {
    format!("INNER_MULTI_DISPATCH\u{1}{queues}\u{2}")
}

fn lite_topic_property(name: &str) -> String {
    format!("__LITE_TOPIC\u{1}{name}\u{2}")
}

/// A broker with the topic `TopicA` and the parent topic `P`.
async fn start_serving(extra: &[(&str, &str)]) -> (SimWorld, Broker, Client) {
    let (world, broker, client) = SimWorld::start_serving(extra).await;
    create_topic(&client, "TopicA", 4).await;
    assert_eq!(update_topic(&client, "P", 4, "+message.type=LITE,+lite.topic.expiration=60").await.code, 0);
    (world, broker, client)
}

async fn messages(client: &Client, queue: &str) -> Vec<Message> {
    let found = client.pull("G", queue, 0, 0).await;
    assert_matches!(found.code, 0 | 19, "{queue}: {found:?}");
    found.messages
}

async fn read(client: &Client, queue: &str) -> Vec<String> {
    messages(client, queue).await.into_iter().map(|message| message.body).collect()
}

async fn send_code(client: &Client, topic: &str, properties: &str) -> i32 {
    client.call(send_request(topic, 0, "refused", properties)).await.code
}

fn request(code: RequestCode, fields: &[(&str, &str)]) -> RemotingCommand {
    fields.iter().fold(RemotingCommand::request(code), |request, (name, value)| request.with_ext(name, value))
}

async fn send_batch(client: &Client, messages: &[(&str, String)]) -> i32 {
    let mut records = BytesMut::new();
    for (body, properties) in messages {
        encode_batch_message(&BatchMessage { flag: 0, body: body.as_bytes(), properties }, &mut records)
            .unwrap();
    }
    let batch = RemotingCommand::request_with(RequestCode::SendBatchMessage, &send_header("TopicA", 0, ""));
    client.call(batch.with_body(records.freeze())).await.code
}

#[tokio::test(start_paused = true)]
async fn a_message_is_in_its_topic_and_once_in_each_light_queue() {
    let (_world, broker, client) = start_serving(&LMQ_ENABLED).await;
    client.send("TopicA", 1, "one", &dispatch_to("%LMQ%b")).await;
    client.send("TopicA", 0, "two", &dispatch_to("%LMQ%a,%LMQ%b,%LMQ%a")).await;
    assert_eq!(
        send_batch(&client, &[("three", dispatch_to(A)), ("plain", String::new()), ("four", dispatch_to(A))])
            .await,
        0
    );
    assert_eq!(read(&client, A).await, ["two", "three", "four"]);
    assert_eq!(read(&client, "TopicA").await, ["two", "three", "plain", "four"]);
    let second = &messages(&client, B).await[1];
    assert_eq!((second.topic.as_str(), second.property(OFFSETS)), ("TopicA", Some("0,1")));
    assert_eq!(client.pull("G", "%LMQ%unknown", 0, 0).await.code, 19);
    assert_eq!(client.pull("G", A, 1, 0).await.code, 29);
    for (code, expected) in [(RequestCode::GetMinOffset, "0"), (RequestCode::GetMaxOffset, "3")] {
        let response = client.call(request(code, &[("topic", A), ("queueId", "0")])).await;
        assert_eq!(response.ext_fields.get("offset"), Some(expected));
    }
    assert!(broker.parts().metadata.topics.get(A).is_none());
    assert_eq!(update_topic(&client, A, 1, "").await.code, 29);
    assert_eq!(send_code(&client, A, "").await, 29);
}

#[tokio::test(start_paused = true)]
async fn a_lite_topic_is_read_by_its_parent_and_its_name() {
    let (world, broker, client) = start_serving(&LMQ_ENABLED).await;
    client.send("P", 2, "first", &lite_topic_property("x")).await;
    sleep(SECOND).await;
    let between = world.now_plus_ms(0).to_string();
    sleep(SECOND).await;
    // A consumer republishes a message with the properties that it received.
    let consumed = messages(&client, "%LMQ%$P$x").await.remove(0);
    client.send("P", 3, "again", &consumed.properties).await;
    let pull = RemotingCommand::request_with(RequestCode::PullMessage, &pull_header("G", "P", 0, 0));
    let found = parse_pull_result(&client.call(pull.with_ext("liteTopic", "x")).await);
    assert_eq!(found.bodies(), ["first", "again"]);
    assert_eq!(found.messages[1].properties.matches("INNER_MULTI_").count(), 2);
    let fields = [("topic", "P"), ("queueId", "0"), ("liteTopic", "x"), ("timestamp", &between)];
    let response = client.call(request(RequestCode::SearchOffsetByTimestamp, &fields)).await;
    assert_eq!(response.ext_fields.get("offset"), Some("1"));
    assert_eq!(client.commit("G", "%LMQ%$P$x", 0, 2).await, 0);
    delete_topic(&client, "P").await;
    assert_eq!(broker.parts().metadata.offsets.get("G", "%LMQ%$P$x", 0), None);
    assert_eq!(client.pull("G", "%LMQ%$P$x", 0, 0).await.code, 17);
}

#[tokio::test(start_paused = true)]
async fn wrong_names_are_refused_and_nothing_is_stored() {
    let (_world, _broker, client) = start_serving(&LMQ_ENABLED).await;
    let many: Vec<String> =
        (0..=light_queue::QUEUES_PER_MESSAGE_MAX).map(|number| format!("%LMQ%{number}")).collect();
    for (topic, properties) in [
        ("TopicA", dispatch_to("a")),
        ("TopicA", dispatch_to("%LMQ%a,%LMQ%")),
        ("TopicA", dispatch_to("%LMQ%a@%LMQ%b")),
        ("TopicA", dispatch_to(&many.join(","))),
        ("TopicA", lite_topic_property("x")),
        ("P", dispatch_to("%LMQ%$P$x")),
        ("P", lite_topic_property("x.y")),
        ("P", lite_topic_property("x") + &dispatch_to(A)),
    ] {
        assert_eq!(send_code(&client, topic, &properties).await, 29, "{properties:?}");
    }
    // The queue offsets count towards the properties limit, even if a message gets them later.
    let long = format!("{}P\u{1}{}\u{2}", dispatch_to(&many[1..].join(",")), "p".repeat(10_000));
    assert_eq!(send_code(&client, "TopicA", &long).await, 13);
    assert_eq!(send_code(&client, "TopicA", &(long + "DELAY\u{1}1\u{2}")).await, 13);
    assert_eq!(send_batch(&client, &[("good", dispatch_to(A)), ("bad", dispatch_to("b"))]).await, 29);
    assert!(read(&client, "TopicA").await.is_empty() && read(&client, "P").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_attributes_of_parents_and_lite_groups_are_checked() {
    let (_world, _broker, client) = start_serving(&LMQ_ENABLED).await;
    assert_eq!(update_topic(&client, "P", 4, "+lite.topic.expiration=43201").await.code, 29);
    for (key, value, code) in [
        ("+lite.bind.topic", "P", 0),
        ("+lite.bind.topic", "a b", 29),
        ("+lite.sub.model", "Exclusive", 0),
        ("+lite.sub.model", "Alone", 29),
        ("+lite.sub.client.quota", "-1", 0),
        ("+lite.sub.client.quota", "-2", 29),
        ("+lite.sub.reset.offset.exclusive", "yes", 29),
        ("+lite.sub.modle", "Shared", 29),
    ] {
        let attributes = [(key.to_owned(), value.to_owned())].into();
        let config = SubscriptionGroupConfig { attributes, ..SubscriptionGroupConfig::new("L") };
        let update = RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroup);
        assert_eq!(client.call(update.with_body(config.encode())).await.code, code, "{key}={value}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_quota_refuses_only_new_light_queues() {
    let quota = [("enableLmqQuota", "true"), ("maxLmqConsumeQueueNum", "2")];
    let (_world, _broker, client) = start_serving(&[LMQ_ENABLED, quota].concat()).await;
    client.send("TopicA", 0, "one", &dispatch_to(A)).await;
    assert_eq!(send_batch(&client, &[("b", dispatch_to(B)), ("c", dispatch_to("%LMQ%c"))]).await, 2017);
    client.send("TopicA", 0, "two", &dispatch_to("%LMQ%a,%LMQ%b")).await;
    assert_eq!(send_code(&client, "P", &lite_topic_property("x")).await, 2017);
    client.send("TopicA", 0, "three", &dispatch_to(B)).await;
    assert_eq!(read(&client, B).await, ["two", "three"]);
}

#[tokio::test(start_paused = true)]
async fn without_the_keys_no_text_of_a_client_makes_a_light_queue() {
    let (world, broker, client) = start_serving(&[]).await;
    assert_eq!(send_code(&client, "P", &lite_topic_property("x")).await, 604);
    let mut forged = String::new();
    light_queue::append_placeholders(&mut forged, &[A]);
    client.send("TopicA", 0, "now", &forged).await;
    client.send("TopicA", 0, "later", &format!("DELAY\u{1}2\u{2}{forged}")).await;
    let mut half = send_header("TopicA", 0, "TRAN_MSG\u{1}true\u{2}");
    half.producer_group = format!("PG\u{2}{}", forged.trim_end_matches('\u{2}')).into();
    assert_eq!(client.call_with(RequestCode::SendMessageV2, &half).await.code, 29);
    assert_eq!(client.pull("G", A, 0, 0).await.code, 17);
    stop(broker).await;
    let _broker = world.start(&LMQ_ENABLED).await;
    let client = world.client();
    assert_eq!(client.pull_until_found("G", "TopicA", 0, 1).await.bodies(), ["later"]);
    for message in messages(&client, "TopicA").await {
        assert_eq!((message.property("INNER_MULTI_DISPATCH"), message.property(OFFSETS)), (Some(A), None));
    }
    assert!(read(&client, A).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_ordinary_topic_with_the_prefix_keeps_its_messages() {
    let (world, broker, client) = start_serving(&[]).await;
    create_topic(&client, A, 2).await;
    client.send(A, 0, "old", "").await;
    stop(broker).await;
    let _broker = world.start(&LMQ_ENABLED).await;
    let client = world.client();
    client.send(A, 0, "new", "").await;
    assert_eq!(send_code(&client, "TopicA", &dispatch_to(A)).await, 29);
    assert_eq!(read(&client, A).await, ["old", "new"]);
    delete_topic(&client, A).await;
    client.send("TopicA", 0, "light", &dispatch_to(A)).await;
    assert_eq!(read(&client, A).await, ["light"]);
}

#[tokio::test(start_paused = true)]
async fn a_pending_message_becomes_light_once_even_if_the_keys_are_switched_off() {
    let (world, broker, client) = start_serving(&LMQ_ENABLED).await;
    client.send("TopicA", 0, "level", &(dispatch_to(A) + "DELAY\u{1}2\u{2}")).await;
    client.send("TopicA", 0, "timer", &(dispatch_to(A) + "TIMER_DELAY_SEC\u{1}8\u{2}")).await;
    let half = send_half(&client, "TopicA", 0, "half", &dispatch_to(A)).await;
    assert!(read(&client, A).await.is_empty());
    stop(broker).await;
    let _broker = world.start(&[]).await;
    let client = world.client();
    assert_eq!(end_transaction(&client, &half, COMMIT).await, 0);
    sleep(20 * SECOND).await;
    assert_eq!(read(&client, A).await, ["half", "level", "timer"]);
    assert_eq!(read(&client, "TopicA").await, ["half", "level", "timer"]);
}

#[tokio::test(start_paused = true)]
async fn retries_and_dead_letters_are_in_no_light_queue() {
    let (_world, _broker, client) = start_serving(&LMQ_ENABLED).await;
    client.send("P", 0, "failed", &lite_topic_property("x")).await;
    let failed = messages(&client, "%LMQ%$P$x").await.remove(0);
    for delay_level in [1, -1] {
        let (offset, group) = (failed.physical_offset as i64, "G".into());
        let header = ConsumerSendMsgBackRequestHeader { offset, group, delay_level, ..Default::default() };
        assert_eq!(client.call_with(RequestCode::ConsumerSendMsgBack, &header).await.code, 0);
    }
    client.send("%RETRY%G", 0, "failed", &failed.properties).await;
    sleep(5 * SECOND).await;
    let copies = [messages(&client, "%RETRY%G").await, messages(&client, "%DLQ%G").await].concat();
    assert_eq!(copies.len(), 3);
    for copy in copies {
        assert!(
            !copy.properties.contains("INNER_MULTI_")
                && !copy.properties.contains(light_queue::POSITION_PROPERTY)
        );
        assert_eq!(copy.property("__LITE_TOPIC"), Some("x"));
    }
    assert_eq!(read(&client, "%LMQ%$P$x").await, ["failed"]);
}

#[tokio::test(start_paused = true)]
async fn a_dedup_window_merges_only_sends_to_the_same_light_queues() {
    let (_world, _broker, client) = start_serving(&LMQ_ENABLED).await;
    assert_eq!(update_topic(&client, "TopicA", 4, "+dedup.window=60").await.code, 0);
    let keyed = |key: &str, queue: &str| format!("UNIQ_KEY\u{1}{key}\u{2}{}", dispatch_to(queue));
    for queue in [A, B, A, B] {
        expect_sent(&client.call(send_request("TopicA", 0, "one", &keyed("K", queue))).await);
    }
    assert_eq!(send_batch(&client, &[A, B, A].map(|queue| ("two", keyed("L", queue)))).await, 0);
    assert_eq!(read(&client, A).await, ["one", "two"]);
    assert_eq!(read(&client, B).await, ["one", "two"]);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_send_is_merged_unless_its_light_queues_differ() {
    let (mut world, broker, client) = start_serving(&LMQ_ENABLED).await;
    let send = |key: &str, queue: &str| {
        let properties = format!("UNIQ_KEY\u{1}{key}\u{2}{}", dispatch_to(queue));
        send_request("TopicA", 0, key, &properties).with_ext(trireme_fields::ID_PER_SEND, "1")
    };
    for key in ["K", "L"] {
        expect_sent(&client.call(send(key, A)).await);
    }
    world.kill(broker).await;
    let _broker = world.start(&LMQ_ENABLED).await;
    let client = world.client();
    expect_sent(&client.call(send("K", A)).await);
    expect_sent(&client.call(send("L", B)).await);
    assert_eq!(read(&client, A).await, ["K", "L"]);
    assert_eq!(read(&client, B).await, ["L"]);
}

#[tokio::test(start_paused = true)]
async fn a_message_wakes_the_pulls_and_pops_of_its_light_queue() {
    let (world, _broker, client) = start_serving(&LMQ_ENABLED).await;
    let started = Instant::now();
    let send = async {
        sleep(SECOND).await;
        client.send("TopicA", 2, "news", &dispatch_to(A)).await;
    };
    let params = PopParams { group: "H", topic: A, wait: 20 * SECOND, ..POP_ALL };
    let (found, popped, ()) =
        tokio::join!(client.pull_until_found("G", A, 0, 0), pop(&world, &client, params), send);
    assert_eq!((found.bodies(), bodies(&popped)), (vec!["news"], vec![("news", 0)]));
    assert!(started.elapsed() < 2 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_light_group_has_offsets_and_nothing_else() {
    let (world, broker, client) =
        start_serving(&[LMQ_ENABLED[0], LMQ_ENABLED[1], ("autoCreateSubscriptionGroup", "false")]).await;
    let (group, queue) = ("%LMQ%GID_a@@@device 1", "%LMQ%home%me@host");
    let before = (broker.parts().metadata.groups.read().len(), broker.parts().metadata.topics.read().len());
    client.send("TopicA", 0, "one", &dispatch_to(queue)).await;
    client.send("TopicA", 0, "two", &dispatch_to(queue)).await;
    client.register_consumer("client", group, queue, "*").await;
    assert_eq!(client.query_offset(group, queue, None).await, (0, Some(0)));
    let registered = PullMessageRequestHeader { sys_flag: 0, ..pull_header(group, queue, 0, 0) };
    assert_eq!(client.pull_with(&registered).await.bodies(), ["one", "two"]);
    assert_eq!(client.commit(group, queue, 0, 1).await, 0);
    assert_eq!(
        (broker.parts().metadata.groups.read().len(), broker.parts().metadata.topics.read().len()),
        before
    );
    stop(broker).await;
    let _broker = world.start(&LMQ_ENABLED).await;
    let client = world.client();
    assert_eq!(client.query_offset(group, queue, None).await, (0, Some(1)));
    let progress = client.call(request(RequestCode::GetConsumeStats, &[("consumerGroup", group)])).await;
    let progress = ConsumeStats::decode(&progress.body).unwrap().offset_table;
    assert_eq!(progress.values().map(|offsets| offsets.lag()).collect::<Vec<_>>(), [1]);
    let status = client.call(request(RequestCode::GetTopicStatsInfo, &[("topic", queue)])).await;
    let status = TopicStatsTable::decode(&status.body).unwrap().offset_table;
    assert_eq!(status.values().map(|offsets| offsets.max_offset).collect::<Vec<_>>(), [2]);
    assert_eq!(
        client.call_with(RequestCode::InvokeBrokerToResetOffset, &reset_header(group, queue)).await.code,
        0
    );
    let moved = client.pull(group, queue, 0, 1).await;
    assert_eq!((moved.code, moved.next), (21, 0));
    let delete =
        request(RequestCode::DeleteSubscriptionGroup, &[("groupName", group), ("cleanOffset", "true")]);
    assert_eq!(client.call(delete).await.code, 0);
    assert_eq!(client.query_offset(group, queue, Some(false)).await.0, 22);
    assert_eq!(client.commit(group, queue, 0, 2).await, 0);
    assert_eq!(client.query_offset(group, queue, None).await, (0, Some(2)));
}

#[tokio::test(start_paused = true)]
async fn a_pull_beyond_the_end_is_moved_to_the_end_and_in_a_lite_topic_to_the_first_message() {
    let (_world, _broker, client) = start_serving(&LMQ_ENABLED).await;
    client.send("TopicA", 0, "first", &dispatch_to(A)).await;
    client.send("P", 0, "first", &lite_topic_property("x")).await;
    for (queue, expected) in [(A, 1), (B, 0), ("%LMQ%$P$x", 0)] {
        for offset in [7, i64::MAX] {
            let moved = client.pull("G", queue, 0, offset).await;
            assert_eq!((moved.code, moved.next), (21, expected), "{queue} at {offset}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_deleted_light_queue_frees_space_and_its_consumers_skip_nothing_in_the_next_of_its_name() {
    let keys = [LMQ_ENABLED, [("enableLmqQuota", "true"), ("maxLmqConsumeQueueNum", "1")]].concat();
    let (mut world, broker, client) = start_serving(&keys).await;
    client.send("TopicA", 0, "old", &dispatch_to(A)).await;
    assert_eq!(client.commit("%LMQ%g", A, 0, 1).await, 0);
    assert_eq!(send_code(&client, "TopicA", &dispatch_to(B)).await, 2017);
    delete_topic(&client, A).await;
    assert_eq!(
        (broker.parts().store.light().len(), broker.parts().metadata.offsets.get("%LMQ%g", A, 0)),
        (0, None)
    );
    assert_eq!(client.call(request(RequestCode::CleanUnusedTopic, &[])).await.code, 0);
    world.kill(broker).await;
    let _broker = world.start(&keys).await;
    let client = world.client();
    assert_eq!(send_batch(&client, &[("one", dispatch_to(A)), ("two", dispatch_to(A))]).await, 0);
    for offset in [0, 1] {
        assert_eq!(client.pull("G", A, 0, offset).await.bodies(), ["one", "two"]);
    }
    let popped = pop(&world, &client, PopParams { group: "H", topic: A, ..POP_ALL }).await;
    assert_eq!(bodies(&popped), [("one", 0), ("two", 0)]);
    assert_eq!(popped[1].offset, popped[0].offset + 1);
}

#[tokio::test(start_paused = true)]
async fn a_broker_without_a_light_queue_deletes_the_offsets_in_it_whatever_its_name() {
    let (_world, broker, client) = start_serving(&LMQ_ENABLED).await;
    for queue in [A, "%LMQ%GID@@@device.7", &format!("%LMQ%{}", "x".repeat(200))] {
        assert_eq!(client.commit("%LMQ%g", queue, 0, 0).await, 0);
        delete_topic(&client, queue).await;
    }
    assert!(broker.parts().metadata.offsets.topics_of("%LMQ%g").is_empty());
}

#[tokio::test(start_paused = true)]
async fn every_replica_deletes_a_light_queue_and_the_next_leader_does_not_assign_its_offsets_again() {
    let cluster = TestCluster::start(&LMQ_ENABLED).await;
    let leader = cluster.leader().await;
    let client = cluster.client(leader);
    wait_until_async("light queues are served", async || client.pull("%LMQ%g", A, 0, 0).await.code == 19)
        .await;
    client.send("TopicA", 0, "old", &dispatch_to(A)).await;
    delete_topic(&client, A).await;
    cluster.transfer_leader_to((leader + 1) % 3).await;
    client.send("TopicA", 0, "new", &dispatch_to(A)).await;
    assert_eq!(client.pull("%LMQ%g", A, 0, 1).await.bodies(), ["new"]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn light_queues_whose_messages_have_expired_are_deleted_on_request_or_when_the_quota_is_nearly_used() {
    for (max, is_near_quota) in [("100", false), ("3", true)] {
        let small = [("mappedFileSizeCommitLog", "65536"), ("fileReservedTime", "0")];
        let keys =
            [LMQ_ENABLED, small, [("enableLmqQuota", "true"), ("maxLmqConsumeQueueNum", max)]].concat();
        let (_world, broker, client) = start_serving(&keys).await;
        let store = &broker.parts().store;
        client.send("TopicA", 0, "old", &dispatch_to("%LMQ%a,%LMQ%b")).await;
        for _ in 0..6 {
            client.send("TopicA", 0, &"x".repeat(30_000), "").await;
        }
        client.send("TopicA", 0, "kept", &dispatch_to(B)).await;
        sleep(60 * SECOND).await;
        assert_eq!(client.call(request(RequestCode::DeleteExpiredCommitLog, &[])).await.code, 0);
        assert!(store.commit_log_min() > 0);
        sleep(130 * SECOND).await;
        assert_eq!(store.light().get(A).is_none(), is_near_quota);
        assert_eq!(client.call(request(RequestCode::CleanExpiredConsumeQueue, &[])).await.code, 0);
        assert_eq!(store.light().len(), 1);
        assert_eq!(client.pull("G", B, 0, 1).await.bodies(), ["kept"]);
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_pending_reset_skips_nothing_in_the_next_lite_topic_of_its_name() {
    let (_world, broker, client) =
        start_serving(&[LMQ_ENABLED[0], LMQ_ENABLED[1], ("minLiteTTl", "0")]).await;
    assert_eq!(update_topic(&client, "P", 4, "+lite.topic.expiration=1").await.code, 0);
    let queue = "%LMQ%$P$x";
    client.send("P", 0, "old", &lite_topic_property("x")).await;
    let to_end = ResetOffsetRequestHeader { timestamp: -1, ..reset_header("%LMQ%g", queue) };
    assert_eq!(client.call_with(RequestCode::InvokeBrokerToResetOffset, &to_end).await.code, 0);
    sleep(300 * SECOND).await;
    assert!(broker.parts().store.light().get(queue).is_none());
    for body in ["one", "two"] {
        client.send("P", 0, body, &lite_topic_property("x")).await;
    }
    assert_eq!(client.pull("%LMQ%g", queue, 0, 1).await.next, 0);
    assert_eq!(client.pull("%LMQ%g", queue, 0, 0).await.bodies(), ["one", "two"]);
}

#[tokio::test(start_paused = true)]
async fn a_stored_offset_beyond_the_end_leads_to_the_first_message() {
    let (world, _broker, client) = start_serving(&LMQ_ENABLED).await;
    client.send("TopicA", 0, "first", &dispatch_to(A)).await;
    assert_eq!(read(&client, A).await, ["first"]);
    assert_eq!(client.commit("G", A, 0, 7).await, 0);
    assert_eq!(client.query_offset("G", A, None).await, (0, Some(0)));
    assert_eq!(bodies(&pop(&world, &client, PopParams { topic: A, ..POP_ALL }).await), [("first", 0)]);
}

#[tokio::test(start_paused = true)]
async fn a_light_queue_is_popped_by_its_own_offsets_also_after_a_restart() {
    let (world, broker, client) = start_serving(&LMQ_ENABLED).await;
    client.send("TopicA", 3, "plain", "").await;
    client.send("TopicA", 3, "done", &dispatch_to(A)).await;
    client.send("TopicA", 2, "open", &dispatch_to(A)).await;
    client.send("TopicA", 3, "also done", &dispatch_to(A)).await;
    let params = PopParams { group: "%LMQ%g", topic: A, ..POP_ALL };
    let first = pop(&world, &client, params).await;
    assert_eq!(
        first.iter().map(|item| (item.queue, item.offset)).collect::<Vec<_>>(),
        [(0, 0), (0, 1), (0, 2)]
    );
    assert_eq!((acknowledge(&client, &first[0]).await, acknowledge(&client, &first[2]).await), (0, 0));
    stop(broker).await;
    let _broker = world.start(&LMQ_ENABLED).await;
    let client = world.client();
    sleep(INVISIBLE_TIME).await;
    let again = pop(&world, &client, params).await;
    assert_eq!((bodies(&again), again[0].queue, again[0].offset), (vec![("open", 1)], 0, 1));
    assert_eq!(acknowledge(&client, &again[0]).await, 0);
    sleep(2 * INVISIBLE_TIME).await;
    assert!(pop(&world, &client, params).await.is_empty());
    assert_eq!(client.query_offset("%LMQ%g", A, None).await, (0, Some(3)));
}

#[tokio::test(start_paused = true)]
async fn light_queues_and_their_offsets_survive_a_failover_and_a_restart_of_the_group() {
    let mut cluster = TestCluster::start(&LMQ_ENABLED).await;
    let leader = cluster.leader().await;
    let follower = cluster.client((leader + 1) % 3);
    wait_until_async("light queues are served", async || follower.pull("%LMQ%g", A, 0, 0).await.code == 19)
        .await;
    follower.send("TopicA", 0, "one", &dispatch_to("%LMQ%a,%LMQ%b")).await;
    follower.send("TopicA", 1, "two", &dispatch_to(A)).await;
    assert_eq!(follower.commit("%LMQ%g", A, 0, 1).await, 0);
    cluster.stop_replica(leader).await;
    cluster.client(cluster.leader().await).send("TopicA", 2, "three", &dispatch_to(A)).await;
    cluster.start_replica(leader).await;
    for number in 0..3 {
        cluster.stop_replica(number).await;
    }
    for number in 0..3 {
        cluster.start_replica(number).await;
    }
    cluster.client(cluster.leader().await).send("TopicA", 3, "four", &dispatch_to(B)).await;
    sleep(SECOND).await;
    for (number, client) in cluster.clients().iter().enumerate() {
        assert_eq!(cluster.replica(number).broker.parts().store.max_offset(A, 0), 3);
        assert_eq!(read(client, A).await, ["one", "two", "three"]);
        assert_eq!(read(client, B).await, ["one", "four"]);
        assert_eq!(client.query_offset("%LMQ%g", A, None).await, (0, Some(1)));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slave_serves_light_queues_with_the_offsets_of_its_master() {
    let (_name_server, address) = PairingNameServer::listen();
    let master = start(&[LMQ_ENABLED[0], LMQ_ENABLED[1], ("namesrvAddr", &address)]).await;
    let slave = start(&[
        LMQ_ENABLED[0],
        LMQ_ENABLED[1],
        ("namesrvAddr", &address),
        ("brokerRole", "SLAVE"),
        ("brokerId", "1"),
    ])
    .await;
    master.client().send("TopicA", 1, "one", &dispatch_to(A)).await;
    master.client().send("TopicA", 2, "two", &dispatch_to(A)).await;
    let client = slave.client();
    wait_until_async("the slave has both", async || client.pull("%LMQ%g", A, 0, 1).await.bodies() == ["two"])
        .await;
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_with_light_queues_of_rocketmq_is_refused() {
    for (file, text) in [
        ("consumequeue/%LMQ%a/0/00000000000000000000", ""),
        ("config/lmqConsumerOffset.json", r#"{"lmqOffsetTable":{"%LMQ%a@%LMQ%g":3},"offsetTable":{}}"#),
    ] {
        let directory = Arc::new(TempDir::new().unwrap());
        let path = directory.path().join("store").join(file);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        let error = try_start_in(&directory, &LMQ_ENABLED).await.err().expect("it is refused").to_string();
        assert!(error.contains("cannot be imported"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_consumer_skips_nothing_when_a_slave_without_the_end_of_its_queue_becomes_the_master() {
    let directory = Arc::new(TempDir::new().unwrap());
    let slave = [LMQ_ENABLED[0], LMQ_ENABLED[1], ("brokerRole", "SLAVE"), ("brokerId", "1")];
    try_start_in(&directory, &slave).await.unwrap().stop().await;
    let master = try_start_in(&directory, &LMQ_ENABLED).await.unwrap();
    let client = master.client();
    for _ in 0..3 {
        client.send("TopicA", 0, "new", &dispatch_to(A)).await;
    }
    // The consumer has read two messages at the old master.
    let moved = client.pull("%LMQ%g", A, 0, 2).await;
    assert_eq!((moved.code, moved.next), (21, 0));
    master.stop().await;
}
