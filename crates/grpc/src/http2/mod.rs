//! A server of HTTP/2 for gRPC: one task serves a connection and all its calls.
//!
//! [`Connection`] reads, writes and keeps the time. [`protocol`] holds the rules without I/O: it takes bytes and begins calls, and
//! their answers become bytes. The layers below have a job each: [`frame_decoder`] cuts bytes into frames, [`hpack`] reads headers,
//! [`windows`] counts what may be sent, [`response_writer`] writes answers, [`deadlines`] ends calls that take too long,
//! [`read_receipts`] learns which responses the client has read.
//!
//! Always true: a connection without traffic has no buffer. What a client can make grow has a limit, and what it does wrong ends its
//! stream or its connection with the code of RFC 9113.

mod buffer_pool;
mod connection;
mod flood_limiter;
mod frame;
mod frame_decoder;
mod hpack;
mod protocol;
mod response_writer;
mod settings;
mod streams;
mod wake_queue;
mod windows;

pub(crate) use connection::{CloseReason, Connection};
pub(crate) use response_writer::ResponseWriter;
pub(crate) use settings::HEADER_BYTES_MAX;
