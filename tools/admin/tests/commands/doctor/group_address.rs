//! The doctor's findings about a Raft group's address (`raftGroupAddress`).

use std::process::ExitCode;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::cluster::{retry_until_ok, text};
use super::servers::start_group;
use crate::ports::free_port;

#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_is_closed_or_leads_to_another_broker_is_reported() {
    let (mut cluster, _) = start_group(1, |_| {}).await;
    // This broker registers with no name server, so that it triggers no other rule.
    cluster.start_broker(cluster.start_params("broker-b", &[("namesrvAddr", "")])).await;
    let set = async |address: String| {
        for replica in (0..3).map(|number| cluster.address(number)) {
            let command = format!("updateBrokerConfig -b {replica} -k raftGroupAddress -v {address}");
            retry_until_ok(async || match cluster.mqadmin(&command).await {
                (code, _) if code == ExitCode::SUCCESS => Ok(()),
                (_, out) => Err(out),
            })
            .await;
        }
    };
    // A load balancer's health checks arrive even while clients cannot reach the balancer.
    for number in 0..3 {
        let mut check = tokio::net::TcpStream::connect(cluster.address(number)).await.unwrap();
        check.write_all(b"GET /readyz?drain=1 HTTP/1.0\r\n\r\n").await.unwrap();
        check.read_to_end(&mut Vec::new()).await.unwrap();
    }
    let unresponsive = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    for (address, summary) in [
        (unresponsive.local_addr().unwrap().to_string(), "does not respond to this machine"),
        (format!("127.0.0.1:{}", free_port()), "does not respond"),
        (cluster.address(3), "leads to broker broker-b"),
    ] {
        set(address).await;
        retry_until_ok(async || {
            let finding = cluster.expect_finding("error", "group-address").await;
            if text(&finding, "summary").contains(summary) { Ok(()) } else { Err(finding) }
        })
        .await;
    }
    set(cluster.address(1)).await;
    cluster.expect_healthy().await;
}
