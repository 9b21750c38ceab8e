//! Implements `MessagingService` for one connection: finds each call's client and dispatches the call.
//!
//! Invariant: only admitted calls are dispatched, each with its own signature. A call without a client id is served
//! too, because some clients occasionally omit it.

use std::collections::HashMap;
use std::sync::Arc;

use diagnostics::RefusalKey;
use futures_util::FutureExt;
use grpc::messages::*;
use grpc::{
    Admission, CallContext, CommandStream, ConnectionAddrs, GrpcError, MemoryClass, MessageStream,
    MessagingService, ResponseFuture,
};
use net::RemoteHostRefused;
use parking_lot::Mutex;
use protocol::LanguageCode;
use protocol::tags::java_hash;
use remoting::{event_loop_tick, next_connection_id};

use super::admission::AdmissionControl;
use super::client::{ClientRoles, ClientState, GrpcClient};
use super::client_shedding;
use super::connection_activity::ConnectionActivity;
use super::credentials::CallCredentials;
use super::endpoint_state::EndpointState;
use super::lease_confirmations::LeaseConfirmations;
use super::refusals::{CallInfo, record_unreadable};
use super::status::{CallResult, refused, to_status};
use super::telemetry_streams::TelemetryStreams;
use super::{
    acknowledge, heartbeat, lite_subscription, offsets, receive, route, send, telemetry, transaction,
};

/// The most clients of one connection; a load balancer may send many over one.
const CLIENTS_MAX: usize = 10_000;
/// The memory of a client, excluding its header values.
const CLIENT_OVERHEAD_BYTES: usize = 1024;

/// What the sessions of an endpoint share.
#[derive(Debug, Clone)]
pub(super) struct EndpointServices {
    pub(super) shared: Arc<EndpointState>,
    pub(super) streams: Arc<TelemetryStreams>,
    pub(super) delivery_confirmations: Arc<LeaseConfirmations>,
}

impl EndpointServices {
    pub(super) fn new(shared: Arc<EndpointState>) -> Self {
        Self {
            streams: Arc::new(TelemetryStreams::new(&shared.parts.runtime)),
            delivery_confirmations: Arc::default(),
            shared,
        }
    }
}

#[derive(Debug)]
pub(super) struct GrpcSession {
    services: EndpointServices,
    addrs: ConnectionAddrs,
    /// Set if the peer's host is not allowed to use this endpoint.
    refusal: Option<RemoteHostRefused>,
    admission: AdmissionControl,
    clients: Mutex<SessionClients>,
    activity: Arc<ConnectionActivity>,
}

#[derive(Debug, Default)]
struct SessionClients {
    /// The client of the last call: most connections have no other.
    last: Option<(ClientKey, Arc<GrpcClient>)>,
    others: HashMap<ClientKey, Arc<GrpcClient>>,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct ClientKey {
    client_id: Arc<str>,
    access_key: String,
}

impl SessionClients {
    fn all(&self) -> impl Iterator<Item = &Arc<GrpcClient>> {
        self.others.values().chain(self.last.iter().map(|(_, client)| client))
    }

    fn remove(&mut self, key: &ClientKey) -> Option<Arc<GrpcClient>> {
        let last = self.last.take_if(|(last, _)| last == key);
        last.map(|(_, client)| client).or_else(|| self.others.remove(key))
    }

    /// Adds the client of a new call. Evicts all others if they exceed the limit or the memory budget; they stay registered.
    fn insert(&mut self, key: ClientKey, client: Arc<GrpcClient>) {
        if let Some((key, client)) = self.last.replace((key, client)) {
            if self.others.len() >= CLIENTS_MAX
                || client.reservation.new_empty().try_grow(0, MemoryClass::LongLived).is_err()
            {
                self.others = HashMap::new();
            }
            self.others.insert(key, client);
        }
    }
}

impl GrpcSession {
    pub(super) fn new(services: EndpointServices, addrs: ConnectionAddrs) -> Self {
        let admission = AdmissionControl::new(services.shared.authenticator.clone(), addrs.peer);
        let refusal = services.shared.allowed_hosts.admit(addrs).err();
        Self { services, addrs, refusal, admission, clients: Mutex::default(), activity: Arc::default() }
    }

    fn client(&self, call: &CallContext) -> Arc<GrpcClient> {
        let proxy_connection = call.client_connection().map(java_hash);
        let is_current = |client: &GrpcClient| {
            client.proxy_connection == proxy_connection
                && client.credentials.matches(call.authorization(), call.date_time())
        };
        let mut clients = self.clients.lock();
        if let Some((key, client)) = &clients.last
            && call.client_id() == Some(&*key.client_id)
            && is_current(client)
        {
            return Arc::clone(client);
        }
        let credentials = CallCredentials::from_call(call);
        let client_id = call.client_id().map_or_else(|| self.addrs.peer.to_string().into(), Arc::from);
        let key = ClientKey { client_id, access_key: credentials.access_key.clone() };
        let client = match clients.remove(&key) {
            Some(client) if is_current(&client) => client,
            Some(client) => GrpcClient::new(credentials, proxy_connection, Arc::clone(&client.state)),
            None => GrpcClient::new(credentials, proxy_connection, self.new_client_state(&key, call)),
        };
        clients.insert(key, Arc::clone(&client));
        client
    }

    fn new_client_state(&self, key: &ClientKey, call: &CallContext) -> Arc<ClientState> {
        let mut reservation = call.new_reservation();
        reservation.resize(CLIENT_OVERHEAD_BYTES + call.bytes());
        Arc::new(ClientState {
            id: Arc::clone(&key.client_id),
            language: call
                .language()
                .map_or(LanguageCode::Unknown, |name| LanguageCode::from_name(name.as_bytes())),
            version: call.client_version().unwrap_or_default().to_owned(),
            namespace: Default::default(),
            addrs: self.addrs,
            is_behind_nginx: call.is_from_nginx(),
            connection_id: next_connection_id(),
            shared: Arc::clone(&self.services.shared),
            activity: Arc::clone(&self.activity),
            commands: Default::default(),
            roles: Mutex::new(ClientRoles::new(&reservation)),
            reservation,
            lite_changes: Default::default(),
            throttled_until: Mutex::default(),
        })
    }
}

impl Drop for GrpcSession {
    fn drop(&mut self) {
        for client in self.clients.get_mut().all() {
            self.services.shared.cluster.client_closed(client.connection_id);
        }
    }
}

/// Builds a response with a status and one result field.
macro_rules! response_with {
    ($response:ident, $outcome:expr, $field:ident) => {{
        let outcome: CallResult<_> = $outcome;
        match outcome {
            Ok($field) => $response { status: Some(Status::ok()), $field },
            Err(status) => $response { status: Some(status), ..$response::default() },
        }
    }};
}

impl MessagingService for GrpcSession {
    fn admit(&self, call: &CallContext) -> Admission {
        if let Some(reason) = self.refusal {
            self.services.shared.refusals().record(RefusalKey::OTHER_MACHINE, self.addrs.peer, &reason);
            return Admission::Now(refused(Code::Forbidden, reason.to_string()));
        }
        self.activity.record_call(call);
        self.admission.admit(call)
    }

    fn reconnect_requested(self: Arc<Self>) -> ResponseFuture<()> {
        async move { self.activity.wait_until_unserved(&self.services.shared).await }.boxed()
    }

    fn end_calls(self: Arc<Self>) -> ResponseFuture<()> {
        async move {
            let clients = || self.clients.lock().all().cloned().collect();
            client_shedding::end_calls(&self.services.shared, clients).await;
        }
        .boxed()
    }

    fn on_calls_started(&self) {
        event_loop_tick::finish_tick_if_long();
    }

    fn on_unreadable_request(&self, error: &GrpcError) {
        record_unreadable(&self.services.shared, self.addrs.peer, error);
    }

    fn query_route(
        self: Arc<Self>,
        call: CallContext,
        request: QueryRouteRequest,
    ) -> ResponseFuture<QueryRouteResponse> {
        let client = self.client(&call);
        let call_info = CallInfo::new("QUERY_ROUTE", request.topic.as_ref(), None);
        async move {
            let result = call_info.record_if_refused(&client, route::route(&client, request).await);
            response_with!(QueryRouteResponse, result, message_queues)
        }
        .boxed()
    }

    fn query_assignment(
        self: Arc<Self>,
        call: CallContext,
        request: QueryAssignmentRequest,
    ) -> ResponseFuture<QueryAssignmentResponse> {
        let client = self.client(&call);
        let call_info = CallInfo::new("QUERY_ASSIGNMENT", request.topic.as_ref(), request.group.as_ref());
        async move {
            let result = call_info.record_if_refused(&client, route::assignment(&client, request).await);
            response_with!(QueryAssignmentResponse, result, assignments)
        }
        .boxed()
    }

    /// A heartbeat from an unknown client is no error: it registers the client.
    fn heartbeat(
        self: Arc<Self>,
        call: CallContext,
        request: HeartbeatRequest,
    ) -> ResponseFuture<HeartbeatResponse> {
        let client = self.client(&call);
        let call_info = CallInfo::new("HEARTBEAT", None, request.group.as_ref());
        async move {
            HeartbeatResponse {
                status: to_status(
                    call_info.record_if_refused(&client, heartbeat::handle_heartbeat(&client, request).await),
                ),
            }
        }
        .boxed()
    }

    fn notify_client_termination(
        self: Arc<Self>,
        call: CallContext,
        request: NotifyClientTerminationRequest,
    ) -> ResponseFuture<NotifyClientTerminationResponse> {
        let client = self.client(&call);
        async move {
            NotifyClientTerminationResponse {
                status: to_status(heartbeat::terminate(&client, request.group).await),
            }
        }
        .boxed()
    }

    fn telemetry(
        self: Arc<Self>,
        call: CallContext,
        commands: CommandStream,
    ) -> MessageStream<Result<TelemetryCommand, String>> {
        telemetry::serve(Arc::clone(&self.services.streams), self.client(&call), commands)
    }

    fn send_message(
        self: Arc<Self>,
        call: CallContext,
        request: SendMessageRequest,
    ) -> ResponseFuture<SendMessageResponse> {
        let client = self.client(&call);
        let topic = request.messages.first().and_then(|message| message.topic.as_ref());
        let call_info = CallInfo::new("SEND_MESSAGE", topic, None);
        async move {
            let sent = call_info.record_if_refused(&client, send::send(&client, request).await);
            let entries = sent.iter().flat_map(|sent| &sent.entries);
            entries
                .flat_map(|entry| &entry.status)
                .for_each(|status| call_info.record_status(&client, status));
            sent.unwrap_or_else(|status| SendMessageResponse { status: Some(status), entries: Vec::new() })
        }
        .boxed()
    }

    fn recall_message(
        self: Arc<Self>,
        call: CallContext,
        request: RecallMessageRequest,
    ) -> ResponseFuture<RecallMessageResponse> {
        let client = self.client(&call);
        let call_info = CallInfo::new("RECALL_MESSAGE", request.topic.as_ref(), None);
        async move {
            let result = call_info.record_if_refused(&client, send::recall(&client, request).await);
            response_with!(RecallMessageResponse, result, message_id)
        }
        .boxed()
    }

    fn end_transaction(
        self: Arc<Self>,
        call: CallContext,
        request: EndTransactionRequest,
    ) -> ResponseFuture<EndTransactionResponse> {
        let client = self.client(&call);
        let call_info = CallInfo::new("END_TRANSACTION", request.topic.as_ref(), None);
        async move {
            let result = call_info.record_if_refused(&client, transaction::end(&client, request).await);
            EndTransactionResponse { status: to_status(result) }
        }
        .boxed()
    }

    fn receive_message(
        self: Arc<Self>,
        call: CallContext,
        request: ReceiveMessageRequest,
    ) -> MessageStream<ReceiveMessageResponse> {
        receive::receive(&self.services.delivery_confirmations, self.client(&call), &call, request)
    }

    fn ack_message(
        self: Arc<Self>,
        call: CallContext,
        request: AckMessageRequest,
    ) -> ResponseFuture<AckMessageResponse> {
        let client = self.client(&call);
        let call_info = CallInfo::new("ACK_MESSAGE", request.topic.as_ref(), request.group.as_ref());
        async move {
            let result = call_info.record_if_refused(
                &client,
                acknowledge::acknowledge(&self.services.delivery_confirmations, &client, request).await,
            );
            result.unwrap_or_else(|status| AckMessageResponse { status: Some(status), entries: Vec::new() })
        }
        .boxed()
    }

    /// The response always carries the handle: clients store it before they check the status.
    fn change_invisible_duration(
        self: Arc<Self>,
        call: CallContext,
        request: ChangeInvisibleDurationRequest,
    ) -> ResponseFuture<ChangeInvisibleDurationResponse> {
        let client = self.client(&call);
        let call_info =
            CallInfo::new("CHANGE_INVISIBLE_DURATION", request.topic.as_ref(), request.group.as_ref());
        async move {
            let receipt_handle = request.receipt_handle.clone();
            let result = acknowledge::change_invisible_duration(
                &self.services.delivery_confirmations,
                &client,
                request,
            )
            .await;
            ChangeInvisibleDurationResponse {
                status: to_status(call_info.record_if_refused(&client, result)),
                receipt_handle,
            }
        }
        .boxed()
    }

    fn forward_message_to_dead_letter_queue(
        self: Arc<Self>,
        call: CallContext,
        request: ForwardMessageToDeadLetterQueueRequest,
    ) -> ResponseFuture<ForwardMessageToDeadLetterQueueResponse> {
        let client = self.client(&call);
        async move {
            let result =
                acknowledge::forward_to_dead_letters(&self.services.delivery_confirmations, &client, request)
                    .await;
            ForwardMessageToDeadLetterQueueResponse { status: to_status(result) }
        }
        .boxed()
    }

    fn pull_message(
        self: Arc<Self>,
        call: CallContext,
        request: PullMessageRequest,
    ) -> MessageStream<PullMessageResponse> {
        offsets::pull(self.client(&call), &call, request)
    }

    fn update_offset(
        self: Arc<Self>,
        call: CallContext,
        request: UpdateOffsetRequest,
    ) -> ResponseFuture<UpdateOffsetResponse> {
        let client = self.client(&call);
        let topic = request.message_queue.as_ref().and_then(|queue| queue.topic.as_ref());
        let call_info = CallInfo::new("UPDATE_OFFSET", topic, request.group.as_ref());
        async move {
            let result = call_info.record_if_refused(&client, offsets::update(&client, request).await);
            UpdateOffsetResponse { status: to_status(result) }
        }
        .boxed()
    }

    fn get_offset(
        self: Arc<Self>,
        call: CallContext,
        request: GetOffsetRequest,
    ) -> ResponseFuture<GetOffsetResponse> {
        let client = self.client(&call);
        async move { response_with!(GetOffsetResponse, offsets::get(&client, request).await, offset) }.boxed()
    }

    fn query_offset(
        self: Arc<Self>,
        call: CallContext,
        request: QueryOffsetRequest,
    ) -> ResponseFuture<QueryOffsetResponse> {
        let client = self.client(&call);
        async move { response_with!(QueryOffsetResponse, offsets::query(&client, request).await, offset) }
            .boxed()
    }

    fn sync_lite_subscription(
        self: Arc<Self>,
        call: CallContext,
        request: SyncLiteSubscriptionRequest,
    ) -> ResponseFuture<SyncLiteSubscriptionResponse> {
        let (client, has_id) = (self.client(&call), call.client_id().is_some());
        let call_info =
            CallInfo::new("SYNC_LITE_SUBSCRIPTION", request.topic.as_ref(), request.group.as_ref());
        async move {
            let result = if has_id {
                lite_subscription::sync(&client, request).await
            } else {
                refused(
                    Code::ClientIdRequired,
                    "lite topic subscriptions need a client id; set x-mq-client-id",
                )
            };
            SyncLiteSubscriptionResponse { status: to_status(call_info.record_if_refused(&client, result)) }
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use futures_util::{StreamExt, stream};
    use tokio::sync::watch;

    use super::super::GrpcParts;
    use super::*;
    use crate::test_support::start;

    /// An idle push consumer has a telemetry stream, and a receive for each of its queues.
    #[tokio::test(start_paused = true)]
    async fn calls_that_wait_are_small() {
        let broker = start(&[]).await;
        let parts = broker.parts();
        let local = vec![broker.local().clone()];
        let (config, runtime, network) =
            (Arc::clone(&parts.config), parts.runtime.clone(), parts.env.network.clone());
        let shared = EndpointState::new(
            GrpcParts { config, runtime, network, health: Arc::default(), push_long_poll_max: None },
            local,
            watch::channel(false).1,
        );
        let address = SocketAddr::from(([10, 0, 0, 7], 7));
        let session = Arc::new(GrpcSession::new(
            EndpointServices::new(Arc::new(shared)),
            ConnectionAddrs { peer: address, socket_peer: address, claimed_peer: address, local: address },
        ));
        let receive =
            Arc::clone(&session).receive_message(CallContext::default(), ReceiveMessageRequest::default());
        let telemetry = session.telemetry(CallContext::default(), stream::pending().boxed());
        let bytes = [size_of_val(&*receive), size_of_val(&*telemetry)];
        assert!(bytes.iter().all(|bytes| *bytes <= 1024), "{bytes:?}");
    }
}
