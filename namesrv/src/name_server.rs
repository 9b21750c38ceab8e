//! The running name server: starts its parts in order and stops them in reverse.
//!
//! Time, network and disk are arguments, so that a test can run a name server on simulated ones. Started by `mqnamesrv`, by
//! `mqlocal` and by tests.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use daemon::metrics::Registry;
use daemon::tls::TlsFiles;
use daemon::{MetricsServer, PageServer, Shutdown, Tasks};
use disk::Disk;
use net::Network;
use remoting::{ClientConfig, ConnectionLimits, DiscardingHandler, RemotingClient, Server, ServerConfig};
use runtime::Runtime;
use tokio::sync::mpsc;

use crate::address_server;
use crate::config::Config;
use crate::error::NamesrvError;
use crate::metrics::NamesrvCollector;
use crate::requests::RequestHandler;
use crate::state::{NamesrvState, Notification};

/// The capacity of the queue of notifications to brokers.
const NOTIFICATIONS_MAX: usize = 1024;

/// File descriptors withheld from clients, for configuration files, notifications and the metrics page.
const RESERVED_DESCRIPTORS: u64 = 256;

/// The memory limit for partial frames across all connections. Only registrations are large, and few arrive at once.
const PARTIAL_FRAME_BYTES_MAX: usize = 64 << 20;

/// The timeout of a notification, including the connect.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a stop waits for the name server's own tasks.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// A name server that listens.
#[derive(Debug)]
pub struct NameServer {
    state: Arc<NamesrvState>,
    /// The server on `listenPort`, then the one on `externalListenPort`, if any.
    servers: Arc<Vec<Server>>,
    tasks: Tasks,
    metrics: Option<MetricsServer>,
    addresses: Option<PageServer>,
}

impl NameServer {
    /// Starts the name server: files first, then the sockets, then the periodic work. Must run on a tokio runtime.
    pub fn start(
        config: Config,
        runtime: &Runtime,
        network: &Network,
        disk: Arc<dyn Disk>,
    ) -> Result<Self, NamesrvError> {
        let tls = TlsFiles::open(&config.tls)?;
        let network = &tls.apply_to(network);
        let (notifications, notification_queue) = mpsc::channel(NOTIFICATIONS_MAX);
        let scan_interval = config.namesrv.scan_not_active_broker_interval.duration();
        let (sockets, metrics_address) = (socket_configs(&config), config.metrics_address());
        let address_server = config.address_server();
        let served_hosts = config.protection().allowed_hosts(network);
        let state = Arc::new(NamesrvState::open(config, tls.clone(), runtime, disk, notifications)?);
        let bind = |(socket, is_external)| {
            let requests =
                RequestHandler { state: Arc::clone(&state), served_hosts: served_hosts.clone(), is_external };
            Server::bind(socket, network, Arc::new(requests))
        };
        let servers = Arc::new(sockets.into_iter().map(bind).collect::<Result<Vec<_>, _>>()?);
        let tasks = Tasks::new();
        tls.watch(&tasks, runtime);
        let start_metrics = |address| {
            let page = NamesrvCollector { state: Arc::downgrade(&state), servers: Arc::downgrade(&servers) };
            let mut registry = Registry::default();
            registry.register_collector(Box::new(page));
            MetricsServer::start(address, network, registry, &tasks)
        };
        let metrics = metrics_address.map(start_metrics).transpose()?;
        let page_state = Arc::clone(&state);
        let start_address_server = |address| {
            let page =
                move |request: daemon::PageRequest<'_>| address_server::page(&page_state.config(), request);
            PageServer::start("the address server", address, network, &tasks, page)
        };
        let addresses = address_server.map(start_address_server).transpose()?;
        let scanned = Arc::clone(&state);
        tasks.spawn_periodic("scan for expired brokers", scan_interval, move || scanned.expire());
        let file = &state.group_file;
        let (awaiting, saving) =
            (Arc::clone(file).run_startup_grace_period(), Arc::clone(file).run_saver(runtime.clone()));
        let recording = Arc::clone(&state).run_snapshot_recorder();
        tasks.spawn_until_stopped("known groups", async move {
            tokio::join!(biased; awaiting, saving, recording);
        });
        tasks.spawn_until_stopped("ordered topics", Arc::clone(&state).run_order_saver());
        let client =
            RemotingClient::new(ClientConfig::default(), network.clone(), Arc::new(DiscardingHandler));
        tasks.spawn("notifications", |shutdown| send_notifications(client, notification_queue, shutdown));
        Ok(Self { state, servers, tasks, metrics, addresses })
    }

    /// The address of the main listener.
    pub fn local_addr(&self) -> SocketAddr {
        self.servers[0].local_addr()
    }

    /// The address of the metrics page, if there is one.
    pub fn metrics_addr(&self) -> Option<SocketAddr> {
        self.metrics.as_ref().map(MetricsServer::local_addr)
    }

    /// The address of the address server, if there is one.
    pub fn address_server_addr(&self) -> Option<SocketAddr> {
        self.addresses.as_ref().map(PageServer::local_addr)
    }

    /// How many broker processes are registered.
    pub fn broker_count(&self) -> usize {
        self.state.table.read().address_count()
    }

    /// Stops the background tasks, then the sockets, which drain their pending requests, then the thread that writes files.
    pub async fn stop(self) {
        self.tasks.stop(STOP_TIMEOUT).await;
        // Flush before the sockets close: the brokers that this disconnects must not be recorded as down.
        if let Err(error) = self.state.flush_name_records().await {
            tracing::error!(%error, "failed to save the records of the broker names");
        }
        // The metrics page holds the servers only during a scrape, and has stopped.
        for server in Arc::into_inner(self.servers).unwrap_or_default().into_iter().rev() {
            server.stop().await;
        }
        if let Err(error) = self.state.flush_ordered_topics().await {
            tracing::error!(%error, "failed to save the queues of ordered topics");
        }
        self.state.file_jobs.stop();
    }
}

/// Runs a name server on this machine until `shutdown` is requested.
pub async fn run(config: Config, shutdown: Shutdown) -> Result<(), NamesrvError> {
    let server = NameServer::start(config, &Runtime::system(), &Network::Tcp, Arc::new(disk::RealDisk))?;
    shutdown.requested().await;
    server.stop().await;
    Ok(())
}

/// The listeners, each with whether it is external. Each has its own share of the file descriptors, so that external
/// clients cannot lock the brokers out.
fn socket_configs(config: &Config) -> Vec<(ServerConfig, bool)> {
    let mut ports = vec![(config.listen_address(), false)];
    ports.extend(config.external_address().map(|address| (address, true)));
    let desired = config.netty.server_connections_max * ports.len();
    let all = daemon::connection_limit(daemon::raise_open_files_limit(), desired, RESERVED_DESCRIPTORS);
    let connections_max = all.div_ceil(ports.len());
    let socket = |address, is_external: bool| ServerConfig {
        connections_max,
        has_member_permits: !is_external,
        limits: ConnectionLimits {
            idle_max: config.netty.server_channel_max_idle_time_seconds.duration(),
            partial_frame_bytes_max: PARTIAL_FRAME_BYTES_MAX,
            ..ConnectionLimits::default()
        },
        trusted_proxies: config.netty.trusted_proxies.clone(),
        ..ServerConfig::new(address)
    };
    ports.into_iter().map(|(address, is_external)| (socket(address, is_external), is_external)).collect()
}

/// Sends notifications one by one: an unreachable broker delays the others by a second at most.
async fn send_notifications(
    client: RemotingClient,
    mut notification_queue: mpsc::Receiver<Notification>,
    shutdown: Shutdown,
) {
    loop {
        let (address, command) = tokio::select! {
            biased;
            () = shutdown.requested() => break,
            Some(notification) = notification_queue.recv() => notification,
        };
        match tokio::time::timeout(NOTIFICATION_TIMEOUT, client.oneway(&address, command)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!("failed to notify a broker of the new smallest broker id: {error}")
            }
            Err(_) => tracing::warn!(address, "timed out notifying a broker of the new smallest broker id"),
        }
    }
    client.stop().await;
}
