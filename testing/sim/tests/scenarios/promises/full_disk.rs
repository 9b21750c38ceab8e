//! `docs/operate/full-disk.md`

use std::time::Duration;

use client::Decision;
use diagnostics::Unread;
use futures_util::future::join_all;
use protocol::body::SubscriptionGroupConfig;
use protocol::message::MessageView;
use protocol::topic::DEAD_LETTERS_GROUP;
use protocol::{RemotingCommand, RequestCode};
use serde_json::json;
use sim::run::Logs;
use sim::world::{Machine, SEGMENT_BYTES};

use super::guarantees::fail_once;
use crate::stage::*;

everywhere!(
    read_messages_expire_at_four_o_clock_or_when_the_disk_needs_the_space,
    unread_messages_outlive_their_expiry_until_they_are_read,
    a_retention_without_a_plus_sign_deletes_unread_messages,
    an_open_dead_letter_outlives_its_expiry_until_its_group_is_deleted,
    unread_messages_stay_on_a_disk_that_other_files_fill,
    unread_messages_stay_in_the_bucket_beside_a_disk_that_other_files_fill,
    waiting_messages_leave_the_segments_of_an_abandoned_group_before_sends_need_them,
    a_crowded_disk_loses_only_the_oldest_unread_messages,
    a_lite_topic_stays_until_its_group_has_subscribed_and_read_it,
    the_alert_comes_a_day_before_unread_messages_can_be_deleted,
    an_abandoned_group_stops_no_send_and_is_named,
    an_abandoned_group_stops_no_burst_on_a_disk_for_five_segments,
    an_abandoned_group_causes_no_error_when_other_files_grow_at_once,
    a_full_disk_refuses_sends_keeps_messages_and_recovers,
    retries_pass_a_disk_that_refuses_sends_and_wait_on_a_fuller_one,
    consumers_drain_a_disk_without_a_free_byte,
    a_ring_buffer_deletes_messages_before_they_expire,
    retention_deletes_no_waiting_message,
    a_topic_that_tiered_storage_keeps_holds_no_segment,
    a_full_disk_gives_up_uploaded_segments_and_no_message_expires_earlier,
    a_crowded_disk_leaves_no_copy_behind_that_was_away_for_a_moment,
    the_bucket_keeps_no_unread_message_for_which_the_disk_has_no_space,
);

pub(super) const TIERED: [(&str, &str); 3] = [
    ("messageStorePlugIn", "org.apache.rocketmq.tieredstore.TieredMessageStore"),
    ("objectStoreEndpoint", "memory"),
    ("tieredStoreDeleteFileInterval", "10000"),
];

fn names(readers: &[Unread]) -> Vec<String> {
    readers.iter().map(|reader| format!("{} {}", reader.group, reader.topic)).collect()
}

/// Has `billing` begin the topic, stop, and miss two messages.
async fn leave_unread(site: &Site) {
    site.consume(Consumer::ALL).await.stop().await;
    site.send("unread-1 unread-2").await;
    pass(SAVED).await;
}

/// The Raft terms of the replicas. Every hand-over raises them.
fn terms(site: &Site) -> Vec<u64> {
    let logs = site.machines(FIRST).iter().filter_map(|machine| machine.broker()?.raft_log());
    logs.map(|log| log.status().borrow().term).collect()
}

/// The value of the metric behind the alert `UnreadMessagesAtRisk`.
fn is_at_risk(site: &Site) -> bool {
    site.leader(FIRST).and_then(Machine::broker).expect("a leader").store.is_unread_at_risk()
}

async fn delete_expired(site: &Site) {
    site.ask(RemotingCommand::request(RequestCode::DeleteExpiredCommitLog)).await;
}

async fn read_messages_expire_at_four_o_clock_or_when_the_disk_needs_the_space(cell: Cell) {
    let site = cell.start().await;
    site.consume(Consumer::ALL).await;
    site.send("one two").await;
    site.expect(BILLING, "one two").await;
    let first = site.finish_segment().await;
    site.skip_days_until(3).await;
    site.expect_kept(first).await;
    site.skip(Duration::from_hours(1));
    site.expect_deleted(first).await;

    let second = site.finish_segment().await;
    site.skip_days_until(12).await;
    site.fill_disks(80).await;
    site.expect_deleted(second).await;
}

async fn unread_messages_outlive_their_expiry_until_they_are_read(cell: Cell) {
    let mut site = cell.start().await;
    leave_unread(&site).await;
    let position = site.expire().await;
    site.outage(Outage::KillAll).await;
    delete_expired(&site).await;
    site.expect_kept(position).await;
    assert_eq!(names(&site.diagnostics().await.disk.held_by), ["billing Orders"]);
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, "unread-1 unread-2").await;
    site.expect_deleted(position).await;
    assert_eq!(site.diagnostics().await.disk.lost_by, []);
}

async fn a_retention_without_a_plus_sign_deletes_unread_messages(cell: Cell) {
    let site = cell.start().await;
    leave_unread(&site).await;
    let position = site.finish_segment().await;
    site.set("fileReservedTime", "+24").await;
    site.skip(Duration::from_hours(28));
    delete_expired(&site).await;
    site.expect_kept(position).await;
    site.set("fileReservedTime", "24").await;
    site.expect_deleted(position).await;
}

async fn an_open_dead_letter_outlives_its_expiry_until_its_group_is_deleted(cell: Cell) {
    let site = cell.start().await;
    let consumer = Consumer { retries: Some(0), listener: |_, _| Reply::RetrySoon, ..Consumer::ALL };
    let consumer = site.consume(consumer).await;
    site.send("poison").await;
    site.expect(BILLING, "poison").await;
    site.expect_nothing_for(BILLING, 30).await;
    consumer.stop().await;
    let position = site.expire().await;
    site.expect_kept(position).await;
    assert_eq!(names(&site.diagnostics().await.disk.held_by), [format!("{DEAD_LETTERS_GROUP} %DLQ%billing")]);
    site.delete_group(BILLING).await;
    site.expect_deleted(position).await;
}

async fn unread_messages_stay_on_a_disk_that_other_files_fill(cell: Cell) {
    let site = cell.start().await;
    leave_unread(&site).await;
    let position = site.expire().await;
    // No deletion is needed at the first levels, and none would let sends in at the last ones.
    for percent in [83, 87, 89, 92, 99] {
        site.fill_disks(percent).await;
        delete_expired(&site).await;
        site.expect_kept(position).await;
        assert_eq!(site.takes_messages(FIRST).await, percent < 90, "at {percent} %");
    }
    site.fill_disks(50).await;
    assert_eq!(names(&site.diagnostics().await.disk.held_by), ["billing Orders"]);
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, "unread-1 unread-2").await;
    site.expect_deleted(position).await;
}

async fn unread_messages_stay_in_the_bucket_beside_a_disk_that_other_files_fill(cell: Cell) {
    let site = cell.start_with(&TIERED).await;
    leave_unread(&site).await;
    let position = site.finish_segment().await;
    site.fill_disks(87).await;
    site.expect_deleted(position).await;
    site.skip_in_steps(80).await;
    assert_eq!(site.diagnostics().await.disk.lost_by, []);
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, "unread-1 unread-2").await;
}

async fn waiting_messages_leave_the_segments_of_an_abandoned_group_before_sends_need_them(cell: Cell) {
    let site = cell.start().await;
    leave_unread(&site).await;
    let shop = site.transactional(Decision::Unknown).await;
    site.begin(&shop, "half").await;
    shop.kill();
    let position = site.expire().await;
    let floor = || site.leader(FIRST).and_then(Machine::broker).expect("a leader").store.waiting_from();
    assert!(floor() < position);
    site.fill_disks(84).await;
    assert!(floor() >= position);
    site.expect_kept(position).await;
}

async fn a_crowded_disk_loses_only_the_oldest_unread_messages(cell: Cell) {
    let site = cell.start().await;
    leave_unread(&site).await;
    let first = site.finish_segment().await;
    site.send("later-1 later-2").await;
    let second = site.finish_segment().await;
    site.send("later-3").await;
    site.expire().await;
    site.crowd_disks().await;
    site.expect_deleted(first).await;
    site.expect_kept(second).await;
    assert_eq!(names(&site.diagnostics().await.disk.lost_by), ["billing Orders"]);
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, "later-1 later-2 later-3").await;
}

async fn a_lite_topic_stays_until_its_group_has_subscribed_and_read_it(cell: Cell) {
    let site = cell.start_with(&[("enableLmq", "true"), ("enableMultiDispatch", "true")]).await;
    site.create_topic_with("Mail", 1, "+message.type=LITE").await;
    let mut group = SubscriptionGroupConfig::new("devices");
    group.attributes = [("+lite.bind.topic".to_owned(), "Mail".to_owned())].into_iter().collect();
    site.create_group(group).await;
    site.producer().send(Letter { topic: "Mail", lite_topic: Some("device"), ..Letter::new("letter") }).await;
    let position = site.expire().await;
    site.expect_kept(position).await;
    assert_eq!(names(&site.diagnostics().await.disk.held_by), ["devices Mail"]);

    let set = json!({ "subscriptionSet": [{
        "action": "PARTIAL_ADD", "clientId": "phone", "group": "devices", "topic": "Mail", "liteTopicSet": ["device"], "version": 0,
    }] });
    site.ask(RemotingCommand::request(RequestCode::LiteSubscriptionCtl).with_body(set.to_string())).await;
    let request = |code, fields: &[(&str, &str)]| {
        let request =
            RemotingCommand::request(code).with_ext("consumerGroup", "devices").with_ext("topic", "Mail");
        fields.iter().fold(request, |request, (field, value)| request.with_ext(field, value))
    };
    let pop = [
        ("clientId", "phone"),
        ("maxMsgNum", "1"),
        ("invisibleTime", "60000"),
        ("pollTime", "0"),
        ("bornTime", "0"),
    ];
    let popped = site.ask(request(RequestCode::PopLiteMessage, &pop)).await;
    assert_eq!(MessageView::parse(&popped.body).expect("a record").body, b"letter");
    let handle =
        format!("0 {} 60000 999 0 {} 0 0", popped.ext_fields.get("popTime").expect("a time"), FIRST.name());
    let ack = [("queueId", "0"), ("offset", "0"), ("extraInfo", handle.as_str()), ("liteTopic", "device")];
    site.ask(request(RequestCode::AckMessage, &ack)).await;
    site.expect_deleted(position).await;
}

async fn the_alert_comes_a_day_before_unread_messages_can_be_deleted(cell: Cell) {
    let site = cell.start().await;
    leave_unread(&site).await;
    site.finish_segment().await;
    site.fill_disks(70).await;
    assert!(!is_at_risk(&site), "the messages are new");
    site.skip(Duration::from_hours(49));
    until("the alert fires", async || is_at_risk(&site)).await;
    site.fill_disks(50).await;
    assert!(!is_at_risk(&site), "the disk has space");
    site.fill_disks(70).await;
    assert!(is_at_risk(&site));
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, "unread-1 unread-2").await;
    until("the alert ends", async || !is_at_risk(&site)).await;
}

async fn an_abandoned_group_stops_no_burst_on_a_disk_for_five_segments(cell: Cell) {
    const SENDERS: u64 = 8;
    const BYTES: u64 = 64 << 10;
    let site = cell.start().await;
    site.shrink_disks(5);
    leave_unread(&site).await;
    let (errors, terms_before) = (Logs::errors(), terms(&site));
    // Each burst fits beside the last segment, and not beside those of the burst before it.
    for _ in 0..4 {
        let send = async |_| {
            for _ in 0..SEGMENT_BYTES * 3 / 2 / SENDERS / BYTES {
                assert_eq!(site.send_elsewhere(FIRST, BYTES as usize).await, Some(0));
            }
        };
        join_all((0..SENDERS).map(send)).await;
        site.send("unread").await;
        site.skip_days_until(12).await;
    }
    assert_eq!(names(&site.diagnostics().await.disk.lost_by), ["billing Orders"]);
    assert_eq!((Logs::errors(), terms(&site)), (errors, terms_before));
}

async fn an_abandoned_group_causes_no_error_when_other_files_grow_at_once(cell: Cell) {
    let site = cell.start().await;
    leave_unread(&site).await;
    site.finish_segment().await;
    site.expire().await;
    let (errors, terms_before) = (Logs::errors(), terms(&site));
    // Only the segments that the group holds take the leader's disk over the limit.
    site.overfill_leader(85).await;
    site.expect_kept(SEGMENT_BYTES).await;
    assert_eq!((Logs::errors(), terms(&site)), (errors, terms_before));
}

async fn an_abandoned_group_stops_no_send_and_is_named(cell: Cell) {
    let site = cell.start().await;
    leave_unread(&site).await;
    let position = site.expire().await;
    // The segment that the group holds takes the disks above the limit for sends.
    site.fill_disks(90).await;
    site.expect_deleted(position).await;
    until("sends are accepted", async || site.takes_messages(FIRST).await).await;
    assert_eq!(names(&site.diagnostics().await.disk.lost_by), ["billing Orders"]);
    site.send("new").await;
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, "new").await;
}

async fn a_full_disk_refuses_sends_keeps_messages_and_recovers(cell: Cell) {
    let site = cell.start().await;
    site.send("one two").await;
    let position = site.finish_segment().await;
    site.fill_disks(88).await;
    site.send("three").await;
    site.fill_disks(92).await;
    assert_eq!(site.send_elsewhere(FIRST, 1).await, Some(14));
    let refusal = site.producer().try_send(Letter::new("refused")).await.expect_err("the disk is full");
    assert!(refusal.contains("diskSpaceWarningLevelRatio"), "{refusal}");
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, "one two three").await;
    site.expect_kept(position).await;
    site.fill_disks(50).await;
    site.send("four").await;
    site.expect(BILLING, "four").await;
}

async fn retries_pass_a_disk_that_refuses_sends_and_wait_on_a_fuller_one(cell: Cell) {
    let site = cell.start().await;
    site.send("failed").await;
    site.send_due_in("timer", 1_200).await;
    site.send_with_level("level", 15).await;
    site.fill_disks(92).await;
    site.consume(Consumer { listener: fail_once, ..Consumer::ALL }).await;
    site.expect(BILLING, "failed").await;
    site.skip(Duration::from_mins(10));
    site.expect(BILLING, "failed").await;
    site.fill_disks(97).await;
    site.skip(Duration::from_mins(10));
    site.expect_nothing_for(BILLING, 20).await;
    site.fill_disks(50).await;
    site.expect(BILLING, "timer level").await;
}

async fn consumers_drain_a_disk_without_a_free_byte(cell: Cell) {
    let site = cell.start().await;
    leave_unread(&site).await;
    site.fill_disks(100).await;
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, "unread-1 unread-2").await;
    site.fill_disks(50).await;
    site.send("new").await;
    site.expect_with_duplicates(BILLING, "new").await;
}

async fn a_ring_buffer_deletes_messages_before_they_expire(cell: Cell) {
    let site = cell.start_with(&[("cleanFileForciblyEnable", "true")]).await;
    leave_unread(&site).await;
    let position = site.finish_segment().await;
    site.fill_disks(83).await;
    site.expect_kept(position).await;
    site.fill_disks(87).await;
    site.expect_deleted(position).await;
    site.send("new").await;
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, "new").await;
}

async fn retention_deletes_no_waiting_message(cell: Cell) {
    let mut site = cell.start_with(&[("fileReservedTime", "0")]).await;
    let shop = site.transactional(Decision::Unknown).await;
    site.consume(Consumer { topics: &[ORDERS, Site::PAYMENTS], listener: fail_once, ..Consumer::ALL }).await;
    site.send("failed").await;
    site.expect(BILLING, "failed").await;
    site.send_due_in("timer", 600).await;
    site.send_with_level("level", 14).await;
    let half = site.begin(&shop, "half").await;
    let position = site.finish_segment().await;
    site.fill_disks(88).await;
    site.expect_deleted(position).await;
    site.outage(Outage::KillLeader).await;
    site.end(&half, Decision::Commit).await;
    site.expect(BILLING, "half").await;
    site.skip(Duration::from_mins(10));
    site.expect(BILLING, "failed timer level").await;
}

async fn a_topic_that_tiered_storage_keeps_holds_no_segment(cell: Cell) {
    let site = cell.start_with(&[&TIERED[..], &[("tieredStoreFileReservedTime", "720")]].concat()).await;
    leave_unread(&site).await;
    site.expect_deleted(site.expire().await).await;
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, "unread-1 unread-2").await;
}

/// Whether the bucket still has the first segment.
pub(super) async fn has_first_object(site: &Site) -> bool {
    site.diagnostics().await.tiered.expect("a bucket").uploaded_from == 0
}

async fn a_full_disk_gives_up_uploaded_segments_and_no_message_expires_earlier(cell: Cell) {
    let site = cell.start_with(&[&TIERED[..], &[("tieredStoreFileReservedTime", "1")]].concat()).await;
    leave_unread(&site).await;
    site.finish_segment().await;
    let position = site.finish_segment().await;
    site.fill_disks(90).await;
    site.expect_deleted(position).await;
    until("sends are accepted", async || site.takes_messages(FIRST).await).await;
    // The disk would have kept them for `fileReservedTime`, and with free space until they are read.
    site.skip_in_steps(70).await;
    assert!(has_first_object(&site).await);
    site.fill_disks(50).await;
    site.skip_in_steps(10).await;
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, "unread-1 unread-2").await;
    until("the object has expired", async || !has_first_object(&site).await).await;
    assert_eq!(site.diagnostics().await.disk.lost_by, []);
}

async fn a_crowded_disk_leaves_no_copy_behind_that_was_away_for_a_moment(cell: Cell) {
    let mut site = cell.start_with(&TIERED).await;
    let before = site.finish_segment().await;
    site.fill_disks(86).await;
    site.expect_deleted(before).await;
    let leader = site.leader(FIRST).expect("a leader").number();
    if let Some(other) = site.machines(FIRST).iter().find(|machine| machine.number() != leader) {
        other.kill();
    }
    // A synchronous master stores these too, and responds that its slave is missing.
    for _ in 0..3 {
        site.send_elsewhere(FIRST, SEGMENT_BYTES as usize / 2).await;
    }
    pass(60).await;
    site.start_name(FIRST).await;
    site.expect_deleted(before + SEGMENT_BYTES).await;
}

async fn the_bucket_keeps_no_unread_message_for_which_the_disk_has_no_space(cell: Cell) {
    let site = cell.start_with(&TIERED).await;
    leave_unread(&site).await;
    let position = site.finish_segment().await;
    site.fill_disks_almost(84).await;
    site.expect_deleted(position).await;
    until("the alert fires", async || is_at_risk(&site)).await;
    assert_eq!(site.diagnostics().await.disk.lost_by, []);
    site.crowd_disks().await;
    site.skip_in_steps(73).await;
    until("the object has expired", async || !has_first_object(&site).await).await;
    assert_eq!(names(&site.diagnostics().await.disk.lost_by), ["billing Orders"]);
}
