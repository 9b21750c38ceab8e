//! An in-process cluster with in-memory disks, and helpers that run the doctor on it.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use broker::{Broker, Config, StartParams};
use daemon::Properties;
use doubles::MemDisk;
use namesrv::NameServer;
use net::Network;
use runtime::Runtime;
use serde_json::Value;
use trireme_client::{
    Client, ClientConfig, ConsumeFromWhere, ConsumerConfig, Message, MessageQueue, Producer, ProducerConfig,
};

use crate::ports::free_port;

/// How long a test waits for a condition.
const WAIT_MAX: Duration = Duration::from_secs(90);

pub struct TestCluster {
    pub name_servers: Vec<NameServer>,
    pub brokers: Vec<Broker>,
    /// The value of `-n`.
    pub addresses: String,
    /// The value of the doctor's `--patience`.
    pub patience: u32,
}

/// What the doctor printed with `--json`.
#[derive(Debug)]
pub struct DoctorReport {
    pub code: ExitCode,
    pub findings: Vec<Value>,
}

impl DoctorReport {
    /// The findings that are more severe than a note.
    pub fn alarms(&self) -> Vec<&Value> {
        self.findings.iter().filter(|finding| finding["severity"] != "note").collect()
    }
}

pub fn name_server(port: u16) -> NameServer {
    name_server_with(port, &[], Arc::new(MemDisk::new()))
}

pub fn name_server_with(port: u16, extra: &[(&str, &str)], disk: Arc<MemDisk>) -> NameServer {
    let mut config = namesrv::Config::default();
    let keys =
        [("bindAddress", "127.0.0.1"), ("listenPort", &port.to_string()), ("kvConfigPath", "/kv.json")];
    config.update(&Properties::from_iter(keys.iter().chain(extra).copied())).unwrap();
    NameServer::start(config, &Runtime::system(), &Network::Tcp, disk).unwrap()
}

/// Retries until `attempt` succeeds. Panics with the last error after `WAIT_MAX`.
pub async fn retry_until_ok<T, E: std::fmt::Debug>(mut attempt: impl AsyncFnMut() -> Result<T, E>) -> T {
    let started = Instant::now();
    loop {
        match attempt().await {
            Ok(result) => return result,
            Err(last) => assert!(started.elapsed() < WAIT_MAX, "{last:#?}"),
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}

/// A string field of a finding.
pub fn text<'a>(finding: &'a Value, field: &str) -> &'a str {
    finding[field].as_str().unwrap()
}

impl TestCluster {
    /// Name servers without brokers.
    pub fn empty(name_servers: usize) -> Self {
        Self::with_name_servers((0..name_servers).map(|_| name_server(free_port())).collect())
    }

    pub fn with_name_servers(name_servers: Vec<NameServer>) -> Self {
        let addresses: Vec<String> = name_servers.iter().map(|one| one.local_addr().to_string()).collect();
        Self { name_servers, brokers: Vec::new(), addresses: addresses.join(";"), patience: 2 }
    }

    /// The masters broker-a, broker-b and so on.
    pub async fn with_masters(count: usize, extra: &[(&str, &str)]) -> Self {
        let mut cluster = Self::empty(1);
        for name in ["broker-a", "broker-b", "broker-c"].into_iter().take(count) {
            cluster.start_broker(cluster.start_params(name, extra)).await;
        }
        cluster
    }

    /// One master with the topic `orders`.
    pub async fn with_orders(queues: u32) -> Self {
        let cluster = Self::with_masters(1, &[("messageDelayLevel", "1s 1s 1s 1s 1s 1h")]).await;
        cluster.run(&format!("updateTopic -c DefaultCluster -t orders -r {queues} -w {queues}")).await;
        cluster
    }

    pub fn start_params(&self, name: &str, extra: &[(&str, &str)]) -> StartParams {
        let (port, grpc_port) = (free_port().to_string(), free_port().to_string());
        let mut keys = Properties::from_iter([
            ("brokerName", name),
            ("namesrvAddr", &self.addresses),
            ("storePathRootDir", "/store"),
            ("bindAddress", "127.0.0.1"),
            ("brokerIP1", "127.0.0.1"),
            ("listenPort", &port),
            ("grpcServerPort", &grpc_port),
            ("mappedFileSizeCommitLog", "6291456"),
            ("mappedFileSizeConsumeQueue", "60000"),
            ("handOverWaitTimeSeconds", "1"),
        ]);
        extra.iter().for_each(|(key, value)| keys.insert(*key, *value));
        let (config, bound) = Config::parse(&keys).unwrap();
        assert!(bound.unknown.is_empty(), "{:?}", bound.unknown);
        StartParams { disk: Arc::new(MemDisk::new()), ..StartParams::new(config) }
    }

    /// The start parameters of broker-a's three replicas.
    pub fn group_start_params(&self) -> Vec<StartParams> {
        let peers = [0, 1, 2].map(|number| format!("n{number}-127.0.0.1:{}", free_port())).join(";");
        let replica = |id| {
            let keys = [
                ("enableDLegerCommitLog", "true"),
                ("dLegerGroup", "broker-a"),
                ("dLegerPeers", &peers),
                ("dLegerSelfId", id),
                ("raftElectionTimeoutMin", "600"),
                ("raftElectionTimeoutMax", "1200"),
            ];
            self.start_params("broker-a", &keys)
        };
        ["n0", "n1", "n2"].map(replica).into()
    }

    pub async fn start_broker(&mut self, start: StartParams) {
        self.brokers.push(Broker::start(start).await.unwrap());
    }

    pub fn address(&self, broker: usize) -> String {
        self.brokers[broker].local_addr().to_string()
    }

    /// Runs mqadmin, which has a runtime of its own. Words may be in single quotes.
    pub async fn mqadmin(&self, line: &str) -> (ExitCode, String) {
        let parts = line.split('\'').enumerate();
        let words = parts
            .flat_map(|(at, part)| if at % 2 == 1 { vec![part] } else { part.split_whitespace().collect() });
        let mut words: Vec<String> = words.map(str::to_owned).collect();
        if !words.iter().any(|word| word == "-n") {
            words.extend(["-n".to_owned(), self.addresses.clone()]);
        }
        let run = move || {
            let mut out = Vec::new();
            (admin::run(&words, &mut out), String::from_utf8(out).unwrap())
        };
        tokio::task::spawn_blocking(run).await.unwrap()
    }

    pub async fn run(&self, line: &str) -> String {
        let (code, out) = self.mqadmin(line).await;
        assert_eq!(code, ExitCode::SUCCESS, "{line}: {out}");
        out
    }

    /// Repeats a command until it succeeds. A Raft group refuses changes during an election.
    pub async fn succeed(&self, line: &str) -> String {
        retry_until_ok(async || match self.mqadmin(line).await {
            (code, out) if code == ExitCode::SUCCESS => Ok(out),
            (_, out) => Err(format!("{line}: {out}")),
        })
        .await
    }

    /// Waits until a replica knows its leader's broker address, which the leader announces once it serves.
    pub async fn await_leader(&self, address: &str) {
        retry_until_ok(async || {
            let out = self.succeed(&format!("raftStatus --json -b {address}")).await;
            let status: Value = serde_json::from_str(&out).unwrap();
            let is_announced = |peer: &Value| peer["node"] == status["leader"] && peer["brokerAddress"] != "";
            let has_leader = status["peers"].as_array().is_some_and(|peers| peers.iter().any(is_announced));
            if has_leader { Ok(()) } else { Err(out) }
        })
        .await;
    }

    pub async fn doctor(&self, options: &str) -> DoctorReport {
        let (code, out) = self.mqadmin(&format!("doctor --json -p {} {options}", self.patience)).await;
        let lines = out.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        DoctorReport { code, findings: lines.filter(|line| line["rule"].is_string()).collect() }
    }

    /// Waits for a finding of this rule and severity. No other rule may report an error then.
    pub async fn expect_finding(&self, severity: &str, rule: &str) -> Value {
        retry_until_ok(async || {
            let report = self.doctor("").await;
            let found = report
                .findings
                .iter()
                .find(|one| one["rule"] == rule && one["severity"] == severity)
                .cloned();
            let Some(found) = found else { return Err(report) };
            let errors = || report.findings.iter().filter(|one| one["severity"] == "error");
            assert!(errors().all(|one| one["rule"] == rule), "{report:#?}");
            let code = if errors().next().is_some() { 2 } else { u8::from(!report.alarms().is_empty()) };
            assert_eq!(report.code, ExitCode::from(code));
            Ok(found)
        })
        .await
    }

    /// Waits until no finding is more severe than a note.
    pub async fn expect_healthy(&self) {
        retry_until_ok(async || {
            let report = self.doctor("").await;
            if report.alarms().is_empty() && report.code == ExitCode::SUCCESS { Ok(()) } else { Err(report) }
        })
        .await;
    }

    /// Runs the commands of a finding, and returns their output. A command that resets offsets must be commented out;
    /// it is run anyway.
    pub async fn run_advice(&self, finding: &Value) -> String {
        let mut out = String::new();
        for command in finding["commands"].as_array().unwrap() {
            let command = command.as_str().unwrap();
            let prefix = if command.contains("resetOffsetByTime") { "# mqadmin " } else { "mqadmin " };
            out += &self.run(command.strip_prefix(prefix).unwrap()).await;
        }
        out
    }

    pub fn client(&self, id: &str) -> Client {
        let interval = Duration::from_millis(300);
        let config = ClientConfig {
            client_id: id.to_owned(),
            heartbeat: interval,
            route_poll: interval,
            ..ClientConfig::new(&self.addresses)
        };
        Client::start(config).unwrap()
    }

    /// Sends messages to a queue of `orders` on broker-a, and returns their ids.
    pub async fn send(&self, queue: i32, tag: &str, bodies: &[&str]) -> Vec<String> {
        let client = self.client("producer");
        let producer = Producer::start(&client, ProducerConfig::new("shop")).unwrap();
        let mut ids = Vec::new();
        for body in bodies {
            let message = Message::new("orders", (*body).to_owned()).with_tag(tag);
            let sent =
                producer.send_to(message, &MessageQueue::new("orders", "broker-a", queue)).await.unwrap();
            ids.push(sent.message_id().to_owned());
        }
        client.stop().await;
        ids
    }
}

/// A consumer of `billing` with intervals scaled down to match the doctor's short patience.
pub fn billing_config(topic: &str, filter: &str) -> ConsumerConfig {
    let interval = Duration::from_millis(100);
    ConsumerConfig {
        from_where: ConsumeFromWhere::ConsumeFromFirstOffset,
        persist: interval,
        rebalance: interval * 3,
        suspend: interval,
        hold_max: interval * 5,
        ..ConsumerConfig::new("billing").subscribe(topic, filter)
    }
}
