//! `docs/operate/new-consumer-group.md`

use protocol::body::{Body, SubscriptionGroupConfig};
use protocol::{RemotingCommand, RequestCode};

use crate::fixture::*;

everywhere!(
    a_deployment_that_adds_an_old_topic_gets_all_later_messages in master_pop,
    a_deployment_that_adds_an_old_topic_gets_them_on_every_broker_name in pair_grpc,
    a_group_that_started_without_a_broker_name_skips_nothing_there in master_pull,
    a_group_skips_nothing_while_the_name_on_which_it_started_is_down in pair_pop,
    a_group_skips_nothing_after_two_outages_and_restarts_of_all_servers in raft_grpc,
    a_name_that_returns_goes_back_only_to_the_end_of_its_outage in pair_pull,
    a_new_group_gets_no_history_while_a_broker_name_is_stopped in raft_pop,
    a_new_group_gets_no_history_after_a_restart_beside_a_name_that_had_stopped_before in master_grpc,
    a_new_group_gets_no_history_days_after_only_one_name_has_returned in raft_pull,
    a_new_group_gets_no_history_while_the_brokers_cannot_reach_each_other in master_pop,
    a_new_group_gets_no_history_while_no_name_server_responds in pair_grpc,
    a_change_that_adds_no_queue_copies_nothing_from_other_broker_names in master_pull,
);

const REFUNDS: &str = "Refunds";

/// Two broker names, each with two queues of `Orders`.
async fn two_names(cell: MatrixCell) -> TestCluster {
    let mut cluster = cell.start().await;
    cluster.add_broker_name(BROKER_B).await;
    cluster.create_topic(ORDERS, 2).await;
    sleep_secs(ROUTE_REFRESH_SECS).await;
    cluster
}

/// The old member is assigned half of the topic's queues, and never reads them. All brokers restart before it leaves.
async fn add_old_topic(mut cluster: TestCluster, names: &[sim::world::BrokerGroup]) {
    let queues = 2 * names.len();
    cluster.create_topic(REFUNDS, 2).await;
    cluster.age_orders().await;
    cluster.send(&numbered("old", queues)).await;
    cluster.send(&numbered("last", queues)).await;
    let old = cluster.start_consumer(ConsumerSpec { topics: &[REFUNDS], ..ConsumerSpec::ALL }).await;
    cluster.start_consumer(ConsumerSpec { topics: &[ORDERS, REFUNDS], ..ConsumerSpec::ALL }).await;
    // As in RocketMQ, a pop that starts at the end gets the last message of each queue.
    cluster
        .expect(BILLING, &numbered("last", if cluster.cell.protocol == Protocol::Pull { 0 } else { queues }))
        .await;
    cluster.send(&numbered("new", 8)).await;
    sleep_secs(OFFSETS_SAVED_SECS).await;
    for name in names {
        cluster.stop_broker_name(*name).await;
        cluster.start_broker_name(*name).await;
    }
    old.stop().await;
    cluster.expect_with_duplicates(BILLING, &numbered("new", 8)).await;
}

async fn a_deployment_that_adds_an_old_topic_gets_all_later_messages(cell: MatrixCell) {
    add_old_topic(cell.start().await, &[BROKER_A]).await;
}

async fn a_deployment_that_adds_an_old_topic_gets_them_on_every_broker_name(cell: MatrixCell) {
    add_old_topic(two_names(cell).await, &[BROKER_A, BROKER_B]).await;
}

/// Starts the group on the first broker name while the second is down, then stops it.
async fn start_without_second(cell: MatrixCell) -> TestCluster {
    let cluster = two_names(cell).await;
    cluster.age_orders().await;
    cluster.stop_broker_name(BROKER_B).await;
    let job = cluster.start_consumer(ConsumerSpec::ALL).await;
    sleep_secs(OFFSETS_SAVED_SECS).await;
    job.stop().await;
    cluster
}

async fn a_group_that_started_without_a_broker_name_skips_nothing_there(cell: MatrixCell) {
    let mut cluster = start_without_second(cell).await;
    cluster.start_broker_name(BROKER_B).await;
    sleep_secs(ROUTE_REFRESH_SECS).await;
    cluster.send(&numbered("new", 12)).await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, &numbered("new", 12)).await;
}

async fn a_group_skips_nothing_while_the_name_on_which_it_started_is_down(cell: MatrixCell) {
    let mut cluster = start_without_second(cell).await;
    cluster.stop_broker_name(BROKER_A).await;
    cluster.start_broker_name(BROKER_B).await;
    sleep_secs(ROUTE_REFRESH_SECS).await;
    cluster.send(&numbered("new", 12)).await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, &numbered("new", 12)).await;
}

async fn a_group_skips_nothing_after_two_outages_and_restarts_of_all_servers(cell: MatrixCell) {
    let mut cluster = start_without_second(cell).await;
    cluster.stop_broker_name(BROKER_A).await;
    cluster.restart_name_server().await;
    cluster.start_broker_name(BROKER_B).await;
    sleep_secs(ROUTE_REFRESH_SECS).await;
    cluster.send(&numbered("new", 20)).await;
    cluster.stop_broker_name(BROKER_B).await;
    cluster.start_broker_name(BROKER_B).await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, &numbered("new", 20)).await;
}

/// Two broker names whose four queues each have an old message and a last one.
async fn with_history(cell: MatrixCell) -> TestCluster {
    let cluster = two_names(cell).await;
    cluster.age_orders().await;
    cluster.send(&numbered("old", 4)).await;
    cluster.send(&numbered("last", 4)).await;
    // Sends take no simulated time. A message of the millisecond in which a group starts may count as a later one.
    tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    cluster
}

/// Checks that the group gets no old message from this many queues. As in RocketMQ, a pop gets the last message of
/// each.
async fn expect_no_history(cluster: &TestCluster, queues: usize) {
    let count = if cluster.cell.protocol == Protocol::Pull { 0 } else { queues };
    let bodies = cluster.expect_any(BILLING, count).await;
    assert!(bodies.iter().all(|body| body.starts_with("last")), "{bodies:?}");
}

async fn a_name_that_returns_goes_back_only_to_the_end_of_its_outage(cell: MatrixCell) {
    let mut cluster = with_history(cell).await;
    cluster.stop_broker_name(BROKER_B).await;
    let job = cluster.start_consumer(ConsumerSpec::ALL).await;
    expect_no_history(&cluster, 2).await;
    sleep_secs(OFFSETS_SAVED_SECS).await;
    job.stop().await;
    cluster.start_broker_name(BROKER_B).await;
    sleep_secs(ROUTE_REFRESH_SECS).await;
    // The second name has caught up, and needs the first one no more.
    cluster.stop_broker_name(BROKER_A).await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    expect_no_history(&cluster, 2).await;
}

async fn a_new_group_gets_no_history_while_a_broker_name_is_stopped(cell: MatrixCell) {
    let cluster = with_history(cell).await;
    cluster.stop_broker_name(BROKER_B).await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    expect_no_history(&cluster, 2).await;
    cluster.send("new").await;
    cluster.expect(BILLING, "new").await;
}

async fn a_new_group_gets_no_history_after_a_restart_beside_a_name_that_had_stopped_before(cell: MatrixCell) {
    let mut cluster = two_names(cell).await;
    cluster.age_orders().await;
    cluster.stop_broker_name(BROKER_B).await;
    sleep_secs(ROUTE_REFRESH_SECS).await;
    cluster.send("old").await;
    cluster.inject_outage(Outage::KillLeader).await;
    sleep_secs(ROUTE_REFRESH_SECS).await;
    cluster.send(&numbered("old", 2)).await;
    cluster.send(&numbered("last", 2)).await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    expect_no_history(&cluster, 2).await;
}

async fn a_new_group_gets_no_history_days_after_only_one_name_has_returned(cell: MatrixCell) {
    let mut cluster = two_names(cell).await;
    cluster.age_orders().await;
    cluster.stop_broker_name(BROKER_A).await;
    cluster.stop_broker_name(BROKER_B).await;
    cluster.start_broker_name(BROKER_A).await;
    cluster.skip_time(std::time::Duration::from_hours(73));
    sleep_secs(ROUTE_REFRESH_SECS).await;
    cluster.send(&numbered("old", 2)).await;
    cluster.send(&numbered("last", 2)).await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    expect_no_history(&cluster, 2).await;
}

async fn a_new_group_gets_no_history_while_the_brokers_cannot_reach_each_other(cell: MatrixCell) {
    let cluster = with_history(cell).await;
    cluster.partition_broker_names();
    cluster.start_consumer(ConsumerSpec::ALL).await;
    sleep_secs(OFFSETS_SAVED_SECS).await;
    // A gRPC endpoint is part of a broker, so it serves only the queues of that name.
    expect_no_history(&cluster, if cell.protocol == Protocol::Grpc { 2 } else { 4 }).await;
}

/// Only the brokers lose the name server, so that the consumer finds its route.
async fn a_new_group_gets_no_history_while_no_name_server_responds(cell: MatrixCell) {
    let cluster = with_history(cell).await;
    cluster.cut_off_name_server();
    cluster.start_consumer(ConsumerSpec::ALL).await;
    sleep_secs(OFFSETS_SAVED_SECS).await;
    expect_no_history(&cluster, 4).await;
    cluster.send(&numbered("new", 4)).await;
    cluster.expect(BILLING, &numbered("new", 4)).await;
}

async fn a_change_that_adds_no_queue_copies_nothing_from_other_broker_names(cell: MatrixCell) {
    let cluster = two_names(cell).await;
    let group = RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroup)
        .with_body(SubscriptionGroupConfig::new(BILLING).encode());
    let commit = RemotingCommand::request(RequestCode::UpdateConsumerOffset)
        .with_ext("consumerGroup", BILLING)
        .with_ext("topic", ORDERS)
        .with_ext("queueId", "0")
        .with_ext("commitOffset", "0");
    for request in [group, commit] {
        assert_eq!(cluster.try_call_leader(BROKER_A, request).await.expect("a response").code, 0);
    }
    for (queues, copied) in [(2, 0), (3, 3)] {
        cluster.create_topic(ORDERS, queues).await;
        let second = cluster.leader(BROKER_B).and_then(|machine| machine.broker()).expect("a leader");
        assert_eq!(second.metadata.offsets.queue_offsets(BILLING, ORDERS).len(), copied);
    }
    sleep_secs(ROUTE_REFRESH_SECS).await;
    cluster.send(&numbered("new", 12)).await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, &numbered("new", 12)).await;
}
