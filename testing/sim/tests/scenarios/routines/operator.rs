//! An operator, while applications run.
//!
//! `promises::full_disk` has a consumer group and a dead letter that are left behind for good.

use std::time::Duration;

use protocol::body::{Body, UserInfo};
use protocol::own_fields::FORMER_PASSWORD_TTL;
use protocol::{RemotingCommand, RequestCode, Secret};
use workloads::view::User;

use crate::stage::*;

everywhere!(
    restarts_all_machines_in_turn,
    retires_a_broker_name,
    promotes_a_slave,
    rotates_a_password,
    lets_a_password_expire
);

async fn restarts_all_machines_in_turn(cell: Cell) {
    let mut site = cell.start().await;
    site.consume(Consumer::ALL).await;
    for round in ["first", "second"] {
        site.send(&numbered(round, 4)).await;
        site.expect(BILLING, &numbered(round, 4)).await;
        site.outage(Outage::RollingRestart).await;
    }
    let began = tokio::time::Instant::now();
    site.send("last").await;
    site.expect(BILLING, "last").await;
    assert!(began.elapsed().as_secs() < 10, "{:?}", began.elapsed());
}

async fn retires_a_broker_name(cell: Cell) {
    let mut site = cell.start().await;
    site.add_name(SECOND).await;
    site.create_topic(ORDERS, 2).await;
    site.consume(Consumer::ALL).await;
    site.send(&numbered("before", 8)).await;
    site.ask_name_server(RequestCode::WipeWritePermOfBroker, SECOND).await;
    pass(ROUTES).await;
    site.send(&numbered("closed", 8)).await;
    site.expect(BILLING, &format!("{} {}", numbered("before", 8), numbered("closed", 8))).await;
    site.stop_name(SECOND).await;
    site.send(&numbered("after", 8)).await;
    site.expect(BILLING, &numbered("after", 8)).await;
}

async fn promotes_a_slave(cell: Cell) {
    let reason = "If the master is gone for good, stop the slave";
    if cell.is_exempt(cell.mode != Mode::Pair, "deploy/master-slave.md", reason) {
        return;
    }
    let mut site = cell.start().await;
    site.consume(Consumer::ALL).await;
    site.send("read-1 read-2").await;
    site.expect(BILLING, "read-1 read-2").await;
    pass(2 * SAVED).await;
    site.send_due_in("waiting", 60).await;
    site.machines_mut(FIRST).remove(0).cut_power_before_writeback();
    site.stop_name(FIRST).await;
    let slave = &mut site.machines_mut(FIRST)[0];
    slave.configure("brokerId", "0");
    slave.configure("brokerRole", "ASYNC_MASTER");
    site.start_name(FIRST).await;
    pass(ROUTES).await;
    site.send("new-1 new-2").await;
    site.expect_with_duplicates(BILLING, "waiting new-1 new-2").await;
}

async fn rotates_a_password(cell: Cell) {
    let site = cell.start_with(&Site::USERS).await;
    let change = async |code, password: Option<&str>| {
        let (username, user_type) = ("shop".to_owned(), Some("Super".to_owned()));
        let user =
            UserInfo { username, user_type, password: password.map(Secret::new), ..UserInfo::default() };
        site.ask(RemotingCommand::request(code).with_ext("username", "shop").with_body(user.encode())).await;
        pass(1).await;
    };
    let start = async |password: &'static str| {
        let producer = site.producer_as(User { name: "shop".to_owned(), password: password.to_owned() });
        (producer, site.consume(Consumer { user: Some(("shop", password)), ..Consumer::ALL }).await)
    };
    change(RequestCode::AuthCreateUser, Some("old")).await;
    let (old, old_consumer) = start("old").await;
    change(RequestCode::AddPassword, Some("new")).await;
    old.send(Letter::new("one")).await;
    site.expect(BILLING, "one").await;
    let (new, _) = start("new").await;
    old_consumer.stop().await;
    new.send(Letter::new("two")).await;
    change(RequestCode::DropFormerPassword, None).await;
    new.send(Letter::new("three")).await;
    old.try_send(Letter::new("refused")).await.expect_err("the former password has ended");
    site.expect_with_duplicates(BILLING, "two three").await;
}

/// A pipeline replaces a password, and the operator never drops the former one.
async fn lets_a_password_expire(cell: Cell) {
    let mut site = cell.start_with(&Site::USERS).await;
    let request = |code, password: &str| {
        let (username, user_type) = ("shop".to_owned(), Some("Super".to_owned()));
        let user =
            UserInfo { username, user_type, password: Some(Secret::new(password)), ..UserInfo::default() };
        RemotingCommand::request(code).with_ext("username", "shop").with_body(user.encode())
    };
    let shop = |password: &str| User { name: "shop".to_owned(), password: password.to_owned() };
    site.ask(request(RequestCode::AuthCreateUser, "old")).await;
    let week = Duration::from_secs(7 * 24 * 60 * 60);
    let ttl = week.as_millis().to_string();
    site.ask(request(RequestCode::AddPassword, "new").with_ext(FORMER_PASSWORD_TTL, &ttl)).await;
    site.outage(Outage::KillLeader).await;
    let (old, new) = (site.producer_as(shop("old")), site.producer_as(shop("new")));
    old.send(Letter::new("one")).await;
    site.skip(week);
    // A Raft group follows a jump of its clocks after the replicas have compared them, every 10 s.
    pass(15).await;
    old.try_send(Letter::new("refused")).await.expect_err("the former password has expired");
    new.send(Letter::new("two")).await;
}
