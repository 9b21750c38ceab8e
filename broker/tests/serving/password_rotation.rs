//! Password rotation: a user has two valid passwords for a while, and brokers report which one is still in use.

use std::path::Path;
use std::time::Duration;

use disk::replace_file;
use protocol::body::{Body, LastSignatures, PasswordKind, UserInfo};
use protocol::header::UserRequestHeader;
use protocol::trireme_fields::FORMER_PASSWORD_TTL;
use protocol::{RemotingCommand, RequestCode, Secret};

use crate::auth::{AUTH_KEYS, allow, create_user, try_send, update_user};
use crate::group_version::{LATEST_VERSION, group_version};
use crate::pop_support::sleep_for;
use crate::simulated::{MASTER, SimWorld};
use crate::stores::single_replica_keys;
use crate::support::{Client, stop, wait_until, wait_until_async};
use crate::test_cluster::{CLIENT_HOST, Load, TestCluster, stored_bodies};
use crate::unpack::unpack;

const CREDENTIALS_KEY: &str = "innerClientAuthenticationCredentials";
/// Exempts the test's own status and leadership transfer requests from authentication.
const UNSIGNED: [(&str, &str); 2] =
    [("authenticationWhitelist", "10101,10104"), ("authorizationWhitelist", "10101,10104")];

/// Starts a Raft group with user `shop` (password `old`). Returns an admin client at the leader, n0.
async fn with_shop(extra: &[(&'static str, &'static str)]) -> (TestCluster, Client) {
    let cluster = TestCluster::start(&[&AUTH_KEYS[..], &UNSIGNED, extra].concat()).await;
    cluster.transfer_leader_to(0).await;
    let admin = cluster.signed_client(0, "admin", "admin-secret");
    wait_until_async("every replica responds", async || {
        last_signatures(&admin, "shop").await.missing_brokers.is_empty()
    })
    .await;
    create_user(&admin, "shop", "old").await;
    allow(&admin, "shop", "Topic:TopicA", "Pub").await;
    sleep_for(Duration::from_secs(1)).await;
    (cluster, admin)
}

fn user_request(code: RequestCode, user: &str) -> RemotingCommand {
    RemotingCommand::request_with(code, &UserRequestHeader { username: Some(user.into()) })
}

fn password(text: &str) -> UserInfo {
    UserInfo { password: Some(Secret::new(text)), ..UserInfo::default() }
}

async fn add_password(admin: &Client, text: &str) -> Result<(), String> {
    let response =
        admin.call(user_request(RequestCode::AddPassword, "shop").with_body(password(text).encode())).await;
    if response.code == 0 { Ok(()) } else { Err(response.remark.unwrap_or_default()) }
}

/// Adds a password as a resource file does, with a one-minute TTL on the former password.
async fn rotate(admin: &Client, text: &str) {
    let request = user_request(RequestCode::AddPassword, "shop").with_ext(FORMER_PASSWORD_TTL, "60000");
    let response = admin.call(request.with_body(password(text).encode())).await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
}

async fn get_shop_user(admin: &Client) -> UserInfo {
    UserInfo::decode(&admin.call(user_request(RequestCode::AuthGetUser, "shop")).await.body).expect("a user")
}

async fn last_signatures(admin: &Client, user: &str) -> LastSignatures {
    let response = admin.call(user_request(RequestCode::GetLastSignatures, user)).await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
    LastSignatures::decode(&response.body).expect("a body")
}

/// Checks at each replica which passwords `shop` can send with.
async fn assert_valid(cluster: &TestCluster, expected: &[&str]) {
    sleep_for(Duration::from_secs(1)).await;
    for replica in 0..3 {
        for password in ["old", "new", "third"] {
            let (code, remark) = try_send(&cluster.signed_client(replica, "shop", password), "TopicA").await;
            assert_eq!(code == 0, expected.contains(&password), "{password} at n{replica}: {remark}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn both_passwords_send_under_the_users_rules_until_the_former_is_dropped() {
    let (mut cluster, admin) = with_shop(&[]).await;
    for _ in 0..2 {
        assert_eq!(add_password(&admin, "new").await, Ok(()));
    }
    assert!(add_password(&admin, "third").await.is_err_and(|remark| remark.contains("--dropFormerPassword")));
    cluster.stop_replica(2).await;
    cluster.start_replica(2).await;
    assert_valid(&cluster, &["old", "new"]).await;
    assert_eq!(try_send(&cluster.signed_client(0, "shop", "old"), "TopicB").await.0, 16);
    assert_eq!(admin.call(user_request(RequestCode::DropFormerPassword, "shop")).await.code, 0);
    assert_valid(&cluster, &["new"]).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_expiry_survives_a_retry_a_copy_a_restart_and_a_failover_and_the_leader_drops_the_password() {
    let (mut cluster, admin) = with_shop(&[]).await;
    rotate(&admin, "new").await;
    let copy = get_shop_user(&admin).await;
    sleep_for(Duration::from_secs(5)).await;
    rotate(&admin, "new").await;
    assert_eq!(get_shop_user(&admin).await, copy);
    update_user(&admin, "shop", password("third")).await;
    update_user(&admin, "shop", copy.clone()).await;
    cluster.stop_replica(2).await;
    cluster.start_replica(2).await;
    cluster.transfer_leader_to(2).await;
    assert_valid(&cluster, &["old", "new"]).await;
    let admin = cluster.signed_client(2, "admin", "admin-secret");
    assert_eq!(get_shop_user(&admin).await, copy);
    sleep_for(Duration::from_secs(65)).await;
    assert_valid(&cluster, &["new"]).await;
    assert_eq!(get_shop_user(&admin).await.former_password, None);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_without_a_leader_rejects_an_expired_password() {
    let (mut cluster, admin) = with_shop(&[]).await;
    allow(&admin, "shop", "Cluster:*", "Get").await;
    rotate(&admin, "new").await;
    sleep_for(Duration::from_secs(1)).await;
    for replica in [2, 1] {
        cluster.stop_replica_hurried(replica).await;
    }
    let status = async |password| {
        cluster
            .signed_client(0, "shop", password)
            .call(RemotingCommand::request(RequestCode::GetBrokerConfig))
            .await
            .code
    };
    assert_eq!(status("old").await, 0);
    sleep_for(Duration::from_secs(60)).await;
    assert_eq!((status("old").await, status("new").await), (16, 0));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_password_that_is_kept_explicitly_does_not_expire() {
    let (cluster, admin) = with_shop(&[]).await;
    rotate(&admin, "new").await;
    assert_eq!(add_password(&admin, "new").await, Ok(()));
    rotate(&admin, "new").await;
    sleep_for(Duration::from_secs(75)).await;
    assert_valid(&cluster, &["old", "new"]).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_update_of_rocketmq_ends_both_passwords_and_a_copy_brings_both() {
    let (cluster, admin) = with_shop(&[]).await;
    assert_eq!(add_password(&admin, "new").await, Ok(()));
    let copy = UserInfo::decode(&admin.call(user_request(RequestCode::AuthGetUser, "shop")).await.body)
        .expect("a user");
    update_user(&admin, "shop", password("third")).await;
    assert_valid(&cluster, &["third"]).await;
    update_user(&admin, "shop", copy).await;
    assert_valid(&cluster, &["old", "new"]).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn only_a_super_user_gets_a_former_password() {
    let (cluster, admin) = with_shop(&[]).await;
    allow(&admin, "shop", "Cluster:*", "Get").await;
    assert_eq!(add_password(&admin, "new").await, Ok(()));
    let response =
        cluster.signed_client(0, "shop", "new").call(user_request(RequestCode::AuthGetUser, "shop")).await;
    let user = UserInfo::decode(&response.body).expect("a user");
    assert_eq!((&*user.username, user.password, user.former_password), ("shop", None, None));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_leader_collects_the_last_signatures_and_names_a_replica_that_is_unresponsive() {
    let (mut cluster, admin) = with_shop(&[]).await;
    assert_eq!(last_signatures(&admin, "shop").await.signatures, []);
    assert_eq!(try_send(&cluster.signed_client(1, "shop", "old"), "TopicA").await.0, 0);
    assert_eq!(add_password(&admin, "new").await, Ok(()));
    sleep_for(Duration::from_secs(30)).await;
    assert_eq!(try_send(&cluster.signed_client(2, "shop", "new"), "TopicA").await.0, 0);
    assert_eq!(try_send(&cluster.signed_client(0, "shop", "guess"), "TopicA").await.0, 16);
    let all = last_signatures(&admin, "shop").await;
    let seen = Vec::from_iter(
        all.signatures.iter().map(|item| (item.password, item.age_ms / 10_000, item.broker.clone())),
    );
    assert_eq!(
        seen,
        [(PasswordKind::Former, 3, cluster.address(1)), (PasswordKind::Current, 0, cluster.address(2))]
    );
    assert!(all.signatures.iter().all(|item| item.client.starts_with(&format!("{CLIENT_HOST}:"))), "{all:?}");
    cluster.stop_replica(1).await;
    assert_eq!(last_signatures(&admin, "shop").await.missing_brokers, ["replica n1 of broker-a"]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_brokers_password_changes_in_three_rolling_restarts_without_a_failed_send() {
    let (mut cluster, admin) = with_shop(&[]).await;
    update_user(&admin, "broker", password("next")).await;
    let mut acknowledged = 0;
    for credentials in [
        r#"{"accessKey":"broker","secretKey":"broker-secret","otherSecretKey":"next"}"#,
        r#"{"accessKey":"broker","secretKey":"next","otherSecretKey":"broker-secret"}"#,
        r#"{"accessKey":"broker","secretKey":"next"}"#,
    ] {
        cluster.set_config(CREDENTIALS_KEY, credentials);
        for replica in 0..3 {
            cluster.stop_replica(replica).await;
            cluster.start_replica(replica).await;
            wait_until_async("it has joined", async || {
                group_version(&cluster, replica).await == LATEST_VERSION
            })
            .await;
            // Each replica leads in turn, so every follower authenticates to every leader.
            for leader in 0..3 {
                cluster.transfer_leader_to(leader).await;
                let load =
                    Load::start(Vec::from_iter((0..3).map(|at| cluster.signed_client(at, "shop", "old"))));
                load.wait_for_progress().await;
                acknowledged += load.finish().await.concat().len();
            }
        }
    }
    assert_eq!(stored_bodies(&cluster.signed_client(2, "broker", "next")).await.len(), acknowledged);
    assert_eq!(try_send(&cluster.signed_client(2, "broker", "broker-secret"), "TopicA").await.0, 16);
    let all = last_signatures(&cluster.signed_client(2, "admin", "admin-secret"), "broker").await;
    assert!(all.signatures.iter().all(|item| item.password == PasswordKind::Current), "{all:?}");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_has_missed_a_round_shows_as_a_user_of_the_brokers_former_password() {
    let (mut cluster, admin) = with_shop(&[]).await;
    update_user(&admin, "broker", password("next")).await;
    let accepting = r#"{"accessKey":"broker","secretKey":"broker-secret","otherSecretKey":"next"}"#;
    let signing = r#"{"accessKey":"broker","secretKey":"next","otherSecretKey":"broker-secret"}"#;
    for (credentials, replicas) in [(accepting, 0..3), (signing, 0..2)] {
        cluster.set_config(CREDENTIALS_KEY, credentials);
        for replica in replicas {
            cluster.stop_replica(replica).await;
            cluster.start_replica(replica).await;
            wait_until_async("it has joined", async || {
                group_version(&cluster, replica).await == LATEST_VERSION
            })
            .await;
        }
    }
    cluster.transfer_leader_to(0).await;
    let admin = cluster.signed_client(0, "admin", "admin-secret");
    let all = last_signatures(&admin, "broker").await;
    let mut former = all.signatures.iter().filter(|item| item.password == PasswordKind::Former);
    assert!(former.any(|item| item.client == cluster.address(2) && item.age_ms == 0), "{all:?}");
    let dropped = admin.call(user_request(RequestCode::DropFormerPassword, "broker")).await;
    assert!(dropped.remark.is_some_and(|remark| remark.contains("otherSecretKey")));
    cluster.stop().await;
}

/// Asserts which of the passwords `old` and `new` are valid for a stored super user.
async fn assert_stored(world: &SimWorld, user: &str, expected: [bool; 2]) {
    let is_valid = async |password| {
        world.signed_client(user, password).call(user_request(RequestCode::AuthGetUser, user)).await.code == 0
    };
    wait_until_async("it serves", async || is_valid("new").await).await;
    assert_eq!([is_valid("old").await, is_valid("new").await], expected, "{user}");
}

#[tokio::test(start_paused = true)]
async fn a_file_of_users_with_a_former_password_opens_intact() {
    let world = SimWorld::new();
    world.disk.create_dir_all(Path::new("/store/config")).expect("created");
    let text = include_bytes!("../stores/users-with-former-password.json");
    replace_file(&*world.disk, Path::new("/store/config/users.json"), text).expect("written");
    // The first start adds the configured users, and so rewrites the file.
    for _ in 0..2 {
        let broker = world.start(&AUTH_KEYS).await;
        assert_stored(&world, "saved", [true, true]).await;
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_of_users_with_an_expiring_password_opens_intact() {
    let world = SimWorld::new();
    world.disk.create_dir_all(Path::new("/store/config")).expect("created");
    let text = include_bytes!("../stores/users-with-expiring-password.json");
    replace_file(&*world.disk, Path::new("/store/config/users.json"), text).expect("written");
    let broker = world.start(&AUTH_KEYS).await;
    assert_stored(&world, "saved", [true, true]).await;
    stop(broker).await;
    sleep_for(Duration::from_secs(120)).await;
    let broker = world.start(&AUTH_KEYS).await;
    assert_stored(&world, "saved", [false, true]).await;
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_with_former_passwords_opens_intact() {
    let world = SimWorld::new();
    unpack(include_bytes!("../stores/raft-group-version8"), &*world.disk, Path::new("/store"));
    let peers = format!("n0-{MASTER}:40911");
    let broker = world.start(&[&single_replica_keys(&peers)[..], &AUTH_KEYS].concat()).await;
    wait_until("it has applied its log", || broker.parts().has_lease()).await;
    for (user, has_former) in [("saved", true), ("logged", true), ("dropped", false)] {
        assert_stored(&world, user, [has_former, true]).await;
    }
    stop(broker).await;
}
