//! Sockets for the remoting protocol: server, connection, client.
//!
//! One task per connection reads and writes it. A [`Handler`] gets the requests of one read together; replies are
//! queued on the [`Connection`] from any thread, in any order, and leave together in one write. Everything that a peer
//! can make grow has a limit ([`ConnectionLimits`]). The broker and the name server listen through [`Server`]; clients,
//! and the broker towards name servers, call through [`RemotingClient`].

mod call_table;
mod client;
mod connection;
mod driver;
mod error;
pub mod event_loop_tick;
mod handler;
mod inbound;
mod limits;
mod member_check;
mod memory;
mod outbound;
mod server;
pub mod write_batching;

pub use client::{ClientConfig, RemotingClient};
pub use connection::{Call, Connection, ResponseReservation, next_connection_id};
pub use error::RemotingError;
pub use handler::{Handler, NoRequests};
pub use limits::{ConnectionLimits, FRAME_BYTES_PER_SECOND};
pub use server::{Server, ServerConfig};
