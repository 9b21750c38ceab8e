//! A user has two valid passwords for a while, and the brokers tell which of them still signs.

use std::path::Path;
use std::time::Duration;

use disk::replace_file;
use protocol::body::{Body, LastSignatures, PasswordKind, UserInfo};
use protocol::header::UserRequestHeader;
use protocol::own_fields::FORMER_PASSWORD_TTL;
use protocol::{RemotingCommand, RequestCode, Secret};

use crate::auth::{KEYS, allow, create_user, sent_by, update_user};
use crate::group_version::{LATEST, version};
use crate::popping::pass;
use crate::simulated::{MASTER, World};
use crate::stores::alone;
use crate::support::{Client, stop, until, until_asked};
use crate::trio::{CLIENTS, Load, Trio, stored};
use crate::unpack::unpack;

const INNER: &str = "innerClientAuthenticationCredentials";
/// The test's own requests for the status and for a leadership transfer are not signed.
const UNSIGNED: [(&str, &str); 2] =
    [("authenticationWhitelist", "10101,10104"), ("authorizationWhitelist", "10101,10104")];

/// A Raft group with the user `shop`, whose password is `old`, and a client of the administrator at the leader, replica 0.
async fn with_shop(more: &[(&'static str, &'static str)]) -> (Trio, Client) {
    let trio = Trio::start(&[&KEYS[..], &UNSIGNED, more].concat()).await;
    trio.hand_over_to(0).await;
    let admin = trio.signed(0, "admin", "admin-secret");
    until_asked("every replica responds", async || last_signatures(&admin, "shop").await.unasked.is_empty())
        .await;
    create_user(&admin, "shop", "old").await;
    allow(&admin, "shop", "Topic:TopicA", "Pub").await;
    pass(Duration::from_secs(1)).await;
    (trio, admin)
}

fn about(code: RequestCode, user: &str) -> RemotingCommand {
    RemotingCommand::request_with(code, &UserRequestHeader { username: Some(user.into()) })
}

fn password(text: &str) -> UserInfo {
    UserInfo { password: Some(Secret::new(text)), ..UserInfo::default() }
}

async fn add_password(admin: &Client, text: &str) -> Result<(), String> {
    let response =
        admin.call(about(RequestCode::AddPassword, "shop").with_body(password(text).encode())).await;
    if response.code == 0 { Ok(()) } else { Err(response.remark.unwrap_or_default()) }
}

/// Adds a password as a resource file does, but the former one expires after a minute.
async fn rotate(admin: &Client, text: &str) {
    let request = about(RequestCode::AddPassword, "shop").with_ext(FORMER_PASSWORD_TTL, "60000");
    let response = admin.call(request.with_body(password(text).encode())).await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
}

async fn shop(admin: &Client) -> UserInfo {
    UserInfo::decode(&admin.call(about(RequestCode::AuthGetUser, "shop")).await.body).expect("a user")
}

async fn last_signatures(admin: &Client, user: &str) -> LastSignatures {
    let response = admin.call(about(RequestCode::GetLastSignatures, user)).await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
    LastSignatures::decode(&response.body).expect("a body")
}

/// Checks at each replica which passwords `shop` can send with.
async fn assert_valid(trio: &Trio, expected: &[&str]) {
    pass(Duration::from_secs(1)).await;
    for replica in 0..3 {
        for password in ["old", "new", "third"] {
            let (code, remark) = sent_by(&trio.signed(replica, "shop", password), "TopicA").await;
            assert_eq!(code == 0, expected.contains(&password), "{password} at n{replica}: {remark}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn both_passwords_send_under_the_users_rules_until_the_former_is_dropped() {
    let (mut trio, admin) = with_shop(&[]).await;
    for _ in 0..2 {
        assert_eq!(add_password(&admin, "new").await, Ok(()));
    }
    assert!(add_password(&admin, "third").await.is_err_and(|said| said.contains("--dropFormerPassword")));
    trio.stop_one(2).await;
    trio.start_again(2).await;
    assert_valid(&trio, &["old", "new"]).await;
    assert_eq!(sent_by(&trio.signed(0, "shop", "old"), "TopicB").await.0, 16);
    assert_eq!(admin.call(about(RequestCode::DropFormerPassword, "shop")).await.code, 0);
    assert_valid(&trio, &["new"]).await;
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_expiry_survives_a_retry_a_copy_a_restart_and_a_failover_and_the_leader_drops_the_password() {
    let (mut trio, admin) = with_shop(&[]).await;
    rotate(&admin, "new").await;
    let copy = shop(&admin).await;
    pass(Duration::from_secs(5)).await;
    rotate(&admin, "new").await;
    assert_eq!(shop(&admin).await, copy);
    update_user(&admin, "shop", password("third")).await;
    update_user(&admin, "shop", copy.clone()).await;
    trio.stop_one(2).await;
    trio.start_again(2).await;
    trio.hand_over_to(2).await;
    assert_valid(&trio, &["old", "new"]).await;
    let admin = trio.signed(2, "admin", "admin-secret");
    assert_eq!(shop(&admin).await, copy);
    pass(Duration::from_secs(65)).await;
    assert_valid(&trio, &["new"]).await;
    assert_eq!(shop(&admin).await.former_password, None);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_without_a_leader_rejects_an_expired_password() {
    let (mut trio, admin) = with_shop(&[]).await;
    allow(&admin, "shop", "Cluster:*", "Get").await;
    rotate(&admin, "new").await;
    pass(Duration::from_secs(1)).await;
    for replica in [2, 1] {
        trio.stop_one_in_a_hurry(replica).await;
    }
    let status = async |password| {
        trio.signed(0, "shop", password)
            .call(RemotingCommand::request(RequestCode::GetBrokerConfig))
            .await
            .code
    };
    assert_eq!(status("old").await, 0);
    pass(Duration::from_secs(60)).await;
    assert_eq!((status("old").await, status("new").await), (16, 0));
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_password_that_is_kept_explicitly_does_not_expire() {
    let (trio, admin) = with_shop(&[]).await;
    rotate(&admin, "new").await;
    assert_eq!(add_password(&admin, "new").await, Ok(()));
    rotate(&admin, "new").await;
    pass(Duration::from_secs(75)).await;
    assert_valid(&trio, &["old", "new"]).await;
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_update_of_rocketmq_ends_both_passwords_and_a_copy_brings_both() {
    let (trio, admin) = with_shop(&[]).await;
    assert_eq!(add_password(&admin, "new").await, Ok(()));
    let copy =
        UserInfo::decode(&admin.call(about(RequestCode::AuthGetUser, "shop")).await.body).expect("a user");
    update_user(&admin, "shop", password("third")).await;
    assert_valid(&trio, &["third"]).await;
    update_user(&admin, "shop", copy).await;
    assert_valid(&trio, &["old", "new"]).await;
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn only_a_super_user_gets_a_former_password() {
    let (trio, admin) = with_shop(&[]).await;
    allow(&admin, "shop", "Cluster:*", "Get").await;
    assert_eq!(add_password(&admin, "new").await, Ok(()));
    let response = trio.signed(0, "shop", "new").call(about(RequestCode::AuthGetUser, "shop")).await;
    let user = UserInfo::decode(&response.body).expect("a user");
    assert_eq!((&*user.username, user.password, user.former_password), ("shop", None, None));
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_leader_collects_the_last_signatures_and_names_a_replica_that_is_silent() {
    let (mut trio, admin) = with_shop(&[]).await;
    assert_eq!(last_signatures(&admin, "shop").await.signatures, []);
    assert_eq!(sent_by(&trio.signed(1, "shop", "old"), "TopicA").await.0, 0);
    assert_eq!(add_password(&admin, "new").await, Ok(()));
    pass(Duration::from_secs(30)).await;
    assert_eq!(sent_by(&trio.signed(2, "shop", "new"), "TopicA").await.0, 0);
    assert_eq!(sent_by(&trio.signed(0, "shop", "guess"), "TopicA").await.0, 16);
    let all = last_signatures(&admin, "shop").await;
    let seen = Vec::from_iter(
        all.signatures.iter().map(|one| (one.password, one.age_ms / 10_000, one.broker.clone())),
    );
    assert_eq!(
        seen,
        [(PasswordKind::Former, 3, trio.address(1)), (PasswordKind::Current, 0, trio.address(2))]
    );
    assert!(all.signatures.iter().all(|one| one.client.starts_with(&format!("{CLIENTS}:"))), "{all:?}");
    trio.stop_one(1).await;
    assert_eq!(last_signatures(&admin, "shop").await.unasked, ["replica n1 of broker-a"]);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_brokers_password_changes_in_three_rolling_restarts_without_a_failed_send() {
    let (mut trio, admin) = with_shop(&[]).await;
    update_user(&admin, "broker", password("next")).await;
    let mut acknowledged = 0;
    for credentials in [
        r#"{"accessKey":"broker","secretKey":"broker-secret","otherSecretKey":"next"}"#,
        r#"{"accessKey":"broker","secretKey":"next","otherSecretKey":"broker-secret"}"#,
        r#"{"accessKey":"broker","secretKey":"next"}"#,
    ] {
        trio.set(INNER, credentials);
        for replica in 0..3 {
            trio.stop_one(replica).await;
            trio.start_again(replica).await;
            until_asked("it has joined", async || version(&trio, replica).await == LATEST).await;
            // Each replica leads in turn, so each follower proves its password to each leader.
            for leader in 0..3 {
                trio.hand_over_to(leader).await;
                let load = Load::start(Vec::from_iter((0..3).map(|at| trio.signed(at, "shop", "old"))));
                load.flows().await;
                acknowledged += load.end().await.concat().len();
            }
        }
    }
    assert_eq!(stored(&trio.signed(2, "broker", "next")).await.len(), acknowledged);
    assert_eq!(sent_by(&trio.signed(2, "broker", "broker-secret"), "TopicA").await.0, 16);
    let all = last_signatures(&trio.signed(2, "admin", "admin-secret"), "broker").await;
    assert!(all.signatures.iter().all(|one| one.password == PasswordKind::Current), "{all:?}");
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_has_missed_a_round_shows_as_a_user_of_the_brokers_former_password() {
    let (mut trio, admin) = with_shop(&[]).await;
    update_user(&admin, "broker", password("next")).await;
    let accepting = r#"{"accessKey":"broker","secretKey":"broker-secret","otherSecretKey":"next"}"#;
    let signing = r#"{"accessKey":"broker","secretKey":"next","otherSecretKey":"broker-secret"}"#;
    for (credentials, replicas) in [(accepting, 0..3), (signing, 0..2)] {
        trio.set(INNER, credentials);
        for replica in replicas {
            trio.stop_one(replica).await;
            trio.start_again(replica).await;
            until_asked("it has joined", async || version(&trio, replica).await == LATEST).await;
        }
    }
    trio.hand_over_to(0).await;
    let admin = trio.signed(0, "admin", "admin-secret");
    let all = last_signatures(&admin, "broker").await;
    let mut former = all.signatures.iter().filter(|one| one.password == PasswordKind::Former);
    assert!(former.any(|one| one.client == trio.address(2) && one.age_ms == 0), "{all:?}");
    let dropped = admin.call(about(RequestCode::DropFormerPassword, "broker")).await;
    assert!(dropped.remark.is_some_and(|remark| remark.contains("otherSecretKey")));
    trio.stop().await;
}

/// Checks which of the passwords `old` and `new` a super user of a stored table has.
async fn assert_stored(world: &World, user: &str, expected: [bool; 2]) {
    let is_valid = async |password| {
        world.signed(user, password).call(about(RequestCode::AuthGetUser, user)).await.code == 0
    };
    until_asked("it serves", async || is_valid("new").await).await;
    assert_eq!([is_valid("old").await, is_valid("new").await], expected, "{user}");
}

#[tokio::test(start_paused = true)]
async fn a_file_of_users_with_a_former_password_opens_whole() {
    let world = World::new();
    world.disk.create_dir_all(Path::new("/store/config")).expect("created");
    let text = include_bytes!("../stores/users-with-former-password.json");
    replace_file(&*world.disk, Path::new("/store/config/users.json"), text).expect("written");
    // The first start adds the configured users, and so writes the file anew.
    for _ in 0..2 {
        let broker = world.start(&KEYS).await;
        assert_stored(&world, "saved", [true, true]).await;
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_of_users_with_an_expiring_password_opens_whole() {
    let world = World::new();
    world.disk.create_dir_all(Path::new("/store/config")).expect("created");
    let text = include_bytes!("../stores/users-with-expiring-password.json");
    replace_file(&*world.disk, Path::new("/store/config/users.json"), text).expect("written");
    let broker = world.start(&KEYS).await;
    assert_stored(&world, "saved", [true, true]).await;
    stop(broker).await;
    pass(Duration::from_secs(120)).await;
    let broker = world.start(&KEYS).await;
    assert_stored(&world, "saved", [false, true]).await;
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_with_former_passwords_opens_whole() {
    let world = World::new();
    unpack(include_bytes!("../stores/raft-group-version8"), &*world.disk, Path::new("/store"));
    let peers = format!("n0-{MASTER}:40911");
    let broker = world.start(&[&alone(&peers)[..], &KEYS].concat()).await;
    until("it has applied its log", || broker.parts().has_lease()).await;
    for (user, has_former) in [("saved", true), ("logged", true), ("dropped", false)] {
        assert_stored(&world, user, [has_former, true]).await;
    }
    stop(broker).await;
}
