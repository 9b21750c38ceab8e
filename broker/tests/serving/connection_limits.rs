//! Clients that exhaust a server's connection limit lock out no other server. A follower is not ready without its
//! forwarding connection to the leader.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use doubles::MemDisk;
use namesrv::NameServer;
use net::Network;
use protocol::{RemotingCommand, RequestCode};
use remoting::RemotingError;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::support::{Client, WAIT_MAX, open_name_server_config, send_request, wait_until, wait_until_async};
use crate::test_cluster::{TestCluster, host};

const LIMIT: (&str, &str) = ("connectionsMax", "20");
const NAME_SERVER: &str = "10.0.0.3:9876";

/// An application on a member's machine opens a connection every 10 ms, and neither uses nor closes any.
async fn leak_connections(cluster: &TestCluster, from: usize, address: String) -> JoinHandle<()> {
    let network = Network::Memory { network: cluster.memory_network().clone(), host: host(from) };
    let leaking = tokio::spawn(async move {
        let mut leaked = Vec::new();
        loop {
            leaked.push(network.connect(&address).await);
            sleep(Duration::from_millis(10)).await;
        }
    });
    sleep(Duration::from_secs(3)).await;
    leaking
}

async fn ready(client: &Client) -> RemotingCommand {
    client.call(RemotingCommand::request(RequestCode::Ready)).await
}

async fn assert_refuses_clients(cluster: &TestCluster, number: usize) {
    let client = cluster.client(number);
    let sent = client.connection().await.call(send_request("TopicA", 0, "refused", ""), WAIT_MAX).await;
    assert_matches!(sent, Err(RemotingError::Closed { .. }));
}

#[tokio::test(start_paused = true)]
async fn a_restarted_follower_serves_although_its_leader_is_at_its_limit() {
    let mut cluster = TestCluster::start(&[LIMIT]).await;
    cluster.transfer_leader_to(0).await;
    cluster.stop_replica(1).await;
    let leaking = leak_connections(&cluster, 1, cluster.address(0)).await;
    cluster.start_replica(1).await;
    let client = cluster.client(1);
    wait_until_async("it is ready", async || ready(&client).await.code == 0).await;
    assert_refuses_clients(&cluster, 0).await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(client.send("TopicA", 0, "forwarded", "").await.offset, 0);
    leaking.abort();
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_is_ready_only_with_its_link_and_keeps_it_while_the_leader_is_slow() {
    let mut cluster = TestCluster::start(&[]).await;
    cluster.transfer_leader_to(0).await;
    cluster.stop_replica(1).await;
    let port = cluster.address(0).parse().expect("an address");
    cluster.memory_network().set_hanging(port, true);
    cluster.start_replica(1).await;
    let (restarted, linked) = (cluster.client(1), cluster.client(2));
    let reports_reason =
        async || ready(&restarted).await.remark.is_some_and(|remark| remark.contains("leader's client port"));
    wait_until_async("it says why it is not ready", reports_reason).await;
    assert_eq!(ready(&linked).await.code, 0);
    cluster.memory_network().set_hanging(port, false);
    wait_until_async("it is ready", async || ready(&restarted).await.code == 0).await;
    assert_eq!(cluster.leader().await, 0);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_slave_copies_its_master_while_that_and_the_name_server_are_at_their_limits() {
    let mut cluster = TestCluster::unstarted(&[LIMIT, ("namesrvAddr", NAME_SERVER)]);
    let mut config = open_name_server_config();
    config.netty.server_connections_max = 20;
    let network = Network::Memory { network: cluster.memory_network().clone(), host: host(2) };
    let names =
        NameServer::start(config, cluster.runtime(2), &network, Arc::new(MemDisk::new())).expect("it starts");
    let master = cluster.start_classic(0).await;
    let client = master.client();
    client.send("TopicA", 0, "first", "").await;
    let leaks = [
        leak_connections(&cluster, 1, cluster.address(0)).await,
        leak_connections(&cluster, 1, NAME_SERVER.to_owned()).await,
    ];
    cluster.set_config("brokerRole", "SLAVE");
    cluster.set_config("brokerId", "1");
    let slave = cluster.start_classic(1).await;
    let parts = slave.broker.parts();
    wait_until("it has the topic", || parts.metadata.topics.get("TopicA").is_some()).await;
    wait_until("it has the message", || parts.store.max_offset("TopicA", 0) == 1).await;
    assert_refuses_clients(&cluster, 0).await;
    leaks.iter().for_each(JoinHandle::abort);
    slave.stop().await;
    master.stop().await;
    names.stop().await;
}
