//! The doctor's findings about denied requests and password changes.

use std::sync::Arc;
use std::time::Duration;

use admin::doctor::{DoctorOptions, Finding, Severity, collect, evaluate};
use admin::session::Session;
use auth::Credentials;
use doubles::MemDisk;
use protocol::{RemotingCommand, RequestCode};

use super::cluster::{TestCluster, name_server_with, retry_until_ok};

const AUTHENTICATION: (&str, &str) = ("authenticationEnabled", "true");
const INNER_CREDENTIALS: (&str, &str) =
    ("innerClientAuthenticationCredentials", r#"{"accessKey":"inner","secretKey":"old"}"#);
const OLD_ADMIN: (&str, &str) = ("initAuthenticationUser", r#"{"username":"admin","password":"old"}"#);
const NEW_ADMIN: (&str, &str) = ("initAuthenticationUser", r#"{"username":"admin","password":"new"}"#);
/// The requests that create users and ACL rules. They are exempt from signing, because the test's mqadmin has no user.
const UNSIGNED_CODES: &str = "3001,3006";

/// One broker with the user `shop`, and a name server for each of these administrators.
async fn cluster(administrators: &[(&str, &str)]) -> TestCluster {
    let name_servers = administrators.iter().map(|user| {
        name_server_with(0, &[AUTHENTICATION, INNER_CREDENTIALS, *user], Arc::new(MemDisk::new()))
    });
    let mut cluster = TestCluster::with_name_servers(name_servers.collect());
    let keys = [
        AUTHENTICATION,
        INNER_CREDENTIALS,
        OLD_ADMIN,
        ("authorizationEnabled", "true"),
        ("authenticationWhitelist", UNSIGNED_CODES),
        ("authorizationWhitelist", UNSIGNED_CODES),
    ];
    cluster.start_broker(cluster.start_params("broker-a", &keys)).await;
    cluster.succeed("createUser -c DefaultCluster -u shop -p old").await;
    cluster
}

fn session(cluster: &TestCluster, user: &str, password: &str) -> Session {
    Session::start(Some(&cluster.addresses), None, Some(Credentials::new(user, password)))
}

/// Waits for a finding of `rule`, and returns all findings about access. The long patience keeps refusals from
/// expiring.
async fn findings(cluster: &TestCluster, password: &str, rule: &str) -> Vec<Finding> {
    let session = session(cluster, "admin", password);
    let options = DoctorOptions { patience: Duration::from_secs(300), ..DoctorOptions::default() };
    retry_until_ok(async || {
        let mut findings = evaluate(&collect(&session, &options, None).await, &options);
        findings.retain(|one| ["refused-logins", "old-password"].contains(&one.rule));
        if findings.iter().any(|one| one.rule == rule) { Ok(findings) } else { Err(findings) }
    })
    .await
}

async fn change_password(cluster: &TestCluster, user: &str) {
    let request = RemotingCommand::request(RequestCode::AuthUpdateUser).with_ext("username", user);
    let request = request.with_body(r#"{"password":"new"}"#);
    session(cluster, "admin", "old").call(&cluster.address(0), request).await.unwrap();
}

/// Whether a pull by the user `shop` in the consumer group `billing` is authorized.
async fn may_pull(cluster: &TestCluster, password: &str, topic: &str) -> bool {
    let request = RemotingCommand::request(RequestCode::PullMessage);
    let request = request.with_ext("topic", topic).with_ext("consumerGroup", "billing");
    let response =
        session(cluster, "shop", password).call_allowing_error_code(&cluster.address(0), request).await;
    !auth::is_denied_response(&response.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_for_a_refused_request_grant_it_and_keep_what_was_allowed() {
    let cluster = cluster(&[OLD_ADMIN]).await;
    let create = "createAcl -c DefaultCluster -s User:shop -r";
    cluster.run(&format!("{create} Topic:orders -a Pub -d Allow -i 127.0.0.0/8")).await;
    cluster.run(&format!("{create} Topic:pay* -a All -d Deny")).await;
    cluster.run(&format!("{create} Topic:remote -a Sub -d Allow -i 10.0.0.1")).await;
    for topic in ["orders", "payments", "remote", "*", "a,Cluster:DefaultCluster"] {
        assert!(!may_pull(&cluster, "old", topic).await, "{topic}");
    }
    let commands = async || {
        let finding = findings(&cluster, "old", "refused-logins").await.remove(0);
        Vec::from_iter(finding.commands.iter().map(|command| command.replace('\'', "")))
    };
    let expected = [
        format!("mqadmin {create} Group:billing -a Sub -d Allow"),
        format!("mqadmin {create} Topic:orders -a Pub,Sub -d Allow -i 127.0.0.0/8"),
        format!("# mqadmin {create} Topic:payments -a Sub -d Allow"),
        format!("# mqadmin {create} Topic:remote -a Sub -d Allow -i 10.0.0.1,127.0.0.1"),
    ];
    assert_eq!(commands().await, expected);
    for command in expected.iter().filter_map(|command| command.strip_prefix("mqadmin ")) {
        cluster.run(command).await;
    }
    assert!(may_pull(&cluster, "old", "orders").await);
    assert_eq!(commands().await, expected[2..]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_name_server_that_a_password_change_missed_is_named() {
    let cluster = cluster(&[NEW_ADMIN, OLD_ADMIN]).await;
    change_password(&cluster, "admin").await;
    let found = findings(&cluster, "new", "old-password").await;
    let [finding] = &found[..] else { panic!("{found:?}") };
    assert_eq!(finding.subject, format!("name server {}", cluster.name_servers[1].local_addr()));
    assert!(finding.severity == Severity::Warning && finding.summary.contains(OLD_ADMIN.0), "{finding}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_with_the_old_password_of_the_brokers_is_named() {
    let cluster = cluster(&[OLD_ADMIN]).await;
    change_password(&cluster, "inner").await;
    let finding = findings(&cluster, "old", "old-password").await.remove(0);
    assert!(
        finding.severity == Severity::Warning && finding.summary.contains(&cluster.address(0)),
        "{finding}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_old_password_of_the_brokers_is_a_note_while_they_restart() {
    let mut cluster = TestCluster::empty(1);
    // The whitelist lets the test's mqadmin create a topic and send without credentials.
    let keys = [AUTHENTICATION, INNER_CREDENTIALS, OLD_ADMIN, ("authenticationWhitelist", "10,17,310")];
    let start = cluster.start_params("broker-a", &keys);
    cluster.start_broker(start.clone()).await;
    cluster.succeed(&format!("updateTopic -b {} -t orders", cluster.address(0))).await;
    cluster.succeed("sendMessage -t orders -p paid").await;
    cluster.brokers.remove(0).stop().await.unwrap();
    cluster.start_broker(start).await;
    change_password(&cluster, "inner").await;
    assert_eq!(findings(&cluster, "old", "old-password").await[0].severity, Severity::Note);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_password_is_a_note_until_it_lasts_and_a_wrong_one_is_a_warning() {
    let cluster = cluster(&[OLD_ADMIN]).await;
    cluster.run("createAcl -c DefaultCluster -s User:shop -r * -a Sub -d Allow").await;
    change_password(&cluster, "shop").await;
    assert!(may_pull(&cluster, "new", "orders").await && !may_pull(&cluster, "old", "orders").await);
    let found = findings(&cluster, "old", "old-password").await;
    assert_eq!(Vec::from_iter(found.iter().map(|one| one.severity)), [Severity::Note]);

    let admin = session(&cluster, "admin", "old");
    let short_patience = DoctorOptions { patience: Duration::from_millis(500), ..DoctorOptions::default() };
    retry_until_ok(async || {
        may_pull(&cluster, "old", "orders").await;
        let found = evaluate(&collect(&admin, &short_patience, None).await, &short_patience);
        let is_warned =
            found.iter().any(|one| one.rule == "old-password" && one.severity == Severity::Warning);
        if is_warned { Ok(()) } else { Err(found) }
    })
    .await;

    assert!(!may_pull(&cluster, "never-right", "orders").await);
    let finding = findings(&cluster, "old", "refused-logins").await.remove(0);
    assert_eq!((finding.rule, finding.severity), ("refused-logins", Severity::Warning));
}
