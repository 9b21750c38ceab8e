//! A name server and three replicas as child processes, and their kills and restarts.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use launcher::{PortAllocator, Process, ServerSettings};
use protocol::body::{Body, RaftStatusBody};
use protocol::{RemotingCommand, RequestCode};
use trireme_client::{Admin, Client, ClientConfig};

pub(crate) const REPLICAS: usize = 3;
const WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The end of a process is part of measured times.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// What the cluster is made of, and where.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct ClusterOptions {
    /// SYNC_FLUSH or ASYNC_FLUSH.
    #[arg(long, default_value = "SYNC_FLUSH")]
    flush: String,
    /// Directory of mqnamesrv and mqbroker; defaults to that of this program.
    #[arg(long)]
    binaries: Option<PathBuf>,
    /// Parent of the temporary directory for the stores, which is removed at the end.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    directory: PathBuf,
}

impl ClusterOptions {
    /// Where the programs are: in the given directory, or beside this one.
    fn binaries(&self) -> anyhow::Result<PathBuf> {
        match &self.binaries {
            Some(given) => Ok(given.clone()),
            None => Ok(std::env::current_exe()?.parent().map(PathBuf::from).unwrap_or_default()),
        }
    }
}

/// The processes. Dropped, they are killed and their files removed.
pub(crate) struct LocalCluster {
    pub(crate) namesrv: String,
    directory: PathBuf,
    addresses: Vec<String>,
    brokers: Vec<Process>,
    name_server: Process,
    client: Client,
    admin: Admin,
}

impl LocalCluster {
    /// Starts everything and waits for a leader.
    pub(crate) async fn start(options: &ClusterOptions) -> anyhow::Result<Self> {
        Self::start_with(options, &[]).await
    }

    /// The same with more keys in each broker's configuration file.
    pub(crate) async fn start_with(options: &ClusterOptions, keys: &[(&str, &str)]) -> anyhow::Result<Self> {
        let binaries = options.binaries()?;
        let directory = options.directory.join(format!("mqload-{}", std::process::id()));
        let mut ports = PortAllocator::default();
        let port = ports.take([], &[])?;
        let namesrv = format!("127.0.0.1:{port}");
        let mut settings = ServerSettings::name_server(port, &directory);
        settings.set("bindAddress", Ipv4Addr::LOCALHOST);
        let name_server = server(&binaries.join("mqnamesrv"), &directory, "namesrv", &settings)?;
        // Two below a broker's port is its fast port, and five above it its Raft port.
        let ports = (0..REPLICAS).map(|_| ports.take([], &[-2, 5])).collect::<Result<Vec<_>, _>>()?;
        let peers = launcher::peers(ports.iter().map(|port| format!("127.0.0.1:{}", port + 5)));
        let mut brokers = Vec::new();
        for (n, port) in ports.iter().enumerate() {
            let name = format!("n{n}");
            let mut settings = ServerSettings::broker("Bench", "bench");
            settings
                .set_endpoints_and_store(
                    Ipv4Addr::LOCALHOST,
                    *port,
                    &namesrv,
                    &directory.join(format!("store-{n}")),
                )
                .set("bindAddress", Ipv4Addr::LOCALHOST)
                .set("grpcServerPort", 0)
                .set("flushDiskType", &options.flush)
                .set("mappedFileSizeCommitLog", 256 << 20)
                .relax_disk_limits()
                .set_all(&launcher::replica_keys("bench", &name, &peers))
                .set_all(keys);
            brokers.push(server(&binaries.join("mqbroker"), &directory, &name, &settings)?);
        }
        let client = Client::start(ClientConfig::new(&namesrv))?;
        let admin = Admin::new(&client);
        let addresses = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let mut cluster = Self { namesrv, directory, addresses, brokers, name_server, client, admin };
        cluster.name_server.start()?;
        cluster.restart_and_wait().await?;
        Ok(cluster)
    }

    /// The client for administration.
    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// The address of a replica for clients.
    pub(crate) fn address(&self, number: usize) -> anyhow::Result<SocketAddr> {
        Ok(self.addresses[number].parse()?)
    }

    /// The processes of the replicas that run.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.brokers.iter().filter_map(Process::pid).collect()
    }

    /// A replica's status; `None` while it does not respond.
    pub(crate) async fn status(&self, number: usize) -> Option<RaftStatusBody> {
        let request = RemotingCommand::request(RequestCode::RaftStatus);
        let call = self.admin.ask_raw(&self.addresses[number], request);
        let response = tokio::time::timeout(Duration::from_secs(1), call).await.ok()?.ok()?;
        RaftStatusBody::decode(&response.body).ok()
    }

    /// The leader, once all replicas run and agree on the term, and none is far behind.
    pub(crate) async fn leader(&self) -> anyhow::Result<usize> {
        let deadline = Instant::now() + WAIT_MAX;
        while Instant::now() < deadline {
            let mut statuses = Vec::new();
            for number in 0..REPLICAS {
                statuses.extend(self.status(number).await);
            }
            let leader = statuses.iter().position(|status| status.ready);
            if let Some(leader) = leader.filter(|_| statuses.len() == REPLICAS)
                && statuses.iter().all(|status| status.term == statuses[leader].term)
                && statuses.iter().all(|status| status.applied + 1_000 > statuses[leader].committed)
            {
                return Ok(leader);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        bail!("no leader that all follow within {WAIT_MAX:?}")
    }

    /// SIGKILL.
    pub(crate) fn kill(&mut self, number: usize) -> anyhow::Result<()> {
        Ok(self.brokers[number].send_sigkill()?)
    }

    /// SIGKILL, and the end of the process.
    pub(crate) async fn kill_and_wait(&mut self, number: usize) -> anyhow::Result<()> {
        self.kill(number)?;
        wait_for_exit(&mut self.brokers[number]).await;
        Ok(())
    }

    /// SIGTERM, and the orderly end of the process.
    pub(crate) async fn terminate(&mut self, number: usize) -> anyhow::Result<()> {
        let broker = &mut self.brokers[number];
        broker.send_sigterm()?;
        let ended = tokio::time::timeout(WAIT_MAX, wait_for_exit(broker)).await.ok().flatten();
        let status = ended.with_context(|| format!("replica n{number} did not stop within {WAIT_MAX:?}"))?;
        ensure!(status.success(), "replica n{number} did not stop in order: {status}");
        Ok(())
    }

    /// Restarts killed replicas, and waits until they follow.
    pub(crate) async fn restart_and_wait(&mut self) -> anyhow::Result<()> {
        self.restart_killed()?;
        self.leader().await.map(|_| ())
    }

    /// Restarts killed replicas.
    pub(crate) fn restart_killed(&mut self) -> anyhow::Result<()> {
        for broker in &mut self.brokers {
            // Only a process whose end has been noticed starts again.
            broker.try_wait();
            broker.start()?;
        }
        Ok(())
    }

    /// Ends the processes and removes the files.
    pub(crate) async fn stop(self) {
        self.client.stop().await;
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        self.brokers.clear();
        let _ = self.name_server.kill();
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}

/// A server that has its file in `directory`, and does not run yet.
fn server(
    program: &Path,
    directory: &Path,
    name: &str,
    settings: &ServerSettings,
) -> anyhow::Result<Process> {
    let file = directory.join(format!("{name}.conf"));
    settings.write(&file)?;
    let mut command = Command::new(program);
    command.arg("-c").arg(&file);
    Ok(Process::new(name, command, file.with_extension("log")))
}

/// Waits for the end of a process, if it runs, and leaves this thread to the load meanwhile.
async fn wait_for_exit(process: &mut Process) -> Option<ExitStatus> {
    while process.pid().is_some() {
        if let Some(status) = process.try_wait() {
            return Some(status);
        }
        tokio::time::sleep(EXIT_POLL_INTERVAL).await;
    }
    None
}
