//! `docs/operate/reset-offsets.md`

use std::time::Duration;

use sim::world::Machine;

use crate::stage::*;

everywhere!(
    a_dropped_topic_keeps_no_segment_once_its_offsets_are_deleted,
    a_group_that_returns_to_a_topic_without_offsets_begins_anew,
);

const CLICKS: &str = "Clicks";
const OF_BOTH: Consumer = Consumer { topics: &[ORDERS, CLICKS], ..Consumer::ALL };

/// Checks that no broker has an offset of `billing` in `Clicks`, and that each has those in `Orders`.
fn assert_forgotten(site: &Site) {
    for broker in site.machines(FIRST).iter().filter_map(Machine::broker) {
        let topics = broker.offsets.topics_of(BILLING);
        assert!(topics.contains(ORDERS) && !topics.contains(CLICKS), "{topics:?}");
    }
}

async fn a_dropped_topic_keeps_no_segment_once_its_offsets_are_deleted(cell: Cell) {
    let mut site = cell.start().await;
    site.create_topic(CLICKS, 2).await;
    let listener = |body: &str, earlier| match (body, earlier) {
        ("failed", 0) => Reply::RetryInTenMinutes,
        _ => Reply::Done,
    };
    let before = site.consume(Consumer { listener, ..OF_BOTH }).await;
    site.send_to(CLICKS, "click").await;
    site.send("failed").await;
    site.expect(BILLING, "click failed").await;
    before.stop().await;
    site.consume(Consumer { listener, ..Consumer::ALL }).await;
    site.send_to(CLICKS, "unread-1 unread-2").await;
    // No consumer takes this reset.
    site.reset(BILLING, CLICKS, 0).await;
    pass(SAVED).await;

    site.delete_offsets(BILLING, CLICKS).await;
    site.outage(Outage::PowerCutOfAll).await;
    site.send_to(CLICKS, "unread-3 unread-4").await;
    site.send("order").await;
    site.expect(BILLING, "order").await;
    site.skip(Duration::from_mins(10));
    site.expect(BILLING, "failed").await;
    pass(SAVED).await;
    site.expect_deleted(site.expire().await).await;
    assert_forgotten(&site);
}

async fn a_group_that_returns_to_a_topic_without_offsets_begins_anew(cell: Cell) {
    let site = cell.start().await;
    site.create_topic(CLICKS, 2).await;
    let before = site.consume(Consumer { listener: |_, _| Reply::RetryInTenMinutes, ..OF_BOTH }).await;
    site.send_to(CLICKS, "failed-1 failed-2").await;
    site.expect(BILLING, "failed-1 failed-2").await;
    pass(SAVED).await;
    before.stop().await;
    let without = site.consume(Consumer::ALL).await;
    site.send_to(CLICKS, "unread-1 unread-2").await;
    site.delete_offsets(BILLING, CLICKS).await;
    site.skip(Duration::from_mins(10));
    // A retry of a pull consumer is a message of its own, in the group's retry topic.
    site.expect(BILLING, if cell.protocol == Protocol::Pull { "failed-1 failed-2" } else { "" }).await;
    pass(90).await;
    site.expect_deleted(site.expire().await).await;
    assert_forgotten(&site);

    without.stop().await;
    site.send_to(CLICKS, "unread-3 unread-4 last-1 last-2").await;
    site.consume(OF_BOTH).await;
    // As in RocketMQ, a pop that asks for the end gets the last message of each queue.
    site.expect(BILLING, if cell.protocol == Protocol::Pull { "" } else { "last-1 last-2" }).await;
    site.send_to(CLICKS, "new-1 new-2").await;
    site.expect(BILLING, "new-1 new-2").await;
}
