//! `docs/develop/message-kinds.md`

use std::time::Duration;

use protocol::{RemotingCommand, RequestCode, topic};
use tokio::time::Instant;
use trireme_client::Decision;

use super::guarantees::send_ordered;
use crate::fixture::*;

everywhere!(
    a_failing_ordered_message_blocks_its_queue_while_it_is_retried in master_grpc,
    ordered_keys_stay_in_their_queues_while_a_broker_name_is_down in raft_pull,
    a_failing_message_is_retried_and_then_a_dead_letter in master_pop,
    delayed_messages_arrive_in_time_unless_they_are_recalled in pair_grpc,
    one_setting_raises_the_longest_delay in master_pull,
    an_undecided_sender_is_checked_after_six_seconds_and_then_every_thirty in pair_pop,
    undecided_transactions_do_not_delay_the_checks_of_others in raft_grpc,
    another_producer_decides_when_the_sender_is_gone in pair_pull,
    another_producer_decides_when_the_sender_does_not in raft_pop,
    an_undecided_transaction_is_parked_and_can_still_be_committed in master_grpc,
    a_filter_selects_by_tags_or_by_a_condition in raft_pull,
    a_requester_gets_the_consumers_reply in raft_pull,
);

const PAYMENTS_CONSUMER: ConsumerSpec =
    ConsumerSpec { topics: &[TestCluster::PAYMENTS], ..ConsumerSpec::ALL };

async fn a_failing_ordered_message_blocks_its_queue_while_it_is_retried(cell: MatrixCell) {
    let cluster = cell.start().await;
    let listener = |body: &str, earlier| {
        if body == "shipped" && earlier < 2 { ListenerAction::RetrySoon } else { ListenerAction::Done }
    };
    for _ in 0..2 {
        cluster.start_consumer(ConsumerSpec { is_ordered: true, listener, ..ConsumerSpec::ALL }).await;
    }
    send_ordered(&cluster, "order-1", "packed shipped delivered").await;
    cluster.expect_in_order(BILLING, "packed shipped shipped shipped delivered").await;
}

/// Sends one message for each of eight keys. Returns the keys whose sends succeed.
async fn send_to_each_key(cluster: &TestCluster, step: &str) -> Vec<String> {
    let mut sent = Vec::new();
    for key in (0..8).map(|number| format!("key{number}")) {
        let body = format!("{key}-{step}");
        let message =
            TestMessage { topic: "Shipments", message_group: Some(&key), ..TestMessage::new(&body) };
        sent.extend(cluster.producer().try_send(message).await.ok().map(|_| key));
    }
    sent
}

async fn ordered_keys_stay_in_their_queues_while_a_broker_name_is_down(cell: MatrixCell) {
    let mut cluster = cell.start().await;
    cluster.add_broker_name(BROKER_B).await;
    cluster.create_topic_with("Shipments", 2, "+message.type=FIFO").await;
    let consumer = ConsumerSpec { topics: &["Shipments"], is_ordered: true, ..ConsumerSpec::ALL };
    cluster.start_consumer(consumer).await.stop().await;
    let bodies =
        |keys: &[String], step| Vec::from_iter(keys.iter().map(|key| format!("{key}-{step}"))).join(" ");
    let all = send_to_each_key(&cluster, "packed").await;
    assert_eq!(all.len(), 8);
    cluster.stop_broker_name(BROKER_B).await;
    sleep_secs(ROUTE_REFRESH_SECS).await;
    let first_broker_keys = send_to_each_key(&cluster, "shipped").await;
    assert!((1..8).contains(&first_broker_keys.len()), "{first_broker_keys:?}");
    cluster.start_consumer(consumer).await;
    cluster
        .expect(
            BILLING,
            &format!("{} {}", bodies(&first_broker_keys, "packed"), bodies(&first_broker_keys, "shipped")),
        )
        .await;
    cluster.call_name_server(RequestCode::ForgetBroker, BROKER_B).await;
    sleep_secs(ROUTE_REFRESH_SECS).await;
    assert_eq!(send_to_each_key(&cluster, "delivered").await, all);
}

async fn a_failing_message_is_retried_and_then_a_dead_letter(cell: MatrixCell) {
    let cluster = cell.start().await;
    let listener =
        |body: &str, _| if body == "poison" { ListenerAction::RetrySoon } else { ListenerAction::Done };
    cluster.start_consumer(ConsumerSpec { retries: Some(2), listener, ..ConsumerSpec::ALL }).await;
    cluster.send("poison good").await;
    cluster.expect(BILLING, "poison good poison poison").await;
    cluster.expect_nothing_for(BILLING, 30).await;
    cluster
        .start_consumer(ConsumerSpec { group: "undertakers", topics: &["%DLQ%billing"], ..ConsumerSpec::ALL })
        .await;
    cluster.expect("undertakers", "poison").await;
}

async fn delayed_messages_arrive_in_time_unless_they_are_recalled(cell: MatrixCell) {
    let cluster = cell.start().await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    let sent_at = Instant::now();
    let (timer, recalled) = (cluster.send_due_in("timer", 5).await, cluster.send_due_in("recalled", 5).await);
    cluster.send_with_level("level", 3).await;
    cluster.producer().recall(&recalled).await.expect("it is not due yet");
    let got = cluster.expect_in_order(BILLING, "timer level").await;
    assert_eq!(Vec::from_iter(got.iter().map(|one| (one.at - sent_at).as_secs())), [5, 10]);
    cluster.producer().recall(&timer).await.expect_err("it is too late");

    let longest = Duration::from_hours(72);
    cluster.send_due_in("longest", longest.as_secs() as i64 - 1).await;
    let too_late = TestMessage {
        due_ms: Some(cluster.now_ms() + longest.as_millis() as i64 + 60_000),
        ..TestMessage::new("x")
    };
    cluster.producer().try_send(too_late).await.expect_err("it is too far ahead");
    cluster.skip_time(longest - Duration::from_secs(10));
    cluster.expect(BILLING, "").await;
    cluster.expect(BILLING, "longest").await;
}

async fn one_setting_raises_the_longest_delay(cell: MatrixCell) {
    const DAY: i64 = 24 * 60 * 60;
    let cluster = cell.start().await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.set_config("timerMaxDelaySec", &(8 * DAY).to_string()).await;
    cluster.send_due_in("week", 7 * DAY).await;
    let too_late = TestMessage { due_ms: Some(cluster.now_ms() + 9 * DAY * 1_000), ..TestMessage::new("x") };
    let refusal = cluster.producer().try_send(too_late).await.expect_err("it is too far ahead");
    assert!(refusal.contains("timerMaxDelaySec"), "{refusal}");
    cluster.skip_time(Duration::from_hours(7 * 24));
    cluster.expect(BILLING, "week").await;
}

async fn an_undecided_sender_is_checked_after_six_seconds_and_then_every_thirty(cell: MatrixCell) {
    let cluster = cell.start().await;
    let shop = cluster.start_transaction_producer(Decision::Unknown).await;
    cluster.start_consumer(PAYMENTS_CONSUMER).await;
    let delayed = TestMessage {
        topic: TestCluster::PAYMENTS,
        is_half: true,
        due_ms: Some(cluster.now_ms() + 5_000),
        ..TestMessage::new("x")
    };
    shop.try_send(delayed).await.expect_err("a half message has no delivery time");
    let started = Instant::now();
    let half = cluster.begin_transaction(&shop, "open").await;
    cluster.expect_nothing_for(BILLING, 70).await;
    assert_eq!(Vec::from_iter(shop.checks().iter().map(|at| (*at - started).as_secs())), [6, 36, 66]);
    cluster.end_transaction(&half, Decision::Commit).await;
    cluster.expect(BILLING, "open").await;
}

async fn undecided_transactions_do_not_delay_the_checks_of_others(cell: MatrixCell) {
    const OPEN: usize = 600;
    let cluster = cell.start().await;
    let shop = cluster.start_transaction_producer(Decision::Unknown).await;
    for body in numbered("open", OPEN).split(' ') {
        cluster.begin_transaction(&shop, body).await;
    }
    sleep_secs(12).await;
    assert_eq!(shop.checks().len(), OPEN);
    sleep_secs(30).await;
    assert_eq!(shop.checks().len(), 2 * OPEN);
}

async fn another_producer_decides_when_the_sender_is_gone(cell: MatrixCell) {
    let cluster = cell.start().await;
    let (sender, _other) = (
        cluster.start_transaction_producer(Decision::Unknown).await,
        cluster.start_transaction_producer(Decision::Commit).await,
    );
    cluster.start_consumer(PAYMENTS_CONSUMER).await;
    cluster.begin_transaction(&sender, "orphan").await;
    sender.kill();
    cluster.expect(BILLING, "orphan").await;
}

async fn another_producer_decides_when_the_sender_does_not(cell: MatrixCell) {
    let cluster = cell.start_with(&[("transactionCheckInterval", "5000")]).await;
    let (sender, _other) = (
        cluster.start_transaction_producer(Decision::Unknown).await,
        cluster.start_transaction_producer(Decision::Commit).await,
    );
    cluster.start_consumer(PAYMENTS_CONSUMER).await;
    cluster.begin_transaction(&sender, "stuck").await;
    cluster.expect(BILLING, "stuck").await;
    assert!(!sender.checks().is_empty(), "the sender gets the first transaction check");
}

async fn an_undecided_transaction_is_parked_and_can_still_be_committed(cell: MatrixCell) {
    let cluster = cell.start_with(&[("transactionCheckInterval", "2000")]).await;
    let shop = cluster.start_transaction_producer(Decision::Unknown).await;
    cluster.start_consumer(PAYMENTS_CONSUMER).await;
    let half = cluster.begin_transaction(&shop, "undecided").await;
    let leader = || cluster.leader(BROKER_A).and_then(|machine| machine.broker()).expect("a leader");
    wait_until("it is parked", async || leader().store.max_offset(topic::TRANSACTION_CHECK_MAX_TIME, 0) == 1)
        .await;
    sleep_secs(5).await;
    assert_eq!(shop.checks().len(), 15);

    let parked = leader().store.message_in_queue(topic::TRANSACTION_CHECK_MAX_TIME, 0, 0);
    let parked =
        trireme_client::MessageExt::decode(&parked.expect("readable").expect("a copy")).expect("a record");
    let id = protocol::message_id::OffsetMessageId {
        store_host: parked.store_host,
        physical_offset: parked.physical_offset,
    };
    cluster
        .call_leaders(
            RemotingCommand::request(RequestCode::ResumeCheckHalfMessage).with_ext("msgId", &id.text()),
        )
        .await;
    wait_until("the checks continue", async || shop.checks().len() > 15).await;
    cluster.end_transaction(&half, Decision::Commit).await;
    cluster.expect(BILLING, "undecided").await;
}

async fn a_filter_selects_by_tags_or_by_a_condition(cell: MatrixCell) {
    let cluster = cell.start().await;
    let by_tags = cluster.start_consumer(ConsumerSpec::with_filter("card || cash")).await;
    cluster
        .start_consumer(ConsumerSpec {
            group: "audit",
            ..ConsumerSpec::with_filter("TAGS = 'card' OR bytes > 4")
        })
        .await;
    cluster.send("card cash voucher").await;
    cluster.expect(BILLING, "card cash").await;
    cluster.expect("audit", "card voucher").await;
    // The other messages count as consumed.
    sleep_secs(20).await;
    by_tags.stop().await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "").await;
}

async fn a_requester_gets_the_consumers_reply(cell: MatrixCell) {
    let reason = "A producer waits for a consumer's reply, over remoting only";
    if cell.is_exempt(cell.protocol == Protocol::Grpc, "develop/message-kinds.md", reason) {
        return;
    }
    let cluster = cell.start().await;
    cluster.start_consumer(ConsumerSpec { listener: |_, _| ListenerAction::Echo, ..ConsumerSpec::ALL }).await;
    assert_eq!(cluster.producer().request("hello").await, "hello");
}
