//! A user, password or rule that an administrator has revoked stays revoked, whatever the brokers' config files say.

use std::path::Path;

use broker::{Broker, Config, StartParams};
use disk::{Disk, replace_file};
use protocol::body::{Body, RaftStatusBody, UserInfo};
use protocol::header::{AclRequestHeader, UserRequestHeader};
use protocol::{RemotingCommand, RequestCode, Secret};
use tempfile::TempDir;

use crate::auth::{AUTH_KEYS, allow, create_user, try_send, update_user};
use crate::support::{Client, properties, stop, wait_until_async};
use crate::test_cluster::TestCluster;

const FILE: &str = "/conf/plain_acl.yml";
const ACCOUNT: &str =
    "accounts:\n- accessKey: shop-app\n  secretKey: old-secret\n  topicPerms: [a=PUB, b=PUB, c=PUB]\n";

/// Starts a Raft group that migrates the account `shop-app`. Returns an admin client at the leader, n0.
async fn migrated() -> (TestCluster, Client) {
    // The test's own status and leadership transfer requests are unsigned.
    let unsigned =
        format!("{},{}", RequestCode::RaftStatus.number(), RequestCode::RaftTransferLeader.number());
    let unsigned: &str = unsigned.leak();
    let keys = [
        ("authenticationWhitelist", unsigned),
        ("authorizationWhitelist", unsigned),
        ("migrateAuthFromV1Enabled", "true"),
        ("plainAclFile", FILE),
    ];
    let cluster = TestCluster::unstarted(&[&AUTH_KEYS[..], &keys].concat());
    for replica in 0..3 {
        cluster.disk(replica).create_dir_all(Path::new("/conf")).expect("created");
        write_accounts(&cluster, replica, ACCOUNT);
    }
    let cluster = cluster.start_all().await;
    cluster.transfer_leader_to(0).await;
    let admin = cluster.signed_client(0, "admin", "admin-secret");
    wait_until_async("the leader knows all addresses", async || {
        let response = admin.call(RemotingCommand::request(RequestCode::RaftStatus)).await;
        let peers = RaftStatusBody::decode(&response.body).expect("a status").peers;
        peers.len() == 3 && peers.iter().all(|peer| !peer.broker_address.is_empty())
    })
    .await;
    (cluster, admin)
}

fn write_accounts(cluster: &TestCluster, replica: usize, text: &str) {
    replace_file(cluster.disk(replica), Path::new(FILE), text.as_bytes()).expect("written");
}

/// Deletes a user. Returns the response's remark, as an error if the request was refused.
async fn delete_user(admin: &Client, name: &str) -> Result<String, String> {
    let response = admin
        .call_with(RequestCode::AuthDeleteUser, &UserRequestHeader { username: Some(name.into()) })
        .await;
    let remark = response.remark.unwrap_or_default();
    if response.code == 0 { Ok(remark) } else { Err(remark) }
}

fn new_password() -> UserInfo {
    UserInfo { password: Some(Secret::new("new-secret")), ..UserInfo::default() }
}

#[tokio::test(start_paused = true)]
async fn a_migrated_user_is_deleted_once_no_replica_would_create_it_again() {
    let (cluster, admin) = migrated().await;
    for replica in 0..3 {
        let refusal = delete_user(&admin, "shop-app").await.expect_err("a file has the account");
        assert!(
            refusal.contains(&format!("migrateAuthFromV1Enabled at {}", cluster.address(replica))),
            "{refusal}"
        );
        write_accounts(&cluster, replica, "accounts: []");
    }
    assert_eq!(delete_user(&admin, "shop-app").await, Ok(String::new()));
    for replica in [1, 2, 0] {
        cluster.transfer_leader_to(replica).await;
        let shop = cluster.signed_client(replica, "shop-app", "old-secret");
        assert_eq!(try_send(&shop, "a").await.1, "User:shop-app is not found.");
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_restores_neither_the_password_nor_the_rules_of_a_migrated_user() {
    let (cluster, admin) = migrated().await;
    let delete_acl = async |resource: Option<&str>| {
        let subject = Some("User:shop-app".into());
        let header = AclRequestHeader { subject, policy_type: None, resource: resource.map(Into::into) };
        assert_eq!(admin.call_with(RequestCode::AuthDeleteAcl, &header).await.code, 0);
    };
    assert_eq!(update_user(&admin, "shop-app", new_password()).await.remark, None);
    delete_acl(Some("Topic:a")).await;
    allow(&admin, "shop-app", "Topic:b", "Get").await;
    cluster.transfer_leader_to(1).await;
    assert_eq!(try_send(&cluster.signed_client(1, "shop-app", "old-secret"), "c").await.0, 16);
    for (topic, code) in [("a", 16), ("b", 16), ("c", 0)] {
        assert_eq!(
            try_send(&cluster.signed_client(1, "shop-app", "new-secret"), topic).await.0,
            code,
            "{topic}"
        );
    }
    delete_acl(None).await;
    cluster.transfer_leader_to(2).await;
    assert_eq!(try_send(&cluster.signed_client(2, "shop-app", "new-secret"), "c").await.0, 16);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_change_of_a_configured_user_names_its_key() {
    let (cluster, admin) = migrated().await;
    for (user, key) in
        [("broker", "innerClientAuthenticationCredentials"), ("admin", "initAuthenticationUser")]
    {
        let refusal = delete_user(&admin, user).await.expect_err("the key names the user");
        let warning = update_user(&admin, user, new_password()).await.remark.unwrap_or_default();
        assert!(refusal.contains(key) && warning.contains(key), "{refusal}; {warning}");
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_is_down_prevents_no_deletion_and_is_named() {
    let (mut cluster, admin) = migrated().await;
    create_user(&admin, "bob", "bob-secret").await;
    cluster.stop_replica(2).await;
    let warning = delete_user(&admin, "bob").await.expect("deleted");
    assert!(warning.contains("the files of replica n2 could not"), "{warning}");
    assert_eq!(
        try_send(&cluster.signed_client(0, "bob", "bob-secret"), "a").await.1,
        "User:bob is not found."
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_initial_user_can_be_deleted_as_soon_as_its_line_is_gone() {
    let (key, value) = AUTH_KEYS[2];
    for is_from_file in [true, false] {
        let directory = TempDir::new().expect("a directory");
        let file = directory.path().join("broker.conf");
        let line = if is_from_file { format!("{key}={value}") } else { String::new() };
        std::fs::write(&file, line).expect("written");
        let (config, _) = Config::parse(&properties(&directory, &AUTH_KEYS)).expect("valid");
        let start = StartParams { config_file: Some(file.clone()), ..StartParams::new(config) };
        let broker = Broker::start(start).await.expect("started");
        let client = Client::signed(&broker.local_addr().to_string(), "broker", "broker-secret");
        assert!(delete_user(&client, "admin").await.is_err_and(|refusal| refusal.contains(key)));
        std::fs::write(&file, "").expect("written");
        // A key from the command line would recreate the user at the next start.
        assert_eq!(delete_user(&client, "admin").await.is_ok(), is_from_file);
        stop(broker).await;
    }
}
