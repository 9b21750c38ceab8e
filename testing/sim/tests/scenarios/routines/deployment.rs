//! A deployment of consumers, which starts each new member before it stops an old one.

use protocol::body::SubscriptionGroupConfig;

use crate::fixture::*;

everywhere!(
    replaces_its_members in raft_pull,
    adds_and_then_drops_a_topic in master_pop,
    adds_a_tag_and_is_rolled_back in pair_grpc,
    runs_its_setup_script_again in master_pull,
);

/// Replaces the members one at a time. At each step a message with each of the tags is sent to each topic. Returns the new members,
/// and the bodies.
async fn rolling_replace(
    cluster: &TestCluster,
    old: Vec<RunningConsumer>,
    new: ConsumerSpec,
    sends: &[(&str, &str)],
) -> (Vec<RunningConsumer>, String) {
    let (mut members, mut sent) = (Vec::new(), String::new());
    let mut send = async || {
        for (topic, tag) in sends {
            let bodies = numbered(&format!("{tag}-{}", cluster.now_ms()), 2);
            cluster.send_to(topic, &bodies).await;
            sent = format!("{sent} {bodies}");
        }
    };
    for member in old {
        members.push(cluster.start_consumer(new).await);
        send().await;
        member.stop().await;
        send().await;
    }
    (members, sent)
}

async fn start_two(cluster: &TestCluster, consumer: ConsumerSpec) -> Vec<RunningConsumer> {
    vec![cluster.start_consumer(consumer).await, cluster.start_consumer(consumer).await]
}

async fn replaces_its_members(cell: MatrixCell) {
    let cluster = cell.start().await;
    cluster.age_orders().await;
    let (_, sent) = rolling_replace(
        &cluster,
        start_two(&cluster, ConsumerSpec::ALL).await,
        ConsumerSpec::ALL,
        &[(ORDERS, "order")],
    )
    .await;
    cluster.expect_with_duplicates(BILLING, &sent).await;
}

async fn adds_and_then_drops_a_topic(cell: MatrixCell) {
    let cluster = cell.start().await;
    cluster.create_topic("Refunds", 2).await;
    let both_topics = ConsumerSpec { topics: &[ORDERS, "Refunds"], ..ConsumerSpec::ALL };
    let sends = [(ORDERS, "order"), ("Refunds", "refund")];
    let (members, sent) =
        rolling_replace(&cluster, start_two(&cluster, ConsumerSpec::ALL).await, both_topics, &sends).await;
    cluster.expect_with_duplicates(BILLING, &sent).await;
    let (_, sent) = rolling_replace(&cluster, members, ConsumerSpec::ALL, &sends[..1]).await;
    cluster.expect_with_duplicates(BILLING, &sent).await;
}

async fn adds_a_tag_and_is_rolled_back(cell: MatrixCell) {
    let cluster = cell.start().await;
    let old = ConsumerSpec::with_filter("paid");
    // It is slow, so that an old member asks for messages first.
    let new = ConsumerSpec {
        listener: |_, _| ListenerAction::DoneAfter(1),
        ..ConsumerSpec::with_filter("paid || refunded")
    };
    let sends = [(ORDERS, "refunded"), (ORDERS, "paid")];
    let (members, sent) = rolling_replace(&cluster, start_two(&cluster, old).await, new, &sends).await;
    cluster.expect_with_duplicates(BILLING, &sent).await;
    let (_, sent) = rolling_replace(&cluster, members, old, &sends[1..]).await;
    cluster.expect_with_duplicates(BILLING, &sent).await;
    // Once the last new member has left, no queue waits at a message with its tag.
    let started = tokio::time::Instant::now();
    cluster.send("refunded-1 refunded-2 paid-1 paid-2").await;
    cluster.expect_with_duplicates(BILLING, "paid-1 paid-2").await;
    assert!(started.elapsed().as_secs() < 5, "{:?}", started.elapsed());
}

async fn runs_its_setup_script_again(cell: MatrixCell) {
    let cluster = cell.start().await;
    let consumer = cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.send("read-1 read-2").await;
    cluster.expect(BILLING, "read-1 read-2").await;
    consumer.stop().await;
    cluster.send("unread-1 unread-2").await;
    cluster.create_topic(ORDERS, 2).await;
    cluster.create_group(SubscriptionGroupConfig::new(BILLING)).await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "unread-1 unread-2").await;
}
