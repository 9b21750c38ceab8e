//! `mqadmin resumeCheckHalfMessage`, and the finding that recommends it.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use serde_json::Value;
use trireme_client::{Decision, Message, ProducerConfig, TransactionProducer};

use super::cluster::{TestCluster, retry_until_ok, text};

async fn listed(cluster: &TestCluster, options: &str) -> Vec<Value> {
    let out = cluster.run(&format!("resumeCheckHalfMessage --all --dryRun --json {options}")).await;
    out.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn parked_transactions_are_reported_until_each_is_committed_dismissed_or_checked_again() {
    const ORDERS: usize = 300;
    let keys =
        [("transactionTimeOut", "0"), ("transactionCheckInterval", "1000"), ("transactionCheckMax", "1")];
    let cluster = TestCluster::with_masters(1, &keys).await;
    for topic in ["orders", "tests"] {
        cluster.run(&format!("updateTopic -c DefaultCluster -t {topic} -r 1 -w 1")).await;
    }
    let is_repaired = Arc::new(AtomicBool::new(false));
    let can_decide = Arc::clone(&is_repaired);
    let check = move |_| {
        std::future::ready(if can_decide.load(Relaxed) { Decision::Commit } else { Decision::Unknown })
    };
    let (client, config) = (cluster.client("shop"), ProducerConfig::new("shop"));
    let producer = TransactionProducer::start(&client, config, &["orders", "tests"], check).await.unwrap();
    for topic in std::iter::repeat_n("orders", ORDERS).chain(["tests"; 2]) {
        drop(producer.begin(Message::new(topic, "undecided")).await.unwrap());
    }
    let all = retry_until_ok(async || {
        let all = listed(&cluster, "").await;
        if all.len() == ORDERS + 2 { Ok(all) } else { Err(all.len()) }
    })
    .await;
    let stored = |topic| cluster.brokers[0].parts().store.max_offset(topic, 0);
    let fails = async |options: &str| {
        cluster.mqadmin(&format!("resumeCheckHalfMessage {options}")).await.0 == ExitCode::FAILURE
    };

    let [paid, failed] = [0, 1].map(|nth| text(&all[nth], "offsetMsgId"));
    cluster.run(&format!("resumeCheckHalfMessage {paid} --commit")).await;
    cluster.run(&format!("resumeCheckHalfMessage -i {failed} --dismiss")).await;
    assert!(fails(&format!("-i {paid} --dismiss")).await && fails(&format!("-i {failed}")).await);
    assert!(fails("--all --commit").await);
    assert_eq!(listed(&cluster, "-t tests").await.len(), 2);
    cluster.run("resumeCheckHalfMessage --all -t tests --dismiss").await;
    assert_eq!((listed(&cluster, "").await.len(), stored("orders")), (ORDERS - 2, 1));

    let finding = retry_until_ok(async || {
        let finding = cluster.expect_finding("warning", "expired-transactions").await;
        if text(&finding, "summary").starts_with("298 transactions") { Ok(finding) } else { Err(finding) }
    })
    .await;
    is_repaired.store(true, Relaxed);
    cluster.run_advice(&finding).await;
    retry_until_ok(
        async || if stored("orders") == ORDERS as u64 - 1 { Ok(()) } else { Err(stored("orders")) },
    )
    .await;
    cluster.expect_healthy().await;
    assert_eq!((listed(&cluster, "").await, stored("tests")), (vec![], 0));
}
