//! The running broker: starts its parts in order, and stops them in reverse order.
//!
//! Functions that other crates await return a boxed future, because the compiler rebuilds an async function in each
//! crate that awaits it, and these contain the whole broker.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bucket::Bucket;
use daemon::tls::TlsFiles;
use daemon::{Shutdown, Tasks};
use futures_util::future::{BoxFuture, join_all, try_join_all};
use raft_log::BulkBudget;

use crate::config::{Identity, LiveConfig};
use crate::error::BrokerError;
use crate::feature::BackgroundService;
use crate::grpc::{GrpcEndpoint, GrpcParts, LocalBroker, LocalBrokerParts};
use crate::log::LogPorts;
use crate::metadata::name_server::{NameClaim, Registrar, RegistrarParts, run_wait_reports};
use crate::metrics;
use crate::parts::BrokerParts;
pub use crate::parts::start_params::StartParams;
use crate::parts::start_params::TestOverrides;
use crate::request::health::ProcessHealth;
use crate::request::{ConnectionRouter, Dispatcher, DispatcherParts, Forwarder, Listeners, RpcLatency};
use crate::server::lifecycle::{
    announcement, host_names, housekeeping, liveness, planned_stop, readiness, request_handlers, services,
};

/// How long startup waits for the name servers, and shutdown for the broker's own tasks.
const FIRST_REGISTRATION_TIMEOUT: Duration = Duration::from_secs(3);
const TASK_STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a master waits for the name servers before it serves. One may know that another store had its broker name.
const NAME_CLAIM_TIMEOUT: Duration = Duration::from_millis(500);

/// A running broker.
#[derive(Debug)]
pub struct Broker {
    parts: Arc<BrokerParts>,
    listeners: Listeners,
    router: Arc<ConnectionRouter>,
    /// The process's gRPC endpoint, which the last of its brokers stops.
    grpc: Option<Arc<GrpcEndpoint>>,
    grpc_addr: Option<SocketAddr>,
    /// This broker as that endpoint knows it.
    local: LocalBroker,
    dispatcher: Dispatcher,
    /// The features' background services.
    services: Vec<Box<dyn BackgroundService>>,
    /// At a stop, lets the process's brokers wait until all have sent their clients to other replicas.
    redirects: planned_stop::RedirectBarrier,
    /// The tasks that talk to the name servers. They stop before the others.
    registration: Tasks,
    tasks: Tasks,
}

impl Broker {
    /// Starts a broker: first the ports, because other parts need the address; then files, then background tasks; and last the
    /// registration at the name servers, when everything is ready. Must run on a tokio runtime.
    pub fn start(start: StartParams) -> BoxFuture<'static, Result<Self, BrokerError>> {
        Box::pin(async move { Ok(Self::start_all(vec![start]).await?.remove(0)) })
    }

    /// Starts the brokers of one process concurrently, and one gRPC endpoint for all of them, on each configured port. If one
    /// cannot start, the others are dropped without a clean shutdown, which is harmless at this point.
    pub fn start_all(starts: Vec<StartParams>) -> BoxFuture<'static, Result<Vec<Self>, BrokerError>> {
        Self::start_all_with(starts.into_iter().map(|start| (start, None)).collect())
    }

    /// Like [`Self::start_all`], for tests and simulations: a given bucket replaces the configured one.
    pub fn start_all_with(
        starts: Vec<(StartParams, Option<Arc<dyn Bucket>>)>,
    ) -> BoxFuture<'static, Result<Vec<Self>, BrokerError>> {
        Box::pin(async move {
            // One rate limit for all brokers' reads of old data, such as backlogs and backups.
            let bulk_budget = Arc::default();
            let count = starts.len() as u64;
            let open = |(mut start, bucket): (StartParams, _)| {
                start.memory_bytes /= count;
                let overrides = TestOverrides { bucket, ..TestOverrides::default() };
                Self::open(start, Arc::clone(&bulk_budget), overrides, async {})
            };
            let opened = starts.into_iter().map(open);
            let mut brokers = try_join_all(opened).await?;
            let redirects = planned_stop::RedirectBarrier::default();
            brokers.iter_mut().for_each(|broker| broker.redirects = redirects.clone());
            serve_grpc(&mut brokers, None);
            let registered = brokers.iter().map(|broker| {
                broker.parts.metadata.registration.register_with_timeout(FIRST_REGISTRATION_TIMEOUT)
            });
            if join_all(registered).await.contains(&false) {
                tracing::warn!("not registered at every name server yet; serving, and retrying");
            }
            Ok(brokers)
        })
    }

    /// Opens one broker. `on_opened` runs once the ports and files are open, before the log contacts its Raft group.
    pub(crate) fn open<'a>(
        start: StartParams,
        bulk_budget: Arc<BulkBudget>,
        test_overrides: TestOverrides,
        on_opened: impl Future<Output = ()> + Send + 'a,
    ) -> BoxFuture<'a, Result<Self, BrokerError>> {
        Box::pin(async move {
            let mut start = start.with_saved_broker_name()?;
            let tls = TlsFiles::open(&start.config.tls)?;
            start.network = tls.apply_to(&start.network);
            let router =
                Arc::new(ConnectionRouter::new(start.config.protection().allowed_hosts(&start.network)));
            let (config, network, runtime) =
                (start.config.clone(), start.network.clone(), start.runtime.clone());
            let listeners = Listeners::bind(&config, &network, &router)?;
            let ports = LogPorts::bind(&config, listeners.port(), &network)?;
            let ha_port = ports.ha_port().unwrap_or(config.store.ha_listen_port);
            let port = listeners.port();
            // These lookups run concurrently with that of the broker's own name, and with recovery.
            let peers = config.raft.peer_list().unwrap_or_default().into_iter().map(|peer| peer.address);
            peers.chain(config.name_servers()).for_each(|address| network.resolver().prefetch(&address));
            // This resolves a host name, which may take a while.
            let resolver_network = network.clone();
            let identity = runtime
                .run_blocking(move || {
                    Identity::with_resolver(resolver_network.resolver(), &config, port, ha_port)
                })
                .await;
            let (wait_diagnostics, startup_config) =
                (ports.wait_diagnostics.clone(), LiveConfig::new(start.config.clone()));
            router.expose_wait_diagnostics(&wait_diagnostics, &start.config);
            // A replica may have to wait for its Raft group here. Meanwhile it tells the name servers why.
            let parts = tokio::select! {
                biased;
                parts = BrokerParts::open(start, identity.clone(), ports, bulk_budget, test_overrides) => parts?,
                never = run_wait_reports(&wait_diagnostics, &startup_config, &identity, &network) => match never {},
            };
            on_opened.await;
            let tasks = Tasks::with_aligned_timer(runtime.aligned_timer());
            parts.stats.history.tls.get_or_init(|| tls.clone());
            tls.watch(&tasks, &runtime);
            housekeeping::start(&tasks, &parts);
            Arc::clone(&parts.log).start(&tasks)?;
            let forwarder = Arc::new(Forwarder::new(
                Arc::clone(&parts.log),
                Arc::clone(parts.consume.backlog_read_throttle.budget()),
                &parts.config.get().auth,
                runtime.clone(),
                network.among_members(),
            ));
            let services = services::start(&parts, &tasks, &forwarder)?;
            let clients = Arc::clone(&parts.clients.connected);
            let table = request_handlers::table(&parts, &tasks);
            let latency = metrics::is_enabled(&parts.config.get())
                .then(|| Arc::new(RpcLatency::new(table.codes(), parts.runtime.clone())));
            metrics::start(&tasks, &parts, latency.as_ref())?;
            let dispatcher = Dispatcher::new(DispatcherParts {
                broker: Arc::clone(&parts.identity.broker),
                config: Arc::clone(&parts.config),
                runtime: runtime.clone(),
                table,
                latency,
                refusals: Arc::clone(&parts.refusals),
                log: Arc::clone(&parts.log),
                forwarder: Arc::clone(&forwarder),
                guard: parts.auth.guard.clone().map(|guard| guard as _),
                workers: Arc::clone(&parts.pools.workers),
                on_closed: Box::new(move |connection| clients.on_closed(connection)),
            });
            dispatcher.start(&tasks);
            host_names::start(&tasks, &parts);
            announcement::start(&tasks, &parts, &forwarder);
            tasks.spawn_until_stopped(
                "leader link",
                Arc::clone(&forwarder).keep_leader_connected(Arc::clone(&parts.health)),
            );
            tasks.spawn_until_stopped(
                "readiness",
                readiness::watch(Arc::clone(&parts), Arc::clone(&forwarder)),
            );
            tasks.spawn_until_stopped("liveness", liveness::serve_checks(Arc::clone(&parts)));
            let claim = |id| {
                NameClaim::new(
                    id,
                    Arc::clone(&parts.store),
                    Arc::clone(&parts.metadata.registration),
                    parts.runtime.clone(),
                )
            };
            let registration = Tasks::new();
            let (config, reporter) = (Arc::clone(&parts.config), network.clone());
            registration.spawn_until_stopped("wait reports", async move {
                run_wait_reports(&wait_diagnostics, &config, &identity, &reporter).await;
            });
            Registrar::start(
                &registration,
                RegistrarParts {
                    config: Arc::clone(&parts.config),
                    shared_config: Arc::clone(&parts.metadata.shared_config),
                    identity: parts.identity.clone(),
                    topics: Arc::clone(&parts.metadata.topics),
                    log: Arc::clone(&parts.log),
                    barrier: Arc::clone(&parts.metadata.registration),
                    claim: parts.store_id.map(claim),
                    stats: Arc::clone(&parts.stats),
                    network,
                    runtime,
                },
            );
            // Only a master has a store id.
            if parts.store_id.is_some() {
                parts.metadata.registration.register_with_timeout(NAME_CLAIM_TIMEOUT).await;
            }
            router.serve(
                Arc::new(dispatcher.clone()),
                Arc::clone(&parts.health),
                Arc::clone(&parts.refusals),
            );
            let local_parts = LocalBrokerParts {
                topics: Arc::clone(&parts.metadata.topics),
                groups: Arc::clone(&parts.metadata.groups),
                config: Arc::clone(&parts.config),
                log: Arc::clone(&parts.log),
                identity: parts.identity.clone(),
            };
            let (grpc, grpc_addr, local) = (None, None, LocalBroker::new(local_parts, &dispatcher));
            Ok(Self {
                parts,
                listeners,
                router,
                grpc,
                grpc_addr,
                local,
                dispatcher,
                services,
                redirects: planned_stop::RedirectBarrier::default(),
                registration,
                tasks,
            })
        })
    }

    /// The address that clients connect to.
    pub fn local_addr(&self) -> SocketAddr {
        self.listeners.local_addr()
    }

    /// The address of the gRPC port, if it was free. gRPC clients may also use the main port.
    pub fn grpc_addr(&self) -> Option<SocketAddr> {
        self.grpc_addr
    }

    /// The names and addresses that clients see.
    pub fn identity(&self) -> &Identity {
        &self.parts.identity
    }

    /// What an operator must do before this replica can take part in its Raft group; usually `None`.
    pub fn needs_operator(&self) -> Option<String> {
        let needs = self.parts.log.replica()?.status().needs;
        (!needs.is_empty()).then_some(needs)
    }

    #[cfg(test)]
    pub(crate) fn dispatcher(&self) -> &Dispatcher {
        &self.dispatcher
    }

    #[cfg(test)]
    pub(crate) fn local(&self) -> &LocalBroker {
        &self.local
    }

    /// The gRPC endpoint, if no other broker shares it.
    pub(crate) fn take_grpc(&mut self) -> Option<GrpcEndpoint> {
        self.grpc.take().and_then(Arc::into_inner)
    }

    pub(crate) fn services(&self) -> &[Box<dyn BackgroundService>] {
        &self.services
    }

    /// The broker's parts, for tests and tools in this process.
    pub fn parts(&self) -> &Arc<BrokerParts> {
        &self.parts
    }

    /// Stops the broker: redirects clients, responds to waiting requests, and persists everything.
    pub fn stop(self) -> BoxFuture<'static, Result<(), BrokerError>> {
        Box::pin(async move { self.stop_gracefully(&Shutdown::new()).await })
    }

    /// Like [`Self::stop`], but stops waiting for clients once `shutdown` is hurried, as by a second signal.
    pub fn stop_gracefully(self, shutdown: &Shutdown) -> BoxFuture<'_, Result<(), BrokerError>> {
        Box::pin(async move {
            let parts = self.parts;
            self.grpc.iter().for_each(|endpoint| endpoint.drain());
            parts.features.iter().for_each(|feature| feature.before_stop());
            parts.log.flush_buffered();
            if parts.log.is_raft_replica() {
                let forwarder = self.dispatcher.forwarder();
                tokio::select! {
                    biased;
                    () = shutdown.hurried() => {}
                    () = planned_stop::transfer_and_drain(&parts, forwarder, &self.listeners, self.grpc.as_deref(), &self.redirects) => {}
                }
            }
            parts.health.close();
            self.registration.stop(TASK_STOP_TIMEOUT).await;
            match self.grpc.and_then(Arc::into_inner) {
                Some(endpoint) => endpoint.stop().await,
                None => self.local.mark_stopped(),
            }
            // Respond to held requests while their connections are still open.
            parts.features.iter().for_each(|feature| feature.close());
            self.listeners.stop().await;
            // The log closes last, because a stopping service may still append to it.
            for service in self.services {
                service.stop().await;
            }
            self.tasks.stop(TASK_STOP_TIMEOUT).await;
            self.dispatcher.refuse_parked();
            let pools = [&parts.pools.workers, &parts.pools.cold_reads, &parts.pools.scans].map(Arc::clone);
            let stop_pools = move || pools.iter().for_each(|pool| pool.stop());
            parts.runtime.run_blocking(stop_pools).await;
            Ok(parts.log.close().await?)
        })
    }
}

/// Starts the gRPC endpoint of these brokers. A port conflict is only logged: another process on this machine may have the port.
pub(crate) fn serve_grpc(brokers: &mut [Broker], push_long_poll_max: Option<Duration>) {
    let Some(first) = brokers.first().map(|broker| &broker.parts) else { return };
    let (config, runtime, network) =
        (Arc::clone(&first.config), first.env.machine_runtime.clone(), first.env.network.clone());
    let local = brokers.iter().map(|broker| broker.local.clone()).collect();
    let health =
        Arc::new(ProcessHealth(brokers.iter().map(|broker| Arc::clone(&broker.parts.health)).collect()));
    let mut endpoint =
        GrpcEndpoint::start(GrpcParts { config, runtime, network, health, push_long_poll_max }, local);
    for broker in brokers.iter_mut() {
        broker.router.serve_grpc(endpoint.connections());
        broker.grpc_addr = endpoint.listen(&broker.parts.config.get(), &broker.parts.env.network).unwrap_or_else(|error| {
            let advice = "set grpcServerPort to a free port, or to 0 for none";
            tracing::warn!(%error, "cannot listen on the gRPC port; serving gRPC on listenPort only; {advice}");
            None
        });
    }
    let endpoint = Arc::new(endpoint);
    brokers.iter_mut().for_each(|broker| broker.grpc = Some(Arc::clone(&endpoint)));
}

/// Runs a broker until `shutdown` is requested.
pub async fn run(start: StartParams, shutdown: Shutdown) -> Result<(), BrokerError> {
    let broker = Broker::start(start).await?;
    shutdown.requested().await;
    broker.stop_gracefully(&shutdown).await
}
