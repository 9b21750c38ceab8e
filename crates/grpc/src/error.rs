//! Errors of the gRPC transport, and their status codes.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

/// An error of the gRPC server or client.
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
    /// A message would need too much memory when decompressed or decoded.
    #[error("the decoded request would exceed {max} bytes; send fewer or smaller entries")]
    DecodesTooLarge {
        /// The limit.
        max: usize,
    },
    /// A message uses an unsupported compression.
    #[error("unsupported grpc-encoding; use gzip or none")]
    EncodingUnknown,
    /// A message is incomplete or missing.
    #[error("a message is truncated after {bytes} bytes")]
    Truncated {
        /// The bytes received.
        bytes: usize,
    },
    /// A message cannot be decoded.
    #[error("malformed message: {0}")]
    Malformed(Arc<str>),
    /// The connection broke.
    #[error("the connection broke: {0}")]
    Broken(Arc<str>),
    /// The connection may hold no more of the memory budget.
    #[error("this connection has used up its share of the server's memory budget; try again later")]
    OverBudget,
    /// The call's `grpc-timeout` has expired.
    #[error("the call's grpc-timeout has expired")]
    DeadlineExceeded,
    /// The client does not finish its request.
    #[error("the request is still incomplete after {seconds} s")]
    Stalled {
        /// The limit.
        seconds: u64,
    },
    /// The server is shutting down, and no longer waits for the request.
    #[error("the server is shutting down; use another endpoint")]
    Stopping,
    /// A health check names a service that does not exist.
    #[error("unknown service; an empty name checks the endpoint as a whole")]
    ServiceUnknown,
    /// The server ended a call with a gRPC error status.
    #[error("gRPC status {status}: {message}")]
    Refused {
        /// The gRPC status code.
        status: i32,
        /// The text.
        message: Arc<str>,
    },
}

/// A gRPC-level status. Most RocketMQ errors travel in the response message instead, because clients treat any of these
/// but `Ok` as a transport failure. Source: gRPC, "Status codes and their use".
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
    /// The server is shutting down.
    Unavailable = 14,
}

impl From<prost::DecodeError> for GrpcError {
    fn from(error: prost::DecodeError) -> Self {
        Self::Malformed(error.to_string().into())
    }
}

impl GrpcError {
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
