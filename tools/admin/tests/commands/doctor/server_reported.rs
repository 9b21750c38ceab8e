//! The doctor's findings about problems that clients cannot see and only the server reports.

use std::path::Path;
use std::sync::Arc;

use admin::doctor::{DoctorOptions, Finding, collect, evaluate};
use admin::session::Session;
use auth::Credentials;
use broker::StartParams;
use doubles::MemDisk;

use super::cluster::{TestCluster, name_server_with, retry_until_ok, text};

const SIGNING: (&str, &str) =
    ("innerClientAuthenticationCredentials", r#"{"accessKey":"inner","secretKey":"secret-2"}"#);
const SECURED: [(&str, &str); 3] = [
    ("authenticationEnabled", "true"),
    ("initAuthenticationUser", r#"{"username":"admin","password":"secret-1"}"#),
    SIGNING,
];
const SLAVE: [(&str, &str); 2] = [("brokerRole", "SLAVE"), ("brokerId", "1")];

/// Waits until the doctor, run as the administrator, reports `rule`, and returns the most severe such finding.
async fn await_admin_finding(cluster: &TestCluster, rule: &str) -> Finding {
    let session = Session::start(Some(&cluster.addresses), None, Some(Credentials::new("admin", "secret-1")));
    retry_until_ok(async || {
        let findings =
            evaluate(&collect(&session, &DoctorOptions::default(), None).await, &DoctorOptions::default());
        findings.iter().find(|one| one.rule == rule).cloned().ok_or(findings)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_name_server_among_secured_ones_is_a_warning() {
    let start = |keys: &[(&str, &str)]| name_server_with(0, keys, Arc::new(MemDisk::new()));
    let mut cluster = TestCluster::with_name_servers(vec![start(&SECURED), start(&SECURED), start(&[])]);
    cluster.start_broker(cluster.start_params("broker-a", &[SIGNING])).await;
    let finding = cluster.expect_finding("warning", "security-differs").await;
    let open = cluster.name_servers[2].local_addr();
    assert_eq!(text(&finding, "subject"), format!("name server {open}"));
    cluster.addresses.truncate(cluster.addresses.rfind(';').unwrap());
    cluster.expect_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_broker_is_named_if_another_one_is_secured() {
    let mut cluster =
        TestCluster::with_name_servers(vec![name_server_with(0, &SECURED, Arc::new(MemDisk::new()))]);
    cluster.start_broker(cluster.start_params("broker-a", &SECURED)).await;
    cluster.start_broker(cluster.start_params("broker-b", &[SIGNING])).await;
    let finding = await_admin_finding(&cluster, "security-differs").await;
    assert_eq!([finding.subject, finding.summary], ["broker broker-b", "needs no password, unlike broker-a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_slave_with_another_segment_size_names_the_setting() {
    let mut cluster = TestCluster::with_masters(1, &[("mappedFileSizeCommitLog", "65536")]).await;
    cluster.run("updateTopic -c DefaultCluster -t orders").await;
    cluster.send(0, "t", &["x".repeat(3_000).as_str(); 30]).await;
    cluster.start_broker(cluster.start_params("broker-a", &SLAVE)).await;
    retry_until_ok(async || {
        let (_, out) = cluster.mqadmin("doctor -p 2").await;
        if out.contains("set mappedFileSizeCommitLog to the size") { Ok(()) } else { Err(out) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slave_that_gets_no_metadata_reports_why() {
    let mut cluster = TestCluster::with_masters(1, &SECURED).await;
    cluster.start_broker(cluster.start_params("broker-a", &SLAVE)).await;
    retry_until_ok(async || {
        let finding = await_admin_finding(&cluster, "task-failing").await;
        if finding.evidence[0].contains(SIGNING.0) { Ok(()) } else { Err(finding) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn accounts_that_cannot_be_reloaded_are_a_warning_until_they_are_corrected() {
    const VALID: &str = "globalWhiteRemoteAddresses:\n  - 127.0.0.1\n";
    let disk = Arc::new(MemDisk::new());
    let write = |text: &str| disk::replace_file(&*disk, Path::new("/acl.yml"), text.as_bytes()).unwrap();
    write(VALID);
    let mut cluster = TestCluster::empty(1);
    let start = cluster.start_params("broker-a", &[("aclEnable", "true"), ("plainAclFile", "/acl.yml")]);
    cluster.start_broker(StartParams { disk: disk.clone(), ..start }).await;
    write("accounts: [");
    assert!(
        cluster.expect_finding("warning", "task-failing").await["evidence"].to_string().contains("/acl.yml")
    );
    write(VALID);
    cluster.expect_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_server_that_cannot_save_its_groups_is_a_warning_until_it_can() {
    let disk = Arc::new(MemDisk::new());
    disk.set_capacity(Some(0));
    let mut cluster = TestCluster::with_name_servers(vec![name_server_with(0, &[], Arc::clone(&disk))]);
    for start in cluster.group_start_params() {
        cluster.start_broker(start).await;
    }
    assert!(await_admin_finding(&cluster, "task-failing").await.subject.starts_with("name server"));
    disk.set_capacity(None);
    cluster.expect_healthy().await;
}
