//! Every gRPC endpoint serves all broker names, whether they run in its own process or in another.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use auth::{Credentials, SigningKey};
use broker::{Broker, Config, Proxy};
use daemon::Properties;
use data_encoding::{BASE64, HEXUPPER};
use doubles::MemDisk;
use grpc::messages::telemetry_command::Command;
use grpc::messages::*;
use namesrv::NameServer;
use protocol::body::{Body, SessionCredentials, TopicRouteData, UserInfo};
use protocol::header::RegisterBrokerRequestHeader;
use protocol::json::Json;
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use remoting::{Connection, Handler, RemotingClient, Server, ServerConfig};
use tokio::time::Instant;

use super::sending::{end_request, send_half};
use super::support::{
    Duration_, GROUP, GrpcTestClient, GrpcWorld, Received, bodies, code, message, sleep_secs,
};
use super::telemetry::{next_command, open_telemetry};
use crate::support::{open_name_server_config, stop};

const NAME_SERVER: u8 = 9;
pub const PROXY: u8 = 8;
pub const NAMESRV: (&str, &str) = ("namesrvAddr", "10.0.0.9:9876");
pub const NAMES: [&str; 3] = ["broker-a", "broker-b", "broker-c"];
const INNER_CREDENTIALS: (&str, &str) =
    ("innerClientAuthenticationCredentials", r#"{"accessKey":"inner","secretKey":"secret-2"}"#);

pub fn name_server(world: &GrpcWorld) -> NameServer {
    let disk = Arc::new(MemDisk::with_clock(Arc::clone(world.runtime.clock())));
    NameServer::start(open_name_server_config(), &world.runtime, &world.host(NAME_SERVER), disk).unwrap()
}

pub fn start_proxy(world: &GrpcWorld, extra: &[(&str, &str)]) -> Proxy {
    let (config, _) = Config::parse(&Properties::from_iter(
        [NAMESRV, ("openToAll", "true")].into_iter().chain(extra.iter().copied()),
    ))
    .unwrap();
    Proxy::start(config, world.runtime.clone(), &world.host(PROXY)).unwrap()
}

/// Starts a name server and masters on hosts 1 to `count`, each with two queues of this topic.
pub async fn start_cluster(
    world: &GrpcWorld,
    count: u8,
    topic: &str,
    kind: &str,
) -> (NameServer, Vec<Broker>) {
    let (names, mut brokers) = (name_server(world), Vec::new());
    for (number, name) in (1..=count).zip(NAMES) {
        brokers.push(world.start(number, &[NAMESRV, ("brokerName", name)]).await);
        world.create_topic(number, topic, kind, 2).await;
    }
    (names, brokers)
}

fn stored(broker: &Broker, topic: &str) -> [u64; 2] {
    [0, 1].map(|queue| broker.parts().store.max_offset(topic, queue))
}

/// Receives as a client whose route has only `broker-a`.
async fn receive_up_to(client: &GrpcTestClient, topic: &str, count: i32) -> (Code, Vec<Received>) {
    let change = |request: &mut ReceiveMessageRequest| {
        let broker = grpc::messages::Broker { name: NAMES[0].to_owned(), ..Default::default() };
        request.message_queue.as_mut().unwrap().broker = Some(broker);
        request.batch_size = count;
    };
    client.receive_with(topic, Some(600_000), change).await
}

async fn receive_all(client: &GrpcTestClient, topic: &str) -> Vec<Received> {
    let mut all = Vec::new();
    loop {
        match receive_up_to(client, topic, 32).await {
            (Code::Ok, received) => all.extend(received),
            (Code::MessageNotFound, _) => return all,
            (other, _) => panic!("{other:?}"),
        }
    }
}

async fn route(client: &GrpcTestClient, topic: &str) -> (Status, Vec<(String, i32)>) {
    let request = QueryRouteRequest { topic: Some(Resource::named(topic)), endpoints: None };
    let route: QueryRouteResponse = client.call("QueryRoute", &request).await;
    let queues = route.message_queues.into_iter().map(|queue| (queue.broker.unwrap().name, queue.id));
    (route.status.unwrap(), queues.collect())
}

fn grouped_message(group: usize, body: &str) -> Message {
    message("F", &format!("{body}-{group}"), |system| system.message_group = Some(format!("group-{group}")))
}

async fn commit(client: &GrpcTestClient, request: &EndTransactionRequest) -> Code {
    code(&client.call::<EndTransactionResponse>("EndTransaction", request).await.status)
}

#[tokio::test(start_paused = true)]
async fn every_endpoint_and_the_proxy_serve_all_broker_names() {
    let world = GrpcWorld::new();
    let (_name_server, brokers) = start_cluster(&world, 3, "T", "NORMAL").await;
    world.create_topic(3, "Elsewhere", "NORMAL", 1).await;
    let _proxy = start_proxy(&world, &[]);
    for (round, endpoint) in (1..).zip([1, 2, PROXY]) {
        let client = world.client(endpoint, "c").await;
        let all: Vec<_> = NAMES.iter().flat_map(|name| [0, 1].map(|id| (name.to_string(), id))).collect();
        assert_eq!(route(&client, "T").await.1, all);
        for number in 0..6 {
            client.send(message("T", &format!("{endpoint}-{number}"), |_| {})).await;
        }
        assert!(brokers.iter().all(|broker| stored(broker, "T") == [round; 2]), "through {endpoint}");
        let received = receive_all(&client, "T").await;
        assert_eq!(received.len(), 6);
        // This endpoint has not seen the topic before.
        let other = world.client(3, "c").await;
        for item in &received {
            assert_eq!(other.ack("T", item).await, Code::Ok);
        }
        client.send(message("Elsewhere", &endpoint.to_string(), |_| {})).await;
        assert_eq!(receive_all(&client, "Elsewhere").await.len(), 1);
    }
    sleep_secs(700).await;
    assert_eq!(receive_all(&world.client(PROXY, "c").await, "T").await.len(), 0);
}

#[tokio::test(start_paused = true)]
async fn the_brokers_of_one_process_share_their_port_without_a_name_server() {
    let world = GrpcWorld::new();
    let start = |name, port, root| {
        world.start_params(1, &[("brokerName", name), ("listenPort", port), ("storePathRootDir", root)])
    };
    let mut brokers = Broker::start_all(vec![start(NAMES[1], "10911", "/b"), start(NAMES[0], "10921", "/a")])
        .await
        .unwrap();
    assert!(brokers.iter().all(|broker| broker.grpc_addr().is_some_and(|address| address.port() == 8081)));
    let client = world.client(1, "c").await;
    // Every broker has a topic named after its cluster.
    let names = async || {
        route(&client, "DefaultCluster").await.1.into_iter().map(|(name, _)| name).collect::<BTreeSet<_>>()
    };
    assert_eq!(Vec::from_iter(names().await), NAMES[..2]);
    // The shared endpoint keeps this broker in memory until the last one stops.
    brokers.remove(0).stop().await.unwrap();
    for number in 0..40 {
        client.send(message("DefaultCluster", &number.to_string(), |_| {})).await;
    }
    assert_eq!(receive_all(&client, "DefaultCluster").await.len(), 40);
    stop(brokers.remove(0)).await;
}

#[tokio::test(start_paused = true)]
async fn a_broker_serves_its_own_topics_while_the_name_servers_are_down() {
    let world = GrpcWorld::new();
    let (_name_server, _brokers) = start_cluster(&world, 2, "T", "NORMAL").await;
    let client = world.client(1, "c").await;
    assert_eq!(route(&client, "T").await.1.len(), 4);
    world.kill(NAME_SERVER);
    world.create_topic(1, "New", "NORMAL", 1).await;
    client.send(message("New", "new", |_| {})).await;
    sleep_secs(60).await;
    assert_eq!(route(&client, "T").await.1.len(), 4);
    assert_eq!(bodies(&receive_all(&client, "New").await), ["new"]);
}

#[tokio::test(start_paused = true)]
async fn a_handle_is_not_called_invalid_because_the_name_servers_are_down() {
    let world = GrpcWorld::new();
    let (_name_server, _brokers) = start_cluster(&world, 1, "T", "NORMAL").await;
    let client = world.client(1, "c").await;
    client.send(message("T", "held", |_| {})).await;
    let received = receive_all(&client, "T").await;
    world.kill(NAME_SERVER);
    let _proxy = start_proxy(&world, &[]);
    assert_eq!(world.client(PROXY, "c").await.ack("T", &received[0]).await, Code::InternalServerError);
}

#[tokio::test(start_paused = true)]
async fn a_topic_that_is_first_used_while_the_name_servers_are_down_has_all_known_broker_names() {
    let world = GrpcWorld::new();
    let (_name_server, _brokers) = start_cluster(&world, 2, "F", "FIFO").await;
    let client = world.client(1, "p").await;
    assert_eq!(client.heartbeat(ClientType::Producer).await, Code::Ok);
    world.kill(NAME_SERVER);
    assert_eq!(route(&client, "F").await.1.len(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_lost_ordered_delivery_returns_when_another_broker_name_serves_the_repeated_receive() {
    // Each attempt id starts its receive at a different broker name. The proxy does not know that the group is ordered.
    for (endpoint, attempt) in [(1, "0"), (1, "1"), (PROXY, "0")] {
        let world = GrpcWorld::new();
        let (_name_server, _brokers) = start_cluster(&world, 2, "F", "FIFO").await;
        for number in 1..=2 {
            world.create_group(number, |group| group.consume_message_orderly = true).await;
        }
        let _proxy = start_proxy(&world, &[]);
        let client = world.client(endpoint, "c").await;
        let receive = async |attempt: &str| {
            let change = |request: &mut ReceiveMessageRequest| {
                let broker = grpc::messages::Broker { name: NAMES[0].to_owned(), ..Default::default() };
                request.message_queue.as_mut().unwrap().broker = Some(broker);
                request.attempt_id = Some(attempt.to_owned());
            };
            client.receive_with("F", None, change).await.1
        };
        // Message group 4 maps to broker-b, and message group 2 to broker-a.
        client.send(grouped_message(4, "lost")).await;
        if endpoint == PROXY {
            // The proxy starts receives at each broker name in turn. After this receive, the retry starts at broker-a.
            client.send(grouped_message(2, "first")).await;
            let first = receive("first").await;
            assert_eq!(bodies(&first), ["first-2"]);
            assert_eq!(client.ack("F", &first[0]).await, Code::Ok);
        }
        assert_eq!(bodies(&receive(attempt).await), ["lost-4"]);
        client.send(grouped_message(2, "new")).await;
        let (repeated, next) = (receive(attempt).await, receive("next").await);
        let mut all = [bodies(&repeated), bodies(&next)].concat();
        all.sort_unstable();
        assert_eq!(all, ["lost-4", "new-2"], "endpoint {endpoint}, attempt {attempt}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_group_stays_on_its_queue_while_its_broker_is_down_and_other_sends_avoid_it() {
    // Guava 32.0.1: `Hashing.consistentHash(("group-" + n).hashCode(), 6)`.
    const QUEUES: [usize; 12] = [1, 1, 0, 4, 2, 1, 3, 5, 0, 0, 5, 0];
    let world = GrpcWorld::new();
    let (_name_server, brokers) = start_cluster(&world, 3, "F", "MIXED").await;
    let client = world.client(1, "p").await;
    let counts = || brokers.iter().flat_map(|broker| stored(broker, "F")).collect::<Vec<_>>();
    let mut expected = vec![0; 6];
    for (group, queue) in QUEUES.into_iter().enumerate() {
        client.send(grouped_message(group, "before")).await;
        expected[queue] += 1;
        assert_eq!(counts(), expected, "group {group}");
    }
    world.kill(2);
    // Wait until the name server has dropped the broker.
    sleep_secs(180).await;
    for (group, queue) in QUEUES.into_iter().enumerate() {
        let is_up = queue / 2 != 1;
        assert_eq!(code(&client.try_send(grouped_message(group, "during")).await.status) == Code::Ok, is_up);
        expected[queue] += u64::from(is_up);
        assert_eq!(counts(), expected, "group {group}");
    }
    for number in 0..12 {
        client.send(message("F", &number.to_string(), |_| {})).await;
    }
    assert_eq!(receive_all(&client, "F").await.len(), 12 + 10 + 12 - 2);
}

#[tokio::test(start_paused = true)]
async fn a_topic_that_is_deleted_on_one_broker_leaves_its_route() {
    let world = GrpcWorld::new();
    let (_name_server, _brokers) = start_cluster(&world, 2, "F", "FIFO").await;
    let client = world.client(1, "p").await;
    assert_eq!(route(&client, "F").await.1.len(), 4);
    world
        .call_remoting(2, RemotingCommand::request(RequestCode::DeleteTopicInBroker).with_ext("topic", "F"))
        .await
        .unwrap();
    sleep_secs(1).await;
    assert_eq!(route(&client, "F").await.1.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_receive_wakes_for_any_broker_name_starves_none_and_takes_only_what_it_delivers() {
    let world = GrpcWorld::new();
    let (_name_server, _brokers) = start_cluster(&world, 3, "F", "FIFO").await;
    let (producer, consumer) = (world.client(2, "p").await, world.client(1, "c").await);
    // These message groups map to broker-a, broker-b and broker-c.
    let groups = [0, 4, 3];
    for group in groups {
        let send = async {
            sleep_secs(2).await;
            producer.send(grouped_message(group, "wakes")).await;
            Instant::now()
        };
        let (sent_at, (_, received)) = tokio::join!(send, receive_up_to(&consumer, "F", 32));
        assert_eq!(bodies(&received), [format!("wakes-{group}")]);
        assert!(sent_at.elapsed() < Duration::from_millis(50), "{:?}", sent_at.elapsed());
    }
    let send = async {
        sleep_secs(1).await;
        let messages = groups.map(|group| grouped_message(group, "together")).into();
        producer.call::<SendMessageResponse>("SendMessage", &SendMessageRequest { messages }).await
    };
    let (_, (_, mut received)) = tokio::join!(send, receive_up_to(&consumer, "F", 32));
    received.extend(receive_all(&consumer, "F").await);
    assert_eq!(received.iter().map(|item| item.attempt).collect::<Vec<_>>(), [1, 1, 1]);

    for number in 0..20 {
        producer.send(grouped_message(groups[0], &format!("backlog{number}"))).await;
    }
    producer.send(grouped_message(groups[2], "lone")).await;
    let mut received = Vec::new();
    for _ in NAMES {
        received.extend(receive_up_to(&consumer, "F", 1).await.1);
    }
    assert!(bodies(&received).contains(&"lone-3"), "{:?}", bodies(&received));
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_receive_takes_nothing_from_another_process() {
    let world = GrpcWorld::new();
    let (_name_server, _brokers) = start_cluster(&world, 1, "T", "NORMAL").await;
    let _proxy = start_proxy(&world, &[]);
    let client = world.client(PROXY, "c").await;
    assert!(tokio::time::timeout(Duration::from_secs(1), receive_up_to(&client, "T", 1)).await.is_err());
    sleep_secs(1).await;
    client.send(message("T", "later", |_| {})).await;
    assert_eq!(receive_all(&client, "T").await.iter().map(|item| item.attempt).collect::<Vec<_>>(), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_handle_acknowledges_only_its_own_message_on_its_own_broker() {
    let world = GrpcWorld::new();
    // Without a name server, each endpoint knows only its own broker.
    let mut parts = Vec::new();
    for (number, name) in (1..).zip(&NAMES[..2]) {
        let broker = world.start(number, &[("brokerName", name)]).await;
        world.create_topic(number, "T", "NORMAL", 1).await;
        parts.push((broker, world.client(number, "c").await));
    }
    let (a, b) = (&parts[0].1, &parts[1].1);
    assert_eq!(b.receive("T", 10_000).await.len(), 0);
    for body in ["one", "two"] {
        a.send(message("T", body, |_| {})).await;
        b.send(message("T", body, |_| {})).await;
    }
    let from_a = a.receive("T", 10_000).await;
    assert_eq!(b.ack("T", &from_a[0]).await, Code::InvalidReceiptHandle);
    assert_eq!(bodies(&b.receive("T", 10_000).await), ["one", "two"]);
    let split_handle = |item: &Received| {
        item.handle.rsplit_once(' ').map(|(rest, position)| (rest.to_owned(), position.to_owned()))
    };
    let handle = format!("{} {}", split_handle(&from_a[0]).unwrap().0, split_handle(&from_a[1]).unwrap().1);
    assert_eq!(a.ack("T", &Received { handle, ..from_a[0].clone() }).await, Code::InvalidReceiptHandle);
    sleep_secs(11).await;
    let again = a.receive("T", 10_000).await;
    assert_eq!(bodies(&again), ["one", "two"]);
    // Handles of release c836270 start with the queue offset.
    let handle = format!("0 {}", again[0].handle.split_once(' ').unwrap().1);
    assert_eq!(a.ack("T", &Received { handle, ..again[0].clone() }).await, Code::Ok);
    sleep_secs(11).await;
    assert_eq!(bodies(&a.receive("T", 10_000).await), ["two"]);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_id_ends_only_its_own_transaction() {
    let world = GrpcWorld::new();
    let (_name_server, _brokers) = start_cluster(&world, 2, "Deals", "TRANSACTION").await;
    let (a, b) = (world.client(1, "p").await, world.client(2, "p").await);
    let (from_a, from_b) = (send_half(&a, "of-a").await, send_half(&b, "of-b").await);
    assert_eq!(from_a.transaction_id[..32], from_b.transaction_id[..32], "both lie at the same position");
    let request = end_request(&from_a, TransactionResolution::Commit);
    let wrong = EndTransactionRequest { message_id: "id-lost".to_owned(), ..request.clone() };
    assert_eq!(commit(&b, &wrong).await, Code::InvalidTransactionId);
    let moved = request.transaction_id.replace(NAMES[0], NAMES[1]);
    assert_eq!(
        commit(&b, &EndTransactionRequest { transaction_id: moved, ..request.clone() }).await,
        Code::InvalidTransactionId
    );
    assert_eq!(receive_all(&b, "Deals").await.len(), 0);
    assert_eq!((commit(&b, &request).await, commit(&b, &request).await), (Code::Ok, Code::Ok));
    assert_eq!(bodies(&receive_all(&b, "Deals").await), ["of-a"]);
    let rollback = end_request(&from_b, TransactionResolution::Rollback);
    assert_eq!(commit(&a, &rollback).await, Code::Ok);
    assert_eq!(
        commit(&a, &end_request(&from_b, TransactionResolution::Commit)).await,
        Code::InvalidTransactionId
    );
}

#[tokio::test(start_paused = true)]
async fn a_transaction_check_reaches_its_producer_through_the_proxy() {
    let world = GrpcWorld::new();
    let (_name_server, _brokers) = start_cluster(&world, 2, "Deals", "TRANSACTION").await;
    let _proxy = start_proxy(&world, &[("enableTopicMessageTypeCheck", "false")]);
    let client = world.client(PROXY, "p").await;
    let mut stream = open_telemetry(&client, settings::PubSub::Publishing(Publishing::default())).await;
    let Command::Settings(Settings { pub_sub: Some(settings::PubSub::Publishing(publishing)), .. }) =
        next_command(&mut stream).await
    else {
        panic!("settings come first")
    };
    assert!(!publishing.validate_message_type);
    let mut open = BTreeSet::new();
    for body in ["1", "2", "3", "4"] {
        open.insert(send_half(&client, body).await.transaction_id);
    }
    assert!(NAMES[..2].iter().all(|name| open.iter().any(|id| id.contains(name))), "{open:?}");
    while !open.is_empty() {
        if let Command::RecoverOrphanedTransactionCommand(check) = next_command(&mut stream).await {
            assert!(open.remove(&check.transaction_id), "{}", check.transaction_id);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_first_transactional_send_does_not_wait_for_a_broker_name_that_hangs() {
    let world = GrpcWorld::new();
    let (_name_server, _brokers) = start_cluster(&world, 1, "Deals", "TRANSACTION").await;
    let _other = world.start(2, &[NAMESRV, ("brokerName", "broker-b")]).await;
    send_half(&world.client(1, "earlier").await, "links to broker-b").await;
    world.network.cut("10.0.0.1".parse().unwrap(), "10.0.0.2".parse().unwrap());
    let client = world.client(1, "p").await;
    let simulated_second = std::time::Duration::from_secs(1);
    tokio::time::timeout(simulated_second, send_half(&client, "1")).await.expect("an answer in time");
}

#[tokio::test(start_paused = true)]
async fn the_first_call_at_the_endpoint_of_a_slave_can_be_an_acknowledgement() {
    let world = GrpcWorld::new();
    let (_name_server, _master) = start_cluster(&world, 1, "T", "NORMAL").await;
    let _slave = world.start(2, &[NAMESRV, ("brokerRole", "SLAVE"), ("brokerId", "1")]).await;
    let client = world.client(1, "c").await;
    client.send(message("T", "hello", |_| {})).await;
    let received = receive_all(&client, "T").await;
    assert_eq!(world.client(2, "c").await.ack("T", &received[0]).await, Code::Ok);
}

/// Clients do not retry an ack that fails with an invalid handle, and the master would renew the message's lease for
/// hours.
#[tokio::test(start_paused = true)]
async fn a_slave_does_not_call_a_handle_invalid_because_it_is_missing_the_message() {
    let world = GrpcWorld::new();
    let (_name_server, _master) = start_cluster(&world, 1, "T", "NORMAL").await;
    let client = world.client(1, "c").await;
    client.send(message("T", "hello", |_| {})).await;
    let received = receive_all(&client, "T").await;
    let unreachable = ("haMasterAddress", "10.0.0.99:10912");
    let _slave = world.start(2, &[NAMESRV, ("brokerRole", "SLAVE"), ("brokerId", "1"), unreachable]).await;
    sleep_secs(60).await;
    world.kill(1);
    sleep_secs(10).await;
    assert_eq!(world.client(2, "c").await.ack("T", &received[0]).await, Code::InternalServerError);
}

#[tokio::test(start_paused = true)]
async fn the_endpoint_of_a_slave_uses_the_master_and_reads_its_own_copy_without_it() {
    let world = GrpcWorld::new();
    let (_name_server, _master) = start_cluster(&world, 1, "T", "NORMAL").await;
    let _slave = world.start(2, &[NAMESRV, ("brokerRole", "SLAVE"), ("brokerId", "1")]).await;
    let client = world.client(2, "c").await;
    client.send(message("T", "hello", |_| {})).await;
    let received = receive_all(&client, "T").await;
    assert_eq!((bodies(&received), client.ack("T", &received[0]).await), (vec!["hello"], Code::Ok));
    sleep_secs(60).await;
    world.kill(1);
    sleep_secs(10).await;
    assert_ne!(code(&client.try_send(message("T", "refused", |_| {})).await.status), Code::Ok);
    let request = PullMessageRequest {
        group: Some(Resource::named(GROUP)),
        message_queue: Some(MessageQueue { topic: Some(Resource::named("T")), ..MessageQueue::default() }),
        batch_size: 1,
        long_polling_timeout: Some(Duration_::from_ms(0)),
        ..PullMessageRequest::default()
    };
    let chunks: Vec<PullMessageResponse> =
        client.0.server_streaming("PullMessage", &request).await.unwrap().collect_all().await.unwrap();
    assert_matches!(chunks[1].content, Some(pull_message_response::Content::Message(_)), "{chunks:?}");
}

#[tokio::test(start_paused = true)]
async fn the_proxy_follows_the_leader_of_a_raft_group() {
    let world = GrpcWorld::new();
    let _name_server = name_server(&world);
    let (leader, _replicas) = world.start_group(&[NAMESRV]).await;
    world.create_topic(leader, "T", "NORMAL", 2).await;
    let _proxy = start_proxy(&world, &[]);
    let client = world.client(PROXY, "c").await;
    assert_eq!(route(&client, "T").await.1.len(), 2, "the second name for producers is no broker");
    client.send(message("T", "before", |_| {})).await;
    world.kill(leader);
    sleep_secs(8).await;
    client.send(message("T", "after", |_| {})).await;
    assert_eq!(bodies(&receive_all(&client, "T").await), ["after", "before"]);
}

/// Rejects every request as unsupported, as RocketMQ's broker does with Trireme's own requests.
struct ForeignBroker;

impl Handler for ForeignBroker {
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        for request in requests.drain(..) {
            connection
                .send(RemotingCommand::response(ResponseCode::RequestCodeNotSupported).answers(&request));
        }
    }
}

/// Whether a send succeeds for each of 12 message groups, after several route refreshes.
async fn available_groups(client: &GrpcTestClient) -> Vec<bool> {
    for _ in 0..4 {
        sleep_secs(2).await;
        route(client, "F").await;
    }
    let mut available = Vec::new();
    for group in 0..12 {
        available.push(code(&client.try_send(grouped_message(group, "m")).await.status) == Code::Ok);
    }
    available
}

#[tokio::test(start_paused = true)]
async fn message_groups_stay_when_a_foreign_broker_takes_the_address_of_a_stopped_broker() {
    let world = GrpcWorld::new();
    let (_name_server, mut brokers) = start_cluster(&world, 2, "F", "FIFO").await;
    let client = world.client(1, "p").await;
    assert_eq!(available_groups(&client).await, [true; 12]);
    stop(brokers.remove(1)).await;
    let without = available_groups(&client).await;
    assert!(without.contains(&true) && without.contains(&false));
    let config = ServerConfig::new("0.0.0.0:10911".parse().unwrap());
    let _foreign = Server::bind(config, &world.host(2), Arc::new(ForeignBroker)).unwrap();
    assert_eq!(available_groups(&client).await, without);
}

#[tokio::test(start_paused = true)]
async fn a_broker_name_leaves_the_routes_only_when_it_is_forgotten_while_it_is_down() {
    for endpoint in [1, PROXY] {
        let world = GrpcWorld::new();
        let (names, mut brokers) = start_cluster(&world, 2, "F", "FIFO").await;
        world.create_topic(2, "Alone", "FIFO", 1).await;
        let _proxy = start_proxy(&world, &[]);
        let forget = async || {
            let request =
                RemotingCommand::request(RequestCode::ForgetBroker).with_ext("brokerName", NAMES[1]);
            assert_eq!(
                crate::support::Client::with_network(world.host(NAME_SERVER), NAMESRV.1)
                    .call(request)
                    .await
                    .code,
                0
            );
        };
        let client = world.client(endpoint, "p").await;
        assert_eq!(route(&client, "Alone").await.1.len(), 1);
        assert_eq!(available_groups(&client).await, [true; 12]);
        forget().await;
        stop(brokers.remove(1)).await;
        let without = available_groups(&client).await;
        assert!(without.contains(&false));
        names.stop().await;
        sleep_secs(1).await;
        let _name_server = name_server(&world);
        assert_eq!(available_groups(&client).await, without, "a restart forgets nothing on purpose");

        forget().await;
        assert_eq!(available_groups(&client).await, [true; 12]);
        assert_eq!(route(&client, "Alone").await.1, []);

        let returned = world.start(2, &[NAMESRV, ("brokerName", NAMES[1])]).await;
        world.create_topic(2, "F", "FIFO", 2).await;
        assert_eq!(available_groups(&client).await, [true; 12]);
        stop(returned).await;
        assert_eq!(available_groups(&client).await, without, "a registration ends it");
    }
}

#[tokio::test(start_paused = true)]
async fn message_groups_stay_at_an_endpoint_that_first_sees_the_topic_during_an_outage() {
    for (endpoint, is_killed) in [(1, true), (1, false), (PROXY, true)] {
        let world = GrpcWorld::new();
        let (_name_server, mut brokers) = start_cluster(&world, 3, "F", "FIFO").await;
        let earlier = world.client(3, "p").await;
        assert_eq!(available_groups(&earlier).await, [true; 12]);
        let healthy = stored(&brokers[0], "F");
        if is_killed {
            world.kill(2);
        } else {
            stop(brokers.remove(1)).await;
        }
        sleep_secs(130).await;
        let _proxy = start_proxy(&world, &[]);
        let client = world.client(endpoint, "p").await;
        let available = available_groups(&client).await;
        assert_eq!(stored(&brokers[0], "F"), healthy.map(|count| count * 2));
        assert_eq!(available, available_groups(&earlier).await);
        let waiting = available.iter().position(|is_served| !is_served).unwrap();
        for caller in [&client, &earlier] {
            let status = caller.try_send(grouped_message(waiting, "m")).await.status.unwrap();
            assert!(status.message.contains("mqadmin forgetBroker -b broker-b"), "{status:?}");
        }
        let started = Instant::now();
        assert_eq!(receive_up_to(&client, "F", 1).await.0, Code::Ok);
        assert!(started.elapsed() < Duration::from_secs(1), "a consumer does not wait for broker-b");

        let forget = RemotingCommand::request(RequestCode::ForgetBroker).with_ext("brokerName", NAMES[1]);
        assert_eq!(
            crate::support::Client::with_network(world.host(NAME_SERVER), NAMESRV.1).call(forget).await.code,
            0
        );
        assert_eq!(available_groups(&client).await, [true; 12]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_broker_name_that_returns_gets_its_message_groups_from_an_endpoint_that_never_saw_it() {
    let world = GrpcWorld::new();
    let (_name_server, mut brokers) = start_cluster(&world, 2, "F", "FIFO").await;
    sleep_secs(1).await;
    stop(brokers.remove(1)).await;
    let client = world.client(1, "p").await;
    let waiting = available_groups(&client).await.iter().filter(|is_served| !**is_served).count();
    let returned = world.start(2, &[NAMESRV, ("brokerName", NAMES[1])]).await;
    world.create_topic(2, "F", "FIFO", 2).await;
    assert_eq!(available_groups(&client).await, [true; 12]);
    assert_eq!(stored(&returned, "F").iter().sum::<u64>(), waiting as u64);
}

#[tokio::test(start_paused = true)]
async fn message_groups_stay_while_a_slave_acts_as_master() {
    let world = GrpcWorld::new();
    let disk = Arc::new(MemDisk::with_clock(Arc::clone(world.runtime.clock())));
    let mut config = open_name_server_config();
    config.namesrv.support_acting_master = true;
    let _name_server = NameServer::start(config, &world.runtime, &world.host(NAME_SERVER), disk).unwrap();
    let mut brokers = Vec::new();
    for (number, name) in (1..=2).zip(NAMES) {
        brokers.push(world.start(number, &[NAMESRV, ("brokerName", name)]).await);
        world.create_topic(number, "F", "FIFO", 2).await;
    }
    let client = world.client(1, "p").await;
    assert_eq!(available_groups(&client).await, [true; 12]);
    stop(brokers.remove(1)).await;
    let without = available_groups(&client).await;
    let header = RegisterBrokerRequestHeader {
        broker_name: NAMES[1].into(),
        broker_addr: "10.0.0.3:10911".into(),
        cluster_name: "DefaultCluster".into(),
        ha_server_addr: "10.0.0.3:10912".into(),
        broker_id: 1,
        enable_acting_master: Some(true),
        ..Default::default()
    };
    let topics = r#"{"topicConfigSerializeWrapper":{"dataVersion":{"counter":9,"timestamp":1},"topicConfigTable":{
        "F":{"topicName":"F","readQueueNums":2,"writeQueueNums":2,"perm":6},
        "G":{"topicName":"G","readQueueNums":2,"writeQueueNums":2,"perm":6}}}}"#;
    let register = RemotingCommand::request_with(RequestCode::RegisterBroker, &header);
    let slave = RemotingClient::new(Default::default(), world.host(3), Arc::new(remoting::DiscardingHandler));
    let call = async |request| slave.call(NAMESRV.1, request, Duration::from_secs(3)).await.unwrap();
    assert_eq!(call(register.with_body(topics.as_bytes().to_vec())).await.code, 0);
    let listed =
        call(RemotingCommand::request(RequestCode::GetRouteInfoByTopic).with_ext("topic", "F")).await;
    let listed = TopicRouteData::decode(&listed.body).unwrap();
    assert!(
        listed
            .broker_datas
            .iter()
            .any(|item| item.enable_acting_master && item.broker_addrs.contains_key(&0))
    );
    assert!(without.contains(&false));
    assert_eq!(available_groups(&client).await, without);
}

#[tokio::test(start_paused = true)]
async fn a_route_with_a_java_broker_is_refused_with_the_reason() {
    let world = GrpcWorld::new();
    let (_name_server, _brokers) = start_cluster(&world, 1, "T", "NORMAL").await;
    // This broker registers the foreign broker's address.
    let _registrar = world.start(2, &[NAMESRV, ("brokerName", "java"), ("brokerIP1", "10.0.0.3")]).await;
    let config = ServerConfig::new("0.0.0.0:10911".parse().unwrap());
    let _foreign = Server::bind(config, &world.host(3), Arc::new(ForeignBroker)).unwrap();
    world.create_topic(2, "T", "NORMAL", 2).await;
    let client = world.client(1, "c").await;
    let (status, queues) = route(&client, "T").await;
    assert!(
        queues.is_empty() && status.message.contains("10.0.0.3:10911 is not a Trireme broker"),
        "{status:?}"
    );
    assert_eq!(receive_up_to(&client, "T", 1).await.0, Code::Unsupported);
}

#[tokio::test(start_paused = true)]
async fn the_brokers_check_the_users_of_a_proxy_that_knows_their_secret() {
    let world = GrpcWorld::new();
    let _name_server = name_server(&world);
    let closed = ("authenticationEnabled", "true");
    let _broker =
        world.start(1, &[NAMESRV, INNER_CREDENTIALS, closed, ("authorizationEnabled", "true")]).await;
    let credentials =
        Some(Credentials::from(&SessionCredentials::from_json(INNER_CREDENTIALS.1.as_bytes()).unwrap()));
    let config = remoting::ClientConfig { credentials, ..Default::default() };
    let admin = RemotingClient::new(config, world.host(20), Arc::new(remoting::DiscardingHandler));
    let user = UserInfo {
        username: "guest".to_owned(),
        password: Some(protocol::Secret::new("secret-3")),
        ..UserInfo::default()
    };
    let create = RemotingCommand::request(RequestCode::AuthCreateUser)
        .with_ext("username", "guest")
        .with_body(user.encode());
    assert_eq!(admin.call("10.0.0.1:10911", create, Duration::from_secs(3)).await.unwrap().code, 0);
    let send = async |user: &str, password: &str| {
        const TIME: &str = "20260101T000000Z";
        let mac = BASE64.decode(SigningKey::new(password).sign_bytes(TIME.as_bytes()).as_bytes()).unwrap();
        let header = format!(
            "MQv2-HMAC-SHA1 Credential={user}, SignedHeaders=x-mq-date-time, Signature={}",
            HEXUPPER.encode(&mac)
        );
        let client = world
            .client(PROXY, user)
            .await
            .0
            .with_header("authorization", &header)
            .with_header("x-mq-date-time", TIME);
        GrpcTestClient(client).try_send(message("DefaultCluster", "x", |_| {})).await.status.unwrap()
    };
    let trusted = start_proxy(&world, &[INNER_CREDENTIALS, closed]);
    assert_eq!(send("inner", "secret-2").await.code, Code::Ok as i32);
    assert_eq!(send("inner", "wrong").await.code, Code::Unauthorized as i32);
    let forbidden = send("guest", "secret-3").await;
    assert!(
        forbidden.code == Code::Forbidden as i32 && forbidden.message.contains("from 10.0.0.20"),
        "{forbidden:?}"
    );
    trusted.stop().await;
    let _untrusted = start_proxy(&world, &[]);
    let refused = send("inner", "secret-2").await;
    assert!(refused.message.contains("innerClientAuthenticationCredentials"), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn a_proxy_next_to_a_broker_says_that_the_broker_needs_none() {
    let world = GrpcWorld::new();
    let _broker = world.start(1, &[]).await;
    let (config, _) = Config::parse(&Properties::from_iter([NAMESRV])).unwrap();
    let error = Proxy::start(config, world.runtime.clone(), &world.host(1)).err().unwrap().to_string();
    assert!(error.contains("8081") && error.contains("it needs no proxy"), "{error}");
}
