//! The commands for RocketMQ 4's ACL accounts, run against a broker.

use std::assert_matches;

use admin::session::Session;
use auth::Credentials;
use broker::{Broker, Config, StartParams};
use daemon::Properties;
use protocol::header::{
    CreateAccessConfigRequestHeader, DeleteAccessConfigRequestHeader,
    UpdateGlobalWhiteAddrsConfigRequestHeader,
};
use protocol::{RemotingCommand, RequestCode};
use tempfile::TempDir;

/// Starts a broker that admits local clients without an account.
async fn start(directory: &TempDir, extra: &[(&str, &str)]) -> Broker {
    let accounts = directory.path().join("plain_acl.yml");
    std::fs::write(&accounts, "globalWhiteRemoteAddresses:\n- 127.0.0.1\n").unwrap();
    let mut keys = Properties::new();
    keys.insert("storePathRootDir", directory.path().join("store").display().to_string());
    keys.insert("plainAclFile", accounts.display().to_string());
    for (key, value) in
        [("bindAddress", "127.0.0.1"), ("listenPort", "0"), ("diskSpaceWarningLevelRatio", "99")]
    {
        keys.insert(key, value);
    }
    extra.iter().for_each(|(key, value)| keys.insert(*key, *value));
    Broker::start(StartParams::new(Config::parse(&keys).unwrap().0)).await.unwrap()
}

/// Returns whether mqadmin succeeded, and its standard output.
async fn mqadmin(line: String) -> (bool, String) {
    // `admin::run` starts its own Tokio runtime.
    let run = move || {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let mut out = Vec::new();
        let code = admin::run(&words, &mut out);
        (code == std::process::ExitCode::SUCCESS, String::from_utf8(out).unwrap())
    };
    tokio::task::spawn_blocking(run).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_account_exists_with_its_permissions_after_the_command_that_creates_it() {
    let directory = TempDir::new().unwrap();
    let broker = start(&directory, &[("aclEnable", "true")]).await;
    let target = format!("-b {}", broker.local_addr());
    let (succeeded, printed) = mqadmin(format!(
        "updateAclConfig {target} -a shop-one -s 12345678 -i DENY -t TopicA=PUB|SUB,TopicB=SUB -m false"
    ))
    .await;
    assert!(
        succeeded && printed.starts_with("create or update plain access config to 127.0.0.1:"),
        "{printed}"
    );
    assert!(printed.ends_with("topicPerms=[TopicA=PUB|SUB, TopicB=SUB], groupPerms=null}\n"), "{printed}");
    let file_text = || std::fs::read_to_string(directory.path().join("plain_acl.yml")).unwrap();
    assert!(
        file_text().contains("- accessKey: \"shop-one\"") && file_text().contains("- \"TopicA=PUB|SUB\""),
        "{}",
        file_text()
    );

    // If the broker stored an unknown permission, it would deny what the operator meant to allow.
    assert!(!mqadmin(format!("updateAclConfig {target} -a shop-one -s 12345678 -t TopicA=PUBSUB")).await.0);
    assert!(!file_text().contains("PUBSUB"), "{}", file_text());

    let (succeeded, printed) = mqadmin(format!("getAclConfig {target}")).await;
    assert!(succeeded && printed.contains("accessKey         : shop-one\n"), "{printed}");
    let (succeeded, printed) = mqadmin(format!("updateGlobalWhiteAddr {target} -g 127.0.0.1,10.0.0.*")).await;
    assert!(
        succeeded && printed.starts_with("update global white remote addresses to 127.0.0.1:"),
        "{printed}"
    );
    let (succeeded, printed) = mqadmin(format!("clusterAclConfigVersion {target}")).await;
    assert!(
        succeeded && printed.lines().nth(1).is_some_and(|line| line.contains("plain_acl.yml  2 ")),
        "{printed}"
    );
    // The command's original name in RocketMQ 4.9.
    let (succeeded, printed) = mqadmin(format!("deleteAccessConfig {target} -a shop-one")).await;
    assert!(succeeded && printed.ends_with("account's accesskey is:shop-one\n"), "{printed}");
    assert!(!file_text().contains("shop-one") && file_text().contains("10.0.0.*"), "{}", file_text());
    assert!(!mqadmin(format!("deleteAclConfig {target} -a shop-one")).await.0, "there is no such account");
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_with_users_names_the_commands_that_serve_them() {
    let directory = TempDir::new().unwrap();
    // The broker migrates the accounts to users once, so a later change of an account would have no effect.
    let keys = [
        ("authenticationEnabled", "true"),
        ("migrateAuthFromV1Enabled", "true"),
        ("initAuthenticationUser", r#"{"username":"admin","password":"admin-secret"}"#),
    ];
    let broker = start(&directory, &keys).await;
    let address = broker.local_addr().to_string();
    let credentials = Credentials::new("admin", "admin-secret");
    let session = Session::start(Some(""), None, Some(credentials));
    let account = CreateAccessConfigRequestHeader { access_key: "shop".into(), ..Default::default() };
    let deletion = DeleteAccessConfigRequestHeader { access_key: "shop".into() };
    let hosts = UpdateGlobalWhiteAddrsConfigRequestHeader {
        global_white_addrs: "10.0.0.*".into(),
        acl_file_full_path: None,
    };
    let requests = [
        (
            RemotingCommand::request_with(RequestCode::UpdateAndCreateAclConfig, &account),
            "mqadmin createUser",
        ),
        (RemotingCommand::request_with(RequestCode::DeleteAclConfig, &deletion), "mqadmin deleteUser"),
        (
            RemotingCommand::request_with(RequestCode::UpdateGlobalWhiteAddrsConfig, &hosts),
            "mqadmin createAcl",
        ),
        (RemotingCommand::request(RequestCode::GetBrokerClusterAclInfo), "mqadmin listUser"),
        (RemotingCommand::request(RequestCode::GetBrokerClusterAclConfig), "mqadmin listUser"),
    ];
    for (request, alternative) in requests {
        let refused = session.call(&address, request).await.unwrap_err().to_string();
        assert!(refused.contains(alternative), "{refused}");
    }
    session.stop().await;
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_default_permission_of_a_migrated_account_can_be_deleted() {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("migrated.yml").display().to_string();
    std::fs::write(
        &file,
        "accounts:\n- accessKey: shop-app\n  secretKey: 12345678\n  defaultGroupPerm: SUB\n",
    )
    .unwrap();
    let broker = start(&directory, &[("migrateAuthFromV1Enabled", "true"), ("plainAclFile", &file)]).await;
    let options = format!("-b {} -s User:shop-app", broker.local_addr());
    assert!(mqadmin(format!("getAcl {options}")).await.1.contains("Group:*"));
    assert!(mqadmin(format!("deleteAcl {options} -r Group:*")).await.0);
    let (_, rules) = mqadmin(format!("getAcl {options}")).await;
    assert!(!rules.contains("Group:*") && rules.contains("Topic:"), "{rules}");
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_deletion_of_a_named_permission_does_not_grant_the_wider_default() {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("migrated.yml").display().to_string();
    let permissions = "  defaultTopicPerm: PUB|SUB\n  topicPerms: [pay=SUB]\n";
    std::fs::write(&file, format!("accounts:\n- accessKey: shop-app\n  secretKey: 12345678\n{permissions}"))
        .unwrap();
    let broker = start(&directory, &[("migrateAuthFromV1Enabled", "true"), ("plainAclFile", &file)]).await;
    let options = format!("-b {} -s User:shop-app", broker.local_addr());
    for _ in 0..2 {
        assert!(mqadmin(format!("deleteAcl {options} -r Topic:pay")).await.0);
        let (_, rules) = mqadmin(format!("getAcl {options}")).await;
        let left: Vec<_> = rules.lines().filter(|rule| rule.contains("Topic:pay")).collect();
        assert_matches!(left[..], [rule] if rule.contains("Deny"), "{rules}");
    }
    broker.stop().await.unwrap();
}
