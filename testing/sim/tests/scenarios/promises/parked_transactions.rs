//! "Parked transactions" in `docs/develop/message-kinds.md`

use client::Decision;
use diagnostics::{ParkedTransaction, ParkedTransactions};
use protocol::message::MessageView;
use protocol::message_id::OffsetMessageId;
use protocol::topic::TRANSACTION_CHECK_MAX_TIME;
use protocol::{RemotingCommand, RequestCode, sys_flag};

use super::full_disk::TIERED;
use crate::stage::*;

everywhere!(
    a_parked_transaction_pins_no_segment_and_stays_until_it_is_decided,
    the_sender_commits_a_parked_transaction_once_after_it_has_moved,
    an_id_from_before_the_move_resumes_no_second_transaction,
    a_dismissed_transaction_stays_so_after_a_crash,
    a_parked_transaction_ends_with_its_topic,
    a_parked_transaction_stops_no_send_with_tiered_storage,
    a_resumed_transaction_survives_a_restart,
    a_promoted_slave_has_the_parked_transactions,
);

const OF_PAYMENTS: Consumer = Consumer { topics: &[Site::PAYMENTS], ..Consumer::ALL };
const OFTEN: (&str, &str) = ("transactionCheckInterval", "2000");

/// A site with one parked transaction, whose producer is gone.
async fn with_parked(cell: Cell) -> Site {
    let site = cell.start_with(&[OFTEN]).await;
    park(&site).await;
    site
}

async fn park(site: &Site) {
    let shop = site.transactional(Decision::Unknown).await;
    site.begin(&shop, "paid").await;
    until("it is parked", async || reported(site).await == 1).await;
    shop.kill();
    pass(SAVED).await;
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

async fn a_parked_transaction_pins_no_segment_and_stays_until_it_is_decided(cell: Cell) {
    let mut site = with_parked(cell).await;
    let first = listed(&site).await.remove(0);
    for outage in [Outage::KillLeader, Outage::PowerCutOfAll] {
        site.expect_deleted(site.expire().await).await;
        site.outage(outage).await;
        let [moved] = &listed(&site).await[..] else { panic!("not listed once after {outage:?}") };
        assert_eq!(moved.id, first.id);
        assert!(moved.age_ms > 72 * 3_600_000, "a move does not reset its age: {moved:?}");
    }
    expect_delivery(&site).await;
    site.expect_nothing_for(BILLING, 30).await;
}

async fn the_sender_commits_a_parked_transaction_once_after_it_has_moved(cell: Cell) {
    let site = cell.start_with(&[OFTEN]).await;
    let shop = site.transactional(Decision::Unknown).await;
    let half = site.begin(&shop, "paid").await;
    until("it is parked", async || reported(&site).await == 1).await;
    site.expect_deleted(site.expire().await).await;
    site.consume(OF_PAYMENTS).await;
    pass(30).await;
    assert_eq!(shop.checks().len(), 15, "a move starts no checks");
    site.end(&half, Decision::Commit).await;
    site.end(&half, Decision::Commit).await;
    site.expect(BILLING, "paid").await;
    site.expect_nothing_for(BILLING, 30).await;
    assert_eq!(reported(&site).await, 0);
}

async fn an_id_from_before_the_move_resumes_no_second_transaction(cell: Cell) {
    let site = cell.start().await;
    let shop = site.transactional(Decision::Unknown).await;
    site.begin(&shop, "paid").await;
    // The half message expires, and its record in the next segment does not.
    let position = site.finish_segment().await;
    pass(300).await;
    until("it is parked", async || reported(&site).await == 1).await;
    shop.kill();
    site.skip_days_until(4).await;
    site.expect_deleted(position).await;
    let store = &site.leader(FIRST).and_then(|machine| machine.broker()).expect("a leader").store;
    let record =
        store.message_in_queue(TRANSACTION_CHECK_MAX_TIME, 0, 0).expect("readable").expect("a record");
    let id = MessageView::parse(&record).expect("a record").offset_message_id().text();

    let _repaired = site.transactional(Decision::Commit).await;
    site.consume(OF_PAYMENTS).await;
    site.ask(RemotingCommand::request(RequestCode::ResumeCheckHalfMessage).with_ext("msgId", &id)).await;
    site.expect(BILLING, "paid").await;
    assert_eq!(reported(&site).await, 0);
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

async fn a_parked_transaction_stops_no_send_with_tiered_storage(cell: Cell) {
    let site = cell.start_with(&[&TIERED[..], &[OFTEN]].concat()).await;
    park(&site).await;
    let position = site.finish_segment().await;
    // A slave learns of the upload.
    pass(2 * SAVED).await;
    // Only the uploaded segment takes the disks above the limit for sends.
    site.fill_disks(90).await;
    site.expect_deleted(position).await;
    until("sends are accepted", async || site.takes_messages(FIRST).await).await;
    assert_eq!(reported(&site).await, 1);
    expect_delivery(&site).await;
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
    site.expect_deleted(site.expire().await).await;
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
