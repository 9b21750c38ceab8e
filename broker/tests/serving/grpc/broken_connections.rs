//! A connection breaks during a push consumer's receive, while the consumer stays alive.

use std::time::Duration;

use doubles::sample;
use futures_util::future::join;
use futures_util::{StreamExt, stream};
use grpc::Client;
use grpc::messages::telemetry_command::Command;
use grpc::messages::*;
use protocol::header::{PopLiteMessageRequestHeader, PopMessageRequestHeader};
use protocol::{RemotingCommand, RequestCode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::cluster::{NAMES, NAMESRV, name_server};
use super::lite::{KEYS, PARENT, create, subscribe};
use super::support::{
    CLIENT, Duration_, GROUP, GrpcTestClient, GrpcWorld, Received, address, bodies, followers, message,
    sleep_secs,
};
use crate::lite_groups;

/// The first HTTP/2 SETTINGS frame that nginx sends.
const NGINX_SETTINGS: &[u8] = b"\0\0\x12\x04\0\0\0\0\0\0\x01\0\0\0\0\0\x02\0\0\0\0\0\x04\x7f\xff\xff\xff";
/// A SETTINGS frame with an initial window of 0, so that the endpoint cannot write a message.
const NO_WINDOW: &[u8] = b"\0\0\x06\x04\0\0\0\0\0\0\x04\0\0\0\0";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GroupKind {
    Unordered,
    Ordered,
    Lite,
}

const KINDS: [GroupKind; 3] = [GroupKind::Unordered, GroupKind::Ordered, GroupKind::Lite];

/// One or two broker names, a consumer group of one kind, and a healthy connection of its consumer `c`.
struct Fixture {
    world: GrpcWorld,
    kind: GroupKind,
    client: GrpcTestClient,
    _servers: (namesrv::NameServer, Vec<broker::Broker>),
}

impl Fixture {
    async fn new(kind: GroupKind, names: usize) -> Self {
        let world = GrpcWorld::new();
        let (name_server, mut brokers) = (name_server(&world), Vec::new());
        for (host, name) in (1..).zip(&NAMES[..names]) {
            brokers.push(world.start(host, &[KEYS[0], KEYS[1], NAMESRV, ("brokerName", name)]).await);
            if kind == GroupKind::Lite {
                create(&world, host, &[]).await;
            } else {
                world.create_topic(host, PARENT, "FIFO", 2).await;
                world
                    .create_group(host, |group| group.consume_message_orderly = kind == GroupKind::Ordered)
                    .await;
            }
        }
        let client = world.client(1, "c").await;
        if kind == GroupKind::Lite {
            subscribe(&client, "group-2").await;
            subscribe(&client, "group-4").await;
        }
        Self { world, kind, client, _servers: (name_server, brokers) }
    }

    /// With two broker names, key 2 maps to a queue of the first, and key 4 to a queue of the second.
    async fn send(&self, key: u8, body: &str) {
        let key = Some(format!("group-{key}"));
        let change = |system: &mut SystemProperties| match self.kind {
            GroupKind::Lite => system.lite_topic = key,
            _ => system.message_group = key,
        };
        self.client.send(message(PARENT, body, change)).await;
    }

    async fn heartbeat(&self) {
        let kind = if self.kind == GroupKind::Lite {
            ClientType::LitePushConsumer
        } else {
            ClientType::PushConsumer
        };
        assert_eq!(self.client.heartbeat(kind).await, Code::Ok);
    }

    /// Receives and sends heartbeats until messages arrive or `seconds` pass. The first receive uses this attempt id.
    async fn receive_within(&self, seconds: u64, attempt: &str) -> Vec<Received> {
        let (deadline, mut attempt) = (Instant::now() + Duration::from_secs(seconds), attempt.to_owned());
        while Instant::now() < deadline {
            self.heartbeat().await;
            let received = receive(&self.client, &attempt, 2).await;
            if !received.is_empty() {
                return received;
            }
            attempt.push('+');
        }
        Vec::new()
    }

    /// Opens another consumer connection and returns it with its relay task. With `drops_responses`, no response
    /// reaches the consumer.
    async fn connect(&self, is_nginx: bool, drops_responses: bool) -> (GrpcTestClient, JoinHandle<()>) {
        self.connect_with(is_nginx.then_some(NGINX_SETTINGS), drops_responses).await
    }

    /// Like `connect`, but `settings` replaces the client's SETTINGS frame.
    async fn connect_with(
        &self,
        settings: Option<&'static [u8]>,
        drops_responses: bool,
    ) -> (GrpcTestClient, JoinHandle<()>) {
        let server = format!("{}:8081", address(1));
        let (mut from_server, mut to_server) =
            self.world.host(CLIENT).connect(&server).await.unwrap().into_split();
        let (near, far) = tokio::io::duplex(1 << 16);
        let relay = tokio::spawn(async move {
            let (mut from_client, mut to_client) = tokio::io::split(far);
            if let Some(settings) = settings {
                let mut first = [0; 24 + 9];
                from_client.read_exact(&mut first).await.unwrap();
                from_client.read_exact(&mut vec![0; usize::from(first[24 + 2])]).await.unwrap();
                to_server.write_all(&[&first[..24], settings].concat()).await.unwrap();
            }
            let downward = async {
                if drops_responses {
                    std::future::pending().await
                } else {
                    tokio::io::copy(&mut from_server, &mut to_client).await
                }
            };
            let _ = join(tokio::io::copy(&mut from_client, &mut to_server), downward).await;
        });
        (GrpcTestClient(Client::with_connection(near, &server, "c").await.unwrap()), relay)
    }

    /// Starts a receive whose response is lost. The endpoint sees an open connection until the returned task is
    /// aborted.
    async fn start_lost_receive(&self, is_nginx: bool, attempt: &'static str) -> JoinHandle<()> {
        let (client, relay) = self.connect(is_nginx, true).await;
        tokio::spawn(async move {
            client
                .0
                .server_streaming::<ReceiveMessageResponse>("ReceiveMessage", &request(attempt, 20))
                .await
                .is_ok()
        });
        sleep_secs(1).await;
        relay
    }
}

/// A client whose calls a proxy has labelled with this consumer connection.
fn via(proxy: &GrpcTestClient, connection: &str) -> GrpcTestClient {
    GrpcTestClient(proxy.0.clone().with_header("x-client-connection", connection))
}

fn request(attempt: &str, seconds: i64) -> ReceiveMessageRequest {
    let broker = Some(Broker { name: NAMES[0].to_owned(), ..Broker::default() });
    ReceiveMessageRequest {
        group: Some(Resource::named(GROUP)),
        message_queue: Some(MessageQueue {
            topic: Some(Resource::named(PARENT)),
            broker,
            ..MessageQueue::default()
        }),
        batch_size: 32,
        auto_renew: true,
        long_polling_timeout: Some(Duration_::from_ms(seconds * 1_000)),
        attempt_id: Some(attempt.to_owned()),
        ..ReceiveMessageRequest::default()
    }
}

async fn receive(client: &GrpcTestClient, attempt: &str, seconds: i64) -> Vec<Received> {
    client.receive_with(PARENT, None, |receive_request| *receive_request = request(attempt, seconds)).await.1
}

#[tokio::test(start_paused = true)]
async fn what_the_long_poll_of_a_dead_connection_takes_comes_within_a_minute_of_the_break() {
    for kind in KINDS {
        let fixture = Fixture::new(kind, 1).await;
        let _half_open = fixture.start_lost_receive(false, "dead").await;
        sleep_secs(18).await;
        fixture.send(2, "lost").await;
        assert_eq!(bodies(&fixture.receive_within(40, "other").await), ["lost"], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_repeated_attempt_gets_its_lost_response_from_any_broker_name_and_keeps_it() {
    for (kind, (lost_key, next_key)) in KINDS.into_iter().flat_map(|kind| [(kind, (2, 4)), (kind, (4, 2))]) {
        let fixture = Fixture::new(kind, 2).await;
        fixture.send(lost_key, "lost").await;
        fixture.start_lost_receive(true, "first").await.abort();
        fixture.send(next_key, "next").await;
        let (nginx, _open) = fixture.connect(true, false).await;
        let again = receive(&nginx, "first", 2).await;
        assert_eq!((bodies(&again), again[0].attempt), (vec!["lost"], 1), "{kind:?} {lost_key}");
        assert_eq!(bodies(&receive(&nginx, "second", 2).await), ["next"]);
        assert!(fixture.receive_within(58, "third").await.is_empty(), "{kind:?}: both are renewed");
        assert_eq!(fixture.client.ack(PARENT, &again[0]).await, Code::Ok);
    }
}

#[tokio::test(start_paused = true)]
async fn a_repetition_that_waits_gets_what_its_first_copy_takes() {
    for (kind, names) in KINDS.into_iter().flat_map(|kind| [(kind, 1), (kind, 2)]) {
        let fixture = Fixture::new(kind, names).await;
        let _half_open = fixture.start_lost_receive(true, "first").await;
        let send = async {
            sleep_secs(1).await;
            fixture.send(4, "lost").await;
        };
        let (again, ()) = join(receive(&fixture.client, "first", 20), send).await;
        assert_eq!(bodies(&again), ["lost"], "{kind:?} {names}");
    }
}

/// An endpoint probes with a pop of zero messages whether another copy of a receive got any.
#[tokio::test(start_paused = true)]
async fn an_unread_response_returns_its_messages_unless_they_are_those_of_another_copy() {
    for (is_lite, is_probe) in [(false, false), (false, true), (true, false), (true, true)] {
        let world = GrpcWorld::new();
        let (leader, _replicas) = world.start_group(&KEYS).await;
        let follower = followers(leader)[0];
        let connect = |number| {
            crate::support::Client::with_network(world.host(CLIENT), &format!("{}:10911", address(number)))
        };
        let pop = |owner: &str, attempt: &str, count| {
            let (attempt_id, invisible_time) = (Some(attempt.into()), 60_000);
            if is_lite {
                let header = PopLiteMessageRequestHeader {
                    client_id: owner.into(),
                    consumer_group: "L".into(),
                    topic: "P".into(),
                    max_msg_num: count,
                    invisible_time,
                    attempt_id,
                    ..Default::default()
                };
                return RemotingCommand::request_with(RequestCode::PopLiteMessage, &header);
            }
            let header = PopMessageRequestHeader {
                consumer_group: "G".into(),
                topic: "T".into(),
                queue_id: -1,
                max_msg_nums: count,
                invisible_time,
                attempt_id,
                held_by: Some(owner.into()),
                ..Default::default()
            };
            RemotingCommand::request_with(RequestCode::PopMessage, &header)
        };
        let (consumer, disconnecting) = (connect(leader), connect(follower));
        disconnecting.send("T", 0, "held", "").await;
        consumer.register_consumer("c", "G", "T", "*").await;
        lite_groups::create(&consumer, &[]).await;
        for owner in ["c", "other"] {
            lite_groups::subscribe(&consumer, owner, &["h"]).await;
        }
        lite_groups::send(&consumer, &["held"]).await;
        if is_probe {
            assert!(!consumer.call(pop("c", "attempt", 1)).await.body.is_empty());
        }
        world.network.cut_one_way(address(leader), address(follower));
        let unread = pop("c", "attempt", i32::from(!is_probe));
        timeout(Duration::from_millis(20), disconnecting.call(unread)).await.unwrap_err();
        disconnecting.connection().await.reset();
        tokio::time::sleep(Duration::from_millis(20)).await;
        world.network.repair(address(leader), address(follower));
        sleep_secs(1).await;
        let next = consumer.call(pop("other", "next", 1)).await;
        assert_eq!(next.body.is_empty(), is_probe, "lite: {is_lite}, {next:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_copy_takes_nothing_at_any_broker_name() {
    for (kind, is_done) in KINDS.into_iter().flat_map(|kind| [(kind, false), (kind, true)]) {
        let fixture = Fixture::new(kind, 2).await;
        fixture.send(2, "held").await;
        let held = receive(&fixture.client, "first", 2).await.remove(0);
        if is_done {
            assert_eq!(fixture.client.ack(PARENT, &held).await, Code::Ok);
        }
        fixture.send(4, "next").await;
        fixture.start_lost_receive(true, "first").await.abort();
        assert_eq!(bodies(&receive(&fixture.client, "second", 2).await), ["next"], "{kind:?} {is_done}");
        assert!(is_done || fixture.client.ack(PARENT, &held).await == Code::Ok);
    }
}

#[tokio::test(start_paused = true)]
async fn behind_nginx_a_closed_or_replaced_stream_returns_what_a_client_with_new_attempt_ids_has_lost() {
    for (kind, is_closed) in KINDS.into_iter().flat_map(|kind| [(kind, false), (kind, true)]) {
        let fixture = Fixture::new(kind, 1).await;
        let client_type =
            if kind == GroupKind::Lite { ClientType::LitePushConsumer } else { ClientType::PushConsumer };
        let subscription = Subscription { group: Some(Resource::named(GROUP)), ..Subscription::default() };
        let pub_sub = Some(settings::PubSub::Subscription(subscription));
        let settings = Settings { client_type: Some(client_type as i32), pub_sub, ..Settings::default() };
        let first = TelemetryCommand { status: None, command: Some(Command::Settings(settings)) };
        let open = async || {
            let (nginx, relay) = fixture.connect(true, false).await;
            let outgoing = stream::iter([first.clone()]).chain(stream::pending());
            let stream = nginx.0.bidi_streaming::<_, TelemetryCommand>("Telemetry", outgoing).await.unwrap();
            (relay, nginx, stream)
        };
        let old = open().await;
        fixture.send(2, "lost").await;
        fixture.start_lost_receive(true, "first").await.abort();
        let _new = if is_closed {
            old.0.abort();
            None
        } else {
            Some(open().await)
        };
        assert_eq!(bodies(&fixture.receive_within(58, "other").await), ["lost"], "{kind:?} {is_closed}");
    }
}

#[tokio::test(start_paused = true)]
async fn behind_nginx_a_receive_that_its_client_has_replaced_keeps_no_message() {
    for (kind, names) in KINDS.into_iter().flat_map(|kind| [(kind, 1), (kind, 2)]) {
        let fixture = Fixture::new(kind, names).await;
        let _half_open = fixture.start_lost_receive(true, "dead").await;
        let (nginx, _open) = fixture.connect(true, false).await;
        assert!(receive(&nginx, "next", 2).await.is_empty());
        fixture.send(4, "lost").await;
        sleep_secs(3).await;
        assert_eq!(bodies(&fixture.receive_within(50, "other").await), ["lost"], "{kind:?} {names}");
    }
}

#[tokio::test(start_paused = true)]
async fn behind_a_proxy_that_names_connections_a_response_to_an_old_one_hides_nothing() {
    let cases = [false, true].into_iter().flat_map(|is_nginx| KINDS.map(|kind| (kind, is_nginx)));
    for (kind, is_nginx) in sample(2, cases) {
        for is_late in [false, true] {
            let mut fixture = Fixture::new(kind, 1).await;
            let (proxy, _open) = fixture.connect(is_nginx, false).await;
            if is_late {
                assert!(receive(&via(&proxy, "new"), "next", 2).await.is_empty());
            }
            fixture.send(2, "lost").await;
            fixture.client = via(&proxy, "old");
            assert_eq!(bodies(&receive(&fixture.client, "dead", 2).await), ["lost"]);
            // The connection still works in this direction.
            for _ in 0..7 {
                sleep_secs(10).await;
                fixture.heartbeat().await;
            }
            fixture.client = via(&proxy, "new");
            assert_eq!(
                bodies(&fixture.receive_within(55, "other").await),
                ["lost"],
                "{kind:?} {is_nginx} {is_late}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn behind_such_a_proxy_a_message_stays_with_a_consumer_that_keeps_its_connection() {
    for kind in KINDS {
        let mut fixture = Fixture::new(kind, 1).await;
        let (nginx, _open) = fixture.connect(true, false).await;
        fixture.send(2, "held").await;
        fixture.client = via(&nginx, "only");
        let held = receive(&fixture.client, "first", 2).await.remove(0);
        assert!(fixture.receive_within(120, "next").await.is_empty(), "{kind:?}");
        assert_eq!(fixture.client.ack(PARENT, &held).await, Code::Ok);
    }
}

#[tokio::test(start_paused = true)]
async fn behind_such_a_proxy_a_quick_repetition_and_a_client_with_several_connections_keep_their_messages() {
    for case in ["repetition", "several addresses", "Node.js"] {
        let mut fixture = Fixture::new(GroupKind::Unordered, 1).await;
        let (mut nginx, _open) = fixture.connect(true, false).await;
        let mut repeated = request("first", 2);
        fixture.send(2, "held").await;
        match case {
            "repetition" => assert_eq!(bodies(&receive(&via(&nginx, "dead"), "first", 2).await), ["held"]),
            "Node.js" => nginx = GrpcTestClient(nginx.0.with_header("x-mq-language", "HTTP")),
            _ => {
                let endpoints = Endpoints { addresses: vec![Address::default(); 2], ..Endpoints::default() };
                repeated.message_queue.as_mut().unwrap().broker.as_mut().unwrap().endpoints = Some(endpoints);
            }
        }
        let held = via(&nginx, "other").receive_with(PARENT, None, |request| *request = repeated).await.1;
        assert_eq!(bodies(&held), ["held"]);
        fixture.client = via(&nginx, if case == "repetition" { "other" } else { "beats" });
        assert!(fixture.receive_within(70, "next").await.is_empty(), "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_after_a_long_break_does_not_hide_a_lost_response_again() {
    for kind in KINDS {
        let fixture = Fixture::new(kind, 1).await;
        fixture.send(2, "lost").await;
        fixture.start_lost_receive(true, "first").await.abort();
        sleep_secs(70).await;
        assert_eq!(bodies(&fixture.receive_within(10, "other").await), ["lost"], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_on_a_dead_connection_does_not_end_the_lease_of_the_one_that_has_arrived() {
    for kind in KINDS {
        let fixture = Fixture::new(kind, 1).await;
        fixture.send(2, "held").await;
        let held = receive(&fixture.client, "first", 2).await.remove(0);
        let _half_open = fixture.start_lost_receive(false, "first").await;
        assert!(fixture.receive_within(58, "second").await.is_empty(), "{kind:?}");
        assert_eq!(fixture.client.ack(PARENT, &held).await, Code::Ok);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lite_message_that_a_repeated_response_leaves_out_comes_with_the_next_one() {
    let fixture = Fixture::new(GroupKind::Lite, 1).await;
    fixture.send(2, "small").await;
    let mut large = message(PARENT, "large", |system| system.lite_topic = Some("group-2".to_owned()));
    large.body = vec![b'x'; (4 << 20) - 30_000].into();
    fixture.client.send(large).await;
    let (stalled, _half_open) = fixture.connect_with(Some(NO_WINDOW), true).await;
    tokio::spawn(async move {
        stalled
            .0
            .server_streaming::<ReceiveMessageResponse>("ReceiveMessage", &request("first", 20))
            .await
            .is_ok()
    });
    sleep_secs(1).await;
    let again = receive(&fixture.client, "first", 2).await;
    assert_eq!(bodies(&again), ["small"]);
    sleep_secs(3).await;
    assert_eq!(fixture.client.ack(PARENT, &again[0]).await, Code::Ok);
    let large = fixture.receive_within(10, "second").await;
    assert_eq!(large.iter().map(|message| message.attempt).collect::<Vec<_>>(), [1]);
}
