//! `docs/deploy/master-slave.md`

use crate::fixture::*;

everywhere!(a_promotion_can_be_undone_before_the_first_send in pair_pop);

async fn a_promotion_can_be_undone_before_the_first_send(cell: MatrixCell) {
    let reason = "If the master is gone for good, stop the slave";
    if cell.is_exempt(cell.mode != Mode::Pair, "deploy/master-slave.md", reason) {
        return;
    }
    let mut cluster = cell.start().await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.send("read-1 read-2").await;
    cluster.expect(BILLING, "read-1 read-2").await;
    sleep_secs(2 * OFFSETS_SAVED_SECS).await;
    cluster.machines(BROKER_A)[0].kill();
    cluster.stop_broker_name(BROKER_A).await;
    let slave = &mut cluster.machines_mut(BROKER_A)[1];
    slave.configure("brokerId", "0");
    slave.configure("brokerRole", "ASYNC_MASTER");
    slave.start();
    sleep_secs(10).await;
    cluster.stop_broker_name(BROKER_A).await;
    let slave = &mut cluster.machines_mut(BROKER_A)[1];
    slave.configure("brokerId", "1");
    slave.configure("brokerRole", "SLAVE");
    cluster.start_broker_name(BROKER_A).await;
    sleep_secs(ROUTE_REFRESH_SECS).await;
    cluster.send("new-1 new-2").await;
    cluster.expect(BILLING, "new-1 new-2").await;
}
