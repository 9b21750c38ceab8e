//! RocketMQ's protocol for gRPC: its messages, a server, and a small client.
//!
//! [`messages`] holds what is on the wire, [`MessagingService`] the calls. [`Server`] listens; [`ConnectionHandler`]
//! serves what this or another port accepted, and hands the calls of each connection to the service that an [`Endpoint`] made for
//! it. This crate knows nothing of topics and groups.

mod budget;
mod call;
mod client;
mod compression;
mod connections;
mod decoded_size;
mod error;
mod framing;
mod http2;
pub mod messages;
mod methods;
mod reply;
mod request_head;
mod request_stream;
mod server;
mod service;
mod standard;

pub use budget::{MemoryClass, MemoryReservation};
pub use call::{CallContext, ReadReceipt};
pub use client::{Client, ResponseStream};
pub use connections::{ConnectionHandler, RequestLimits};
pub use error::{GrpcError, GrpcStatus};
pub use net::ConnectionAddrs;
pub use server::{HTTP2, Server, ServerConfig};
pub use service::{Admission, CommandStream, Endpoint, MessageStream, MessagingService, ResponseFuture};
