//! `docs/guarantees.md`

use std::time::Duration;

use protocol::body::SubscriptionGroupConfig;
use protocol::{RemotingCommand, RequestCode};
use sim::world::is_self_exit;
use trireme_client::Decision;

use crate::fixture::*;

everywhere!(
    acknowledged_messages_survive_every_outage in raft_pull,
    pending_messages_survive_every_outage in raft_grpc,
    a_failed_sync_ends_the_process_and_loses_no_acknowledged_message in pair_grpc,
    a_confirmed_topic_and_group_survive_a_power_cut in master_pull,
    a_confirmed_reset_survives_a_power_cut in pair_pop,
    a_hanging_slave_or_follower_lets_no_send_back_commit_or_recall_time_out in pair_pull,
    a_group_continues_at_the_offset_of_its_first_request in raft_grpc,
    a_stopped_group_reads_added_queues_from_their_first_messages in pair_pull,
    a_running_consumer_gets_all_that_follows_a_loss in master_pull,
    an_ordered_queue_has_one_consumer_across_a_failure in raft_pop,
    an_ordered_queue_has_one_consumer_across_a_planned_restart in master_grpc,
    an_ordered_queue_passes_to_another_member_when_its_consumer_dies in raft_pull,
    a_committed_message_arrives_once_and_a_rolled_back_one_never in master_pop,
    the_senders_commit_overrules_a_checkers_rollback_for_a_minute in pair_grpc,
    a_new_topic_inherits_nothing_from_a_deleted_one in master_pull,
    a_new_group_inherits_no_retry_from_a_deleted_one in pair_pop,
    a_retry_after_a_broken_connection_is_stored_once in raft_grpc,
    a_window_recognises_a_retry_across_every_outage in pair_pull,
    a_retry_is_stored_if_its_first_copy_was_recalled_or_has_expired in raft_pop,
);

/// A member that takes the transactions too.
const BOTH_TOPICS_CONSUMER: ConsumerSpec =
    ConsumerSpec { topics: &[ORDERS, TestCluster::PAYMENTS], ..ConsumerSpec::ALL };
const PAYMENTS_CONSUMER: ConsumerSpec =
    ConsumerSpec { topics: &[TestCluster::PAYMENTS], ..ConsumerSpec::ALL };

/// Fails at the first delivery of a message with the tag `failed`.
pub fn fail_once(body: &str, earlier: usize) -> ListenerAction {
    if body.starts_with("failed") && earlier == 0 {
        ListenerAction::RetryInTenMinutes
    } else {
        ListenerAction::Done
    }
}

async fn acknowledged_messages_survive_every_outage(cell: MatrixCell) {
    let mut cluster = cell.start().await;
    for outage in Outage::ALL {
        cluster.send(&format!("{outage:?}")).await;
        cluster.inject_outage(outage).await;
    }
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, &Outage::ALL.map(|outage| format!("{outage:?}")).join(" ")).await;
}

async fn pending_messages_survive_every_outage(cell: MatrixCell) {
    let mut cluster = cell.start().await;
    let shop = cluster.start_transaction_producer(Decision::Unknown).await;
    cluster.start_consumer(ConsumerSpec { listener: fail_once, ..BOTH_TOPICS_CONSUMER }).await;
    cluster.send("failed").await;
    cluster.expect(BILLING, "failed").await;
    sleep_secs(OFFSETS_SAVED_SECS).await;
    cluster.send_due_in("timer", 600).await;
    cluster.send_with_level("level", 14).await;
    let half = cluster.begin_transaction(&shop, "half").await;
    for outage in [Outage::PowerCutOfAll, Outage::KillLeader, Outage::RollingRestart] {
        cluster.inject_outage(outage).await;
    }
    cluster.expect(BILLING, "").await;
    cluster.end_transaction(&half, Decision::Commit).await;
    cluster.expect(BILLING, "half").await;
    cluster.skip_time(Duration::from_mins(10));
    cluster.expect(BILLING, "failed timer level").await;
    sleep_secs(OFFSETS_SAVED_SECS).await;
    cluster.inject_outage(Outage::RollingRestart).await;
    cluster.expect_nothing_for(BILLING, 10).await;
}

async fn a_failed_sync_ends_the_process_and_loses_no_acknowledged_message(cell: MatrixCell) {
    let mut cluster = cell.start().await;
    cluster.send("before").await;
    let leader = cluster.leader(BROKER_A).expect("a leader");
    leader.disk().fail_sync(1);
    cluster.send_filler(BROKER_A, 1).await;
    wait_until("the process ends", async || leader.exit_reason().is_some_and(|reason| is_self_exit(&reason)))
        .await;
    cluster.start_broker_name(BROKER_A).await;
    cluster.send("after").await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "before after").await;
}

async fn a_confirmed_topic_and_group_survive_a_power_cut(cell: MatrixCell) {
    let mut cluster = cell.start_with(&[("autoCreateSubscriptionGroup", "false")]).await;
    cluster.call_leaders(workloads::view::topic_request("New", 1)).await;
    cluster.create_group(SubscriptionGroupConfig::new(BILLING)).await;
    cluster.inject_outage(Outage::PowerCutOfAll).await;
    cluster.start_consumer(ConsumerSpec { topics: &["New"], ..ConsumerSpec::ALL }).await;
    cluster
        .call_leaders(RemotingCommand::request(RequestCode::GetTopicConfig).with_ext("topic", "New"))
        .await;
    cluster.send_to("New", "first").await;
    cluster.expect(BILLING, "first").await;
}

async fn a_hanging_slave_or_follower_lets_no_send_back_commit_or_recall_time_out(cell: MatrixCell) {
    let mut cluster = cell.start().await;
    let producer = cluster.start_transaction_producer(Decision::Unknown).await;
    let half = cluster.begin_transaction(&producer, "paid").await;
    let recalled = cluster.send_due_in("recalled", 30).await;
    cluster.start_consumer(PAYMENTS_CONSUMER).await.stop().await;
    cluster.send("failed").await;
    let position = cluster.query_by_key(ORDERS, "failed").await[0];
    let send_back = RemotingCommand::request(RequestCode::ConsumerSendMsgBack)
        .with_ext("offset", &position.to_string())
        .with_ext("group", BILLING)
        .with_ext("delayLevel", "-1");
    let leader = cluster.leader(BROKER_A).expect("a leader").number();
    let other = cluster.machines(BROKER_A).iter().find(|machine| machine.number() != leader);
    other.inspect(|machine| machine.pause(true));
    let started = tokio::time::Instant::now();
    let (_, (), recall) = tokio::join!(biased; cluster.call_leaders(send_back), cluster.end_transaction(&half, Decision::Commit), cluster.producer().recall(&recalled));
    assert!(
        recall.is_ok() && started.elapsed() < Duration::from_millis(2_500),
        "{recall:?}, {:?}",
        started.elapsed()
    );
    other.inspect(|machine| machine.pause(false));
    cluster.inject_outage(Outage::PowerCutOfAll).await;
    let store = &cluster.leader(BROKER_A).and_then(|leader| leader.broker()).expect("a leader").store;
    assert_eq!(store.max_offset("%DLQ%billing", 0), 1);
    cluster.start_consumer(PAYMENTS_CONSUMER).await;
    cluster.expect(BILLING, "paid").await;
}

async fn a_confirmed_reset_survives_a_power_cut(cell: MatrixCell) {
    let mut cluster = cell.start().await;
    let consumer = cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.send("one two").await;
    cluster.expect(BILLING, "one two").await;
    consumer.stop().await;
    sleep_secs(OFFSETS_SAVED_SECS).await;
    cluster.reset_offsets(BILLING, ORDERS, 0).await;
    cluster.inject_outage(Outage::PowerCutOfAll).await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "one two").await;
}

async fn a_group_continues_at_the_offset_of_its_first_request(cell: MatrixCell) {
    let mut cluster = cell.start().await;
    cluster.age_orders().await;
    cluster.start_consumer(ConsumerSpec::ALL).await.kill();
    sleep_secs(OFFSETS_SAVED_SECS).await;
    cluster.inject_outage(Outage::PowerCutOfAll).await;
    cluster.send("one two three four").await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "one two three four").await;
}

async fn a_stopped_group_reads_added_queues_from_their_first_messages(cell: MatrixCell) {
    // The first messages of the new queues are deleted, so that a group without offsets would begin at their ends.
    let mut cluster = cell.start_with(&[("fileReservedTime", "72")]).await;
    cluster.start_consumer(ConsumerSpec::ALL).await.stop().await;
    cluster.add_broker_name(BROKER_B).await;
    cluster.create_topic(ORDERS, 3).await;
    sleep_secs(ROUTE_REFRESH_SECS).await;
    cluster.send(&numbered("expired", 12)).await;
    cluster.expect_deleted(cluster.expire().await).await;
    cluster.send(&numbered("new", 12)).await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, &numbered("new", 12)).await;
}

async fn a_running_consumer_gets_all_that_follows_a_loss(cell: MatrixCell) {
    let keys = [("flushDiskType", "ASYNC_FLUSH"), ("flushIntervalCommitLog", "60000")];
    let reason = "With `ASYNC_FLUSH`, a slave stops following a master that has lost messages in a power cut";
    if cell.is_exempt(cell.mode == Mode::Pair, "known-limits.md", reason) {
        return;
    }
    let mut cluster = cell.start_with(&keys).await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    sleep_secs(OFFSETS_SAVED_SECS).await;
    cluster.send(&numbered("lost", 8)).await;
    // The consumer gets these before the next flush.
    tokio::time::sleep(Duration::from_millis(20)).await;
    cluster.inject_outage(Outage::PowerCutOfAll).await;
    assert_eq!(cluster.query_by_key(ORDERS, "lost-7").await, [0; 0], "the power cut has lost messages");
    cluster.send("one two three four").await;
    cluster.expect_with_duplicates(BILLING, &format!("{} one two three four", numbered("lost", 8))).await;
}

/// Sends messages with one key to the topic `Orders`.
pub async fn send_ordered(cluster: &TestCluster, key: &str, bodies: &str) {
    for body in bodies.split_whitespace() {
        cluster.producer().send(TestMessage { message_group: Some(key), ..TestMessage::new(body) }).await;
    }
}

async fn an_ordered_queue_has_one_consumer_across_a_failure(cell: MatrixCell) {
    keep_one_consumer(cell, Outage::KillLeader).await;
}

async fn an_ordered_queue_has_one_consumer_across_a_planned_restart(cell: MatrixCell) {
    keep_one_consumer(cell, Outage::RollingRestart).await;
}

async fn keep_one_consumer(cell: MatrixCell, outage: Outage) {
    const WORK_SECS: u64 = 55;
    let listener = |body: &str, earlier| {
        if (body, earlier) == ("slow", 0) {
            ListenerAction::DoneAfter(WORK_SECS)
        } else {
            ListenerAction::Done
        }
    };
    let member = ConsumerSpec { is_ordered: true, listener, ..ConsumerSpec::ALL };
    let mut cluster = cell.start().await;
    cluster.create_topic(ORDERS, 1).await;
    cluster.start_consumer(member).await;
    send_ordered(&cluster, "key", "slow next").await;
    let started = cluster.expect(BILLING, "slow").await[0].at;
    // A classic broker saves deliveries every five seconds.
    sleep_secs(4).await;
    cluster.inject_outage(outage).await;
    cluster.start_consumer(member).await;
    assert!(started.elapsed().as_secs() < WORK_SECS - 5, "the first member still works");
    // The queue's next pull consumer may begin with the slow message again, but not while the first one works on it.
    let next = cluster.expect_with_duplicates(BILLING, "next").await[0].at;
    assert!(next - started >= Duration::from_secs(WORK_SECS), "{:?}", next - started);
}

async fn an_ordered_queue_passes_to_another_member_when_its_consumer_dies(cell: MatrixCell) {
    let cluster = cell.start().await;
    let member = ConsumerSpec { is_ordered: true, ..ConsumerSpec::ALL };
    let dies = cluster
        .start_consumer(ConsumerSpec { listener: |_, _| ListenerAction::DoneAfter(3_600), ..member })
        .await;
    send_ordered(&cluster, "key", "first second").await;
    let started = cluster.expect(BILLING, "first").await[0].at;
    dies.kill();
    cluster.start_consumer(member).await;
    let again = cluster.expect_in_order(BILLING, "first second").await[0].at;
    assert!((50..=90).contains(&(again - started).as_secs()), "{:?}", again - started);
}

async fn a_committed_message_arrives_once_and_a_rolled_back_one_never(cell: MatrixCell) {
    let mut cluster = cell.start().await;
    let shop = cluster.start_transaction_producer(Decision::Unknown).await;
    cluster.start_consumer(PAYMENTS_CONSUMER).await;
    let (kept, dropped) =
        (cluster.begin_transaction(&shop, "kept").await, cluster.begin_transaction(&shop, "dropped").await);
    cluster.expect(BILLING, "").await;
    for _ in 0..2 {
        cluster.end_transaction(&kept, Decision::Commit).await;
        cluster.end_transaction(&dropped, Decision::Rollback).await;
    }
    cluster.end_transaction(&dropped, Decision::Commit).await;
    cluster.expect(BILLING, "kept").await;
    sleep_secs(OFFSETS_SAVED_SECS).await;
    cluster.inject_outage(Outage::KillLeader).await;
    for half in [&kept, &dropped] {
        cluster.end_transaction(half, Decision::Commit).await;
    }
    cluster.send_to(TestCluster::PAYMENTS, "last").await;
    cluster.expect(BILLING, "last").await;
}

async fn the_senders_commit_overrules_a_checkers_rollback_for_a_minute(cell: MatrixCell) {
    let mut cluster = cell.start().await;
    let shop = cluster.start_transaction_producer(Decision::Rollback).await;
    cluster.start_consumer(PAYMENTS_CONSUMER).await;
    let (slow, late) =
        (cluster.begin_transaction(&shop, "slow").await, cluster.begin_transaction(&shop, "late").await);
    wait_until("the checker has rolled both back", async || shop.checks().len() == 2).await;
    sleep_secs(1).await;
    cluster.inject_outage(Outage::KillLeader).await;
    cluster.end_transaction(&slow, Decision::Commit).await;
    cluster.expect(BILLING, "slow").await;
    tokio::time::sleep_until(shop.checks()[1] + Duration::from_secs(62)).await;
    cluster.end_transaction(&late, Decision::Commit).await;
    cluster.expect(BILLING, "").await;
    assert_eq!(shop.checks().len(), 2, "a rollback ends the checks");
    let reported_count = cluster.diagnostics().await.late_commits;
    assert_eq!(
        Vec::from_iter(reported_count.iter().map(|commit| commit.topic.as_str())),
        [TestCluster::PAYMENTS]
    );
}

async fn a_new_topic_inherits_nothing_from_a_deleted_one(cell: MatrixCell) {
    let mut cluster = cell.start().await;
    let shop = cluster.start_transaction_producer(Decision::Unknown).await;
    let (mut half_messages, mut positions) = (Vec::new(), Vec::new());
    for age in ["old", "new"] {
        cluster.send(&format!("{age}-plain")).await;
        positions.extend(cluster.query_by_key(ORDERS, &format!("{age}-plain")).await);
        cluster.send_due_in(&format!("{age}-timer"), 600).await;
        cluster.send_with_level(&format!("{age}-level"), 14).await;
        half_messages.push(cluster.begin_transaction(&shop, &format!("{age}-half")).await);
        for topic in BOTH_TOPICS_CONSUMER.topics.iter().filter(|_| age == "old") {
            cluster.delete_topic(topic).await;
            cluster.create_topic(topic, 2).await;
        }
    }
    cluster.call_leaders(RemotingCommand::request(RequestCode::CleanUnusedTopic)).await;
    cluster.inject_outage(Outage::KillAll).await;
    for half in &half_messages {
        cluster.end_transaction(half, Decision::Commit).await;
    }
    cluster.skip_time(Duration::from_mins(10));
    cluster.start_consumer(BOTH_TOPICS_CONSUMER).await;
    cluster.expect(BILLING, "new-plain new-timer new-level new-half").await;
    assert_eq!(cluster.query_by_key(ORDERS, "old-plain").await, [0; 0]);
    assert_eq!(cluster.query_by_key(ORDERS, "new-plain").await, [positions[1]]);
    assert!(
        !cluster.finds_by_id(ORDERS, positions[0]).await && cluster.finds_by_id(ORDERS, positions[1]).await
    );
}

async fn a_new_group_inherits_no_retry_from_a_deleted_one(cell: MatrixCell) {
    let cluster = cell.start().await;
    let consumer = cluster.start_consumer(ConsumerSpec { listener: fail_once, ..ConsumerSpec::ALL }).await;
    cluster.send("failed").await;
    cluster.expect(BILLING, "failed").await;
    consumer.stop().await;
    cluster.delete_group(BILLING).await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    // The new group starts at the first message, since none of the topic's has expired.
    cluster.expect(BILLING, "failed").await;
    cluster.skip_time(Duration::from_mins(10));
    cluster.expect_nothing_for(BILLING, 20).await;
}

async fn a_retry_after_a_broken_connection_is_stored_once(cell: MatrixCell) {
    let cluster = cell.start().await;
    cluster.send("first").await;
    let slow_down =
        |delay| cluster.machines(BROKER_A).iter().for_each(|machine| machine.runtime().delay_steps(delay));
    slow_down(Duration::from_millis(100));
    let breaking = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        cluster.break_producers_connections();
    };
    tokio::join!(biased; cluster.send("retried"), breaking);
    slow_down(Duration::ZERO);
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "first retried").await;
}

async fn a_window_recognises_a_retry_across_every_outage(cell: MatrixCell) {
    let mut cluster = cell.start().await;
    cluster.create_topic_with(ORDERS, 2, "+dedup.window=600").await;
    let order = TestMessage { id: Some("order-1"), ..TestMessage::new("once") };
    cluster.producer().send(order).await;
    for outage in Outage::ALL {
        cluster.inject_outage(outage).await;
        cluster.producer().send(order).await;
    }
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "once").await;
}

async fn a_retry_is_stored_if_its_first_copy_was_recalled_or_has_expired(cell: MatrixCell) {
    let cluster = cell.start_with(&[("fileReservedTime", "0")]).await;
    cluster.create_topic_with(ORDERS, 2, "+dedup.window=86400").await;
    let plain = TestMessage { id: Some("plain"), ..TestMessage::new("plain") };
    cluster.producer().send(plain).await;
    let position = cluster.finish_segment().await;
    cluster.skip_time(Duration::from_hours(4));
    cluster.expect_deleted(position).await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.producer().send(plain).await;
    let timer = TestMessage {
        id: Some("timer"),
        due_ms: Some(cluster.now_ms() + 5_000),
        ..TestMessage::new("timer")
    };
    cluster.producer().recall(&cluster.producer().send(timer).await).await.expect("it is not due yet");
    cluster.producer().send(timer).await;
    cluster.expect(BILLING, "plain timer").await;
}
