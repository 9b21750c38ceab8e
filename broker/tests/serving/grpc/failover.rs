//! Requests in flight when a leader or a broker name fails. Time is simulated, so the time limits hold on any machine.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use broker::StartParams;
use grpc::messages::*;
use net::Network;
use protocol::header::PullMessageRequestHeader;
use protocol::sys_flag::pull as pull_flag;
use protocol::{RemotingCommand, RequestCode};
use remoting::{ClientConfig, DiscardingHandler, RemotingClient};
use tokio::io::AsyncWriteExt;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::cluster::{NAMES, NAMESRV, PROXY, name_server, start_cluster, start_proxy};
use super::support::{
    CLIENT, Duration_, GROUP, GrpcTestClient, GrpcWorld, Received, address, bodies, code, followers, message,
    sleep_secs,
};
use super::telemetry::{next_command, open_telemetry};
use crate::support::{send_header, stop};

/// The host of the TCP proxy between the replicas.
const MESH: u8 = 7;

/// A TCP relay that closes a connection when either side does, or if `to` refuses. `notify_waiters` on the result
/// blackholes the open connections.
fn relay(network: Network, port: u16, to: String) -> Arc<Notify> {
    let listener = network.bind(([0, 0, 0, 0], port).into()).unwrap();
    let blackhole = Arc::new(Notify::new());
    let returned = Arc::clone(&blackhole);
    tokio::spawn(async move {
        loop {
            let (accepted, network, to) = (listener.accept().await.unwrap(), network.clone(), to.clone());
            let blackholed = Arc::clone(&blackhole).notified_owned();
            tokio::spawn(async move {
                let Ok(upstream) = network.connect(&to).await else { return };
                let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
                    (accepted.into_split(), upstream.into_split());
                tokio::select! {
                    biased;
                    () = blackholed => std::future::pending().await,
                    _ = tokio::io::copy(&mut from_client, &mut to_server) => {}
                    _ = tokio::io::copy(&mut from_server, &mut to_client) => {}
                }
                let _ = (to_client.shutdown().await, to_server.shutdown().await);
            });
        }
    });
    returned
}

/// Starts a Raft group whose replicas reach each other through a TCP proxy.
async fn group_in_mesh(world: &GrpcWorld) -> (u8, [broker::Broker; 3]) {
    let peers = [1, 2, 3].map(|number| {
        let port = 40910 + u16::from(number);
        relay(world.host(MESH), port, format!("{}:{port}", address(number)));
        format!("n{number}-{}:{port}", address(MESH))
    });
    let group = world.start_group(&[("dLegerPeers", &peers.join(";"))]).await;
    sleep_secs(5).await;
    group
}

/// Drops all packets of a host.
fn isolate(world: &GrpcWorld, number: u8) {
    for other in (1..=CLIENT).filter(|other| *other != number) {
        world.network.cut(address(number), address(other));
    }
}

async fn long_poll(client: &GrpcTestClient) -> (Code, Vec<Received>) {
    let change = |request: &mut ReceiveMessageRequest| {
        request.long_polling_timeout = Some(Duration_::from_ms(20_000));
        let broker = Broker { name: NAMES[0].to_owned(), ..Broker::default() };
        request.message_queue.as_mut().unwrap().broker = Some(broker);
    };
    client.receive_with("T", Some(600_000), change).await
}

/// The response code of a long-poll pull for the first message of `T`.
async fn held_pull(world: &GrpcWorld, number: u8) -> i32 {
    let header = PullMessageRequestHeader {
        consumer_group: "pulling".into(),
        topic: "T".into(),
        max_msg_nums: 32,
        sys_flag: pull_flag::build(false, true, true, false),
        suspend_timeout_millis: 15_000,
        subscription: Some("*".into()),
        ..PullMessageRequestHeader::default()
    };
    let client =
        RemotingClient::new(ClientConfig::default(), world.host(CLIENT), Arc::new(DiscardingHandler));
    let pull = RemotingCommand::request_with(RequestCode::PullMessage, &header);
    client.call(&format!("{}:10911", address(number)), pull, Duration::from_secs(30)).await.unwrap().code
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_dies_behind_a_proxy_is_replaced_before_its_lease_is_over() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = group_in_mesh(&world).await;
    let started = Instant::now();
    world.network.refuse(address(leader), address(MESH));
    world.leader(&followers(leader)).await;
    assert!(started.elapsed() < Duration::from_millis(250), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_leader_stays_when_a_proxy_resets_its_connections_and_accepts_new_ones() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = group_in_mesh(&world).await;
    for _ in 0..10 {
        world.network.refuse(address(leader), address(MESH));
        world.network.repair(address(leader), address(MESH));
        sleep_secs(2).await;
        assert_eq!(world.leader(&[1, 2, 3]).await, leader);
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_replaces_a_dead_connection_to_its_leader_and_no_message_is_skipped() {
    let world = GrpcWorld::new();
    let peers = [1, 2, 3].map(|number| format!("n{number}-{}:40911", address(number))).join(";");
    // Each replica advertises the address of its own firewall. Raft connections bypass it.
    let firewalls =
        [1, 2, 3].map(|number| relay(world.host(10 + number), 10911, format!("{}:10911", address(number))));
    let start = async |number: u8| {
        let (id, ip) = (format!("n{number}"), address(10 + number).to_string());
        let raft = [("enableDLegerCommitLog", "true"), ("dLegerGroup", "broker-a"), ("dLegerPeers", &*peers)];
        world.start(number, &[&raft[..], &[("dLegerSelfId", &*id), ("brokerIP1", &*ip)]].concat()).await
    };
    let _replicas = tokio::join!(start(1), start(2), start(3));
    let leader = world.leader(&[1, 2, 3]).await;
    world.create_topic(leader, "T", "NORMAL", 1).await;
    let client = world.client(followers(leader)[0], "c").await;
    let break_connection = async {
        sleep_secs(2).await;
        firewalls.iter().for_each(|firewall| firewall.notify_waiters());
        // The leader delivers this message to the long poll.
        world.client(leader, "p").await.send(message("T", "lost", |_| {})).await;
        assert_eq!(
            code(&client.try_send(message("T", "unknown", |_| {})).await.status),
            Code::InternalServerError
        );
        client.send(message("T", "later", |_| {})).await;
    };
    let poll = client.receive_with("T", Some(10_000), |request| {
        request.long_polling_timeout = Some(Duration_::from_ms(20_000))
    });
    let ((_, first), ()) = tokio::join!(poll, break_connection);
    let all = [first, client.receive("T", 10_000).await].concat();
    assert_eq!(bodies(&all), ["later", "lost"]);
}

#[tokio::test(start_paused = true)]
async fn a_send_that_an_unresponsive_leader_may_have_got_fails_with_the_election() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&[]).await;
    world.create_topic(leader, "T", "NORMAL", 1).await;
    let mut clients = Vec::new();
    for follower in followers(leader) {
        clients.push(world.client(follower, "p").await);
        clients.last().unwrap().send(message("T", "before", |_| {})).await;
    }
    isolate(&world, leader);
    let fail = async |client: &GrpcTestClient| {
        let sent = client.try_send(message("T", "during", |_| {})).await;
        assert_eq!(code(&sent.status), Code::InternalServerError);
        client.send(message("T", "again", |_| {})).await;
        Instant::now()
    };
    let elect = async {
        world.leader(&followers(leader)).await;
        Instant::now()
    };
    let (one, other, elected) = tokio::join!(fail(&clients[0]), fail(&clients[1]), elect);
    assert!(one.max(other) < elected + Duration::from_millis(100), "{:?}", one.max(other) - elected);
}

/// At each follower, holds a receive and a pull for longer than the leader wait timeout, and then injects `fault` to
/// replace the leader.
async fn assert_long_polls_survive(fault: impl AsyncFn(&GrpcWorld, u8)) {
    for index in 0..2 {
        let world = GrpcWorld::new();
        let (leader, _replicas) = world.start_group(&[]).await;
        world.create_topic(leader, "T", "NORMAL", 1).await;
        let follower = followers(leader)[index];
        let client = world.client(follower, "c").await;
        let send = async {
            sleep_secs(5).await;
            fault(&world, leader).await;
            sleep_secs(3).await;
            client.send(message("T", "after", |_| {})).await;
        };
        let ((status, received), pulled, ()) =
            tokio::join!(long_poll(&client), held_pull(&world, follower), send);
        assert_eq!((status, bodies(&received)), (Code::Ok, vec!["after"]));
        // A leader that transfers leadership responds to its held pulls.
        assert!([0, 19].contains(&pulled), "{pulled}");
    }
}

#[tokio::test(start_paused = true)]
async fn long_polls_at_a_follower_move_to_the_successor_of_a_dead_leader() {
    assert_long_polls_survive(async |world, leader| world.kill(leader)).await;
}

#[tokio::test(start_paused = true)]
async fn long_polls_at_a_follower_move_to_the_successor_of_an_unresponsive_leader() {
    assert_long_polls_survive(async |world, leader| isolate(world, leader)).await;
}

#[tokio::test(start_paused = true)]
async fn long_polls_at_a_follower_survive_a_leadership_transfer() {
    assert_long_polls_survive(async |world, leader| {
        let next = format!("n{}", leader % 3 + 1);
        let transfer = RemotingCommand::request(RequestCode::RaftTransferLeader).with_ext("node", &next);
        assert_eq!(world.call_remoting(leader, transfer).await.unwrap().code, 0);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_proxy_leaves_an_unresponsive_leader_before_a_client_gives_up() {
    let world = GrpcWorld::new();
    let _name_server = name_server(&world);
    let (leader, _replicas) = world.start_group(&[NAMESRV]).await;
    world.create_topic(leader, "T", "NORMAL", 1).await;
    let _proxy = start_proxy(&world, &[]);
    let client = world.client(PROXY, "c").await;
    let send = async {
        sleep_secs(5).await;
        isolate(&world, leader);
        let started = Instant::now();
        assert_ne!(code(&client.try_send(message("T", "lost", |_| {})).await.status), Code::Ok);
        client.send(message("T", "after", |_| {})).await;
        started
    };
    let ((status, received), started) = tokio::join!(long_poll(&client), send);
    assert_eq!((status, bodies(&received)), (Code::Ok, vec!["after"]));
    assert!(started.elapsed() < Duration::from_secs(2), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_new_group_starts_while_a_broker_name_is_down_and_uses_it_when_it_returns() {
    let world = GrpcWorld::new();
    let _cluster = start_cluster(&world, 2, "T", "NORMAL").await;
    let client = world.client(1, "c").await;
    for body in ["one", "two", "three", "four"] {
        client.send(message("T", body, |_| {})).await;
    }
    isolate(&world, 2);
    sleep_secs(10).await;
    let subscription = Subscription { group: Some(Resource::named(GROUP)), ..Subscription::default() };
    let settled =
        next_command(&mut open_telemetry(&client, settings::PubSub::Subscription(subscription)).await).await;
    assert_matches!(settled, telemetry_command::Command::Settings(_));
    let request = QueryAssignmentRequest {
        topic: Some(Resource::named("T")),
        group: Some(Resource::named("another")),
        endpoints: None,
    };
    let assigned: QueryAssignmentResponse = client.call("QueryAssignment", &request).await;
    assert_eq!((code(&assigned.status), assigned.assignments.len()), (Code::Ok, 2));
    assert_eq!(bodies(&long_poll(&client).await.1).len(), 2);
    (1..=CLIENT).for_each(|other| world.network.repair(address(2), address(other)));
    assert_eq!(bodies(&long_poll(&client).await.1).len(), 2);
}

/// Starts masters on hosts 1 and 2, each with one queue of `T` and three old messages. A new consumer group would start
/// at the last message.
async fn two_names_with_old_messages(world: &GrpcWorld) -> ([StartParams; 2], Vec<broker::Broker>) {
    let keys = |name| [NAMESRV, ("brokerName", name), ("initPopOffsetByCheckMsgInMem", "false")];
    let starts = [world.start_params(1, &keys(NAMES[0])), world.start_params(2, &keys(NAMES[1]))];
    let mut brokers = Vec::new();
    for (number, start) in (1..).zip(&starts) {
        brokers.push(broker::Broker::start(start.clone()).await.unwrap());
        world.create_topic(number, "T", "NORMAL", 1).await;
        store_three(world, number, "old").await;
    }
    sleep_secs(5).await;
    (starts, brokers)
}

/// Stores three messages on one host.
async fn store_three(world: &GrpcWorld, number: u8, word: &str) {
    for nth in 1..=3 {
        let send = RemotingCommand::request_with(RequestCode::SendMessageV2, &send_header("T", 0, ""));
        let sent = world.call_remoting(number, send.with_body(format!("{word}-{number}.{nth}"))).await;
        assert_eq!(sent.unwrap().code, 0);
    }
}

/// Receives and acknowledges all messages through the endpoint on this host.
async fn consume(world: &GrpcWorld, number: u8) -> Vec<String> {
    let (client, mut all) = (world.client(number, "c").await, Vec::new());
    while let (Code::Ok, received) = long_poll(&client).await {
        for item in received {
            assert_eq!(client.ack("T", &item).await, Code::Ok);
            all.push(item.body);
        }
    }
    all.sort();
    all
}

#[tokio::test(start_paused = true)]
async fn a_new_group_starts_at_the_end_on_all_broker_names() {
    let world = GrpcWorld::new();
    let _name_server = name_server(&world);
    let _brokers = two_names_with_old_messages(&world).await;
    assert_eq!(consume(&world, 1).await, ["old-1.3", "old-2.3"]);
}

#[tokio::test(start_paused = true)]
async fn a_new_group_starts_at_the_end_while_a_name_server_is_unresponsive() {
    let world = GrpcWorld::new();
    let _name_server = name_server(&world);
    let keys = [("namesrvAddr", "10.0.0.9:9876;10.0.0.10:9876"), ("initPopOffsetByCheckMsgInMem", "false")];
    let _broker = world.start(1, &keys).await;
    world.create_topic(1, "T", "NORMAL", 1).await;
    store_three(&world, 1, "old").await;
    assert_eq!(consume(&world, 1).await, ["old-1.3"]);
}

#[tokio::test(start_paused = true)]
async fn a_group_gets_from_every_broker_name_what_was_stored_after_its_first_receive() {
    let world = GrpcWorld::new();
    let _name_server = name_server(&world);
    let _brokers = two_names_with_old_messages(&world).await;
    let client = world.client(1, "c").await;
    let first = long_poll(&client).await.1.remove(0);
    assert_eq!(client.ack("T", &first).await, Code::Ok);
    store_three(&world, 1, "new").await;
    store_three(&world, 2, "new").await;
    sleep_secs(100).await;
    let mut all = [vec![first.body], consume(&world, 2).await].concat();
    all.sort();
    assert_eq!(all, ["new-1.1", "new-1.2", "new-1.3", "new-2.1", "new-2.2", "new-2.3", "old-1.3", "old-2.3"]);
}

#[tokio::test(start_paused = true)]
async fn a_group_that_started_without_a_broker_name_skips_nothing_there_after_a_pause_at_another_endpoint() {
    let expected = ["new-2.1", "new-2.2", "new-2.3", "old-2.3"];
    for first_broker_state in ["runs", "restarts", "stops"] {
        let world = GrpcWorld::new();
        let _name_server = name_server(&world);
        let ([first, second], mut brokers) = two_names_with_old_messages(&world).await;
        stop(brokers.remove(1)).await;
        assert!(consume(&world, 1).await.contains(&"old-1.3".to_owned()));
        brokers.push(broker::Broker::start(second).await.unwrap());
        store_three(&world, 2, "new").await;
        sleep_secs(100).await;
        // The second endpoint learns of both names.
        let request = QueryRouteRequest { topic: Some(Resource::named("T")), endpoints: None };
        let route: QueryRouteResponse = world.client(2, "p").await.call("QueryRoute", &request).await;
        assert_eq!(route.message_queues.len(), 2);
        if first_broker_state != "runs" {
            stop(brokers.remove(0)).await;
        }
        if first_broker_state == "restarts" {
            brokers.push(broker::Broker::start(first).await.unwrap());
            sleep_secs(5).await;
        }
        assert_eq!(consume(&world, 2).await, expected, "the first broker {first_broker_state}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_of_a_fifo_topic_is_not_taken_for_unordered_while_a_broker_name_is_down() {
    let world = GrpcWorld::new();
    let _cluster = start_cluster(&world, 2, "F", "FIFO").await;
    world.create_group(2, |group| group.consume_message_orderly = true).await;
    let client = world.client(1, "c").await;
    client.send(message("F", "one", |system| system.message_group = Some("key".to_owned()))).await;
    let assignments = async || {
        let (topic, group) = (Some(Resource::named("F")), Some(Resource::named(GROUP)));
        let request = QueryAssignmentRequest { topic, group, endpoints: None };
        let assigned: QueryAssignmentResponse = client.call("QueryAssignment", &request).await;
        (code(&assigned.status), assigned.assignments.len())
    };
    isolate(&world, 2);
    sleep_secs(10).await;
    assert_eq!(assignments().await, (Code::InternalServerError, 0));
    (1..=CLIENT).for_each(|other| world.network.repair(address(2), address(other)));
    sleep_secs(10).await;
    assert_eq!(assignments().await, (Code::Ok, 4), "one for each queue");
}
