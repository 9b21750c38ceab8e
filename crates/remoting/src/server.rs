//! A listening port and its connections.
//!
//! One task accepts connections and owns their tasks. `stop` is graceful: it stops accepting and reading, waits for the
//! pending responses, and closes.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use net::{AcceptedConnection, Acceptor, Network, TrustedProxies};
use runtime::{abort_on_panic, inherit_simulated_process};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use crate::connection::{Connection, ConnectionSide};
use crate::driver;
use crate::error::RemotingError;
use crate::handler::Handler;
use crate::limits::ConnectionLimits;
use crate::member_check::{MEMBER_PERMITS, MemberCheck, UNIDENTIFIED_MAX};
use crate::memory::MemoryTotals;

/// How a server listens.
#[derive(Debug, Clone)]
pub struct ServerConfig {
    /// Where to listen; port 0 picks a free one.
    pub listen: SocketAddr,
    /// Connections beyond this are refused.
    pub connections_max: usize,
    /// Whether other servers of the cluster may connect beyond `connections_max`, so that clients cannot lock them out.
    pub has_member_permits: bool,
    /// The peers whose PROXY header is trusted to give the client's address.
    pub trusted_proxies: TrustedProxies,
    /// The ALPN protocol, such as `h2`. If set, clients that request only other protocols are refused.
    pub tls_protocol: Option<&'static str>,
    /// Limits of each connection.
    pub limits: ConnectionLimits,
    /// How long `stop` waits for pending responses.
    pub drain_max: Duration,
}

impl ServerConfig {
    /// A configuration with a broker's default limits.
    pub fn new(listen: SocketAddr) -> Self {
        Self {
            listen,
            connections_max: 10_000,
            has_member_permits: false,
            trusted_proxies: TrustedProxies::default(),
            tls_protocol: None,
            limits: ConnectionLimits::default(),
            drain_max: Duration::from_secs(3),
        }
    }
}

/// A server. Dropping it without [`Server::stop`] closes everything at once.
#[derive(Debug)]
pub struct Server {
    local_addr: SocketAddr,
    connections: Arc<AtomicUsize>,
    drain_max: Duration,
    stopping: watch::Sender<bool>,
    ip_to_reset: watch::Sender<Option<IpAddr>>,
    accept_task: JoinHandle<()>,
}

impl Server {
    /// Binds an address of `network` and starts to accept. Must be called on a tokio runtime, which serves the connections.
    pub fn bind(
        config: ServerConfig,
        network: &Network,
        handler: Arc<dyn Handler>,
    ) -> Result<Self, RemotingError> {
        let failed = |source| RemotingError::Bind { address: config.listen, source: Arc::new(source) };
        let mut listener = network.bind(config.listen).map_err(failed)?;
        if let Some(protocol) = config.tls_protocol {
            listener = listener.with_alpn(protocol);
        }
        let acceptor =
            Acceptor::new(listener.with_trusted_proxies(config.trusted_proxies), config.connections_max)
                .with_spare_permits(if config.has_member_permits { MEMBER_PERMITS } else { 0 });
        let local_addr = acceptor.local_addr().map_err(failed)?;
        let connections = Arc::new(AtomicUsize::new(0));
        let drain_max = config.drain_max;
        let (stopping, stop) = watch::channel(false);
        let ip_to_reset = watch::Sender::new(None);
        let open = OpenConnections {
            limits: config.limits,
            handler,
            memory: Arc::default(),
            count: connections.clone(),
            tasks: JoinSet::new(),
            by_id: BTreeMap::new(),
            unidentified: VecDeque::new(),
            ip_to_reset: ip_to_reset.subscribe(),
        };
        let accept_task = tokio::spawn(inherit_simulated_process(abort_on_panic(
            "remoting port",
            open.serve(acceptor, stop, drain_max),
        )));
        Ok(Self { local_addr, connections, drain_max, stopping, ip_to_reset, accept_task })
    }

    /// The bound address.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// The number of open connections.
    pub fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }

    /// Resets the connections that were accepted on `ip`, such as a virtual IP that is about to move to another machine. New
    /// connections are still accepted.
    pub fn reset_connections_at_ip(&self, ip: IpAddr) {
        self.ip_to_reset.send_replace(Some(ip));
    }

    /// Stops accepting and reading, waits up to `drain_max` for pending responses, and closes all connections.
    pub async fn stop(mut self) {
        self.stopping.send_replace(true);
        // The accept task closes the remaining connections after `drain_max`. Twice that allows for an overloaded machine.
        if tokio::time::timeout(self.drain_max * 2, &mut self.accept_task).await.is_err() {
            tracing::warn!(address = %self.local_addr, "server did not stop in time");
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.accept_task.abort();
    }
}

struct OpenConnections {
    limits: ConnectionLimits,
    handler: Arc<dyn Handler>,
    memory: Arc<MemoryTotals>,
    count: Arc<AtomicUsize>,
    /// Each task returns its connection's id.
    tasks: JoinSet<u64>,
    /// Ordered, so that `stop` closes connections deterministically.
    by_id: BTreeMap<u64, Arc<Connection>>,
    /// Over-limit connections whose first request has yet to show that they come from a cluster's server; oldest first.
    unidentified: VecDeque<Arc<MemberCheck>>,
    ip_to_reset: watch::Receiver<Option<IpAddr>>,
}

impl OpenConnections {
    async fn serve(mut self, mut acceptor: Acceptor, mut stop: watch::Receiver<bool>, drain_max: Duration) {
        let handler = Arc::clone(&self.handler);
        loop {
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => break,
                Ok(()) = self.ip_to_reset.changed() => self.reset_requested_connections(),
                // Reaping first cannot starve accepting: no more connections end than were accepted.
                Some(ended) = self.tasks.join_next() => self.remove(ended.ok()),
                accepted = acceptor.accept_with(|peer, reason| handler.refused(peer, &reason)) => self.admit(accepted),
            }
        }
        drop(acceptor);
        self.close(drain_max).await;
    }

    fn admit(&mut self, AcceptedConnection { stream, permit }: AcceptedConnection) {
        // If this process is killed, clients get a TCP reset, and fail their requests at once.
        stream.reset_if_killed();
        let (reader, connection) =
            Connection::new(stream, ConnectionSide::Accepted, self.limits.clone(), self.memory.clone());
        let id = connection.id();
        self.by_id.insert(id, connection.clone());
        let (handler, memory) = (self.handler.clone(), self.memory.clone());
        let check =
            permit.overflow_reason().map(|overflow_reason| self.check_member(&connection, overflow_reason));
        self.tasks.spawn(inherit_simulated_process(async move {
            match check {
                None => driver::serve(reader, connection, handler, memory).await,
                // Without the box, the task of every connection would be larger.
                Some(check) => Box::pin(check.serve(reader, memory)).await,
            }
            drop(permit);
            id
        }));
        self.update_count();
    }

    fn check_member(
        &mut self,
        connection: &Arc<Connection>,
        overflow_reason: &'static str,
    ) -> Arc<MemberCheck> {
        self.unidentified.retain(|check| check.is_unidentified());
        if self.unidentified.len() >= UNIDENTIFIED_MAX
            && let Some(oldest) = self.unidentified.pop_front()
        {
            oldest.refuse_if_unidentified();
        }
        let check = Arc::new(MemberCheck::new(self.handler.clone(), connection.clone(), overflow_reason));
        self.unidentified.push_back(Arc::clone(&check));
        check
    }

    /// Removes an ended connection. A cancelled task does not return its id: then all closed connections are removed.
    fn remove(&mut self, id: Option<u64>) {
        match id {
            Some(id) => drop(self.by_id.remove(&id)),
            None => self.by_id.retain(|_, connection| !connection.is_closed()),
        }
        // A leftover `MemberCheck` would keep its connection and socket alive.
        self.unidentified.retain(|check| check.is_unidentified());
        self.update_count();
    }

    fn reset_requested_connections(&self) {
        let ip = *self.ip_to_reset.borrow();
        for connection in self.by_id.values() {
            if Some(connection.local().ip().to_canonical()) == ip {
                connection.reset();
            }
        }
    }

    fn update_count(&self) {
        self.count.store(self.by_id.len(), Ordering::Relaxed);
    }

    async fn close(mut self, drain_max: Duration) {
        for connection in self.by_id.values() {
            connection.drain();
        }
        let drained = async { while self.tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(drain_max, drained).await.is_err() {
            let left = self.tasks.len();
            tracing::warn!(left, "closing connections that still have pending responses");
            self.tasks.shutdown().await;
        }
        self.count.store(0, Ordering::Relaxed);
    }
}
