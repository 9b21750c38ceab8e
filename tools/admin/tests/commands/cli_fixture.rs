//! An in-process cluster, with `mqadmin` run as a child process to capture its standard streams.

use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use broker::{Broker, Config, StartParams};
use daemon::Properties;
use doubles::MemDisk;
use namesrv::NameServer;
use net::Network;
use tempfile::TempDir;

pub struct CliFixture {
    pub brokers: Vec<Broker>,
    pub name_server: NameServer,
    name_server_disk: Arc<MemDisk>,
    name_server_config: namesrv::Config,
    pub runtime: tokio::runtime::Runtime,
    pub directory: TempDir,
}

#[derive(Debug)]
pub struct CommandOutput {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

fn properties(pairs: &[(&str, &str)]) -> Properties {
    let mut keys = Properties::new();
    [("bindAddress", "127.0.0.1"), ("listenPort", "0")]
        .iter()
        .chain(pairs)
        .for_each(|(key, value)| keys.insert(*key, *value));
    keys
}

fn start_name_server(config: &namesrv::Config, disk: &Arc<MemDisk>) -> NameServer {
    NameServer::start(config.clone(), &runtime::Runtime::system(), &Network::Tcp, disk.clone()).unwrap()
}

/// Waits until a condition holds.
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

impl CliFixture {
    /// Starts a name server, and one broker with `settings` for each name.
    pub fn start(names: &[&str], settings: &[(&str, &str)]) -> Self {
        let mut cli = Self::with_name_server(&[]);
        names.iter().for_each(|name| cli.start_broker(name, settings));
        cli
    }

    /// A name server with these settings, and no broker.
    pub fn with_name_server(settings: &[(&str, &str)]) -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let mut config = namesrv::Config::default();
        config.update(&properties(&[&[("kvConfigPath", "/names/kv.json")], settings].concat())).unwrap();
        let disk = Arc::new(MemDisk::new());
        Self {
            brokers: Vec::new(),
            name_server: runtime.block_on(async { start_name_server(&config, &disk) }),
            name_server_disk: disk,
            name_server_config: config,
            runtime,
            directory: TempDir::new().unwrap(),
        }
    }

    /// Stops all brokers, and restarts the name server with the same disk on a new port.
    pub fn restart_name_server(&mut self) {
        while !self.brokers.is_empty() {
            self.stop_broker();
        }
        let (config, disk) = (&self.name_server_config, &self.name_server_disk);
        self.runtime.block_on(async {
            // The field needs a value while the old name server stops.
            let placeholder = start_name_server(config, &Arc::new(MemDisk::new()));
            std::mem::replace(&mut self.name_server, placeholder).stop().await;
            std::mem::replace(&mut self.name_server, start_name_server(config, disk)).stop().await;
        });
    }

    /// The configuration of a broker whose store is the directory of its name.
    pub fn config(&self, name: &str, settings: &[(&str, &str)]) -> Properties {
        let root = self.directory.path().join(name).display().to_string();
        let name_server = self.name_server.local_addr().to_string();
        let common = [
            ("brokerName", name),
            ("brokerIP1", "127.0.0.1"),
            ("grpcServerPort", "0"),
            ("namesrvAddr", &name_server),
            ("storePathRootDir", &root),
            ("mappedFileSizeCommitLog", "8388608"),
            ("diskSpaceWarningLevelRatio", "99"),
            ("cleanFileForciblyEnable", "false"),
        ];
        properties(&[&common, settings].concat())
    }

    pub fn start_broker(&mut self, name: &str, settings: &[(&str, &str)]) {
        let config = Config::parse(&self.config(name, settings)).unwrap().0;
        let broker = self.runtime.block_on(async { Broker::start(StartParams::new(config)).await }).unwrap();
        let address = broker.local_addr().to_string();
        self.brokers.push(broker);
        let cluster = settings.iter().find(|(key, _)| *key == "brokerClusterName");
        let route = format!("topicRoute -t {}", cluster.map_or("DefaultCluster", |(_, name)| name));
        eventually("the broker registers", || self.run(&route, b"").stdout.contains(&address));
    }

    /// Stops the broker that was started last.
    pub fn stop_broker(&mut self) {
        let broker = self.brokers.pop().unwrap();
        self.runtime.block_on(async { broker.stop().await }).unwrap();
    }

    pub fn create_topic(&self, topic: &str, queues: u32) {
        self.succeed(&format!("updateTopic -c DefaultCluster -t {topic} -r {queues} -w {queues}"), b"");
        let has_all = || {
            self.run(&format!("topicRoute -t {topic}"), b"").stdout.matches("readQueueNums").count()
                == self.brokers.len()
        };
        eventually("the topic has its route", has_all);
    }

    pub fn spawn(&self, line: &str) -> Child {
        let mut command = Command::new(env!("CARGO_BIN_EXE_mqadmin"));
        command.args(line.split(' ')).env("NAMESRV_ADDR", self.name_server.local_addr().to_string());
        command
            .current_dir(self.directory.path())
            .env_remove("ROCKETMQ_HOME")
            .env("HOME", self.directory.path());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }

    pub fn run(&self, line: &str, input: &[u8]) -> CommandOutput {
        let mut child = self.spawn(line);
        // A command that fails stops reading.
        let _ = child.stdin.take().unwrap().write_all(input);
        let output = child.wait_with_output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        CommandOutput {
            code: output.status.code().unwrap(),
            stdout: text(output.stdout),
            stderr: text(output.stderr),
        }
    }

    /// The output of a command that must succeed without a warning.
    pub fn succeed(&self, line: &str, input: &[u8]) -> String {
        let output = self.run(line, input);
        assert!(output.code == 0 && output.stderr.is_empty(), "{line}: {} {}", output.code, output.stderr);
        output.stdout
    }
}

impl Drop for CliFixture {
    /// Stops the brokers first: a broker aborts the process if its directory disappears.
    fn drop(&mut self) {
        while !self.brokers.is_empty() {
            self.stop_broker();
        }
    }
}

/// One line for each number in `range`.
pub fn numbered_lines(range: std::ops::Range<u32>) -> String {
    range.map(|number| format!("{number}\n")).collect()
}
