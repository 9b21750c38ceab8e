//! Compares the metrics that tools and Prometheus show with what really happened, in every mode.

use crate::support::{Client, TestBroker, WAIT_MAX, pull_header, start, wait_until_async};
use crate::test_cluster::TestCluster;
use protocol::body::{Body, ConsumeStats, HARuntimeInfo, KVTable, RaftStatusBody};
use protocol::header::GetConsumeStatsRequestHeader;
use protocol::{RemotingCommand, RequestCode, sys_flag};
use std::collections::BTreeMap;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Config keys that serve the metrics page on a free port.
pub const METRICS_KEYS: [(&str, &str); 3] = [
    ("metricsExporterType", "PROM"),
    ("metricsPromExporterPort", "0"),
    ("metricsPromExporterHost", "127.0.0.1"),
];

/// Fetches a broker's metrics page.
pub async fn scrape(node: &TestBroker) -> String {
    let address = node.broker.parts().metrics_address().expect("the page is served");
    scrape_at(&net::Network::Tcp, &address.to_string()).await
}

pub async fn scrape_at(network: &net::Network, address: &str) -> String {
    let (mut reader, mut writer) = network.connect(address).await.expect("connected").into_split();
    writer.write_all(b"GET /metrics HTTP/1.1\r\nhost: a\r\n\r\n").await.expect("asked");
    let mut response = String::new();
    reader.read_to_string(&mut response).await.expect("answered");
    let (head, body) = response.split_once("\r\n\r\n").expect("a head and a body");
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    body.to_owned()
}

/// The sum of a metric over all lines with these labels.
pub fn metric_sum(page: &str, name: &str, labels: &[&str]) -> f64 {
    let lines = page.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
    let lines = lines.filter(|line| labels.iter().all(|label| line.contains(label)));
    let values: Vec<f64> =
        lines.filter_map(|line| line.rsplit_once(' ').and_then(|(_, value)| value.parse().ok())).collect();
    assert!(!values.is_empty(), "{name} with {labels:?} is not on the page:\n{page}");
    values.iter().sum()
}

async fn runtime_info(client: &Client) -> BTreeMap<String, String> {
    let response = client.call(RemotingCommand::request(RequestCode::GetBrokerRuntimeInfo)).await;
    KVTable::decode(&response.body).expect("a table").table
}

/// Sends five 1 KiB messages. Group G pulls all and commits two, which leaves three in flight.
async fn send_and_pull_five(client: &Client) {
    client.register_consumer("c1", "G", "Counted", "*").await;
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

async fn assert_metrics_match(node: &TestBroker, before_ms: i64) {
    let client = node.client();
    send_and_pull_five(&client).await;
    let info = runtime_info(&client).await;
    let number = |key: &str| info[key].parse::<f64>().unwrap_or_else(|_| panic!("{key} is {}", info[key]));
    assert_eq!((number("msgPutTotalTodayNow"), number("putMessageTimesTotal")), (5.0, 5.0));
    assert!(number("putMessageSizeTotal") > 5.0 * 1_024.0);
    assert_eq!((number("msgGetTotalTodayNow"), number("putMessageFailedTimes")), (5.0, 0.0));
    assert!(number("putLatency99") > 0.0 && number("putLatency999") >= number("putLatency99"), "{info:?}");
    let earliest = info["earliestMessageTimeStamp"].parse::<i64>().expect("a time");
    assert!(earliest >= before_ms, "{earliest} is before {before_ms}");
    wait_until_async("the rates follow", async || {
        runtime_info(&client).await["putTps"]
            .split(' ')
            .any(|rate| rate.parse::<f64>().is_ok_and(|rate| rate > 0.0))
    })
    .await;

    let header = GetConsumeStatsRequestHeader { consumer_group: "G".into(), topic: None, topic_list: None };
    let response = client.call_with(RequestCode::GetConsumeStats, &header).await;
    let stats = ConsumeStats::decode(&response.body).expect("figures");
    let offsets =
        stats.offset_table.iter().find(|(queue, _)| queue.topic == "Counted" && queue.queue_id == 0);
    let (_, offset) = offsets.expect("the queue");
    assert_eq!(
        (offset.broker_offset, offset.consumer_offset, offset.pull_offset),
        (5, 2, 5),
        "in flight are 3"
    );

    let page = scrape(node).await;
    let (topic, group) = (r#"topic="Counted""#, r#"consumer_group="G""#);
    assert_eq!(metric_sum(&page, "rocketmq_messages_in_total", &[topic, r#"message_type="normal""#]), 5.0);
    assert!(metric_sum(&page, "rocketmq_throughput_in_total", &[topic]) > 5.0 * 1_024.0);
    assert_eq!(metric_sum(&page, "rocketmq_message_size_bucket", &[topic, r#"le="1024""#]), 0.0);
    assert_eq!(metric_sum(&page, "rocketmq_message_size_bucket", &[topic, r#"le="4096""#]), 5.0);
    assert_eq!(metric_sum(&page, "rocketmq_messages_out_total", &[topic, group]), 5.0);
    assert_eq!(
        metric_sum(&page, "rocketmq_consumer_lag_messages", &[topic, group, r#"is_retry="false""#]),
        3.0
    );
    assert_eq!(metric_sum(&page, "rocketmq_consumer_inflight_messages", &[topic, group]), 3.0);
    assert_eq!(metric_sum(&page, "rocketmq_consumer_ready_messages", &[topic, group]), 0.0);
    assert_eq!(
        metric_sum(&page, "rocketmq_consumer_queue_lag_messages", &[topic, group, r#"queue_id="0""#]),
        3.0
    );
    let waited = metric_sum(&page, "rocketmq_consumer_lag_latency_milliseconds", &[topic, group]);
    assert!(waited > 0.0 && waited < WAIT_MAX.as_millis() as f64, "{waited}");
    assert_eq!(metric_sum(&page, "rocketmq_consumer_connections", &[group, r#"consume_mode="push""#]), 1.0);
    let sends = r#"request_code="send_message_v2""#;
    assert_eq!(
        metric_sum(&page, "rocketmq_rpc_latency_milliseconds_count", &[sends, r#"response_code="success""#]),
        5.0
    );
    assert!(metric_sum(&page, "rocketmq_storage_seconds_until_full", &[]) > 0.0);
}

fn now_ms() -> i64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970");
    since.as_millis() as i64
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_brokers_metrics_match_what_happened() {
    let before_ms = now_ms();
    let node = start(&METRICS_KEYS).await;
    assert_metrics_match(&node, before_ms).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_groups_metrics_match_what_happened_and_name_every_live_replica() {
    let before_ms = now_ms();
    let mut cluster = TestCluster::start_local(&METRICS_KEYS).await;
    let leader = cluster.leader().await;
    let client = cluster.client(leader);
    let status = async || {
        let response = client.call(RemotingCommand::request(RequestCode::RaftStatus)).await;
        RaftStatusBody::decode(&response.body).expect("a status")
    };
    wait_until_async("every replica has announced its client address", async || {
        let peers = status().await.peers;
        peers.len() == 3 && peers.iter().all(|peer| !peer.broker_address.is_empty() && peer.alive == "yes")
    })
    .await;
    for (number, peer) in status().await.peers.iter().enumerate() {
        assert_eq!(peer.broker_address, cluster.address(number));
    }
    assert_metrics_match(cluster.replicas[leader].as_ref().expect("it runs"), before_ms).await;
    let stage_count = |page: &str, stage: &str| {
        metric_sum(page, "rocketmq_raft_stage_seconds_count", &[&format!("stage=\"{stage}\"")])
    };
    wait_until_async("entries have passed every stage at the leader", async || {
        let page = scrape(cluster.replica(leader)).await;
        ["queue", "commit", "write", "sync", "apply"].iter().all(|stage| stage_count(&page, stage) > 0.0)
    })
    .await;
    for follower in (0..3).filter(|number| *number != leader) {
        let page = scrape(cluster.replica(follower)).await;
        assert!(stage_count(&page, "write") > 0.0, "{page}");
        for counted_once in ["rocketmq_consumer_lag", "rocketmq_half_messages", "rocketmq_timer"] {
            assert!(!page.contains(counted_once), "a follower shows {counted_once} too:\n{page}");
        }
    }

    let ha_status = async || {
        let response = client.call(RemotingCommand::request(RequestCode::GetBrokerHaStatus)).await;
        HARuntimeInfo::decode(&response.body).expect("a status")
    };
    wait_until_async("both followers have caught up", async || {
        let status = ha_status().await;
        status.master
            && status.in_sync_slave_nums == 2
            && status.ha_connection_info.iter().all(|item| item.diff == 0)
    })
    .await;
    let follower = (leader + 1) % 3;
    let at_follower = cluster.client(follower);
    let response = at_follower.call(RemotingCommand::request(RequestCode::GetBrokerHaStatus)).await;
    let follower_status = HARuntimeInfo::decode(&response.body).expect("a status");
    assert!(!follower_status.master);
    assert_eq!(follower_status.ha_client_runtime_info.master_addr, Some(cluster.address(leader)));

    cluster.stop_replica(follower).await;
    wait_until_async("the dead follower is not alive on the page", async || {
        let page = scrape(cluster.replicas[leader].as_ref().expect("it runs")).await;
        metric_sum(&page, "rocketmq_raft_members_alive", &[]) == 2.0
    })
    .await;
    let page = scrape(cluster.replicas[leader].as_ref().expect("it runs")).await;
    assert_eq!(metric_sum(&page, "rocketmq_raft_members", &[]), 3.0);
    assert_eq!(metric_sum(&page, "rocketmq_raft_member_alive", &[&format!("member=\"n{follower}\"")]), 0.0);
    assert_eq!(metric_sum(&page, "rocketmq_raft_role", &[r#"role="leader""#]), 1.0);
    assert_eq!(ha_status().await.ha_connection_info.len(), 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lag_of_a_group_with_a_tag_filter_counts_only_its_tags() {
    let node =
        start(&[METRICS_KEYS[0], METRICS_KEYS[1], METRICS_KEYS[2], ("flushDiskType", "ASYNC_FLUSH")]).await;
    let client = node.client();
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
        client.register_consumer("c1", group, "Events", filter).await;
        assert_eq!(client.commit(group, "Events", 0, *offset).await, 0);
    }
    let page = scrape(&node).await;
    for (group, _, _, expected) in groups {
        let group = format!("consumer_group=\"{group}\"");
        for metric in ["rocketmq_consumer_lag_messages", "rocketmq_consumer_ready_messages"] {
            let value = metric_sum(&page, metric, &[&group, r#"topic="Events""#]);
            assert!(expected.contains(&value), "{metric} of {group} is {value}");
        }
    }
    node.stop().await;
}
