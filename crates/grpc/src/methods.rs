//! Routes a call by its path to a method of `MessagingService`, or of a standard service.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use prost::Message;

use crate::budget::MemoryReservation;
use crate::call::CallContext;
use crate::error::GrpcError;
use crate::framing::{decode, decode_into};
use crate::messages::SendMessageRequest;
use crate::reply::{BoxReply, StreamingReply, TelemetryReply, UnaryReply};
use crate::request_stream::RequestReceiver;
use crate::service::{MessageStream, MessagingService, ResponseFuture};
use crate::standard::StandardMethod;

pub(crate) const SERVICE: &[u8] = b"/apache.rocketmq.v2.MessagingService/";

/// How much of an unknown path the error repeats.
const UNKNOWN_BYTES_MAX: usize = 128;

/// Serves a call whose request is one message.
type RequestHandler = fn(Arc<dyn MessagingService>, CallContext, RawRequest) -> Result<BoxReply, GrpcError>;

/// The only message of a request, and the memory that it uses.
pub(crate) struct RawRequest {
    pub(crate) message: Bytes,
    pub(crate) reservation: MemoryReservation,
}

/// How a call is served.
#[derive(Debug, Clone)]
pub(crate) enum Method {
    /// The client sends one message.
    SingleRequest(RequestHandler),
    /// Both sides send messages.
    Telemetry,
    /// A health check, or reflection.
    Standard(StandardMethod),
    /// There is no such method.
    Unknown(Box<str>),
}

impl Default for Method {
    fn default() -> Self {
        Self::Unknown(Box::default())
    }
}

impl Method {
    pub(crate) fn from_path(path: &[u8]) -> Self {
        let Some(name) = path.strip_prefix(SERVICE) else {
            return StandardMethod::from_path(path).map_or_else(|| Self::unknown(path), Self::Standard);
        };
        Self::SingleRequest(match name {
            b"QueryRoute" => |service, call, raw| unary(raw, |request| service.query_route(call, request)),
            b"Heartbeat" => |service, call, raw| unary(raw, |request| service.heartbeat(call, request)),
            b"SendMessage" => |service, call, raw| {
                // A `Vec` first grows to four, but almost every send has one message.
                let empty = SendMessageRequest { messages: Vec::with_capacity(1) };
                unary_into(empty, raw, |request| service.send_message(call, request))
            },
            b"QueryAssignment" => {
                |service, call, raw| unary(raw, |request| service.query_assignment(call, request))
            }
            b"ReceiveMessage" => {
                |service, call, raw| server_streaming(raw, |request| service.receive_message(call, request))
            }
            b"AckMessage" => |service, call, raw| unary(raw, |request| service.ack_message(call, request)),
            b"ForwardMessageToDeadLetterQueue" => |service, call, raw| {
                unary(raw, |request| service.forward_message_to_dead_letter_queue(call, request))
            },
            b"PullMessage" => {
                |service, call, raw| server_streaming(raw, |request| service.pull_message(call, request))
            }
            b"UpdateOffset" => {
                |service, call, raw| unary(raw, |request| service.update_offset(call, request))
            }
            b"GetOffset" => |service, call, raw| unary(raw, |request| service.get_offset(call, request)),
            b"QueryOffset" => |service, call, raw| unary(raw, |request| service.query_offset(call, request)),
            b"EndTransaction" => {
                |service, call, raw| unary(raw, |request| service.end_transaction(call, request))
            }
            b"Telemetry" => return Self::Telemetry,
            b"NotifyClientTermination" => {
                |service, call, raw| unary(raw, |request| service.notify_client_termination(call, request))
            }
            b"ChangeInvisibleDuration" => {
                |service, call, raw| unary(raw, |request| service.change_invisible_duration(call, request))
            }
            b"RecallMessage" => {
                |service, call, raw| unary(raw, |request| service.recall_message(call, request))
            }
            b"SyncLiteSubscription" => {
                |service, call, raw| unary(raw, |request| service.sync_lite_subscription(call, request))
            }
            _ => return Self::unknown(name),
        })
    }

    fn unknown(name: &[u8]) -> Self {
        Self::Unknown(String::from_utf8_lossy(&name[..name.len().min(UNKNOWN_BYTES_MAX)]).into())
    }
}

fn unary<Q, A>(raw: RawRequest, serve: impl FnOnce(Q) -> ResponseFuture<A>) -> Result<BoxReply, GrpcError>
where
    Q: Message + Default,
    A: Message + 'static,
{
    unary_into(Q::default(), raw, serve)
}

fn unary_into<Q, A>(
    empty: Q,
    raw: RawRequest,
    serve: impl FnOnce(Q) -> ResponseFuture<A>,
) -> Result<BoxReply, GrpcError>
where
    Q: Message,
    A: Message + 'static,
{
    let future = serve(decode_into(empty, raw.message)?);
    Ok(Box::new(UnaryReply { future, _reservation: raw.reservation }))
}

fn server_streaming<Q, A>(
    raw: RawRequest,
    serve: impl FnOnce(Q) -> MessageStream<A>,
) -> Result<BoxReply, GrpcError>
where
    Q: Message + Default,
    A: Message + 'static,
{
    let messages = serve(decode(raw.message)?);
    Ok(Box::new(StreamingReply { messages, reservation: raw.reservation, has_started: false }))
}

/// Serves a `Telemetry` call, on which client and server exchange commands.
pub(crate) fn telemetry(
    service: Arc<dyn MessagingService>,
    call: CallContext,
    commands: RequestReceiver,
) -> BoxReply {
    Box::new(TelemetryReply {
        failure: commands.failure(),
        messages: service.telemetry(call, commands.boxed()),
    })
}
