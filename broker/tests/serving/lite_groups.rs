//! Lite groups over remoting: subscriptions, one delivery per lite topic at a time, expiry and failover.

use std::sync::Arc;
use std::time::Duration;

use broker::Broker;
use disk::Disk;
use protocol::body::{
    Body, LiteSubscription, LiteSubscriptionAction as Action, LiteSubscriptionCtlRequestBody, OffsetOption,
    OffsetOptionType, SubscriptionGroupConfig,
};
use protocol::header::{PopLiteMessageRequestHeader, PopLiteMessageResponseHeader, ResetOffsetRequestHeader};
use protocol::{RemotingCommand, RequestCode, trireme_fields};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::pop_support::delete_topic;
use crate::send_retries::update_topic;
use crate::simulated::SimWorld;
use crate::support::{Client, parse_messages, reset_header, start_in, wait_until_async};
use crate::test_cluster::TestCluster;

pub const LMQ_ENABLED: [(&str, &str); 4] = [
    ("enableLmq", "true"),
    ("enableMultiDispatch", "true"),
    ("minLiteTTl", "0"),
    ("liteTtlCheckInterval", "5000"),
];
const SECOND: Duration = Duration::from_secs(1);
const INVISIBLE_TIME: Duration = Duration::from_secs(20);

#[derive(Debug, Clone)]
pub struct LiteDelivery {
    body: String,
    name: String,
    offset: String,
    count: u32,
    at_ms: i64,
}

pub async fn create(client: &Client, attributes: &[(&str, &str)]) {
    assert_eq!(update_topic(client, "P", 2, "+message.type=LITE,+lite.topic.expiration=10").await.code, 0);
    let mut group = SubscriptionGroupConfig { retry_max_times: 2, ..SubscriptionGroupConfig::new("L") };
    let attributes = attributes.iter().chain(&[("+lite.bind.topic", "P")]);
    group.attributes = attributes.map(|(name, value)| (name.to_string(), value.to_string())).collect();
    let request = RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroup);
    assert_eq!(client.call(request.with_body(group.encode())).await.code, 0);
}

async fn start_serving(attributes: &[(&str, &str)]) -> (SimWorld, Broker, Client) {
    let (world, broker, client) = SimWorld::start_serving(&LMQ_ENABLED).await;
    create(&client, attributes).await;
    (world, broker, client)
}

/// Sends each body to the lite topic that its first letter names.
pub async fn send(client: &Client, bodies: &[&str]) {
    for body in bodies {
        client.send("P", 0, body, &format!("__LITE_TOPIC\u{1}{}\u{2}", &body[..1])).await;
    }
}

async fn control(
    client: &Client,
    id: &str,
    action: Action,
    names: &[&str],
    option: Option<OffsetOption>,
) -> i32 {
    let subscription = LiteSubscription {
        action,
        client_id: id.into(),
        group: "L".into(),
        lite_topic_set: names.iter().map(|name| name.to_string()).collect(),
        offset_option: option,
        topic: "P".into(),
        version: 0,
    };
    let body = LiteSubscriptionCtlRequestBody { subscription_set: vec![subscription] };
    client
        .call(RemotingCommand::request(RequestCode::LiteSubscriptionCtl).with_body(body.encode()))
        .await
        .code
}

pub async fn subscribe(client: &Client, id: &str, names: &[&str]) {
    assert_eq!(control(client, id, Action::PartialAdd, names, None).await, 0);
}

async fn receive_with_timeout(client: &Client, id: &str, count: i32, wait: Duration) -> Vec<LiteDelivery> {
    let header = PopLiteMessageRequestHeader {
        client_id: id.into(),
        consumer_group: "L".into(),
        topic: "P".into(),
        max_msg_num: count,
        invisible_time: INVISIBLE_TIME.as_millis() as i64,
        poll_time: wait.as_millis() as i64,
        ..Default::default()
    };
    let response = client.call_with(RequestCode::PopLiteMessage, &header).await;
    if response.code == 210 {
        return Vec::new();
    }
    assert_eq!(response.code, 0, "{:?}", response.remark);
    let header: PopLiteMessageResponseHeader = response.header().unwrap();
    let counts = header.order_count_info.as_deref().unwrap().split(';');
    let received =
        parse_messages(&response.body).into_iter().zip(counts).map(|(message, counted)| LiteDelivery {
            name: message.property("__LITE_TOPIC").unwrap().to_owned(),
            offset: message.property("INNER_MULTI_QUEUE_OFFSET").unwrap().to_owned(),
            count: counted.rsplit(' ').next().unwrap().parse().unwrap(),
            at_ms: header.pop_time,
            body: message.body,
        });
    received.collect()
}

pub async fn receive(client: &Client, id: &str, count: i32) -> Vec<LiteDelivery> {
    receive_with_timeout(client, id, count, Duration::ZERO).await
}

pub fn bodies(received: &[LiteDelivery]) -> Vec<&str> {
    received.iter().map(|item| item.body.as_str()).collect()
}

/// Returns whether the acknowledgement had an effect.
pub async fn acknowledge(client: &Client, delivery: &LiteDelivery) -> bool {
    call_for_delivery(client, delivery, RemotingCommand::request(RequestCode::AckMessage)).await
}

pub async fn retry_after(client: &Client, delivery: &LiteDelivery, delay: Duration) {
    let request = RemotingCommand::request(RequestCode::ChangeMessageInvisibleTime);
    assert!(
        call_for_delivery(
            client,
            delivery,
            request.with_ext("invisibleTime", &delay.as_millis().to_string())
        )
        .await
    );
}

async fn call_for_delivery(client: &Client, delivery: &LiteDelivery, request: RemotingCommand) -> bool {
    let handle = format!("0 {} 1 999 0 broker-a 0 {}", delivery.at_ms, delivery.offset);
    let fields = [("consumerGroup", "L"), ("topic", "P"), ("queueId", "0"), ("extraInfo", &handle)];
    let request = fields.iter().fold(request, |request, (name, value)| request.with_ext(name, value));
    let response =
        client.call(request.with_ext("offset", &delivery.offset).with_ext("liteTopic", &delivery.name)).await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
    !response.ext_fields.contains(trireme_fields::WITHOUT_EFFECT)
}

/// Receives and acknowledges all available messages.
pub async fn consume(client: &Client, id: &str) -> Vec<String> {
    let mut all = Vec::new();
    loop {
        let received = receive(client, id, 32).await;
        if received.is_empty() {
            return all;
        }
        for item in received {
            assert!(acknowledge(client, &item).await);
            all.push(item.body);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lite_topic_has_one_delivery_at_a_time_and_comes_again_from_its_first_unacked_message() {
    let (_world, _broker, client) = start_serving(&[]).await;
    send(&client, &["a0", "a1", "a2", "b0", "b1", "b2", "c0"]).await;
    subscribe(&client, "x", &["a", "b"]).await;
    subscribe(&client, "y", &["a", "b"]).await;
    let first = receive(&client, "x", 4).await;
    assert_eq!(bodies(&first), ["a0", "a1", "a2", "b0"]);
    assert!(receive(&client, "y", 32).await.is_empty());
    for done in [0, 2, 3] {
        assert!(acknowledge(&client, &first[done]).await);
    }
    assert_eq!(consume(&client, "y").await, ["b1", "b2"]);
    sleep(INVISIBLE_TIME - SECOND).await;
    let started = Instant::now();
    let again = receive_with_timeout(&client, "y", 32, 2 * SECOND).await;
    assert!(started.elapsed() > SECOND / 2);
    assert_eq!((bodies(&again), again[0].count), (vec!["a1", "a2"], 1));
    assert!(!acknowledge(&client, &first[1]).await);
}

#[tokio::test(start_paused = true)]
async fn a_message_an_acknowledgement_and_a_subscription_each_wake_a_receive() {
    let (_world, _broker, client) = start_serving(&[]).await;
    subscribe(&client, "x", &["a"]).await;
    let wait = || receive_with_timeout(&client, "x", 1, 2 * SECOND);
    let (first, ()) = tokio::join!(wait(), async {
        sleep(SECOND).await;
        send(&client, &["a0", "a1", "b0"]).await;
    });
    let (second, _) = tokio::join!(wait(), async {
        sleep(SECOND).await;
        acknowledge(&client, &first[0]).await
    });
    let (third, ()) = tokio::join!(wait(), async {
        sleep(SECOND).await;
        subscribe(&client, "x", &["b"]).await;
    });
    assert_eq!(bodies(&[first, second, third].concat()), ["a0", "a1", "b0"]);
}

#[tokio::test(start_paused = true)]
async fn only_the_message_that_used_up_its_attempts_becomes_a_dead_letter() {
    let (_world, _broker, client) = start_serving(&[]).await;
    send(&client, &["a0", "a1"]).await;
    subscribe(&client, "x", &["a"]).await;
    for count in 0..3 {
        assert_eq!(receive(&client, "x", 32).await[0].count, count);
        sleep(INVISIBLE_TIME + SECOND).await;
    }
    assert_eq!(consume(&client, "x").await, ["a1"]);
    assert_eq!(client.pull("G", "%DLQ%L", 0, 0).await.bodies(), ["a0"]);
    send(&client, &["a2"]).await;
    assert_eq!(consume(&client, "x").await, ["a2"]);
}

#[tokio::test(start_paused = true)]
async fn a_reset_moves_a_group_in_one_lite_topic_or_in_all_and_ends_its_deliveries() {
    let (_world, broker, client) = start_serving(&[]).await;
    let reset = async |header: ResetOffsetRequestHeader| {
        client.call_with(RequestCode::InvokeBrokerToResetOffset, &header).await.code
    };
    send(&client, &["a0", "a1", "a2", "b0"]).await;
    subscribe(&client, "x", &["a", "b"]).await;
    let held = receive(&client, "x", 1).await;
    let to_offset =
        |topic| ResetOffsetRequestHeader { queue_id: 0, offset: Some(2), ..reset_header("L", topic) };
    // mqadmin commits the offset first.
    assert_eq!(client.commit("L", "%LMQ%$P$a", 0, 2).await, 0);
    assert_eq!(reset(to_offset("%LMQ%$P$a")).await, 0);
    assert_eq!(broker.parts().metadata.offsets.get("L", "%LMQ%$P$a", 0), None);
    assert!(!acknowledge(&client, &held[0]).await);
    let sorted = async || {
        let mut all = consume(&client, "x").await;
        all.sort_unstable();
        all
    };
    assert_eq!(sorted().await, ["a2", "b0"]);

    assert_eq!(reset(reset_header("L", "P")).await, 0);
    assert_eq!(sorted().await, ["a0", "a1", "a2", "b0"]);
    send(&client, &["a3", "b1"]).await;
    assert_eq!(reset(ResetOffsetRequestHeader { timestamp: -1, ..reset_header("L", "P") }).await, 0);
    send(&client, &["b2"]).await;
    assert_eq!(sorted().await, ["b2"]);
    for wrong in ["P", "%LMQ%$Other$a", "%LMQ%plain"] {
        assert_ne!(reset(to_offset(wrong)).await, 0, "{wrong}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_evicted_client_does_not_come_back_with_its_whole_set() {
    let (_world, _broker, client) = start_serving(&[("+lite.sub.model", "Exclusive")]).await;
    subscribe(&client, "x", &["a", "b"]).await;
    send(&client, &["a0", "a1"]).await;
    let held = receive(&client, "x", 1).await;
    subscribe(&client, "y", &["a"]).await;
    assert_eq!(control(&client, "x", Action::CompleteAdd, &["a", "b"], None).await, 0);
    assert!(consume(&client, "y").await.is_empty() && acknowledge(&client, &held[0]).await);
    send(&client, &["b0"]).await;
    assert_eq!(consume(&client, "x").await, ["b0"]);
    assert_eq!(consume(&client, "y").await, ["a1"]);
}

#[tokio::test(start_paused = true)]
async fn a_set_has_a_quota_and_ends_when_its_client_is_unresponsive() {
    let (_world, _broker, client) = start_serving(&[("+lite.sub.client.quota", "2")]).await;
    subscribe(&client, "x", &["a", "b"]).await;
    assert_eq!(control(&client, "x", Action::PartialAdd, &["c"], None).await, 2018);
    assert_eq!(control(&client, "x", Action::CompleteAdd, &["b", "c"], None).await, 0);
    send(&client, &["a0", "c0"]).await;
    assert_eq!(consume(&client, "x").await, ["c0"]);
    sleep(301 * SECOND).await;
    send(&client, &["c1"]).await;
    assert!(consume(&client, "x").await.is_empty());
    assert_eq!(control(&client, "x", Action::CompleteAdd, &["c"], None).await, 0);
    assert_eq!(consume(&client, "x").await, ["c1"]);
}

#[tokio::test(start_paused = true)]
async fn an_offset_beyond_the_end_skips_no_later_message() {
    let (_world, _broker, client) = start_serving(&[]).await;
    send(&client, &["a0"]).await;
    let option = OffsetOption { kind: OffsetOptionType::Offset, value: 99 };
    assert_eq!(control(&client, "x", Action::PartialAdd, &["a", "b"], Some(option)).await, 0);
    send(&client, &["a1", "b0"]).await;
    assert_eq!(consume(&client, "x").await, ["a1", "b0"]);
}

#[tokio::test(start_paused = true)]
async fn the_first_message_after_an_expiry_has_offset_0_and_is_delivered() {
    let (_world, broker, client) = start_serving(&[("+lite.sub.wildcard", "true")]).await;
    send(&client, &["a0", "a1", "b0"]).await;
    assert_eq!(consume(&client, "x").await.len(), 3);
    assert_eq!(client.commit("%LMQ%g", "%LMQ%$P$a", 0, 2).await, 0);
    sleep(400 * SECOND).await;
    send(&client, &["b1"]).await;
    sleep(210 * SECOND).await;
    assert_eq!(broker.parts().store.light().lite_topic_count("P"), 1);
    send(&client, &["a2"]).await;
    let mut received = receive(&client, "x", 32).await;
    received.sort_by_key(|item| item.offset.clone());
    assert_eq!((bodies(&received), &*received[0].offset), (vec!["a2", "b1"], "0"));
    // A pull consumer still has its old offset, which the recreated lite topic has passed.
    send(&client, &["a3", "a4"]).await;
    let moved = client.pull("%LMQ%g", "%LMQ%$P$a", 0, 2).await;
    assert_eq!((moved.code, moved.next), (21, 0));
}

#[tokio::test(start_paused = true)]
async fn a_delivery_that_outlives_its_lite_topic_holds_up_no_later_message() {
    let (_world, broker, client) = start_serving(&[]).await;
    send(&client, &["a0"]).await;
    sleep(595 * SECOND).await;
    subscribe(&client, "x", &["a"]).await;
    assert_eq!(bodies(&receive(&client, "x", 1).await), ["a0"]);
    sleep(2 * INVISIBLE_TIME).await;
    assert_eq!(broker.parts().store.light().lite_topic_count("P"), 0);
    assert!(receive(&client, "x", 1).await.is_empty());
    send(&client, &["a1"]).await;
    assert_eq!(consume(&client, "x").await, ["a1"]);
}

#[tokio::test(start_paused = true)]
async fn a_delivery_that_ends_after_its_only_client_has_left_holds_up_no_later_message() {
    let (_world, _broker, client) = start_serving(&[]).await;
    subscribe(&client, "x", &["a"]).await;
    send(&client, &["a0"]).await;
    let held = receive(&client, "x", 1).await;
    assert_eq!(control(&client, "x", Action::CompleteRemove, &[], None).await, 0);
    assert!(acknowledge(&client, &held[0]).await);
    subscribe(&client, "y", &["a"]).await;
    assert!(receive(&client, "y", 1).await.is_empty());
    send(&client, &["a1"]).await;
    assert_eq!(consume(&client, "y").await, ["a1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_former_master_that_starts_as_a_slave_drops_the_progress_that_is_beyond_its_log() {
    let [intact, emptied] = [(); 2].map(|()| Arc::new(TempDir::new().unwrap()));
    let move_tables = |from: &TempDir, to: &TempDir| {
        std::fs::create_dir_all(to.path().join("store")).unwrap();
        std::fs::rename(from.path().join("store/config"), to.path().join("store/config")).unwrap();
    };
    let master = start_in(&intact, &LMQ_ENABLED).await;
    let client = master.client();
    create(&client, &[]).await;
    subscribe(&client, "x", &["a"]).await;
    send(&client, &["a0"]).await;
    assert_eq!(consume(&client, "x").await, ["a0"]);
    master.stop().await;

    move_tables(&intact, &emptied);
    start_in(&emptied, &[LMQ_ENABLED[0], LMQ_ENABLED[1], ("brokerRole", "SLAVE"), ("brokerId", "1")])
        .await
        .stop()
        .await;
    // As if the slave had then copied other messages to the same positions.
    move_tables(&emptied, &intact);
    let master = start_in(&intact, &LMQ_ENABLED).await;
    assert_eq!(consume(&master.client(), "x").await, ["a0"]);
    master.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_recreated_parent_has_none_of_the_old_lite_topics() {
    let (_world, _broker, client) = start_serving(&[]).await;
    subscribe(&client, "x", &["a"]).await;
    send(&client, &["a0", "a1"]).await;
    assert!(acknowledge(&client, &receive(&client, "x", 1).await[0]).await);
    delete_topic(&client, "P").await;
    create(&client, &[]).await;
    subscribe(&client, "x", &["a"]).await;
    send(&client, &["a2"]).await;
    assert_eq!(consume(&client, "x").await, ["a2"]);
}

#[tokio::test(start_paused = true)]
async fn a_replay_keeps_the_older_unacked_delivery_of_a_lite_topic() {
    let (world, _broker, client) = start_serving(&[]).await;
    subscribe(&client, "x", &["a"]).await;
    send(&client, &["a0"]).await;
    let held = receive(&client, "x", 1).await;
    sleep(2 * SECOND).await;
    let replay = ResetOffsetRequestHeader { timestamp: world.now_plus_ms(-1_000), ..reset_header("L", "P") };
    assert_eq!(client.call_with(RequestCode::InvokeBrokerToResetOffset, &replay).await.code, 0);
    assert!(acknowledge(&client, &held[0]).await);
}

#[tokio::test(start_paused = true)]
async fn a_killed_master_keeps_a_reset_that_it_has_acknowledged() {
    let (mut world, broker, client) = start_serving(&[]).await;
    subscribe(&client, "x", &["a"]).await;
    send(&client, &["a0"]).await;
    assert_eq!(consume(&client, "x").await, ["a0"]);
    sleep(2 * SECOND).await;
    assert_eq!(
        client.call_with(RequestCode::InvokeBrokerToResetOffset, &reset_header("L", "P")).await.code,
        0
    );
    world.kill(broker).await;
    let _broker = world.start(&LMQ_ENABLED).await;
    assert_eq!(consume(&world.client(), "x").await, ["a0"]);
}

#[tokio::test(start_paused = true)]
async fn a_killed_master_keeps_lite_subscriptions_offsets_and_deliveries() {
    let keys = [&LMQ_ENABLED[..], &[("tableJournalMinBytes", "0")]].concat();
    let (mut world, broker, client) = SimWorld::start_serving(&keys).await;
    create(&client, &[]).await;
    subscribe(&client, "x", &["a", "b"]).await;
    send(&client, &["a0", "a1", "b0", "b1"]).await;
    let held = receive(&client, "x", 3).await;
    assert!(acknowledge(&client, &held[2]).await);
    sleep(2 * SECOND).await;
    subscribe(&client, "y", &["a", "b"]).await;
    world.kill(broker).await;
    let _broker = world.start(&keys).await;
    let client = world.client();
    assert_eq!(consume(&client, "y").await, ["b1"]);
    assert!(acknowledge(&client, &held[0]).await);
    sleep(INVISIBLE_TIME).await;
    assert_eq!(consume(&client, "y").await, ["a1"]);
}

#[tokio::test(start_paused = true)]
async fn a_raft_group_keeps_lite_progress_through_a_power_cut_and_the_loss_of_its_light_files() {
    let mut cluster =
        TestCluster::start(&[&LMQ_ENABLED[..], &[("flushDiskType", "SYNC_FLUSH")]].concat()).await;
    let client = cluster.client((cluster.leader().await + 1) % 3);
    create(&client, &[]).await;
    wait_until_async("the version is 3", async || {
        control(&client, "x", Action::PartialAdd, &["a", "b"], None).await == 0
    })
    .await;
    send(&client, &["a0", "a1", "b0", "b1"]).await;
    let held = receive(&client, "x", 3).await;
    assert!(acknowledge(&client, &held[2]).await);
    cluster.cut_power().await;
    for number in 0..3 {
        cluster.start_replica(number).await;
    }
    assert_eq!(consume(&cluster.client(cluster.leader().await), "x").await, ["b1"]);
    cluster.stop_replica(0).await;
    cluster.disk(0).remove_dir_all(&cluster.root(0).join("light")).unwrap();
    cluster.start_replica(0).await;
    cluster.transfer_leader_to(0).await;
    let client = cluster.client(0);
    assert!(acknowledge(&client, &held[0]).await);
    sleep(INVISIBLE_TIME).await;
    assert_eq!(consume(&client, "x").await, ["a1"]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_change_of_leaders_does_not_extend_the_polling_time() {
    let cluster = TestCluster::start(&LMQ_ENABLED).await;
    let client = cluster.client(0);
    create(&client, &[]).await;
    wait_until_async("it is subscribed", async || {
        control(&client, "c", Action::PartialAdd, &["a"], None).await == 0
    })
    .await;
    // The client polls the leader, the next leader, and the third replica.
    for (distance, has_born_time) in (0..3).flat_map(|distance| [(distance, false), (distance, true)]) {
        let leader = cluster.leader().await;
        let header = PopLiteMessageRequestHeader {
            client_id: "c".into(),
            consumer_group: "L".into(),
            topic: "P".into(),
            max_msg_num: 1,
            invisible_time: 20_000,
            poll_time: 5_000,
            born_time: if has_born_time { cluster.now_ms() } else { 0 },
            ..Default::default()
        };
        let (client, started) = (cluster.client((leader + distance) % 3), Instant::now());
        let (response, ()) = tokio::join!(client.call_with(RequestCode::PopLiteMessage, &header), async {
            sleep(3 * SECOND).await;
            cluster.transfer_leader_to((leader + 1) % 3).await;
        });
        assert_eq!(response.code, 210, "{:?}", response.remark);
        assert!(
            started.elapsed().abs_diff(5 * SECOND) < SECOND,
            "{distance}, {has_born_time}: {:?}",
            started.elapsed()
        );
    }
    cluster.stop().await;
}
