//! A pool of outgoing connections, one per address, opened on first use and reopened on the next use after closing.
//!
//! Concurrent callers for an address share one connection attempt and its result. A failure is not cached, so the next
//! call tries again.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use auth::Credentials;
use net::Network;
use parking_lot::Mutex;
use protocol::RemotingCommand;
use runtime::inherit_simulated_process;
use tokio::runtime::Handle;
use tokio::sync::OnceCell;
use tokio::task::JoinSet;

use crate::connection::{Connection, ConnectionSide};
use crate::driver;
use crate::error::RemotingError;
use crate::handler::Handler;
use crate::limits::ConnectionLimits;
use crate::memory::MemoryTotals;

/// How a client connects.
#[derive(Debug, Clone)]
pub struct ClientConfig {
    /// The timeout for connecting. Source: RocketMQ 5.3.3 `connectTimeoutMillis`.
    pub connect_timeout: Duration,
    /// Limits of each connection.
    pub limits: ConnectionLimits,
    /// The credentials that sign every request.
    pub credentials: Option<Credentials>,
}

impl Default for ClientConfig {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(3),
            limits: ConnectionLimits::default(),
            credentials: None,
        }
    }
}

/// One attempt to connect, shared by all callers for the address.
type ConnectAttempt = Arc<OnceCell<Result<Arc<Connection>, RemotingError>>>;

#[derive(Debug)]
struct ConnectionPool {
    /// By address. Ordered, so that `stop` closes the connections deterministically.
    attempts: BTreeMap<String, ConnectAttempt>,
    tasks: JoinSet<()>,
    stopped: bool,
}

/// Connections by address. Cheap to share behind an `Arc`; dropping it closes everything.
pub struct RemotingClient {
    config: ClientConfig,
    handler: Arc<dyn Handler>,
    network: Network,
    memory: Arc<MemoryTotals>,
    runtime: Handle,
    connections: Mutex<ConnectionPool>,
}

impl std::fmt::Debug for RemotingClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RemotingClient").field("config", &self.config).finish_non_exhaustive()
    }
}

impl RemotingClient {
    /// A client without connections; it opens them through `network`. Requests from peers go to `handler`. Must be
    /// called on a tokio runtime, which serves the connections.
    pub fn new(config: ClientConfig, network: Network, handler: Arc<dyn Handler>) -> Self {
        let connections = ConnectionPool { attempts: BTreeMap::new(), tasks: JoinSet::new(), stopped: false };
        Self {
            config,
            handler,
            network,
            memory: Arc::default(),
            runtime: Handle::current(),
            connections: Mutex::new(connections),
        }
    }

    /// Sends a request to `address` (`host:port`) and awaits the response. The timeout includes connecting.
    pub async fn call(
        &self,
        address: &str,
        command: RemotingCommand,
        timeout: Duration,
    ) -> Result<RemotingCommand, RemotingError> {
        if let Some(connection) = self.connected(address) {
            return connection.call(command, timeout).await;
        }
        let started = tokio::time::Instant::now();
        let Ok(connection) = tokio::time::timeout(timeout, self.connect(address)).await else {
            return Err(RemotingError::ConnectTimeout { address: address.to_owned(), waited: timeout });
        };
        connection?.call(command, timeout.saturating_sub(started.elapsed())).await
    }

    /// Like [`Self::call`], but the timeout excludes the first DNS lookup. For callers that do not retry.
    pub async fn call_after_lookup(
        &self,
        address: &str,
        command: RemotingCommand,
        timeout: Duration,
    ) -> Result<RemotingCommand, RemotingError> {
        self.network.resolver().await_first_lookups(&[address]).await;
        self.call(address, command, timeout).await
    }

    /// Sends a one-way request.
    pub async fn oneway(&self, address: &str, command: RemotingCommand) -> Result<(), RemotingError> {
        self.connect(address).await?.oneway(command)
    }

    /// The connection to `address`, if it is open.
    pub fn connected(&self, address: &str) -> Option<Arc<Connection>> {
        let connections = self.connections.lock();
        let connection = connections.attempts.get(address)?.get()?.as_ref().ok()?;
        (!connection.is_closed()).then(|| connection.clone())
    }

    /// The connection to `address`, opened if there is none.
    pub async fn connect(&self, address: &str) -> Result<Arc<Connection>, RemotingError> {
        let attempt = self.current_attempt(address)?;
        let result = attempt.get_or_init(|| self.open(address)).await.clone();
        if result.is_err() {
            let mut connections = self.connections.lock();
            if connections.attempts.get(address).is_some_and(|current| Arc::ptr_eq(current, &attempt)) {
                connections.attempts.remove(address);
            }
        }
        result
    }

    /// Closes every connection and refuses new ones. Pending calls fail.
    pub async fn stop(&self) {
        let (attempts, mut tasks) = {
            let mut connections = self.connections.lock();
            connections.stopped = true;
            (std::mem::take(&mut connections.attempts), std::mem::take(&mut connections.tasks))
        };
        for attempt in attempts.values() {
            if let Some(Ok(connection)) = attempt.get() {
                connection.close();
            }
        }
        while tasks.join_next().await.is_some() {}
    }

    /// The address's current attempt, or a new one if that has failed or its connection has closed.
    fn current_attempt(&self, address: &str) -> Result<ConnectAttempt, RemotingError> {
        let mut connections = self.connections.lock();
        if connections.stopped {
            return Err(RemotingError::Stopped);
        }
        if let Some(attempt) = connections.attempts.get(address) {
            let is_finished = match attempt.get() {
                None => false,
                Some(Ok(connection)) => connection.is_closed(),
                Some(Err(_)) => true,
            };
            if !is_finished {
                return Ok(attempt.clone());
            }
        }
        // New attempts are rare, so connections that ended are removed here.
        while connections.tasks.try_join_next().is_some() {}
        connections.attempts.retain(|_, attempt| match attempt.get() {
            None => true,
            Some(Ok(connection)) => !connection.is_closed(),
            Some(Err(_)) => false,
        });
        let attempt = ConnectAttempt::default();
        connections.attempts.insert(address.to_owned(), attempt.clone());
        Ok(attempt)
    }

    async fn open(&self, address: &str) -> Result<Arc<Connection>, RemotingError> {
        let failed = |source: io::Error| RemotingError::Connect {
            address: address.to_owned(),
            source: Arc::new(source),
        };
        let waited = self.config.connect_timeout;
        let stream = tokio::time::timeout(waited, self.network.connect(address))
            .await
            .map_err(|_| RemotingError::ConnectTimeout { address: address.to_owned(), waited })?
            .map_err(failed)?;
        let side = ConnectionSide::Dialed { credentials: self.config.credentials.clone() };
        let (reader, connection) =
            Connection::new(stream, side, self.config.limits.clone(), self.memory.clone());
        let mut connections = self.connections.lock();
        if connections.stopped {
            return Err(RemotingError::Stopped);
        }
        connections.tasks.spawn_on(
            inherit_simulated_process(driver::serve(
                reader,
                connection.clone(),
                self.handler.clone(),
                self.memory.clone(),
            )),
            &self.runtime,
        );
        Ok(connection)
    }
}
