//! A name server or broker process, ours or RocketMQ's.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use launcher::{Process, ServerSettings};

use crate::{RunContext, prepare, wire};

/// How long a JVM on a busy machine may take to be ready, or to end when asked to.
const WAIT_MAX: Duration = Duration::from_secs(360);

/// The implementation of a server.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Flavour {
    /// `mqnamesrv` and `mqbroker` of this workspace.
    Trireme,
    /// RocketMQ of this version, from Maven Central.
    Java(&'static str),
}

impl Flavour {
    /// The RocketMQ servers with this client's major version.
    pub(crate) fn reference(client: &str) -> Self {
        Self::Java(if client.starts_with('4') { "4.9.7" } else { "5.5.1" })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServerRole {
    /// `mqnamesrv`.
    Namesrv,
    /// `mqbroker`.
    Broker,
}

/// A server's files, and the name server with which it registers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ServerContext<'a> {
    pub(crate) run: &'a RunContext,
    /// The row's directory, in which the server creates a subdirectory.
    pub(crate) directory: &'a Path,
    /// The store directory.
    pub(crate) store: &'a Path,
    /// The port of the name server.
    pub(crate) namesrv: u16,
}

/// A server that can be restarted on the same port and directory.
#[derive(Debug)]
pub(crate) struct Server {
    /// Its name in scenarios and logs: namesrv, broker, slave, n0 …
    pub(crate) name: String,
    pub(crate) flavour: Flavour,
    pub(crate) role: ServerRole,
    pub(crate) port: u16,
    /// Its name server's port; its own when it is one.
    pub(crate) namesrv: u16,
    pub(crate) settings: ServerSettings,
    /// The configurations of further brokers in its process.
    pub(crate) extra_brokers: Vec<ServerSettings>,
    /// JVM options, used only for a RocketMQ flavour.
    pub(crate) jvm_options: &'static [&'static str],
    /// The store directory.
    pub(crate) store: PathBuf,
    directory: PathBuf,
    root: PathBuf,
    binaries: PathBuf,
    /// The most recently started process.
    process: Option<Process>,
}

impl Server {
    /// A server that has not been started yet, with no settings.
    pub(crate) fn new(
        name: &str,
        role: ServerRole,
        flavour: Flavour,
        port: u16,
        context: ServerContext<'_>,
    ) -> Self {
        Self {
            name: name.to_owned(),
            flavour,
            role,
            port,
            namesrv: context.namesrv,
            settings: ServerSettings::default(),
            extra_brokers: Vec::new(),
            jvm_options: &[],
            store: context.store.to_owned(),
            directory: context.directory.join(name),
            root: context.run.root.clone(),
            binaries: context.run.binaries.clone(),
            process: None,
        }
    }

    /// The address clients use.
    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// The file with its settings, as it was last started.
    pub(crate) fn config_file(&self) -> PathBuf {
        self.directory.join("server.properties")
    }

    /// Where our programs are.
    pub(crate) fn binaries(&self) -> &Path {
        &self.binaries
    }

    /// Starts the process and waits until it is ready. A broker is ready when the name server lists it.
    pub(crate) fn start(&mut self) -> anyhow::Result<()> {
        ensure!(!self.is_running(), "{} runs already", self.name);
        let mut result = self.start_once();
        // RocketMQ's servers fail to start when a network interface disappears while they list all of them. Ours must not.
        let mut tries = if self.flavour == Flavour::Trireme { 0 } else { 2 };
        while tries > 0 && result.is_err() && !self.is_running() {
            tries -= 1;
            result = self.start_once();
        }
        result
    }

    fn start_once(&mut self) -> anyhow::Result<()> {
        let file = self.config_file();
        self.settings.write(&file)?;
        let mut command = self.command(&file)?;
        for (nth, settings) in self.extra_brokers.iter().enumerate() {
            let file = self.directory.join(format!("further-{nth}.properties"));
            settings.write(&file)?;
            command.arg("-c").arg(file);
        }
        let mut process = Process::new(&self.name, command, self.directory.join("output.txt"));
        process.start()?;
        let ready = process.wait_until_ready(WAIT_MAX, || self.check_ready());
        self.process = Some(process);
        Ok(ready?)
    }

    fn command(&self, file: &Path) -> anyhow::Result<Command> {
        let mut command = match &self.flavour {
            Flavour::Trireme => {
                let binary = if self.role == ServerRole::Namesrv { "mqnamesrv" } else { "mqbroker" };
                Command::new(self.binaries.join(binary))
            }
            Flavour::Java(version) => {
                let home = prepare::rocketmq_home(&self.directory)?;
                let mut command = prepare::java(&self.directory, &home, "512m");
                command.args(self.jvm_options);
                command.arg("-cp").arg(prepare::class_path(&self.root, &format!("server-{version}")));
                command.arg(match self.role {
                    ServerRole::Namesrv => "org.apache.rocketmq.namesrv.NamesrvStartup",
                    ServerRole::Broker => "org.apache.rocketmq.broker.BrokerStartup",
                });
                command
            }
        };
        command.arg("-c").arg(file).current_dir(&self.directory);
        Ok(command)
    }

    fn check_ready(&self) -> anyhow::Result<()> {
        let info = wire::cluster_info(self.namesrv)?;
        if self.role == ServerRole::Broker {
            let address = format!("\"{}\"", self.address());
            ensure!(info.contains(&address), "the name server does not list {address}");
            // Only connect: a slave or follower may forward a request to its master.
            drop(std::net::TcpStream::connect(("127.0.0.1", self.port))?);
        }
        Ok(())
    }

    /// Sends SIGTERM, and waits for the exit.
    pub(crate) fn stop(&mut self) -> anyhow::Result<()> {
        ensure!(
            self.running_process()?.stop(WAIT_MAX)?,
            "{} did not end within {WAIT_MAX:?} of SIGTERM",
            self.name
        );
        Ok(())
    }

    /// Ends the process with SIGKILL.
    pub(crate) fn kill(&mut self) -> anyhow::Result<()> {
        Ok(self.process.as_mut().map_or(Ok(()), Process::kill)?)
    }

    /// The process; an error if it is not running.
    pub(crate) fn running_process(&mut self) -> anyhow::Result<&mut Process> {
        let process = self.process.as_mut().filter(|process| process.pid().is_some());
        process.with_context(|| format!("{} does not run", self.name))
    }

    /// Whether the process runs.
    pub(crate) fn is_running(&self) -> bool {
        self.process.as_ref().and_then(Process::pid).is_some()
    }

    /// The last lines it printed.
    pub(crate) fn log_tail(&self, lines: usize) -> String {
        self.process.as_ref().map(|process| process.last_lines(lines)).unwrap_or_default()
    }
}
