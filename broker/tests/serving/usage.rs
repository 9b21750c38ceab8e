//! Usage queries: the impact of a deletion, of fewer readable queues, or of a lite group's reset.

use std::time::Duration;

use diagnostics::{ResourceUsage, USAGE, USAGE_SCAN_ID, UsageQuery};
use futures_util::future::join_all;
use protocol::{RemotingCommand, RequestCode};

use crate::lite_groups;
use crate::pending_messages::send_back;
use crate::pop_support::{POP_ALL, acknowledge, create_topic, pop};
use crate::retention_pin::sleep_secs;
use crate::simulated::SimWorld;
use crate::support::Client;
use crate::test_cluster::TestCluster;
use crate::timers::send_timer;
use crate::transactions::send_half;

const LEVELS: [(&str, &str); 1] = [("messageDelayLevel", "1s 10m")];

async fn query_usage(client: &Client, request: RemotingCommand, query: UsageQuery) -> ResourceUsage {
    let response = client.call(request.with_ext(USAGE, &serde_json::json!(query).to_string())).await;
    assert!(response.ext_fields.contains(USAGE), "{:?}", response.remark);
    serde_json::from_slice(&response.body).expect("JSON")
}

async fn topic_usage(client: &Client, topic: &str, query: UsageQuery) -> ResourceUsage {
    query_usage(
        client,
        RemotingCommand::request(RequestCode::QueryTopicConsumeByWho).with_ext("topic", topic),
        query,
    )
    .await
}

async fn group_usage(client: &Client, group: &str, query: UsageQuery) -> ResourceUsage {
    query_usage(
        client,
        RemotingCommand::request(RequestCode::QueryTopicsByConsumer).with_ext("group", group),
        query,
    )
    .await
}

async fn assert_counts_pending(client: &Client, now_ms: i64) {
    client.send("TopicA", 0, "failed", "").await;
    send_back(client).await;
    client.send("TopicA", 0, "level", "DELAY\u{1}2\u{2}").await;
    client.send("TopicB", 0, "other", "DELAY\u{1}2\u{2}").await;
    send_half(client, "TopicA", 0, "half", "").await;
    send_timer(client, "timer", now_ms + 600_000).await;
    assert!(
        topic_usage(client, "TopicA", UsageQuery::Deletion).await.delayed >= 2,
        "a new timer counts at once"
    );
    sleep_secs(2).await;
    let usage = topic_usage(client, "TopicA", UsageQuery::Deletion).await;
    // The leader does not know a group that has only pulled at a follower, and counts all messages.
    let unread = usage.unread.values().sum::<u64>() + usage.unclaimed;
    assert_eq!((usage.delayed, usage.transactions, unread, usage.is_partial), (2, 1, 1, false));
    assert_eq!(topic_usage(client, "TopicA", UsageQuery::HiddenQueues(1..4)).await, ResourceUsage::default());
    assert_eq!(group_usage(client, "G", UsageQuery::Deletion).await.delayed, 1);
}

#[tokio::test(start_paused = true)]
async fn a_master_and_a_follower_count_the_pending_messages_of_one_topic_or_group() {
    let (world, _broker, client) = SimWorld::start_serving(&LEVELS).await;
    assert_counts_pending(&client, world.now_plus_ms(0)).await;
    let cluster = TestCluster::start(&LEVELS).await;
    assert_counts_pending(&cluster.client((cluster.leader().await + 1) % 3), cluster.now_ms()).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn requests_with_one_scan_id_share_one_scan_of_all_topics() {
    let (_world, _broker, client) = SimWorld::start_serving(&LEVELS).await;
    let delay = async |topic| client.send(topic, 0, "level", "DELAY\u{1}2\u{2}").await;
    let delayed = async |topic, scan_id| {
        let request = RemotingCommand::request(RequestCode::QueryTopicConsumeByWho).with_ext("topic", topic);
        query_usage(&client, request.with_ext(USAGE_SCAN_ID, scan_id), UsageQuery::Deletion).await.delayed
    };
    for topic in ["TopicA", "TopicB", "TopicB"] {
        delay(topic).await;
    }
    assert_eq!(delayed("TopicA", "1").await, 1);
    delay("TopicB").await;
    assert_eq!(delayed("TopicB", "2").await, 3);
    assert_eq!(delayed("TopicB", "1").await, 2, "the first scan has counted it");
    assert_eq!(topic_usage(&client, "TopicB", UsageQuery::Deletion).await.delayed, 3);
}

#[tokio::test(start_paused = true)]
async fn scans_take_no_slot_in_the_queue_of_pops_and_cold_pulls() {
    let (world, _broker, client) = SimWorld::start_serving(&[("pullThreadPoolQueueCapacity", "1")]).await;
    client.send("TopicA", 0, "due", "").await;
    // Slow threads let the requests queue up.
    world.runtime.delay_steps(Duration::from_millis(50));
    let scans = join_all((0..6).map(|_| topic_usage(&client, "TopicA", UsageQuery::Deletion)));
    let (usages, popped) = tokio::join!(biased; scans, pop(&world, &client, POP_ALL));
    assert_eq!((usages.len(), popped.len()), (6, 1));
}

#[tokio::test(start_paused = true)]
async fn a_group_that_pops_has_not_read_its_unacked_messages_and_those_of_hidden_queues() {
    let (world, _broker, client) = SimWorld::start_serving(&[]).await;
    create_topic(&client, "TopicA", 64).await;
    for body in ["open", "done", "done too"] {
        client.send("TopicA", 0, body, "").await;
    }
    for message in &pop(&world, &client, POP_ALL).await[1..] {
        assert_eq!(acknowledge(&client, message).await, 0);
    }
    assert_eq!(group_usage(&client, "G", UsageQuery::Deletion).await.unread["G"], 1);
    client.send("TopicA", 63, "hidden", "").await;
    create_topic(&client, "TopicA", 1).await;
    assert_eq!(topic_usage(&client, "TopicA", UsageQuery::Deletion).await.unread["G"], 2);
}

#[tokio::test(start_paused = true)]
async fn a_lite_group_has_read_what_it_has_acknowledged() {
    let (_world, _broker, client) = SimWorld::start_serving(&lite_groups::LMQ_ENABLED).await;
    lite_groups::create(&client, &[]).await;
    lite_groups::subscribe(&client, "c1", &["a"]).await;
    lite_groups::send(&client, &["a1", "a2"]).await;
    assert_eq!(lite_groups::consume(&client, "c1").await.len(), 2);
    assert_eq!(topic_usage(&client, "P", UsageQuery::Deletion).await.unread["L"], 0);
    lite_groups::send(&client, &["a3"]).await;
    assert_eq!(group_usage(&client, "L", UsageQuery::Deletion).await.unread["L"], 1);
    for (time_ms, repeated, skipped) in [(0, 2, 0), (i64::MAX, 0, 1)] {
        let usage = group_usage(&client, "L", UsageQuery::LiteReset { topic: "P".to_owned(), time_ms }).await;
        assert_eq!((usage.repeated, usage.unread["L"]), (repeated, skipped));
    }
    // The group has not subscribed to this lite topic yet.
    lite_groups::send(&client, &["b1", "b2"]).await;
    assert_eq!(group_usage(&client, "L", UsageQuery::Deletion).await.unread["L"], 3);
    assert_eq!(topic_usage(&client, "P", UsageQuery::Deletion).await.unread["L"], 3);
}
