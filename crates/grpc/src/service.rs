//! The calls of `MessagingService`, as a trait.
//!
//! Always true: an outcome travels in the answer's own status. Clients take an error of gRPC itself for a broken transport.

use std::fmt::{Debug, Display};
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use net::{ConnectionAddrs, PeekedStream};

use crate::call::CallContext;
use crate::error::GrpcError;
use crate::messages::{
    AckMessageRequest, AckMessageResponse, ChangeInvisibleDurationRequest, ChangeInvisibleDurationResponse,
    EndTransactionRequest, EndTransactionResponse, ForwardMessageToDeadLetterQueueRequest,
    ForwardMessageToDeadLetterQueueResponse, GetOffsetRequest, GetOffsetResponse, HeartbeatRequest,
    HeartbeatResponse, NotifyClientTerminationRequest, NotifyClientTerminationResponse, PullMessageRequest,
    PullMessageResponse, QueryAssignmentRequest, QueryAssignmentResponse, QueryOffsetRequest,
    QueryOffsetResponse, QueryRouteRequest, QueryRouteResponse, RecallMessageRequest, RecallMessageResponse,
    ReceiveMessageRequest, ReceiveMessageResponse, SendMessageRequest, SendMessageResponse, Status,
    SyncLiteSubscriptionRequest, SyncLiteSubscriptionResponse, TelemetryCommand, UpdateOffsetRequest,
    UpdateOffsetResponse,
};

/// The answer to a call that has one.
pub type ResponseFuture<T> = BoxFuture<'static, T>;

/// The pieces of an answer. The next one is taken when the client has room for it.
pub type MessageStream<T> = BoxStream<'static, T>;

/// What a client says on its telemetry stream. It ends when the client ends its half.
pub type CommandStream = BoxStream<'static, Result<TelemetryCommand, GrpcError>>;

/// Whether a call is served. Its request is not decoded before that is known.
pub enum Admission {
    /// The outcome.
    Now(Result<(), Status>),
    /// The outcome follows. Meanwhile the client can send no more of the request than its first window.
    Later(ResponseFuture<Result<(), Status>>),
}

/// Makes the service of each connection.
pub trait Endpoint: Send + Sync + Debug + 'static {
    /// A client has connected. Its service is dropped when the connection has ended and its calls too.
    fn connected(&self, addrs: ConnectionAddrs) -> Arc<dyn MessagingService>;

    /// Serves a client that begins with a GET or HEAD request of HTTP/1. By default its connection is closed.
    fn http1(&self, _stream: PeekedStream) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }

    /// A connection is closed before its first call, because of what its client sent or for a limit.
    fn refused(&self, _peer: SocketAddr, _reason: &dyn Display) {}
}

/// Serves the calls of one connection. An answer that is dropped before its end belongs to a call that the client gave up.
#[expect(missing_docs, reason = "the names are the protocol's")]
pub trait MessagingService: Send + Sync + 'static {
    /// Decides about a call from its headers. No other method is called for one that is refused.
    fn admit(&self, call: &CallContext) -> Admission;
    /// Called when the calls that came with one read have begun.
    fn on_calls_started(&self) {}
    /// Called when a call is refused because its request cannot be read.
    fn on_unreadable(&self, _error: &GrpcError) {}
    /// Returns when the client is to reconnect. It then gets GOAWAY, and its open calls continue.
    fn reconnect_requested(self: Arc<Self>) -> ResponseFuture<()> {
        Box::pin(std::future::pending())
    }
    /// Runs after that GOAWAY, while calls are open.
    fn end_calls(self: Arc<Self>) -> ResponseFuture<()> {
        Box::pin(std::future::ready(()))
    }
    fn query_route(
        self: Arc<Self>,
        call: CallContext,
        request: QueryRouteRequest,
    ) -> ResponseFuture<QueryRouteResponse>;
    fn heartbeat(
        self: Arc<Self>,
        call: CallContext,
        request: HeartbeatRequest,
    ) -> ResponseFuture<HeartbeatResponse>;
    fn send_message(
        self: Arc<Self>,
        call: CallContext,
        request: SendMessageRequest,
    ) -> ResponseFuture<SendMessageResponse>;
    fn query_assignment(
        self: Arc<Self>,
        call: CallContext,
        request: QueryAssignmentRequest,
    ) -> ResponseFuture<QueryAssignmentResponse>;
    fn receive_message(
        self: Arc<Self>,
        call: CallContext,
        request: ReceiveMessageRequest,
    ) -> MessageStream<ReceiveMessageResponse>;
    fn ack_message(
        self: Arc<Self>,
        call: CallContext,
        request: AckMessageRequest,
    ) -> ResponseFuture<AckMessageResponse>;
    fn forward_message_to_dead_letter_queue(
        self: Arc<Self>,
        call: CallContext,
        request: ForwardMessageToDeadLetterQueueRequest,
    ) -> ResponseFuture<ForwardMessageToDeadLetterQueueResponse>;
    fn pull_message(
        self: Arc<Self>,
        call: CallContext,
        request: PullMessageRequest,
    ) -> MessageStream<PullMessageResponse>;
    fn update_offset(
        self: Arc<Self>,
        call: CallContext,
        request: UpdateOffsetRequest,
    ) -> ResponseFuture<UpdateOffsetResponse>;
    fn get_offset(
        self: Arc<Self>,
        call: CallContext,
        request: GetOffsetRequest,
    ) -> ResponseFuture<GetOffsetResponse>;
    fn query_offset(
        self: Arc<Self>,
        call: CallContext,
        request: QueryOffsetRequest,
    ) -> ResponseFuture<QueryOffsetResponse>;
    fn end_transaction(
        self: Arc<Self>,
        call: CallContext,
        request: EndTransactionRequest,
    ) -> ResponseFuture<EndTransactionResponse>;
    /// The stream stays open as long as the answer yields pieces. An `Err` ends it with "invalid argument".
    fn telemetry(
        self: Arc<Self>,
        call: CallContext,
        commands: CommandStream,
    ) -> MessageStream<Result<TelemetryCommand, String>>;
    fn notify_client_termination(
        self: Arc<Self>,
        call: CallContext,
        request: NotifyClientTerminationRequest,
    ) -> ResponseFuture<NotifyClientTerminationResponse>;
    fn change_invisible_duration(
        self: Arc<Self>,
        call: CallContext,
        request: ChangeInvisibleDurationRequest,
    ) -> ResponseFuture<ChangeInvisibleDurationResponse>;
    fn recall_message(
        self: Arc<Self>,
        call: CallContext,
        request: RecallMessageRequest,
    ) -> ResponseFuture<RecallMessageResponse>;
    fn sync_lite_subscription(
        self: Arc<Self>,
        call: CallContext,
        request: SyncLiteSubscriptionRequest,
    ) -> ResponseFuture<SyncLiteSubscriptionResponse>;
}
