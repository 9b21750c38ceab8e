//! Tracks this endpoint's open telemetry streams. It *announces* (reports) them to every broker name's leader, and long-polls
//! each leader for commands to their clients (`clients/relay.rs`).
//!
//! Invariant: a new leader learns of all streams within seconds, whichever endpoints the clients' other calls reach.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Once, Weak};
use std::time::Duration;

use bytes::BytesMut;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, stream};
use grpc::messages::{Code, Status, TelemetryCommand};
use parking_lot::Mutex;
use protocol::body::{Body, HeartbeatData};
use protocol::{RemotingCommand, RequestCode, frame};
use runtime::{Runtime, inherit_simulated_process};
use tokio::sync::Notify;

use super::client::GrpcClient;
use super::client_commands::failure_response;
use super::command_queue::CommandQueue;
use super::endpoint_state::EndpointState;
use super::leases::revoke_latest_leases;
use super::lite_subscription::should_forward_eviction;
use crate::clients::relay;
use crate::clients::relay::{ClientEvent, StreamLocation};
use crate::request::{ClientChannel, success};

/// How often the endpoint looks for new broker names, and how long it pauses after a fetch has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a leader requests an announcement. The leader repeats that request until the first one arrives.
const ANNOUNCE_BACKOFF: Duration = Duration::from_millis(500);
/// How often streams are re-announced, in case an announcement was lost.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(30);
const IN_FLIGHT_MAX: usize = 64;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A user, a client id, and a stream number. A client's newest stream sorts last.
type StreamKey = (Box<str>, Arc<str>, u64);
/// A stream's client, its location, and the queue of its commands.
type StreamEntry = (Arc<GrpcClient>, StreamLocation, Weak<CommandQueue>);

#[derive(Debug)]
pub(super) struct TelemetryStreams {
    /// This endpoint's id.
    endpoint: u128,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    streams: BTreeMap<StreamKey, StreamEntry>,
    last_number: u64,
}

/// A stream's entry. Dropping it reports that the stream has ended.
pub(super) struct StreamRegistration {
    streams: Arc<TelemetryStreams>,
    client: Arc<GrpcClient>,
    key: StreamKey,
    location: StreamLocation,
}

impl StreamRegistration {
    /// Reports the stream, and what is known of its client, to all leaders, without waiting.
    pub(super) fn announce(&self) {
        let (client, stream) = (Arc::clone(&self.client), Some(self.location));
        tokio::spawn(inherit_simulated_process(async move {
            let (client, revoked) = (&client, &Once::new());
            let report = |broker: Arc<str>| async move {
                if client.report_to(&broker, ClientEvent::Called, stream).await? {
                    revoked.call_once(|| revoke_latest_leases(client));
                }
                Ok(())
            };
            client.broadcast(report).await
        }));
    }
}

impl Drop for StreamRegistration {
    fn drop(&mut self) {
        self.streams.inner.lock().streams.remove(&self.key);
        self.client.spawn_report(ClientEvent::StreamClosed, self.location);
        revoke_latest_leases(&self.client);
    }
}

impl TelemetryStreams {
    pub(super) fn new(runtime: &Runtime) -> Self {
        let endpoint = u128::from(runtime.random()) << u64::BITS | u128::from(runtime.random());
        Self { endpoint, inner: Mutex::default() }
    }

    pub(super) fn open(
        self: &Arc<Self>,
        client: &Arc<GrpcClient>,
        commands: &Arc<CommandQueue>,
    ) -> StreamRegistration {
        let location =
            StreamLocation { opened_ms: client.shared.parts.runtime.unix_ms(), endpoint: self.endpoint };
        let mut inner = self.inner.lock();
        inner.last_number += 1;
        let key = (client.user().into(), Arc::clone(&client.id), inner.last_number);
        inner.streams.insert(key.clone(), (Arc::clone(client), location, Arc::downgrade(commands)));
        StreamRegistration { streams: Arc::clone(self), client: Arc::clone(client), key, location }
    }

    fn any_client(&self) -> Option<Arc<GrpcClient>> {
        self.inner.lock().streams.values().next().map(|(client, ..)| Arc::clone(client))
    }

    /// The client that a command is for. Matches only the stream that the leader accepted: another may claim the same
    /// user and id with a signature that this leader rejects.
    fn target_client(&self, command: &RemotingCommand) -> Option<Arc<GrpcClient>> {
        let user = command.ext_fields.get(relay::USER).unwrap_or_default();
        let id = command.ext_fields.get(relay::CLIENT)?;
        let opened_ms: i64 = command.ext_fields.get(relay::STREAM_OPENED)?.parse().ok()?;
        let key = |number| -> StreamKey { (user.into(), id.into(), number) };
        self.inner
            .lock()
            .streams
            .range(key(0)..=key(u64::MAX))
            .rfind(|(_, (_, location, _))| location.opened_ms == opened_ms)
            .map(|(_, (client, ..))| Arc::clone(client))
    }

    /// Serves the streams of an endpoint at all broker names. Never returns.
    pub(super) async fn serve_at_all_broker_names(self: Arc<Self>, shared: Arc<EndpointState>) {
        let (mut served, mut names) = (FuturesUnordered::new(), BTreeSet::<Arc<str>>::new());
        loop {
            tokio::select! {
                biased;
                Some(name) = served.next() => {
                    names.remove::<Arc<str>>(&name);
                }
                () = tokio::time::sleep(RETRY_INTERVAL) => {}
            }
            if self.any_client().is_none() {
                continue;
            }
            for broker in shared.cluster.reachable_brokers().await {
                if names.insert(Arc::clone(broker.name())) {
                    served.push(self.serve(Arc::clone(broker.name())));
                }
            }
        }
    }

    /// Serves one broker name for as long as there are streams, and returns that name.
    async fn serve(&self, broker: Arc<str>) -> Arc<str> {
        let announce_requested = Notify::new();
        tokio::select! {
            biased;
            () = self.fetch_commands(&broker, &announce_requested) => {}
            () = self.announce(&broker, &announce_requested) => {}
        }
        broker
    }

    async fn announce(&self, broker: &str, announce_requested: &Notify) {
        loop {
            let _ = tokio::time::timeout(ANNOUNCE_INTERVAL, announce_requested.notified()).await;
            let streams: Vec<_> = self.inner.lock().streams.values().cloned().collect();
            let announce = |(client, location, commands): StreamEntry| async move {
                // Other failures need no handling: the next round announces the stream again.
                let reported = client.report_to(broker, ClientEvent::StreamOpen, Some(location)).await;
                if reported.is_err_and(is_unauthorized) {
                    end_if_signature_is_rejected(&client, &commands).await;
                }
            };
            stream::iter(streams).for_each_concurrent(IN_FLIGHT_MAX, announce).await;
        }
    }

    async fn fetch_commands(&self, broker: &Arc<str>, announce_requested: &Notify) {
        // The request needs no permission, so it can be sent with any client's credentials.
        while let Some(carrier) = self.any_client() {
            match carrier.call_checked(broker, self.relay_request()).await {
                Ok(response) if response.ext_fields.contains(relay::ANNOUNCE) => {
                    announce_requested.notify_one();
                    tokio::time::sleep(ANNOUNCE_BACKOFF).await;
                }
                Ok(response) => {
                    let mut frames = BytesMut::from(&response.body[..]);
                    while let Ok(Some(command)) = frame::decode(&mut frames) {
                        self.forward_command(&carrier, broker, command);
                    }
                }
                Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Passes a leader's command on to its client, and the response back.
    fn forward_command(&self, carrier: &Arc<GrpcClient>, broker: &Arc<str>, command: RemotingCommand) {
        let (carrier, from, broker) = (Arc::clone(carrier), Arc::clone(broker), Arc::clone(broker));
        let (request, opaque) = (self.relay_request(), command.opaque);
        let respond = move |response: RemotingCommand| {
            let mut frames = BytesMut::new();
            frame::encode(&RemotingCommand { opaque, ..response }, &mut frames);
            carrier.spawn_call(&broker, request.with_body(frames.freeze()));
        };
        let Some(client) = self.target_client(&command) else {
            return respond(failure_response("the client has no telemetry stream"));
        };
        match command.request_code() {
            Some(RequestCode::RelayHeartbeat) => {
                let producers = HeartbeatData::decode(&command.body).unwrap_or_default().producer_data_set;
                producers.iter().for_each(|producer| _ = client.add_topic(&producer.group_name));
                respond(success());
            }
            Some(RequestCode::CheckTransactionState) => {
                respond(push_response(client.commands.check_transaction(&command, client.language)))
            }
            Some(RequestCode::NotifyUnsubscribeLite) => {
                tokio::spawn(inherit_simulated_process(async move {
                    let is_ignored = !should_forward_eviction(&client, &from, &command).await;
                    respond(push_response(is_ignored || client.commands.unsubscribe_lite(&command)));
                }));
            }
            _ => {
                let done = move |response: Result<_, remoting::RemotingError>| {
                    respond(response.unwrap_or_else(|error| failure_response(&error.to_string())));
                };
                ClientChannel::call(&*client.state, command, RESPONSE_TIMEOUT, Box::new(done));
            }
        }
    }

    fn relay_request(&self) -> RemotingCommand {
        RemotingCommand::request(RequestCode::RelayCommands)
            .with_ext(relay::ENDPOINT, &self.endpoint.to_string())
    }
}

/// The response to a one-way command.
fn push_response(is_sent: bool) -> RemotingCommand {
    if is_sent { success() } else { failure_response("the client does not read its telemetry stream") }
}

fn is_unauthorized(status: Status) -> bool {
    status.code == Code::Unauthorized as i32
}

/// Ends a stream whose signature no broker accepts, as after a password change, because no leader could learn of it.
/// The client reopens it with its current credentials.
async fn end_if_signature_is_rejected(client: &GrpcClient, commands: &Weak<CommandQueue>) {
    let Some(authenticator) = &client.shared.authenticator else { return };
    if client.credentials.access_key.is_empty() {
        return;
    }
    let result = authenticator.authenticate(&client.credentials, client.addrs.peer).await;
    if result.is_err_and(is_unauthorized)
        && let Some(commands) = commands.upgrade()
    {
        // A command without content ends the stream.
        commands.push(TelemetryCommand { status: None, command: None });
    }
}
