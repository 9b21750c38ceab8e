//! What an operator does with accounts of RocketMQ 4, against a broker.

use admin::session::Session;
use auth::Credentials;
use broker::{Broker, Config, Start};
use daemon::Properties;
use protocol::header::{
    CreateAccessConfigRequestHeader, DeleteAccessConfigRequestHeader,
    UpdateGlobalWhiteAddrsConfigRequestHeader,
};
use protocol::{RemotingCommand, RequestCode};
use tempfile::TempDir;

/// A broker whose clients on this machine need no account.
async fn start(directory: &TempDir, more: &[(&str, &str)]) -> Broker {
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
    more.iter().for_each(|(key, value)| keys.insert(*key, *value));
    Broker::start(Start::new(Config::parse(&keys).unwrap().0)).await.unwrap()
}

/// What mqadmin prints to standard output, and whether it succeeded.
async fn mqadmin(line: String) -> (bool, String) {
    // The program has a runtime of its own.
    let run = move || {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let mut out = Vec::new();
        let code = admin::run(&words, &mut out);
        (code == std::process::ExitCode::SUCCESS, String::from_utf8(out).unwrap())
    };
    tokio::task::spawn_blocking(run).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_account_is_there_with_its_rights_after_the_command_that_makes_it() {
    let directory = TempDir::new().unwrap();
    let broker = start(&directory, &[("aclEnable", "true")]).await;
    let at = format!("-b {}", broker.local_addr());
    let (done, said) = mqadmin(format!(
        "updateAclConfig {at} -a shop-one -s 12345678 -i DENY -t TopicA=PUB|SUB,TopicB=SUB -m false"
    ))
    .await;
    assert!(done && said.starts_with("create or update plain access config to 127.0.0.1:"), "{said}");
    assert!(said.ends_with("topicPerms=[TopicA=PUB|SUB, TopicB=SUB], groupPerms=null}\n"), "{said}");
    let kept = || std::fs::read_to_string(directory.path().join("plain_acl.yml")).unwrap();
    assert!(
        kept().contains("- accessKey: \"shop-one\"") && kept().contains("- \"TopicA=PUB|SUB\""),
        "{}",
        kept()
    );

    // A broker that kept an unknown permission would deny what the operator meant to allow.
    assert!(!mqadmin(format!("updateAclConfig {at} -a shop-one -s 12345678 -t TopicA=PUBSUB")).await.0);
    assert!(!kept().contains("PUBSUB"), "{}", kept());

    let (done, said) = mqadmin(format!("getAclConfig {at}")).await;
    assert!(done && said.contains("accessKey         : shop-one\n"), "{said}");
    let (done, said) = mqadmin(format!("updateGlobalWhiteAddr {at} -g 127.0.0.1,10.0.0.*")).await;
    assert!(done && said.starts_with("update global white remote addresses to 127.0.0.1:"), "{said}");
    let (done, said) = mqadmin(format!("clusterAclConfigVersion {at}")).await;
    assert!(done && said.lines().nth(1).is_some_and(|line| line.contains("plain_acl.yml  2 ")), "{said}");
    // The command's first name in RocketMQ 4.9.
    let (done, said) = mqadmin(format!("deleteAccessConfig {at} -a shop-one")).await;
    assert!(done && said.ends_with("account's accesskey is:shop-one\n"), "{said}");
    assert!(!kept().contains("shop-one") && kept().contains("10.0.0.*"), "{}", kept());
    assert!(!mqadmin(format!("deleteAclConfig {at} -a shop-one")).await.0, "there is no such account");
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_with_users_names_the_commands_that_serve_them() {
    let directory = TempDir::new().unwrap();
    // The broker made its first users of the accounts. A later change of the accounts would succeed and change no user.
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
    let gone = DeleteAccessConfigRequestHeader { access_key: "shop".into() };
    let hosts = UpdateGlobalWhiteAddrsConfigRequestHeader {
        global_white_addrs: "10.0.0.*".into(),
        acl_file_full_path: None,
    };
    let requests = [
        (
            RemotingCommand::request_with(RequestCode::UpdateAndCreateAclConfig, &account),
            "mqadmin createUser",
        ),
        (RemotingCommand::request_with(RequestCode::DeleteAclConfig, &gone), "mqadmin deleteUser"),
        (
            RemotingCommand::request_with(RequestCode::UpdateGlobalWhiteAddrsConfig, &hosts),
            "mqadmin createAcl",
        ),
        (RemotingCommand::request(RequestCode::GetBrokerClusterAclInfo), "mqadmin listUser"),
        (RemotingCommand::request(RequestCode::GetBrokerClusterAclConfig), "mqadmin listUser"),
    ];
    for (request, instead) in requests {
        let refused = session.ask(&address, request).await.unwrap_err().to_string();
        assert!(refused.contains(instead), "{refused}");
    }
    session.stop().await;
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_default_right_of_a_migrated_account_can_be_deleted() {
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
async fn a_repeated_deletion_of_a_named_right_does_not_grant_the_wider_default() {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("migrated.yml").display().to_string();
    let rights = "  defaultTopicPerm: PUB|SUB\n  topicPerms: [pay=SUB]\n";
    std::fs::write(&file, format!("accounts:\n- accessKey: shop-app\n  secretKey: 12345678\n{rights}"))
        .unwrap();
    let broker = start(&directory, &[("migrateAuthFromV1Enabled", "true"), ("plainAclFile", &file)]).await;
    let options = format!("-b {} -s User:shop-app", broker.local_addr());
    for _ in 0..2 {
        assert!(mqadmin(format!("deleteAcl {options} -r Topic:pay")).await.0);
        let (_, rules) = mqadmin(format!("getAcl {options}")).await;
        let left: Vec<_> = rules.lines().filter(|rule| rule.contains("Topic:pay")).collect();
        assert!(matches!(left[..], [rule] if rule.contains("Deny")), "{rules}");
    }
    broker.stop().await.unwrap();
}
