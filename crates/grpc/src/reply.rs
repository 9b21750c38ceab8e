//! The kinds of reply to a call: unary, streaming, or an error.

use std::task::{Context, Poll, ready};

use futures_util::StreamExt;
use prost::Message;

use crate::budget::{MemoryClass, MemoryReservation};
use crate::error::{GrpcError, GrpcStatus};
use crate::http2::ResponseWriter;
use crate::messages::{Code, Status, TelemetryCommand};
use crate::request_stream::StreamFailure;
use crate::service::{MessageStream, ResponseFuture};

/// A response being produced. Dropping it early cancels the call.
pub(crate) trait Reply: Send {
    /// Writes the next message, or the end, or both. Ready when something was written.
    fn poll_write(&mut self, cx: &mut Context<'_>, writer: &mut ResponseWriter<'_>) -> Poll<()>;
}

pub(crate) type BoxReply = Box<dyn Reply>;

pub(crate) struct UnaryReply<A> {
    pub(crate) future: ResponseFuture<A>,
    /// Charges the memory budget for the request, until the response is written.
    pub(crate) _reservation: MemoryReservation,
}

impl<A: Message> Reply for UnaryReply<A> {
    fn poll_write(&mut self, cx: &mut Context<'_>, writer: &mut ResponseWriter<'_>) -> Poll<()> {
        let message = ready!(self.future.as_mut().poll(cx));
        writer.write_message(&message);
        writer.finish(GrpcStatus::Ok, "");
        Poll::Ready(())
    }
}

pub(crate) struct StreamingReply<A> {
    pub(crate) messages: MessageStream<A>,
    /// Charges the memory budget for the request, until the last message is written.
    pub(crate) reservation: MemoryReservation,
    /// Whether the stream has been polled.
    pub(crate) has_started: bool,
}

impl<A: Message> Reply for StreamingReply<A> {
    fn poll_write(&mut self, cx: &mut Context<'_>, writer: &mut ResponseWriter<'_>) -> Poll<()> {
        // Growing by 0 only checks the budget. Do so at the first poll: calls from the same read may have filled it.
        if !std::mem::replace(&mut self.has_started, true)
            && let Err(error) = self.reservation.try_grow(0, MemoryClass::LongLived)
        {
            return ErrorReply(error).poll_write(cx, writer);
        }
        match poll_next_message(&mut self.messages, cx, writer) {
            Poll::Ready(Some(message)) => writer.write_message(&message),
            Poll::Ready(None) => writer.finish(GrpcStatus::Ok, ""),
            Poll::Pending => return Poll::Pending,
        }
        Poll::Ready(())
    }
}

pub(crate) struct TelemetryReply {
    pub(crate) messages: MessageStream<Result<TelemetryCommand, String>>,
    /// Why a command of the client could not be read.
    pub(crate) failure: StreamFailure,
}

impl Reply for TelemetryReply {
    fn poll_write(&mut self, cx: &mut Context<'_>, writer: &mut ResponseWriter<'_>) -> Poll<()> {
        match poll_next_message(&mut self.messages, cx, writer) {
            Poll::Ready(Some(Ok(command))) => writer.write_message(&command),
            Poll::Ready(end) => match (self.failure.get(), end) {
                (Some(error), _) => writer.finish(error.status(), &error.to_string()),
                (None, Some(Err(reason))) => {
                    tracing::debug!(reason, "refused a telemetry stream");
                    writer.finish(GrpcStatus::InvalidArgument, &reason);
                }
                (None, _) => writer.finish(GrpcStatus::Ok, ""),
            },
            Poll::Pending => return Poll::Pending,
        }
        Poll::Ready(())
    }
}

/// Polls the next message, and sends the response headers if it is pending.
pub(crate) fn poll_next_message<A>(
    messages: &mut MessageStream<A>,
    cx: &mut Context<'_>,
    writer: &mut ResponseWriter<'_>,
) -> Poll<Option<A>> {
    let message = messages.poll_next_unpin(cx);
    if message.is_pending() {
        writer.write_headers();
    }
    message
}

/// A response with only a status, which is the first field of every response type.
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct StatusOnly {
    #[prost(message, optional, tag = "1")]
    status: Option<Status>,
}

/// The reply to a call that was not admitted.
pub(crate) struct StatusReply(pub(crate) Status);

impl Reply for StatusReply {
    fn poll_write(&mut self, _: &mut Context<'_>, writer: &mut ResponseWriter<'_>) -> Poll<()> {
        writer.write_message(&StatusOnly { status: Some(std::mem::take(&mut self.0)) });
        writer.finish(GrpcStatus::Ok, "");
        Poll::Ready(())
    }
}

/// The reply to a call that failed with a [`GrpcError`].
pub(crate) struct ErrorReply(pub(crate) GrpcError);

impl Reply for ErrorReply {
    fn poll_write(&mut self, cx: &mut Context<'_>, writer: &mut ResponseWriter<'_>) -> Poll<()> {
        let text = self.0.to_string();
        let code = match self.0 {
            GrpcError::TooLong { .. } | GrpcError::DecodesTooLarge { .. } => Code::PayloadTooLarge,
            GrpcError::OverBudget => Code::TooManyRequests,
            _ => {
                writer.finish(self.0.status(), &text);
                return Poll::Ready(());
            }
        };
        StatusReply(Status::new(code, text)).poll_write(cx, writer)
    }
}

pub(crate) struct UnknownMethodReply(pub(crate) Box<str>);

impl Reply for UnknownMethodReply {
    fn poll_write(&mut self, _: &mut Context<'_>, writer: &mut ResponseWriter<'_>) -> Poll<()> {
        writer.finish(GrpcStatus::Unimplemented, &format!("unknown method {}", self.0));
        Poll::Ready(())
    }
}
