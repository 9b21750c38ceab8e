//! The telemetry stream: settings, and the broker's commands to clients.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use grpc::ResponseStream;
use grpc::messages::telemetry_command::Command;
use grpc::messages::*;
use protocol::body::{Body, ConsumerConnection, ConsumerRunningInfo};
use protocol::header::{GetConsumerConnectionListRequestHeader, GetConsumerRunningInfoRequestHeader};
use protocol::{RemotingCommand, RequestCode};

use super::sending::{end_request, send_half};
use super::support::{GROUP, GrpcTestClient, GrpcWorld, bodies, code, followers};
use crate::support::stop;

/// Opens a telemetry stream, sends these settings, and keeps the stream open.
pub async fn open_telemetry(
    client: &GrpcTestClient,
    settings: settings::PubSub,
) -> ResponseStream<TelemetryCommand> {
    let settings = Settings { pub_sub: Some(settings), ..Settings::default() };
    let first = TelemetryCommand { status: None, command: Some(Command::Settings(settings)) };
    let outgoing: BoxStream<'static, TelemetryCommand> =
        stream::iter([first]).chain(stream::pending()).boxed();
    client.0.bidi_streaming("Telemetry", outgoing).await.unwrap()
}

pub async fn next_command(stream: &mut ResponseStream<TelemetryCommand>) -> Command {
    let next = tokio::time::timeout(Duration::from_secs(300), stream.next()).await;
    next.expect("a command in time").unwrap().expect("an open stream").command.unwrap()
}

async fn next_check(stream: &mut ResponseStream<TelemetryCommand>) -> RecoverOrphanedTransactionCommand {
    loop {
        match next_command(stream).await {
            Command::RecoverOrphanedTransactionCommand(check) => return check,
            Command::Settings(_) => {}
            other => panic!("{other:?}"),
        }
    }
}

/// The Node.js client ignores settings until it has the routes of all its topics, and then waits for settings without a
/// timeout.
#[tokio::test(start_paused = true)]
async fn a_client_for_nodejs_gets_its_settings_repeatedly_for_half_a_minute() {
    let world = GrpcWorld::new();
    let _broker = world.start(1, &[]).await;
    let settings = Settings {
        pub_sub: Some(settings::PubSub::Publishing(Publishing::default())),
        user_agent: Some(UserAgent { language: Language::NodeJs as i32, ..UserAgent::default() }),
        ..Settings::default()
    };
    let first = TelemetryCommand { status: None, command: Some(Command::Settings(settings)) };
    let client = world.client(1, "me").await;
    let mut stream =
        client.0.bidi_streaming("Telemetry", stream::iter([first]).chain(stream::pending())).await.unwrap();
    let completed = next_command(&mut stream).await;
    let started = tokio::time::Instant::now();
    for seconds in [1, 3, 7, 15, 31] {
        assert_eq!(next_command(&mut stream).await, completed);
        assert_eq!(started.elapsed().as_secs(), seconds);
    }
    assert!(tokio::time::timeout(Duration::from_secs(100), stream.next()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn settings_come_twice_and_the_tools_know_the_consumer() {
    let world = GrpcWorld::new();
    let broker = world.start(1, &[]).await;
    world.create_topic(1, "T", "NORMAL", 1).await;
    let client = world.client(1, "me").await;
    let subscription = Subscription {
        group: Some(Resource::named(GROUP)),
        subscriptions: vec![SubscriptionEntry {
            topic: Some(Resource::named("T")),
            expression: Some(FilterExpression { r#type: 1, expression: "a || b".to_owned() }),
        }],
        ..Subscription::default()
    };
    let mut stream = open_telemetry(&client, settings::PubSub::Subscription(subscription)).await;
    let first = next_command(&mut stream).await;
    let started = tokio::time::Instant::now();
    assert_eq!(next_command(&mut stream).await, first);
    assert_eq!(started.elapsed().as_secs(), 1);
    let Command::Settings(settings) = first else { panic!("settings come first") };
    assert!(settings.backoff_policy.unwrap().strategy.is_some());
    let header = GetConsumerConnectionListRequestHeader { consumer_group: GROUP.into() };
    let command = RemotingCommand::request_with(RequestCode::GetConsumerConnectionList, &header);
    let shown = ConsumerConnection::decode(&world.call_remoting(1, command).await.unwrap().body).unwrap();
    assert_eq!(shown.connection_set[0].client_id, "me");
    assert_eq!(shown.subscription_table["T"].sub_string, "a || b");
    let header = GetConsumerRunningInfoRequestHeader {
        consumer_group: GROUP.into(),
        client_id: "me".into(),
        jstack_enable: false,
    };
    let command = RemotingCommand::request_with(RequestCode::GetConsumerRunningInfo, &header);
    let info = ConsumerRunningInfo::decode(&world.call_remoting(1, command).await.unwrap().body).unwrap();
    assert_eq!(
        (info.subscription_set.len(), info.properties["PROP_CONSUME_TYPE"].as_str()),
        (1, "CONSUME_PASSIVELY")
    );
    let nothing = TelemetryCommand { status: None, command: Some(Command::Settings(Settings::default())) };
    let mut refused =
        client.0.bidi_streaming::<_, TelemetryCommand>("Telemetry", stream::iter([nothing])).await.unwrap();
    assert!(refused.next().await.is_err());
    stop(broker).await;
}

/// The Go, C# and C++ clients do not mark their replies to a transaction check as such.
#[tokio::test(start_paused = true)]
async fn a_slow_sender_at_a_follower_gets_the_check_and_commits_after_its_checker_has_rolled_back() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&[]).await;
    world.create_topic(leader, "Deals", "TRANSACTION", 1).await;
    let publishing = || settings::PubSub::Publishing(Publishing::default());
    let sender =
        GrpcTestClient(world.client(followers(leader)[0], "shop").await.0.with_header("x-mq-language", "GO"));
    let other = world.client(leader, "billing").await;
    let (mut stream, _other_stream) =
        (open_telemetry(&sender, publishing()).await, open_telemetry(&other, publishing()).await);
    let outcome = async |client: &GrpcTestClient, request| {
        code(&client.call::<EndTransactionResponse>("EndTransaction", &request).await.status)
    };
    assert_eq!(
        outcome(&other, end_request(&send_half(&other, "other").await, TransactionResolution::Rollback))
            .await,
        Code::Ok
    );
    let slow = send_half(&sender, "slow").await;
    let check_transaction_id = next_check(&mut stream).await.transaction_id;
    for (resolution, expected) in [
        (TransactionResolution::Rollback, Code::Ok),
        (TransactionResolution::Commit, Code::InvalidTransactionId),
    ] {
        let response = EndTransactionRequest {
            transaction_id: check_transaction_id.clone(),
            ..end_request(&slow, resolution)
        };
        assert_eq!(outcome(&sender, response).await, expected);
    }
    assert_eq!(outcome(&sender, end_request(&slow, TransactionResolution::Commit)).await, Code::Ok);
    let received = other.receive("Deals", 30_000).await;
    assert_eq!(bodies(&received), ["slow"]);
    let kind = received[0].message.system_properties.as_ref().unwrap().message_type;
    assert_eq!(kind, grpc::messages::MessageType::Transaction as i32);
}
