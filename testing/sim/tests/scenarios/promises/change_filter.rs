//! `docs/develop/change-filter.md`

use protocol::{RemotingCommand, RequestCode};

use crate::stage::*;

everywhere!(
    a_deployment_that_adds_a_tag_skips_nothing,
    a_deployment_that_widens_a_condition_skips_nothing,
    the_wait_holds_through_restarts_and_failovers,
    a_limit_ends_the_wait_and_a_reset_brings_the_skipped_messages_back,
    the_filter_of_a_busy_member_counts,
    a_limit_of_zero_skips_at_once_until_it_is_taken_away,
    a_group_skips_a_tag_while_no_member_wants_it_and_that_is_reported,
    the_filter_of_a_killed_consumer_counts_for_a_minute,
    a_service_moves_to_a_clone_of_the_group_without_a_loss,
    a_retry_waits_for_a_member_with_its_topic,
    a_member_gets_its_retries_beside_a_second_service,
    a_retry_whose_topic_no_member_has_holds_up_no_other,
);

const OLD: Consumer = Consumer::of("paid");
/// It is slow, so that the old member asks for messages first.
const NEW: Consumer = Consumer { listener: |_, _| Reply::DoneAfter(2), ..Consumer::of("paid || refunded") };
/// Each queue gets both tags.
const MIXED: &str = "refunded-1 refunded-2 paid-1 paid-2";

async fn skips(site: &Site) -> Vec<diagnostics::FilterSkip> {
    site.diagnostics().await.messages.expect("the leader reports them").filter_skips
}

async fn deploy(cell: Cell, old: Consumer, new: Consumer) {
    let site = cell.start().await;
    let old = site.consume(old).await;
    site.consume(new).await;
    site.send(&format!("{MIXED} unwanted {}", numbered("refunded-later", 6))).await;
    pass(20).await;
    let changes = site.diagnostics().await.messages.expect("the leader reports them").filter_changes;
    assert_eq!(Vec::from_iter(changes.iter().map(|change| change.group.as_str())), [BILLING]);
    old.stop().await;
    site.expect(BILLING, &format!("{MIXED} {}", numbered("refunded-later", 6))).await;
    assert_eq!(skips(&site).await, []);
}

async fn a_deployment_that_adds_a_tag_skips_nothing(cell: Cell) {
    deploy(cell, OLD, NEW).await;
}

async fn a_deployment_that_widens_a_condition_skips_nothing(cell: Cell) {
    deploy(cell, Consumer::of("TAGS = 'paid'"), Consumer { filter: "TAGS IN ('paid', 'refunded')", ..NEW })
        .await;
}

async fn the_wait_holds_through_restarts_and_failovers(cell: Cell) {
    let mut site = cell.start().await;
    let old = site.consume(OLD).await;
    site.consume(NEW).await;
    pass(SAVED).await;
    let mut sent = String::new();
    for outage in [Outage::KillLeader, Outage::KillAll, Outage::RollingRestart] {
        site.outage(outage).await;
        let bodies = numbered(&format!("refunded-{outage:?}"), 4);
        site.send(&bodies).await;
        sent = format!("{sent} {bodies}");
        pass(5).await;
    }
    old.stop().await;
    site.expect_with_duplicates(BILLING, &sent).await;
}

/// A new member that takes one message, and then blocks.
const CANARY: Consumer = Consumer { listener: |_, _| Reply::DoneAfter(3_600), ..NEW };

async fn a_limit_ends_the_wait_and_a_reset_brings_the_skipped_messages_back(cell: Cell) {
    let site = cell.start_with(&[("filterChangeWaitSeconds", "30")]).await;
    site.create_topic(ORDERS, 1).await;
    let canary = site.consume(CANARY).await;
    // A pull consumer that starts later gets the only queue. In the other protocols the canary is busy.
    if cell.protocol != Protocol::Pull {
        site.send("refunded-0").await;
        site.expect(BILLING, "refunded-0").await;
    }
    let old = site.consume(OLD).await;
    site.send("refunded-1 paid-1").await;
    site.expect_nothing_for(BILLING, 15).await;
    site.expect(BILLING, "paid-1").await;
    let skipped_since = skips(&site).await[0].oldest_stored_ms;
    canary.kill();
    site.consume(NEW).await;
    old.stop().await;
    site.reset(BILLING, ORDERS, skipped_since).await;
    site.expect_with_duplicates(BILLING, "refunded-1 paid-1").await;
}

async fn the_filter_of_a_busy_member_counts(cell: Cell) {
    let mut site = cell.start().await;
    site.create_topic(ORDERS, 1).await;
    site.consume(Consumer { sends_heartbeats: false, ..CANARY }).await;
    site.send("paid-0").await;
    site.expect(BILLING, "paid-0").await;
    site.consume(OLD).await;
    pass(SAVED).await;
    site.outage(Outage::KillLeader).await;
    site.send("refunded-1").await;
    // Longer than a filter counts after a pop, or after a failover.
    pass(90).await;
    site.consume(NEW).await;
    site.expect_with_duplicates(BILLING, "refunded-1").await;
}

async fn a_limit_of_zero_skips_at_once_until_it_is_taken_away(cell: Cell) {
    let site = cell.start_with(&[("filterChangeWaitSeconds", "0")]).await;
    site.consume(OLD).await;
    site.consume(NEW).await.kill();
    let began = tokio::time::Instant::now();
    site.send(MIXED).await;
    let got = site.expect(BILLING, "paid-1 paid-2").await;
    assert!(got.iter().all(|one| (one.at - began).as_secs() < 5));
    site.set("filterChangeWaitSeconds", "").await;
    site.consume(NEW).await.kill();
    site.send(MIXED).await;
    site.expect_nothing_for(BILLING, 10).await;
}

async fn a_group_skips_a_tag_while_no_member_wants_it_and_that_is_reported(cell: Cell) {
    let site = cell.start().await;
    site.consume(OLD).await;
    site.consume(NEW).await.stop().await;
    site.send(MIXED).await;
    site.expect(BILLING, "paid-1 paid-2").await;
    assert_eq!(skips(&site).await[0].absent_filter.as_deref(), Some("paid || refunded"));
}

async fn the_filter_of_a_killed_consumer_counts_for_a_minute(cell: Cell) {
    let site = cell.start().await;
    site.consume(OLD).await;
    site.consume(NEW).await.kill();
    site.send(MIXED).await;
    site.expect_nothing_for(BILLING, 45).await;
    // Two pull consumers leave the old one no queue.
    site.consume(NEW).await;
    site.consume(NEW).await;
    site.expect(BILLING, MIXED).await;
}

async fn a_service_moves_to_a_clone_of_the_group_without_a_loss(cell: Cell) {
    let site = cell.start().await;
    site.age_orders().await;
    let (paid, refunds) = (site.consume(OLD).await, site.consume(Consumer::of("refunded")).await);
    paid.stop().await;
    refunds.stop().await;
    site.send(MIXED).await;
    site.create_group(protocol::body::SubscriptionGroupConfig::new("refunds")).await;
    let clone = RemotingCommand::request(RequestCode::CloneGroupOffset).with_ext("topic", ORDERS);
    site.ask(
        clone.with_ext("srcGroup", BILLING).with_ext("destGroup", "refunds").with_ext("offline", "true"),
    )
    .await;
    site.consume(OLD).await;
    site.consume(Consumer { group: "refunds", ..Consumer::of("refunded") }).await;
    site.expect(BILLING, "paid-1 paid-2").await;
    site.expect("refunds", "refunded-1 refunded-2").await;
}

/// Fails each order once.
const FAILING: Consumer = Consumer {
    listener: |_, earlier| if earlier == 0 { Reply::RetrySoon } else { Reply::Done },
    ..Consumer::ALL
};
/// A second service in the group.
const MAILER: Consumer =
    Consumer { topics: &["Mails"], listener: |body, _| panic!("the mailer got {body}"), ..Consumer::ALL };

/// The later pull consumer is assigned the retry queue.
async fn a_retry_waits_for_a_member_with_its_topic(cell: Cell) {
    let mut site = cell.start().await;
    site.create_topic("Mails", 2).await;
    site.consume(FAILING).await;
    site.send("order-1 order-2").await;
    site.expect(BILLING, "order-1 order-2").await;
    let mailer = site.consume(MAILER).await;
    pass(30).await;
    site.outage(Outage::KillLeader).await;
    pass(100).await;
    mailer.stop().await;
    site.expect_with_duplicates(BILLING, "order-1 order-2").await;
}

async fn a_member_gets_its_retries_beside_a_second_service(cell: Cell) {
    let site = cell.start().await;
    site.create_topic("Mails", 2).await;
    site.create_topic(ORDERS, 1).await;
    site.consume(MAILER).await;
    site.consume(FAILING).await;
    site.send("order").await;
    let got = site.expect(BILLING, "order order").await;
    assert!((got[1].at - got[0].at).as_secs() < 13, "{:?}", got[1].at - got[0].at);
}

async fn a_retry_whose_topic_no_member_has_holds_up_no_other(cell: Cell) {
    let site = cell.start().await;
    for topic in ["Mails", "Refunds"] {
        site.create_topic(topic, 1).await;
    }
    let billing = site.consume(FAILING).await;
    site.send("order").await;
    site.expect(BILLING, "order").await;
    billing.stop().await;
    site.consume(Consumer { topics: &["Refunds"], ..MAILER }).await;
    site.consume(Consumer { topics: &["Mails"], ..FAILING }).await;
    site.send_to("Mails", "mail").await;
    // Only pull consumers have one retry queue for all topics.
    site.expect(BILLING, if cell.protocol == Protocol::Pull { "order mail mail" } else { "mail mail" }).await;
}
