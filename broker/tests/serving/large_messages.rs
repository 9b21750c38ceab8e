//! Messages of up to 16 MiB.

use std::time::Duration;

use futures_util::future::join_all;
use protocol::RequestCode;
use protocol::header::ConsumerSendMsgBackRequestHeader;

use crate::lite_groups;
use crate::pop_support::{INVISIBLE_TIME, POP_ALL, create_topic, pop, sleep_for};
use crate::simulated::SimWorld;
use crate::support::{Client, parse_send_result, send_request, stop, wait_until_async};
use crate::test_cluster::TestCluster;
use crate::transactions::{COMMIT, end_transaction};

const MIB: usize = 1 << 20;
/// The longest body that a Raft group stores.
const BODY_BYTES_MAX: usize = 16 * MIB - (64 << 10);
const KEYS: [(&str, &str); 3] =
    [("maxMessageSize", "16777216"), ("mappedFileSizeCommitLog", "20971520"), ("fileReservedTime", "72")];

/// Sends a body that must be refused as illegal, and returns the reason.
async fn refusal_reason(client: &Client, bytes: usize) -> String {
    let response = client.call(send_request("TopicA", 0, &"x".repeat(bytes), "")).await;
    assert_eq!(response.code, 13, "{:?}", response.remark);
    response.remark.unwrap_or_default()
}

/// Checks that queue 0 has this body at this offset, or gets it soon.
async fn assert_stored(client: &Client, topic: &str, offset: i64, body: &str) {
    let pulled = client.pull_until_found("G", topic, 0, offset).await;
    assert!(pulled.messages[0].body == body, "{topic} has another body at offset {offset}");
}

#[tokio::test(start_paused = true)]
async fn a_master_refuses_only_a_message_that_no_consumer_could_receive() {
    let (_world, broker, client) = SimWorld::start_serving(&KEYS).await;
    let body = "x".repeat(16 * MIB - 1024);
    client.send("TopicA", 0, &body, "").await;
    assert_stored(&client, "TopicA", 0, &body).await;
    let reason = refusal_reason(&client, 16 * MIB - 400).await;
    assert!(reason.contains("a consumer can receive at most"), "{reason}");
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_pop_leaves_a_message_that_does_not_fit_into_its_response_to_the_next_pop() {
    let (world, broker, client) = SimWorld::start_serving(&KEYS).await;
    create_topic(&client, "TopicA", 1).await;
    let next = async || -> Vec<(usize, i32)> {
        pop(&world, &client, POP_ALL)
            .await
            .iter()
            .map(|message| (message.body.len(), message.reconsume_times))
            .collect()
    };
    client.send("TopicA", 0, &"x".repeat(100_000), "").await;
    assert_eq!(next().await, [(100_000, 0)]);
    client.send("TopicA", 0, &"x".repeat(BODY_BYTES_MAX), "").await;
    for times in 0..2 {
        sleep_for(INVISIBLE_TIME * 2).await;
        assert_eq!(next().await, [(100_000, times + 1)]);
        assert_eq!(next().await, [(BODY_BYTES_MAX, times)]);
    }
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_lite_consumer_gets_messages_that_do_not_fit_into_one_response() {
    let (_world, broker, client) =
        SimWorld::start_serving(&[&KEYS[..], &lite_groups::LMQ_ENABLED].concat()).await;
    lite_groups::create(&client, &[]).await;
    lite_groups::subscribe(&client, "x", &["a", "b"]).await;
    lite_groups::send(&client, &[&"a".repeat(3 * MIB), &"b".repeat(14 * MIB)]).await;
    let sizes: Vec<usize> = lite_groups::consume(&client, "x").await.iter().map(String::len).collect();
    assert_eq!(sizes, [3 * MIB, 14 * MIB]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn the_longest_body_is_forwarded_caught_up_repaired_and_recovered() {
    let mut cluster = TestCluster::start(&KEYS).await;
    cluster.transfer_leader_to(0).await;
    cluster.client(0).send("TopicA", 1, "small", "").await;
    cluster.stop_replica(2).await;
    let body = "x".repeat(BODY_BYTES_MAX);
    cluster.client(1).send("TopicA", 0, &body, &format!("P\u{1}{}\u{2}", "p".repeat(32_000))).await;
    for (number, bytes) in [(0, BODY_BYTES_MAX + 1), (1, 16 * MIB - 300)] {
        let reason = refusal_reason(&cluster.client(number), bytes).await;
        assert!(reason.contains(&BODY_BYTES_MAX.to_string()), "{reason}");
    }
    cluster.start_replica(2).await;
    cluster.transfer_leader_to(2).await;
    assert_stored(&cluster.client(2), "TopicA", 0, &body).await;

    cluster.cut_power().await;
    cluster.disk(2).corrupt(&cluster.root(2).join("commitlog/00000000000000000000"), 12 << 20);
    let cluster = cluster.start_all().await;
    cluster.transfer_leader_to(2).await;
    let client = cluster.client(2);
    wait_until_async("it is repaired", async || client.pull("G", "TopicA", 0, 0).await.bodies() == [&body])
        .await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_longest_body_that_a_segment_allows_is_delayed_committed_retried_and_dead_lettered() {
    const SEGMENT_BODY_BYTES_MAX: usize = 6 * MIB - 33_863;
    let cluster = TestCluster::start(&[KEYS[0]]).await;
    let client = cluster.client(cluster.leader().await);
    let reason = refusal_reason(&client, SEGMENT_BODY_BYTES_MAX + 1).await;
    assert!(reason.contains("mappedFileSizeCommitLog is 6291456"), "{reason}");
    let body = "x".repeat(SEGMENT_BODY_BYTES_MAX);
    for (offset, delay) in [(0, "DELAY"), (1, "TIMER_DELAY_SEC")] {
        client
            .send("TopicA", 0, &body, &format!("{delay}\u{1}1\u{2}P\u{1}{}\u{2}", "p".repeat(32_000)))
            .await;
        assert_stored(&client, "TopicA", offset, &body).await;
    }

    let mut half =
        send_request("TopicA", 0, &body, "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}PG\u{2}UNIQ_KEY\u{1}K\u{2}");
    half.ext_fields.insert("f", "4");
    assert_eq!(end_transaction(&client, &parse_send_result(&client.call(half).await), COMMIT).await, 0);
    assert_stored(&client, "TopicA", 2, &body).await;

    let offset = client.pull("G", "TopicA", 0, 0).await.messages[0].physical_offset as i64;
    for (delay_level, topic) in [(1, "%RETRY%G"), (-1, "%DLQ%G")] {
        let send_back =
            ConsumerSendMsgBackRequestHeader { offset, group: "G".into(), delay_level, ..Default::default() };
        assert_eq!(client.call_with(RequestCode::ConsumerSendMsgBack, &send_back).await.code, 0);
        assert_stored(&client, topic, 0, &body).await;
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_delivers_a_large_delayed_message_of_its_classic_store() {
    let cluster = TestCluster::unstarted(&KEYS);
    let large = "x".repeat(6 * MIB);
    let master = cluster.start_classic(0).await;
    master.client().send("Delayed", 0, &large, "DELAY\u{1}4\u{2}").await;
    master.stop().await;
    let cluster = cluster.start_all().await;
    sleep_for(Duration::from_secs(35)).await;
    let client = cluster.client(cluster.leader().await);
    assert_stored(&client, "Delayed", 0, &large).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_consumer_that_pulls_several_large_messages_at_once_keeps_its_connection() {
    let (_world, broker, client) = SimWorld::start_serving(&KEYS).await;
    let body = "x".repeat(10 * MIB);
    create_topic(&client, "TopicA", 1).await;
    let pulls = join_all((0..8).map(|_| assert_stored(&client, "TopicA", 0, &body)));
    tokio::join!(biased; pulls, client.send("TopicA", 0, &body, ""));
    stop(broker).await;
}
