//! `docs/operate/reset-offsets.md`

use std::time::Duration;

use sim::world::Machine;

use crate::fixture::*;

everywhere!(
    a_dropped_topic_keeps_no_segment_once_its_offsets_are_deleted in pair_pop,
    a_group_that_returns_to_a_topic_without_offsets_starts_anew in raft_grpc,
);

const CLICKS: &str = "Clicks";
const BOTH_TOPICS_CONSUMER: ConsumerSpec = ConsumerSpec { topics: &[ORDERS, CLICKS], ..ConsumerSpec::ALL };

/// Checks that no broker has an offset of `billing` in `Clicks`, and that each has those in `Orders`.
fn assert_offsets_deleted(cluster: &TestCluster) {
    for broker in cluster.machines(BROKER_A).iter().filter_map(Machine::broker) {
        let topics = broker.metadata.offsets.topics_of(BILLING);
        assert!(topics.contains(ORDERS) && !topics.contains(CLICKS), "{topics:?}");
    }
}

async fn a_dropped_topic_keeps_no_segment_once_its_offsets_are_deleted(cell: MatrixCell) {
    let mut cluster = cell.start().await;
    cluster.create_topic(CLICKS, 2).await;
    let listener = |body: &str, earlier| match (body, earlier) {
        ("failed", 0) => ListenerAction::RetryInTenMinutes,
        _ => ListenerAction::Done,
    };
    let before = cluster.start_consumer(ConsumerSpec { listener, ..BOTH_TOPICS_CONSUMER }).await;
    cluster.send_to(CLICKS, "click").await;
    cluster.send("failed").await;
    cluster.expect(BILLING, "click failed").await;
    before.stop().await;
    cluster.start_consumer(ConsumerSpec { listener, ..ConsumerSpec::ALL }).await;
    cluster.send_to(CLICKS, "unread-1 unread-2").await;
    // No consumer applies this reset.
    cluster.reset_offsets(BILLING, CLICKS, 0).await;
    sleep_secs(OFFSETS_SAVED_SECS).await;

    cluster.delete_offsets(BILLING, CLICKS).await;
    cluster.inject_outage(Outage::PowerCutOfAll).await;
    cluster.send_to(CLICKS, "unread-3 unread-4").await;
    cluster.send("order").await;
    cluster.expect(BILLING, "order").await;
    cluster.skip_time(Duration::from_mins(10));
    cluster.expect(BILLING, "failed").await;
    sleep_secs(OFFSETS_SAVED_SECS).await;
    cluster.expect_deleted(cluster.expire().await).await;
    assert_offsets_deleted(&cluster);
}

async fn a_group_that_returns_to_a_topic_without_offsets_starts_anew(cell: MatrixCell) {
    let cluster = cell.start().await;
    cluster.create_topic(CLICKS, 2).await;
    let before = cluster
        .start_consumer(ConsumerSpec {
            listener: |_, _| ListenerAction::RetryInTenMinutes,
            ..BOTH_TOPICS_CONSUMER
        })
        .await;
    cluster.send_to(CLICKS, "failed-1 failed-2").await;
    cluster.expect(BILLING, "failed-1 failed-2").await;
    sleep_secs(OFFSETS_SAVED_SECS).await;
    before.stop().await;
    let without = cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.send_to(CLICKS, "unread-1 unread-2").await;
    cluster.delete_offsets(BILLING, CLICKS).await;
    cluster.skip_time(Duration::from_mins(10));
    // A retry of a pull consumer is a message of its own, in the group's retry topic.
    cluster.expect(BILLING, if cell.protocol == Protocol::Pull { "failed-1 failed-2" } else { "" }).await;
    sleep_secs(90).await;
    cluster.expect_deleted(cluster.expire().await).await;
    assert_offsets_deleted(&cluster);

    without.stop().await;
    cluster.send_to(CLICKS, "unread-3 unread-4 last-1 last-2").await;
    cluster.start_consumer(BOTH_TOPICS_CONSUMER).await;
    // As in RocketMQ, a pop that starts at the end gets the last message of each queue.
    cluster.expect(BILLING, if cell.protocol == Protocol::Pull { "" } else { "last-1 last-2" }).await;
    cluster.send_to(CLICKS, "new-1 new-2").await;
    cluster.expect(BILLING, "new-1 new-2").await;
}
