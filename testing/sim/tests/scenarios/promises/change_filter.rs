//! `docs/develop/change-filter.md`

use protocol::{RemotingCommand, RequestCode};

use crate::fixture::*;

everywhere!(
    a_deployment_that_adds_a_tag_skips_nothing in pair_grpc,
    a_deployment_that_widens_a_condition_skips_nothing in master_pull,
    the_wait_holds_through_restarts_and_failovers in raft_pop,
    a_limit_ends_the_wait_and_a_reset_brings_the_skipped_messages_back in pair_pop,
    the_filter_of_a_busy_member_counts in raft_grpc,
    a_limit_of_zero_skips_at_once_until_it_is_taken_away in pair_pull,
    a_group_skips_a_tag_while_no_member_wants_it_and_that_is_reported in raft_pop,
    the_filter_of_a_killed_consumer_counts_for_a_minute in master_grpc,
    a_service_moves_to_a_clone_of_the_group_without_a_loss in raft_pull,
    a_retry_waits_for_a_member_with_its_topic in master_pop,
    a_member_gets_its_retries_beside_a_second_service in pair_grpc,
    a_retry_whose_topic_no_member_has_holds_up_no_other in master_pull,
);

const OLD: ConsumerSpec = ConsumerSpec::with_filter("paid");
/// The new member is slow, so that the old one requests messages first.
const NEW: ConsumerSpec = ConsumerSpec {
    listener: |_, _| ListenerAction::DoneAfter(2),
    ..ConsumerSpec::with_filter("paid || refunded")
};
/// Each queue gets both tags.
const MIXED: &str = "refunded-1 refunded-2 paid-1 paid-2";

async fn skips(cluster: &TestCluster) -> Vec<diagnostics::FilterSkip> {
    cluster.diagnostics().await.messages.expect("the leader reports them").filter_skips
}

async fn deploy(cell: MatrixCell, old: ConsumerSpec, new: ConsumerSpec) {
    let cluster = cell.start().await;
    let old = cluster.start_consumer(old).await;
    cluster.start_consumer(new).await;
    cluster.send(&format!("{MIXED} unwanted {}", numbered("refunded-later", 6))).await;
    sleep_secs(20).await;
    let changes = cluster.diagnostics().await.messages.expect("the leader reports them").filter_changes;
    assert_eq!(Vec::from_iter(changes.iter().map(|change| change.group.as_str())), [BILLING]);
    old.stop().await;
    cluster.expect(BILLING, &format!("{MIXED} {}", numbered("refunded-later", 6))).await;
    assert_eq!(skips(&cluster).await, []);
}

async fn a_deployment_that_adds_a_tag_skips_nothing(cell: MatrixCell) {
    deploy(cell, OLD, NEW).await;
}

async fn a_deployment_that_widens_a_condition_skips_nothing(cell: MatrixCell) {
    deploy(
        cell,
        ConsumerSpec::with_filter("TAGS = 'paid'"),
        ConsumerSpec { filter: "TAGS IN ('paid', 'refunded')", ..NEW },
    )
    .await;
}

async fn the_wait_holds_through_restarts_and_failovers(cell: MatrixCell) {
    let mut cluster = cell.start().await;
    let old = cluster.start_consumer(OLD).await;
    cluster.start_consumer(NEW).await;
    sleep_secs(OFFSETS_SAVED_SECS).await;
    let mut sent = String::new();
    for outage in [Outage::KillLeader, Outage::KillAll, Outage::RollingRestart] {
        cluster.inject_outage(outage).await;
        let bodies = numbered(&format!("refunded-{outage:?}"), 4);
        cluster.send(&bodies).await;
        sent = format!("{sent} {bodies}");
        sleep_secs(5).await;
    }
    old.stop().await;
    cluster.expect_with_duplicates(BILLING, &sent).await;
}

/// A new member that takes one message, and then blocks.
const CANARY: ConsumerSpec = ConsumerSpec { listener: |_, _| ListenerAction::DoneAfter(3_600), ..NEW };

async fn a_limit_ends_the_wait_and_a_reset_brings_the_skipped_messages_back(cell: MatrixCell) {
    let cluster = cell.start_with(&[("filterChangeWaitSeconds", "30")]).await;
    cluster.create_topic(ORDERS, 1).await;
    let canary = cluster.start_consumer(CANARY).await;
    // A pull consumer that starts later gets the only queue. In the other protocols the canary is busy.
    if cell.protocol != Protocol::Pull {
        cluster.send("refunded-0").await;
        cluster.expect(BILLING, "refunded-0").await;
    }
    let old = cluster.start_consumer(OLD).await;
    cluster.send("refunded-1 paid-1").await;
    cluster.expect_nothing_for(BILLING, 15).await;
    cluster.expect(BILLING, "paid-1").await;
    let skipped_since = skips(&cluster).await[0].oldest_stored_ms;
    canary.kill();
    cluster.start_consumer(NEW).await;
    old.stop().await;
    cluster.reset_offsets(BILLING, ORDERS, skipped_since).await;
    cluster.expect_with_duplicates(BILLING, "refunded-1 paid-1").await;
}

async fn the_filter_of_a_busy_member_counts(cell: MatrixCell) {
    let mut cluster = cell.start().await;
    cluster.create_topic(ORDERS, 1).await;
    cluster.start_consumer(ConsumerSpec { sends_heartbeats: false, ..CANARY }).await;
    cluster.send("paid-0").await;
    cluster.expect(BILLING, "paid-0").await;
    cluster.start_consumer(OLD).await;
    sleep_secs(OFFSETS_SAVED_SECS).await;
    cluster.inject_outage(Outage::KillLeader).await;
    cluster.send("refunded-1").await;
    // Longer than a filter counts after a pop, or after a failover.
    sleep_secs(90).await;
    cluster.start_consumer(NEW).await;
    cluster.expect_with_duplicates(BILLING, "refunded-1").await;
}

async fn a_limit_of_zero_skips_at_once_until_it_is_taken_away(cell: MatrixCell) {
    let cluster = cell.start_with(&[("filterChangeWaitSeconds", "0")]).await;
    cluster.start_consumer(OLD).await;
    cluster.start_consumer(NEW).await.kill();
    let started = tokio::time::Instant::now();
    cluster.send(MIXED).await;
    let got = cluster.expect(BILLING, "paid-1 paid-2").await;
    assert!(got.iter().all(|one| (one.at - started).as_secs() < 5));
    cluster.set_config("filterChangeWaitSeconds", "").await;
    cluster.start_consumer(NEW).await.kill();
    cluster.send(MIXED).await;
    cluster.expect_nothing_for(BILLING, 10).await;
}

async fn a_group_skips_a_tag_while_no_member_wants_it_and_that_is_reported(cell: MatrixCell) {
    let cluster = cell.start().await;
    cluster.start_consumer(OLD).await;
    cluster.start_consumer(NEW).await.stop().await;
    cluster.send(MIXED).await;
    cluster.expect(BILLING, "paid-1 paid-2").await;
    assert_eq!(skips(&cluster).await[0].absent_filter.as_deref(), Some("paid || refunded"));
}

async fn the_filter_of_a_killed_consumer_counts_for_a_minute(cell: MatrixCell) {
    let cluster = cell.start().await;
    cluster.start_consumer(OLD).await;
    cluster.start_consumer(NEW).await.kill();
    cluster.send(MIXED).await;
    cluster.expect_nothing_for(BILLING, 45).await;
    // Two pull consumers leave the old one no queue.
    cluster.start_consumer(NEW).await;
    cluster.start_consumer(NEW).await;
    cluster.expect(BILLING, MIXED).await;
}

async fn a_service_moves_to_a_clone_of_the_group_without_a_loss(cell: MatrixCell) {
    let cluster = cell.start().await;
    cluster.age_orders().await;
    let (paid, refunds) = (
        cluster.start_consumer(OLD).await,
        cluster.start_consumer(ConsumerSpec::with_filter("refunded")).await,
    );
    paid.stop().await;
    refunds.stop().await;
    cluster.send(MIXED).await;
    cluster.create_group(protocol::body::SubscriptionGroupConfig::new("refunds")).await;
    let clone = RemotingCommand::request(RequestCode::CloneGroupOffset).with_ext("topic", ORDERS);
    cluster
        .call_leaders(
            clone.with_ext("srcGroup", BILLING).with_ext("destGroup", "refunds").with_ext("offline", "true"),
        )
        .await;
    cluster.start_consumer(OLD).await;
    cluster.start_consumer(ConsumerSpec { group: "refunds", ..ConsumerSpec::with_filter("refunded") }).await;
    cluster.expect(BILLING, "paid-1 paid-2").await;
    cluster.expect("refunds", "refunded-1 refunded-2").await;
}

/// Fails each order once.
const FAILING: ConsumerSpec = ConsumerSpec {
    listener: |_, earlier| if earlier == 0 { ListenerAction::RetrySoon } else { ListenerAction::Done },
    ..ConsumerSpec::ALL
};
/// A second service in the group.
const MAILER: ConsumerSpec = ConsumerSpec {
    topics: &["Mails"],
    listener: |body, _| panic!("the mailer got {body}"),
    ..ConsumerSpec::ALL
};

/// The later pull consumer is assigned the retry queue.
async fn a_retry_waits_for_a_member_with_its_topic(cell: MatrixCell) {
    let mut cluster = cell.start().await;
    cluster.create_topic("Mails", 2).await;
    cluster.start_consumer(FAILING).await;
    cluster.send("order-1 order-2").await;
    cluster.expect(BILLING, "order-1 order-2").await;
    let mailer = cluster.start_consumer(MAILER).await;
    sleep_secs(30).await;
    cluster.inject_outage(Outage::KillLeader).await;
    sleep_secs(100).await;
    mailer.stop().await;
    cluster.expect_with_duplicates(BILLING, "order-1 order-2").await;
}

async fn a_member_gets_its_retries_beside_a_second_service(cell: MatrixCell) {
    let cluster = cell.start().await;
    cluster.create_topic("Mails", 2).await;
    cluster.create_topic(ORDERS, 1).await;
    cluster.start_consumer(MAILER).await;
    cluster.start_consumer(FAILING).await;
    cluster.send("order").await;
    let got = cluster.expect(BILLING, "order order").await;
    assert!((got[1].at - got[0].at).as_secs() < 13, "{:?}", got[1].at - got[0].at);
}

async fn a_retry_whose_topic_no_member_has_holds_up_no_other(cell: MatrixCell) {
    let cluster = cell.start().await;
    for topic in ["Mails", "Refunds"] {
        cluster.create_topic(topic, 1).await;
    }
    let billing = cluster.start_consumer(FAILING).await;
    cluster.send("order").await;
    cluster.expect(BILLING, "order").await;
    billing.stop().await;
    cluster.start_consumer(ConsumerSpec { topics: &["Refunds"], ..MAILER }).await;
    cluster.start_consumer(ConsumerSpec { topics: &["Mails"], ..FAILING }).await;
    cluster.send_to("Mails", "mail").await;
    // Only pull consumers have one retry queue for all topics.
    cluster
        .expect(BILLING, if cell.protocol == Protocol::Pull { "order mail mail" } else { "mail mail" })
        .await;
}
