//! Requests that wait when a leader or a broker name is lost. Time is simulated, so its limits hold on any machine.

use std::sync::Arc;
use std::time::Duration;

use broker::Start;
use grpc::messages::*;
use net::Network;
use protocol::header::PullMessageRequestHeader;
use protocol::sys_flag::pull as pull_flag;
use protocol::{RemotingCommand, RequestCode};
use remoting::{ClientConfig, NoRequests, RemotingClient};
use tokio::io::AsyncWriteExt;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::cluster::{NAMES, NAMESRV, PROXY, cluster, name_server, proxy};
use super::support::{
    CLIENT, Caller, Duration_, GROUP, Received, World, address, bodies, code, followers, message, pass,
};
use super::telemetry::{converse, next};
use crate::support::{send_header, stop};

/// The host of the TCP proxy between the replicas.
const MESH: u8 = 7;

/// Passes each connection on, and closes it when either side does, or if `to` refuses. `notify_waiters` makes it forget the open ones.
fn relay(network: Network, port: u16, to: String) -> Arc<Notify> {
    let listener = network.bind(([0, 0, 0, 0], port).into()).unwrap();
    let forgets = Arc::new(Notify::new());
    let returned = Arc::clone(&forgets);
    tokio::spawn(async move {
        loop {
            let (accepted, network, to) = (listener.accept().await.unwrap(), network.clone(), to.clone());
            let forgotten = Arc::clone(&forgets).notified_owned();
            tokio::spawn(async move {
                let Ok(made) = network.connect(&to).await else { return };
                let ((mut asked, mut back), (mut answered, mut on)) =
                    (accepted.into_split(), made.into_split());
                tokio::select! {
                    biased;
                    () = forgotten => std::future::pending().await,
                    _ = tokio::io::copy(&mut asked, &mut on) => {}
                    _ = tokio::io::copy(&mut answered, &mut back) => {}
                }
                let _ = (back.shutdown().await, on.shutdown().await);
            });
        }
    });
    returned
}

/// A group whose replicas reach each other through a proxy.
async fn group_in_mesh(world: &World) -> (u8, [broker::Broker; 3]) {
    let peers = [1, 2, 3].map(|number| {
        let port = 40910 + u16::from(number);
        relay(world.host(MESH), port, format!("{}:{port}", address(number)));
        format!("n{number}-{}:{port}", address(MESH))
    });
    let group = world.group(&[("dLegerPeers", &peers.join(";"))]).await;
    pass(5).await;
    group
}

/// Drops all packets of a host.
fn silence(world: &World, number: u8) {
    for other in (1..=CLIENT).filter(|other| *other != number) {
        world.network.cut(address(number), address(other));
    }
}

async fn long_poll(client: &Caller) -> (Code, Vec<Received>) {
    let change = |request: &mut ReceiveMessageRequest| {
        request.long_polling_timeout = Some(Duration_::from_ms(20_000));
        let broker = Broker { name: NAMES[0].to_owned(), ..Broker::default() };
        request.message_queue.as_mut().unwrap().broker = Some(broker);
    };
    client.receive_with("T", Some(600_000), change).await
}

/// The code of a pull that waits for the first message of `T`.
async fn held_pull(world: &World, number: u8) -> i32 {
    let header = PullMessageRequestHeader {
        consumer_group: "pulling".into(),
        topic: "T".into(),
        max_msg_nums: 32,
        sys_flag: pull_flag::build(false, true, true, false),
        suspend_timeout_millis: 15_000,
        subscription: Some("*".into()),
        ..PullMessageRequestHeader::default()
    };
    let client = RemotingClient::new(ClientConfig::default(), world.host(CLIENT), Arc::new(NoRequests));
    let pull = RemotingCommand::request_with(RequestCode::PullMessage, &header);
    client.call(&format!("{}:10911", address(number)), pull, Duration::from_secs(30)).await.unwrap().code
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_dies_behind_a_proxy_is_replaced_before_its_lease_is_over() {
    let world = World::new();
    let (leader, _replicas) = group_in_mesh(&world).await;
    let began = Instant::now();
    world.network.refuse(address(leader), address(MESH));
    world.leader(&followers(leader)).await;
    assert!(began.elapsed() < Duration::from_millis(250), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_leader_stays_when_a_proxy_resets_its_connections_and_accepts_new_ones() {
    let world = World::new();
    let (leader, _replicas) = group_in_mesh(&world).await;
    for _ in 0..10 {
        world.network.refuse(address(leader), address(MESH));
        world.network.mend(address(leader), address(MESH));
        pass(2).await;
        assert_eq!(world.leader(&[1, 2, 3]).await, leader);
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_replaces_a_silent_connection_to_its_leader_and_no_message_is_skipped() {
    let world = World::new();
    let peers = [1, 2, 3].map(|number| format!("n{number}-{}:40911", address(number))).join(";");
    // Each replica advertises a firewall of its own. Raft's connections do not pass it.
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
        pass(2).await;
        firewalls.iter().for_each(|firewall| firewall.notify_waiters());
        // The leader gives this to the long poll.
        world.client(leader, "p").await.send(message("T", "lost", |_| {})).await;
        assert_eq!(
            code(&client.try_send(message("T", "unknown", |_| {})).await.status),
            Code::InternalServerError
        );
        client.send(message("T", "later", |_| {})).await;
    };
    let poll = client.receive_with("T", Some(10_000), |asked| {
        asked.long_polling_timeout = Some(Duration_::from_ms(20_000))
    });
    let ((_, first), ()) = tokio::join!(poll, break_connection);
    let all = [first, client.receive("T", 10_000).await].concat();
    assert_eq!(bodies(&all), ["later", "lost"]);
}

#[tokio::test(start_paused = true)]
async fn a_send_that_a_silent_leader_may_have_got_fails_with_the_election() {
    let world = World::new();
    let (leader, _replicas) = world.group(&[]).await;
    world.create_topic(leader, "T", "NORMAL", 1).await;
    let mut clients = Vec::new();
    for follower in followers(leader) {
        clients.push(world.client(follower, "p").await);
        clients.last().unwrap().send(message("T", "before", |_| {})).await;
    }
    silence(&world, leader);
    let fail = async |client: &Caller| {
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

/// Has a receive and a pull wait at each follower for longer than requests wait for a leader, and then replaces the leader.
async fn long_polls_go_on_after(fault: impl AsyncFn(&World, u8)) {
    for index in 0..2 {
        let world = World::new();
        let (leader, _replicas) = world.group(&[]).await;
        world.create_topic(leader, "T", "NORMAL", 1).await;
        let follower = followers(leader)[index];
        let client = world.client(follower, "c").await;
        let send = async {
            pass(5).await;
            fault(&world, leader).await;
            pass(3).await;
            client.send(message("T", "after", |_| {})).await;
        };
        let ((status, received), pulled, ()) =
            tokio::join!(long_poll(&client), held_pull(&world, follower), send);
        assert_eq!((status, bodies(&received)), (Code::Ok, vec!["after"]));
        // A leader that hands over answers its pulls.
        assert!([0, 19].contains(&pulled), "{pulled}");
    }
}

#[tokio::test(start_paused = true)]
async fn long_polls_at_a_follower_move_to_the_successor_of_a_dead_leader() {
    long_polls_go_on_after(async |world, leader| world.kill(leader)).await;
}

#[tokio::test(start_paused = true)]
async fn long_polls_at_a_follower_move_to_the_successor_of_a_silent_leader() {
    long_polls_go_on_after(async |world, leader| silence(world, leader)).await;
}

#[tokio::test(start_paused = true)]
async fn long_polls_at_a_follower_survive_a_leadership_transfer() {
    long_polls_go_on_after(async |world, leader| {
        let next = format!("n{}", leader % 3 + 1);
        let transfer = RemotingCommand::request(RequestCode::RaftTransferLeader).with_ext("node", &next);
        assert_eq!(world.remoting(leader, transfer).await.unwrap().code, 0);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_proxy_leaves_a_silent_leader_before_a_client_gives_up() {
    let world = World::new();
    let _names = name_server(&world);
    let (leader, _replicas) = world.group(&[NAMESRV]).await;
    world.create_topic(leader, "T", "NORMAL", 1).await;
    let _proxy = proxy(&world, &[]);
    let client = world.client(PROXY, "c").await;
    let send = async {
        pass(5).await;
        silence(&world, leader);
        let began = Instant::now();
        assert_ne!(code(&client.try_send(message("T", "lost", |_| {})).await.status), Code::Ok);
        client.send(message("T", "after", |_| {})).await;
        began
    };
    let ((status, received), began) = tokio::join!(long_poll(&client), send);
    assert_eq!((status, bodies(&received)), (Code::Ok, vec!["after"]));
    assert!(began.elapsed() < Duration::from_secs(2), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_new_group_starts_while_a_broker_name_is_down_and_uses_it_when_it_returns() {
    let world = World::new();
    let _cluster = cluster(&world, 2, "T", "NORMAL").await;
    let client = world.client(1, "c").await;
    for body in ["one", "two", "three", "four"] {
        client.send(message("T", body, |_| {})).await;
    }
    silence(&world, 2);
    pass(10).await;
    let subscription = Subscription { group: Some(Resource::named(GROUP)), ..Subscription::default() };
    let settled = next(&mut converse(&client, settings::PubSub::Subscription(subscription)).await).await;
    assert!(matches!(settled, telemetry_command::Command::Settings(_)), "{settled:?}");
    let request = QueryAssignmentRequest {
        topic: Some(Resource::named("T")),
        group: Some(Resource::named("another")),
        endpoints: None,
    };
    let assigned: QueryAssignmentResponse = client.call("QueryAssignment", &request).await;
    assert_eq!((code(&assigned.status), assigned.assignments.len()), (Code::Ok, 2));
    assert_eq!(bodies(&long_poll(&client).await.1).len(), 2);
    (1..=CLIENT).for_each(|other| world.network.mend(address(2), address(other)));
    assert_eq!(bodies(&long_poll(&client).await.1).len(), 2);
}

/// The hosts 1 and 2, each with one queue of `T` and three old messages. A new group would begin at the last one.
async fn two_names_with_old_messages(world: &World) -> ([Start; 2], Vec<broker::Broker>) {
    let keys = |name| [NAMESRV, ("brokerName", name), ("initPopOffsetByCheckMsgInMem", "false")];
    let starts = [world.start_of(1, &keys(NAMES[0])), world.start_of(2, &keys(NAMES[1]))];
    let mut brokers = Vec::new();
    for (number, start) in (1..).zip(&starts) {
        brokers.push(broker::Broker::start(start.clone()).await.unwrap());
        world.create_topic(number, "T", "NORMAL", 1).await;
        store(world, number, "old").await;
    }
    pass(5).await;
    (starts, brokers)
}

/// Stores three messages on one host.
async fn store(world: &World, number: u8, word: &str) {
    for nth in 1..=3 {
        let send = RemotingCommand::request_with(RequestCode::SendMessageV2, &send_header("T", 0, ""));
        let sent = world.remoting(number, send.with_body(format!("{word}-{number}.{nth}"))).await;
        assert_eq!(sent.unwrap().code, 0);
    }
}

/// Everything that the group gets through the endpoint on this host.
async fn consume(world: &World, number: u8) -> Vec<String> {
    let (client, mut all) = (world.client(number, "c").await, Vec::new());
    while let (Code::Ok, received) = long_poll(&client).await {
        for one in received {
            assert_eq!(client.ack("T", &one).await, Code::Ok);
            all.push(one.body);
        }
    }
    all.sort();
    all
}

#[tokio::test(start_paused = true)]
async fn a_new_group_begins_at_the_end_on_all_broker_names() {
    let world = World::new();
    let _names = name_server(&world);
    let _brokers = two_names_with_old_messages(&world).await;
    assert_eq!(consume(&world, 1).await, ["old-1.3", "old-2.3"]);
}

#[tokio::test(start_paused = true)]
async fn a_new_group_starts_at_the_end_while_a_name_server_is_unresponsive() {
    let world = World::new();
    let _names = name_server(&world);
    let keys = [("namesrvAddr", "10.0.0.9:9876;10.0.0.10:9876"), ("initPopOffsetByCheckMsgInMem", "false")];
    let _broker = world.start(1, &keys).await;
    world.create_topic(1, "T", "NORMAL", 1).await;
    store(&world, 1, "old").await;
    assert_eq!(consume(&world, 1).await, ["old-1.3"]);
}

#[tokio::test(start_paused = true)]
async fn a_group_gets_from_every_broker_name_what_was_stored_after_its_first_receive() {
    let world = World::new();
    let _names = name_server(&world);
    let _brokers = two_names_with_old_messages(&world).await;
    let client = world.client(1, "c").await;
    let first = long_poll(&client).await.1.remove(0);
    assert_eq!(client.ack("T", &first).await, Code::Ok);
    store(&world, 1, "new").await;
    store(&world, 2, "new").await;
    pass(100).await;
    let mut all = [vec![first.body], consume(&world, 2).await].concat();
    all.sort();
    assert_eq!(all, ["new-1.1", "new-1.2", "new-1.3", "new-2.1", "new-2.2", "new-2.3", "old-1.3", "old-2.3"]);
}

#[tokio::test(start_paused = true)]
async fn a_group_that_began_without_a_broker_name_skips_nothing_there_after_a_pause_at_another_endpoint() {
    let expected = ["new-2.1", "new-2.2", "new-2.3", "old-2.3"];
    for fate_of_first in ["runs", "restarts", "stops"] {
        let world = World::new();
        let _names = name_server(&world);
        let ([first, second], mut brokers) = two_names_with_old_messages(&world).await;
        stop(brokers.remove(1)).await;
        assert!(consume(&world, 1).await.contains(&"old-1.3".to_owned()));
        brokers.push(broker::Broker::start(second).await.unwrap());
        store(&world, 2, "new").await;
        pass(100).await;
        // The second endpoint learns of both names.
        let request = QueryRouteRequest { topic: Some(Resource::named("T")), endpoints: None };
        let route: QueryRouteResponse = world.client(2, "p").await.call("QueryRoute", &request).await;
        assert_eq!(route.message_queues.len(), 2);
        if fate_of_first != "runs" {
            stop(brokers.remove(0)).await;
        }
        if fate_of_first == "restarts" {
            brokers.push(broker::Broker::start(first).await.unwrap());
            pass(5).await;
        }
        assert_eq!(consume(&world, 2).await, expected, "the first broker {fate_of_first}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_of_a_fifo_topic_is_not_taken_for_unordered_while_a_broker_name_is_down() {
    let world = World::new();
    let _cluster = cluster(&world, 2, "F", "FIFO").await;
    world.create_group(2, |group| group.consume_message_orderly = true).await;
    let client = world.client(1, "c").await;
    client.send(message("F", "one", |system| system.message_group = Some("key".to_owned()))).await;
    let assignments = async || {
        let (topic, group) = (Some(Resource::named("F")), Some(Resource::named(GROUP)));
        let request = QueryAssignmentRequest { topic, group, endpoints: None };
        let assigned: QueryAssignmentResponse = client.call("QueryAssignment", &request).await;
        (code(&assigned.status), assigned.assignments.len())
    };
    silence(&world, 2);
    pass(10).await;
    assert_eq!(assignments().await, (Code::InternalServerError, 0));
    (1..=CLIENT).for_each(|other| world.network.mend(address(2), address(other)));
    pass(10).await;
    assert_eq!(assignments().await, (Code::Ok, 4), "one for each queue");
}
