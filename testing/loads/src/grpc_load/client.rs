//! Sets up a gRPC client: its connection, and the telemetry stream with its settings. Servers serve no calls before
//! those.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use anyhow::{Context, ensure};
use grpc::messages::telemetry_command::Command;
use grpc::messages::{
    Address, AddressScheme, ClientType, Duration, Endpoints, FilterExpression, Language, MessageQueue,
    Publishing, QueryAssignmentRequest, QueryAssignmentResponse, Resource, Settings, Status, Subscription,
    SubscriptionEntry, TelemetryCommand, UserAgent, settings,
};

use super::TargetOptions;
use super::connection::{CallResponse, Connection};

/// A connection whose settings the server has received.
pub(super) type Client = Connection<CallTag>;

/// Identifies a call's purpose in its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallTag {
    /// The stream that is open for as long as the client lives.
    Telemetry,
    /// A call of a round, with the round's scheduled time in microseconds since the load started.
    Due(u64),
}

/// Connects a producer of this topic.
pub(super) async fn producer(target: &TargetOptions) -> anyhow::Result<Client> {
    let publishing = Publishing { topics: vec![Resource::named(&target.topic)], ..Publishing::default() };
    connect(target, ClientType::Producer, settings::PubSub::Publishing(publishing)).await
}

/// Connects a consumer of this topic, and returns the queue that it receives from.
pub(super) async fn consumer(
    target: &TargetOptions,
    group: &str,
    kind: ClientType,
) -> anyhow::Result<(Client, MessageQueue)> {
    let (group, topic) = (Some(Resource::named(group)), Some(Resource::named(&target.topic)));
    let subscription = Subscription {
        group: group.clone(),
        subscriptions: vec![SubscriptionEntry { topic: topic.clone(), expression: Some(all_messages()) }],
        long_polling_timeout: Some(Duration::from_ms(30_000)),
        ..Subscription::default()
    };
    let mut client = connect(target, kind, settings::PubSub::Subscription(subscription)).await?;
    let request = QueryAssignmentRequest { topic, group, endpoints: Some(endpoints(target.endpoint)) };
    let response: QueryAssignmentResponse =
        call_and_wait(&mut client, "QueryAssignment", &request).await?.single_message()?;
    ensure!(is_ok(response.status.as_ref()), "no queue: {:?}", response.status);
    let first = response.assignments.into_iter().next().and_then(|assignment| assignment.message_queue);
    Ok((client, first.context("the consumer has no queue")?))
}

/// Makes a call and waits for its response. The client must have no other call in flight.
pub(super) async fn call_and_wait(
    client: &mut Client,
    method: &'static str,
    request: &impl prost::Message,
) -> anyhow::Result<CallResponse<CallTag>> {
    client.call(method, request, CallTag::Due(0));
    loop {
        let response = client.wait_for_response().await?;
        if response.tag != CallTag::Telemetry {
            return Ok(response);
        }
    }
}

async fn connect(
    target: &TargetOptions,
    kind: ClientType,
    pub_sub: settings::PubSub,
) -> anyhow::Result<Client> {
    static CLIENTS: AtomicU32 = AtomicU32::new(0);
    let id = format!("mqload@{}@{}", std::process::id(), CLIENTS.fetch_add(1, Relaxed));
    let mut client = Client::open(target, &id).await?;
    let settings = Settings {
        client_type: Some(kind as i32),
        access_point: Some(endpoints(target.endpoint)),
        request_timeout: Some(Duration::from_ms(3_000)),
        pub_sub: Some(pub_sub),
        user_agent: Some(UserAgent {
            language: Language::Rust as i32,
            version: "5.0.0".to_owned(),
            ..UserAgent::default()
        }),
        ..Settings::default()
    };
    let first = TelemetryCommand { status: None, command: Some(Command::Settings(settings)) };
    client.open_stream("Telemetry", &first, CallTag::Telemetry);
    client.wait_for_response().await?.single_message::<TelemetryCommand>()?;
    Ok(client)
}

pub(super) fn all_messages() -> FilterExpression {
    FilterExpression { r#type: 1, expression: "*".to_owned() }
}

pub(super) fn is_ok(status: Option<&Status>) -> bool {
    status.is_some_and(Status::is_ok)
}

fn endpoints(endpoint: SocketAddr) -> Endpoints {
    let scheme = if endpoint.is_ipv4() { AddressScheme::Ipv4 } else { AddressScheme::Ipv6 };
    let address = Address { host: endpoint.ip().to_string(), port: i32::from(endpoint.port()) };
    Endpoints { scheme: scheme as i32, addresses: vec![address] }
}
