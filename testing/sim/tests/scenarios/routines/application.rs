//! Applications that do not simply run, consume and commit.
//!
//! `promises::message_kinds` has a checker that says "unknown". RocketMQ's proxy needs a JVM, so `testing/interop` has it.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::fixture::*;

everywhere!(
    runs_for_some_seconds_each_night in raft_pop,
    keeps_its_own_offsets in master_pull,
    broadcasts in raft_pull,
    never_commits in master_grpc,
    // Takes a minute or two, so all of its cells are ignored.
    sends_a_burst,
);

async fn runs_for_some_seconds_each_night(cell: MatrixCell) {
    let cluster = cell.start().await;
    cluster.age_orders().await;
    cluster.start_consumer(ConsumerSpec::ALL).await.stop().await;
    for day in ["monday", "tuesday", "wednesday", "thursday"] {
        cluster.send(&numbered(day, 3)).await;
        cluster.skip_time(std::time::Duration::from_hours(24));
        let job = cluster.start_consumer(ConsumerSpec::ALL).await;
        job.stop().await;
        cluster.expect(BILLING, &numbered(day, 3)).await;
    }
}

async fn keeps_its_own_offsets(cell: MatrixCell) {
    let reason = "With POP, only the broker knows where a consumer is";
    if cell.is_exempt(cell.protocol == Protocol::Pop, "concepts.md", reason) {
        return;
    }
    let mut cluster = cell.start().await;
    cluster.create_topic(ORDERS, 1).await;
    let mut offset = 0;
    for outage in Outage::ALL {
        cluster.send(&format!("{outage:?}")).await;
        cluster.inject_outage(outage).await;
        let (bodies, next) = cluster.read_from(offset).await;
        assert_eq!(bodies, [format!("{outage:?}")]);
        offset = next;
    }
    // Such an application pins no segment.
    cluster.send("unread").await;
    cluster.expect_deleted(cluster.expire().await).await;
}

async fn broadcasts(cell: MatrixCell) {
    let reason = "so POP and gRPC consumers cannot broadcast";
    if cell.is_exempt(cell.protocol != Protocol::Pull, "concepts.md", reason) {
        return;
    }
    let mut cluster = cell.start().await;
    let cache = ConsumerSpec { broadcasts: true, ..ConsumerSpec::with_filter("price") };
    cluster.start_consumer(cache).await;
    let wider = cluster.start_consumer(ConsumerSpec { filter: "price || stock", ..cache }).await;
    // Members with different filters do not wait for each other.
    cluster.send("stock-1 stock-2 price-1 price-2").await;
    cluster.expect(BILLING, "stock-1 stock-2 price-1 price-1 price-2 price-2").await;
    cluster.inject_outage(Outage::KillLeader).await;
    cluster.send("price-3").await;
    cluster.expect(BILLING, "price-3 price-3").await;
    // A broadcasting group pins no segment.
    wider.stop().await;
    cluster.send("stock-3").await;
    cluster.expect_deleted(cluster.expire().await).await;
}

async fn never_commits(cell: MatrixCell) {
    let cluster = cell.start().await;
    cluster.age_orders().await;
    let viewer = ConsumerSpec { listener: |_, _| ListenerAction::DoneAfter(3_600), ..ConsumerSpec::ALL };
    cluster.start_consumer(viewer).await.kill();
    cluster.send("one").await;
    for _ in 0..2 {
        let running = cluster.start_consumer(viewer).await;
        cluster.expect(BILLING, "one").await;
        running.kill();
    }
}

async fn sends_a_burst(cell: MatrixCell) {
    let cluster = cell.start().await;
    cluster.send("first").await;
    let bodies = numbered("burst", 50_000);
    let mut unsent = Vec::from_iter(bodies.split(' '));
    // A gRPC endpoint refuses what exceeds its budget of memory, and does not store it.
    let started = tokio::time::Instant::now();
    while !unsent.is_empty() {
        let cluster = &cluster;
        let send = |body| async move {
            cluster.producer().try_send(TestMessage::new(body)).await.err().map(|_| body)
        };
        let sends: FuturesUnordered<_> = unsent.into_iter().map(send).collect();
        unsent = sends.filter_map(std::future::ready).collect().await;
        assert!(unsent.is_empty() || cell.protocol == Protocol::Grpc, "{} are refused", unsent.len());
        assert!(started.elapsed().as_secs() < 3, "{} are left after {:?}", unsent.len(), started.elapsed());
    }
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, &format!("first {bodies}")).await;
}
