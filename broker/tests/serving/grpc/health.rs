//! Health checks over plain HTTP, and what a replica does for the balancer that makes them.

use std::time::Duration;

use broker::Broker;
use daemon::Shutdown;
use grpc::messages::{Code, HeartbeatRequest, HeartbeatResponse};
use protocol::header::PullMessageRequestHeader;
use protocol::{RemotingCommand, RequestCode};
use tokio::time::{Instant, sleep};

use super::cluster::{PROXY, proxy};
use super::support::{CLIENT, Caller, World, address, bodies, followers, message, pass};
use crate::consumers::members;
use crate::support::{Client, plain_answer, pull_header, until_asked};

const BALANCER: (&str, &str) = ("raftGroupAddress", "lb:10911");

async fn exchange(world: &World, number: u8, port: u16, request: &str) -> String {
    let server = format!("{}:{port}", address(number));
    String::from_utf8(plain_answer(&world.host(CLIENT), &server, request.as_bytes()).await).unwrap()
}

async fn status(world: &World, number: u8, port: u16, path: &str) -> u16 {
    let response = exchange(world, number, port, &format!("GET {path} HTTP/1.1\r\n\r\n")).await;
    response.split(' ').nth(1).expect("a status").parse().unwrap()
}

async fn until_status(world: &World, number: u8, path: &str, wanted: u16) {
    until_asked("the status changes", async || status(world, number, 10911, path).await == wanted).await;
}

async fn is_connected(client: &Caller) -> bool {
    client.0.call::<HeartbeatResponse>("Heartbeat", &HeartbeatRequest::default()).await.is_ok()
}

/// The keys of a replica in a group of three.
fn replica(id: &str) -> Vec<(&str, &str)> {
    vec![
        ("enableDLegerCommitLog", "true"),
        ("dLegerGroup", "group"),
        ("dLegerPeers", "n1-10.0.0.1:40911;n2-10.0.0.2:40911;n3-10.0.0.3:40911"),
        ("dLegerSelfId", id),
    ]
}

#[tokio::test(start_paused = true)]
async fn a_port_that_enforces_tls_serves_plain_checks_and_nothing_else() {
    let world = World::new();
    let certificates = tempfile::TempDir::new().unwrap();
    let mut keys = crate::support::member_keys(&certificates);
    keys.push(("tls.server.mode", "enforcing"));
    let _broker = world.start(1, &keys).await;
    for port in [10911, 10909, 8081] {
        for (path, wanted) in
            [("/livez", 200), ("/readyz", 200), ("/metrics", 404), ("/readyz?drain=31", 400)]
        {
            assert_eq!(status(&world, 1, port, path).await, wanted, "{port}{path}");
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
    let world = World::new();
    let (leader, _replicas) = world.group(&[BALANCER]).await;
    let others = followers(leader);
    for number in others {
        until_status(&world, number, "/readyz", 200).await;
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
    pass(3).await;
    for port in [10911, 8081] {
        assert_eq!(status(&world, others[0], port, "/readyz").await, 503);
        assert_eq!(status(&world, others[0], port, "/livez").await, 200);
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_whose_peers_have_exited_is_not_ready() {
    let world = World::new();
    let (leader, _replicas) = world.group(&[BALANCER]).await;
    let [survivor, other] = followers(leader);
    until_status(&world, survivor, "/readyz", 200).await;
    for exited in [other, leader] {
        world.network.crash(address(exited));
        world.network.refuse(address(exited), address(survivor));
    }
    pass(5).await;
    assert_eq!(status(&world, survivor, 10911, "/readyz").await, 503);
}

#[tokio::test(start_paused = true)]
async fn a_cut_off_replica_disconnects_its_clients_only_behind_a_balancer() {
    for is_leader in [false, true] {
        let world = World::new();
        let (leader, _replicas) = world.group(&[BALANCER]).await;
        let cut = if is_leader { leader } else { followers(leader)[0] };
        let connect = || Client::on(world.host(CLIENT), &format!("{}:10911", address(cut)));
        let (producer, spare_consumer, tool) = (connect(), connect(), connect());
        producer.send("T", 0, "before the cut", "").await;
        let of_producer = producer.connection().await;
        spare_consumer.consume("spare", "G", "T", "*").await;
        members(&spare_consumer, "G").await;
        let idle_producer = connect();
        idle_producer.heartbeat(&crate::support::producer("idle", "P")).await;
        let of_idle_producer = idle_producer.connection().await;
        let of_spare_consumer = spare_consumer.connection().await;
        let of_tool = tool.connection().await;
        let client = world.client(cut, "c").await;
        followers(cut).into_iter().for_each(|other| world.network.cut(address(cut), address(other)));
        pass(10).await;
        assert!(!of_producer.is_closed() && is_connected(&client).await);
        assert_eq!(status(&world, cut, 8081, "/readyz").await, 503);
        pass(3).await;
        assert!(of_producer.is_closed() && !is_connected(&client).await);
        assert!(of_spare_consumer.is_closed() && of_idle_producer.is_closed() && !of_tool.is_closed());
        followers(cut).into_iter().for_each(|other| world.network.mend(address(cut), address(other)));
        until_status(&world, cut, "/readyz", 200).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_majority_knows_its_consumers_by_the_connections_of_their_heartbeats() {
    let world = World::new();
    let (leader, _replicas) = world.group(&[BALANCER]).await;
    let connect = || Client::on(world.host(CLIENT), &format!("{}:10911", address(leader)));
    let [through_balancer, direct, of_dying] = [connect(), connect(), connect()];
    // A route has no group address while a replica stops.
    direct.send("T", 0, "committed", "").await;
    for (client, id) in [(&through_balancer, "lives"), (&direct, "lives"), (&of_dying, "dies")] {
        client.consume(id, "G", "T", "*").await;
    }
    pass(30).await;
    // Java's push consumer leaves its subscription out of its pulls.
    let header = PullMessageRequestHeader { sys_flag: 0, subscription: None, ..pull_header("G", "T", 0, 0) };
    through_balancer.pull_with(&header).await;
    followers(leader).into_iter().for_each(|other| world.network.cut(address(leader), address(other)));
    for _ in 0..3 {
        let connection = through_balancer.connection().await;
        status(&world, leader, 10911, "/readyz").await;
        pass(8).await;
        assert!(connection.is_closed());
        assert_eq!(through_balancer.pull_with(&header).await.bodies(), ["committed"]);
    }
    of_dying.connection().await.reset();

    followers(leader).into_iter().for_each(|other| world.network.mend(address(leader), address(other)));
    until_status(&world, leader, "/readyz", 200).await;
    let transfer =
        RemotingCommand::request(RequestCode::RaftTransferLeader).with_ext("node", &format!("n{leader}"));
    assert_eq!(world.remoting(world.leader(&followers(leader)).await, transfer).await.unwrap().code, 0);
    world.leader(&[leader]).await;
    assert_eq!(members(&through_balancer, "G").await.1, ["lives"]);
}

#[tokio::test(start_paused = true)]
async fn a_group_without_a_leader_does_not_take_grpc_from_another_broker() {
    let world = World::new();
    let other = world.start_of(1, &[("brokerName", "broker-b"), ("listenPort", "10921")]);
    let _brokers = Broker::start_all(vec![world.start_of(1, &replica("n1")), other]).await.unwrap();
    let client = world.client(1, "c").await;
    for (port, wanted) in [(10911, 503), (10921, 200), (8081, 200)] {
        pass(5).await;
        assert_eq!(status(&world, 1, port, "/readyz").await, wanted, "{port}");
    }
    assert!(is_connected(&client).await);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_stops_serves_until_its_balancer_has_noticed() {
    for (path, drain_seconds) in [("/readyz", 16), ("/readyz?drain=3", 3)] {
        let world = World::new();
        let (leader, [first, _second, _third]) = world.group(&[BALANCER]).await;
        world.create_topic(leader, "T", "NORMAL", 1).await;
        until_status(&world, 1, path, 200).await;
        let stopping = tokio::spawn(first.stop());
        until_status(&world, 1, "/readyz?drain=0", 503).await;
        let began = Instant::now();
        pass(drain_seconds - 1).await;
        world.client(1, "late").await.send(message("T", "late", |_| {})).await;
        stopping.await.unwrap().unwrap();
        assert!(began.elapsed().as_secs() < drain_seconds + 3);
    }
}

#[tokio::test(start_paused = true)]
async fn a_proxy_that_stops_waits_for_its_balancer_until_a_second_signal() {
    for (is_hurried, seconds) in [(false, 16), (true, 0)] {
        let world = World::new();
        let proxy = proxy(&world, &[]);
        assert_eq!(status(&world, PROXY, 8081, "/readyz").await, 200);
        let (shutdown, began) = (Shutdown::new(), Instant::now());
        if is_hurried {
            shutdown.hurry();
        }
        proxy.stop_unless_hurried(&shutdown).await;
        assert_eq!(began.elapsed().as_secs(), seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_takes_no_message_for_a_consumer_while_its_virtual_ip_leaves() {
    let world = World::new();
    // The first machine has the group's address, which is not its replica's own.
    let start = async |number: u8, id: &'static str, ip: &'static str| {
        let mut keys = replica(id);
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
    until_status(&world, 1, "/readyz?drain=0", 200).await;
    pass(1).await;
    let client = world.client(1, "c").await;
    client.send(message("T", "early", |_| {})).await;
    let early = client.receive("T", 60_000).await;
    let stopping = tokio::spawn(first.stop());
    let (waiting, ()) = tokio::join!(client.receive("T", 60_000), async {
        until_status(&world, 1, "/readyz?drain=0", 503).await;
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
    let world = World::new();
    let start = |number: u8, id: &str| {
        let idle = [
            ("brokerName", "broker-b"),
            ("listenPort", "10921"),
            ("dLegerPeers", "n1-10.0.0.1:40921;n2-10.0.0.2:40921;n3-10.0.0.3:40921"),
        ];
        let keys = |more: &[(&'static str, &'static str)]| [&replica(id)[..], &[BALANCER], more].concat();
        Broker::start_all(vec![world.start_of(number, &keys(&[])), world.start_of(number, &keys(&idle))])
    };
    let (first, _second, _third) = tokio::join!(start(1, "n1"), start(2, "n2"), start(3, "n3"));
    pass(5).await;
    let producer = Client::on(world.host(CLIENT), "10.0.0.1:10911");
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
