//! The gRPC server and its HTTP/2, as clients see them.

mod http2;
mod hyper_client;
mod limits;
mod read_receipts;
mod server;
mod standard;
mod support;
