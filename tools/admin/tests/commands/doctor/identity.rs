//! Two contenders for one broker name, and how an operator resolves the conflict.

use std::assert_matches;
use std::process::ExitCode;
use std::sync::Arc;

use broker::{RecoveryError, RecoveryOptions, StartParams, force_recovery};
use doubles::MemDisk;

use super::cluster::{TestCluster, retry_until_ok};
use super::servers::start_group;

async fn stop_all(cluster: &mut TestCluster) {
    while let Some(broker) = cluster.brokers.pop() {
        broker.stop().await.unwrap();
    }
}

/// Waits until the broker's `needs_operator` hint contains `words`.
async fn await_operator_hint(cluster: &TestCluster, broker: usize, words: &str) {
    let needs = || cluster.brokers[broker].needs_operator();
    retry_until_ok(async || needs().filter(|needs| needs.contains(words)).ok_or_else(needs)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_master_of_a_name_is_an_error_at_once() {
    let mut cluster = TestCluster::with_masters(1, &[]).await;
    // The refusal is far younger than this patience, and must still be an error.
    cluster.patience = 600;
    cluster.start_broker(cluster.start_params("broker-a", &[])).await;
    let finding = cluster.expect_finding("error", "registration-conflict").await;
    assert_eq!(finding["evidence"].as_array().unwrap().len(), 2, "{finding}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_advice_names_a_superseded_store_that_waits() {
    let mut cluster = TestCluster::empty(1);
    let first = cluster.start_params("broker-a", &[]);
    for start in [first.clone(), cluster.start_params("broker-a", &[])] {
        cluster.start_broker(start).await;
        cluster.succeed(&format!("updateTopic -b {} -t orders", cluster.address(0))).await;
        cluster.succeed("sendMessage -t orders -p paid").await;
        // Creating a topic triggers a registration, which tells the name server that the store has a message.
        cluster.succeed(&format!("updateTopic -b {} -t refunds", cluster.address(0))).await;
        cluster.succeed("topicRoute -t refunds").await;
        stop_all(&mut cluster).await;
    }
    cluster.start_broker(first).await;
    let advice = format!("read the log of the broker at {}", cluster.address(0));
    retry_until_ok(async || {
        let finding = cluster.expect_finding("error", "broker-down").await;
        if finding.to_string().contains(&advice) { Ok(()) } else { Err(finding) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_emptied_replicas_of_three_bootstrap_a_group_only_after_forget_broker() {
    let (mut cluster, params) = start_group(1, |_| {}).await;
    cluster.succeed("sendMessage -t orders -p paid").await;
    stop_all(&mut cluster).await;
    for start in params.into_iter().take(2) {
        cluster.start_broker(StartParams { disk: Arc::new(MemDisk::new()), ..start }).await;
    }
    await_operator_hint(&cluster, 0, "mqadmin forgetBroker -b broker-a").await;
    assert!(cluster.run("forgetBroker -b broker-a").await.contains("has forgotten broker-a"));
    let line = format!("updateTopic -b {} -t orders", cluster.address(0));
    retry_until_ok(async || (cluster.mqadmin(&line).await.0 == ExitCode::SUCCESS).then_some(()).ok_or(&line))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_recovery_retires_the_old_majority_whose_stores_can_be_rescued() {
    let (mut cluster, params) = start_group(1, |_| {}).await;
    let normal = RecoveryOptions::default();
    let (forced, rescue) =
        (RecoveryOptions { force: true, ..normal }, RecoveryOptions { rescue: true, ..normal });
    stop_all(&mut cluster).await;
    let generation = force_recovery(&params[0], normal).await.unwrap();
    let early = force_recovery(&params[1], rescue).await.unwrap_err();
    assert!(early.to_string().contains("needs a retired store"), "{early}");
    cluster.start_broker(params[0].clone()).await;
    cluster.start_broker(params[1].clone()).await;
    await_operator_hint(&cluster, 1, "is retired").await;
    await_operator_hint(&cluster, 1, "Keep its store").await;
    stop_all(&mut cluster).await;
    for options in [normal, forced] {
        let refused = force_recovery(&params[1], options).await.unwrap_err();
        assert_matches!(refused, RecoveryError::Refused { .. }, "{refused}");
    }
    for _ in 0..2 {
        assert!(
            force_recovery(&params[1], rescue).await.unwrap() < generation,
            "a rescue supersedes nothing"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_of_the_old_generation_does_not_take_over_while_the_new_one_is_down() {
    let (mut cluster, params) = start_group(1, |_| {}).await;
    stop_all(&mut cluster).await;
    let generation = force_recovery(&params[0], RecoveryOptions::default()).await.unwrap();
    cluster.start_broker(params[0].clone()).await;
    let line = "topicRoute -t orders";
    retry_until_ok(async || (cluster.mqadmin(line).await.0 == ExitCode::SUCCESS).then_some(()).ok_or(line))
        .await;
    stop_all(&mut cluster).await;
    let refused = force_recovery(&params[1], RecoveryOptions::default()).await.unwrap_err();
    assert!(refused.to_string().contains(&format!("know generation {generation}")), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_starts_no_group_if_another_store_has_taken_over_since() {
    let (mut cluster, params) = start_group(1, |_| {}).await;
    stop_all(&mut cluster).await;
    force_recovery(&params[0], RecoveryOptions::default()).await.unwrap();
    cluster.start_broker(params[0].clone()).await;
    let marker = params[1].config.root_dir().join("raft/backup");
    disk::replace_file(&*params[1].disk, &marker, b"").unwrap();
    // Use no name server: its record would also make the command refuse.
    let mut drill = params[1].clone();
    drill.config.broker.namesrv_addr.clear();
    let refused = force_recovery(&drill, RecoveryOptions::default()).await.unwrap_err();
    assert!(refused.to_string().contains("this store is a backup"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_the_name_server_of_another_system_transfers_leadership() {
    let ((cluster, _), (other, _)) = (start_group(1, |_| {}).await, start_group(1, |_| {}).await);
    let leads = |broker: &usize| cluster.brokers[*broker].parts().raft_log().unwrap().status().borrow().ready;
    let leader = retry_until_ok(async || (0..3).find(leads).ok_or("no leader")).await;
    let address = cluster.address(leader);
    cluster.run(&format!("updateBrokerConfig -b {address} -k namesrvAddr -v {}", other.addresses)).await;
    retry_until_ok(async || {
        (0..3)
            .filter(|broker| *broker != leader)
            .find(leads)
            .ok_or_else(|| cluster.brokers[leader].needs_operator())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_store_that_has_got_the_name_of_a_lost_group_bootstraps_its_own() {
    let (mut cluster, mut params) = start_group(1, |_| {}).await;
    cluster.succeed("sendMessage -t orders -p lost").await;
    stop_all(&mut cluster).await;
    params.iter_mut().for_each(|start| start.disk = Arc::new(MemDisk::new()));
    let send = async |cluster: &TestCluster| {
        let line = "sendMessage -t orders -p paid";
        retry_until_ok(async || {
            (cluster.mqadmin(line).await.0 == ExitCode::SUCCESS).then_some(()).ok_or(line)
        })
        .await;
    };
    let mut classic = params[0].clone();
    classic.config.raft.enabled = false;
    // An empty master would be refused the group's broker name.
    classic.config.broker.broker_name = "source".to_owned();
    cluster.start_broker(classic).await;
    cluster.run(&format!("updateTopic -b {} -t orders", cluster.address(0))).await;
    send(&cluster).await;
    stop_all(&mut cluster).await;
    let marker = params[0].config.root_dir().join(store_dir::marker::RESTORED);
    disk::replace_file(&*params[0].disk, &marker, b"").unwrap();
    for start in params {
        cluster.start_broker(start).await;
        // Let the first replica see its own claim to the name while it waits for the others.
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
    send(&cluster).await;
}
