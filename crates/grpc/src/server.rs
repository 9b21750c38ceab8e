//! The gRPC listener and its connections.
//!
//! One task accepts connections and owns their tasks. `stop` closes the listener, sends GOAWAY, waits for the calls in
//! flight, and then closes the connections.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use net::{AcceptedConnection, Acceptor, Network, PeekedStream, TrustedProxies};
use runtime::{abort_on_panic, inherit_simulated_process};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use crate::connections::ConnectionHandler;
use crate::error::GrpcError;

/// The ALPN name of HTTP/2. Source: RFC 9113, 3.2.
pub const HTTP2: &str = "h2";
/// How long a client may take for its first bytes.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(30);

/// How a server listens.
#[derive(Debug, Clone)]
pub struct ServerConfig {
    /// Where to listen; port 0 takes a free one.
    pub listen: SocketAddr,
    /// Connections beyond this are refused.
    pub connections_max: usize,
    /// The peers whose PROXY header names the client.
    pub trusted_proxies: TrustedProxies,
    /// How long `stop` waits for calls in flight.
    pub drain_max: Duration,
}

impl ServerConfig {
    /// A configuration with the default limits.
    pub fn new(listen: SocketAddr) -> Self {
        Self {
            listen,
            connections_max: 10_000,
            trusted_proxies: TrustedProxies::default(),
            drain_max: Duration::from_secs(3),
        }
    }
}

/// A listening gRPC server. Dropping it without [`Server::stop`] closes everything at once.
#[derive(Debug)]
pub struct Server {
    local_addr: SocketAddr,
    connections: Arc<AtomicUsize>,
    drain_max: Duration,
    stopping: watch::Sender<bool>,
    accepting: JoinHandle<()>,
}

impl Server {
    /// Binds an address of `network` and starts to accept. Must be called on a tokio runtime, which serves the connections.
    pub fn bind(
        config: ServerConfig,
        network: &Network,
        handler: ConnectionHandler,
    ) -> Result<Self, GrpcError> {
        let failed = |source| GrpcError::Bind { address: config.listen, source: Arc::new(source) };
        let listener = network.bind(config.listen).map_err(failed)?.with_alpn(HTTP2);
        let acceptor =
            Acceptor::new(listener.with_trusted_proxies(config.trusted_proxies), config.connections_max);
        let local_addr = acceptor.local_addr().map_err(failed)?;
        let (connections, drain_max) = (Arc::new(AtomicUsize::new(0)), config.drain_max);
        let (stopping, stop) = watch::channel(false);
        let open = OpenConnections { handler, count: Arc::clone(&connections), tasks: JoinSet::new() };
        let accepting = tokio::spawn(inherit_simulated_process(abort_on_panic(
            "gRPC port",
            open.serve(acceptor, stop, drain_max),
        )));
        Ok(Self { local_addr, connections, drain_max, stopping, accepting })
    }

    /// The bound address.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Connections that are open.
    pub fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }

    /// Stops accepting, waits up to `drain_max` for calls in flight, and closes the connections.
    pub async fn stop(mut self) {
        self.stopping.send_replace(true);
        // The task closes the remaining connections by itself when the time is up. Twice that time allows for an overloaded
        // machine.
        if tokio::time::timeout(self.drain_max * 2, &mut self.accepting).await.is_err() {
            tracing::warn!(address = %self.local_addr, "server did not stop in time");
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

struct OpenConnections {
    handler: ConnectionHandler,
    count: Arc<AtomicUsize>,
    tasks: JoinSet<()>,
}

impl OpenConnections {
    async fn serve(mut self, mut acceptor: Acceptor, mut stop: watch::Receiver<bool>, drain_max: Duration) {
        let endpoint = Arc::clone(&self.handler.endpoint);
        loop {
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => break,
                Some(_) = self.tasks.join_next() => {}
                accepted = acceptor.accept_with(|peer, reason| endpoint.refused(peer, &reason)) => self.admit(accepted),
            }
            self.count.store(self.tasks.len(), Ordering::Relaxed);
        }
        drop(acceptor);
        self.handler.stop();
        let drained = async { while self.tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(drain_max, drained).await.is_err() {
            tracing::info!(left = self.tasks.len(), "closing connections that still have calls in flight");
            self.tasks.shutdown().await;
        }
        self.count.store(0, Ordering::Relaxed);
    }

    fn admit(&mut self, AcceptedConnection { stream, permit }: AcceptedConnection) {
        let handler = self.handler.clone();
        self.tasks.spawn(inherit_simulated_process(async move {
            let _permit = permit;
            let peer = stream.peer();
            // If this process is killed, the client gets a TCP reset and fails its calls at once.
            stream.reset_if_killed();
            let peeked = tokio::select! {
                biased;
                peeked = tokio::time::timeout(FIRST_BYTES_TIMEOUT, PeekedStream::peek(stream)) => peeked,
                // A connection that has sent nothing has no call to wait for.
                () = handler.wait_for_stop() => return,
            };
            match peeked {
                Ok(Ok(peeked)) => handler.serve(peeked).await,
                // The errors of TLS and of the PROXY protocol.
                Ok(Err(error)) if error.kind() == std::io::ErrorKind::InvalidData => {
                    handler.endpoint.refused(peer, &error);
                }
                Ok(Err(error)) => tracing::debug!(%peer, %error, "connection broke"),
                Err(_) => tracing::info!(%peer, "closing connection: timed out before its first bytes"),
            }
        }));
    }
}
