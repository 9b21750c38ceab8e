//! `docs/develop/message-kinds.md`

use std::time::Duration;

use client::Decision;
use protocol::{RemotingCommand, RequestCode, topic};
use tokio::time::Instant;

use super::guarantees::send_ordered;
use crate::stage::*;

everywhere!(
    a_failing_ordered_message_blocks_its_queue_while_it_is_retried,
    ordered_keys_stay_in_their_queues_while_a_broker_name_is_down,
    a_failing_message_is_retried_and_then_a_dead_letter,
    delayed_messages_arrive_in_time_unless_they_are_recalled,
    one_setting_raises_the_longest_delay,
    a_silent_sender_is_asked_after_six_seconds_and_then_every_thirty,
    undecided_transactions_do_not_delay_the_checks_of_others,
    another_producer_decides_when_the_sender_is_gone,
    another_producer_decides_when_the_sender_does_not,
    an_undecided_transaction_is_parked_and_can_still_be_committed,
    a_filter_selects_by_tags_or_by_a_condition,
    a_requester_gets_the_consumers_reply,
);

const OF_PAYMENTS: Consumer = Consumer { topics: &[Site::PAYMENTS], ..Consumer::ALL };

async fn a_failing_ordered_message_blocks_its_queue_while_it_is_retried(cell: Cell) {
    let site = cell.start().await;
    let listener =
        |body: &str, earlier| if body == "shipped" && earlier < 2 { Reply::RetrySoon } else { Reply::Done };
    for _ in 0..2 {
        site.consume(Consumer { is_ordered: true, listener, ..Consumer::ALL }).await;
    }
    send_ordered(&site, "order-1", "packed shipped delivered").await;
    site.expect_in_order(BILLING, "packed shipped shipped shipped delivered").await;
}

/// Sends one message for each of eight keys. Returns the keys whose sends succeed.
async fn send_to_each_key(site: &Site, step: &str) -> Vec<String> {
    let mut sent = Vec::new();
    for key in (0..8).map(|number| format!("key{number}")) {
        let body = format!("{key}-{step}");
        let letter = Letter { topic: "Shipments", message_group: Some(&key), ..Letter::new(&body) };
        sent.extend(site.producer().try_send(letter).await.ok().map(|_| key));
    }
    sent
}

async fn ordered_keys_stay_in_their_queues_while_a_broker_name_is_down(cell: Cell) {
    let mut site = cell.start().await;
    site.add_name(SECOND).await;
    site.create_topic_with("Shipments", 2, "+message.type=FIFO").await;
    let consumer = Consumer { topics: &["Shipments"], is_ordered: true, ..Consumer::ALL };
    site.consume(consumer).await.stop().await;
    let bodies =
        |keys: &[String], step| Vec::from_iter(keys.iter().map(|key| format!("{key}-{step}"))).join(" ");
    let all = send_to_each_key(&site, "packed").await;
    assert_eq!(all.len(), 8);
    site.stop_name(SECOND).await;
    pass(ROUTES).await;
    let of_first = send_to_each_key(&site, "shipped").await;
    assert!((1..8).contains(&of_first.len()), "{of_first:?}");
    site.consume(consumer).await;
    site.expect(BILLING, &format!("{} {}", bodies(&of_first, "packed"), bodies(&of_first, "shipped"))).await;
    site.ask_name_server(RequestCode::ForgetBroker, SECOND).await;
    pass(ROUTES).await;
    assert_eq!(send_to_each_key(&site, "delivered").await, all);
}

async fn a_failing_message_is_retried_and_then_a_dead_letter(cell: Cell) {
    let site = cell.start().await;
    let listener = |body: &str, _| if body == "poison" { Reply::RetrySoon } else { Reply::Done };
    site.consume(Consumer { retries: Some(2), listener, ..Consumer::ALL }).await;
    site.send("poison good").await;
    site.expect(BILLING, "poison good poison poison").await;
    site.expect_nothing_for(BILLING, 30).await;
    site.consume(Consumer { group: "undertakers", topics: &["%DLQ%billing"], ..Consumer::ALL }).await;
    site.expect("undertakers", "poison").await;
}

async fn delayed_messages_arrive_in_time_unless_they_are_recalled(cell: Cell) {
    let site = cell.start().await;
    site.consume(Consumer::ALL).await;
    let sent_at = Instant::now();
    let (timer, recalled) = (site.send_due_in("timer", 5).await, site.send_due_in("recalled", 5).await);
    site.send_with_level("level", 3).await;
    site.producer().recall(&recalled).await.expect("it is not due yet");
    let got = site.expect_in_order(BILLING, "timer level").await;
    assert_eq!(Vec::from_iter(got.iter().map(|one| (one.at - sent_at).as_secs())), [5, 10]);
    site.producer().recall(&timer).await.expect_err("it is too late");

    let longest = Duration::from_hours(72);
    site.send_due_in("longest", longest.as_secs() as i64 - 1).await;
    let too_late =
        Letter { due_ms: Some(site.now_ms() + longest.as_millis() as i64 + 60_000), ..Letter::new("x") };
    site.producer().try_send(too_late).await.expect_err("it is too far ahead");
    site.skip(longest - Duration::from_secs(10));
    site.expect(BILLING, "").await;
    site.expect(BILLING, "longest").await;
}

async fn one_setting_raises_the_longest_delay(cell: Cell) {
    const DAY: i64 = 24 * 60 * 60;
    let site = cell.start().await;
    site.consume(Consumer::ALL).await;
    site.set("timerMaxDelaySec", &(8 * DAY).to_string()).await;
    site.send_due_in("week", 7 * DAY).await;
    let too_late = Letter { due_ms: Some(site.now_ms() + 9 * DAY * 1_000), ..Letter::new("x") };
    let refusal = site.producer().try_send(too_late).await.expect_err("it is too far ahead");
    assert!(refusal.contains("timerMaxDelaySec"), "{refusal}");
    site.skip(Duration::from_hours(7 * 24));
    site.expect(BILLING, "week").await;
}

async fn a_silent_sender_is_asked_after_six_seconds_and_then_every_thirty(cell: Cell) {
    let site = cell.start().await;
    let shop = site.transactional(Decision::Unknown).await;
    site.consume(OF_PAYMENTS).await;
    let delayed = Letter {
        topic: Site::PAYMENTS,
        is_half: true,
        due_ms: Some(site.now_ms() + 5_000),
        ..Letter::new("x")
    };
    shop.try_send(delayed).await.expect_err("a half message has no delivery time");
    let began = Instant::now();
    let half = site.begin(&shop, "open").await;
    site.expect_nothing_for(BILLING, 70).await;
    assert_eq!(Vec::from_iter(shop.checks().iter().map(|at| (*at - began).as_secs())), [6, 36, 66]);
    site.end(&half, Decision::Commit).await;
    site.expect(BILLING, "open").await;
}

async fn undecided_transactions_do_not_delay_the_checks_of_others(cell: Cell) {
    const OPEN: usize = 600;
    let site = cell.start().await;
    let shop = site.transactional(Decision::Unknown).await;
    for body in numbered("open", OPEN).split(' ') {
        site.begin(&shop, body).await;
    }
    pass(12).await;
    assert_eq!(shop.checks().len(), OPEN);
    pass(30).await;
    assert_eq!(shop.checks().len(), 2 * OPEN);
}

async fn another_producer_decides_when_the_sender_is_gone(cell: Cell) {
    let site = cell.start().await;
    let (sender, _other) =
        (site.transactional(Decision::Unknown).await, site.transactional(Decision::Commit).await);
    site.consume(OF_PAYMENTS).await;
    site.begin(&sender, "orphan").await;
    sender.kill();
    site.expect(BILLING, "orphan").await;
}

async fn another_producer_decides_when_the_sender_does_not(cell: Cell) {
    let site = cell.start_with(&[("transactionCheckInterval", "5000")]).await;
    let (sender, _other) =
        (site.transactional(Decision::Unknown).await, site.transactional(Decision::Commit).await);
    site.consume(OF_PAYMENTS).await;
    site.begin(&sender, "stuck").await;
    site.expect(BILLING, "stuck").await;
    assert!(!sender.checks().is_empty(), "the sender is asked first");
}

async fn an_undecided_transaction_is_parked_and_can_still_be_committed(cell: Cell) {
    let site = cell.start_with(&[("transactionCheckInterval", "2000")]).await;
    let shop = site.transactional(Decision::Unknown).await;
    site.consume(OF_PAYMENTS).await;
    let half = site.begin(&shop, "undecided").await;
    let leader = || site.leader(FIRST).and_then(|machine| machine.broker()).expect("a leader");
    until("it is parked", async || leader().store.max_offset(topic::TRANSACTION_CHECK_MAX_TIME, 0) == 1)
        .await;
    pass(5).await;
    assert_eq!(shop.checks().len(), 15);

    let parked = leader().store.message_in_queue(topic::TRANSACTION_CHECK_MAX_TIME, 0, 0);
    let parked = client::MessageExt::decode(&parked.expect("readable").expect("a copy")).expect("a record");
    let id = protocol::message_id::OffsetMessageId {
        store_host: parked.store_host,
        physical_offset: parked.physical_offset,
    };
    site.ask(RemotingCommand::request(RequestCode::ResumeCheckHalfMessage).with_ext("msgId", &id.text()))
        .await;
    until("the checks go on", async || shop.checks().len() > 15).await;
    site.end(&half, Decision::Commit).await;
    site.expect(BILLING, "undecided").await;
}

async fn a_filter_selects_by_tags_or_by_a_condition(cell: Cell) {
    let site = cell.start().await;
    let by_tags = site.consume(Consumer::of("card || cash")).await;
    site.consume(Consumer { group: "audit", ..Consumer::of("TAGS = 'card' OR bytes > 4") }).await;
    site.send("card cash voucher").await;
    site.expect(BILLING, "card cash").await;
    site.expect("audit", "card voucher").await;
    // The other messages count as consumed.
    pass(20).await;
    by_tags.stop().await;
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, "").await;
}

async fn a_requester_gets_the_consumers_reply(cell: Cell) {
    let reason = "A producer waits for a consumer's reply, over remoting only";
    if cell.is_exempt(cell.protocol == Protocol::Grpc, "develop/message-kinds.md", reason) {
        return;
    }
    let site = cell.start().await;
    site.consume(Consumer { listener: |_, _| Reply::Echo, ..Consumer::ALL }).await;
    assert_eq!(site.producer().request("hello").await, "hello");
}
