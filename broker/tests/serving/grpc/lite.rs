//! Lite topics through any gRPC endpoint: sends, subscription sets, deliveries and evictions.

use std::sync::Arc;
use std::time::Duration;

use broker::Broker;
use futures_util::{StreamExt, stream};
use grpc::ResponseStream;
use grpc::messages::LiteSubscriptionAction::{CompleteAdd, PartialAdd, PartialRemove};
use grpc::messages::offset_option::{OffsetType, Policy};
use grpc::messages::telemetry_command::Command;
use grpc::messages::*;
use protocol::{RemotingCommand, RequestCode};
use remoting::{ClientConfig, Connection, Handler, RemotingClient};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::cluster::{NAMES, NAMESRV, PROXY, name_server, start_proxy};
use super::support::{
    Duration_, GROUP, GrpcTestClient, GrpcWorld, Received, bodies, code, followers, message, sleep_secs,
};
use super::telemetry::next_command;

pub const PARENT: &str = "Chats";
pub const KEYS: [(&str, &str); 2] = [("enableLmq", "true"), ("enableMultiDispatch", "true")];
const EXCLUSIVE: (&str, &str) = ("+lite.sub.model", "Exclusive");

/// Creates the parent topic and an ordered lite group with these extra attributes.
pub async fn create(world: &GrpcWorld, host: u8, extra: &[(&str, &str)]) {
    world.create_topic(host, PARENT, "LITE", 2).await;
    let attributes = extra.iter().chain(&[("+lite.bind.topic", PARENT)]);
    let attributes = attributes.map(|(name, value)| (name.to_string(), value.to_string())).collect();
    world
        .create_group(host, |group| (group.attributes, group.consume_message_orderly) = (attributes, true))
        .await;
}

async fn start_master(attributes: &[(&str, &str)]) -> (GrpcWorld, Broker, GrpcTestClient) {
    let world = GrpcWorld::new();
    let broker = world.start(1, &KEYS).await;
    create(&world, 1, attributes).await;
    let client = world.client(1, "c").await;
    (world, broker, client)
}

/// Starts a name server, masters on hosts 1 to 3, and `mqproxy`.
async fn start_three_brokers(world: &GrpcWorld, attributes: &[(&str, &str)]) -> impl Sized + use<> {
    let (names, mut brokers) = (name_server(world), Vec::new());
    for (host, name) in (1..).zip(NAMES) {
        brokers.push(world.start(host, &[KEYS[0], KEYS[1], NAMESRV, ("brokerName", name)]).await);
        create(world, host, attributes).await;
    }
    (names, brokers, start_proxy(world, &[]))
}

fn lite_message(name: &str, body: &str) -> Message {
    message(PARENT, body, |system| system.lite_topic = Some(name.to_owned()))
}

fn sync_request(action: LiteSubscriptionAction, names: &[&str]) -> SyncLiteSubscriptionRequest {
    SyncLiteSubscriptionRequest {
        action: action as i32,
        topic: Some(Resource::named(PARENT)),
        group: Some(Resource::named(GROUP)),
        lite_topic_set: names.iter().map(ToString::to_string).collect(),
        ..SyncLiteSubscriptionRequest::default()
    }
}

fn starting_at(name: &str, option: OffsetType) -> SyncLiteSubscriptionRequest {
    let offset_option = Some(OffsetOption { offset_type: Some(option) });
    SyncLiteSubscriptionRequest { offset_option, ..sync_request(PartialAdd, &[name]) }
}

async fn sync(client: &GrpcTestClient, request: SyncLiteSubscriptionRequest) -> Code {
    code(&client.call::<SyncLiteSubscriptionResponse>("SyncLiteSubscription", &request).await.status)
}

pub async fn subscribe(client: &GrpcTestClient, name: &str) {
    assert_eq!(sync(client, sync_request(PartialAdd, &[name])).await, Code::Ok);
}

/// Receives and acknowledges until nothing comes.
async fn consume(client: &GrpcTestClient) -> Vec<String> {
    let mut all = Vec::new();
    loop {
        let (outcome, received) = client.receive_with(PARENT, Some(30_000), |_| {}).await;
        if outcome == Code::MessageNotFound {
            return all;
        }
        assert_eq!(outcome, Code::Ok);
        for item in received {
            assert_eq!(client.ack(PARENT, &item).await, Code::Ok);
            all.push(item.body);
        }
    }
}

fn attempts(received: &[Received]) -> Vec<(&str, i32)> {
    received.iter().map(|item| (item.body.as_str(), item.attempt)).collect()
}

async fn open_telemetry(
    client: &GrpcTestClient,
    kind: ClientType,
    group: &str,
    topic: &str,
) -> ResponseStream<TelemetryCommand> {
    let subscription = Subscription {
        group: Some(Resource::named(group)),
        subscriptions: vec![SubscriptionEntry { topic: Some(Resource::named(topic)), expression: None }],
        ..Subscription::default()
    };
    let pub_sub = Some(settings::PubSub::Subscription(subscription));
    let settings = Settings { client_type: Some(kind as i32), pub_sub, ..Settings::default() };
    let first = TelemetryCommand { status: None, command: Some(Command::Settings(settings)) };
    client.0.bidi_streaming("Telemetry", stream::iter([first]).chain(stream::pending())).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_message_has_its_lite_topic_and_its_offset_there() {
    let (_world, _broker, client) = start_master(&[]).await;
    for (name, body) in [("b", "b0"), ("b", "b1"), ("a", "a0"), ("c", "c0"), ("a", "a1")] {
        client.send(lite_message(name, body)).await;
    }
    subscribe(&client, "a").await;
    let received = client.receive(PARENT, 30_000).await;
    assert_eq!(attempts(&received), [("a0", 1), ("a1", 1)]);
    for (offset, item) in (0..).zip(&received) {
        let system = item.message.system_properties.as_ref().unwrap();
        assert_eq!((system.message_type(), system.lite_topic()), (MessageType::Lite, "a"));
        assert_eq!((system.queue_offset, item.message.user_properties.len()), (Some(offset), 0));
    }
    client.send(lite_message("a", "a2")).await;
    assert_eq!(client.ack(PARENT, &received[0]).await, Code::Ok);
    assert!(client.receive(PARENT, 30_000).await.is_empty());
    assert_eq!(client.ack(PARENT, &received[1]).await, Code::Ok);
    assert_eq!(consume(&client).await, ["a2"]);
    assert_eq!(sync(&client, sync_request(PartialRemove, &["a"])).await, Code::Ok);
    client.send(lite_message("a", "a3")).await;
    assert!(consume(&client).await.is_empty());
    assert_eq!(sync(&client, sync_request(CompleteAdd, &["b"])).await, Code::Ok);
    assert_eq!(consume(&client).await, ["b0", "b1"]);
}

#[tokio::test(start_paused = true)]
async fn each_mistake_of_a_send_has_its_code() {
    let world = GrpcWorld::new();
    let _broker =
        world.start(1, &[KEYS[0], KEYS[1], ("enableLmqQuota", "true"), ("maxLmqConsumeQueueNum", "1")]).await;
    create(&world, 1, &[]).await;
    world.create_topic(1, "Plain", "NORMAL", 1).await;
    let client = world.client(1, "c").await;
    let mut grouped = lite_message("a", "x");
    grouped.system_properties.as_mut().unwrap().message_group = Some("g".to_owned());
    for (message, expected) in [
        (message(PARENT, "x", |_| {}), Code::MessagePropertyConflictWithType),
        (
            Message { topic: Some(Resource::named("Plain")), ..lite_message("a", "x") },
            Code::MessagePropertyConflictWithType,
        ),
        (grouped, Code::MessagePropertyConflictWithType),
        (lite_message("x.y", "x"), Code::IllegalLiteTopic),
        (lite_message(&"a".repeat(65), "x"), Code::IllegalLiteTopic),
        (lite_message("a", "first"), Code::Ok),
        (lite_message("b", "x"), Code::LiteTopicQuotaExceeded),
        (lite_message("a", "second"), Code::Ok),
    ] {
        assert_eq!(code(&client.try_send(message.clone()).await.status), expected, "{message:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn each_mistake_of_a_consumer_has_its_code() {
    let (world, _broker, client) = start_master(&[("+lite.sub.client.quota", "1")]).await;
    world.create_topic(1, "Other", "LITE", 1).await;
    let add = || sync_request(PartialAdd, &["a"]);
    let other = Some(Resource::named("Other"));
    for (request, expected) in [
        (SyncLiteSubscriptionRequest { topic: other.clone(), ..add() }, Code::IllegalTopic),
        (SyncLiteSubscriptionRequest { group: other, ..add() }, Code::IllegalConsumerGroup),
        (SyncLiteSubscriptionRequest { action: 9, ..add() }, Code::BadRequest),
        (sync_request(PartialAdd, &["x.y"]), Code::IllegalLiteTopic),
        (starting_at("a", OffsetType::Offset(-1)), Code::BadRequest),
        (add(), Code::Ok),
        (sync_request(PartialAdd, &["b"]), Code::LiteSubscriptionQuotaExceeded),
    ] {
        assert_eq!(sync(&client, request.clone()).await, expected, "{request:?}");
    }
    assert_eq!(client.receive_with("Other", None, |_| {}).await.0, Code::IllegalTopic);
    let sql = FilterExpression { r#type: FilterType::Sql as i32, expression: "a > 1".to_owned() };
    let filtered = client.receive_with(PARENT, None, |request| request.filter_expression = Some(sql)).await;
    assert_eq!(filtered.0, Code::IllegalFilterExpression);
}

#[tokio::test(start_paused = true)]
async fn only_a_lite_consumer_of_the_parent_gets_the_settings_of_a_lite_group() {
    let (_world, _broker, client) = start_master(&[("+lite.sub.client.quota", "7")]).await;
    for (kind, group, topic) in [
        (ClientType::PushConsumer, GROUP, PARENT),
        (ClientType::LitePushConsumer, "ordinary", PARENT),
        (ClientType::LiteSimpleConsumer, GROUP, "Other"),
    ] {
        assert!(open_telemetry(&client, kind, group, topic).await.next().await.is_err(), "{kind:?}");
    }
    let mut stream = open_telemetry(&client, ClientType::LitePushConsumer, GROUP, PARENT).await;
    let Command::Settings(Settings { pub_sub: Some(settings::PubSub::Subscription(received)), .. }) =
        next_command(&mut stream).await
    else {
        panic!("settings come first")
    };
    assert_eq!(
        (received.lite_subscription_quota, received.max_lite_topic_size, received.fifo),
        (Some(7), Some(64), Some(true))
    );
    let (topic, group) = (Some(Resource::named(PARENT)), Some(Resource::named(GROUP)));
    let request = QueryAssignmentRequest { topic, group, endpoints: None };
    let assigned: QueryAssignmentResponse = client.call("QueryAssignment", &request).await;
    let queues = assigned.assignments.into_iter().map(|item| item.message_queue.unwrap().id);
    assert_eq!(queues.collect::<Vec<_>>(), [-1]);
}

#[tokio::test(start_paused = true)]
async fn an_ordinary_group_reads_the_parent_as_any_topic() {
    let world = GrpcWorld::new();
    let _broker = world.start(1, &KEYS).await;
    world.create_topic(1, PARENT, "LITE", 1).await;
    let client = world.client(1, "c").await;
    client.send(lite_message("a", "a0")).await;
    client.send(lite_message("b", "b0")).await;
    assert_eq!(consume(&client).await, ["a0", "b0"]);
}

#[tokio::test(start_paused = true)]
async fn the_characters_that_pythons_client_sends_are_one_name() {
    let (_world, _broker, client) = start_master(&[]).await;
    let python = GrpcTestClient(client.0.clone().with_header("x-mq-language", "PYTHON"));
    assert_eq!(sync(&python, sync_request(PartialAdd, &["p", "y"])).await, Code::Ok);
    for name in ["p", "py"] {
        client.send(lite_message(name, name)).await;
    }
    assert_eq!(consume(&python).await, ["py"]);
}

#[tokio::test(start_paused = true)]
async fn an_offset_option_says_where_the_group_continues() {
    let (world, _broker, client) = start_master(&[]).await;
    client.send(lite_message("a", "0")).await;
    sleep_secs(2).await;
    let between = world.runtime.unix_ms() - 1_000;
    client.send(lite_message("a", "1")).await;
    client.send(lite_message("a", "2")).await;
    for (option, expected) in [
        (OffsetType::Policy(Policy::Max as i32), ""),
        (OffsetType::Policy(Policy::Min as i32), "012"),
        (OffsetType::Policy(Policy::Last as i32), ""),
        (OffsetType::Offset(1), "12"),
        (OffsetType::TailN(1), "2"),
        (OffsetType::Timestamp(between), "12"),
    ] {
        assert_eq!(sync(&client, starting_at("a", option)).await, Code::Ok);
        assert_eq!(consume(&client).await.concat(), expected, "{option:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_suspension_counts_no_attempt_and_a_dead_letter_frees_its_lite_topic() {
    let (_world, _broker, client) = start_master(&[]).await;
    subscribe(&client, "a").await;
    client.send(lite_message("a", "bad")).await;
    let (topic, group) = (Some(Resource::named(PARENT)), Some(Resource::named(GROUP)));
    let first = client.receive(PARENT, 30_000).await;
    let suspend = ChangeInvisibleDurationRequest {
        group: group.clone(),
        topic: topic.clone(),
        receipt_handle: first[0].handle.clone(),
        invisible_duration: Some(Duration_::from_ms(1_000)),
        suspend: Some(true),
        ..ChangeInvisibleDurationRequest::default()
    };
    let suspended: ChangeInvisibleDurationResponse = client.call("ChangeInvisibleDuration", &suspend).await;
    assert_eq!(code(&suspended.status), Code::Ok);
    let second = client.receive(PARENT, 30_000).await;
    assert_eq!(attempts(&second), [("bad", 1)]);
    assert_eq!(client.ack(PARENT, &first[0]).await, Code::InvalidReceiptHandle);
    assert_eq!(client.change_invisible(PARENT, &second[0], 1_000).await, Code::Ok);
    let third = client.receive(PARENT, 30_000).await;
    assert_eq!(attempts(&third), [("bad", 2)]);
    let receipt_handle = third[0].handle.clone();
    let dead = ForwardMessageToDeadLetterQueueRequest { group, topic, receipt_handle, ..Default::default() };
    let forwarded: ForwardMessageToDeadLetterQueueResponse =
        client.call("ForwardMessageToDeadLetterQueue", &dead).await;
    assert_eq!(code(&forwarded.status), Code::Ok);
    client.send(lite_message("a", "next")).await;
    assert_eq!(consume(&client).await, ["next"]);
    let reader = |request: &mut ReceiveMessageRequest| request.group = Some(Resource::named("reader"));
    assert_eq!(bodies(&client.receive_with(&format!("%DLQ%{GROUP}"), Some(30_000), reader).await.1), ["bad"]);
}

#[tokio::test(start_paused = true)]
async fn a_message_that_a_member_has_left_unacked_is_kept_from_one_with_another_tag() {
    let (_world, _broker, client) = start_master(&[]).await;
    subscribe(&client, "a").await;
    client.send(lite_message("a", "open")).await;
    assert_eq!(bodies(&client.receive_with(PARENT, Some(10_000), |_| {}).await.1), ["open"]);
    sleep_secs(11).await;
    let filter = FilterExpression { r#type: FilterType::Tag as i32, expression: "other".to_owned() };
    let other =
        client.receive_with(PARENT, Some(10_000), |request| request.filter_expression = Some(filter)).await;
    assert!(other.1.is_empty());
    sleep_secs(11).await;
    assert_eq!(consume(&client).await, ["open"]);
}

#[tokio::test(start_paused = true)]
async fn a_message_with_another_tag_counts_as_consumed() {
    let (_world, _broker, client) = start_master(&[]).await;
    subscribe(&client, "a").await;
    for tag in ["no", "yes"] {
        let mut tagged = lite_message("a", tag);
        tagged.system_properties.as_mut().unwrap().tag = Some(tag.to_owned());
        client.send(tagged).await;
    }
    let filter = FilterExpression { r#type: FilterType::Tag as i32, expression: "yes".to_owned() };
    let (_, received) =
        client.receive_with(PARENT, Some(10_000), |request| request.filter_expression = Some(filter)).await;
    assert_eq!(bodies(&received), ["yes"]);
    assert_eq!(client.ack(PARENT, &received[0]).await, Code::Ok);
    sleep_secs(20).await;
    assert!(consume(&client).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_attempt_id_does_not_repeat_the_delivery_of_another_tag() {
    let (_world, _broker, client) = start_master(&[]).await;
    subscribe(&client, "a").await;
    let mut found = Vec::new();
    for (tag, attempt) in [("no", "1"), ("yes", "2")] {
        let mut tagged = lite_message("a", tag);
        tagged.system_properties.as_mut().unwrap().tag = Some(tag.to_owned());
        client.send(tagged).await;
        let filter = FilterExpression { r#type: FilterType::Tag as i32, expression: "yes".to_owned() };
        let (code, received) = client
            .receive_with(PARENT, Some(10_000), |request| {
                (request.filter_expression, request.attempt_id) = (Some(filter), Some(attempt.to_owned()));
            })
            .await;
        found.push((code, received.len()));
    }
    assert_eq!(found, [(Code::MessageNotFound, 0), (Code::Ok, 1)]);
}

#[tokio::test(start_paused = true)]
async fn heartbeats_renew_a_delivery_and_termination_releases_it_at_any_replica() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&KEYS).await;
    create(&world, leader, &[]).await;
    let [receiving, heartbeating] = followers(leader);
    let (owner, contender) = (world.client(receiving, "c").await, world.client(leader, "rival").await);
    subscribe(&owner, "a").await;
    contender.send(lite_message("a", "slow")).await;
    assert_eq!(bodies(&owner.receive_with(PARENT, None, |_| {}).await.1), ["slow"]);
    subscribe(&contender, "a").await;
    let elsewhere = world.client(heartbeating, "c").await;
    for _ in 0..20 {
        assert_eq!(elsewhere.heartbeat(ClientType::LitePushConsumer).await, Code::Ok);
        assert!(contender.receive(PARENT, 10_000).await.is_empty());
    }
    // This connection has seen no call of the client.
    let last = world.client(leader, "c").await;
    let request = NotifyClientTerminationRequest { group: Some(Resource::named(GROUP)) };
    let ended: NotifyClientTerminationResponse = last.call("NotifyClientTermination", &request).await;
    assert_eq!(code(&ended.status), Code::Ok);
    assert!(consume(&owner).await.is_empty());
    let again = contender.receive(PARENT, 10_000).await;
    assert_eq!((bodies(&again), again[0].attempt), (vec!["slow"], 1));
}

#[tokio::test(start_paused = true)]
async fn a_message_that_hangs_every_new_consumer_uses_up_its_attempts() {
    let (world, _broker, producer) = start_master(&[]).await;
    for (pod, attempt) in [1, 1, 1, 1, 2, 3].into_iter().enumerate() {
        let client = world.client(1, &format!("pod{pod}")).await;
        subscribe(&client, "a").await;
        if pod == 0 {
            producer.send(lite_message("a", "hangs")).await;
            producer.send(lite_message("a", "next")).await;
        }
        let (_, received) = client.receive_with(PARENT, None, |_| {}).await;
        assert_eq!(Vec::from_iter(received.iter().map(|item| item.attempt)), [attempt, 1], "{pod}");
        super::leases::shut_down(&client).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_set_and_a_delivery_outlive_the_leader_and_the_telemetry_stream() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&KEYS).await;
    create(&world, leader, &[]).await;
    let client = world.client(followers(leader)[0], "c").await;
    let mut stream = open_telemetry(&client, ClientType::LiteSimpleConsumer, GROUP, PARENT).await;
    next_command(&mut stream).await;
    subscribe(&client, "a").await;
    client.send(lite_message("a", "open")).await;
    let open = client.receive(PARENT, 600_000).await;
    drop(stream);
    sleep_secs(2).await;
    world.kill(leader);
    world.leader(&followers(leader)).await;
    client.send(lite_message("a", "next")).await;
    assert!(consume(&client).await.is_empty());
    assert_eq!(client.ack(PARENT, &open[0]).await, Code::Ok);
    assert_eq!(consume(&client).await, ["next"]);
}

#[tokio::test(start_paused = true)]
async fn a_response_that_is_not_written_returns_at_once_and_counts_no_attempt() {
    let (_world, _broker, client) = start_master(&[]).await;
    subscribe(&client, "a").await;
    // Larger than the test client's flow-control window.
    client.send(Message { body: "x".repeat(2 << 20).into(), ..lite_message("a", "x") }).await;
    let request = ReceiveMessageRequest {
        group: Some(Resource::named(GROUP)),
        message_queue: Some(MessageQueue { topic: Some(Resource::named(PARENT)), ..MessageQueue::default() }),
        auto_renew: true,
        ..ReceiveMessageRequest::default()
    };
    let unread: ResponseStream<ReceiveMessageResponse> =
        client.0.server_streaming("ReceiveMessage", &request).await.unwrap();
    sleep_secs(3).await;
    drop(unread);
    assert_eq!(client.receive(PARENT, 30_000).await.iter().map(|item| item.attempt).collect::<Vec<_>>(), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_attempt_gets_the_same_messages() {
    let (_world, _broker, client) = start_master(&[]).await;
    subscribe(&client, "a").await;
    client.send(lite_message("a", "a0")).await;
    for _ in 0..2 {
        let (_, received) =
            client.receive_with(PARENT, None, |request| request.attempt_id = Some("1".to_owned())).await;
        assert_eq!(attempts(&received), [("a0", 1)]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_ordered_push_consumer_gets_each_lite_topic_in_a_response_of_its_own() {
    let (_world, _broker, client) = start_master(&[]).await;
    for name in ["a", "b"] {
        subscribe(&client, name).await;
        for number in 0..2 {
            client.send(lite_message(name, &format!("{name}{number}"))).await;
        }
    }
    for expected in [["a0", "a1"], ["b0", "b1"]] {
        assert_eq!(bodies(&client.receive_with(PARENT, None, |_| {}).await.1), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_delayed_copy_of_a_receive_does_not_shorten_a_suspension() {
    let (_world, _broker, client) = start_master(&[]).await;
    subscribe(&client, "a").await;
    client.send(lite_message("a", "a0")).await;
    let receive =
        || client.receive_with(PARENT, Some(30_000), |request| request.attempt_id = Some("1".to_owned()));
    let suspend = ChangeInvisibleDurationRequest {
        group: Some(Resource::named(GROUP)),
        topic: Some(Resource::named(PARENT)),
        receipt_handle: receive().await.1[0].handle.clone(),
        invisible_duration: Some(Duration_::from_ms(9_000)),
        suspend: Some(true),
        ..ChangeInvisibleDurationRequest::default()
    };
    let suspended: ChangeInvisibleDurationResponse = client.call("ChangeInvisibleDuration", &suspend).await;
    assert_eq!(code(&suspended.status), Code::Ok);
    assert_eq!(attempts(&receive().await.1), []);
}

#[tokio::test(start_paused = true)]
async fn every_endpoint_serves_the_lite_topics_of_all_broker_names() {
    let world = GrpcWorld::new();
    let _cluster = start_three_brokers(&world, &[]).await;
    let names: Vec<_> = (0..12).map(|number| format!("chat-{number}")).collect();
    let (consumer, mut brokers) = (world.client(PROXY, "c").await, Vec::new());
    for name in &names {
        subscribe(&world.client(2, "c").await, name).await;
        for endpoint in [1, 3, PROXY] {
            world.client(endpoint, "p").await.send(lite_message(name, &endpoint.to_string())).await;
        }
        let received = world.client(1, "c").await.receive(PARENT, 30_000).await;
        assert_eq!(attempts(&received), [("1", 1), ("3", 1), ("8", 1)], "{name}");
        for item in &received {
            assert_eq!(consumer.ack(PARENT, item).await, Code::Ok);
        }
        brokers.extend(NAMES.into_iter().filter(|broker| received[0].handle.contains(broker)));
    }
    assert!(NAMES.iter().all(|broker| brokers.contains(broker)), "{brokers:?}");
    let started = Instant::now();
    let send = async {
        sleep_secs(1).await;
        consumer.send(lite_message(&names[0], "awaited")).await
    };
    let (received, _) = tokio::join!(consumer.receive(PARENT, 30_000), send);
    assert_eq!(bodies(&received), ["awaited"]);
    assert!(started.elapsed() < Duration::from_millis(1_200));
}

#[tokio::test(start_paused = true)]
async fn a_subscription_fails_if_a_broker_name_that_it_needs_is_down() {
    let world = GrpcWorld::new();
    let _cluster = start_three_brokers(&world, &[]).await;
    let client = world.client(PROXY, "c").await;
    subscribe(&client, "first").await;
    world.kill(3);
    sleep_secs(10).await;
    let mut outcomes = Vec::new();
    for name in (0..12).map(|number| format!("chat-{number}")) {
        let is_served = code(&client.try_send(lite_message(&name, &name)).await.status) == Code::Ok;
        assert_eq!(sync(&client, sync_request(PartialAdd, &[&name])).await == Code::Ok, is_served, "{name}");
        assert_ne!(sync(&client, starting_at(&name, OffsetType::Offset(0))).await, Code::Ok);
        assert_eq!(consume(&client).await.len(), usize::from(is_served));
        outcomes.push(is_served);
    }
    assert!(outcomes.contains(&true) && outcomes.contains(&false));
}

#[tokio::test(start_paused = true)]
async fn an_evicted_consumer_gets_a_command_on_its_stream_and_no_further_message() {
    let world = GrpcWorld::new();
    let _cluster = start_three_brokers(&world, &[EXCLUSIVE]).await;
    let listening = world.client(PROXY, "old").await;
    let mut stream = open_telemetry(&listening, ClientType::LitePushConsumer, GROUP, PARENT).await;
    let (old, new) = (world.client(1, "old").await, world.client(2, "new").await);
    subscribe(&old, "a").await;
    sleep_secs(3).await;
    subscribe(&new, "a").await;
    let command = loop {
        if let Command::NotifyUnsubscribeLiteCommand(command) = next_command(&mut stream).await {
            break command;
        }
    };
    assert_eq!(command.lite_topic, "a");
    // The clients for Python and Node.js ignore the command.
    assert_eq!(sync(&old, sync_request(CompleteAdd, &["a"])).await, Code::Ok);
    new.send(lite_message("a", "a0")).await;
    assert!(consume(&old).await.is_empty());
    assert_eq!(consume(&new).await, ["a0"]);
}

#[tokio::test(start_paused = true)]
async fn of_two_consumers_that_subscribe_at_once_exactly_one_is_evicted() {
    let world = GrpcWorld::new();
    let _cluster = start_three_brokers(&world, &[EXCLUSIVE]).await;
    let names: Vec<_> = (0..12).map(|number| format!("chat-{number}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    // Each broker name hears first from the consumer at its own endpoint.
    let retained_names = async |host, id| {
        let client = world.client(host, id).await;
        let mut stream = open_telemetry(&client, ClientType::LitePushConsumer, GROUP, PARENT).await;
        let (mut retained, started) = (names.clone(), Instant::now());
        for (second, name) in (3..).zip(&names) {
            tokio::time::sleep_until(started + Duration::from_secs(second)).await;
            subscribe(&client, name).await;
        }
        for _ in 0..3 {
            while let Ok(command) =
                tokio::time::timeout(Duration::from_secs(3), next_command(&mut stream)).await
            {
                if let Command::NotifyUnsubscribeLiteCommand(command) = command {
                    retained.retain(|name| *name != command.lite_topic);
                }
            }
            assert_eq!(sync(&client, sync_request(CompleteAdd, &retained)).await, Code::Ok);
        }
        retained
    };
    let (one, other) = tokio::join!(retained_names(1, "one"), retained_names(3, "other"));
    let (mut retained, mut all) = ([one, other].concat(), names.clone());
    retained.sort_unstable();
    all.sort_unstable();
    assert_eq!(retained, all);
}

#[tokio::test(start_paused = true)]
async fn a_wildcard_group_reads_every_lite_topic() {
    let (_world, _broker, client) = start_master(&[("+lite.sub.wildcard", "true")]).await;
    client.send(lite_message("a", "old")).await;
    assert_eq!(sync(&client, sync_request(CompleteAdd, &[])).await, Code::Ok);
    assert_eq!(consume(&client).await, ["old"]);
    client.send(lite_message("b", "new")).await;
    assert_eq!(consume(&client).await, ["new"]);
}

#[tokio::test(start_paused = true)]
async fn an_oversized_message_has_a_response_of_its_own_and_keeps_its_order() {
    let (_world, _broker, client) = start_master(&[]).await;
    subscribe(&client, "a").await;
    let large = 4 << 20;
    for (id, bytes) in [("x", 1), ("y", large), ("z", 2)] {
        client.send(Message { body: id.repeat(bytes).into(), ..lite_message("a", id) }).await;
    }
    assert_eq!(consume(&client).await.iter().map(String::len).collect::<Vec<_>>(), [1, large, 2]);
}

/// A client adds a lite topic to its local set only after the response arrives.
#[tokio::test(start_paused = true)]
async fn a_whole_set_does_not_undo_the_changes_that_overlap_with_it() {
    let (_world, _broker, client) = start_master(&[]).await;
    subscribe(&client, "gone").await;
    let calls = [(PartialAdd, "new"), (PartialRemove, "gone"), (CompleteAdd, "gone")];
    let calls = calls.map(|(action, name)| sync(&client, sync_request(action, &[name])));
    assert_eq!(futures_util::future::join_all(calls).await, [Code::Ok; 3]);
    for name in ["gone", "new"] {
        client.send(lite_message(name, name)).await;
    }
    assert_eq!(consume(&client).await, ["new"]);
    assert_eq!(sync(&client, sync_request(CompleteAdd, &["gone"])).await, Code::Ok);
    client.send(lite_message("new", "later")).await;
    assert_eq!(consume(&client).await, ["gone"]);
}

/// Collects the requests that the broker sends, in place of RocketMQ's proxy.
struct RequestCollector(mpsc::UnboundedSender<RemotingCommand>);

impl Handler for RequestCollector {
    fn handle(&self, _: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        requests.drain(..).for_each(|request| self.0.send(request).unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn rocketmqs_proxy_learns_of_an_eviction_without_heartbeats() {
    let (world, _broker, client) = start_master(&[EXCLUSIVE]).await;
    let (sender, mut requests) = mpsc::unbounded_channel();
    let proxy =
        RemotingClient::new(ClientConfig::default(), world.host(PROXY), Arc::new(RequestCollector(sender)));
    let body = format!(
        r#"{{"subscriptionSet":[{{"action":"PARTIAL_ADD","clientId":"old","group":"{GROUP}","liteTopicSet":["a"],"topic":"{PARENT}"}}]}}"#
    );
    let add = RemotingCommand::request(RequestCode::LiteSubscriptionCtl).with_body(body);
    assert_eq!(proxy.call("10.0.0.1:10911", add, Duration::from_secs(3)).await.unwrap().code, 0);
    subscribe(&client, "a").await;
    let request = tokio::time::timeout(Duration::from_secs(3), requests.recv()).await.unwrap().unwrap();
    assert_eq!(request.request_code(), Some(RequestCode::NotifyUnsubscribeLite));
    let fields = ["clientId", "consumerGroup", "liteTopic"].map(|name| request.ext_fields.get(name));
    assert_eq!(fields, [Some("old"), Some(GROUP), Some("a")]);
}
