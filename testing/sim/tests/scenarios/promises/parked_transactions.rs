//! "Parked transactions" in `docs/develop/message-kinds.md`

use client::Decision;
use diagnostics::{ParkedTransaction, ParkedTransactions};
use protocol::message_id::OffsetMessageId;
use protocol::topic::TRANSACTION_CHECK_MAX_TIME;
use protocol::{RemotingCommand, RequestCode, sys_flag};

use crate::stage::*;

everywhere!(
    a_parked_transaction_outlives_its_expiry_until_it_is_decided,
    a_dismissed_transaction_stays_so_after_a_crash,
    a_parked_transaction_ends_with_its_topic,
    a_parked_transaction_stops_no_send_and_its_loss_is_named,
    a_resumed_transaction_survives_a_restart,
    a_promoted_slave_has_the_parked_transactions,
);

const OF_PAYMENTS: Consumer = Consumer { topics: &[Site::PAYMENTS], ..Consumer::ALL };

/// A site with one parked transaction, whose producer is gone.
async fn with_parked(cell: Cell) -> Site {
    let site = cell.start_with(&[("transactionCheckInterval", "2000")]).await;
    let shop = site.transactional(Decision::Unknown).await;
    site.begin(&shop, "paid").await;
    until("it is parked", async || reported(&site).await == 1).await;
    shop.kill();
    pass(SAVED).await;
    site
}

/// The number of undecided transactions that the doctor learns of.
async fn reported(site: &Site) -> i64 {
    let parked = site.diagnostics().await.messages.expect("a leader reports them").expired_transactions;
    parked.filter(|parked| parked.is_undecided).map_or(0, |parked| parked.count)
}

async fn listed(site: &Site) -> Vec<ParkedTransaction> {
    let request = RemotingCommand::request(RequestCode::GetMessageStates)
        .with_ext("topic", TRANSACTION_CHECK_MAX_TIME)
        .with_ext("queueId", "0")
        .with_ext("queueOffset", "0");
    serde_json::from_slice::<ParkedTransactions>(&site.ask(request).await.body).expect("a list").transactions
}

/// What `mqadmin resumeCheckHalfMessage --all` does.
async fn resume_all(site: &Site) {
    for parked in listed(site).await {
        let request = RemotingCommand::request(RequestCode::ResumeCheckHalfMessage);
        site.ask(request.with_ext("msgId", &parked.offset_id)).await;
    }
}

/// What that command does with `--dismiss`.
async fn dismiss_all(site: &Site) {
    for parked in listed(site).await {
        let position = OffsetMessageId::parse(&parked.offset_id).expect("an id").physical_offset;
        let request = RemotingCommand::request(RequestCode::EndTransaction)
            .with_ext("producerGroup", &parked.producer_group)
            .with_ext("tranStateTableOffset", &parked.queue_offset.to_string())
            .with_ext("commitLogOffset", &position.to_string())
            .with_ext("commitOrRollback", &sys_flag::TRANSACTION_ROLLBACK.to_string())
            .with_ext("msgId", &parked.offset_id);
        site.ask(request).await;
    }
}

/// Starts a producer whose checker commits, and resumes the checks.
async fn expect_delivery(site: &Site) {
    let _repaired = site.transactional(Decision::Commit).await;
    site.consume(OF_PAYMENTS).await;
    resume_all(site).await;
    site.expect(BILLING, "paid").await;
    assert_eq!(reported(site).await, 0);
}

async fn a_parked_transaction_outlives_its_expiry_until_it_is_decided(cell: Cell) {
    let mut site = with_parked(cell).await;
    site.outage(Outage::KillAll).await;
    let position = site.expire().await;
    site.expect_kept(position).await;
    let holders = site.diagnostics().await.disk.held_by;
    assert_eq!(Vec::from_iter(holders.iter().map(|holder| &*holder.topic)), [TRANSACTION_CHECK_MAX_TIME]);
    assert_eq!(reported(&site).await, 1);
    expect_delivery(&site).await;
    site.expect_deleted(position).await;
    assert_eq!(site.diagnostics().await.disk.lost_by, []);
}

async fn a_dismissed_transaction_stays_so_after_a_crash(cell: Cell) {
    let mut site = with_parked(cell).await;
    dismiss_all(&site).await;
    site.outage(Outage::KillAll).await;
    assert_eq!(reported(&site).await, 0);
    site.consume(OF_PAYMENTS).await;
    site.expect_deleted(site.expire().await).await;
    site.expect(BILLING, "").await;
}

async fn a_parked_transaction_ends_with_its_topic(cell: Cell) {
    let site = with_parked(cell).await;
    site.delete_topic(Site::PAYMENTS).await;
    site.expect_deleted(site.expire().await).await;
    assert_eq!(reported(&site).await, 0);
}

async fn a_parked_transaction_stops_no_send_and_its_loss_is_named(cell: Cell) {
    let site = with_parked(cell).await;
    let position = site.expire().await;
    site.fill_disks(90).await;
    site.expect_deleted(position).await;
    until("sends are accepted", async || site.takes_messages(FIRST).await).await;
    let losers = site.diagnostics().await.disk.lost_by;
    assert_eq!(Vec::from_iter(losers.iter().map(|loser| &*loser.topic)), [TRANSACTION_CHECK_MAX_TIME]);
    site.fill_disks(50).await;
    until("it is forgotten", async || reported(&site).await == 0).await;
}

async fn a_resumed_transaction_survives_a_restart(cell: Cell) {
    let mut site = with_parked(cell).await;
    resume_all(&site).await;
    site.outage(Outage::RollingRestart).await;
    expect_delivery(&site).await;
}

async fn a_promoted_slave_has_the_parked_transactions(cell: Cell) {
    let reason = "If the master is gone for good, stop the slave";
    if cell.is_exempt(cell.mode != Mode::Pair, "deploy/master-slave.md", reason) {
        return;
    }
    let mut site = with_parked(cell).await;
    pass(2 * SAVED).await;
    site.machines_mut(FIRST).remove(0).cut_power_before_writeback();
    site.stop_name(FIRST).await;
    let slave = &mut site.machines_mut(FIRST)[0];
    slave.configure("brokerId", "0");
    slave.configure("brokerRole", "ASYNC_MASTER");
    site.start_name(FIRST).await;
    pass(ROUTES).await;
    assert_eq!(reported(&site).await, 1);
    expect_delivery(&site).await;
}
