//! An operator, while applications run.
//!
//! `promises::full_disk` has a consumer group and a dead letter that are left behind for good.

use std::time::Duration;

use protocol::body::{Body, UserInfo};
use protocol::trireme_fields::FORMER_PASSWORD_TTL;
use protocol::{RemotingCommand, RequestCode, Secret};
use workloads::view::User;

use crate::fixture::*;

everywhere!(
    restarts_all_machines_in_turn in raft_pop,
    retires_a_broker_name in raft_grpc,
    promotes_a_slave in pair_grpc,
    rotates_a_password in pair_pull,
    lets_a_password_expire in raft_pop,
);

async fn restarts_all_machines_in_turn(cell: MatrixCell) {
    let mut cluster = cell.start().await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    for round in ["first", "second"] {
        cluster.send(&numbered(round, 4)).await;
        cluster.expect(BILLING, &numbered(round, 4)).await;
        cluster.inject_outage(Outage::RollingRestart).await;
    }
    let started = tokio::time::Instant::now();
    cluster.send("last").await;
    cluster.expect(BILLING, "last").await;
    assert!(started.elapsed().as_secs() < 10, "{:?}", started.elapsed());
}

async fn retires_a_broker_name(cell: MatrixCell) {
    let mut cluster = cell.start().await;
    cluster.add_broker_name(BROKER_B).await;
    cluster.create_topic(ORDERS, 2).await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.send(&numbered("before", 8)).await;
    cluster.call_name_server(RequestCode::WipeWritePermOfBroker, BROKER_B).await;
    sleep_secs(ROUTE_REFRESH_SECS).await;
    cluster.send(&numbered("closed", 8)).await;
    cluster.expect(BILLING, &format!("{} {}", numbered("before", 8), numbered("closed", 8))).await;
    cluster.stop_broker_name(BROKER_B).await;
    cluster.send(&numbered("after", 8)).await;
    cluster.expect(BILLING, &numbered("after", 8)).await;
}

async fn promotes_a_slave(cell: MatrixCell) {
    let reason = "If the master is gone for good, stop the slave";
    if cell.is_exempt(cell.mode != Mode::Pair, "deploy/master-slave.md", reason) {
        return;
    }
    let mut cluster = cell.start().await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.send("read-1 read-2").await;
    cluster.expect(BILLING, "read-1 read-2").await;
    sleep_secs(2 * OFFSETS_SAVED_SECS).await;
    cluster.send_due_in("waiting", 60).await;
    cluster.machines_mut(BROKER_A).remove(0).cut_power_before_writeback();
    cluster.stop_broker_name(BROKER_A).await;
    let slave = &mut cluster.machines_mut(BROKER_A)[0];
    slave.configure("brokerId", "0");
    slave.configure("brokerRole", "ASYNC_MASTER");
    cluster.start_broker_name(BROKER_A).await;
    sleep_secs(ROUTE_REFRESH_SECS).await;
    cluster.send("new-1 new-2").await;
    cluster.expect_with_duplicates(BILLING, "waiting new-1 new-2").await;
}

async fn rotates_a_password(cell: MatrixCell) {
    let cluster = cell.start_with(&TestCluster::USERS).await;
    let change = async |code, password: Option<&str>| {
        let (username, user_type) = ("shop".to_owned(), Some("Super".to_owned()));
        let user =
            UserInfo { username, user_type, password: password.map(Secret::new), ..UserInfo::default() };
        cluster
            .call_leaders(
                RemotingCommand::request(code).with_ext("username", "shop").with_body(user.encode()),
            )
            .await;
        sleep_secs(1).await;
    };
    let start = async |password: &'static str| {
        let producer = cluster.producer_as(User { name: "shop".to_owned(), password: password.to_owned() });
        (
            producer,
            cluster
                .start_consumer(ConsumerSpec { user: Some(("shop", password)), ..ConsumerSpec::ALL })
                .await,
        )
    };
    change(RequestCode::AuthCreateUser, Some("old")).await;
    let (old, old_consumer) = start("old").await;
    change(RequestCode::AddPassword, Some("new")).await;
    old.send(TestMessage::new("one")).await;
    cluster.expect(BILLING, "one").await;
    let (new, _) = start("new").await;
    old_consumer.stop().await;
    new.send(TestMessage::new("two")).await;
    change(RequestCode::DropFormerPassword, None).await;
    new.send(TestMessage::new("three")).await;
    old.try_send(TestMessage::new("refused")).await.expect_err("the former password has ended");
    cluster.expect_with_duplicates(BILLING, "two three").await;
}

/// A pipeline replaces a password, and the operator never drops the former one.
async fn lets_a_password_expire(cell: MatrixCell) {
    let mut cluster = cell.start_with(&TestCluster::USERS).await;
    let request = |code, password: &str| {
        let (username, user_type) = ("shop".to_owned(), Some("Super".to_owned()));
        let user =
            UserInfo { username, user_type, password: Some(Secret::new(password)), ..UserInfo::default() };
        RemotingCommand::request(code).with_ext("username", "shop").with_body(user.encode())
    };
    let shop = |password: &str| User { name: "shop".to_owned(), password: password.to_owned() };
    cluster.call_leaders(request(RequestCode::AuthCreateUser, "old")).await;
    let week = Duration::from_secs(7 * 24 * 60 * 60);
    let ttl = week.as_millis().to_string();
    cluster.call_leaders(request(RequestCode::AddPassword, "new").with_ext(FORMER_PASSWORD_TTL, &ttl)).await;
    cluster.inject_outage(Outage::KillLeader).await;
    let (old, new) = (cluster.producer_as(shop("old")), cluster.producer_as(shop("new")));
    old.send(TestMessage::new("one")).await;
    cluster.skip_time(week);
    // A Raft group follows a jump of its clocks after the replicas have compared them, every 10 s.
    sleep_secs(15).await;
    old.try_send(TestMessage::new("refused")).await.expect_err("the former password has expired");
    new.send(TestMessage::new("two")).await;
}
