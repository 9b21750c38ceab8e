//! Clients that have taken all connections of a server lock no other server out, and a follower without its link is not ready.

use std::sync::Arc;
use std::time::Duration;

use doubles::MemDisk;
use namesrv::NameServer;
use net::Network;
use protocol::{RemotingCommand, RequestCode};
use remoting::RemotingError;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::support::{Client, WAIT_MAX, open_name_server, send_request, until, until_asked};
use crate::trio::{Trio, host};

const LIMIT: (&str, &str) = ("connectionsMax", "20");
const NAME_SERVER: &str = "10.0.0.3:9876";

/// An application on a member's machine opens a connection every 10 ms, and neither uses nor closes any.
async fn leak(trio: &Trio, from: usize, address: String) -> JoinHandle<()> {
    let network = Network::Memory { network: trio.memory().clone(), host: host(from) };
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

async fn assert_refuses_clients(trio: &Trio, number: usize) {
    let client = trio.client(number);
    let sent = client.connection().await.call(send_request("TopicA", 0, "refused", ""), WAIT_MAX).await;
    assert!(matches!(sent, Err(RemotingError::Closed { .. })), "{sent:?}");
}

#[tokio::test(start_paused = true)]
async fn a_restarted_follower_serves_although_its_leader_is_at_its_limit() {
    let mut trio = Trio::start(&[LIMIT]).await;
    trio.hand_over_to(0).await;
    trio.stop_one(1).await;
    let leaking = leak(&trio, 1, trio.address(0)).await;
    trio.start_again(1).await;
    let client = trio.client(1);
    until_asked("it is ready", async || ready(&client).await.code == 0).await;
    assert_refuses_clients(&trio, 0).await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(client.send("TopicA", 0, "forwarded", "").await.offset, 0);
    leaking.abort();
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_is_ready_only_with_its_link_and_keeps_it_while_the_leader_is_slow() {
    let mut trio = Trio::start(&[]).await;
    trio.hand_over_to(0).await;
    trio.stop_one(1).await;
    let port = trio.address(0).parse().expect("an address");
    trio.memory().set_hanging(port, true);
    trio.start_again(1).await;
    let (restarted, linked) = (trio.client(1), trio.client(2));
    let says_why =
        async || ready(&restarted).await.remark.is_some_and(|said| said.contains("leader's client port"));
    until_asked("it says why it is not ready", says_why).await;
    assert_eq!(ready(&linked).await.code, 0);
    trio.memory().set_hanging(port, false);
    until_asked("it is ready", async || ready(&restarted).await.code == 0).await;
    assert_eq!(trio.leader().await, 0);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_slave_copies_its_master_while_that_and_the_name_server_are_at_their_limits() {
    let mut trio = Trio::unstarted(&[LIMIT, ("namesrvAddr", NAME_SERVER)]);
    let mut config = open_name_server();
    config.netty.server_connections_max = 20;
    let network = Network::Memory { network: trio.memory().clone(), host: host(2) };
    let names =
        NameServer::start(config, trio.runtime(2), &network, Arc::new(MemDisk::new())).expect("it starts");
    let master = trio.start_classic(0).await;
    let client = master.client();
    client.send("TopicA", 0, "first", "").await;
    let leaks = [leak(&trio, 1, trio.address(0)).await, leak(&trio, 1, NAME_SERVER.to_owned()).await];
    trio.set("brokerRole", "SLAVE");
    trio.set("brokerId", "1");
    let slave = trio.start_classic(1).await;
    let parts = slave.broker.parts();
    until("it has the topic", || parts.topics.get("TopicA").is_some()).await;
    until("it has the message", || parts.store.max_offset("TopicA", 0) == 1).await;
    assert_refuses_clients(&trio, 0).await;
    leaks.iter().for_each(JoinHandle::abort);
    slave.stop().await;
    master.stop().await;
    names.stop().await;
}
