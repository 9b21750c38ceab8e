//! The doctor's findings about refused requests, send limits, and settings that the Raft log overrides.

use std::process::ExitCode;

use admin::session::Session;
use protocol::header::{SendMessageView, route_request};
use protocol::{RemotingCommand, RequestCode};
use tokio::io::AsyncWriteExt;

use super::cluster::{TestCluster, retry_until_ok, text};
use super::servers::start_group;

fn send(topic: &str, bytes: usize) -> RemotingCommand {
    let header = SendMessageView { producer_group: "shop", topic, ..SendMessageView::default() };
    RemotingCommand { ext_fields: header.to_fields(), ..RemotingCommand::request(RequestCode::SendMessageV2) }
        .with_body(vec![b'x'; bytes])
}

/// Repeats a request until the doctor reports a warning or error for `rule`.
async fn provoke_finding(
    cluster: &TestCluster,
    address: &str,
    request: RemotingCommand,
    rule: &str,
) -> serde_json::Value {
    let session = Session::start(None, None, None);
    retry_until_ok(async || {
        for _ in 0..3 {
            session.call_allowing_error_code(address, request.clone()).await.unwrap();
        }
        let report = cluster.doctor("").await;
        let found = report.alarms().into_iter().find(|finding| finding["rule"] == rule).cloned();
        found.ok_or(report)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_clients_are_named_until_they_stop_or_get_what_is_missing() {
    let keys = [("autoCreateSubscriptionGroup", "false"), ("maxMessageSize", "65536")];
    let cluster = TestCluster::with_masters(1, &keys).await;
    cluster.run("updateTopic -c DefaultCluster -t orders").await;
    let broker = cluster.address(0);

    let finding = provoke_finding(&cluster, &broker, send("orders", 70_000), "refused-requests").await;
    assert_eq!(finding["topic"], "orders");
    assert!(finding["evidence"][0].as_str().unwrap().contains("70000 bytes"), "{finding}");

    let members =
        RemotingCommand::request(RequestCode::GetConsumerListByGroup).with_ext("consumerGroup", "billing");
    let finding = provoke_finding(&cluster, &broker, members, "unknown-group").await;
    assert_eq!(finding["group"], "billing");
    cluster.run_advice(&finding).await;

    let finding =
        provoke_finding(&cluster, &cluster.addresses, route_request("ordres"), "unknown-topic").await;
    assert_eq!(finding["evidence"][1], "a topic with a similar name exists: orders");
    cluster.run_advice(&finding).await;
    let report = cluster.doctor("").await;
    assert!(report.findings.iter().all(|one| !text(one, "rule").starts_with("unknown-")), "{report:#?}");
    cluster.expect_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_healthy_clients_are_refused_is_no_finding() {
    let (cluster, session) = (TestCluster::with_orders(1).await, Session::start(None, None, None));
    for topic in ["%RETRY%billing", "%DLQ%billing", "rmq_sys_none", "RMQ_SYS_TRACE_TOPIC"] {
        assert_ne!(
            session.call_allowing_error_code(&cluster.addresses, route_request(topic)).await.unwrap().code,
            0
        );
    }
    for code in
        [RequestCode::QueryConsumerOffset, RequestCode::GetConsumerListByGroup, RequestCode::RaftStatus]
    {
        let request = RemotingCommand::request(code).with_ext("consumerGroup", "billing");
        let request = request.with_ext("topic", "orders").with_ext("queueId", "0");
        let request = request.with_ext("setZeroIfNotFound", "false");
        assert_ne!(session.call_allowing_error_code(&cluster.address(0), request).await.unwrap().code, 0);
    }
    assert_eq!(cluster.run("doctor").await, "The cluster is healthy.\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_heartbeat_without_a_client_id_is_named() {
    let cluster = TestCluster::with_orders(1).await;
    let heartbeat = RemotingCommand::request(RequestCode::HeartBeat).with_body(r#"{"client":"shop@1"}"#);
    let finding = provoke_finding(&cluster, &cluster.address(0), heartbeat, "refused-requests").await;
    assert!(finding.to_string().contains("has no clientID"), "{finding}");
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_at_the_wrong_port_are_named() {
    let cluster = TestCluster::with_orders(1).await;
    let finding =
        provoke_finding(&cluster, &cluster.address(0), route_request("orders"), "refused-requests").await;
    assert!(text(&finding, "advice").contains("namesrvAddr"), "{finding}");
    let grpc_port = cluster.brokers[0].grpc_addr().unwrap().to_string();
    let (preface, frame) = (&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &[0, 0, 0, 4, 0, 0, 0, 0][..]);
    retry_until_ok(async || {
        for (address, first) in [(&cluster.addresses, preface), (&grpc_port, frame)] {
            tokio::net::TcpStream::connect(address).await.unwrap().write_all(first).await.unwrap();
        }
        let report = cluster.doctor("").await;
        let found = report.alarms().into_iter().filter(|one| one["rule"] == "refused-connections").count();
        if found == 2 { Ok(()) } else { Err(report) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_masters_of_one_name_are_found_with_one_name_server() {
    let mut cluster = TestCluster::with_masters(1, &[]).await;
    cluster.start_broker(cluster.start_params("broker-a", &[])).await;
    let mut permission = 6;
    retry_until_ok(async || {
        // A configuration change triggers a registration.
        permission ^= 1;
        for address in [cluster.address(0), cluster.address(1)] {
            cluster
                .run(&format!("updateBrokerConfig -b {address} -k brokerPermission -v {permission}"))
                .await;
        }
        let report = cluster.doctor("").await;
        let is_found = report.alarms().iter().any(|one| one["rule"] == "registration-conflict");
        if is_found { Ok(()) } else { Err(report) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_send_limit_outlives_its_leader_and_is_reported() {
    let (mut cluster, _) = start_group(1, |_| {}).await;
    let line = format!("updateSendLimit -b {} -t orders -s 1", cluster.address(0));
    retry_until_ok(async || (cluster.mqadmin(&line).await.0 == ExitCode::SUCCESS).then_some(()).ok_or(&line))
        .await;
    let leader = cluster
        .brokers
        .iter()
        .position(|broker| broker.parts().raft_log().is_some_and(|log| log.status().borrow().ready));
    cluster.brokers.remove(leader.unwrap_or(0)).stop().await.unwrap();
    let finding = provoke_finding(&cluster, &cluster.address(0), send("orders", 1_000), "send-limit").await;
    assert!(finding["evidence"][0].as_str().unwrap().contains("at most 1 bytes a second"), "{finding}");

    let line = format!("updateSendLimit -b {} -t orders -s 0", cluster.address(0));
    retry_until_ok(async || cluster.mqadmin(&line).await.1.contains("no limit").then_some(()).ok_or(&line))
        .await;
    let (session, address) = (Session::start(None, None, None), cluster.address(0));
    retry_until_ok(async || session.call(&address, send("orders", 1_000)).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_setting_that_the_log_overrides_is_reported_until_it_is_unset() {
    let (mut cluster, params) = start_group(1, |_| {}).await;
    let change = async |cluster: &TestCluster, option: &str| {
        let line = format!("updateBrokerConfig -b {} -k fileReservedTime {option}", cluster.address(0));
        retry_until_ok(async || match cluster.mqadmin(&line).await {
            (ExitCode::SUCCESS, out) => Ok(out),
            (_, out) => Err(out),
        })
        .await
    };
    let printed = change(&cluster, "-v 24").await;
    assert!(printed.contains("--unset") && !printed.contains("until the next start"), "{printed}");
    for mut start in params {
        cluster.brokers.remove(0).stop().await.unwrap();
        start.config.store.file_reserved.0 = 168;
        cluster.start_broker(start).await;
        cluster.run(&format!("waitForReplica -b {}", cluster.address(2))).await;
    }
    let hours = |cluster: &TestCluster| {
        Vec::from_iter(cluster.brokers.iter().map(|broker| broker.parts().config.get().store.file_reserved.0))
    };
    let count = async |cluster: &TestCluster, expected: usize, applied_hours: u64| {
        let report = cluster.doctor("").await;
        let found = report.alarms().into_iter().filter(|one| one["rule"] == "setting-overridden").count();
        if found == expected && hours(cluster) == [applied_hours; 3] { Ok(()) } else { Err(report) }
    };
    retry_until_ok(async || count(&cluster, 1, 24).await).await;
    change(&cluster, "--unset").await;
    retry_until_ok(async || count(&cluster, 0, 168).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_at_its_limit_of_connections_is_checked_at_its_fast_port() {
    let port = crate::ports::free_port().to_string();
    let cluster = TestCluster::with_masters(1, &[("listenPort", &port), ("connectionsMax", "8")]).await;
    let mut clients = Vec::new();
    for _ in 0..8 {
        let session = Session::start(None, None, None);
        retry_until_ok(async || {
            session.call(&cluster.address(0), RemotingCommand::request(RequestCode::Ready)).await
        })
        .await;
        clients.push(session);
    }
    // Retry: the doctor skips the fast port if the broker stalls beyond the doctor's timeout.
    let report = retry_until_ok(async || {
        let report = cluster.doctor("").await;
        let has_tried = report.findings.iter().any(|one| one["summary"] == "closes new connections");
        if has_tried { Ok(report) } else { Err(report) }
    })
    .await;
    let finding = report.findings.iter().find(|one| one["rule"] == "broker-unreachable").unwrap().to_string();
    assert!(finding.contains("connectionsMax is 8") && !finding.contains("brokerIP1"), "{report:#?}");
    assert!(report.findings.iter().all(|one| one["rule"] != "incomplete"), "{report:#?}");
}
