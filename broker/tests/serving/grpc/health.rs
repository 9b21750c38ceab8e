//! Health checks over plain HTTP, and how a replica behaves behind the load balancer that sends them.

use std::time::Duration;

use broker::Broker;
use daemon::Shutdown;
use doubles::sample;
use grpc::messages::{
    Code, HeartbeatRequest, HeartbeatResponse, Publishing, ReceiveMessageRequest, SendMessageRequest,
    SendMessageResponse, settings,
};
use protocol::header::PullMessageRequestHeader;
use protocol::{RemotingCommand, RequestCode, sys_flag};
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{PROXY, start_proxy};
use super::support::{CLIENT, GrpcTestClient, GrpcWorld, address, bodies, followers, message, sleep_secs};
use super::telemetry::open_telemetry;
use crate::consumers::members;
use crate::support::{Client, plaintext_response, pull_header, send_request, wait_until_async};
use crate::test_cluster::SLOW_HEARTBEATS;

const BALANCER: (&str, &str) = ("raftGroupAddress", "lb:10911");

async fn exchange(world: &GrpcWorld, number: u8, port: u16, request: &str) -> String {
    let server = format!("{}:{port}", address(number));
    String::from_utf8(plaintext_response(&world.host(CLIENT), &server, request.as_bytes()).await).unwrap()
}

async fn status(world: &GrpcWorld, number: u8, port: u16, path: &str) -> u16 {
    let response = exchange(world, number, port, &format!("GET {path} HTTP/1.1\r\n\r\n")).await;
    response.split(' ').nth(1).expect("a status").parse().unwrap()
}

async fn wait_for_status(world: &GrpcWorld, number: u8, path: &str, expected: u16) {
    wait_until_async("the status changes", async || status(world, number, 10911, path).await == expected)
        .await;
}

async fn is_connected(client: &GrpcTestClient) -> bool {
    client.0.call::<HeartbeatResponse>("Heartbeat", &HeartbeatRequest::default()).await.is_ok()
}

/// The config keys of a replica in a group of three.
fn replica_keys(id: &str) -> Vec<(&str, &str)> {
    vec![
        ("enableDLegerCommitLog", "true"),
        ("dLegerGroup", "group"),
        ("dLegerPeers", "n1-10.0.0.1:40911;n2-10.0.0.2:40911;n3-10.0.0.3:40911"),
        ("dLegerSelfId", id),
    ]
}

#[tokio::test(start_paused = true)]
async fn a_port_that_enforces_tls_serves_plain_checks_and_nothing_else() {
    let world = GrpcWorld::new();
    let certificates = tempfile::TempDir::new().unwrap();
    let mut keys = crate::support::member_tls_keys(&certificates);
    keys.push(("tls.server.mode", "enforcing"));
    let _broker = world.start(1, &keys).await;
    for port in [10911, 10909, 8081] {
        for (path, expected) in
            [("/livez", 200), ("/readyz", 200), ("/metrics", 404), ("/readyz?drain=31", 400)]
        {
            assert_eq!(status(&world, 1, port, path).await, expected, "{port}{path}");
        }
        let head = exchange(&world, 1, port, "HEAD /readyz HTTP/1.0\r\n\r\n").await;
        assert!(head.contains("200 OK") && head.ends_with("\r\n\r\n"), "{head}");
        let with_frame = "GET /livez HTTP/1.1\r\n\r\n\0\0\0\x12\0\0\0\x0e{\"code\":10107}";
        assert!(exchange(&world, 1, port, with_frame).await.ends_with("\r\nalive\n"));
        for refused in
            ["PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "POST /readyz HTTP/1.1\r\n\r\n", "GET /unfinished"]
        {
            assert_eq!(exchange(&world, 1, port, refused).await, "", "{refused}");
        }
        assert_eq!(status(&world, 1, port, &"/long".repeat(4_000)).await, 431);
    }
}

#[tokio::test(start_paused = true)]
async fn an_election_fails_no_check_and_a_lost_majority_fails_only_readiness() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&[BALANCER]).await;
    let others = followers(leader);
    for number in others {
        wait_for_status(&world, number, "/readyz", 200).await;
    }
    let client = world.client(others[0], "c").await;
    world.kill(leader);
    for number in others.repeat(200) {
        assert_eq!(status(&world, number, 10911, "/readyz").await, 200);
        sleep(Duration::from_millis(10)).await;
    }
    assert!(is_connected(&client).await);
    let next = world.leader(&others).await;
    for number in others {
        let response = exchange(&world, number, 10911, "GET /readyz HTTP/1.0\r\n\r\n").await;
        assert_eq!(response.contains("ready, leader"), number == next);
    }
    world.kill(others[1]);
    sleep_secs(3).await;
    for port in [10911, 8081] {
        assert_eq!(status(&world, others[0], port, "/readyz").await, 503);
        assert_eq!(status(&world, others[0], port, "/livez").await, 200);
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_whose_peers_have_exited_is_not_ready() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&[BALANCER]).await;
    let [survivor, other] = followers(leader);
    wait_for_status(&world, survivor, "/readyz", 200).await;
    for exited in [other, leader] {
        world.network.crash(address(exited));
        world.network.refuse(address(exited), address(survivor));
    }
    sleep_secs(5).await;
    assert_eq!(status(&world, survivor, 10911, "/readyz").await, 503);
}

fn cut_off(world: &GrpcWorld, number: u8) {
    followers(number).into_iter().for_each(|other| world.network.cut(address(number), address(other)));
}

fn reconnect(world: &GrpcWorld, number: u8) {
    followers(number).into_iter().for_each(|other| world.network.repair(address(number), address(other)));
}

/// Sends over both protocols for this long, whatever the outcomes.
async fn keep_sending(remoting: &Client, grpc: &GrpcTestClient, seconds: u64) {
    let connection = remoting.connection().await;
    let sends = async {
        loop {
            let request = SendMessageRequest { messages: vec![message("T", "m", |_| {})] };
            let grpc_send = grpc.0.call::<SendMessageResponse>("SendMessage", &request);
            let remoting_send = connection.call(send_request("T", 0, "m", ""), Duration::from_secs(3));
            let _ = tokio::join!(timeout(Duration::from_secs(3), grpc_send), remoting_send, sleep_secs(1));
        }
    };
    timeout(Duration::from_secs(seconds), sends).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn a_connection_is_dropped_only_behind_a_balancer_and_after_ten_seconds_without_a_leader() {
    let cases = [(true, 9, false), (true, 18, true), (false, 30, false)];
    let cases = [false, true].into_iter().flat_map(|is_leader| cases.map(|case| (is_leader, case)));
    for (is_leader, (is_watched, seconds, is_dropped)) in sample(2, cases) {
        let world = GrpcWorld::new();
        let (leader, _replicas) = world.start_group(&[BALANCER]).await;
        world.create_topic(leader, "T", "NORMAL", 1).await;
        let cut = if is_leader { leader } else { followers(leader)[0] };
        let remoting = Client::with_network(world.host(CLIENT), &format!("{}:10911", address(cut)));
        let (connection, grpc) = (remoting.connection().await, world.client(cut, "c").await);
        if is_watched {
            wait_for_status(&world, cut, "/readyz", 200).await;
        }
        // Short outages do not add up.
        for _ in 0..if is_dropped { 1 } else { 2 } {
            cut_off(&world, cut);
            keep_sending(&remoting, &grpc, seconds).await;
            reconnect(&world, cut);
            sleep_secs(4).await;
        }
        let dropped = [connection.is_closed(), !is_connected(&grpc).await];
        assert_eq!(dropped, [is_dropped; 2], "{is_leader} {is_watched} {seconds}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_is_served_or_carries_only_heartbeats_outlasts_a_lost_majority() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&[BALANCER]).await;
    let connect = || Client::with_network(world.host(CLIENT), &format!("{}:10911", address(leader)));
    let [reader, member, tool] = [connect(), connect(), connect()];
    reader.send("T", 0, "committed", "").await;
    member.register_consumer("lives", "G", "T", "*").await;
    let connections = [reader.connection().await, member.connection().await, tool.connection().await];
    let idle = world.client(leader, "c").await;
    cut_off(&world, leader);
    for _ in 0..8 {
        status(&world, leader, 10911, "/readyz").await;
        sleep_secs(2).await;
        assert_eq!(reader.pull_with(&pull_header("G", "T", 0, 0)).await.bodies(), ["committed"]);
        assert_eq!(tool.call(RemotingCommand::request(RequestCode::RaftStatus)).await.code, 0);
        member.register_consumer("lives", "G", "T", "*").await;
        let (_, _, is_idle_connected) =
            tokio::join!(members(&reader, "G"), members(&tool, "G"), is_connected(&idle));
        assert!(is_idle_connected && connections.iter().all(|connection| !connection.is_closed()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_consumer_whose_long_poll_a_lost_leader_holds_is_disconnected_before_that_ends() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&[BALANCER]).await;
    world.create_topic(leader, "T", "NORMAL", 1).await;
    let cut = followers(leader)[0];
    wait_for_status(&world, cut, "/readyz", 200).await;
    let remoting = Client::with_network(world.host(CLIENT), &format!("{}:10911", address(cut)));
    let connection = remoting.connection().await;
    let header = PullMessageRequestHeader {
        sys_flag: sys_flag::pull::SUSPEND | sys_flag::pull::SUBSCRIPTION,
        suspend_timeout_millis: 60_000,
        ..pull_header("G", "T", 0, 0)
    };
    let pull = RemotingCommand::request_with(RequestCode::PullMessage, &header);
    let grpc = world.client(cut, "c").await;
    let polls = |request: &mut ReceiveMessageRequest| {
        request.long_polling_timeout = Some(grpc::messages::Duration::from_ms(60_000));
    };
    let started = Instant::now();
    let (pulled, _, ()) = tokio::join!(
        connection.call(pull, Duration::from_secs(90)),
        grpc.receive_with("T", None, polls),
        async {
            sleep_secs(1).await;
            cut_off(&world, cut);
        }
    );
    assert!((11..=17).contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());
    sleep_secs(1).await;
    assert!(pulled.is_err() && !is_connected(&grpc).await);
}

#[tokio::test(start_paused = true)]
async fn a_dismissed_client_that_would_not_open_its_stream_again_keeps_it() {
    for (language, seconds, is_open) in [
        ("JAVA", 20, false),
        ("HTTP", 20, false),
        ("CPP", 20, false),
        ("PYTHON", 60, true),
        ("PYTHON", 80, false),
        ("DOTNET", 100, true),
        ("RUST", 100, true),
    ] {
        let world = GrpcWorld::new();
        let (leader, _replicas) = world.start_group(&[&SLOW_HEARTBEATS[..], &[BALANCER]].concat()).await;
        world.create_topic(leader, "T", "NORMAL", 1).await;
        let client = GrpcTestClient(world.client(leader, "c").await.0.with_header("x-mq-language", language));
        let mut stream = open_telemetry(&client, settings::PubSub::Publishing(Publishing::default())).await;
        cut_off(&world, leader);
        let remoting = Client::with_network(world.host(CLIENT), &format!("{}:10911", address(leader)));
        for _ in 0..seconds / 20 {
            status(&world, leader, 10911, "/readyz").await;
            keep_sending(&remoting, &client, 20).await;
        }
        reconnect(&world, leader);
        let ends = async { while let Ok(Some(_)) = stream.next().await {} };
        assert_eq!(timeout(Duration::from_secs(100), ends).await.is_err(), is_open, "{language} {seconds}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_without_a_leader_does_not_take_grpc_from_another_broker() {
    let world = GrpcWorld::new();
    let other = world.start_params(1, &[("brokerName", "broker-b"), ("listenPort", "10921")]);
    let _brokers = Broker::start_all(vec![world.start_params(1, &replica_keys("n1")), other]).await.unwrap();
    let client = world.client(1, "c").await;
    for (port, expected) in [(10911, 503), (10921, 200), (8081, 200)] {
        sleep_secs(5).await;
        assert_eq!(status(&world, 1, port, "/readyz").await, expected, "{port}");
    }
    assert!(is_connected(&client).await);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_stops_serves_until_its_balancer_has_noticed() {
    for (path, drain_seconds) in [("/readyz", 16), ("/readyz?drain=3", 3)] {
        let world = GrpcWorld::new();
        let (leader, [first, _second, _third]) = world.start_group(&[BALANCER]).await;
        world.create_topic(leader, "T", "NORMAL", 1).await;
        wait_for_status(&world, 1, path, 200).await;
        let stopping = tokio::spawn(first.stop());
        wait_for_status(&world, 1, "/readyz?drain=0", 503).await;
        let started = Instant::now();
        sleep_secs(drain_seconds - 1).await;
        world.client(1, "late").await.send(message("T", "late", |_| {})).await;
        stopping.await.unwrap().unwrap();
        assert!(started.elapsed().as_secs() < drain_seconds + 3);
    }
}

#[tokio::test(start_paused = true)]
async fn a_proxy_that_stops_waits_for_its_balancer_until_a_second_signal() {
    for (is_hurried, seconds) in [(false, 16), (true, 0)] {
        let world = GrpcWorld::new();
        let proxy = start_proxy(&world, &[]);
        assert_eq!(status(&world, PROXY, 8081, "/readyz").await, 200);
        let (shutdown, started) = (Shutdown::new(), Instant::now());
        if is_hurried {
            shutdown.hurry();
        }
        proxy.stop_unless_hurried(&shutdown).await;
        assert_eq!(started.elapsed().as_secs(), seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_takes_no_message_for_a_consumer_while_its_virtual_ip_leaves() {
    let world = GrpcWorld::new();
    // Host 1 holds the group address as a virtual IP, and its replica advertises another IP.
    let start = async |number: u8, id: &'static str, ip: &'static str| {
        let mut keys = replica_keys(id);
        keys.extend([
            ("raftGroupAddress", "10.0.0.1:10911"),
            ("brokerIP1", ip),
            ("preferredLeaderIds", "n2"),
        ]);
        world.start(number, &keys).await
    };
    let (first, _second, _third) =
        tokio::join!(start(1, "n1", "10.0.0.50"), start(2, "n2", "10.0.0.2"), start(3, "n3", "10.0.0.3"));
    let leader = world.leader(&[2, 3]).await;
    world.create_topic(leader, "T", "NORMAL", 1).await;
    world.create_group(leader, |_| {}).await;
    wait_for_status(&world, 1, "/readyz?drain=0", 200).await;
    sleep_secs(1).await;
    let client = world.client(1, "c").await;
    client.send(message("T", "early", |_| {})).await;
    let early = client.receive("T", 60_000).await;
    let stopping = tokio::spawn(first.stop());
    let (waiting, ()) = tokio::join!(client.receive("T", 60_000), async {
        wait_for_status(&world, 1, "/readyz?drain=0", 503).await;
        client.send(message("T", "late", |_| {})).await;
    });
    assert!(waiting.is_empty() && client.receive("T", 60_000).await.is_empty());
    assert_eq!(client.receive_with("T", None, |_| {}).await.0, Code::InternalServerError);
    assert_eq!(client.ack("T", &early[0]).await, Code::Ok);
    assert_eq!(bodies(&world.client(leader, "c").await.receive("T", 60_000).await), ["late"]);
    stopping.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_idle_replica_stops_only_when_the_others_of_its_process_have_redirected_their_clients() {
    let world = GrpcWorld::new();
    let start = |number: u8, id: &str| {
        let idle = [
            ("brokerName", "broker-b"),
            ("listenPort", "10921"),
            ("dLegerPeers", "n1-10.0.0.1:40921;n2-10.0.0.2:40921;n3-10.0.0.3:40921"),
        ];
        let keys =
            |extra: &[(&'static str, &'static str)]| [&replica_keys(id)[..], &[BALANCER], extra].concat();
        Broker::start_all(vec![
            world.start_params(number, &keys(&[])),
            world.start_params(number, &keys(&idle)),
        ])
    };
    let (first, _second, _third) = tokio::join!(start(1, "n1"), start(2, "n2"), start(3, "n3"));
    sleep_secs(5).await;
    let producer = Client::with_network(world.host(CLIENT), "10.0.0.1:10911");
    producer.send("T", 0, "before the stop", "").await;
    let stopping = Vec::from_iter(first.unwrap().into_iter().map(|broker| tokio::spawn(broker.stop())));
    for _ in 0..100 {
        producer.send("T", 0, "during the stop", "").await;
        assert_eq!(status(&world, 1, 10921, "/readyz?drain=0").await, 200);
        sleep(Duration::from_millis(200)).await;
    }
    let quiet_since = Instant::now();
    for broker in stopping {
        broker.await.unwrap().unwrap();
    }
    assert!(quiet_since.elapsed() < Duration::from_secs(5), "without producers, no replica waits");
}
