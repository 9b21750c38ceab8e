//! The clients that *endpoints* (the gRPC servers of brokers and proxies) report to this leader.
//!
//! Invariant: a relayed client is identified by user and client id, whichever endpoints and connections it uses. It
//! stays registered from its first call until it terminates, its telemetry stream ends, or it is idle for
//! `channelExpiredTimeout` (docs/design/consumers.md#leases-of-grpc-push-consumers).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use protocol::body::{Body, HeartbeatData, ProducerData, SubscriptionData};
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use remoting::{RemotingError, next_connection_id};
use runtime::Runtime;

use super::mailboxes::{Mailboxes, fail};
use super::manager::{Clients, HeartbeatSender};
use super::namespaces::namespace_of;
use super::relay::{self, ClientEvent, ClientReport, ReceivedFilter, StreamLocation};
use crate::error::BrokerError;
use crate::request::{ClientChannel, OnResponse, Request};

const CLIENTS_MAX: usize = 500_000;
/// The most topics for which one producer gets transaction checks.
const TOPICS_MAX: usize = 1_000;
/// How long a client and its topics outlive its last report: Go and Python reopen a telemetry stream only after five minutes.
const CLIENT_TTL: Duration = Duration::from_secs(600);
/// Endpoints report their streams every 30 s. A stream that is not reported for this long may be replaced by an older one,
/// because the report of its end may have been lost.
const STREAM_TTL: Duration = Duration::from_secs(70);
/// How long an endpoint may take to confirm a request that needs no response from the client.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

/// A user and a client id.
type ClientKey = (Arc<str>, Arc<str>);

#[derive(Debug)]
pub(crate) struct RelayedClients {
    by_key: Mutex<BTreeMap<ClientKey, Arc<RelayedClient>>>,
    pub(super) mailboxes: Arc<Mailboxes>,
    clients: Arc<Clients>,
    runtime: Runtime,
}

/// One client, and the channel to it.
#[derive(Debug)]
struct RelayedClient {
    key: ClientKey,
    /// A synthetic connection id for the registry.
    connection_id: u64,
    mailboxes: Arc<Mailboxes>,
    state: Mutex<RelayedClientState>,
}

#[derive(Debug)]
struct RelayedClientState {
    /// The address of its last call.
    peer: SocketAddr,
    /// The client's newest telemetry stream.
    stream: Option<StreamLocation>,
    stream_reported_at: Instant,
    /// The topics that it produces, from the reports of all endpoints.
    topics: BTreeSet<String>,
    reported_at: Instant,
    is_offline: bool,
}

impl RelayedClients {
    pub(crate) fn new(clients: Arc<Clients>, runtime: Runtime) -> Self {
        Self {
            by_key: Mutex::default(),
            mailboxes: Arc::new(Mailboxes::new(runtime.clone())),
            clients,
            runtime,
        }
    }

    /// Applies an endpoint's report. Returns whether the reported telemetry stream replaces an open one.
    pub(super) fn report(&self, request: &Request, report: ClientReport) -> Result<bool, BrokerError> {
        let key: ClientKey = (request.user().into(), report.data.client_id.as_str().into());
        match report.event {
            ClientEvent::Called | ClientEvent::StreamOpen => return self.register(key, request, report),
            ClientEvent::StreamClosed => {
                let client = self.by_key.lock().get(&key).cloned();
                let had_stream = |client: &Arc<RelayedClient>| {
                    client.state.lock().stream.take_if(|stream| Some(*stream) == report.stream).is_some()
                };
                client.into_iter().filter(had_stream).for_each(|client| self.unregister(&client));
            }
            ClientEvent::Terminated => {
                let client = self.by_key.lock().remove(&key);
                client.into_iter().for_each(|client| self.unregister(&client));
                for consumer in &report.data.consumer_data_set {
                    self.clients.remove_client_filters(&consumer.group_name, &key.1);
                }
            }
        }
        Ok(false)
    }

    fn register(&self, key: ClientKey, request: &Request, report: ClientReport) -> Result<bool, BrokerError> {
        let ClientReport { event, stream, mut data, received } = report;
        // The filters of a refused consumer must not reach the group.
        for consumer in &data.consumer_data_set {
            self.clients.check_namespace(&consumer.group_name, &request.command)?;
        }
        if event == ClientEvent::Called {
            self.record_received_filters(&data, received);
        }
        if let Some(stream) = stream {
            self.mailboxes.open(stream.endpoint)?;
        }
        let (client, is_new) = self.find_or_add(key, request.caller.address())?;
        let mut state = client.state.lock();
        let (had_topics, had_stream) = (state.topics.len(), state.stream);
        let free = TOPICS_MAX - had_topics;
        // A gRPC producer has no group, and registers under the names of its topics.
        let topics = data.producer_data_set.drain(..).map(|producer| producer.group_name);
        let new_topics: Vec<String> =
            topics.filter(|topic| !state.topics.contains(topic)).take(free).collect();
        state.topics.extend(new_topics);
        let has_new_topics = state.topics.len() > had_topics;
        state.reported_at = self.runtime.now();
        let is_announced = state.reported_at < state.stream_reported_at + STREAM_TTL;
        let known = had_stream.filter(|known| self.mailboxes.is_open(known.endpoint));
        state.stream = known.filter(|_| is_announced || stream.is_none()).max(stream);
        let has_reconnected = known.is_some() && stream > known;
        if state.stream == stream {
            state.stream_reported_at = state.reported_at;
        }
        let is_alive = event == ClientEvent::Called || is_new || has_new_topics;
        if is_alive {
            (state.peer, state.is_offline) = (request.caller.address(), false);
        }
        data.producer_data_set =
            state.topics.iter().map(|topic| ProducerData { group_name: topic.clone() }).collect();
        let shares_topics = !state.topics.is_empty() && (has_new_topics || state.stream != had_stream);
        drop(state);
        if shares_topics {
            // The stream's endpoint announces these topics to the next leader, even if the producer never sent through
            // it.
            let topics = HeartbeatData {
                producer_data_set: data.producer_data_set.clone(),
                ..HeartbeatData::default()
            };
            let command = RemotingCommand::request(RequestCode::RelayHeartbeat).with_body(topics.encode());
            client.send_oneway_with_callback(command, Box::new(|| ()));
        }
        let known =
            data.consumer_data_set.iter().filter(|consumer| !consumer.subscription_data_set.is_empty());
        let own_subscriptions: Vec<_> = known
            .map(|consumer| (consumer.group_name.clone(), consumer.subscription_data_set.clone()))
            .collect();
        data.consumer_data_set
            .iter_mut()
            .for_each(|consumer| self.clients.merge_relayed_subscriptions(consumer));
        let connection_id = client.connection_id;
        if is_alive {
            let (language, version) = (request.command.language, request.command.version);
            let user = Arc::clone(&client.key.0);
            let namespace = namespace_of(&request.command).into();
            self.clients
                .register(HeartbeatSender { channel: client, user, namespace, language, version }, data)?;
        }
        own_subscriptions
            .into_iter()
            .for_each(|(group, filters)| self.clients.set_member_filters(&group, connection_id, &filters));
        Ok(has_reconnected)
    }

    /// Ignores groups outside `data`, because authorization covered only its groups.
    fn record_received_filters(&self, data: &HeartbeatData, received: Vec<ReceivedFilter>) {
        for ReceivedFilter { group, topic, kind, expression } in received {
            if data.consumer_data_set.iter().any(|consumer| consumer.group_name == group) {
                self.clients.record_receive(&group, Some(&data.client_id), || SubscriptionData {
                    topic,
                    sub_string: expression,
                    expression_type: Some(kind),
                    ..SubscriptionData::default()
                });
            }
        }
    }

    /// Returns the client, and whether it was added.
    fn find_or_add(
        &self,
        key: ClientKey,
        peer: SocketAddr,
    ) -> Result<(Arc<RelayedClient>, bool), BrokerError> {
        let mut by_key = self.by_key.lock();
        if let Some(client) = by_key.get(&key) {
            return Ok((Arc::clone(client), false));
        }
        if by_key.len() >= CLIENTS_MAX {
            return Err(BrokerError::LimitReached { what: "gRPC clients", max: CLIENTS_MAX });
        }
        let reported_at = self.runtime.now();
        let client = Arc::new(RelayedClient {
            key: key.clone(),
            connection_id: next_connection_id(),
            mailboxes: Arc::clone(&self.mailboxes),
            state: Mutex::new(RelayedClientState {
                peer,
                stream: None,
                stream_reported_at: reported_at,
                topics: BTreeSet::new(),
                reported_at,
                is_offline: false,
            }),
        });
        by_key.insert(key, Arc::clone(&client));
        Ok((client, true))
    }

    fn unregister(&self, client: &RelayedClient) {
        client.close();
        self.clients.on_closed(client.connection_id);
    }

    /// Removes the clients not reported within [`CLIENT_TTL`]. A non-leader removes all, because endpoints report only
    /// to the leader.
    pub(crate) fn expire(&self, is_leader: bool) {
        self.mailboxes.expire();
        let now = self.runtime.now();
        let is_expired = |_: &ClientKey, client: &mut Arc<RelayedClient>| {
            !is_leader || now.saturating_duration_since(client.state.lock().reported_at) > CLIENT_TTL
        };
        let expired: Vec<_> = self.by_key.lock().extract_if(.., is_expired).collect();
        expired.iter().for_each(|(_, client)| self.unregister(client));
    }
}

impl ClientChannel for RelayedClient {
    fn id(&self) -> u64 {
        self.connection_id
    }

    fn peer(&self) -> SocketAddr {
        self.state.lock().peer
    }

    fn is_closed(&self) -> bool {
        self.state.lock().is_offline
    }

    fn close(&self) {
        self.state.lock().is_offline = true;
    }

    fn is_reachable(&self) -> bool {
        let state = self.state.lock();
        !state.is_offline && state.stream.is_some_and(|stream| self.mailboxes.is_open(stream.endpoint))
    }

    fn send_oneway(&self, command: RemotingCommand) -> Result<(), RemotingError> {
        self.send_oneway_with_callback(command, Box::new(|| ()));
        Ok(())
    }

    fn send_oneway_with_callback(&self, command: RemotingCommand, sent: Box<dyn FnOnce() + Send>) {
        let done = move |result: Result<RemotingCommand, RemotingError>| {
            if result.is_ok_and(|response| ResponseCode::Success == response.code) {
                sent();
            }
        };
        self.call(command, CONFIRM_TIMEOUT, Box::new(done));
    }

    fn call(&self, command: RemotingCommand, timeout: Duration, done: OnResponse) {
        let stream = self.state.lock().stream;
        let Some(stream) = stream else { return fail(done, "the client has no telemetry stream") };
        let command = command.with_ext(relay::USER, &self.key.0).with_ext(relay::CLIENT, &self.key.1);
        let command = command.with_ext(relay::STREAM_OPENED, &stream.opened_ms.to_string());
        self.mailboxes.post(stream.endpoint, command, timeout, done);
    }

    /// gRPC clients own no queues: the broker gives each message to any waiting consumer.
    fn rebalances(&self) -> bool {
        false
    }
}
