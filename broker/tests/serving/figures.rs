//! Compares the numbers that tools and Prometheus show with what really happened, in every mode.

use crate::support::{Client, Served, WAIT_MAX, pull_header, start, until_asked};
use crate::trio::Trio;
use protocol::body::{Body, ConsumeStats, HARuntimeInfo, KVTable, RaftStatusBody};
use protocol::header::GetConsumeStatsRequestHeader;
use protocol::{RemotingCommand, RequestCode, sys_flag};
use std::collections::BTreeMap;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The page's port is a free one.
pub const PAGE: [(&str, &str); 3] = [
    ("metricsExporterType", "PROM"),
    ("metricsPromExporterPort", "0"),
    ("metricsPromExporterHost", "127.0.0.1"),
];

/// The current page.
pub async fn page(served: &Served) -> String {
    let address = served.broker.parts().metrics_address().expect("the page is served");
    page_at(&net::Network::Tcp, &address.to_string()).await
}

/// The page at this address.
pub async fn page_at(network: &net::Network, address: &str) -> String {
    let (mut reader, mut writer) = network.connect(address).await.expect("connected").into_split();
    writer.write_all(b"GET /metrics HTTP/1.1\r\nhost: a\r\n\r\n").await.expect("asked");
    let mut answer = String::new();
    reader.read_to_string(&mut answer).await.expect("answered");
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head and a body");
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    body.to_owned()
}

/// The sum of a metric over all lines with these labels.
pub fn sum(page: &str, name: &str, labels: &[&str]) -> f64 {
    let lines = page.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
    let lines = lines.filter(|line| labels.iter().all(|label| line.contains(label)));
    let values: Vec<f64> =
        lines.filter_map(|line| line.rsplit_once(' ').and_then(|(_, value)| value.parse().ok())).collect();
    assert!(!values.is_empty(), "{name} with {labels:?} is not on the page:\n{page}");
    values.iter().sum()
}

async fn runtime_info(client: &Client) -> BTreeMap<String, String> {
    let answer = client.call(RemotingCommand::request(RequestCode::GetBrokerRuntimeInfo)).await;
    KVTable::decode(&answer.body).expect("a table").table
}

/// Sends five messages of 1 KiB to a group, which commits two and holds three.
async fn five_messages(client: &Client) {
    client.consume("c1", "G", "Counted", "*").await;
    for _ in 0..5 {
        client.send("Counted", 0, &"x".repeat(1_024), "TAGS\u{1}a").await;
    }
    let mut header = pull_header("G", "Counted", 0, 0);
    header.sys_flag = 0;
    header.subscription = None;
    assert_eq!(client.pull_with(&header).await.messages.len(), 5);
    header.queue_offset = 5;
    header.sys_flag = sys_flag::pull::COMMIT_OFFSET;
    header.commit_offset = 2;
    assert_eq!(client.pull_with(&header).await.messages.len(), 0);
}

async fn compare(served: &Served, before_ms: i64) {
    let client = served.client();
    five_messages(&client).await;
    let info = runtime_info(&client).await;
    let number = |key: &str| info[key].parse::<f64>().unwrap_or_else(|_| panic!("{key} is {}", info[key]));
    assert_eq!((number("msgPutTotalTodayNow"), number("putMessageTimesTotal")), (5.0, 5.0));
    assert!(number("putMessageSizeTotal") > 5.0 * 1_024.0);
    assert_eq!((number("msgGetTotalTodayNow"), number("putMessageFailedTimes")), (5.0, 0.0));
    assert!(number("putLatency99") > 0.0 && number("putLatency999") >= number("putLatency99"), "{info:?}");
    let earliest = info["earliestMessageTimeStamp"].parse::<i64>().expect("a time");
    assert!(earliest >= before_ms, "{earliest} is before {before_ms}");
    until_asked("the rates follow", async || {
        runtime_info(&client).await["putTps"]
            .split(' ')
            .any(|rate| rate.parse::<f64>().is_ok_and(|rate| rate > 0.0))
    })
    .await;

    let header = GetConsumeStatsRequestHeader { consumer_group: "G".into(), topic: None, topic_list: None };
    let answer = client.ask(RequestCode::GetConsumeStats, &header).await;
    let stats = ConsumeStats::decode(&answer.body).expect("figures");
    let offsets =
        stats.offset_table.iter().find(|(queue, _)| queue.topic == "Counted" && queue.queue_id == 0);
    let (_, offset) = offsets.expect("the queue");
    assert_eq!(
        (offset.broker_offset, offset.consumer_offset, offset.pull_offset),
        (5, 2, 5),
        "in flight are 3"
    );

    let page = page(served).await;
    let (topic, group) = (r#"topic="Counted""#, r#"consumer_group="G""#);
    assert_eq!(sum(&page, "rocketmq_messages_in_total", &[topic, r#"message_type="normal""#]), 5.0);
    assert!(sum(&page, "rocketmq_throughput_in_total", &[topic]) > 5.0 * 1_024.0);
    assert_eq!(sum(&page, "rocketmq_message_size_bucket", &[topic, r#"le="1024""#]), 0.0);
    assert_eq!(sum(&page, "rocketmq_message_size_bucket", &[topic, r#"le="4096""#]), 5.0);
    assert_eq!(sum(&page, "rocketmq_messages_out_total", &[topic, group]), 5.0);
    assert_eq!(sum(&page, "rocketmq_consumer_lag_messages", &[topic, group, r#"is_retry="false""#]), 3.0);
    assert_eq!(sum(&page, "rocketmq_consumer_inflight_messages", &[topic, group]), 3.0);
    assert_eq!(sum(&page, "rocketmq_consumer_ready_messages", &[topic, group]), 0.0);
    assert_eq!(sum(&page, "rocketmq_consumer_queue_lag_messages", &[topic, group, r#"queue_id="0""#]), 3.0);
    let waited = sum(&page, "rocketmq_consumer_lag_latency_milliseconds", &[topic, group]);
    assert!(waited > 0.0 && waited < WAIT_MAX.as_millis() as f64, "{waited}");
    assert_eq!(sum(&page, "rocketmq_consumer_connections", &[group, r#"consume_mode="push""#]), 1.0);
    let sends = r#"request_code="send_message_v2""#;
    assert_eq!(
        sum(&page, "rocketmq_rpc_latency_milliseconds_count", &[sends, r#"response_code="success""#]),
        5.0
    );
    assert!(sum(&page, "rocketmq_storage_seconds_until_full", &[]) > 0.0);
}

fn now_ms() -> i64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970");
    since.as_millis() as i64
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_brokers_figures_are_what_happened() {
    let before_ms = now_ms();
    let served = start(&PAGE).await;
    compare(&served, before_ms).await;
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_groups_figures_are_what_happened_and_name_every_live_replica() {
    let before_ms = now_ms();
    let mut trio = Trio::start_here(&PAGE).await;
    let leader = trio.leader().await;
    let client = trio.client(leader);
    let status = async || {
        let answer = client.call(RemotingCommand::request(RequestCode::RaftStatus)).await;
        RaftStatusBody::decode(&answer.body).expect("a status")
    };
    until_asked("every replica has announced its client address", async || {
        let peers = status().await.peers;
        peers.len() == 3 && peers.iter().all(|peer| !peer.broker_address.is_empty() && peer.alive == "yes")
    })
    .await;
    for (number, peer) in status().await.peers.iter().enumerate() {
        assert_eq!(peer.broker_address, trio.address(number));
    }
    compare(trio.replicas[leader].as_ref().expect("it runs"), before_ms).await;
    let passed = |page: &str, stage: &str| {
        sum(page, "rocketmq_raft_stage_seconds_count", &[&format!("stage=\"{stage}\"")])
    };
    until_asked("entries have passed every stage at the leader", async || {
        let page = page(trio.running(leader)).await;
        ["queue", "commit", "write", "sync", "apply"].iter().all(|stage| passed(&page, stage) > 0.0)
    })
    .await;
    for follower in (0..3).filter(|number| *number != leader) {
        let page = page(trio.running(follower)).await;
        assert!(passed(&page, "write") > 0.0, "{page}");
        for counted_once in ["rocketmq_consumer_lag", "rocketmq_half_messages", "rocketmq_timer"] {
            assert!(!page.contains(counted_once), "a follower shows {counted_once} too:\n{page}");
        }
    }

    let ha_status = async || {
        let answer = client.call(RemotingCommand::request(RequestCode::GetBrokerHaStatus)).await;
        HARuntimeInfo::decode(&answer.body).expect("a status")
    };
    until_asked("both followers have caught up", async || {
        let status = ha_status().await;
        status.master
            && status.in_sync_slave_nums == 2
            && status.ha_connection_info.iter().all(|one| one.diff == 0)
    })
    .await;
    let follower = (leader + 1) % 3;
    let at_follower = trio.client(follower);
    let answer = at_follower.call(RemotingCommand::request(RequestCode::GetBrokerHaStatus)).await;
    let of_follower = HARuntimeInfo::decode(&answer.body).expect("a status");
    assert!(!of_follower.master);
    assert_eq!(of_follower.ha_client_runtime_info.master_addr, Some(trio.address(leader)));

    trio.stop_one(follower).await;
    until_asked("the dead follower is not alive on the page", async || {
        let page = page(trio.replicas[leader].as_ref().expect("it runs")).await;
        sum(&page, "rocketmq_raft_members_alive", &[]) == 2.0
    })
    .await;
    let page = page(trio.replicas[leader].as_ref().expect("it runs")).await;
    assert_eq!(sum(&page, "rocketmq_raft_members", &[]), 3.0);
    assert_eq!(sum(&page, "rocketmq_raft_member_alive", &[&format!("member=\"n{follower}\"")]), 0.0);
    assert_eq!(sum(&page, "rocketmq_raft_role", &[r#"role="leader""#]), 1.0);
    assert_eq!(ha_status().await.ha_connection_info.len(), 1);
    trio.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lag_of_a_group_with_a_tag_filter_counts_only_its_tags() {
    let served = start(&[PAGE[0], PAGE[1], PAGE[2], ("flushDiskType", "ASYNC_FLUSH")]).await;
    let client = served.client();
    for number in 0..2_500 {
        let other = if number < 450 { "import" } else { "view" };
        let tag = if number % 50 == 0 { "refund" } else { other };
        client.send("Events", 0, "event", &format!("TAGS\u{1}{tag}\u{2}")).await;
    }
    let groups = [
        ("near", "refund", 2_000, 10.0..=10.0),
        ("far", "refund", 0, 45.0..=55.0),
        ("burst", "import", 0, 300.0..=700.0),
        ("none", "other", 2_000, 0.0..=0.0),
        ("all", "*", 0, 2_500.0..=2_500.0),
    ];
    for (group, filter, offset, _) in &groups {
        client.consume("c1", group, "Events", filter).await;
        assert_eq!(client.commit(group, "Events", 0, *offset).await, 0);
    }
    let page = page(&served).await;
    for (group, _, _, expected) in groups {
        let group = format!("consumer_group=\"{group}\"");
        for metric in ["rocketmq_consumer_lag_messages", "rocketmq_consumer_ready_messages"] {
            let value = sum(&page, metric, &[&group, r#"topic="Events""#]);
            assert!(expected.contains(&value), "{metric} of {group} is {value}");
        }
    }
    served.stop().await;
}
