//! The interface between sockets and the code that answers requests: the broker, the name server, a client.

use std::fmt::Display;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use net::PeekedStream;
use protocol::RemotingCommand;

use crate::connection::Connection;

/// Answers requests.
///
/// `handle` runs on the connection's own task, so it must not block. Work that waits is handed to another thread, and
/// the reply leaves through [`Connection::send`] whenever it is ready, from any thread, in any order. Replies that are
/// queued before `handle` returns leave together in one write.
pub trait Handler: Send + Sync + 'static {
    /// Takes the requests of one read, in the order in which they were sent.
    ///
    /// Every request that is not one-way must be answered sooner or later, or its connection closed. Bodies and header
    /// texts are slices of the read buffer: to keep a request for long, keep its parsed form or a copy, and not the
    /// command. Commands left in `requests` are dropped.
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>);

    /// Whether this first request of a connection is that of another server of the cluster. Only a port with
    /// [`ServerConfig::has_member_permits`](crate::ServerConfig::has_member_permits) asks, and only at its limit of connections.
    fn is_member_request(&self, first: &RemotingCommand) -> bool {
        let _ = first;
        false
    }

    /// Whether [`Self::serve_http`] gets a client that sends these bytes in place of a frame.
    fn accepts_http(&self, first: &[u8]) -> bool {
        net::is_http2(first)
    }

    /// Serves a client that speaks HTTP, on the task of its connection, which counts as ended. `None` closes it.
    fn serve_http(&self, stream: PeekedStream) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
        let _ = stream;
        None
    }

    /// Called when a connection is closed because of what its peer sent, or for a limit. The peer gets no response that says so.
    fn refused(&self, peer: SocketAddr, reason: &dyn Display) {
        let _ = (peer, reason);
    }

    /// Called once for each connection after it has ended, and after its last `handle`.
    fn closed(&self, connection: &Arc<Connection>) {
        let _ = connection;
    }
}

/// Drops every request: for clients whose peers send none.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoRequests;

impl Handler for NoRequests {
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        tracing::debug!(peer = %connection.peer(), requests = requests.len(), "requests nobody answers");
    }
}
