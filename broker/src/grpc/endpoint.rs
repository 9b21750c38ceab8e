//! The *endpoint*, a process's gRPC server: starts and stops its ports and background tasks.

use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use daemon::{Tasks, health_check};
use futures_util::future::{BoxFuture, join_all};
use grpc::{
    ConnectionAddrs, ConnectionHandler, Endpoint, GrpcError, MessagingService, RequestLimits, Server,
    ServerConfig,
};
use net::{Network, PeekedStream};
use tokio::sync::watch;

use super::client_shedding;
use super::cluster::LocalBroker;
use super::endpoint_state::{EndpointState, GrpcParts};
use super::refusals::report_refusals;
use super::session::{EndpointServices, GrpcSession};
use crate::config::Config;

/// How long a stop waits for the endpoint's own tasks.
const TASKS_STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Allowance for a message's names, properties and other fields besides the body.
const MESSAGE_OVERHEAD_BYTES: usize = 1 << 20;
/// The lower bound of the message size limit. Source: gRPC's clients, which send up to 4 MiB whatever the server's
/// limit is.
const MESSAGE_BYTES_MIN: usize = 8 << 20;
/// The memory budget fits at least this many maximum-size messages.
const MESSAGES_IN_BUDGET_MIN: usize = 16;

impl Endpoint for EndpointServices {
    fn connected(&self, addrs: ConnectionAddrs) -> Arc<dyn MessagingService> {
        Arc::new(GrpcSession::new(self.clone(), addrs))
    }

    fn http1(&self, stream: PeekedStream) -> BoxFuture<'static, ()> {
        let health = Arc::clone(&self.shared.parts.health);
        health_check::serve(stream, health)
    }

    fn refused(&self, peer: SocketAddr, reason: &dyn Display) {
        self.shared.refusals().record_connection(peer, reason);
    }
}

/// Serves the gRPC clients of one process.
#[derive(Debug)]
pub(crate) struct GrpcEndpoint {
    connections: ConnectionHandler,
    /// The ports that were bound successfully.
    ports: Vec<Server>,
    shared: Arc<EndpointState>,
    tasks: Tasks,
    stopping: watch::Sender<bool>,
}

impl GrpcEndpoint {
    /// Starts an endpoint for the in-process `brokers`, with no port yet. Must be called on the runtime that serves connections.
    pub(crate) fn start(parts: GrpcParts, brokers: Vec<LocalBroker>) -> Self {
        let configs = brokers.iter().map(|broker| broker.parts.config.get()).chain([parts.config.get()]);
        let body_bytes_max = configs.map(|config| config.store.max_message_size.0).max().unwrap_or(0);
        let body_bytes_max = usize::try_from(body_bytes_max).unwrap_or(usize::MAX);
        let message_bytes_max = body_bytes_max.saturating_add(MESSAGE_OVERHEAD_BYTES).max(MESSAGE_BYTES_MIN);
        let budget = runtime::memory::budget(RequestLimits::default().memory_bytes_max);
        let memory_bytes_max = message_bytes_max.saturating_mul(MESSAGES_IN_BUDGET_MIN).max(budget);
        let limits = RequestLimits { message_bytes_max, memory_bytes_max };
        let (stopping, stop_receiver) = watch::channel(false);
        let (shared, tasks) = (Arc::new(EndpointState::new(parts, brokers, stop_receiver)), Tasks::new());
        let services = EndpointServices::new(Arc::clone(&shared));
        services.delivery_confirmations.start(&tasks, &shared.parts.runtime);
        tasks.spawn_until_stopped(
            "commands for gRPC clients",
            Arc::clone(&services.streams).serve_at_all_broker_names(Arc::clone(&shared)),
        );
        if shared.cluster.local_brokers().next().is_none() {
            tasks.spawn_until_stopped("refusal reports", report_refusals(Arc::clone(&shared)));
        }
        let connections = ConnectionHandler::new(Arc::new(services), limits);
        tasks.spawn_until_stopped(
            "gRPC client shedding",
            client_shedding::watch_partition_from_leaders(Arc::clone(&shared)),
        );
        Self { connections, ports: Vec::new(), shared, tasks, stopping }
    }

    /// Serves connections that another port has accepted.
    pub(crate) fn connections(&self) -> ConnectionHandler {
        self.connections.clone()
    }

    /// Makes `grpc.health.v1` checks fail from now on.
    pub(crate) fn drain(&self) {
        self.connections.drain();
    }

    /// Stops deliveries if no local broker is ready, because keepalived is about to move the clients' virtual IP to another host.
    /// A later response would go to a dead connection and leave its messages invisible. Sends and acks continue.
    pub(crate) fn refuse_receives_unless_ready(&self) {
        if !self.shared.parts.health.is_ready() {
            self.shared.refuses_receives.send_replace(true);
        }
    }

    /// Opens the configured gRPC port, unless it is open. Returns its address; `None` if `grpcServerPort` is 0.
    pub(crate) fn listen(
        &mut self,
        config: &Config,
        network: &Network,
    ) -> Result<Option<SocketAddr>, GrpcError> {
        let Some(server) = server_config(config) else { return Ok(None) };
        let requested = server.listen;
        let covers = |open: &SocketAddr| {
            open.port() == requested.port()
                && (open.ip() == requested.ip()
                    || open.ip().is_unspecified()
                    || requested.ip().is_unspecified())
        };
        if let Some(open) = self.ports.iter().map(Server::local_addr).find(covers) {
            return Ok(Some(open));
        }
        let port = Server::bind(server, network, self.connections())?;
        let address = port.local_addr();
        tracing::info!(%address, "serving gRPC");
        self.ports.push(port);
        Ok(Some(address))
    }

    /// Completes waiting calls, and sends clients to other endpoints.
    pub(crate) async fn stop(self) {
        self.stopping.send_replace(true);
        self.shared.refuses_receives.send_modify(|_| {});
        self.connections.stop();
        join_all(self.ports.into_iter().map(Server::stop)).await;
        self.tasks.stop(TASKS_STOP_TIMEOUT).await;
        self.shared.cluster.stop().await;
    }
}

fn server_config(config: &Config) -> Option<ServerConfig> {
    let keys = &config.broker;
    // A broker on an ephemeral port shares its machine with others, as in tests, so its gRPC port is ephemeral too.
    let port = match (keys.grpc_server_port, keys.listen_port) {
        (0, _) => return None,
        (_, 0) => 0,
        (port, _) => port,
    };
    let ip: IpAddr = keys.bind_address.trim().parse().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let server = ServerConfig {
        connections_max: keys.connections_max,
        drain_max: keys.shutdown_wait.duration(),
        trusted_proxies: keys.trusted_proxies.clone(),
        ..ServerConfig::new(SocketAddr::new(ip, port))
    };
    Some(server)
}
