//! An echo service on an in-memory network.

#![allow(dead_code, reason = "each test uses a part")]

pub mod fuzz;
pub mod raw;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream};
use grpc::messages::*;
use grpc::{
    Admission, CallContext, CommandStream, ConnectionAddrs, ConnectionHandler, Endpoint, GrpcError,
    MessageStream, MessagingService, ReadReceipt, RequestLimits, ResponseFuture,
};
use grpc::{Server, ServerConfig};
use net::{MemoryNetwork, Network};

#[derive(Debug, Clone, Default)]
pub struct EchoService {
    /// Held by each heartbeat that is being served.
    pub in_flight: Arc<()>,
    /// The number of messages that consumers were given.
    pub delivered: Arc<AtomicUsize>,
    /// The read receipts of the client `watched`.
    pub read_receipts: Arc<Mutex<Vec<Option<ReadReceipt>>>>,
}

impl Endpoint for EchoService {
    fn connected(&self, _: ConnectionAddrs) -> Arc<dyn MessagingService> {
        Arc::new(self.clone())
    }
}

/// Methods that hold their request for a second, and return an empty response.
macro_rules! default_responses {
    ($($name:ident $request:ident $response:ident,)*) => {
        $(fn $name(self: Arc<Self>, _: CallContext, request: $request) -> ResponseFuture<$response> {
            tokio::time::sleep(Duration::from_secs(1)).map(move |()| { let _request = request; $response::default() }).boxed()
        })*
    };
}

impl MessagingService for EchoService {
    /// Refuses the client `stranger`, and decides about `late` and `late stranger` after a second.
    fn admit(&self, call: &CallContext) -> Admission {
        let id = call.client_id().unwrap_or_default();
        let result = if id.ends_with("stranger") { Err(Status::new(Code::Unauthorized, id)) } else { Ok(()) };
        if !id.starts_with("late") {
            return Admission::Now(result);
        }
        Admission::Later(tokio::time::sleep(Duration::from_secs(1)).map(|()| result).boxed())
    }

    default_responses! {
        query_route QueryRouteRequest QueryRouteResponse,
        query_assignment QueryAssignmentRequest QueryAssignmentResponse,
        ack_message AckMessageRequest AckMessageResponse,
        forward_message_to_dead_letter_queue
            ForwardMessageToDeadLetterQueueRequest ForwardMessageToDeadLetterQueueResponse,
        update_offset UpdateOffsetRequest UpdateOffsetResponse,
        get_offset GetOffsetRequest GetOffsetResponse,
        query_offset QueryOffsetRequest QueryOffsetResponse,
        end_transaction EndTransactionRequest EndTransactionResponse,
        notify_client_termination NotifyClientTerminationRequest NotifyClientTerminationResponse,
        change_invisible_duration ChangeInvisibleDurationRequest ChangeInvisibleDurationResponse,
        recall_message RecallMessageRequest RecallMessageResponse,
        sync_lite_subscription SyncLiteSubscriptionRequest SyncLiteSubscriptionResponse,
    }

    /// Responds with the client's id, after as many milliseconds as the group name gives.
    fn heartbeat(
        self: Arc<Self>,
        call: CallContext,
        request: HeartbeatRequest,
    ) -> ResponseFuture<HeartbeatResponse> {
        let in_flight = Arc::clone(&self.in_flight);
        async move {
            let _in_flight = in_flight;
            let ms = request.group.map_or(0, |group| group.name.parse::<u32>().unwrap_or(0));
            tokio::time::sleep(Duration::from_millis(ms.into())).await;
            HeartbeatResponse { status: Some(Status::new(Code::Ok, call.client_id().unwrap_or_default())) }
        }
        .boxed()
    }

    /// Responds with the length of each body.
    fn send_message(
        self: Arc<Self>,
        _: CallContext,
        request: SendMessageRequest,
    ) -> ResponseFuture<SendMessageResponse> {
        let entry = |message: &Message| SendResultEntry {
            offset: message.body.len() as i64,
            ..SendResultEntry::default()
        };
        let entries = request.messages.iter().map(entry).collect();
        async { SendMessageResponse { status: Some(Status::ok()), entries } }.boxed()
    }

    /// Responds with `batch_size` messages, at most 64.
    fn receive_message(
        self: Arc<Self>,
        call: CallContext,
        request: ReceiveMessageRequest,
    ) -> MessageStream<ReceiveMessageResponse> {
        if call.client_id() == Some("watched") {
            self.read_receipts.lock().unwrap().push(call.read_receipt());
        }
        let message = Message { body: vec![7; 100_000].into(), ..Message::default() };
        let delivered = Arc::clone(&self.delivered);
        let to_response = move |_| {
            delivered.fetch_add(1, Ordering::Relaxed);
            let content = receive_message_response::Content::Message(Box::new(message.clone()));
            ReceiveMessageResponse { content: Some(content) }
        };
        stream::iter(0..request.batch_size.min(64)).map(to_response).boxed()
    }

    fn pull_message(
        self: Arc<Self>,
        _: CallContext,
        _: PullMessageRequest,
    ) -> MessageStream<PullMessageResponse> {
        stream::empty().boxed()
    }

    /// Returns each command, and refuses one without a status.
    fn telemetry(
        self: Arc<Self>,
        _: CallContext,
        commands: CommandStream,
    ) -> MessageStream<Result<TelemetryCommand, String>> {
        let echo = |command: Result<TelemetryCommand, GrpcError>| match command {
            Ok(command) if command.status.is_some() => Ok(command),
            _ => Err("no status".to_owned()),
        };
        commands.map(echo).boxed()
    }
}

/// A server of [`EchoService`].
pub fn serve(limits: RequestLimits) -> (Server, Network) {
    serve_with(EchoService::default(), limits)
}

/// Like [`serve`], with the test's own [`EchoService`].
pub fn serve_with(echo: EchoService, limits: RequestLimits) -> (Server, Network) {
    serve_connections(ConnectionHandler::new(Arc::new(echo), limits))
}

/// Like [`serve`], with the test's own [`ConnectionHandler`].
pub fn serve_connections(connections: ConnectionHandler) -> (Server, Network) {
    let network = Network::Memory { network: MemoryNetwork::new(1), host: IpAddr::V4(Ipv4Addr::LOCALHOST) };
    let config = ServerConfig {
        drain_max: Duration::from_secs(30),
        ..ServerConfig::new("127.0.0.1:0".parse().unwrap())
    };
    (Server::bind(config, &network, connections).unwrap(), network)
}
