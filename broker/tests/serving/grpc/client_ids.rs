//! A client is identified by its client id: its calls and its telemetry stream may each use a different replica and
//! connection.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use grpc::ResponseStream;
use grpc::messages::telemetry_command::Command;
use grpc::messages::*;
use protocol::body::{Body, ConsumerConnection, ConsumerRunningInfo, ProducerConnection};
use protocol::header::{
    GetConsumerConnectionListRequestHeader, GetConsumerRunningInfoRequestHeader,
    GetProducerConnectionListRequestHeader,
};
use protocol::{RemotingCommand, RequestCode, topic};

use super::cluster::{PROXY, start_cluster, start_proxy};
use super::sending::{end_request, send_half};
use super::support::{GROUP, GrpcWorld, code, followers, message, sleep_secs};
use super::telemetry::{next_command, open_telemetry};
use crate::test_cluster::SLOW_HEARTBEATS;

const FAST_CHECKS: [(&str, &str); 3] =
    [("transactionTimeOut", "1000"), ("transactionCheckInterval", "2000"), ("transactionCheckMax", "3")];

async fn producer_stream(world: &GrpcWorld, replica: u8) -> ResponseStream<TelemetryCommand> {
    open_telemetry(&world.client(replica, "p").await, settings::PubSub::Publishing(Publishing::default()))
        .await
}

/// The transaction id of the next transaction check, which must arrive within 10 s.
async fn next_check(stream: &mut ResponseStream<TelemetryCommand>) -> String {
    let check = async {
        loop {
            if let Command::RecoverOrphanedTransactionCommand(check) = next_command(stream).await {
                return check.transaction_id;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(10), check).await.expect("a check in time")
}

async fn consumers(world: &GrpcWorld, replica: u8) -> ConsumerConnection {
    let header = GetConsumerConnectionListRequestHeader { consumer_group: GROUP.into() };
    let request = RemotingCommand::request_with(RequestCode::GetConsumerConnectionList, &header);
    ConsumerConnection::decode(&world.call_remoting(replica, request).await.unwrap().body).unwrap_or_default()
}

#[tokio::test(start_paused = true)]
async fn checks_find_a_stream_at_another_replica_for_as_long_as_heartbeats_arrive_anywhere() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&[FAST_CHECKS, SLOW_HEARTBEATS].concat()).await;
    world.create_topic(leader, "Deals", "TRANSACTION", 1).await;
    let [streaming, sending] = followers(leader);
    let mut stream = producer_stream(&world, streaming).await;
    for body in ["early", "late"] {
        let open = send_half(&world.client(sending, "p").await, body).await;
        assert_eq!(next_check(&mut stream).await, open.transaction_id);
        let commit = end_request(&open, TransactionResolution::Commit);
        let ended: EndTransactionResponse =
            world.client(leader, "p").await.call("EndTransaction", &commit).await;
        assert_eq!(code(&ended.status), Code::Ok);
        // Longer than `channelExpiredTimeout`.
        for replica in [leader, sending].repeat(8) {
            assert_eq!(world.client(replica, "p").await.heartbeat(ClientType::Producer).await, Code::Ok);
            sleep_secs(10).await;
        }
        let header = GetProducerConnectionListRequestHeader { producer_group: "Deals".into() };
        let request = RemotingCommand::request_with(RequestCode::GetProducerConnectionList, &header);
        let listed =
            ProducerConnection::decode(&world.call_remoting(leader, request).await.unwrap().body).unwrap();
        assert_eq!(listed.connection_set.iter().map(|item| &item.client_id).collect::<Vec<_>>(), ["p"]);
    }
}

#[tokio::test(start_paused = true)]
async fn checks_return_to_an_older_stream_when_the_leader_misses_the_end_of_a_newer_one() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&FAST_CHECKS).await;
    world.create_topic(leader, "Deals", "TRANSACTION", 1).await;
    let [first, second] = followers(leader);
    let mut older = producer_stream(&world, first).await;
    sleep_secs(1).await;
    let publishing = settings::PubSub::Publishing(Publishing::default());
    let _other_stream = open_telemetry(&world.client(second, "other").await, publishing.clone()).await;
    let settings = Settings { pub_sub: Some(publishing), ..Settings::default() };
    let command = TelemetryCommand { status: None, command: Some(Command::Settings(settings)) };
    let for_two_seconds = stream::iter([command]).chain(stream::pending()).take_until(sleep_secs(2)).boxed();
    let _newer: ResponseStream<TelemetryCommand> =
        world.client(second, "p").await.0.bidi_streaming("Telemetry", for_two_seconds).await.unwrap();
    sleep_secs(1).await;
    let hosts = [second, leader].map(|number| format!("10.0.0.{number}").parse().unwrap());
    world.network.refuse(hosts[0], hosts[1]);
    sleep_secs(5).await;
    world.network.repair(hosts[0], hosts[1]);
    sleep_secs(110).await;
    let open = send_half(&world.client(first, "p").await, "open").await;
    assert_eq!(next_check(&mut older).await, open.transaction_id);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_checks_with_a_producer_that_sent_only_through_the_dead_one() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&[("transactionTimeOut", "8000")]).await;
    world.create_topic(leader, "Deals", "TRANSACTION", 1).await;
    let mut stream = producer_stream(&world, followers(leader)[0]).await;
    let open = send_half(&world.client(leader, "p").await, "open").await;
    sleep_secs(3).await;
    world.kill(leader);
    world.leader(&followers(leader)).await;
    assert_eq!(next_check(&mut stream).await, open.transaction_id);
}

/// The Python client reopens a broken stream without settings, and sends them five minutes later.
#[tokio::test(start_paused = true)]
async fn checks_find_a_stream_that_has_sent_no_settings() {
    let world = GrpcWorld::new();
    let _broker = world.start(1, &FAST_CHECKS).await;
    world.create_topic(1, "Deals", "TRANSACTION", 1).await;
    let client = world.client(1, "p").await;
    let open = send_half(&client, "open").await;
    sleep_secs(30).await;
    let mut without_settings =
        client.0.bidi_streaming("Telemetry", stream::pending::<TelemetryCommand>()).await.unwrap();
    assert_eq!(next_check(&mut without_settings).await, open.transaction_id);
}

/// Most clients send nothing if their checker does not know the outcome.
#[tokio::test(start_paused = true)]
async fn a_checker_that_never_responds_gets_all_checks_of_a_round_within_seconds() {
    let world = GrpcWorld::new();
    let _broker = world.start(1, &[]).await;
    world.create_topic(1, "Deals", "TRANSACTION", 1).await;
    let mut stream = producer_stream(&world, 1).await;
    let client = world.client(1, "p").await;
    let mut open = BTreeSet::new();
    for number in 0..600 {
        open.insert(send_half(&client, &number.to_string()).await.transaction_id);
    }
    while !open.is_empty() {
        assert!(open.remove(&next_check(&mut stream).await));
    }
}

#[tokio::test(start_paused = true)]
async fn only_checks_that_reach_a_producer_count() {
    let world = GrpcWorld::new();
    let broker = world.start(1, &FAST_CHECKS).await;
    world.create_topic(1, "Deals", "TRANSACTION", 1).await;
    let client = world.client(1, "p").await;
    let open = send_half(&client, "open").await;
    // Five minutes without a telemetry stream, the last three without heartbeats.
    for _ in 0..12 {
        assert_eq!(client.heartbeat(ClientType::Producer).await, Code::Ok);
        sleep_secs(10).await;
    }
    sleep_secs(180).await;
    let dead_lettered = || broker.parts().store.max_offset(topic::TRANSACTION_CHECK_MAX_TIME, 0);
    assert_eq!(dead_lettered(), 0);
    let mut stream = producer_stream(&world, 1).await;
    for _ in 0..3 {
        assert_eq!(next_check(&mut stream).await, open.transaction_id);
    }
    sleep_secs(10).await;
    assert_eq!(dead_lettered(), 1);
}

#[tokio::test(start_paused = true)]
async fn tools_know_a_consumer_that_uses_only_followers_until_its_stream_ends() {
    let world = GrpcWorld::new();
    let (leader, replicas) = world.start_group(&[]).await;
    world.create_topic(leader, "T", "NORMAL", 1).await;
    let [streaming, heartbeating] = followers(leader);
    let entry = SubscriptionEntry {
        topic: Some(Resource::named("T")),
        expression: Some(FilterExpression { r#type: 1, expression: "a".to_owned() }),
    };
    let subscription = Subscription {
        group: Some(Resource::named(GROUP)),
        subscriptions: vec![entry],
        ..Subscription::default()
    };
    let settings =
        Settings { pub_sub: Some(settings::PubSub::Subscription(subscription)), ..Settings::default() };
    let first = TelemetryCommand { status: None, command: Some(Command::Settings(settings)) };
    let outgoing = stream::iter([first]).chain(stream::pending()).take_until(sleep_secs(10));
    let _stream: ResponseStream<TelemetryCommand> =
        world.client(streaming, "c").await.0.bidi_streaming("Telemetry", outgoing).await.unwrap();
    sleep_secs(3).await;
    assert_eq!(world.client(heartbeating, "c").await.heartbeat(ClientType::PushConsumer).await, Code::Ok);
    // Tools find the brokers of a group by this topic.
    assert!(
        replicas[usize::from(leader) - 1].parts().metadata.topics.get(&topic::retry_topic(GROUP)).is_some()
    );
    let listed = consumers(&world, leader).await;
    assert_eq!((listed.connection_set.len(), listed.subscription_table["T"].sub_string.as_str()), (1, "a"));
    let header = GetConsumerRunningInfoRequestHeader {
        consumer_group: GROUP.into(),
        client_id: "c".into(),
        jstack_enable: false,
    };
    let request = RemotingCommand::request_with(RequestCode::GetConsumerRunningInfo, &header);
    let info =
        ConsumerRunningInfo::decode(&world.call_remoting(leader, request).await.unwrap().body).unwrap();
    assert_eq!(info.subscription_set[0].sub_string, "a");
    sleep_secs(10).await;
    assert_eq!(consumers(&world, leader).await.connection_set.len(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_stream_at_the_proxy_gets_the_checks_of_every_broker_name() {
    let world = GrpcWorld::new();
    let _cluster = start_cluster(&world, 3, "Deals", "TRANSACTION").await;
    let _proxy = start_proxy(&world, &[]);
    let mut stream = producer_stream(&world, PROXY).await;
    let mut open = BTreeSet::new();
    for number in 0..6 {
        open.insert(send_half(&world.client(1, "p").await, &number.to_string()).await.transaction_id);
    }
    for _ in 0..6 {
        assert!(open.remove(&next_check(&mut stream).await));
    }
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_at_any_endpoint_counts_at_every_broker_name() {
    let world = GrpcWorld::new();
    let _cluster = start_cluster(&world, 3, "T", "NORMAL").await;
    let _proxy = start_proxy(&world, &[]);
    let contender = world.client(PROXY, "rival").await;
    for number in 0..6 {
        contender.send(message("T", &number.to_string(), |_| {})).await;
    }
    let mut held = 0;
    while held < 6 {
        held += world.client(PROXY, "c").await.receive_with("T", None, |_| {}).await.1.len();
    }
    for endpoint in [1, PROXY, 3].repeat(5) {
        assert_eq!(world.client(endpoint, "c").await.heartbeat(ClientType::PushConsumer).await, Code::Ok);
        assert_eq!(contender.receive("T", 600_000).await.len(), 0);
        sleep_secs(5).await;
    }
    for broker in 1..=3 {
        assert_eq!(consumers(&world, broker).await.connection_set.len(), 1);
    }
    sleep_secs(41).await;
    for _ in 0..3 {
        held -= contender.receive("T", 600_000).await.len();
    }
    assert_eq!(held, 0);
}
