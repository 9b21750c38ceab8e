//! Checks the files in `deploy/monitoring` against live metrics pages: every metric that they use exists, and each
//! alert fires on its cause. Tests that evaluate alerts need Prometheus' `promtool` (path in `PROMTOOL`) and run only
//! with `--ignored`.

use crate::metrics_page::{METRICS_KEYS, metric_sum, scrape, scrape_at};
use crate::support::{TestBroker, pull_header, send_request, start, start_in, wait_until_async};
use crate::test_cluster::{SMALL_FILES, TestCluster, host};
use broker::{Broker, Config, StartParams};
use doubles::MemDisk;
use net::Network;
use protocol::body::{Body, SubscriptionGroupConfig};
use protocol::header::ConsumerSendMsgBackRequestHeader;
use protocol::topic::DEAD_LETTERS_GROUP;
use protocol::{RemotingCommand, RequestCode, sys_flag};
use runtime::{Clock, Runtime, SystemClock};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;

fn monitoring_file(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../deploy/monitoring").join(name)
}

/// The alerts that fire if Prometheus scrapes the page `before` for an hour and then `after`, with each counter growing
/// every minute by its difference between the two.
fn firing_alerts(before: &str, after: &str) -> BTreeSet<String> {
    let known: BTreeMap<&str, f64> = samples(before).collect();
    let mut test = format!(
        "rule_files: ['{}']\nevaluation_interval: 1m\ntests:\n",
        monitoring_file("alerts.yml").display()
    );
    test += "  - interval: 1m\n    input_series:\n";
    for (name, value) in samples(after) {
        let is_counter = ["_total", "_bucket", "_sum", "_count"]
            .iter()
            .any(|end| name.split('{').next().unwrap_or(name).ends_with(end));
        let first = known.get(name).copied();
        // A counter from another process may be lower. Treat that as no growth.
        let growth = if is_counter { (value - first.unwrap_or(0.0)).max(0.0) } else { 0.0 };
        let first = first.map_or_else(|| "_x60".to_owned(), |first| format!("{first}+0x59"));
        // Prometheus adds the `instance` label.
        let (metric, labels) = name.split_once('{').unwrap_or((name, "}"));
        writeln!(
            test,
            "      - series: '{metric}{{instance=\"a\",{labels}'\n        values: '{first} {value}+{growth}x180'"
        )
        .expect("written");
    }
    // The test expects no alert, so that promtool lists those that fire.
    test += "    promql_expr_test:\n      - expr: 'count by (alertname) (max_over_time(ALERTS{alertstate=\"firing\"}[4h]))'\n";
    test += "        eval_time: 239m\n        exp_samples: []\n";
    let directory = TempDir::new().expect("a directory");
    let path = directory.path().join("test.yml");
    std::fs::write(&path, &test).expect("written");
    let Err(printed) = run_promtool(&path) else { return BTreeSet::new() };
    let found = printed.split("got: ").nth(1).unwrap_or_default();
    assert!(!found.is_empty(), "promtool failed:\n{printed}\n{test}");
    found.split("alertname=\"").skip(1).filter_map(|rest| rest.split('"').next()).map(str::to_owned).collect()
}

/// Runs a promtool test file. The error is promtool's output.
fn run_promtool(tests: &Path) -> Result<(), String> {
    let promtool = std::env::var("PROMTOOL").unwrap_or_else(|_| "promtool".to_owned());
    let output = Command::new(promtool).args(["test", "rules"]).arg(tests).output().expect("promtool runs");
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(()) } else { Err(printed) }
}

/// The samples of a metrics page. Infinity becomes a large value that triggers no alert.
fn samples(page: &str) -> impl Iterator<Item = (&str, f64)> {
    let lines = page.lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| {
        let (name, value) = line.rsplit_once(' ')?;
        Some((name, value.parse::<f64>().ok()?.min(1e18)))
    })
}

/// Fails unless these alerts fire; the failure lists those that do.
fn assert_fires(before: &str, after: &str, expected: &[&str]) {
    let found = firing_alerts(before, after);
    for alert in expected {
        assert!(found.contains(*alert), "{alert} does not fire, only {found:?}:\n{after}");
    }
}

fn metric_names(text: &str) -> BTreeSet<&str> {
    let is_name_char = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    text.split(|letter| !is_name_char(letter)).filter(|word| word.starts_with("rocketmq_")).collect()
}

/// Starts a healthy Raft group and scrapes each replica.
async fn healthy_pages() -> (TestCluster, Vec<String>) {
    let mut keys = METRICS_KEYS.to_vec();
    keys.extend(SMALL_FILES);
    let cluster = TestCluster::start_local(&keys).await;
    // The oldest-message metric needs a message.
    cluster.client(cluster.leader().await).send("Any", 0, "x", "").await;
    let mut pages = Vec::new();
    for replica in cluster.replicas.iter().flatten() {
        let mut shown = String::new();
        wait_until_async("every replica knows the leader, and the leader hears from all", async || {
            shown = scrape(replica).await;
            let is_unreachable =
                |(name, value): (&str, f64)| name.starts_with("rocketmq_raft_member_alive{") && value == 0.0;
            metric_sum(&shown, "rocketmq_raft_has_leader", &[]) == 1.0 && !samples(&shown).any(is_unreachable)
        })
        .await;
        pages.push(shown);
    }
    (cluster, pages)
}

/// A master with small segments that expire at once. Its object store is the directory `bucket`.
async fn start_tiered() -> TestBroker {
    let directory = Arc::new(TempDir::new().expect("a directory"));
    let bucket = directory.path().join("bucket").display().to_string();
    let keys = [
        ("messageStorePlugIn", "org.apache.rocketmq.tieredstore.TieredMessageStore"),
        ("tieredBackendServiceProvider", "org.apache.rocketmq.tieredstore.provider.PosixFileSegment"),
        ("tieredStoreFilePath", &bucket),
        ("mappedFileSizeCommitLog", "1048576"),
        ("fileReservedTime", "0"),
        ("cleanResourceInterval", "50"),
    ];
    start_in(&directory, &[&keys[..], &METRICS_KEYS].concat()).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool; .ci/run installs it"]
async fn a_healthy_group_raises_no_alert() {
    let (cluster, pages) = healthy_pages().await;
    for page in pages {
        assert_eq!(firing_alerts(&page, &page), BTreeSet::new(), "{page}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_name_that_alerts_and_dashboard_use_is_on_the_metrics_page() {
    let (cluster, mut pages) = healthy_pages().await;
    let tiered = start_tiered().await;
    pages.push(scrape(&tiered).await);
    tiered.stop().await;
    let mut known = BTreeSet::new();
    for page in pages {
        for line in page.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
            let (name, kind) = line.split_once(' ').expect("a name and a type");
            let parts: &[&str] = if kind == "histogram" { &["_bucket", "_sum", "_count"] } else { &[""] };
            known.extend(parts.iter().map(|part| format!("{name}{part}")));
        }
    }
    for name in ["alerts.yml", "dashboard.json"] {
        let text = std::fs::read_to_string(monitoring_file(name)).expect("readable");
        let referenced = metric_names(&text);
        assert!(referenced.len() > 10);
        let unknown: Vec<_> = referenced.iter().filter(|name| !known.contains(**name)).collect();
        assert!(unknown.is_empty(), "{name} asks for {unknown:?}");
    }
    let described = std::fs::read_to_string(monitoring_file("../../docs/metrics.md")).expect("readable");
    let is_broker_metric = |name: &&str| !name.starts_with("rocketmq_namesrv_");
    let described: BTreeSet<String> =
        metric_names(&described).into_iter().filter(is_broker_metric).map(str::to_owned).collect();
    // The documentation names a histogram once.
    let known: BTreeSet<String> =
        known.iter().filter(|name| !name.ends_with("_sum") && !name.ends_with("_count")).cloned().collect();
    let known: BTreeSet<String> =
        known.iter().map(|name| name.trim_end_matches("_bucket").to_owned()).collect();
    let differing: Vec<_> = known.symmetric_difference(&described).collect();
    assert!(differing.is_empty(), "docs/metrics.md and the page differ in {differing:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool; .ci/run installs it"]
async fn a_group_that_loses_replicas_raises_its_alerts() {
    let mut cluster = TestCluster::start_local(&METRICS_KEYS).await;
    let leader = cluster.leader().await;
    let (first, second) = ((leader + 1) % 3, (leader + 2) % 3);
    let healthy = scrape(cluster.replica(leader)).await;
    cluster.stop_replica(first).await;
    wait_until_async("the leader misses one", async || {
        metric_sum(&scrape(cluster.replica(leader)).await, "rocketmq_raft_members_alive", &[]) == 2.0
    })
    .await;
    assert_fires(&healthy, &scrape(cluster.replica(leader)).await, &["RaftReplicaDown"]);

    // A live majority would readmit the wiped replica.
    cluster.stop_replica(second).await;
    cluster.wipe_disk(first);
    cluster.start_replica(first).await;
    wait_until_async("the replica with the new disk says that it needs an operator", async || {
        metric_sum(&scrape(cluster.replica(first)).await, "rocketmq_raft_needs_operator", &[]) == 1.0
    })
    .await;
    assert_fires(
        &healthy,
        &scrape(cluster.replica(first)).await,
        &["RaftReplicaNeedsOperator", "SlaveWithoutMaster"],
    );

    cluster.stop_replica(first).await;
    wait_until_async("the last one has no majority", async || {
        metric_sum(&scrape(cluster.replica(leader)).await, "rocketmq_raft_has_leader", &[]) == 0.0
    })
    .await;
    assert_fires(&healthy, &scrape(cluster.replica(leader)).await, &["RaftWithoutLeader"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool; .ci/run installs it"]
async fn a_replica_that_has_diverged_raises_its_alert() {
    let mut cluster = TestCluster::start_local(&METRICS_KEYS).await;
    let leader = cluster.leader().await;
    let diverged = (leader + 1) % 3;
    let healthy = scrape(cluster.replica(diverged)).await;
    let ends = BTreeMap::from([("Stray".to_owned(), BTreeMap::from([(0, 5)]))]);
    cluster.replica(diverged).broker.parts().store.set_queue_ends(&ends).expect("set");
    // A starting replica triggers a digest comparison.
    cluster.stop_replica((leader + 2) % 3).await;
    cluster.start_replica((leader + 2) % 3).await;
    wait_until_async("it has rebuilt its queues", async || {
        metric_sum(&scrape(cluster.replica(diverged)).await, "rocketmq_raft_rebuilds_total", &[]) >= 1.0
    })
    .await;
    assert_fires(&healthy, &scrape(cluster.replica(diverged)).await, &["RaftReplicaDiverged"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool; .ci/run installs it"]
async fn a_missed_nightly_backup_raises_its_alert_also_after_a_restart() {
    let directory = Arc::new(TempDir::new().expect("a directory"));
    let node = start_in(&directory, &METRICS_KEYS).await;
    assert_eq!(node.client().call(RemotingCommand::request(RequestCode::RecordBackup)).await.code, 0);
    node.stop().await;
    let clock = Arc::new(AdjustableClock::default());
    let (config, _) = Config::parse(&crate::support::properties(&directory, &METRICS_KEYS)).expect("valid");
    let runtime = Runtime::with_clock(Arc::clone(&clock) as Arc<dyn Clock>);
    let broker = Broker::start(StartParams { runtime, ..StartParams::new(config) }).await.expect("it starts");
    let address = broker.local_addr().to_string();
    let node = TestBroker::new(broker, &directory, address, Network::Tcp);
    for (hours, fires) in [(25, false), (31, true)] {
        clock.forward_ms.store(hours * 3_600_000, Ordering::SeqCst);
        let shown = scrape(&node).await;
        assert_eq!(firing_alerts(&shown, &shown).contains("BackupTooOld"), fires, "{shown}");
    }
    node.stop().await;
}

/// The system clock, with a wall time that the test can advance.
#[derive(Debug, Default)]
struct AdjustableClock {
    forward_ms: AtomicI64,
}

impl Clock for AdjustableClock {
    fn now(&self) -> Instant {
        SystemClock.now()
    }
    fn unix_ms(&self) -> i64 {
        SystemClock.unix_ms() + self.forward_ms.load(Ordering::SeqCst)
    }
    fn hour(&self) -> u8 {
        12
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool; .ci/run installs it"]
async fn a_disk_that_fills_raises_its_alerts_before_messages_are_refused_and_then() {
    let clock = Arc::new(AdjustableClock::default());
    let disk = Arc::new(MemDisk::with_clock(Arc::clone(&clock) as Arc<dyn Clock>));
    let directory = Arc::new(TempDir::new().expect("a directory"));
    let mut keys = METRICS_KEYS.to_vec();
    keys.extend([
        ("mappedFileSizeCommitLog", "1048576"),
        ("mappedFileSizeConsumeQueue", "60000"),
        ("cleanResourceInterval", "50"),
        ("diskSpaceCleanForciblyRatio", "85"),
        ("diskSpaceWarningLevelRatio", "90"),
        ("cleanFileForciblyEnable", "false"),
    ]);
    let (config, _) = Config::parse(&crate::support::properties(&directory, &keys)).expect("valid");
    let runtime = Runtime::with_clock(Arc::clone(&clock) as Arc<dyn Clock>);
    let broker =
        Broker::start(StartParams { disk: Arc::clone(&disk) as _, runtime, ..StartParams::new(config) })
            .await;
    let broker = broker.expect("it starts");
    let address = broker.local_addr().to_string();
    let node = TestBroker::new(broker, &directory, address, Network::Tcp);
    let client = node.client();
    client.send("Filling", 0, "x", "").await;
    let capacity = 40 << 20;
    disk.set_capacity(Some(capacity));
    let empty = scrape(&node).await;
    let fill_to = async |part: f64| {
        let body = "x".repeat(200_000);
        while metric_sum(&scrape(&node).await, "rocketmq_storage_disk_used_ratio", &[]) < part {
            client.call(send_request("Filling", 0, &body, "")).await;
        }
    };
    fill_to(0.7).await;
    // Ten minutes pass, and the next check of the disk sees all the growth at once.
    clock.forward_ms.fetch_add(600_000, Ordering::SeqCst);
    wait_until_async("the disk is known to fill", async || {
        metric_sum(&scrape(&node).await, "rocketmq_storage_seconds_until_full", &[]).is_finite()
    })
    .await;
    assert_fires(&empty, &scrape(&node).await, &["DiskFullSoon"]);

    // A consumer group has read nothing for two days.
    let create = RemotingCommand::request(RequestCode::GetSubscriptionGroupConfig).with_ext("group", "G");
    assert_eq!((client.call(create).await.code, client.commit("G", "Filling", 0, 0).await), (0, 0));
    clock.forward_ms.fetch_add(49 * 3_600_000, Ordering::SeqCst);
    wait_until_async("its messages are at risk", async || {
        metric_sum(&scrape(&node).await, "rocketmq_storage_unread_at_risk", &[]) == 1.0
    })
    .await;
    assert_fires(&empty, &scrape(&node).await, &["UnreadMessagesAtRisk"]);

    // From here on, the oldest messages are deleted before they expire.
    let allow =
        RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body("cleanFileForciblyEnable=true");
    assert_eq!(client.call(allow).await.code, 0);
    fill_to(0.82).await;
    let nearly_full = scrape(&node).await;
    assert_fires(&empty, &nearly_full, &["DiskNearlyFull"]);
    wait_until_async("messages are deleted early", async || {
        client.call(send_request("Filling", 0, &"x".repeat(200_000), "")).await;
        metric_sum(&scrape(&node).await, "rocketmq_storage_deleted_early_files_total", &[]) > 0.0
    })
    .await;
    assert_fires(&nearly_full, &scrape(&node).await, &["MessagesDeletedEarly"]);

    disk.set_capacity(Some(1 << 20));
    wait_until_async("messages are refused", async || {
        metric_sum(&scrape(&node).await, "rocketmq_storage_refusing_messages", &[]) == 1.0
    })
    .await;
    assert_fires(&empty, &scrape(&node).await, &["MessagesRefused"]);
    disk.set_capacity(None);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool; .ci/run installs it"]
async fn consumers_that_fall_behind_go_away_or_give_up_raise_their_alerts() {
    let clock = Arc::new(AdjustableClock::default());
    let directory = Arc::new(TempDir::new().expect("a directory"));
    let (config, _) = Config::parse(&crate::support::properties(&directory, &METRICS_KEYS)).expect("valid");
    let runtime = Runtime::with_clock(Arc::clone(&clock) as Arc<dyn Clock>);
    let broker = Broker::start(StartParams { runtime, ..StartParams::new(config) }).await.expect("it starts");
    let address = broker.local_addr().to_string();
    let node = TestBroker::new(broker, &directory, address, Network::Tcp);
    let client = node.client();
    let consumer = node.client();
    consumer.register_consumer("c1", "G", "Waiting", "*").await;
    for _ in 0..3 {
        client.send("Waiting", 0, "x", "").await;
    }
    let mut header = pull_header("G", "Waiting", 0, 1);
    (header.sys_flag, header.subscription, header.commit_offset) = (sys_flag::pull::COMMIT_OFFSET, None, 1);
    let pulled = consumer.pull_with(&header).await;
    wait_until_async("the offset is committed", async || {
        metric_sum(&scrape(&node).await, "rocketmq_consumer_lag_messages", &[r#"topic="Waiting""#]) == 2.0
    })
    .await;
    let healthy = scrape(&node).await;
    clock.forward_ms.fetch_add(700_000, Ordering::SeqCst);
    assert_fires(&healthy, &scrape(&node).await, &["ConsumersBehind"]);

    let dead_letter = ConsumerSendMsgBackRequestHeader {
        offset: pulled.messages[0].physical_offset as i64,
        group: "G".into(),
        delay_level: -1,
        ..ConsumerSendMsgBackRequestHeader::default()
    };
    assert_eq!(consumer.call_with(RequestCode::ConsumerSendMsgBack, &dead_letter).await.code, 0);
    consumer.pull_until_found("TOOLS_CONSUMER", "%DLQ%G", 0, 0).await;
    let dead_lettered = scrape(&node).await;
    assert_eq!(
        metric_sum(&dead_lettered, "rocketmq_send_to_dlq_messages_total", &[r#"consumer_group="G""#]),
        1.0
    );
    assert_fires(&healthy, &dead_lettered, &["DeadLetters"]);
    let reserved = SubscriptionGroupConfig::new(DEAD_LETTERS_GROUP).encode();
    let create = RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroup).with_body(reserved);
    assert_eq!(consumer.call(create).await.code, 0);
    assert_eq!(consumer.commit(DEAD_LETTERS_GROUP, "%DLQ%G", 0, 1).await, 0);
    let closed = scrape(&node).await;
    assert_eq!(
        [&dead_lettered, &closed].map(|page| metric_sum(page, "rocketmq_dlq_open_messages", &[])),
        [1.0, 0.0]
    );
    assert!(!firing_alerts(&healthy, &closed).contains("DeadLetters"));
    assert!(!closed.contains(DEAD_LETTERS_GROUP), "the position has no lag:\n{closed}");

    consumer.connection().await.close();
    wait_until_async("the consumer is gone", async || {
        !scrape(&node).await.contains("rocketmq_consumer_connections{")
    })
    .await;
    assert_fires(&healthy, &scrape(&node).await, &["ConsumersGone"]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool; .ci/run installs it"]
async fn a_replica_that_falls_behind_and_flapping_leadership_raise_their_alerts() {
    let mut keys = METRICS_KEYS.to_vec();
    keys.extend(SMALL_FILES);
    let mut cluster = TestCluster::start_local(&keys).await;
    let leader = cluster.leader().await;
    let healthy = scrape(cluster.replica(leader)).await;
    let next = (leader + 1) % 3;
    cluster.transfer_leader_to(next).await;
    wait_until_async("the change of leaders is counted", async || {
        metric_sum(&scrape(cluster.replica(next)).await, "rocketmq_raft_failovers_total", &[])
            > metric_sum(&healthy, "rocketmq_raft_failovers_total", &[])
    })
    .await;
    let after_transfer = scrape(cluster.replica(next)).await;
    let without = |metric: &str| after_transfer.replace(metric, "rocketmq_other_total");
    let planned = firing_alerts(&without("rocketmq_raft_failovers_total"), &after_transfer);
    assert!(!planned.contains("RaftLeaderChangesOften"), "{after_transfer}");
    // Fake the page of a replica that saw this leader change without a leadership transfer.
    let unplanned = "rocketmq_raft_unplanned_failovers_total";
    let failed_over = without(unplanned).replace("rocketmq_raft_failovers_total", unplanned);
    assert_fires(&without(unplanned), &failed_over, &["RaftLeaderChangesOften"]);

    cluster.stop_replica(leader).await;
    let client = cluster.client(next);
    for _ in 0..17 {
        client.send("Behind", 0, &"x".repeat(1 << 20), "").await;
    }
    wait_until_async("the leader knows how far the other is behind", async || {
        let page = scrape(cluster.replica(next)).await;
        metric_sum(&page, "rocketmq_raft_member_behind_bytes", &[&format!("member=\"n{leader}\"")])
            > f64::from(16 << 20)
    })
    .await;
    assert_fires(&healthy, &scrape(cluster.replica(next)).await, &["RaftReplicaBehind"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool; .ci/run installs it"]
async fn sends_that_wait_for_a_slow_disk_raise_an_alert_and_so_does_a_broker_that_is_down() {
    let disk = Arc::new(MemDisk::new());
    let directory = Arc::new(TempDir::new().expect("a directory"));
    let mut keys = METRICS_KEYS.to_vec();
    keys.extend(SMALL_FILES);
    keys.push(("flushDiskType", "SYNC_FLUSH"));
    let (config, _) = Config::parse(&crate::support::properties(&directory, &keys)).expect("valid");
    let broker =
        Broker::start(StartParams { disk: Arc::clone(&disk) as _, ..StartParams::new(config) }).await;
    let broker = broker.expect("it starts");
    let address = broker.local_addr().to_string();
    let node = TestBroker::new(broker, &directory, address, Network::Tcp);
    let client = node.client();
    client.send("Slow", 0, "x", "").await;
    let quick = scrape(&node).await;
    for _ in 0..3 {
        disk.stall_syncs(true);
        let release = async {
            tokio::time::sleep(Duration::from_millis(150)).await;
            disk.stall_syncs(false);
        };
        tokio::join!(client.send("Slow", 0, "x", ""), release);
    }
    assert_fires(&quick, &scrape(&node).await, &["SendsSlow"]);
    for bound in [10, 20, 30, 50, 100, 250] {
        let labels = [r#"request_code="send_message_v2""#, &format!("le=\"{bound}\"")];
        assert!(metric_sum(&quick, "rocketmq_rpc_latency_milliseconds_bucket", &labels) <= 1.0);
    }
    node.stop().await;
    // The sample that Prometheus itself records for a target.
    assert_fires("", "up{job=\"trireme-broker\"} 0", &["BrokerDown"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool; .ci/run installs it"]
async fn a_slave_without_a_master_raises_an_alert() {
    let mut keys = METRICS_KEYS.to_vec();
    keys.extend([("brokerRole", "SLAVE"), ("brokerId", "1")]);
    let node = start(&keys).await;
    let page = scrape(&node).await;
    assert_fires(&page, &page, &["SlaveWithoutMaster"]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool; .ci/run installs it"]
async fn an_object_store_that_fails_raises_its_alerts() {
    let node = start_tiered().await;
    let client = node.client();
    let fill_a_segment = async || {
        for _ in 0..6 {
            client.send("Old", 0, &"x".repeat(200_000), "").await;
        }
    };
    fill_a_segment().await;
    wait_until_async("the first segment is only in the object store", async || {
        client.call(RemotingCommand::request(RequestCode::DeleteExpiredCommitLog)).await;
        node.broker.parts().tiered_status().is_some_and(|tiered| tiered.local_from > 0)
    })
    .await;
    let healthy = scrape(&node).await;
    assert!(!firing_alerts(&healthy, &healthy).iter().any(|alert| alert.starts_with("Tiered")), "{healthy}");

    // Replacing the directory with a file makes every request fail.
    let bucket = node.directory.path().join("bucket");
    std::fs::rename(&bucket, bucket.with_file_name("away")).expect("renamed");
    std::fs::write(&bucket, "").expect("written");
    fill_a_segment().await;
    wait_until_async("an upload has failed", async || {
        let page = scrape(&node).await;
        metric_sum(&page, "rocketmq_tiered_store_upload_failing", &[]) == 1.0
            && metric_sum(&page, "rocketmq_tiered_store_dispatch_behind", &[]) > 0.0
    })
    .await;
    client.call_with(RequestCode::PullMessage, &pull_header("G", "Old", 0, 0)).await;
    let alerts = ["TieredUploadsFail", "TieredUploadsBehind", "TieredReadsFail"];
    assert_fires(&healthy, &scrape(&node).await, &alerts);
    node.stop().await;
}

#[test]
#[ignore = "needs promtool; .ci/run installs it"]
fn a_group_of_the_same_name_in_another_namespace_hides_no_alert() {
    let page = "rocketmq_raft_has_leader{namespace=\"a\",cluster=\"C\",node_id=\"broker-0\"} 0\n\
                rocketmq_raft_has_leader{namespace=\"b\",cluster=\"C\",node_id=\"broker-0\"} 1\n";
    assert_fires(page, page, &["RaftWithoutLeader"]);
}

#[tokio::test(start_paused = true)]
async fn no_replica_counts_a_leadership_transfer_or_a_restart_as_unplanned_and_each_counts_a_lost_leader() {
    let mut cluster = TestCluster::start(&METRICS_KEYS[..1]).await;
    let unplanned = async |cluster: &TestCluster| {
        let mut counts = Vec::new();
        for number in 0..3 {
            let page = scrape_at(&cluster.network(), &format!("{}:5557", host(number))).await;
            counts.push(metric_sum(&page, "rocketmq_raft_unplanned_failovers_total", &[]));
        }
        counts
    };
    for number in [0, 1, 2, 0] {
        cluster.transfer_leader_to(number).await;
        cluster.stop_replica(number).await;
        cluster.start_replica(number).await;
        cluster.transfer_leader_to(number).await;
        assert_eq!(unplanned(&cluster).await, [0.0; 3]);
    }
    [1, 2].into_iter().for_each(|other| cluster.memory_network().cut(host(0), host(other)));
    wait_until_async("the others have counted the loss", async || unplanned(&cluster).await[1..] == [1.0; 2])
        .await;
    cluster.stop().await;
}

#[test]
#[ignore = "needs promtool; .ci/run installs it"]
fn each_cause_fires_one_alert_with_three_consoles() {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/serving/alerts.test.yml");
    run_promtool(&tests).unwrap_or_else(|printed| panic!("{printed}"));
}

fn panels() -> Vec<Value> {
    let dashboard: Value =
        serde_json::from_slice(&std::fs::read(monitoring_file("dashboard.json")).expect("readable"))
            .expect("JSON");
    dashboard["panels"].as_array().expect("panels").clone()
}

fn panel(title: &str) -> Value {
    panels().into_iter().find(|panel| panel["title"] == title).expect("the panel")
}

/// Asserts that the panel's last query has these values at these times. The series have one sample per minute.
fn assert_panel_shows(title: &str, series: &[(&str, &str)], expected: &[(&str, Option<u32>)]) {
    let query =
        panel(title)["targets"].as_array().and_then(|targets| targets.last()).expect("a query")["expr"]
            .as_str()
            .expect("a text")
            .replace("$cluster", ".*")
            .replace("$broker", ".*")
            // promtool loads 10,000 samples at most, which the steps of a day exceed.
            .replace("[1d:", "[1h:");
    let series = series
        .iter()
        .map(|(name, values)| json!({"series": format!("{name}{{instance='a'}}"), "values": values}));
    let expected = expected.iter().map(|(time, value)| {
        let samples = Vec::from_iter(value.map(|value| json!({"labels": "{}", "value": value})));
        json!({"expr": format!("round({query})"), "eval_time": time, "exp_samples": samples})
    });
    let (series, expected) = (Vec::from_iter(series), Vec::from_iter(expected));
    let test = json!({"tests": [{"interval": "1m", "input_series": series, "promql_expr_test": expected}]});
    let directory = TempDir::new().expect("a directory");
    let path = directory.path().join("test.yml");
    std::fs::write(&path, test.to_string()).expect("written");
    run_promtool(&path).unwrap_or_else(|printed| panic!("{printed}"));
}

const DEAD_LETTERS: &str = "rocketmq_send_to_dlq_messages_total";
const STARTED: &str = "rocketmq_broker_start_timestamp_seconds";

#[test]
#[ignore = "needs promtool; .ci/run installs it"]
fn the_dashboard_counts_the_first_dead_letter_of_each_process_and_none_twice() {
    // The scrape of minute 15 fails, and the broker restarts in minute 26.
    let series =
        [(DEAD_LETTERS, "_x10 1x4 stale 1x4 3x4 stale _x3 1x9"), (STARTED, "0x14 stale 0x9 stale 1600x12")];
    let expected = [("9m", 0), ("11m", 1), ("20m", 1), ("25m", 3), ("35m", 4)];
    assert_panel_shows("Dead-lettered in 24 h", &series, &expected.map(|(time, count)| (time, Some(count))));
    let series = [(DEAD_LETTERS, "_x20 600x20"), (STARTED, "0x40")];
    assert_panel_shows(
        "Retried and dead-lettered",
        &series,
        &[("19m", None), ("21m", Some(2)), ("30m", Some(0))],
    );
}

#[test]
#[ignore = "needs promtool; .ci/run installs it"]
fn the_dashboard_counts_across_a_failed_scrape_and_shows_no_rate_in_an_outage() {
    // The scrape of minute 15 fails, and the broker is down from minute 21 on.
    let started = (STARTED, "0x14 stale 0x4 stale");
    assert_panel_shows(
        "Dead-lettered in 24 h",
        &[(DEAD_LETTERS, "_x10 1x4 stale 6x4 stale"), started],
        &[("20m", Some(6))],
    );
    let sent = ("rocketmq_messages_in_total", "0+600x14 stale 9600+600x4 stale");
    assert_panel_shows("Messages in / s", &[sent, started], &[("14m30s", Some(10)), ("25m", None)]);
}

#[test]
fn each_stat_of_the_dashboard_shows_the_present_in_a_colour_that_fits() {
    for stat in panels().iter().filter(|panel| panel["type"] == "stat") {
        let title = &stat["title"];
        assert!(
            stat["targets"].as_array().expect("queries").iter().all(|query| query["instant"] == true),
            "{title}"
        );
        // Without thresholds, Grafana shows every value below 80 in green.
        let has_thresholds = stat["fieldConfig"]["defaults"]["thresholds"].is_object();
        assert!(has_thresholds || stat["options"]["colorMode"] == "none", "{title}");
    }
    for (title, harmless, bad) in [
        ("Max consumer lag time", 100.0, 3_600_000.0),
        ("Fullest disk", 0.2, 0.99),
        ("Disk full in", 1e9, 60.0),
        ("Availability in 30 days", 1.0, 0.5),
    ] {
        let stat = panel(title);
        let steps = stat["fieldConfig"]["defaults"]["thresholds"]["steps"].as_array().expect("steps");
        let colour = |value: f64| {
            let step = steps.iter().rfind(|step| step["value"].as_f64().is_none_or(|from| from <= value));
            step.and_then(|step| step["color"].as_str())
        };
        assert_eq!([harmless, bad].map(colour), [Some("green"), Some("red")], "{title}");
    }
}
