//! The running cluster: starts servers in order, waits until they are ready, and stops them in reverse order.

use std::process::ExitStatus;
use std::time::{Duration, Instant};

use anyhow::bail;
use daemon::{Properties, Tasks};
use futures_util::future::join_all;
use launcher::Process;
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use trireme_client::{Admin, Client, ClientConfig, MASTER_ID};

use crate::access::BrokerAccess;
use crate::balancer;
use crate::layout::ClusterLayout;
use crate::process::{self, LOG_TAIL_LINES, ServerRole};
use crate::resources::LocalResources;
use crate::screen::Screen;
use crate::stats::{self, BrokerStats};

/// The startup timeout, which includes recovery after an unclean shutdown.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a stop may take before SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// Time between two checks of a condition.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// One of the cluster's processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServerId {
    NameServer,
    Broker(usize),
    Console,
}

/// A server that exited unexpectedly.
#[derive(Debug)]
pub(crate) struct ServerExit {
    pub(crate) server: ServerId,
    pub(crate) name: String,
    pub(crate) status: ExitStatus,
    pub(crate) log_tail: String,
}

impl std::fmt::Display for ServerExit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} exited unexpectedly ({}); last log lines:", self.name, self.status)?;
        self.log_tail.lines().try_for_each(|line| write!(f, "\n  | {line}"))
    }
}

/// A name server, its brokers, and the console that shows them.
#[derive(Debug)]
pub(crate) struct LocalCluster {
    pub(crate) layout: ClusterLayout,
    /// The first broker's settings: its file, overridden by `--set`.
    pub(crate) settings: Properties,
    pub(crate) access: BrokerAccess,
    /// The configuration of every client in this process.
    pub(crate) client_config: ClientConfig,
    client: Client,
    admin: Admin,
    namesrv: Process,
    brokers: Vec<Process>,
    /// No other server depends on the console, so the cluster outlives it.
    console: Process,
    /// The in-process load balancers of the group addresses.
    balancers: Tasks,
}

impl LocalCluster {
    /// Starts all servers; they are not ready yet. To be called from the main thread, see [`crate::process`].
    pub(crate) fn start(layout: ClusterLayout, broker_settings: &[(String, String)]) -> anyhow::Result<Self> {
        let mut settings = daemon::config::read_file(&layout.brokers[0].config)?;
        broker_settings.iter().for_each(|(key, value)| settings.insert(key, value));
        let access = BrokerAccess::from_settings(&settings);
        access.write_for_mqadmin(&layout.directory)?;
        // The child servers read the same TLS settings from the environment.
        let tls = daemon::tls::client_from_environment()?;
        let client_config = ClientConfig {
            tls,
            credentials: access.credentials(),
            ..ClientConfig::new(&layout.namesrv.address)
        };
        let client = Client::start(client_config.clone())?;
        let admin = Admin::new(&client);
        let namesrv = process::start(&layout.namesrv, ServerRole::Namesrv, &[])?;
        let brokers =
            layout.brokers.iter().map(|node| process::start(node, ServerRole::Broker, broker_settings));
        let brokers = brokers.collect::<Result<Vec<_>, _>>()?;
        let console =
            process::start(&access.console_with_credentials(&layout.console)?, ServerRole::Console, &[])?;
        // Each connection through a load balancer takes two descriptors.
        daemon::raise_open_files_limit();
        let balancers = Tasks::new();
        layout.groups.iter().try_for_each(|group| balancer::start(group, &admin, &balancers))?;
        Ok(Self {
            layout,
            settings,
            access,
            client_config,
            client,
            admin,
            namesrv,
            brokers,
            console,
            balancers,
        })
    }

    /// Waits until clients can send; returns how long it took.
    pub(crate) async fn wait_until_ready(&mut self) -> anyhow::Result<Duration> {
        let start = Instant::now();
        while !self.is_ready().await {
            if let Some(exited) = self.take_exits().first() {
                bail!("{exited}");
            }
            if matches!(self.access, BrokerAccess::Unknown) {
                self.check_unsigned_access().await?;
            }
            if start.elapsed() > READY_TIMEOUT {
                bail!(
                    "not ready after {READY_TIMEOUT:?}; see {}",
                    self.layout.directory.join("*/node.log").display()
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(start.elapsed())
    }

    /// Applies resource files, and returns the number of changes when every replica has them.
    pub(crate) async fn apply(&self, resources: LocalResources) -> anyhow::Result<usize> {
        let changes = resources.apply(&self.client_config).await?;
        for group in &self.layout.groups {
            stats::wait_until_replicated(&self.admin, &group.replicas).await?;
        }
        Ok(changes)
    }

    /// Fails if the first broker refuses an unsigned request. A whitelist may let it in.
    async fn check_unsigned_access(&self) -> anyhow::Result<()> {
        let request = RemotingCommand::request(RequestCode::GetBrokerRuntimeInfo);
        let Err(error) = self.admin.ask_raw(&self.layout.brokers[0].address, request).await else {
            return Ok(());
        };
        if matches!(error.response_code(), Some(ResponseCode::NoPermission | ResponseCode::SystemError)) {
            bail!(
                "the broker requires authentication, but its settings name no user for mqlocal's own requests ({error}). Add --set \
                 'innerClientAuthenticationCredentials={{\"accessKey\":\"…\",\"secretKey\":\"…\"}}'"
            );
        }
        Ok(())
    }

    /// Whether all brokers respond, and the name server routes to the leader of each broker name.
    async fn is_ready(&self) -> bool {
        let Ok(info) = self.admin.cluster_info().await else { return false };
        let stats = self.stats_by_broker_name().await;
        self.layout.replicas().into_iter().zip(stats).all(|((name, replicas), replica_stats)| {
            let (Some(route), Some(leader)) =
                (info.broker_addr_table.get(name), stats::leader(&replica_stats))
            else {
                return false;
            };
            replica_stats.iter().all(Option::is_some)
                && route.broker_addrs.len() == replica_stats.len()
                && route.broker_addrs.get(&MASTER_ID) == Some(&replicas[leader])
        })
    }

    /// The stats of the first broker name's processes; `None` for those that do not respond.
    pub(crate) async fn stats(&self) -> Vec<Option<BrokerStats>> {
        let (_, replicas) = self.layout.replicas()[0];
        self.stats_at(replicas).await
    }

    /// Like [`Self::stats`], for each broker name.
    pub(crate) async fn stats_by_broker_name(&self) -> Vec<Vec<Option<BrokerStats>>> {
        join_all(self.layout.replicas().into_iter().map(|(_, replicas)| self.stats_at(replicas))).await
    }

    async fn stats_at(&self, addresses: &[String]) -> Vec<Option<BrokerStats>> {
        join_all(addresses.iter().map(|address| stats::fetch(&self.admin, address, self.layout.topology)))
            .await
    }

    pub(crate) fn admin(&self) -> &Admin {
        &self.admin
    }

    /// Process ids: the name server's, then the brokers', then the console's.
    pub(crate) fn pids(&self) -> Vec<Option<u32>> {
        let servers = std::iter::once(&self.namesrv).chain(&self.brokers);
        servers.chain(std::iter::once(&self.console)).map(Process::pid).collect()
    }

    pub(crate) fn process(&mut self, server: ServerId) -> &mut Process {
        match server {
            ServerId::NameServer => &mut self.namesrv,
            ServerId::Broker(number) => &mut self.brokers[number],
            ServerId::Console => &mut self.console,
        }
    }

    /// The name server and brokers that have exited since the last call. Excludes the console, which clients do not
    /// need.
    pub(crate) fn take_exits(&mut self) -> Vec<ServerExit> {
        let brokers = (0..self.brokers.len()).map(ServerId::Broker);
        std::iter::once(ServerId::NameServer)
            .chain(brokers)
            .filter_map(|server| self.take_exit(server))
            .collect()
    }

    /// This server's exit, if it has exited since the last call.
    pub(crate) fn take_exit(&mut self, server: ServerId) -> Option<ServerExit> {
        let process = self.process(server);
        let status = process.try_wait()?;
        Some(ServerExit {
            server,
            name: process.name.clone(),
            status,
            log_tail: process.last_lines(LOG_TAIL_LINES),
        })
    }

    /// Whether the cluster can wait for this server's restart: it is the console, or a replica while another one runs.
    pub(crate) fn survives_exit(&self, exited: &ServerExit) -> bool {
        match exited.server {
            ServerId::NameServer => false,
            ServerId::Broker(_) => self.brokers.iter().any(|server| server.pid().is_some()),
            ServerId::Console => true,
        }
    }

    /// Stops the brokers, then the name server and the console. Fails if one did not shut down cleanly.
    ///
    /// The brokers stop together, because a stopping leader transfers its leadership, and the last of three would find
    /// no successor.
    pub(crate) async fn stop(mut self, screen: &Screen) -> anyhow::Result<()> {
        self.client.stop().await;
        let (mut stopped, mut failed) = (Vec::new(), Vec::new());
        let (namesrv, console) = (&mut self.namesrv, &mut self.console);
        for servers in [&mut self.brokers[..], std::slice::from_mut(namesrv), std::slice::from_mut(console)] {
            servers.iter_mut().try_for_each(Process::send_sigterm)?;
            for server in servers.iter_mut().filter(|server| server.pid().is_some()) {
                let is_clean = server.wait(STOP_TIMEOUT)?.is_some_and(|status| status.success());
                let list = if is_clean { &mut stopped } else { &mut failed };
                list.push(server.name.clone());
            }
        }
        self.balancers.stop(STOP_TIMEOUT).await;
        if !failed.is_empty() {
            bail!("did not shut down cleanly: {}", failed.join(", "));
        }
        screen.print(&format!("stopped: {}", stopped.join(", ")));
        Ok(())
    }
}
