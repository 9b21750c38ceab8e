//! `docs/operate/full-disk.md`

use std::time::Duration;

use diagnostics::UnreadMessages;
use futures_util::future::join_all;
use protocol::body::SubscriptionGroupConfig;
use protocol::message::MessageView;
use protocol::topic::DEAD_LETTERS_GROUP;
use protocol::{RemotingCommand, RequestCode};
use serde_json::json;
use sim::run::ServerLogs;
use sim::world::{Machine, SEGMENT_BYTES};
use trireme_client::Decision;

use super::guarantees::fail_once;
use crate::fixture::*;

everywhere!(
    read_messages_expire_at_four_o_clock_or_when_the_disk_needs_the_space in master_grpc,
    unread_messages_outlive_their_expiry_until_they_are_read in raft_pull,
    a_retention_without_a_plus_sign_deletes_unread_messages in master_pop,
    an_open_dead_letter_outlives_its_expiry_until_its_group_is_deleted in pair_grpc,
    unread_messages_stay_on_a_disk_that_other_files_fill in master_pull,
    unread_messages_stay_in_the_bucket_beside_a_disk_that_other_files_fill in pair_pop,
    pending_messages_leave_the_segments_of_an_abandoned_group_before_sends_need_them in raft_grpc,
    a_disk_under_pressure_loses_only_the_oldest_unread_messages in pair_pull,
    a_lite_topic_stays_until_its_group_has_subscribed_and_read_it in raft_pop,
    the_alert_comes_a_day_before_unread_messages_can_be_deleted in master_grpc,
    an_abandoned_group_stops_no_send_and_is_named in raft_pull,
    an_abandoned_group_stops_no_burst_on_a_disk_for_five_segments in master_pop,
    an_abandoned_group_causes_no_error_when_other_files_grow_at_once in pair_grpc,
    a_full_disk_refuses_sends_keeps_messages_and_recovers in master_pull,
    retries_pass_a_disk_that_refuses_sends_and_wait_on_a_fuller_one in pair_pop,
    consumers_drain_a_disk_without_a_free_byte in raft_grpc,
    a_ring_buffer_deletes_messages_before_they_expire in pair_pull,
    retention_deletes_no_pending_message in raft_pop,
    a_topic_that_tiered_storage_keeps_holds_no_segment in master_grpc,
    a_full_disk_gives_up_uploaded_segments_and_no_message_expires_earlier in raft_pull,
    a_disk_under_pressure_strands_no_replica_that_was_down_for_a_moment in raft_pop,
    the_bucket_keeps_no_unread_message_for_which_the_disk_has_no_space in master_pop,
);

pub(super) const TIERED: [(&str, &str); 3] = [
    ("messageStorePlugIn", "org.apache.rocketmq.tieredstore.TieredMessageStore"),
    ("objectStoreEndpoint", "memory"),
    ("tieredStoreDeleteFileInterval", "10000"),
];

fn names(readers: &[UnreadMessages]) -> Vec<String> {
    readers.iter().map(|reader| format!("{} {}", reader.group, reader.topic)).collect()
}

/// Has `billing` start on the topic, stop, and miss two messages.
async fn leave_unread(cluster: &TestCluster) {
    cluster.start_consumer(ConsumerSpec::ALL).await.stop().await;
    cluster.send("unread-1 unread-2").await;
    sleep_secs(OFFSETS_SAVED_SECS).await;
}

/// The replicas' Raft terms. Every leadership transfer raises them.
fn terms(cluster: &TestCluster) -> Vec<u64> {
    let logs = cluster.machines(BROKER_A).iter().filter_map(|machine| machine.broker()?.raft_log());
    logs.map(|log| log.status().borrow().term).collect()
}

/// The value of the metric behind the alert `UnreadMessagesAtRisk`.
fn is_at_risk(cluster: &TestCluster) -> bool {
    cluster.leader(BROKER_A).and_then(Machine::broker).expect("a leader").store.is_unread_at_risk()
}

async fn delete_expired(cluster: &TestCluster) {
    cluster.call_leaders(RemotingCommand::request(RequestCode::DeleteExpiredCommitLog)).await;
}

async fn read_messages_expire_at_four_o_clock_or_when_the_disk_needs_the_space(cell: MatrixCell) {
    let cluster = cell.start().await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.send("one two").await;
    cluster.expect(BILLING, "one two").await;
    let first = cluster.finish_segment().await;
    cluster.skip_days_until(3).await;
    cluster.expect_retained(first).await;
    cluster.skip_time(Duration::from_hours(1));
    cluster.expect_deleted(first).await;

    let second = cluster.finish_segment().await;
    cluster.skip_days_until(12).await;
    cluster.fill_disks(80).await;
    cluster.expect_deleted(second).await;
}

async fn unread_messages_outlive_their_expiry_until_they_are_read(cell: MatrixCell) {
    let mut cluster = cell.start().await;
    leave_unread(&cluster).await;
    let position = cluster.expire().await;
    cluster.inject_outage(Outage::KillAll).await;
    delete_expired(&cluster).await;
    cluster.expect_retained(position).await;
    assert_eq!(names(&cluster.diagnostics().await.disk.held_by), ["billing Orders"]);
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "unread-1 unread-2").await;
    cluster.expect_deleted(position).await;
    assert_eq!(cluster.diagnostics().await.disk.lost_by, []);
}

async fn a_retention_without_a_plus_sign_deletes_unread_messages(cell: MatrixCell) {
    let cluster = cell.start().await;
    leave_unread(&cluster).await;
    let position = cluster.finish_segment().await;
    cluster.set_config("fileReservedTime", "+24").await;
    cluster.skip_time(Duration::from_hours(28));
    delete_expired(&cluster).await;
    cluster.expect_retained(position).await;
    cluster.set_config("fileReservedTime", "24").await;
    cluster.expect_deleted(position).await;
}

async fn an_open_dead_letter_outlives_its_expiry_until_its_group_is_deleted(cell: MatrixCell) {
    let cluster = cell.start().await;
    let consumer =
        ConsumerSpec { retries: Some(0), listener: |_, _| ListenerAction::RetrySoon, ..ConsumerSpec::ALL };
    let consumer = cluster.start_consumer(consumer).await;
    cluster.send("poison").await;
    cluster.expect(BILLING, "poison").await;
    cluster.expect_nothing_for(BILLING, 30).await;
    consumer.stop().await;
    let position = cluster.expire().await;
    cluster.expect_retained(position).await;
    assert_eq!(
        names(&cluster.diagnostics().await.disk.held_by),
        [format!("{DEAD_LETTERS_GROUP} %DLQ%billing")]
    );
    cluster.delete_group(BILLING).await;
    cluster.expect_deleted(position).await;
}

async fn unread_messages_stay_on_a_disk_that_other_files_fill(cell: MatrixCell) {
    let cluster = cell.start().await;
    leave_unread(&cluster).await;
    let position = cluster.expire().await;
    // The lower levels need no deletion, and at the higher ones no deletion would allow sends.
    for percent in [83, 87, 89, 92, 99] {
        cluster.fill_disks(percent).await;
        delete_expired(&cluster).await;
        cluster.expect_retained(position).await;
        assert_eq!(cluster.accepts_sends(BROKER_A).await, percent < 90, "at {percent} %");
    }
    cluster.fill_disks(50).await;
    assert_eq!(names(&cluster.diagnostics().await.disk.held_by), ["billing Orders"]);
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "unread-1 unread-2").await;
    cluster.expect_deleted(position).await;
}

async fn unread_messages_stay_in_the_bucket_beside_a_disk_that_other_files_fill(cell: MatrixCell) {
    let cluster = cell.start_with(&TIERED).await;
    leave_unread(&cluster).await;
    let position = cluster.finish_segment().await;
    cluster.fill_disks(87).await;
    cluster.expect_deleted(position).await;
    cluster.skip_in_steps(80).await;
    assert_eq!(cluster.diagnostics().await.disk.lost_by, []);
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "unread-1 unread-2").await;
}

async fn pending_messages_leave_the_segments_of_an_abandoned_group_before_sends_need_them(cell: MatrixCell) {
    let cluster = cell.start().await;
    leave_unread(&cluster).await;
    let shop = cluster.start_transaction_producer(Decision::Unknown).await;
    cluster.begin_transaction(&shop, "half").await;
    shop.kill();
    let position = cluster.expire().await;
    let pin = || {
        cluster.leader(BROKER_A).and_then(Machine::broker).expect("a leader").store.first_pending_position()
    };
    assert!(pin() < position);
    cluster.fill_disks(84).await;
    assert!(pin() >= position);
    cluster.expect_retained(position).await;
}

async fn a_disk_under_pressure_loses_only_the_oldest_unread_messages(cell: MatrixCell) {
    let cluster = cell.start().await;
    leave_unread(&cluster).await;
    let first = cluster.finish_segment().await;
    cluster.send("later-1 later-2").await;
    let second = cluster.finish_segment().await;
    cluster.send("later-3").await;
    cluster.expire().await;
    cluster.fill_disks_above_watermark().await;
    cluster.expect_deleted(first).await;
    cluster.expect_retained(second).await;
    assert_eq!(names(&cluster.diagnostics().await.disk.lost_by), ["billing Orders"]);
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "later-1 later-2 later-3").await;
}

async fn a_lite_topic_stays_until_its_group_has_subscribed_and_read_it(cell: MatrixCell) {
    let cluster = cell.start_with(&[("enableLmq", "true"), ("enableMultiDispatch", "true")]).await;
    cluster.create_topic_with("Mail", 1, "+message.type=LITE").await;
    let mut group = SubscriptionGroupConfig::new("devices");
    group.attributes = [("+lite.bind.topic".to_owned(), "Mail".to_owned())].into_iter().collect();
    cluster.create_group(group).await;
    cluster
        .producer()
        .send(TestMessage { topic: "Mail", lite_topic: Some("device"), ..TestMessage::new("letter") })
        .await;
    let position = cluster.expire().await;
    cluster.expect_retained(position).await;
    assert_eq!(names(&cluster.diagnostics().await.disk.held_by), ["devices Mail"]);

    let set = json!({ "subscriptionSet": [{
        "action": "PARTIAL_ADD", "clientId": "phone", "group": "devices", "topic": "Mail", "liteTopicSet": ["device"], "version": 0,
    }] });
    cluster
        .call_leaders(RemotingCommand::request(RequestCode::LiteSubscriptionCtl).with_body(set.to_string()))
        .await;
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
    let popped = cluster.call_leaders(request(RequestCode::PopLiteMessage, &pop)).await;
    assert_eq!(MessageView::parse(&popped.body).expect("a record").body, b"letter");
    let handle = format!(
        "0 {} 60000 999 0 {} 0 0",
        popped.ext_fields.get("popTime").expect("a time"),
        BROKER_A.name()
    );
    let ack = [("queueId", "0"), ("offset", "0"), ("extraInfo", handle.as_str()), ("liteTopic", "device")];
    cluster.call_leaders(request(RequestCode::AckMessage, &ack)).await;
    cluster.expect_deleted(position).await;
}

async fn the_alert_comes_a_day_before_unread_messages_can_be_deleted(cell: MatrixCell) {
    let cluster = cell.start().await;
    leave_unread(&cluster).await;
    cluster.finish_segment().await;
    cluster.fill_disks(70).await;
    assert!(!is_at_risk(&cluster), "the messages are new");
    cluster.skip_time(Duration::from_hours(49));
    wait_until("the alert fires", async || is_at_risk(&cluster)).await;
    cluster.fill_disks(50).await;
    assert!(!is_at_risk(&cluster), "the disk has space");
    cluster.fill_disks(70).await;
    assert!(is_at_risk(&cluster));
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "unread-1 unread-2").await;
    wait_until("the alert ends", async || !is_at_risk(&cluster)).await;
}

async fn an_abandoned_group_stops_no_burst_on_a_disk_for_five_segments(cell: MatrixCell) {
    const SENDERS: u64 = 8;
    const BYTES: u64 = 64 << 10;
    let cluster = cell.start().await;
    cluster.shrink_disks(5);
    leave_unread(&cluster).await;
    let (errors, terms_before) = (ServerLogs::errors(), terms(&cluster));
    // Each burst fits beside the last segment, and not beside those of the burst before it.
    for _ in 0..4 {
        let send = async |_| {
            for _ in 0..SEGMENT_BYTES * 3 / 2 / SENDERS / BYTES {
                assert_eq!(cluster.send_filler(BROKER_A, BYTES as usize).await, Some(0));
            }
        };
        join_all((0..SENDERS).map(send)).await;
        cluster.send("unread").await;
        cluster.skip_days_until(12).await;
    }
    assert_eq!(names(&cluster.diagnostics().await.disk.lost_by), ["billing Orders"]);
    assert_eq!((ServerLogs::errors(), terms(&cluster)), (errors, terms_before));
}

async fn an_abandoned_group_causes_no_error_when_other_files_grow_at_once(cell: MatrixCell) {
    let cluster = cell.start().await;
    leave_unread(&cluster).await;
    cluster.finish_segment().await;
    cluster.expire().await;
    let (errors, terms_before) = (ServerLogs::errors(), terms(&cluster));
    // Only the segments that the group pins take the leader's disk over the limit.
    cluster.overfill_leader(85).await;
    cluster.expect_retained(SEGMENT_BYTES).await;
    assert_eq!((ServerLogs::errors(), terms(&cluster)), (errors, terms_before));
}

async fn an_abandoned_group_stops_no_send_and_is_named(cell: MatrixCell) {
    let cluster = cell.start().await;
    leave_unread(&cluster).await;
    let position = cluster.expire().await;
    // The segment that the group pins takes the disks above the limit for sends.
    cluster.fill_disks(90).await;
    cluster.expect_deleted(position).await;
    wait_until("sends are accepted", async || cluster.accepts_sends(BROKER_A).await).await;
    assert_eq!(names(&cluster.diagnostics().await.disk.lost_by), ["billing Orders"]);
    cluster.send("new").await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "new").await;
}

async fn a_full_disk_refuses_sends_keeps_messages_and_recovers(cell: MatrixCell) {
    let cluster = cell.start().await;
    cluster.send("one two").await;
    let position = cluster.finish_segment().await;
    cluster.fill_disks(88).await;
    cluster.send("three").await;
    cluster.fill_disks(92).await;
    assert_eq!(cluster.send_filler(BROKER_A, 1).await, Some(14));
    let refusal =
        cluster.producer().try_send(TestMessage::new("refused")).await.expect_err("the disk is full");
    assert!(refusal.contains("diskSpaceWarningLevelRatio"), "{refusal}");
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "one two three").await;
    cluster.expect_retained(position).await;
    cluster.fill_disks(50).await;
    cluster.send("four").await;
    cluster.expect(BILLING, "four").await;
}

async fn retries_pass_a_disk_that_refuses_sends_and_wait_on_a_fuller_one(cell: MatrixCell) {
    let cluster = cell.start().await;
    cluster.send("failed").await;
    cluster.send_due_in("timer", 1_200).await;
    cluster.send_with_level("level", 15).await;
    cluster.fill_disks(92).await;
    cluster.start_consumer(ConsumerSpec { listener: fail_once, ..ConsumerSpec::ALL }).await;
    cluster.expect(BILLING, "failed").await;
    cluster.skip_time(Duration::from_mins(10));
    cluster.expect(BILLING, "failed").await;
    cluster.fill_disks(97).await;
    cluster.skip_time(Duration::from_mins(10));
    cluster.expect_nothing_for(BILLING, 20).await;
    cluster.fill_disks(50).await;
    cluster.expect(BILLING, "timer level").await;
}

async fn consumers_drain_a_disk_without_a_free_byte(cell: MatrixCell) {
    let cluster = cell.start().await;
    leave_unread(&cluster).await;
    cluster.fill_disks(100).await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "unread-1 unread-2").await;
    cluster.fill_disks(50).await;
    cluster.send("new").await;
    cluster.expect_with_duplicates(BILLING, "new").await;
}

async fn a_ring_buffer_deletes_messages_before_they_expire(cell: MatrixCell) {
    let cluster = cell.start_with(&[("cleanFileForciblyEnable", "true")]).await;
    leave_unread(&cluster).await;
    let position = cluster.finish_segment().await;
    cluster.fill_disks(83).await;
    cluster.expect_retained(position).await;
    cluster.fill_disks(87).await;
    cluster.expect_deleted(position).await;
    cluster.send("new").await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "new").await;
}

async fn retention_deletes_no_pending_message(cell: MatrixCell) {
    let mut cluster = cell.start_with(&[("fileReservedTime", "0")]).await;
    let shop = cluster.start_transaction_producer(Decision::Unknown).await;
    cluster
        .start_consumer(ConsumerSpec {
            topics: &[ORDERS, TestCluster::PAYMENTS],
            listener: fail_once,
            ..ConsumerSpec::ALL
        })
        .await;
    cluster.send("failed").await;
    cluster.expect(BILLING, "failed").await;
    cluster.send_due_in("timer", 600).await;
    cluster.send_with_level("level", 14).await;
    let half = cluster.begin_transaction(&shop, "half").await;
    let position = cluster.finish_segment().await;
    cluster.fill_disks(88).await;
    cluster.expect_deleted(position).await;
    cluster.inject_outage(Outage::KillLeader).await;
    cluster.end_transaction(&half, Decision::Commit).await;
    cluster.expect(BILLING, "half").await;
    cluster.skip_time(Duration::from_mins(10));
    cluster.expect(BILLING, "failed timer level").await;
}

async fn a_topic_that_tiered_storage_keeps_holds_no_segment(cell: MatrixCell) {
    let cluster = cell.start_with(&[&TIERED[..], &[("tieredStoreFileReservedTime", "720")]].concat()).await;
    leave_unread(&cluster).await;
    cluster.expect_deleted(cluster.expire().await).await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "unread-1 unread-2").await;
}

/// Whether the bucket still has the first segment.
pub(super) async fn has_first_object(cluster: &TestCluster) -> bool {
    cluster.diagnostics().await.tiered.expect("a bucket").uploaded_from == 0
}

async fn a_full_disk_gives_up_uploaded_segments_and_no_message_expires_earlier(cell: MatrixCell) {
    let cluster = cell.start_with(&[&TIERED[..], &[("tieredStoreFileReservedTime", "1")]].concat()).await;
    leave_unread(&cluster).await;
    cluster.finish_segment().await;
    let position = cluster.finish_segment().await;
    cluster.fill_disks(90).await;
    cluster.expect_deleted(position).await;
    wait_until("sends are accepted", async || cluster.accepts_sends(BROKER_A).await).await;
    // The disk would have kept them for `fileReservedTime`, and with free space until they are read.
    cluster.skip_in_steps(70).await;
    assert!(has_first_object(&cluster).await);
    cluster.fill_disks(50).await;
    cluster.skip_in_steps(10).await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "unread-1 unread-2").await;
    wait_until("the object has expired", async || !has_first_object(&cluster).await).await;
    assert_eq!(cluster.diagnostics().await.disk.lost_by, []);
}

async fn a_disk_under_pressure_strands_no_replica_that_was_down_for_a_moment(cell: MatrixCell) {
    let mut cluster = cell.start_with(&TIERED).await;
    let before = cluster.finish_segment().await;
    cluster.fill_disks(86).await;
    cluster.expect_deleted(before).await;
    let leader = cluster.leader(BROKER_A).expect("a leader").number();
    if let Some(other) = cluster.machines(BROKER_A).iter().find(|machine| machine.number() != leader) {
        other.kill();
    }
    // A synchronous master stores these too, and responds that its slave is missing.
    for _ in 0..3 {
        cluster.send_filler(BROKER_A, SEGMENT_BYTES as usize / 2).await;
    }
    sleep_secs(60).await;
    cluster.start_broker_name(BROKER_A).await;
    cluster.expect_deleted(before + SEGMENT_BYTES).await;
}

async fn the_bucket_keeps_no_unread_message_for_which_the_disk_has_no_space(cell: MatrixCell) {
    let cluster = cell.start_with(&TIERED).await;
    leave_unread(&cluster).await;
    let position = cluster.finish_segment().await;
    cluster.fill_disks_almost(84).await;
    cluster.expect_deleted(position).await;
    wait_until("the alert fires", async || is_at_risk(&cluster)).await;
    assert_eq!(cluster.diagnostics().await.disk.lost_by, []);
    cluster.fill_disks_above_watermark().await;
    cluster.skip_in_steps(73).await;
    wait_until("the object has expired", async || !has_first_object(&cluster).await).await;
    assert_eq!(names(&cluster.diagnostics().await.disk.lost_by), ["billing Orders"]);
}
