//! Applications that do not simply run, consume and commit.
//!
//! `promises::message_kinds` has a checker that says "unknown". RocketMQ's proxy needs a JVM, so `testing/interop` has it.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::stage::*;

everywhere!(
    runs_for_some_seconds_each_night,
    keeps_its_own_offsets,
    broadcasts,
    never_commits,
    #[ignore = "takes a minute or two; .ci/run has it"]
    sends_a_burst
);

async fn runs_for_some_seconds_each_night(cell: Cell) {
    let site = cell.start().await;
    site.age_orders().await;
    site.consume(Consumer::ALL).await.stop().await;
    for day in ["monday", "tuesday", "wednesday", "thursday"] {
        site.send(&numbered(day, 3)).await;
        site.skip(std::time::Duration::from_hours(24));
        let job = site.consume(Consumer::ALL).await;
        job.stop().await;
        site.expect(BILLING, &numbered(day, 3)).await;
    }
}

async fn keeps_its_own_offsets(cell: Cell) {
    let reason = "With POP, only the broker knows where a consumer is";
    if cell.is_exempt(cell.protocol == Protocol::Pop, "concepts.md", reason) {
        return;
    }
    let mut site = cell.start().await;
    site.create_topic(ORDERS, 1).await;
    let mut offset = 0;
    for outage in Outage::ALL {
        site.send(&format!("{outage:?}")).await;
        site.outage(outage).await;
        let (bodies, next) = site.read_from(offset).await;
        assert_eq!(bodies, [format!("{outage:?}")]);
        offset = next;
    }
    // Such an application pins no segment.
    site.send("unread").await;
    site.expect_deleted(site.expire().await).await;
}

async fn broadcasts(cell: Cell) {
    let reason = "so POP and gRPC consumers cannot broadcast";
    if cell.is_exempt(cell.protocol != Protocol::Pull, "concepts.md", reason) {
        return;
    }
    let mut site = cell.start().await;
    let cache = Consumer { broadcasts: true, ..Consumer::of("price") };
    site.consume(cache).await;
    let wider = site.consume(Consumer { filter: "price || stock", ..cache }).await;
    // Members with different filters do not wait for each other.
    site.send("stock-1 stock-2 price-1 price-2").await;
    site.expect(BILLING, "stock-1 stock-2 price-1 price-1 price-2 price-2").await;
    site.outage(Outage::KillLeader).await;
    site.send("price-3").await;
    site.expect(BILLING, "price-3 price-3").await;
    // A broadcasting group pins no segment.
    wider.stop().await;
    site.send("stock-3").await;
    site.expect_deleted(site.expire().await).await;
}

async fn never_commits(cell: Cell) {
    let site = cell.start().await;
    site.age_orders().await;
    let viewer = Consumer { listener: |_, _| Reply::DoneAfter(3_600), ..Consumer::ALL };
    site.consume(viewer).await.kill();
    site.send("one").await;
    for _ in 0..2 {
        let running = site.consume(viewer).await;
        site.expect(BILLING, "one").await;
        running.kill();
    }
}

async fn sends_a_burst(cell: Cell) {
    let site = cell.start().await;
    site.send("first").await;
    let bodies = numbered("burst", 50_000);
    let mut unsent = Vec::from_iter(bodies.split(' '));
    // A gRPC endpoint refuses what exceeds its budget of memory, and does not store it.
    let began = tokio::time::Instant::now();
    while !unsent.is_empty() {
        let site = &site;
        let send =
            |body| async move { site.producer().try_send(Letter::new(body)).await.err().map(|_| body) };
        let sends: FuturesUnordered<_> = unsent.into_iter().map(send).collect();
        unsent = sends.filter_map(std::future::ready).collect().await;
        assert!(unsent.is_empty() || cell.protocol == Protocol::Grpc, "{} are refused", unsent.len());
        assert!(began.elapsed().as_secs() < 3, "{} are left after {:?}", unsent.len(), began.elapsed());
    }
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, &format!("first {bodies}")).await;
}
