//! `mqproxy`: a gRPC endpoint without a store. It finds the brokers through the name servers, and relays requests to them.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use daemon::tls::TlsFiles;
use daemon::{Binding, Properties, Shutdown, Tasks};
use grpc::GrpcError;
use net::Network;
use runtime::Runtime;

use crate::config::{Config, LiveConfig};
use crate::error::BrokerError;
use crate::grpc::{GrpcEndpoint, GrpcParts};
use crate::request::health::{BrokerHealth, ProcessHealth, Readiness};

const TASKS_STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A running proxy.
#[derive(Debug)]
pub struct Proxy {
    endpoint: GrpcEndpoint,
    address: SocketAddr,
    health: Arc<BrokerHealth>,
    tasks: Tasks,
}

impl Proxy {
    /// Opens the port. Name servers and brokers need not be up yet. Must run on a tokio runtime.
    pub fn start(config: Config, runtime: Runtime, network: &Network) -> Result<Self, BrokerError> {
        check(&config)?;
        let tls = TlsFiles::open(&config.tls)?;
        let (network, tasks) = (tls.apply_to(network), Tasks::new());
        tls.watch(&tasks, &runtime);
        config.name_servers().iter().for_each(|server| network.resolver().prefetch(server));
        let health = Arc::new(BrokerHealth::default());
        health.set(Readiness::Ready);
        let parts = GrpcParts {
            health: Arc::new(ProcessHealth(vec![Arc::clone(&health)])),
            push_long_poll_max: None,
            config: Arc::new(LiveConfig::new(config.clone())),
            runtime,
            network: network.clone(),
        };
        let mut endpoint = GrpcEndpoint::start(parts, Vec::new());
        let address = endpoint.listen(&config, &network).map_err(with_bind_hint)?;
        Ok(Self { endpoint, address: address.expect("the port was checked"), health, tasks })
    }

    /// The address that clients connect to.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Responds to waiting calls, and sends clients to other endpoints.
    pub async fn stop(self) {
        self.stop_unless_hurried(&Shutdown::new()).await;
    }

    /// Like [`Self::stop`], but stops waiting for a load balancer once `shutdown` is hurried, as by a second signal.
    pub async fn stop_unless_hurried(self, shutdown: &Shutdown) {
        self.endpoint.drain();
        let noticed_at = self.health.close();
        tokio::select! {
            biased;
            () = shutdown.hurried() => {}
            () = tokio::time::sleep_until(noticed_at) => {}
        }
        self.endpoint.stop().await;
        self.tasks.stop(TASKS_STOP_TIMEOUT).await;
    }
}

/// Adds a hint to a port conflict: RocketMQ's instructions start a proxy beside the broker, but our broker uses that
/// port itself.
fn with_bind_hint(error: GrpcError) -> BrokerError {
    match error {
        GrpcError::Bind { address, source } if source.kind() == io::ErrorKind::AddrInUse => {
            let text = format!(
                "{source}. If a broker runs on this machine, it needs no proxy: it serves gRPC on that port itself, also for lite \
                 topics. Otherwise set another grpcServerPort"
            );
            BrokerError::Bind { address, source: Arc::new(io::Error::new(source.kind(), text)) }
        }
        error => BrokerError::Grpc(Arc::new(error)),
    }
}

/// Checks the settings that are optional for a broker, but required for a proxy.
fn check(config: &Config) -> Result<(), BrokerError> {
    let has_credentials = !config.auth.requires_authentication() || config.auth.credentials().is_some();
    Binding::new(&Properties::new())
        .check(!config.name_servers().is_empty(), "namesrvAddr", "", "host:port;host:port, here or with -n")
        .check(config.broker.grpc_server_port != 0, "grpcServerPort", 0, "a port")
        .check(
            has_credentials,
            "innerClientAuthenticationCredentials",
            "",
            "the same credentials as on the brokers",
        )
        .finish()?;
    Ok(())
}
