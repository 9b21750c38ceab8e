//! The calls of one connection.
//!
//! Always true: only calls that were admitted get here, and each acts with its own signature. A call without a client id is
//! served as well: some clients leave it out now and then.

use std::collections::HashMap;
use std::sync::Arc;

use diagnostics::Refused;
use futures_util::FutureExt;
use grpc::messages::*;
use grpc::{Admission, Answer, Call, Commands, Ends, GrpcError, MessagingService, Need, Pieces};
use net::OtherMachine;
use parking_lot::Mutex;
use protocol::LanguageCode;
use protocol::tags::java_hash;
use remoting::{connection_number, event_loop_tick};

use super::admission::Admissions;
use super::authorization::Claim;
use super::client::{ClientState, GrpcClient, Roles};
use super::demand::Demand;
use super::dismissal;
use super::refusals::Asked;
use super::renewals::Renewals;
use super::shared::Shared;
use super::status::{Outcome, refused, status_of};
use super::streams::Streams;
use super::{
    acknowledge, heartbeat, lite_subscription, offsets, receive, route, send, telemetry, transaction,
};

/// The most clients of one connection; a load balancer may send many over one.
const CLIENTS_MAX: usize = 10_000;
/// The memory of a client, beside the texts of its headers.
const CLIENT_BYTES: usize = 1024;

/// What the sessions of an endpoint share.
#[derive(Debug, Clone)]
pub(super) struct Services {
    pub(super) shared: Arc<Shared>,
    pub(super) streams: Arc<Streams>,
    pub(super) renewals: Arc<Renewals>,
}

impl Services {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { streams: Arc::new(Streams::new(&shared.parts.runtime)), renewals: Arc::default(), shared }
    }
}

/// One connection.
#[derive(Debug)]
pub(super) struct Session {
    services: Services,
    ends: Ends,
    /// Set if the endpoint does not serve the machine of this connection.
    refusal: Option<OtherMachine>,
    admissions: Admissions,
    clients: Mutex<Known>,
    demand: Arc<Demand>,
}

/// The clients of a connection.
#[derive(Debug, Default)]
struct Known {
    /// The client of the last call: most connections have no other.
    last: Option<(Key, Arc<GrpcClient>)>,
    others: HashMap<Key, Arc<GrpcClient>>,
}

/// Who a client is.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Key {
    client_id: Arc<str>,
    access_key: String,
}

impl Known {
    fn all(&self) -> impl Iterator<Item = &Arc<GrpcClient>> {
        self.others.values().chain(self.last.iter().map(|(_, client)| client))
    }

    fn take(&mut self, key: &Key) -> Option<Arc<GrpcClient>> {
        let last = self.last.take_if(|(last, _)| last == key);
        last.map(|(_, client)| client).or_else(|| self.others.remove(key))
    }

    /// Adds the client of a new call. The others are forgotten when they are too many for the limit or the budget: the leaders know them.
    fn put(&mut self, key: Key, client: Arc<GrpcClient>) {
        if let Some((key, client)) = self.last.replace((key, client)) {
            if self.others.len() >= CLIENTS_MAX || client.share.beside().grow(0, Need::Lasting).is_err() {
                self.others = HashMap::new();
            }
            self.others.insert(key, client);
        }
    }
}

impl Session {
    pub(super) fn new(services: Services, ends: Ends) -> Self {
        let admissions = Admissions::new(services.shared.authenticator.clone(), ends.peer);
        let refusal = services.shared.audience.admit(ends).err();
        Self { services, ends, refusal, admissions, clients: Mutex::default(), demand: Arc::default() }
    }

    /// The client that makes a call.
    fn client(&self, call: &Call) -> Arc<GrpcClient> {
        let (claim, via) = (Claim::of(call), call.client_connection().map(java_hash));
        let mut known = self.clients.lock();
        if let Some((key, client)) = &known.last
            && call.client_id() == Some(&*key.client_id)
            && (&client.claim, client.via) == (&claim, via)
        {
            return Arc::clone(client);
        }
        let client_id = call.client_id().map_or_else(|| self.ends.peer.to_string().into(), Arc::from);
        let key = Key { client_id, access_key: claim.access_key.clone() };
        let client = match known.take(&key) {
            Some(client) if (&client.claim, client.via) == (&claim, via) => client,
            Some(client) => Arc::new(GrpcClient { claim, via, state: Arc::clone(&client.state) }),
            None => Arc::new(GrpcClient { claim, via, state: self.connect(&key, call) }),
        };
        known.put(key, Arc::clone(&client));
        client
    }

    fn connect(&self, key: &Key, call: &Call) -> Arc<ClientState> {
        let mut share = call.share();
        share.set(CLIENT_BYTES + call.bytes());
        Arc::new(ClientState {
            id: Arc::clone(&key.client_id),
            language: call
                .language()
                .map_or(LanguageCode::Unknown, |name| LanguageCode::from_name(name.as_bytes())),
            version: call.client_version().unwrap_or_default().to_owned(),
            namespace: Default::default(),
            ends: self.ends,
            is_behind_nginx: call.is_from_nginx(),
            number: connection_number(),
            shared: Arc::clone(&self.services.shared),
            demand: Arc::clone(&self.demand),
            commands: Default::default(),
            roles: Mutex::new(Roles::new(&share)),
            share,
            lite_changes: Default::default(),
            rests_until: Mutex::default(),
        })
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        for client in self.clients.get_mut().all() {
            self.services.shared.cluster.client_closed(client.number);
        }
    }
}

/// An answer that has a status and one result.
macro_rules! answered {
    ($response:ident, $outcome:expr, $field:ident) => {{
        let outcome: Outcome<_> = $outcome;
        match outcome {
            Ok($field) => $response { status: Some(Status::ok()), $field },
            Err(status) => $response { status: Some(status), ..$response::default() },
        }
    }};
}

impl MessagingService for Session {
    fn admit(&self, call: &Call) -> Admission {
        if let Some(reason) = self.refusal {
            self.services.shared.refusals().note(Refused::OTHER_MACHINE, self.ends.peer, &reason);
            return Admission::Now(refused(Code::Forbidden, reason.to_string()));
        }
        self.demand.note_call(call);
        self.admissions.admit(call)
    }

    fn dismissed(self: Arc<Self>) -> Answer<()> {
        async move { self.demand.until_unserved(&self.services.shared).await }.boxed()
    }

    fn end_calls(self: Arc<Self>) -> Answer<()> {
        async move {
            let clients = || self.clients.lock().all().cloned().collect();
            dismissal::end_calls(&self.services.shared, clients).await;
        }
        .boxed()
    }

    fn calls_begun(&self) {
        event_loop_tick::after_connection();
    }

    fn unreadable(&self, error: &GrpcError) {
        self.services.shared.note_unreadable(self.ends.peer, error);
    }

    fn query_route(self: Arc<Self>, call: Call, request: QueryRouteRequest) -> Answer<QueryRouteResponse> {
        let client = self.client(&call);
        let asked = Asked::new("QUERY_ROUTE", request.topic.as_ref(), None);
        async move {
            let outcome = asked.noted(&client, route::route(&client, request).await);
            answered!(QueryRouteResponse, outcome, message_queues)
        }
        .boxed()
    }

    fn query_assignment(
        self: Arc<Self>,
        call: Call,
        request: QueryAssignmentRequest,
    ) -> Answer<QueryAssignmentResponse> {
        let client = self.client(&call);
        let asked = Asked::new("QUERY_ASSIGNMENT", request.topic.as_ref(), request.group.as_ref());
        async move {
            let outcome = asked.noted(&client, route::assignment(&client, request).await);
            answered!(QueryAssignmentResponse, outcome, assignments)
        }
        .boxed()
    }

    /// Always succeeds: a client that the broker does not know yet is registered by it.
    fn heartbeat(self: Arc<Self>, call: Call, request: HeartbeatRequest) -> Answer<HeartbeatResponse> {
        let client = self.client(&call);
        let asked = Asked::new("HEARTBEAT", None, request.group.as_ref());
        async move {
            HeartbeatResponse {
                status: status_of(asked.noted(&client, heartbeat::beat(&client, request).await)),
            }
        }
        .boxed()
    }

    fn notify_client_termination(
        self: Arc<Self>,
        call: Call,
        request: NotifyClientTerminationRequest,
    ) -> Answer<NotifyClientTerminationResponse> {
        let client = self.client(&call);
        async move {
            NotifyClientTerminationResponse {
                status: status_of(heartbeat::terminate(&client, request.group).await),
            }
        }
        .boxed()
    }

    fn telemetry(
        self: Arc<Self>,
        call: Call,
        commands: Commands,
    ) -> Pieces<Result<TelemetryCommand, String>> {
        telemetry::converse(Arc::clone(&self.services.streams), self.client(&call), commands)
    }

    fn send_message(self: Arc<Self>, call: Call, request: SendMessageRequest) -> Answer<SendMessageResponse> {
        let client = self.client(&call);
        let topic = request.messages.first().and_then(|message| message.topic.as_ref());
        let asked = Asked::new("SEND_MESSAGE", topic, None);
        async move {
            let sent = asked.noted(&client, send::send(&client, request).await);
            let entries = sent.iter().flat_map(|sent| &sent.entries);
            entries.flat_map(|entry| &entry.status).for_each(|status| asked.note_status(&client, status));
            sent.unwrap_or_else(|status| SendMessageResponse { status: Some(status), entries: Vec::new() })
        }
        .boxed()
    }

    fn recall_message(
        self: Arc<Self>,
        call: Call,
        request: RecallMessageRequest,
    ) -> Answer<RecallMessageResponse> {
        let client = self.client(&call);
        let asked = Asked::new("RECALL_MESSAGE", request.topic.as_ref(), None);
        async move {
            let outcome = asked.noted(&client, send::recall(&client, request).await);
            answered!(RecallMessageResponse, outcome, message_id)
        }
        .boxed()
    }

    fn end_transaction(
        self: Arc<Self>,
        call: Call,
        request: EndTransactionRequest,
    ) -> Answer<EndTransactionResponse> {
        let client = self.client(&call);
        let asked = Asked::new("END_TRANSACTION", request.topic.as_ref(), None);
        async move {
            let outcome = asked.noted(&client, transaction::end(&client, request).await);
            EndTransactionResponse { status: status_of(outcome) }
        }
        .boxed()
    }

    fn receive_message(
        self: Arc<Self>,
        call: Call,
        request: ReceiveMessageRequest,
    ) -> Pieces<ReceiveMessageResponse> {
        receive::receive(&self.services.renewals, self.client(&call), &call, request)
    }

    fn ack_message(self: Arc<Self>, call: Call, request: AckMessageRequest) -> Answer<AckMessageResponse> {
        let client = self.client(&call);
        let asked = Asked::new("ACK_MESSAGE", request.topic.as_ref(), request.group.as_ref());
        async move {
            let answered = asked
                .noted(&client, acknowledge::acknowledge(&self.services.renewals, &client, request).await);
            answered.unwrap_or_else(|status| AckMessageResponse { status: Some(status), entries: Vec::new() })
        }
        .boxed()
    }

    /// The answer always has the handle: clients take it over before they look at the status.
    fn change_invisible_duration(
        self: Arc<Self>,
        call: Call,
        request: ChangeInvisibleDurationRequest,
    ) -> Answer<ChangeInvisibleDurationResponse> {
        let client = self.client(&call);
        let asked = Asked::new("CHANGE_INVISIBLE_DURATION", request.topic.as_ref(), request.group.as_ref());
        async move {
            let receipt_handle = request.receipt_handle.clone();
            let outcome =
                acknowledge::change_invisible_duration(&self.services.renewals, &client, request).await;
            ChangeInvisibleDurationResponse {
                status: status_of(asked.noted(&client, outcome)),
                receipt_handle,
            }
        }
        .boxed()
    }

    fn forward_message_to_dead_letter_queue(
        self: Arc<Self>,
        call: Call,
        request: ForwardMessageToDeadLetterQueueRequest,
    ) -> Answer<ForwardMessageToDeadLetterQueueResponse> {
        let client = self.client(&call);
        async move {
            let outcome =
                acknowledge::forward_to_dead_letters(&self.services.renewals, &client, request).await;
            ForwardMessageToDeadLetterQueueResponse { status: status_of(outcome) }
        }
        .boxed()
    }

    fn pull_message(self: Arc<Self>, call: Call, request: PullMessageRequest) -> Pieces<PullMessageResponse> {
        offsets::pull(self.client(&call), &call, request)
    }

    fn update_offset(
        self: Arc<Self>,
        call: Call,
        request: UpdateOffsetRequest,
    ) -> Answer<UpdateOffsetResponse> {
        let client = self.client(&call);
        let topic = request.message_queue.as_ref().and_then(|queue| queue.topic.as_ref());
        let asked = Asked::new("UPDATE_OFFSET", topic, request.group.as_ref());
        async move {
            let outcome = asked.noted(&client, offsets::update(&client, request).await);
            UpdateOffsetResponse { status: status_of(outcome) }
        }
        .boxed()
    }

    fn get_offset(self: Arc<Self>, call: Call, request: GetOffsetRequest) -> Answer<GetOffsetResponse> {
        let client = self.client(&call);
        async move { answered!(GetOffsetResponse, offsets::get(&client, request).await, offset) }.boxed()
    }

    fn query_offset(self: Arc<Self>, call: Call, request: QueryOffsetRequest) -> Answer<QueryOffsetResponse> {
        let client = self.client(&call);
        async move { answered!(QueryOffsetResponse, offsets::query(&client, request).await, offset) }.boxed()
    }

    fn sync_lite_subscription(
        self: Arc<Self>,
        call: Call,
        request: SyncLiteSubscriptionRequest,
    ) -> Answer<SyncLiteSubscriptionResponse> {
        let (client, has_id) = (self.client(&call), call.client_id().is_some());
        let asked = Asked::new("SYNC_LITE_SUBSCRIPTION", request.topic.as_ref(), request.group.as_ref());
        async move {
            let outcome = if has_id {
                lite_subscription::sync(&client, request).await
            } else {
                refused(Code::ClientIdRequired, "lite topics are subscribed by client id; set x-mq-client-id")
            };
            SyncLiteSubscriptionResponse { status: status_of(asked.noted(&client, outcome)) }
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
    use crate::test_brokers::start;

    /// An idle push consumer has a telemetry stream, and a receive for each of its queues.
    #[tokio::test(start_paused = true)]
    async fn calls_that_wait_are_small() {
        let broker = start(&[]).await;
        let parts = broker.parts();
        let local = vec![broker.local().clone()];
        let (config, runtime, network) =
            (Arc::clone(&parts.config), parts.runtime.clone(), parts.network.clone());
        let shared = Shared::new(
            GrpcParts { config, runtime, network, health: Arc::default(), push_polling_max: None },
            local,
            watch::channel(false).1,
        );
        let end = SocketAddr::from(([10, 0, 0, 7], 7));
        let session = Arc::new(Session::new(
            Services::new(Arc::new(shared)),
            Ends { peer: end, via: end, named: end, local: end },
        ));
        let receive = Arc::clone(&session).receive_message(Call::default(), ReceiveMessageRequest::default());
        let telemetry = session.telemetry(Call::default(), stream::pending().boxed());
        let bytes = [size_of_val(&*receive), size_of_val(&*telemetry)];
        assert!(bytes.iter().all(|bytes| *bytes <= 1024), "{bytes:?}");
    }
}
