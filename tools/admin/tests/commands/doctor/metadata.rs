//! The doctor's findings about the configuration of topics and groups.

use std::process::ExitCode;

use trireme_client::{ConsumeOutcome, PushConsumer};

use super::cluster::{TestCluster, billing_config, text};

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_is_healthy_and_what_does_not_exist_is_an_error() {
    let cluster = TestCluster::with_masters(2, &[]).await;
    assert_eq!(cluster.run("doctor").await, "The cluster is healthy.\n");
    assert_eq!(
        cluster.run("doctor --json").await,
        "{\"status\":\"ok\",\"message\":\"The cluster is healthy.\"}\n"
    );
    for (options, rule) in [("-t nothing", "unknown-topic"), ("-g nothing", "unknown-group")] {
        let report = cluster.doctor(options).await;
        assert_eq!((report.code, text(&report.findings[0], "rule")), (ExitCode::from(2), rule));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn write_queues_that_cannot_be_read_are_an_error_once_they_have_messages() {
    let cluster = TestCluster::with_masters(1, &[]).await;
    cluster.run("updateTopic -c DefaultCluster -t orders -r 2 -w 4").await;
    cluster.expect_finding("warning", "unreadable-queues").await;
    cluster.send(3, "t", &["lost"]).await;
    cluster.run_advice(&cluster.expect_finding("error", "unreadable-queues").await).await;
    cluster.expect_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_was_shrunk_before_it_was_drained_is_an_error() {
    let cluster = TestCluster::with_orders(4).await;
    cluster.run("updateSubGroup -c DefaultCluster -g billing").await;
    let client = cluster.client("c");
    let consumer = PushConsumer::start_concurrent(&client, billing_config("orders", "*"), async |_| {
        ConsumeOutcome::Success
    });
    let consumer = consumer.await.unwrap();
    cluster.send(3, "t", &["consumed"]).await;
    super::cluster::retry_until_ok(async || {
        let progress = cluster.run("consumerProgress -g billing --json").await;
        if progress.contains("\"consumerOffset\":1") { Ok(()) } else { Err(progress) }
    })
    .await;
    consumer.stop().await;
    cluster.send(3, "t", &["left"]).await;
    cluster.run("updateTopic -c DefaultCluster -t orders -r 2 -w 2 --force").await;
    let finding = cluster.expect_finding("error", "unreadable-queues").await;
    assert_eq!(finding["evidence"][0], "unconsumed: 1 in queue 3 for billing");
    assert!(cluster.run_advice(&finding).await.contains("readQueueNums=4, writeQueueNums=2"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_on_only_some_brokers_is_created_on_the_others_with_its_type() {
    let cluster = TestCluster::with_masters(2, &[]).await;
    cluster
        .run(&format!("updateTopic -b {} -t orders -r 3 -w 3 -a +message.type=FIFO", cluster.address(0)))
        .await;
    let finding = cluster.expect_finding("warning", "topic-on-some-brokers").await;
    assert_eq!(finding["summary"], "is on broker-a, but not on broker-b");
    cluster.run_advice(&finding).await;
    cluster.expect_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_broker_needs_the_topics_of_rocketmqs_transactions_in_rocksdb() {
    let cluster = TestCluster::with_masters(2, &[]).await;
    for name in ["RMQ_SYS_ROCKSDB_TRANS_HALF_TOPIC", "RMQ_SYS_ROCKSDB_TRANS_OP_HALF_TOPIC"] {
        cluster.run(&format!("updateTopic -b {} -t {name}", cluster.address(0))).await;
    }
    cluster.expect_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_is_missing_on_one_broker_is_created_there_with_its_settings() {
    let cluster = TestCluster::with_masters(2, &[("autoCreateSubscriptionGroup", "false")]).await;
    cluster.run("updateTopic -c DefaultCluster -t orders").await;
    cluster.run(&format!("updateSubGroup -b {} -g billing -o true -r 5", cluster.address(0))).await;
    let client = cluster.client("c");
    let consumer = PushConsumer::start_concurrent(&client, billing_config("orders", "*"), async |_| {
        ConsumeOutcome::Success
    });
    let _consumer = consumer.await.unwrap();
    let finding = cluster.expect_finding("error", "group-missing").await;
    assert_eq!(finding["broker"], "broker-b");
    cluster.run_advice(&finding).await;
    cluster.expect_healthy().await;
    cluster.run(&format!("updateSubGroup -b {} -g billing -r 16", cluster.address(0))).await;
    cluster.run_advice(&cluster.expect_finding("warning", "group-differs").await).await;
    cluster.expect_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_permissions_are_restored_by_their_commands() {
    let cluster = TestCluster::with_orders(1).await;
    for (fault, severity, rule) in [
        ("updateTopicPerm -c DefaultCluster -t orders -p 2", "error", "topic-permission"),
        ("updateTopicPerm -c DefaultCluster -t orders -p 4", "error", "topic-permission"),
        ("updateBrokerConfig -c DefaultCluster -k brokerPermission -v 4", "error", "broker-permission"),
        ("wipeWritePerm -b broker-a", "warning", "broker-permission"),
        (
            "updateBrokerConfig -c DefaultCluster -k timerStopDequeue -v true",
            "warning",
            "delayed-messages-late",
        ),
    ] {
        cluster.run(fault).await;
        cluster.run_advice(&cluster.expect_finding(severity, rule).await).await;
        cluster.expect_healthy().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_queue_with_most_messages_is_hot() {
    let cluster = TestCluster::with_orders(4).await;
    for (queue, count) in [(0, 5), (1, 5), (2, 90)] {
        cluster.send(queue, "t", &vec!["good"; count]).await;
    }
    let finding = cluster.expect_finding("warning", "hot-queue").await;
    assert_eq!(finding["subject"], "orders/broker-a/2");
    assert!(text(&finding, "summary").contains("90 % of the topic's last 100 messages"), "{finding}");
}
