//! `docs/operate/new-consumer-group.md`

use protocol::body::{Body, SubscriptionGroupConfig};
use protocol::{RemotingCommand, RequestCode};

use crate::stage::*;

everywhere!(
    a_deployment_that_adds_an_old_topic_gets_all_later_messages,
    a_deployment_that_adds_an_old_topic_gets_them_on_every_broker_name,
    a_group_that_began_without_a_broker_name_skips_nothing_there,
    a_group_skips_nothing_while_the_name_on_which_it_began_is_down,
    a_group_skips_nothing_after_two_outages_and_restarts_of_all_servers,
    a_name_that_returns_goes_back_only_to_the_end_of_its_outage,
    a_new_group_gets_no_history_while_a_broker_name_is_stopped,
    a_new_group_gets_no_history_after_a_restart_beside_a_name_that_had_stopped_before,
    a_new_group_gets_no_history_days_after_only_one_name_has_returned,
    a_new_group_gets_no_history_while_the_brokers_cannot_reach_each_other,
    a_new_group_gets_no_history_while_no_name_server_responds,
    a_change_that_adds_no_queue_copies_nothing_from_other_broker_names,
);

const REFUNDS: &str = "Refunds";

/// Two broker names, each with two queues of `Orders`.
async fn two_names(cell: Cell) -> Site {
    let mut site = cell.start().await;
    site.add_name(SECOND).await;
    site.create_topic(ORDERS, 2).await;
    pass(ROUTES).await;
    site
}

/// The old member is assigned half of the topic's queues, and never reads them. All brokers restart before it leaves.
async fn add_old_topic(mut site: Site, names: &[sim::world::Group]) {
    let queues = 2 * names.len();
    site.create_topic(REFUNDS, 2).await;
    site.age_orders().await;
    site.send(&numbered("old", queues)).await;
    site.send(&numbered("last", queues)).await;
    let old = site.consume(Consumer { topics: &[REFUNDS], ..Consumer::ALL }).await;
    site.consume(Consumer { topics: &[ORDERS, REFUNDS], ..Consumer::ALL }).await;
    // As in RocketMQ, a pop that asks for the end gets the last message of each queue.
    site.expect(BILLING, &numbered("last", if site.cell.protocol == Protocol::Pull { 0 } else { queues }))
        .await;
    site.send(&numbered("new", 8)).await;
    pass(SAVED).await;
    for name in names {
        site.stop_name(*name).await;
        site.start_name(*name).await;
    }
    old.stop().await;
    site.expect_with_duplicates(BILLING, &numbered("new", 8)).await;
}

async fn a_deployment_that_adds_an_old_topic_gets_all_later_messages(cell: Cell) {
    add_old_topic(cell.start().await, &[FIRST]).await;
}

async fn a_deployment_that_adds_an_old_topic_gets_them_on_every_broker_name(cell: Cell) {
    add_old_topic(two_names(cell).await, &[FIRST, SECOND]).await;
}

/// The group begins on the first name while the second is down, and stops.
async fn begin_without_second(cell: Cell) -> Site {
    let site = two_names(cell).await;
    site.age_orders().await;
    site.stop_name(SECOND).await;
    let job = site.consume(Consumer::ALL).await;
    pass(SAVED).await;
    job.stop().await;
    site
}

async fn a_group_that_began_without_a_broker_name_skips_nothing_there(cell: Cell) {
    let mut site = begin_without_second(cell).await;
    site.start_name(SECOND).await;
    pass(ROUTES).await;
    site.send(&numbered("new", 12)).await;
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, &numbered("new", 12)).await;
}

async fn a_group_skips_nothing_while_the_name_on_which_it_began_is_down(cell: Cell) {
    let mut site = begin_without_second(cell).await;
    site.stop_name(FIRST).await;
    site.start_name(SECOND).await;
    pass(ROUTES).await;
    site.send(&numbered("new", 12)).await;
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, &numbered("new", 12)).await;
}

async fn a_group_skips_nothing_after_two_outages_and_restarts_of_all_servers(cell: Cell) {
    let mut site = begin_without_second(cell).await;
    site.stop_name(FIRST).await;
    site.restart_name_server().await;
    site.start_name(SECOND).await;
    pass(ROUTES).await;
    site.send(&numbered("new", 20)).await;
    site.stop_name(SECOND).await;
    site.start_name(SECOND).await;
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, &numbered("new", 20)).await;
}

/// Two broker names whose four queues each have an old message and a last one.
async fn with_history(cell: Cell) -> Site {
    let site = two_names(cell).await;
    site.age_orders().await;
    site.send(&numbered("old", 4)).await;
    site.send(&numbered("last", 4)).await;
    // Sends take no simulated time. A message of the millisecond in which a group starts may count as a later one.
    tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    site
}

/// Checks that the group gets nothing old from these many queues. As in RocketMQ, a pop gets the last message of each.
async fn expect_no_history(site: &Site, queues: usize) {
    let count = if site.cell.protocol == Protocol::Pull { 0 } else { queues };
    let bodies = site.expect_any(BILLING, count).await;
    assert!(bodies.iter().all(|body| body.starts_with("last")), "{bodies:?}");
}

async fn a_name_that_returns_goes_back_only_to_the_end_of_its_outage(cell: Cell) {
    let mut site = with_history(cell).await;
    site.stop_name(SECOND).await;
    let job = site.consume(Consumer::ALL).await;
    expect_no_history(&site, 2).await;
    pass(SAVED).await;
    job.stop().await;
    site.start_name(SECOND).await;
    pass(ROUTES).await;
    // The second name has caught up, and needs the first one no more.
    site.stop_name(FIRST).await;
    site.consume(Consumer::ALL).await;
    expect_no_history(&site, 2).await;
}

async fn a_new_group_gets_no_history_while_a_broker_name_is_stopped(cell: Cell) {
    let site = with_history(cell).await;
    site.stop_name(SECOND).await;
    site.consume(Consumer::ALL).await;
    expect_no_history(&site, 2).await;
    site.send("new").await;
    site.expect(BILLING, "new").await;
}

async fn a_new_group_gets_no_history_after_a_restart_beside_a_name_that_had_stopped_before(cell: Cell) {
    let mut site = two_names(cell).await;
    site.age_orders().await;
    site.stop_name(SECOND).await;
    pass(ROUTES).await;
    site.send("old").await;
    site.outage(Outage::KillLeader).await;
    pass(ROUTES).await;
    site.send(&numbered("old", 2)).await;
    site.send(&numbered("last", 2)).await;
    site.consume(Consumer::ALL).await;
    expect_no_history(&site, 2).await;
}

async fn a_new_group_gets_no_history_days_after_only_one_name_has_returned(cell: Cell) {
    let mut site = two_names(cell).await;
    site.age_orders().await;
    site.stop_name(FIRST).await;
    site.stop_name(SECOND).await;
    site.start_name(FIRST).await;
    site.skip(std::time::Duration::from_hours(73));
    pass(ROUTES).await;
    site.send(&numbered("old", 2)).await;
    site.send(&numbered("last", 2)).await;
    site.consume(Consumer::ALL).await;
    expect_no_history(&site, 2).await;
}

async fn a_new_group_gets_no_history_while_the_brokers_cannot_reach_each_other(cell: Cell) {
    let site = with_history(cell).await;
    site.separate_names();
    site.consume(Consumer::ALL).await;
    pass(SAVED).await;
    // A gRPC endpoint is part of a broker, so it serves only the queues of that name.
    expect_no_history(&site, if cell.protocol == Protocol::Grpc { 2 } else { 4 }).await;
}

/// Only the brokers lose the name server, so that the consumer finds its route.
async fn a_new_group_gets_no_history_while_no_name_server_responds(cell: Cell) {
    let site = with_history(cell).await;
    site.cut_off_name_server();
    site.consume(Consumer::ALL).await;
    pass(SAVED).await;
    expect_no_history(&site, 4).await;
    site.send(&numbered("new", 4)).await;
    site.expect(BILLING, &numbered("new", 4)).await;
}

async fn a_change_that_adds_no_queue_copies_nothing_from_other_broker_names(cell: Cell) {
    let site = two_names(cell).await;
    let group = RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroup)
        .with_body(SubscriptionGroupConfig::new(BILLING).encode());
    let commit = RemotingCommand::request(RequestCode::UpdateConsumerOffset)
        .with_ext("consumerGroup", BILLING)
        .with_ext("topic", ORDERS)
        .with_ext("queueId", "0")
        .with_ext("commitOffset", "0");
    for request in [group, commit] {
        assert_eq!(site.try_ask(FIRST, request).await.expect("a response").code, 0);
    }
    for (queues, copied) in [(2, 0), (3, 3)] {
        site.create_topic(ORDERS, queues).await;
        let second = site.leader(SECOND).and_then(|machine| machine.broker()).expect("a leader");
        assert_eq!(second.offsets.of(BILLING, ORDERS).len(), copied);
    }
    pass(ROUTES).await;
    site.send(&numbered("new", 12)).await;
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, &numbered("new", 12)).await;
}
