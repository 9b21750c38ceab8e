//! `docs/deploy/master-slave.md`

use crate::stage::*;

everywhere!(a_promotion_can_be_undone_before_the_first_send);

async fn a_promotion_can_be_undone_before_the_first_send(cell: Cell) {
    let reason = "If the master is gone for good, stop the slave";
    if cell.is_exempt(cell.mode != Mode::Pair, "deploy/master-slave.md", reason) {
        return;
    }
    let mut site = cell.start().await;
    site.consume(Consumer::ALL).await;
    site.send("read-1 read-2").await;
    site.expect(BILLING, "read-1 read-2").await;
    pass(2 * SAVED).await;
    site.machines(FIRST)[0].kill();
    site.stop_name(FIRST).await;
    let slave = &mut site.machines_mut(FIRST)[1];
    slave.configure("brokerId", "0");
    slave.configure("brokerRole", "ASYNC_MASTER");
    slave.start();
    pass(10).await;
    site.stop_name(FIRST).await;
    let slave = &mut site.machines_mut(FIRST)[1];
    slave.configure("brokerId", "1");
    slave.configure("brokerRole", "SLAVE");
    site.start_name(FIRST).await;
    pass(ROUTES).await;
    site.send("new-1 new-2").await;
    site.expect(BILLING, "new-1 new-2").await;
}
