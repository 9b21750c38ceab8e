//! What can go wrong at the port and on the wire.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

/// An error of this crate.
#[derive(Debug, Clone, thiserror::Error)]
pub enum GrpcError {
    /// The port cannot be bound.
    #[error("cannot listen on {address}: {source}")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The system's error.
        source: Arc<io::Error>,
    },
    /// A message is longer than allowed.
    #[error("a message of {bytes} bytes is longer than {max}")]
    TooLong {
        /// Its length.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// A message is short, and expands too much.
    #[error("the request takes more than {max} bytes when it is decoded; send fewer or smaller entries")]
    DecodesTooLarge {
        /// The limit.
        max: usize,
    },
    /// A message is compressed in a way that this end does not know.
    #[error("unsupported grpc-encoding; use gzip or none")]
    EncodingUnknown,
    /// A message ends before its length, or there is none.
    #[error("a message ends after {bytes} bytes")]
    Truncated {
        /// The bytes that came.
        bytes: usize,
    },
    /// A message does not have the form of its type.
    #[error("a malformed message: {0}")]
    Malformed(Arc<str>),
    /// The connection broke.
    #[error("the connection broke: {0}")]
    Broken(Arc<str>),
    /// The connection may hold no more of the memory budget.
    #[error("this connection has used its part of the server's memory budget; try again later")]
    OverBudget,
    /// The time that the client named for its call is over.
    #[error("the call's grpc-timeout has passed")]
    DeadlineExceeded,
    /// The client does not finish its request.
    #[error("the request is unfinished after {seconds} s")]
    Stalled {
        /// The limit.
        seconds: u64,
    },
    /// The server stops, and waits no longer for a request.
    #[error("the server is shutting down; use another endpoint")]
    Stopping,
    /// A health check names a service that does not exist.
    #[error("unknown service; an empty name checks the endpoint as a whole")]
    ServiceUnknown,
    /// The server ended a call with an error of gRPC.
    #[error("gRPC status {status}: {message}")]
    Refused {
        /// gRPC's number.
        status: i32,
        /// The text.
        message: Arc<str>,
    },
}

/// How a call ends in gRPC itself. Most errors of RocketMQ travel in the answer instead, because clients take any of these but
/// `Ok` for a broken transport. Source: gRPC, "Status codes and their use".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i32)]
pub enum GrpcStatus {
    /// Success.
    Ok = 0,
    /// The client sent something wrong.
    InvalidArgument = 3,
    /// The call took too long.
    DeadlineExceeded = 4,
    /// The request names something that does not exist.
    NotFound = 5,
    /// A limit is reached.
    ResourceExhausted = 8,
    /// There is no such method.
    Unimplemented = 12,
    /// A message could not be read.
    Internal = 13,
    /// The server stops.
    Unavailable = 14,
}

impl From<prost::DecodeError> for GrpcError {
    fn from(error: prost::DecodeError) -> Self {
        Self::Malformed(error.to_string().into())
    }
}

impl GrpcError {
    /// The status for a call that ends with this error.
    pub(crate) fn status(&self) -> GrpcStatus {
        match self {
            Self::TooLong { .. } | Self::DecodesTooLarge { .. } | Self::OverBudget => {
                GrpcStatus::ResourceExhausted
            }
            Self::ServiceUnknown => GrpcStatus::NotFound,
            Self::EncodingUnknown => GrpcStatus::Unimplemented,
            Self::DeadlineExceeded | Self::Stalled { .. } => GrpcStatus::DeadlineExceeded,
            Self::Broken(_) | Self::Bind { .. } | Self::Stopping => GrpcStatus::Unavailable,
            Self::Truncated { .. } | Self::Malformed(_) | Self::Refused { .. } => GrpcStatus::Internal,
        }
    }
}
