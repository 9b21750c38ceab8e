//! `mqadmin checkMigration` without Java. `testing/interop/run --with check` runs it on RocketMQ's brokers.

use std::process::ExitCode;

use super::cluster::TestCluster;
use crate::ports::free_port;

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_has_migrated_is_ready() {
    let cluster = TestCluster::with_masters(2, &[]).await;
    let out = cluster.run("checkMigration").await;
    assert!(out.contains("broker-b in DefaultCluster: Trireme\n") && !out.contains("step"), "{out}");
    assert!(out.ends_with("Broker names: 2. Blockers: 0. Not checked: 0. Differences: 0.\n"), "{out}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_that_could_not_run_never_passes() {
    let mut cluster = TestCluster::with_masters(1, &[]).await;
    let unresponsive = format!("127.0.0.1:{}", free_port());
    for (options, expected) in [
        (
            format!("-n {};{unresponsive}", cluster.addresses),
            format!("the brokers of name server {unresponsive}"),
        ),
        ("-c Other".to_owned(), "no broker was found".to_owned()),
    ] {
        let (code, out) = cluster.mqadmin(&format!("checkMigration {options}")).await;
        assert!(
            code == ExitCode::from(2) && out.starts_with(&format!("unchecked: cluster: {expected}")),
            "{out}"
        );
    }
    cluster
        .start_broker(cluster.start_params("broker-b", &[("brokerRole", "SLAVE"), ("brokerId", "1")]))
        .await;
    let (code, out) = cluster.mqadmin("checkMigration --json").await;
    assert!(code == ExitCode::from(2) && out.contains("no master is registered"), "{out}");
    assert!(out.lines().last().is_some_and(|line| line.contains(r#""status":"incomplete""#)), "{out}");
}
