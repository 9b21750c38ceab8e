//! The state of one gRPC client on one connection, and the requests sent on its behalf. Leaders merge the reports of
//! all connections by client id (docs/design/consumers.md#leases-of-grpc-push-consumers).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::future::{Either, JoinAll, Map, join_all};
use futures_util::{FutureExt, TryFutureExt};
use grpc::messages::{ClientType, Code, FilterExpression, Resource, SubscriptionEntry, settings};
use grpc::{ConnectionAddrs, GrpcError, MemoryClass, MemoryReservation};
use parking_lot::Mutex;
use protocol::body::{ConsumeType, ConsumerData, ConsumerRunningInfo, HeartbeatData, ProducerData};
use protocol::{LanguageCode, RemotingCommand, RequestCode, ResponseCode};
use remoting::RemotingError;
use runtime::inherit_simulated_process;

use super::client_commands::ClientCommands;
use super::connection_activity::{ConnectionActivity, transfers_messages};
use super::credentials::CallCredentials;
use super::endpoint_state::EndpointState;
use super::filter::{is_for_topic, subscriptions};
use super::name_checks::check_group;
use super::receive_filters::ReceiveFilters;
use super::recent_lite_changes::RecentLiteChanges;
use super::status::{CallResult, over_budget, refused, status_from_response};
use crate::clients::relay::{ClientEvent, ClientReport, RECONNECTED, StreamLocation};
use crate::clients::{NAMESPACE_FIELD, truncate_namespace};
use crate::request::{Caller, ClientChannel, OnResponse};

/// The most transactional topics of a producer, and the most groups of a consumer.
const NAMES_MAX: usize = 1_000;
/// The timeout of a request that goes to all broker names. Clients time out after 3 s.
const BROADCAST_TIMEOUT: Duration = Duration::from_millis(2_500);
/// How long a first transactional send, or a receive with a new filter, waits for its registration at all broker names.
pub(super) const REGISTRATION_WAIT_MAX: Duration = Duration::from_millis(500);
/// The memory overhead of a name in a set.
const NAME_OVERHEAD_BYTES: usize = 64;

/// A client with the signature of one call. Each request carries the signature of the call that causes it.
#[derive(Debug)]
pub(super) struct GrpcClient {
    pub(super) credentials: CallCredentials,
    /// Identifies the client's connection to a reverse proxy: a hash of `CallContext::client_connection`.
    pub(super) proxy_connection: Option<i32>,
    pub(super) state: Arc<ClientState>,
    /// Cloned for each request, which then shares the signature.
    caller: Caller,
}

impl Deref for GrpcClient {
    type Target = ClientState;

    fn deref(&self) -> &ClientState {
        &self.state
    }
}

/// What the calls of one user and client id on one connection share.
#[derive(Debug)]
pub(super) struct ClientState {
    pub(super) id: Arc<str>,
    pub(super) language: LanguageCode,
    /// The client library's version.
    pub(super) version: String,
    /// The namespace of its consumer group, once a call has named one.
    pub(super) namespace: OnceLock<Box<str>>,
    pub(super) addrs: ConnectionAddrs,
    pub(super) is_behind_nginx: bool,
    /// Unique among the connections of all protocols.
    pub(super) connection_id: u64,
    pub(super) shared: Arc<EndpointState>,
    /// Shared by all clients of the connection.
    pub(super) activity: Arc<ConnectionActivity>,
    /// Delivers the broker's requests to the client.
    pub(super) commands: ClientCommands,
    pub(super) roles: Mutex<ClientRoles>,
    pub(super) lite_changes: OnceLock<Box<RecentLiteChanges>>,
    /// Accounts for the memory of this struct, except `roles`.
    pub(super) reservation: MemoryReservation,
    /// When the throttling after failed logins ends.
    pub(super) throttled_until: Mutex<Option<Instant>>,
}

/// What a client produces and consumes.
#[derive(Debug)]
pub(super) struct ClientRoles {
    /// The client type in its latest settings.
    pub(super) kind: Option<ClientType>,
    /// The topics or subscriptions in its settings, updated with the filters of later receives.
    pub_sub: Option<settings::PubSub>,
    /// The request timeout in its settings, excluding any polling time.
    pub(super) request_timeout: Option<Duration>,
    /// Whether its group was ordered when the client got its settings.
    pub(super) is_ordered: bool,
    /// When the client sent NotifyClientTermination.
    pub(super) terminated_at: Option<Instant>,
    /// The topics that it sent transactional messages to.
    topics: BTreeSet<String>,
    /// The groups that it consumes for.
    groups: BTreeSet<String>,
    /// The filters of its receives, until its settings arrive on this connection.
    pub(super) receive_filters: ReceiveFilters,
    /// The memory of `pub_sub`, and of `topics` and `groups`.
    settings_reservation: MemoryReservation,
    names_reservation: MemoryReservation,
}

impl ClientRoles {
    /// Empty roles, charged to the same connection as `reservation`.
    pub(super) fn new(reservation: &MemoryReservation) -> Self {
        Self {
            kind: None,
            pub_sub: None,
            request_timeout: None,
            is_ordered: false,
            terminated_at: None,
            topics: BTreeSet::new(),
            groups: BTreeSet::new(),
            receive_filters: ReceiveFilters::new(reservation),
            settings_reservation: reservation.new_empty(),
            names_reservation: reservation.new_empty(),
        }
    }

    /// Stores the topics or subscriptions of a client's settings, if the memory budget allows.
    pub(super) fn set_pub_sub(&mut self, pub_sub: Option<&settings::PubSub>) -> Result<(), GrpcError> {
        let entries = match pub_sub {
            Some(settings::PubSub::Publishing(publishing)) => size_of_val(&publishing.topics[..]),
            Some(settings::PubSub::Subscription(subscription)) => {
                size_of_val(&subscription.subscriptions[..])
            }
            None => 0,
        };
        let bytes = entries + pub_sub.map_or(0, settings::PubSub::encoded_len);
        if bytes > self.settings_reservation.bytes() {
            self.settings_reservation
                .try_grow(bytes - self.settings_reservation.bytes(), MemoryClass::LongLived)?;
        }
        self.settings_reservation.resize(bytes);
        self.pub_sub = pub_sub.cloned();
        Ok(())
    }

    /// A consumer's subscriptions, if its settings for this group were received on this connection.
    pub(super) fn subscriptions(&self, group: &str) -> Option<&[SubscriptionEntry]> {
        let Some(settings::PubSub::Subscription(subscription)) = &self.pub_sub else { return None };
        (subscription.group.as_ref()?.name == group).then_some(&subscription.subscriptions[..])
    }

    /// Replaces or removes a consumer's filter for one topic, if the budget allows it.
    pub(super) fn set_filter(
        &mut self,
        topic: &str,
        filter: Option<FilterExpression>,
    ) -> Result<(), GrpcError> {
        let mut pub_sub = self.pub_sub.clone();
        if let Some(settings::PubSub::Subscription(subscription)) = &mut pub_sub {
            let entries = &mut subscription.subscriptions;
            entries.retain(|entry| !is_for_topic(entry, topic));
            if filter.is_some() {
                entries.push(SubscriptionEntry { topic: Some(Resource::named(topic)), expression: filter });
            }
        }
        self.set_pub_sub(pub_sub.as_ref())
    }

    /// Removes a topic or group that the brokers rejected.
    fn remove_name(&mut self, names: impl FnOnce(&mut Self) -> &mut BTreeSet<String>, name: &str) {
        if names(self).remove(name) {
            self.names_reservation.resize(self.names_reservation.bytes() - NAME_OVERHEAD_BYTES - name.len());
        }
    }

    fn bytes(&self) -> usize {
        self.settings_reservation.bytes() + self.names_reservation.bytes() + self.receive_filters.bytes()
    }
}

impl GrpcClient {
    pub(super) fn new(
        credentials: CallCredentials,
        proxy_connection: Option<i32>,
        state: Arc<ClientState>,
    ) -> Arc<Self> {
        let caller = credentials.caller(Arc::clone(&state) as _);
        Arc::new(Self { credentials, proxy_connection, state, caller })
    }

    /// Sends a request to a broker name and returns the response, whatever its code. Dropping the future cancels the
    /// request.
    pub(super) fn call<'a>(
        self: &'a Arc<Self>,
        broker: &str,
        mut command: RemotingCommand,
    ) -> impl Future<Output = CallResult<RemotingCommand>> + use<'a> {
        command.language = self.language;
        if let Some(namespace) = self.namespace.get() {
            command.ext_fields.insert(NAMESPACE_FIELD, namespace);
        }
        let transfers_messages = transfers_messages(&command);
        self.shared.cluster.call(broker, command, self.caller.clone()).map_ok(move |mut response| {
            if transfers_messages && ResponseCode::Success == response.code {
                self.activity.record_served();
            }
            if !response.body.is_empty() {
                response.body = self.reservation.new_empty().attach_to(response.body);
            }
            response
        })
    }

    /// Like [`Self::call`], but a response other than SUCCESS is an error.
    pub(super) fn call_checked<'a>(
        self: &'a Arc<Self>,
        broker: &str,
        command: RemotingCommand,
    ) -> impl Future<Output = CallResult<RemotingCommand>> + use<'a> {
        self.call(broker, command).map(|response| {
            let response = response?;
            if ResponseCode::Success == response.code {
                Ok(response)
            } else {
                Err(status_from_response(&response))
            }
        })
    }

    pub(super) fn spawn_call(self: &Arc<Self>, broker: &str, command: RemotingCommand) {
        let (client, broker) = (Arc::clone(self), broker.to_owned());
        tokio::spawn(inherit_simulated_process(async move { client.call(&broker, command).await.map(drop) }));
    }

    /// Runs `operation` for every reachable broker name, and succeeds if any run does. An unresponsive broker delays
    /// this by [`BROADCAST_TIMEOUT`].
    pub(super) async fn broadcast<F: Future<Output = CallResult<()>>>(
        &self,
        operation: impl Fn(Arc<str>) -> F,
    ) -> CallResult<()> {
        let brokers = self.shared.cluster.reachable_brokers().await;
        let attempts: Vec<_> = brokers
            .iter()
            .map(|broker| {
                with_broadcast_timeout(Arc::clone(broker.name()), operation(Arc::clone(broker.name())))
            })
            .collect();
        let results = join_all(attempts).await.into_iter();
        let result = results.reduce(|first, next| first.or_else(|status| next.or(Err(status))));
        result.unwrap_or_else(|| refused(Code::InternalServerError, "no broker can be reached"))
    }

    /// The user name; empty if there is none.
    pub(super) fn user(&self) -> String {
        self.credentials.access_key.clone()
    }

    /// The owner of the client's leases, which keep its popped messages invisible. It includes the user, so that another
    /// user cannot renew or end them.
    pub(super) fn lease_owner(&self) -> String {
        match self.credentials.access_key.as_str() {
            "" => self.id.to_string(),
            user => format!("{user}/{}", self.id),
        }
    }

    /// Registers the client as a producer of a topic, so that it gets transaction checks. Clients list a topic in their
    /// settings only minutes after the first send.
    pub(super) async fn register_producer(self: &Arc<Self>, topic: &str) -> CallResult<()> {
        if !self.add_topic(topic) {
            return Ok(());
        }
        let (client, topic) = (Arc::clone(self), topic.to_owned());
        let reporting = tokio::spawn(inherit_simulated_process(async move {
            let reported = client.report(ClientEvent::Called, None).await;
            reported.inspect_err(|_| client.roles.lock().remove_name(|roles| &mut roles.topics, &topic))
        }));
        // A broker name that takes longer sends no transaction checks until this report or a heartbeat arrives.
        tokio::time::timeout(REGISTRATION_WAIT_MAX, reporting)
            .await
            .ok()
            .and_then(Result::ok)
            .unwrap_or(Ok(()))
    }

    /// Records a topic that the client produces; false if it is known or the limit is reached.
    pub(super) fn add_topic(&self, topic: &str) -> bool {
        let mut roles = self.roles.lock();
        let is_new = roles.topics.len() < NAMES_MAX && roles.topics.insert(topic.to_owned());
        if is_new {
            // Never refused: without the topic the client would get no transaction checks.
            let bytes = roles.names_reservation.bytes() + NAME_OVERHEAD_BYTES + topic.len();
            roles.names_reservation.resize(bytes);
        }
        is_new
    }

    /// Records a call's consumer group. The client may have sent its settings to another endpoint or connection.
    pub(super) fn add_group(&self, group: &str) -> CallResult<()> {
        check_group(group)?;
        let mut roles = self.roles.lock();
        if roles.groups.len() < NAMES_MAX && !roles.groups.contains(group) {
            roles
                .names_reservation
                .try_grow(NAME_OVERHEAD_BYTES + group.len(), MemoryClass::Urgent)
                .map_err(over_budget)?;
            roles.groups.insert(group.to_owned());
        }
        Ok(())
    }

    /// Removes a group that the brokers rejected; otherwise every later report would be rejected too.
    pub(super) fn remove_group(&self, group: &str) {
        self.roles.lock().remove_name(|roles| &mut roles.groups, group);
    }

    /// Reports an event of a telemetry stream to all broker names, without waiting.
    pub(super) fn spawn_report(self: &Arc<Self>, event: ClientEvent, stream: StreamLocation) {
        let client = Arc::clone(self);
        tokio::spawn(inherit_simulated_process(async move { client.report(event, Some(stream)).await }));
    }

    /// Reports an event to all broker names.
    pub(super) async fn report(
        self: &Arc<Self>,
        event: ClientEvent,
        stream: Option<StreamLocation>,
    ) -> CallResult<()> {
        self.broadcast(|broker| async move { self.report_to(&broker, event, stream).await.map(drop) }).await
    }

    /// Reports an event and the client's roles to the leader of one broker name. Returns whether the stream replaces
    /// one that the leader considered open.
    pub(super) async fn report_to(
        self: &Arc<Self>,
        broker: &str,
        event: ClientEvent,
        stream: Option<StreamLocation>,
    ) -> CallResult<bool> {
        // Even a small heartbeat allocates a copy of all roles, and their JSON.
        let (mut reservation, bytes) = (self.reservation.new_empty(), 3 * self.roles.lock().bytes());
        reservation.try_grow(bytes, MemoryClass::Urgent).map_err(over_budget)?;
        let receive_filters = self.roles.lock().receive_filters.recent(self.shared.parts.runtime.now());
        let report = ClientReport { event, stream, data: self.heartbeat_data(), received: receive_filters };
        Ok(self.call_checked(broker, report.encode()).await?.ext_fields.contains(RECONNECTED))
    }
}

impl ClientState {
    pub(super) fn record_namespace(&self, group: Option<&Resource>) {
        if let Some(group) = group.filter(|group| !group.resource_namespace.is_empty()) {
            self.namespace.get_or_init(|| truncate_namespace(&group.resource_namespace).into());
        }
    }

    /// A consumer's status for admin tools. Source of the property names: RocketMQ `ConsumerRunningInfo`.
    fn running_info(&self) -> ConsumerRunningInfo {
        let consumer = self.heartbeat_data().consumer_data_set.into_iter().next().unwrap_or_default();
        let consume_type = match consumer.consume_type {
            ConsumeType::ConsumeActively => "CONSUME_ACTIVELY",
            _ => "CONSUME_PASSIVELY",
        };
        let is_ordered = self.roles.lock().is_ordered;
        let properties = [
            ("PROP_CONSUME_TYPE", consume_type.to_owned()),
            ("PROP_CONSUMEORDERLY", is_ordered.to_string()),
            ("PROP_CLIENT_VERSION", self.version.clone()),
        ];
        ConsumerRunningInfo {
            properties: properties.map(|(name, value)| (name.to_owned(), value)).into(),
            subscription_set: consumer.subscription_data_set,
            ..ConsumerRunningInfo::default()
        }
    }

    /// What the client produces and consumes. A gRPC producer has no group, so it is registered under its topics' names.
    pub(super) fn heartbeat_data(&self) -> HeartbeatData {
        let roles = self.roles.lock();
        let mut topics = roles.topics.clone();
        let mut consumers: Vec<ConsumerData> = Vec::new();
        let consume_type = match roles.kind {
            Some(kind) if fetches_explicitly(kind) => ConsumeType::ConsumeActively,
            _ => ConsumeType::ConsumePassively,
        };
        match &roles.pub_sub {
            Some(settings::PubSub::Publishing(publishing)) => {
                topics.extend(publishing.topics.iter().map(|topic| topic.name.clone()));
            }
            Some(settings::PubSub::Subscription(subscription)) => {
                let group_name = subscription.group.clone().unwrap_or_default().name;
                if !group_name.is_empty() {
                    let subscription_data_set = subscriptions(subscription);
                    consumers.push(ConsumerData {
                        consume_type,
                        group_name,
                        subscription_data_set,
                        ..ConsumerData::default()
                    });
                }
            }
            None => {}
        }
        for group in &roles.groups {
            if !consumers.iter().any(|consumer| consumer.group_name == *group) {
                consumers.push(ConsumerData {
                    consume_type,
                    group_name: group.clone(),
                    ..ConsumerData::default()
                });
            }
        }
        let producers = topics.into_iter().filter(|topic| !topic.is_empty());
        HeartbeatData {
            client_id: self.id.to_string(),
            consumer_data_set: consumers,
            producer_data_set: producers.map(|group_name| ProducerData { group_name }).collect(),
            ..HeartbeatData::default()
        }
    }
}

/// The future of [`join_entries`]. Without the box, the future of every call would be larger.
pub(super) type JoinEntries<F, T> = Either<Map<F, fn(T) -> Vec<T>>, Pin<Box<JoinAll<F>>>>;

/// Waits for the results of all entries of a call, and returns them in order. Consumes `entries` immediately.
pub(super) fn join_entries<F: Future<Output = T>, T>(
    mut entries: impl Iterator<Item = F>,
) -> JoinEntries<F, T> {
    // Almost every call has one entry, and then no list of futures is allocated.
    match (entries.next(), entries.next()) {
        (Some(only), None) => Either::Left(only.map((|result| vec![result]) as fn(T) -> Vec<T>)),
        (first, second) => Either::Right(Box::pin(join_all(first.into_iter().chain(second).chain(entries)))),
    }
}

/// Applies [`BROADCAST_TIMEOUT`] to one broker name's part of a broadcast.
pub(super) fn with_broadcast_timeout(
    broker: Arc<str>,
    attempt: impl Future<Output = CallResult<()>>,
) -> impl Future<Output = CallResult<()>> {
    let timed_out = move |_| refused(Code::ProxyTimeout, format!("broker {broker} did not respond in time"));
    tokio::time::timeout(BROADCAST_TIMEOUT, attempt).map(|result| result.unwrap_or_else(timed_out))
}

/// Whether the application fetches messages explicitly. Heartbeats do not extend such a client's invisible times.
pub(super) fn fetches_explicitly(kind: ClientType) -> bool {
    matches!(kind, ClientType::SimpleConsumer | ClientType::PullConsumer | ClientType::LiteSimpleConsumer)
}

impl ClientChannel for ClientState {
    fn id(&self) -> u64 {
        self.connection_id
    }

    fn peer(&self) -> SocketAddr {
        self.addrs.peer
    }

    /// Always false: requests on the client's behalf may outlive its connection, and each call is cancelled
    /// individually.
    fn is_closed(&self) -> bool {
        false
    }

    fn close(&self) {}

    fn is_reachable(&self) -> bool {
        self.commands.has_stream()
    }

    /// Drops all but transaction checks: the other requests concern consumers that rebalance.
    fn send_oneway(&self, command: RemotingCommand) -> Result<(), RemotingError> {
        let is_check = command.request_code() == Some(RequestCode::CheckTransactionState);
        if is_check && !self.commands.check_transaction(&command, self.language) {
            return Err(RemotingError::Closed { peer: self.addrs.peer });
        }
        Ok(())
    }

    fn call(&self, command: RemotingCommand, timeout: Duration, done: OnResponse) {
        self.commands.call(&command, timeout, || self.running_info(), done);
    }

    fn is_local(&self) -> bool {
        self.addrs.is_local()
    }

    /// gRPC consumers own no queues: the broker gives each message to any waiting consumer.
    fn rebalances(&self) -> bool {
        false
    }

    /// Ignored if the endpoint authenticates calls: the password is then correct, and a failed login only means that one
    /// broker name does not have the user.
    fn throttle(&self, duration: Duration) {
        if self.shared.authenticator.is_none() {
            *self.throttled_until.lock() = Some(Instant::now() + duration);
        }
    }

    fn is_throttled(&self) -> bool {
        self.throttled_until.lock().is_some_and(|until| until > Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn all_entries_start_at_once_and_their_results_keep_their_order() {
        for count in [0, 1, 2, 3, 100] {
            let mut started = 0;
            let joined = join_entries((0..count).inspect(|_| started += 1).map(ready));
            assert_eq!(started, count);
            assert_eq!(joined.await, Vec::from_iter(0..count));
        }
    }
}
