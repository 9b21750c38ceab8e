//! gRPC's standard services: health checks and server reflection.
//!
//! Invariant: they need no authentication, accept only short requests, and never delay a shutdown. Errors are gRPC
//! statuses.

mod health;
mod reflection;

use std::task::{Context, Poll, ready};

use futures_util::{Stream, StreamExt, stream};
use prost::Message;

pub(crate) use health::HealthService;

use crate::error::{GrpcError, GrpcStatus};
use crate::http2::ResponseWriter;
use crate::reply::{BoxReply, Reply, poll_next_message};
use crate::request_stream::RequestReceiver;
use crate::service::MessageStream;

/// The size limit of a request, which holds only a service, symbol or file name.
pub(crate) const STANDARD_MESSAGE_BYTES_MAX: usize = 4096;

#[derive(Debug, Clone, Copy)]
pub(crate) enum StandardMethod {
    HealthCheck,
    HealthWatch,
    Reflection,
}

impl StandardMethod {
    pub(crate) fn from_path(path: &[u8]) -> Option<Self> {
        match path {
            b"/grpc.health.v1.Health/Check" => Some(Self::HealthCheck),
            b"/grpc.health.v1.Health/Watch" => Some(Self::HealthWatch),
            b"/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
            | b"/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo" => Some(Self::Reflection),
            _ => None,
        }
    }

    pub(crate) fn serve(self, health: &HealthService, requests: RequestReceiver) -> BoxReply {
        match self {
            Self::HealthCheck => reply(stream::once(health.clone().check(decoded(requests)))),
            Self::HealthWatch => reply(health.until_stop(health.clone().watch(decoded(requests)))),
            Self::Reflection => {
                reply(health.until_stop(decoded(requests).map(|request| request.map(reflection::respond))))
            }
        }
    }
}

/// Ends a call before its request is read.
pub(crate) fn error_reply(error: GrpcError) -> BoxReply {
    reply::<()>(stream::iter([Err(error)]))
}

fn decoded<Q: Message + Default + 'static>(requests: RequestReceiver) -> MessageStream<Result<Q, GrpcError>> {
    stream::poll_fn(move |cx| requests.poll_message(cx, "")).boxed()
}

fn reply<A: Message + 'static>(
    responses: impl Stream<Item = Result<A, GrpcError>> + Send + 'static,
) -> BoxReply {
    Box::new(StandardReply(responses.boxed()))
}

/// Responses up to the first error.
struct StandardReply<A>(MessageStream<Result<A, GrpcError>>);

impl<A: Message> Reply for StandardReply<A> {
    fn poll_write(&mut self, cx: &mut Context<'_>, writer: &mut ResponseWriter<'_>) -> Poll<()> {
        match ready!(poll_next_message(&mut self.0, cx, writer)) {
            Some(Ok(response)) => writer.write_message(&response),
            Some(Err(error)) => writer.finish(error.status(), &error.to_string()),
            None => writer.finish(GrpcStatus::Ok, ""),
        }
        Poll::Ready(())
    }
}
