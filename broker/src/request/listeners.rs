//! The client ports: the listening port, and the fast (VIP) port two below it.
//!
//! Invariant: both ports serve the same requests. They are bound first, so that a port conflict is detected before any
//! file is touched. Until the broker is open, requests get "not available".

use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use daemon::health_check;
use diagnostics::RefusalKey;
use net::{AllowedHosts, Network, PeekedStream, RemoteHostRefused};
use protocol::{RemotingCommand, RequestCode, ResponseCode, trireme_fields};
use raft_rules::diagnose;
use remoting::{Connection, ConnectionLimits, Handler, RemotingError, Server, ServerConfig};

use super::handshake;
use super::reply::refusal;
use super::safe_failure::SafeFailure;
use crate::config::Config;
use crate::error::BrokerError;
use crate::log::raft::WaitDiagnostics;
use crate::request::health::BrokerHealth;
use crate::stats::RefusalRecorder;

/// File descriptors that are reserved for the store's files and the broker's own connections.
const RESERVED_DESCRIPTORS: u64 = 2_048;
/// If descriptors are scarce, the fast port gets only 1/8 of those for clients: few clients use it.
const FAST_PORT_SHARE_DIVISOR: usize = 8;

/// The distance of the fast port below the listening port. Source: RocketMQ `BrokerController.initialize`.
const FAST_PORT_OFFSET: u16 = 2;

/// Passes requests to the dispatcher once the broker is open, unless their host is not allowed.
#[derive(Default)]
pub(crate) struct ConnectionRouter {
    allowed_hosts: AllowedHosts,
    refusals: OnceLock<Arc<RefusalRecorder>>,
    serving: OnceLock<Arc<dyn Handler>>,
    health: OnceLock<Arc<BrokerHealth>>,
    /// Serves clients that speak gRPC.
    grpc: OnceLock<grpc::ConnectionHandler>,
    /// Tells an operator why the replica cannot start yet.
    wait_diagnostics: OnceLock<WaitDiagnostics>,
}

impl std::fmt::Debug for ConnectionRouter {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("ConnectionRouter").field("is_serving", &self.serving.get().is_some()).finish()
    }
}

impl ConnectionRouter {
    pub(crate) fn new(allowed_hosts: AllowedHosts) -> Self {
        Self { allowed_hosts, ..Self::default() }
    }

    pub(crate) fn serve(
        &self,
        handler: Arc<dyn Handler>,
        health: Arc<BrokerHealth>,
        refusals: Arc<RefusalRecorder>,
    ) {
        self.refusals.get_or_init(|| refusals);
        let first = self.health.set(health).is_ok() && self.serving.set(handler).is_ok();
        assert!(first, "a broker is opened once");
    }

    /// Until the broker is open, refuses RAFT_STATUS with a diagnosis. Not with authentication: the users are not loaded yet.
    pub(crate) fn expose_wait_diagnostics(&self, wait_diagnostics: &WaitDiagnostics, config: &Config) {
        if !config.auth.authentication_enabled && !config.auth.acl_enable {
            self.wait_diagnostics.get_or_init(|| wait_diagnostics.clone());
        }
    }

    fn starting_response(&self, request: &RemotingCommand) -> RemotingCommand {
        let wait_diagnostics =
            self.wait_diagnostics.get().filter(|_| RequestCode::RaftStatus.number() == request.code);
        let response = refusal(&BrokerError::Starting);
        match wait_diagnostics.and_then(|wait_diagnostics| diagnose(&wait_diagnostics.view()?)) {
            Some(diagnosis) => response.with_remark(format!("{}: {diagnosis}", BrokerError::Starting)),
            None => response,
        }
    }

    fn refuse(&self, connection: &Connection, request: &RemotingCommand, reason: RemoteHostRefused) {
        if let Some(refusals) = self.refusals.get() {
            refusals.record(RefusalKey::OTHER_MACHINE, connection.peer(), &reason);
        }
        if !request.is_oneway() {
            let response =
                RemotingCommand::response(ResponseCode::NoPermission).with_remark(reason.to_string());
            SafeFailure::for_request(request).respond(connection, response.answers(request));
        }
    }

    /// Serves gRPC clients from now on. Connections that came earlier were closed, and their clients reconnect.
    pub(crate) fn serve_grpc(&self, connections: grpc::ConnectionHandler) {
        let first = self.grpc.set(connections).is_ok();
        assert!(first, "a broker is opened once");
    }
}

impl Handler for ConnectionRouter {
    fn accepts_http(&self, first: &[u8]) -> bool {
        net::is_http1(first) || net::is_http2(first)
    }

    /// Whether a connection's first request comes from another server of the cluster.
    fn is_member_request(&self, first: &RemotingCommand) -> bool {
        let peer_fields = [
            trireme_fields::FORWARDED_BY,
            trireme_fields::LOCAL_CLIENTS_ONLY,
            trireme_fields::PROVES_PASSWORD,
        ];
        // A RocketMQ slave sets none of these fields, and sends this request first.
        let is_from_slave = first.request_code() == Some(RequestCode::GetAllConsumerOffset);
        handshake::is_handshake(first)
            || is_from_slave
            || peer_fields.iter().any(|field| first.ext_fields.contains(field))
    }

    fn serve_http(&self, stream: PeekedStream) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
        if stream.is_http1() {
            // Until the broker is open, it is alive and not ready.
            let health: Arc<BrokerHealth> = self.health.get().cloned().unwrap_or_default();
            return Some(health_check::serve(stream, health));
        }
        Some(Box::pin(self.grpc.get()?.clone().serve(stream)))
    }

    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        if let Err(reason) = connection.admission(&self.allowed_hosts) {
            return requests.drain(..).for_each(|request| self.refuse(connection, &request, reason));
        }
        match self.serving.get() {
            Some(handler) => handler.handle(connection, requests),
            None => {
                for request in requests.drain(..).filter(|request| !request.is_oneway()) {
                    if handshake::is_handshake(&request) {
                        // Close instead of refusing: the caller would rely on the result for the connection's lifetime.
                        return connection.close();
                    }
                    let response = self.starting_response(&request).answers(&request);
                    // `SafeFailure` replaces the error for client libraries that would mishandle it.
                    SafeFailure::for_request(&request).respond(connection, response);
                }
            }
        }
    }

    fn refused(&self, peer: SocketAddr, reason: &dyn Display) {
        if let Some(handler) = self.serving.get() {
            handler.refused(peer, reason);
        }
    }

    fn closed(&self, connection: &Arc<Connection>) {
        if let Some(handler) = self.serving.get() {
            handler.closed(connection);
        }
    }
}

#[derive(Debug)]
pub(crate) struct Listeners {
    main: Server,
    fast: Option<Server>,
}

impl Listeners {
    pub(crate) fn bind(
        config: &Config,
        network: &Network,
        router: &Arc<ConnectionRouter>,
    ) -> Result<Self, BrokerError> {
        let ip: IpAddr =
            config.broker.bind_address.trim().parse().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        let (main_max, fast_max) = connection_limits(config.broker.connections_max, config.open_files());
        let main = bind(config, network, SocketAddr::new(ip, config.broker.listen_port), router, main_max)?;
        let fast_port = main.local_addr().port().checked_sub(FAST_PORT_OFFSET).filter(|port| *port > 0);
        let fast = fast_port.map(|port| bind(config, network, SocketAddr::new(ip, port), router, fast_max));
        let fast = match fast {
            None => None,
            Some(Ok(fast)) => Some(fast),
            Some(Err(error)) if config.broker.fast_port_required => return Err(error),
            Some(Err(error)) => {
                tracing::info!(%error, "cannot listen on the fast (VIP) port; continuing without it");
                None
            }
        };
        Ok(Self { main, fast })
    }

    pub(crate) fn local_addr(&self) -> SocketAddr {
        self.main.local_addr()
    }

    pub(crate) fn port(&self) -> u16 {
        self.local_addr().port()
    }

    /// Resets the open remoting connections to this address of the machine.
    pub(crate) fn reset_connections_at_ip(&self, ip: IpAddr) {
        self.main.reset_connections_at_ip(ip);
        self.fast.iter().for_each(|fast| fast.reset_connections_at_ip(ip));
    }

    /// Stops accepting requests, and responds to those already read.
    pub(crate) async fn stop(self) {
        self.main.stop().await;
        if let Some(fast) = self.fast {
            fast.stop().await;
        }
    }
}

/// The connection limits of the main and the fast port, lowered so that the store can always open its files.
fn connection_limits(configured: usize, open_files: u64) -> (usize, usize) {
    let both = daemon::connection_limit(open_files, configured.saturating_mul(2), RESERVED_DESCRIPTORS);
    if both == configured * 2 {
        return (configured, configured);
    }
    let fast = configured.min((both / FAST_PORT_SHARE_DIVISOR).max(1));
    let main = configured.min(both - fast).max(1);
    if main < configured && configured == Config::default().broker.connections_max {
        // Many machines allow fewer files than the default needs, and few brokers have that many clients.
        tracing::info!(
            connections = main,
            open_files,
            "the connection limit is capped by the open file limit"
        );
    } else if main < configured {
        tracing::warn!(
            connections = main,
            open_files,
            "the connection limit is lower than configured: raise the open file limit"
        );
    }
    (main, fast)
}

/// A connection can queue this many maximum-size messages, because a consumer pulls all its queues at once.
const QUEUED_MESSAGES: usize = 16;

fn bind(
    config: &Config,
    network: &Network,
    address: SocketAddr,
    router: &Arc<ConnectionRouter>,
    connections_max: usize,
) -> Result<Server, BrokerError> {
    let settings = &config.broker;
    let limits = ConnectionLimits::for_available_memory();
    let queued_bytes_max =
        limits.queued_bytes_max.max(QUEUED_MESSAGES * config.store.max_message_size.0 as usize);
    let server = ServerConfig {
        connections_max,
        // Other servers of the cluster may connect even at the connection limit.
        has_member_permits: true,
        limits: ConnectionLimits { idle_max: settings.idle_max.duration(), queued_bytes_max, ..limits },
        drain_max: settings.shutdown_wait.duration(),
        trusted_proxies: settings.trusted_proxies.clone(),
        tls_protocol: Some(grpc::HTTP2),
        ..ServerConfig::new(address)
    };
    Server::bind(server, network, Arc::clone(router) as Arc<dyn Handler>).map_err(|source| match source {
        RemotingError::Bind { source, .. } => BrokerError::Bind { address, source },
        other => BrokerError::Remoting(other),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_of_both_ports_together_leave_the_store_its_descriptors() {
        for open_files in [64, 256, 1_024, 4_096, 20_000, 65_536, 1 << 20] {
            let (main, fast) = connection_limits(20_000, open_files);
            let left = open_files.saturating_sub((main + fast) as u64);
            assert!(left >= RESERVED_DESCRIPTORS.min(open_files / 2), "{open_files}: {main} and {fast}");
            assert!(main >= 1 && fast >= 1);
        }
        assert_eq!(connection_limits(20_000, 1 << 20), (20_000, 20_000));
        assert_eq!(connection_limits(20, 1_024), (20, 20));
        assert_eq!(connection_limits(20_000, 20_000), (15_708, 2_244));
    }
}
