//! `docs/guarantees.md`

use std::time::Duration;

use client::Decision;
use protocol::body::SubscriptionGroupConfig;
use protocol::{RemotingCommand, RequestCode};
use sim::world::is_own_end;

use crate::stage::*;

everywhere!(
    acknowledged_messages_survive_every_outage,
    waiting_messages_survive_every_outage,
    a_failed_sync_ends_the_process_and_loses_no_acknowledged_message,
    a_confirmed_topic_and_group_survive_a_power_cut,
    a_confirmed_reset_survives_a_power_cut,
    a_hanging_slave_or_follower_lets_no_send_back_commit_or_recall_time_out,
    a_group_continues_where_it_first_asked,
    a_stopped_group_reads_added_queues_from_their_first_messages,
    a_running_consumer_gets_all_that_follows_a_loss,
    an_ordered_queue_has_one_consumer_across_a_failure,
    an_ordered_queue_has_one_consumer_across_a_planned_restart,
    an_ordered_queue_passes_to_another_member_when_its_consumer_dies,
    a_committed_message_arrives_once_and_a_rolled_back_one_never,
    the_senders_commit_overrules_a_checkers_rollback_for_a_minute,
    a_new_topic_inherits_nothing_from_a_deleted_one,
    a_new_group_inherits_no_retry_from_a_deleted_one,
    a_retry_after_a_broken_connection_is_stored_once,
    a_window_recognises_a_retry_across_every_outage,
    a_retry_is_stored_if_its_first_copy_was_recalled_or_has_expired,
);

/// A member that takes the transactions too.
const OF_BOTH: Consumer = Consumer { topics: &[ORDERS, Site::PAYMENTS], ..Consumer::ALL };
const OF_PAYMENTS: Consumer = Consumer { topics: &[Site::PAYMENTS], ..Consumer::ALL };

/// Fails at the first delivery of a message with the tag `failed`.
pub fn fail_once(body: &str, earlier: usize) -> Reply {
    if body.starts_with("failed") && earlier == 0 { Reply::RetryInTenMinutes } else { Reply::Done }
}

async fn acknowledged_messages_survive_every_outage(cell: Cell) {
    let mut site = cell.start().await;
    for outage in Outage::ALL {
        site.send(&format!("{outage:?}")).await;
        site.outage(outage).await;
    }
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, &Outage::ALL.map(|outage| format!("{outage:?}")).join(" ")).await;
}

async fn waiting_messages_survive_every_outage(cell: Cell) {
    let mut site = cell.start().await;
    let shop = site.transactional(Decision::Unknown).await;
    site.consume(Consumer { listener: fail_once, ..OF_BOTH }).await;
    site.send("failed").await;
    site.expect(BILLING, "failed").await;
    pass(SAVED).await;
    site.send_due_in("timer", 600).await;
    site.send_with_level("level", 14).await;
    let half = site.begin(&shop, "half").await;
    for outage in [Outage::PowerCutOfAll, Outage::KillLeader, Outage::RollingRestart] {
        site.outage(outage).await;
    }
    site.expect(BILLING, "").await;
    site.end(&half, Decision::Commit).await;
    site.expect(BILLING, "half").await;
    site.skip(Duration::from_mins(10));
    site.expect(BILLING, "failed timer level").await;
    pass(SAVED).await;
    site.outage(Outage::RollingRestart).await;
    site.expect_nothing_for(BILLING, 10).await;
}

async fn a_failed_sync_ends_the_process_and_loses_no_acknowledged_message(cell: Cell) {
    let mut site = cell.start().await;
    site.send("before").await;
    let leader = site.leader(FIRST).expect("a leader");
    leader.disk().fail_sync(1);
    site.send_elsewhere(FIRST, 1).await;
    until("the process ends", async || leader.end_reason().is_some_and(|reason| is_own_end(&reason))).await;
    site.start_name(FIRST).await;
    site.send("after").await;
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, "before after").await;
}

async fn a_confirmed_topic_and_group_survive_a_power_cut(cell: Cell) {
    let mut site = cell.start_with(&[("autoCreateSubscriptionGroup", "false")]).await;
    site.ask(workloads::view::topic_request("New", 1)).await;
    site.create_group(SubscriptionGroupConfig::new(BILLING)).await;
    site.outage(Outage::PowerCutOfAll).await;
    site.consume(Consumer { topics: &["New"], ..Consumer::ALL }).await;
    site.ask(RemotingCommand::request(RequestCode::GetTopicConfig).with_ext("topic", "New")).await;
    site.send_to("New", "first").await;
    site.expect(BILLING, "first").await;
}

async fn a_hanging_slave_or_follower_lets_no_send_back_commit_or_recall_time_out(cell: Cell) {
    let mut site = cell.start().await;
    let producer = site.transactional(Decision::Unknown).await;
    let half = site.begin(&producer, "paid").await;
    let recalled = site.send_due_in("recalled", 30).await;
    site.consume(OF_PAYMENTS).await.stop().await;
    site.send("failed").await;
    let position = site.look_up(ORDERS, "failed").await[0];
    let send_back = RemotingCommand::request(RequestCode::ConsumerSendMsgBack)
        .with_ext("offset", &position.to_string())
        .with_ext("group", BILLING)
        .with_ext("delayLevel", "-1");
    let leader = site.leader(FIRST).expect("a leader").number();
    let other = site.machines(FIRST).iter().find(|machine| machine.number() != leader);
    other.inspect(|machine| machine.pause(true));
    let began = tokio::time::Instant::now();
    let (_, (), recall) = tokio::join!(biased; site.ask(send_back), site.end(&half, Decision::Commit), site.producer().recall(&recalled));
    assert!(
        recall.is_ok() && began.elapsed() < Duration::from_millis(2_500),
        "{recall:?}, {:?}",
        began.elapsed()
    );
    other.inspect(|machine| machine.pause(false));
    site.outage(Outage::PowerCutOfAll).await;
    let store = &site.leader(FIRST).and_then(|leader| leader.broker()).expect("a leader").store;
    assert_eq!(store.max_offset("%DLQ%billing", 0), 1);
    site.consume(OF_PAYMENTS).await;
    site.expect(BILLING, "paid").await;
}

async fn a_confirmed_reset_survives_a_power_cut(cell: Cell) {
    let mut site = cell.start().await;
    let consumer = site.consume(Consumer::ALL).await;
    site.send("one two").await;
    site.expect(BILLING, "one two").await;
    consumer.stop().await;
    pass(SAVED).await;
    site.reset(BILLING, ORDERS, 0).await;
    site.outage(Outage::PowerCutOfAll).await;
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, "one two").await;
}

async fn a_group_continues_where_it_first_asked(cell: Cell) {
    let mut site = cell.start().await;
    site.age_orders().await;
    site.consume(Consumer::ALL).await.kill();
    pass(SAVED).await;
    site.outage(Outage::PowerCutOfAll).await;
    site.send("one two three four").await;
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, "one two three four").await;
}

async fn a_stopped_group_reads_added_queues_from_their_first_messages(cell: Cell) {
    // The first messages of the new queues are deleted, so that a group without offsets would begin at their ends.
    let mut site = cell.start_with(&[("fileReservedTime", "72")]).await;
    site.consume(Consumer::ALL).await.stop().await;
    site.add_name(SECOND).await;
    site.create_topic(ORDERS, 3).await;
    pass(ROUTES).await;
    site.send(&numbered("expired", 12)).await;
    site.expect_deleted(site.expire().await).await;
    site.send(&numbered("new", 12)).await;
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, &numbered("new", 12)).await;
}

async fn a_running_consumer_gets_all_that_follows_a_loss(cell: Cell) {
    let keys = [("flushDiskType", "ASYNC_FLUSH"), ("flushIntervalCommitLog", "60000")];
    let reason = "With `ASYNC_FLUSH`, a slave stops following a master that has lost messages in a power cut";
    if cell.is_exempt(cell.mode == Mode::Pair, "known-limits.md", reason) {
        return;
    }
    let mut site = cell.start_with(&keys).await;
    site.consume(Consumer::ALL).await;
    pass(SAVED).await;
    site.send(&numbered("lost", 8)).await;
    // The consumer gets these before the next flush.
    tokio::time::sleep(Duration::from_millis(20)).await;
    site.outage(Outage::PowerCutOfAll).await;
    assert_eq!(site.look_up(ORDERS, "lost-7").await, [0; 0], "the power cut has cost messages");
    site.send("one two three four").await;
    site.expect_with_duplicates(BILLING, &format!("{} one two three four", numbered("lost", 8))).await;
}

/// Sends messages with one key to the topic `Orders`.
pub async fn send_ordered(site: &Site, key: &str, bodies: &str) {
    for body in bodies.split_whitespace() {
        site.producer().send(Letter { message_group: Some(key), ..Letter::new(body) }).await;
    }
}

async fn an_ordered_queue_has_one_consumer_across_a_failure(cell: Cell) {
    keep_one_consumer(cell, Outage::KillLeader).await;
}

async fn an_ordered_queue_has_one_consumer_across_a_planned_restart(cell: Cell) {
    keep_one_consumer(cell, Outage::RollingRestart).await;
}

async fn keep_one_consumer(cell: Cell, outage: Outage) {
    const WORK: u64 = 55;
    let listener = |body: &str, earlier| {
        if (body, earlier) == ("slow", 0) { Reply::DoneAfter(WORK) } else { Reply::Done }
    };
    let member = Consumer { is_ordered: true, listener, ..Consumer::ALL };
    let mut site = cell.start().await;
    site.create_topic(ORDERS, 1).await;
    site.consume(member).await;
    send_ordered(&site, "key", "slow next").await;
    let began = site.expect(BILLING, "slow").await[0].at;
    // A classic broker saves deliveries every five seconds.
    pass(4).await;
    site.outage(outage).await;
    site.consume(member).await;
    assert!(began.elapsed().as_secs() < WORK - 5, "the first member still works");
    // The queue's next pull consumer may begin with the slow message again, but not while the first one works on it.
    let next = site.expect_with_duplicates(BILLING, "next").await[0].at;
    assert!(next - began >= Duration::from_secs(WORK), "{:?}", next - began);
}

async fn an_ordered_queue_passes_to_another_member_when_its_consumer_dies(cell: Cell) {
    let site = cell.start().await;
    let member = Consumer { is_ordered: true, ..Consumer::ALL };
    let dies = site.consume(Consumer { listener: |_, _| Reply::DoneAfter(3_600), ..member }).await;
    send_ordered(&site, "key", "first second").await;
    let began = site.expect(BILLING, "first").await[0].at;
    dies.kill();
    site.consume(member).await;
    let again = site.expect_in_order(BILLING, "first second").await[0].at;
    assert!((50..=90).contains(&(again - began).as_secs()), "{:?}", again - began);
}

async fn a_committed_message_arrives_once_and_a_rolled_back_one_never(cell: Cell) {
    let mut site = cell.start().await;
    let shop = site.transactional(Decision::Unknown).await;
    site.consume(OF_PAYMENTS).await;
    let (kept, dropped) = (site.begin(&shop, "kept").await, site.begin(&shop, "dropped").await);
    site.expect(BILLING, "").await;
    for _ in 0..2 {
        site.end(&kept, Decision::Commit).await;
        site.end(&dropped, Decision::Rollback).await;
    }
    site.end(&dropped, Decision::Commit).await;
    site.expect(BILLING, "kept").await;
    pass(SAVED).await;
    site.outage(Outage::KillLeader).await;
    for half in [&kept, &dropped] {
        site.end(half, Decision::Commit).await;
    }
    site.send_to(Site::PAYMENTS, "last").await;
    site.expect(BILLING, "last").await;
}

async fn the_senders_commit_overrules_a_checkers_rollback_for_a_minute(cell: Cell) {
    let mut site = cell.start().await;
    let shop = site.transactional(Decision::Rollback).await;
    site.consume(OF_PAYMENTS).await;
    let (slow, late) = (site.begin(&shop, "slow").await, site.begin(&shop, "late").await);
    until("the checker has rolled both back", async || shop.checks().len() == 2).await;
    pass(1).await;
    site.outage(Outage::KillLeader).await;
    site.end(&slow, Decision::Commit).await;
    site.expect(BILLING, "slow").await;
    tokio::time::sleep_until(shop.checks()[1] + Duration::from_secs(62)).await;
    site.end(&late, Decision::Commit).await;
    site.expect(BILLING, "").await;
    assert_eq!(shop.checks().len(), 2, "a rollback ends the checks");
    let reported = site.diagnostics().await.late_commits;
    assert_eq!(Vec::from_iter(reported.iter().map(|commit| commit.topic.as_str())), [Site::PAYMENTS]);
}

async fn a_new_topic_inherits_nothing_from_a_deleted_one(cell: Cell) {
    let mut site = cell.start().await;
    let shop = site.transactional(Decision::Unknown).await;
    let (mut halves, mut positions) = (Vec::new(), Vec::new());
    for age in ["old", "new"] {
        site.send(&format!("{age}-plain")).await;
        positions.extend(site.look_up(ORDERS, &format!("{age}-plain")).await);
        site.send_due_in(&format!("{age}-timer"), 600).await;
        site.send_with_level(&format!("{age}-level"), 14).await;
        halves.push(site.begin(&shop, &format!("{age}-half")).await);
        for topic in OF_BOTH.topics.iter().filter(|_| age == "old") {
            site.delete_topic(topic).await;
            site.create_topic(topic, 2).await;
        }
    }
    site.ask(RemotingCommand::request(RequestCode::CleanUnusedTopic)).await;
    site.outage(Outage::KillAll).await;
    for half in &halves {
        site.end(half, Decision::Commit).await;
    }
    site.skip(Duration::from_mins(10));
    site.consume(OF_BOTH).await;
    site.expect(BILLING, "new-plain new-timer new-level new-half").await;
    assert_eq!(site.look_up(ORDERS, "old-plain").await, [0; 0]);
    assert_eq!(site.look_up(ORDERS, "new-plain").await, [positions[1]]);
    assert!(!site.finds_by_id(ORDERS, positions[0]).await && site.finds_by_id(ORDERS, positions[1]).await);
}

async fn a_new_group_inherits_no_retry_from_a_deleted_one(cell: Cell) {
    let site = cell.start().await;
    let consumer = site.consume(Consumer { listener: fail_once, ..Consumer::ALL }).await;
    site.send("failed").await;
    site.expect(BILLING, "failed").await;
    consumer.stop().await;
    site.delete_group(BILLING).await;
    site.consume(Consumer::ALL).await;
    // The new group begins the young topic at its first message.
    site.expect(BILLING, "failed").await;
    site.skip(Duration::from_mins(10));
    site.expect_nothing_for(BILLING, 20).await;
}

async fn a_retry_after_a_broken_connection_is_stored_once(cell: Cell) {
    let site = cell.start().await;
    site.send("first").await;
    let slow_down =
        |delay| site.machines(FIRST).iter().for_each(|machine| machine.runtime().delay_steps(delay));
    slow_down(Duration::from_millis(100));
    let breaking = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        site.break_producers_connections();
    };
    tokio::join!(biased; site.send("retried"), breaking);
    slow_down(Duration::ZERO);
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, "first retried").await;
}

async fn a_window_recognises_a_retry_across_every_outage(cell: Cell) {
    let mut site = cell.start().await;
    site.create_topic_with(ORDERS, 2, "+dedup.window=600").await;
    let order = Letter { id: Some("order-1"), ..Letter::new("once") };
    site.producer().send(order).await;
    for outage in Outage::ALL {
        site.outage(outage).await;
        site.producer().send(order).await;
    }
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, "once").await;
}

async fn a_retry_is_stored_if_its_first_copy_was_recalled_or_has_expired(cell: Cell) {
    let site = cell.start_with(&[("fileReservedTime", "0")]).await;
    site.create_topic_with(ORDERS, 2, "+dedup.window=86400").await;
    let plain = Letter { id: Some("plain"), ..Letter::new("plain") };
    site.producer().send(plain).await;
    let position = site.finish_segment().await;
    site.skip(Duration::from_hours(4));
    site.expect_deleted(position).await;
    site.consume(Consumer::ALL).await;
    site.producer().send(plain).await;
    let timer = Letter { id: Some("timer"), due_ms: Some(site.now_ms() + 5_000), ..Letter::new("timer") };
    site.producer().recall(&site.producer().send(timer).await).await.expect("it is not due yet");
    site.producer().send(timer).await;
    site.expect(BILLING, "plain timer").await;
}
