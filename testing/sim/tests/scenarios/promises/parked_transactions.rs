//! "Parked transactions" in `docs/develop/message-kinds.md`

use diagnostics::{ParkedTransaction, ParkedTransactions};
use protocol::message::MessageView;
use protocol::message_id::OffsetMessageId;
use protocol::topic::TRANSACTION_CHECK_MAX_TIME;
use protocol::{RemotingCommand, RequestCode, sys_flag};
use trireme_client::Decision;

use super::full_disk::TIERED;
use crate::fixture::*;

everywhere!(
    a_parked_transaction_pins_no_segment_and_stays_until_it_is_decided in pair_pull,
    the_sender_commits_a_parked_transaction_once_after_it_has_moved in raft_pop,
    an_id_from_before_the_move_resumes_no_second_transaction in master_grpc,
    a_dismissed_transaction_stays_so_after_a_crash in raft_pull,
    a_parked_transaction_ends_with_its_topic in master_pop,
    a_parked_transaction_stops_no_send_with_tiered_storage in pair_grpc,
    a_resumed_transaction_survives_a_restart in master_pull,
    a_promoted_slave_has_the_parked_transactions in pair_pull,
);

const PAYMENTS_CONSUMER: ConsumerSpec =
    ConsumerSpec { topics: &[TestCluster::PAYMENTS], ..ConsumerSpec::ALL };
const FREQUENT_CHECKS: (&str, &str) = ("transactionCheckInterval", "2000");

/// A cluster with one parked transaction, whose producer is gone.
async fn with_parked(cell: MatrixCell) -> TestCluster {
    let cluster = cell.start_with(&[FREQUENT_CHECKS]).await;
    park(&cluster).await;
    cluster
}

async fn park(cluster: &TestCluster) {
    let shop = cluster.start_transaction_producer(Decision::Unknown).await;
    cluster.begin_transaction(&shop, "paid").await;
    wait_until("it is parked", async || reported_count(cluster).await == 1).await;
    shop.kill();
    sleep_secs(OFFSETS_SAVED_SECS).await;
}

/// The number of undecided transactions that the doctor learns of.
async fn reported_count(cluster: &TestCluster) -> i64 {
    let parked = cluster.diagnostics().await.messages.expect("a leader reports them").expired_transactions;
    parked.filter(|parked| parked.is_undecided).map_or(0, |parked| parked.count)
}

async fn list_parked(cluster: &TestCluster) -> Vec<ParkedTransaction> {
    let request = RemotingCommand::request(RequestCode::GetMessageStates)
        .with_ext("topic", TRANSACTION_CHECK_MAX_TIME)
        .with_ext("queueId", "0")
        .with_ext("queueOffset", "0");
    serde_json::from_slice::<ParkedTransactions>(&cluster.call_leaders(request).await.body)
        .expect("a list")
        .transactions
}

/// What `mqadmin resumeCheckHalfMessage --all` does.
async fn resume_all(cluster: &TestCluster) {
    for parked in list_parked(cluster).await {
        let request = RemotingCommand::request(RequestCode::ResumeCheckHalfMessage);
        cluster.call_leaders(request.with_ext("msgId", &parked.offset_id)).await;
    }
}

/// What `mqadmin resumeCheckHalfMessage --dismiss` does.
async fn dismiss_all(cluster: &TestCluster) {
    for parked in list_parked(cluster).await {
        let position = OffsetMessageId::parse(&parked.offset_id).expect("an id").physical_offset;
        let request = RemotingCommand::request(RequestCode::EndTransaction)
            .with_ext("producerGroup", &parked.producer_group)
            .with_ext("tranStateTableOffset", &parked.queue_offset.to_string())
            .with_ext("commitLogOffset", &position.to_string())
            .with_ext("commitOrRollback", &sys_flag::TRANSACTION_ROLLBACK.to_string())
            .with_ext("msgId", &parked.offset_id);
        cluster.call_leaders(request).await;
    }
}

/// Starts a producer whose checker commits, and resumes the checks.
async fn expect_delivery(cluster: &TestCluster) {
    let _repaired = cluster.start_transaction_producer(Decision::Commit).await;
    cluster.start_consumer(PAYMENTS_CONSUMER).await;
    resume_all(cluster).await;
    cluster.expect(BILLING, "paid").await;
    assert_eq!(reported_count(cluster).await, 0);
}

async fn a_parked_transaction_pins_no_segment_and_stays_until_it_is_decided(cell: MatrixCell) {
    let mut cluster = with_parked(cell).await;
    let first = list_parked(&cluster).await.remove(0);
    for outage in [Outage::KillLeader, Outage::PowerCutOfAll] {
        cluster.expect_deleted(cluster.expire().await).await;
        cluster.inject_outage(outage).await;
        let [moved] = &list_parked(&cluster).await[..] else { panic!("not listed once after {outage:?}") };
        assert_eq!(moved.id, first.id);
        assert!(moved.age_ms > 72 * 3_600_000, "a move does not reset its age: {moved:?}");
    }
    expect_delivery(&cluster).await;
    cluster.expect_nothing_for(BILLING, 30).await;
}

async fn the_sender_commits_a_parked_transaction_once_after_it_has_moved(cell: MatrixCell) {
    let cluster = cell.start_with(&[FREQUENT_CHECKS]).await;
    let shop = cluster.start_transaction_producer(Decision::Unknown).await;
    let half = cluster.begin_transaction(&shop, "paid").await;
    wait_until("it is parked", async || reported_count(&cluster).await == 1).await;
    cluster.expect_deleted(cluster.expire().await).await;
    cluster.start_consumer(PAYMENTS_CONSUMER).await;
    sleep_secs(30).await;
    assert_eq!(shop.checks().len(), 15, "a move starts no checks");
    cluster.end_transaction(&half, Decision::Commit).await;
    cluster.end_transaction(&half, Decision::Commit).await;
    cluster.expect(BILLING, "paid").await;
    cluster.expect_nothing_for(BILLING, 30).await;
    assert_eq!(reported_count(&cluster).await, 0);
}

async fn an_id_from_before_the_move_resumes_no_second_transaction(cell: MatrixCell) {
    let cluster = cell.start().await;
    let shop = cluster.start_transaction_producer(Decision::Unknown).await;
    cluster.begin_transaction(&shop, "paid").await;
    // The half message expires, and its record in the next segment does not.
    let position = cluster.finish_segment().await;
    sleep_secs(300).await;
    wait_until("it is parked", async || reported_count(&cluster).await == 1).await;
    shop.kill();
    cluster.skip_days_until(4).await;
    cluster.expect_deleted(position).await;
    let store = &cluster.leader(BROKER_A).and_then(|machine| machine.broker()).expect("a leader").store;
    let record =
        store.message_in_queue(TRANSACTION_CHECK_MAX_TIME, 0, 0).expect("readable").expect("a record");
    let id = MessageView::parse(&record).expect("a record").offset_message_id().text();

    let _repaired = cluster.start_transaction_producer(Decision::Commit).await;
    cluster.start_consumer(PAYMENTS_CONSUMER).await;
    cluster
        .call_leaders(RemotingCommand::request(RequestCode::ResumeCheckHalfMessage).with_ext("msgId", &id))
        .await;
    cluster.expect(BILLING, "paid").await;
    assert_eq!(reported_count(&cluster).await, 0);
}

async fn a_dismissed_transaction_stays_so_after_a_crash(cell: MatrixCell) {
    let mut cluster = with_parked(cell).await;
    dismiss_all(&cluster).await;
    cluster.inject_outage(Outage::KillAll).await;
    assert_eq!(reported_count(&cluster).await, 0);
    cluster.start_consumer(PAYMENTS_CONSUMER).await;
    cluster.expect_deleted(cluster.expire().await).await;
    cluster.expect(BILLING, "").await;
}

async fn a_parked_transaction_ends_with_its_topic(cell: MatrixCell) {
    let cluster = with_parked(cell).await;
    cluster.delete_topic(TestCluster::PAYMENTS).await;
    cluster.expect_deleted(cluster.expire().await).await;
    assert_eq!(reported_count(&cluster).await, 0);
}

async fn a_parked_transaction_stops_no_send_with_tiered_storage(cell: MatrixCell) {
    let cluster = cell.start_with(&[&TIERED[..], &[FREQUENT_CHECKS]].concat()).await;
    park(&cluster).await;
    let position = cluster.finish_segment().await;
    // A slave learns of the upload.
    sleep_secs(2 * OFFSETS_SAVED_SECS).await;
    // Only the uploaded segment takes the disks above the limit for sends.
    cluster.fill_disks(90).await;
    cluster.expect_deleted(position).await;
    wait_until("sends are accepted", async || cluster.accepts_sends(BROKER_A).await).await;
    assert_eq!(reported_count(&cluster).await, 1);
    expect_delivery(&cluster).await;
}

async fn a_resumed_transaction_survives_a_restart(cell: MatrixCell) {
    let mut cluster = with_parked(cell).await;
    resume_all(&cluster).await;
    cluster.inject_outage(Outage::RollingRestart).await;
    expect_delivery(&cluster).await;
}

async fn a_promoted_slave_has_the_parked_transactions(cell: MatrixCell) {
    let reason = "If the master is gone for good, stop the slave";
    if cell.is_exempt(cell.mode != Mode::Pair, "deploy/master-slave.md", reason) {
        return;
    }
    let mut cluster = with_parked(cell).await;
    cluster.expect_deleted(cluster.expire().await).await;
    sleep_secs(2 * OFFSETS_SAVED_SECS).await;
    cluster.machines_mut(BROKER_A).remove(0).cut_power_before_writeback();
    cluster.stop_broker_name(BROKER_A).await;
    let slave = &mut cluster.machines_mut(BROKER_A)[0];
    slave.configure("brokerId", "0");
    slave.configure("brokerRole", "ASYNC_MASTER");
    cluster.start_broker_name(BROKER_A).await;
    sleep_secs(ROUTE_REFRESH_SECS).await;
    assert_eq!(reported_count(&cluster).await, 1);
    expect_delivery(&cluster).await;
}
