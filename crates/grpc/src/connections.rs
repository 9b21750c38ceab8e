//! Serves HTTP/2 connections, whichever port accepted them.
//!
//! Invariant: each connection has a limit of concurrent calls, and all share one memory budget. Pings detect dead
//! clients. After [`ConnectionHandler::stop`], clients get a GOAWAY, and calls in flight complete.

use std::future::poll_fn;
use std::sync::Arc;

use net::PeekedStream;
use tokio::sync::watch;

use crate::budget::MemoryAccount;
use crate::http2::{CloseReason, Connection};
use crate::service::{Endpoint, MessagingService};
use crate::standard::HealthService;

/// The limits of requests.
#[derive(Debug, Clone, Copy)]
pub struct RequestLimits {
    /// The maximum size of a request message.
    pub message_bytes_max: usize,
    /// The memory budget of all connections. One connection gets half of it for large requests.
    pub memory_bytes_max: usize,
}

impl Default for RequestLimits {
    fn default() -> Self {
        Self { message_bytes_max: 8 << 20, memory_bytes_max: 512 << 20 }
    }
}

/// Serves connections. Clones share the limits and the shutdown state.
#[derive(Debug, Clone)]
pub struct ConnectionHandler {
    pub(crate) endpoint: Arc<dyn Endpoint>,
    message_bytes_max: usize,
    budget: Arc<MemoryAccount>,
    health: HealthService,
    /// True after [`Self::stop`].
    stopping: watch::Sender<bool>,
}

impl ConnectionHandler {
    /// Creates a handler that passes each connection's calls to a service of `endpoint`.
    pub fn new(endpoint: Arc<dyn Endpoint>, limits: RequestLimits) -> Self {
        Self {
            endpoint,
            message_bytes_max: limits.message_bytes_max,
            budget: Arc::new(MemoryAccount::new(limits.memory_bytes_max)),
            health: HealthService::default(),
            stopping: watch::Sender::new(false),
        }
    }

    /// Serves a connection until it ends.
    pub async fn serve(self, stream: PeekedStream) {
        if stream.is_http1() {
            return self.endpoint.http1(stream).await;
        }
        let (peer, stop) = (stream.peer(), self.stopping.subscribe());
        if !stream.is_http2() {
            self.endpoint.refused(peer, &"this is the gRPC port, but the client uses another protocol");
            return tracing::info!(%peer, "closing connection: the client does not use gRPC");
        }
        let service = self.endpoint.connected(stream.addrs());
        let env = CallEnvironment {
            service: Arc::clone(&service),
            health: self.health.clone(),
            message_bytes_max: self.message_bytes_max,
            account: self.budget.for_new_connection(),
        };
        // Unboxed, the future would store the connection twice: as an argument, and where it is polled.
        let end = serve(Box::new(Connection::new(stream, env)), service, stop).await;
        tracing::debug!(%peer, %end, "connection ended");
    }

    /// The bytes of the budget that are in use, without the first 32 KiB or so of each connection.
    pub fn memory_bytes(&self) -> usize {
        self.budget.total_used()
    }

    pub(crate) async fn wait_for_stop(&self) {
        // Cannot fail: `self` holds a sender.
        let _ = self.stopping.subscribe().wait_for(|stop| *stop).await;
    }

    /// Fails health checks from now on, so that balancers send new calls elsewhere. Calls are still served.
    pub fn drain(&self) {
        self.health.drain();
    }

    /// Starts a graceful shutdown of all connections.
    pub fn stop(&self) {
        self.health.stop();
        self.stopping.send_replace(true);
    }
}

async fn serve(
    mut connection: Box<Connection>,
    service: Arc<dyn MessagingService>,
    mut stop: watch::Receiver<bool>,
) -> CloseReason {
    let is_reconnect = tokio::select! {
        biased;
        end = poll_fn(|cx| connection.poll(cx)) => return end,
        _ = stop.wait_for(|stop| *stop) => false,
        () = Arc::clone(&service).reconnect_requested() => true,
    };
    connection.stop();
    if is_reconnect {
        tokio::select! {
            biased;
            end = poll_fn(|cx| connection.poll(cx)) => return end,
            () = service.end_calls() => {}
        }
    }
    poll_fn(|cx| connection.poll(cx)).await
}

/// What the calls of one connection need.
pub(crate) struct CallEnvironment {
    pub(crate) service: Arc<dyn MessagingService>,
    pub(crate) health: HealthService,
    pub(crate) message_bytes_max: usize,
    pub(crate) account: Arc<MemoryAccount>,
}
