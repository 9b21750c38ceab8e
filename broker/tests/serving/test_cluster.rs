//! A three-replica Raft group, usually on simulated time, network and disks, and producers that keep sending to it.
//!
//! Simulated time advances only when all replicas are idle, so a busy test machine causes no leader change.

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering};
use std::time::Duration;

use broker::{Broker, BrokerError, Config, StartParams};
use daemon::Properties;
use disk::Disk;
use doubles::MemDisk;
use doubles::MemoryBucket;
use net::{MemoryNetwork, Network};
use parking_lot::Mutex;
use protocol::body::{Body, RaftStatusBody};
use protocol::header::RaftTransferLeaderRequestHeader;
use protocol::{RemotingCommand, RequestCode};
use runtime::Runtime;
use tempfile::TempDir;

use crate::simulated::{START_MS, copy_dir};
use crate::support::{
    Client, TestBroker, parse_messages, parse_send_result, pull_header, send_request, wait_until_async,
};

/// A free port below the ephemeral range.
///
/// A broker also listens on `port - 2` and `port + 1`. This process keeps the UDP port of the same number bound, which
/// reserves all four ports against tests in other processes.
pub fn free_port() -> u16 {
    static NEXT_PORT: AtomicU16 = AtomicU16::new(0);
    static TAKEN: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());
    loop {
        let step = NEXT_PORT.fetch_add(4, Ordering::Relaxed);
        let port = 13_000 + ((std::process::id() % 1_000) as u16 * 16 + step) % 16_000;
        let Ok(socket) = UdpSocket::bind(("127.0.0.1", port)) else { continue };
        if (port - 2..port + 2).all(launcher::is_free) {
            TAKEN.lock().push(socket);
            return port;
        }
    }
}

/// Small files, which a disk in memory creates quickly.
pub const SMALL_FILES: [(&str, &str); 2] =
    [("mappedFileSizeCommitLog", "6291456"), ("mappedFileSizeConsumeQueue", "60000")];

/// For tests that span many minutes. A fifth of the usual heartbeat rate saves most of an idle group's work.
pub const SLOW_HEARTBEATS: [(&str, &str); 3] =
    [("raftHeartbeatInterval", "250"), ("raftElectionTimeoutMin", "750"), ("raftElectionTimeoutMax", "1500")];

/// Where the replicas run.
enum Environment {
    /// Simulated machines, each with its own address.
    Simulated { network: MemoryNetwork, runtimes: Vec<Runtime> },
    /// This machine. Each replica has its own port, and an in-memory disk unless `has_files` is set.
    Local { ports: Vec<u16>, has_files: bool },
}

/// A Raft group of three replicas. A stopped replica is `None` in `replicas`.
pub struct TestCluster {
    environment: Environment,
    directories: Vec<Arc<TempDir>>,
    /// `dLegerPeers` of the replicas that start from now on.
    pub peers: String,
    overrides: Vec<(&'static str, &'static str)>,
    disks: Vec<Arc<MemDisk>>,
    pub replicas: Vec<Option<TestBroker>>,
    /// Replaces the configured bucket.
    pub bucket: Option<MemoryBucket>,
}

/// The address of a simulated machine.
pub fn host(number: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, number as u8 + 1))
}

/// The machine of all clients.
pub const CLIENT_HOST: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 200));

impl TestCluster {
    /// Starts a simulated group and waits for a leader. Needs a single-threaded tokio runtime with paused time.
    pub async fn start(extra: &[(&'static str, &'static str)]) -> Self {
        Self::unstarted(extra).start_all().await
    }

    /// Like `start`, with `SLOW_HEARTBEATS`.
    pub async fn start_with_slow_heartbeats(extra: &[(&'static str, &'static str)]) -> Self {
        Self::start(&[&SLOW_HEARTBEATS[..], extra].concat()).await
    }

    /// Starts a group on real time and sockets, for tests that need real threads or ports.
    pub async fn start_local(extra: &[(&'static str, &'static str)]) -> Self {
        Self::new_local(&[&SMALL_FILES[..], extra].concat(), false).start_all().await
    }

    /// Starts all replicas and waits for a leader.
    pub async fn start_all(mut self) -> Self {
        for number in 0..3 {
            self.start_replica(number).await;
        }
        self.leader().await;
        self
    }

    /// A simulated group whose replicas have never run.
    pub fn unstarted(extra: &[(&'static str, &'static str)]) -> Self {
        let runtimes: Vec<Runtime> = (1..=3).map(|seed| Runtime::simulated(seed, START_MS)).collect();
        let peers: Vec<String> = (0..3).map(|n| format!("n{n}-{}:40911", host(n))).collect();
        let extra = [&SMALL_FILES[..], extra].concat();
        Self::new(Environment::Simulated { network: MemoryNetwork::new(7), runtimes }, peers, extra)
    }

    /// An unstarted group on real time, sockets and files.
    pub fn unstarted_local(extra: &[(&'static str, &'static str)]) -> Self {
        Self::new_local(extra, true)
    }

    fn new_local(extra: &[(&'static str, &'static str)], has_files: bool) -> Self {
        let ports = (0..3).map(|_| free_port()).collect();
        let peers = (0..3).map(|n| format!("n{n}-127.0.0.1:{}", free_port())).collect();
        Self::new(Environment::Local { ports, has_files }, peers, extra.to_vec())
    }

    fn new(
        environment: Environment,
        peers: Vec<String>,
        overrides: Vec<(&'static str, &'static str)>,
    ) -> Self {
        let disk = |number: usize| match &environment {
            Environment::Local { .. } => Arc::new(MemDisk::new()),
            Environment::Simulated { runtimes, .. } => {
                Arc::new(MemDisk::with_clock(Arc::clone(runtimes[number].clock())))
            }
        };
        let disks = (0..3).map(disk).collect();
        let directories = (0..3).map(|_| Arc::new(TempDir::new().expect("a directory"))).collect();
        Self {
            environment,
            directories,
            peers: peers.join(";"),
            overrides,
            disks,
            replicas: vec![None, None, None],
            bucket: None,
        }
    }

    /// Starts a simulated replica on a new machine, with all earlier replicas as its peers. Returns its number.
    pub async fn add_replica(&mut self) -> usize {
        let number = self.replicas.len();
        let Environment::Simulated { runtimes, .. } = &mut self.environment else {
            panic!("this group is not simulated")
        };
        runtimes.push(Runtime::simulated(number as u64 + 1, runtimes[0].unix_ms()));
        self.disks.push(Arc::new(MemDisk::with_clock(Arc::clone(runtimes[number].clock()))));
        self.directories.push(Arc::new(TempDir::new().expect("a directory")));
        self.replicas.push(None);
        self.peers += &format!(";n{number}-{}:40911", host(number));
        self.start_replica(number).await;
        number
    }

    /// Sets a config key for the replicas that start from now on.
    pub fn set_config(&mut self, key: &'static str, value: &'static str) {
        self.overrides.retain(|(existing, _)| *existing != key);
        self.overrides.push((key, value));
    }

    pub fn directory(&self, number: usize) -> &TempDir {
        &self.directories[number]
    }

    pub fn disk(&self, number: usize) -> &MemDisk {
        &self.disks[number]
    }

    /// Gives a stopped replica another disk, and returns its old one.
    pub fn swap_disk(&mut self, number: usize, disk: Arc<MemDisk>) -> Arc<MemDisk> {
        assert!(self.replicas[number].is_none(), "it must not run");
        std::mem::replace(&mut self.disks[number], disk)
    }

    /// Sets the wall clock of a simulated replica forwards, or back with a negative number.
    pub fn set_clock_forward(&self, number: usize, ms: i64) {
        self.runtime(number).set_wall_clock_forward(ms);
    }

    pub fn runtime(&self, number: usize) -> &Runtime {
        let Environment::Simulated { runtimes, .. } = &self.environment else {
            panic!("only a simulated replica has a runtime of its own")
        };
        &runtimes[number]
    }

    /// A running replica.
    pub fn replica(&self, number: usize) -> &TestBroker {
        self.replicas[number].as_ref().expect("it runs")
    }

    /// Gives a stopped replica an empty disk.
    pub fn wipe_disk(&mut self, number: usize) {
        assert!(self.replicas[number].is_none(), "it must not run");
        self.directories[number] = Arc::new(TempDir::new().expect("a directory"));
    }

    /// The root of a replica's store on its disk.
    pub fn root(&self, number: usize) -> std::path::PathBuf {
        self.directories[number].path().join("store")
    }

    pub fn properties(&self, number: usize) -> Properties {
        let id = format!("n{number}");
        let keys = [
            ("enableDLegerCommitLog", "true"),
            ("dLegerGroup", "broker-a"),
            ("dLegerPeers", self.peers.as_str()),
            ("dLegerSelfId", id.as_str()),
        ];
        self.properties_with(number, &keys)
    }

    fn properties_with(&self, number: usize, role: &[(&str, &str)]) -> Properties {
        let address = self.address(number);
        let (ip, port) = address.rsplit_once(':').expect("a port");
        let mut keys = vec![
            ("brokerIP1", ip),
            ("bindAddress", ip),
            ("listenPort", port),
            ("grpcServerPort", "0"),
            ("openToAll", "true"),
        ];
        keys.extend(role);
        keys.extend(self.overrides.iter().copied());
        crate::support::properties(&self.directories[number], &keys)
    }

    /// Starts a classic broker on a replica's disk.
    pub async fn start_classic(&self, number: usize) -> TestBroker {
        self.start_from(number, &self.properties_with(number, &[])).await
    }

    async fn start_from(&self, number: usize, properties: &Properties) -> TestBroker {
        self.try_start_from(number, properties).await.expect("the replica starts")
    }

    /// The start parameters of a process on a replica's machine.
    pub async fn start_params(&self, number: usize, properties: &Properties) -> StartParams {
        let (config, bound) = Config::parse(properties).expect("valid");
        assert!(bound.unknown.is_empty(), "{:?}", bound.unknown);
        match &self.environment {
            Environment::Local { has_files: true, .. } => StartParams::new(config),
            Environment::Local { .. } => {
                StartParams { disk: Arc::clone(&self.disks[number]) as _, ..StartParams::new(config) }
            }
            Environment::Simulated { network, runtimes } => {
                let (disk, runtime) =
                    (Arc::clone(&self.disks[number]) as Arc<dyn Disk>, runtimes[number].clone());
                // Let the last tasks of a stopped replica end.
                tokio::time::sleep(Duration::from_millis(1)).await;
                let network = Network::Memory { network: network.clone(), host: host(number) };
                StartParams { disk, runtime, network, ..StartParams::new(config) }
            }
        }
    }

    pub async fn try_start_from(
        &self,
        number: usize,
        properties: &Properties,
    ) -> Result<TestBroker, BrokerError> {
        let start = self.start_params(number, properties).await;
        let bucket = self.bucket.clone().map(|bucket| Arc::new(bucket) as _);
        let broker = Broker::start_all_with(vec![(start, bucket)]).await?.remove(0);
        Ok(TestBroker::new(broker, &self.directories[number], self.address(number), self.network()))
    }

    /// The replicas' current Unix time in milliseconds.
    pub fn now_ms(&self) -> i64 {
        match &self.environment {
            Environment::Local { .. } => Runtime::system().unix_ms(),
            Environment::Simulated { runtimes, .. } => runtimes[0].unix_ms(),
        }
    }

    /// A replica's client address.
    pub fn address(&self, number: usize) -> String {
        match &self.environment {
            Environment::Local { ports, .. } => format!("127.0.0.1:{}", ports[number]),
            Environment::Simulated { .. } => format!("{}:10911", host(number)),
        }
    }

    /// The network of the clients.
    pub fn network(&self) -> Network {
        match &self.environment {
            Environment::Local { .. } => Network::Tcp,
            Environment::Simulated { network, .. } => {
                Network::Memory { network: network.clone(), host: CLIENT_HOST }
            }
        }
    }

    pub fn memory_network(&self) -> &MemoryNetwork {
        match &self.environment {
            Environment::Local { .. } => panic!("this group is not simulated"),
            Environment::Simulated { network, .. } => network,
        }
    }

    /// A new client of a replica.
    pub fn client(&self, number: usize) -> Client {
        Client::with_network(self.network(), &self.address(number))
    }

    /// A new client of a replica that signs its requests.
    pub fn signed_client(&self, number: usize, user: &str, password: &str) -> Client {
        Client::signed_on(self.network(), &self.address(number), user, password)
    }

    /// A client of each replica.
    pub fn clients(&self) -> Vec<Client> {
        (0..3).map(|number| self.client(number)).collect()
    }

    pub async fn is_leader(&self, number: usize) -> bool {
        let Some(replica) = &self.replicas[number] else { return false };
        let response = replica.client().call(RemotingCommand::request(RequestCode::RaftStatus)).await;
        RaftStatusBody::decode(&response.body).expect("a status").ready
    }

    /// Waits for a leader.
    pub async fn leader(&self) -> usize {
        let mut found = None;
        wait_until_async("there is a leader", async || {
            for number in 0..self.replicas.len() {
                if self.is_leader(number).await {
                    found = Some(number);
                }
            }
            found.is_some()
        })
        .await;
        found.expect("a leader")
    }

    /// Transfers leadership to this replica. Retries after a timeout on a busy machine, and while the replica is
    /// incomplete, as a new replica is until it learns the group's log start.
    pub async fn transfer_leader_to(&self, number: usize) {
        let header = RaftTransferLeaderRequestHeader { node: Some(format!("n{number}").into()) };
        wait_until_async("it leads", async || {
            let leader = self.leader().await;
            if leader != number {
                let client = self.client(leader);
                let response = client.call_with(RequestCode::RaftTransferLeader, &header).await;
                let remark = response.remark.as_deref().unwrap_or_default();
                assert!(
                    response.code == 0
                        || ["timed out", "not respond", "it is missing", "is unfit"]
                            .iter()
                            .any(|why| remark.contains(why)),
                    "{remark}"
                );
            }
            self.is_leader(number).await
        })
        .await;
    }

    /// Transfers leadership without draining requests first, as if the leader had been cut off.
    pub async fn force_leader_change(&self) {
        let leader = self.leader().await;
        let target = (leader + 1) % 3;
        let log = self.replicas[leader].as_ref().expect("it runs").broker.parts().raft_log();
        let log = log.expect("a replica");
        // On a busy machine another replica may win the election.
        let _ = log.transfer_leader(target as u64, Duration::from_secs(2)).await;
    }

    pub async fn stop_replica(&mut self, number: usize) {
        self.replicas[number].take().expect("it runs").stop().await;
    }

    /// Stops a replica as a second shutdown signal does.
    pub async fn stop_replica_hurried(&mut self, number: usize) {
        let shutdown = daemon::Shutdown::new();
        shutdown.request();
        shutdown.hurry();
        let broker = self.replicas[number].take().expect("it runs").broker;
        broker.stop_gracefully(&shutdown).await.expect("the broker stops cleanly");
    }

    /// Simulates a power cut of all replicas, in which no write is lost.
    pub async fn cut_power(&mut self) {
        for number in 0..3 {
            let Environment::Simulated { runtimes, .. } = &self.environment else {
                panic!("this group is not simulated")
            };
            let (surviving_disk, root) =
                (MemDisk::with_clock(Arc::clone(runtimes[number].clock())), self.root(number));
            copy_dir(self.disk(number), &surviving_disk, &root);
            // A replica detects a power cut by a changed boot id.
            let random = std::path::Path::new("/proc/sys/kernel/random");
            surviving_disk.create_dir_all(random).expect("made");
            let boot_id = self.now_ms().to_string();
            disk::replace_file(&surviving_disk, &random.join("boot_id"), boot_id.as_bytes())
                .expect("written");
            self.disks[number] = Arc::new(surviving_disk);
        }
        for replica in self.replicas.iter_mut().filter_map(Option::take) {
            replica.stop().await;
        }
    }

    pub async fn start_replica(&mut self, number: usize) {
        let replica = self.start_from(number, &self.properties(number)).await;
        self.replicas[number] = Some(replica);
    }

    pub async fn stop(self) {
        let stops: Vec<_> =
            self.replicas.into_iter().flatten().map(|item| tokio::spawn(item.stop())).collect();
        for stop in stops {
            stop.await.expect("stopped");
        }
    }
}

/// Background producers. Each worker sends one message at a time through its own client.
pub struct Load {
    is_stopped: Arc<AtomicBool>,
    acked: Arc<AtomicUsize>,
    tasks: Vec<tokio::task::JoinHandle<Vec<String>>>,
}

impl Load {
    pub fn start(clients: Vec<Client>) -> Self {
        Self::start_with(clients, false)
    }

    /// Like `start`, but retries a send with an unknown outcome, as producers do. A refused send still fails the test.
    pub fn start_allowing_unknown(clients: Vec<Client>) -> Self {
        Self::start_with(clients, true)
    }

    fn start_with(clients: Vec<Client>, may_be_unknown: bool) -> Self {
        let (is_stopped, acked) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let worker = |(number, client): (usize, Client)| {
            let (is_stopped, acked) = (Arc::clone(&is_stopped), Arc::clone(&acked));
            tokio::spawn(async move {
                let mut bodies = Vec::new();
                while !is_stopped.load(Ordering::Relaxed) {
                    let body = format!("{number}-{}", bodies.len());
                    let response = client.call(send_request("TopicA", 0, &body, "")).await;
                    if may_be_unknown && response.code == 1 {
                        continue;
                    }
                    assert_eq!(response.code, 0, "{body}: {:?}", response.remark);
                    parse_send_result(&response);
                    bodies.push(body);
                    acked.fetch_add(1, Ordering::Relaxed);
                }
                bodies
            })
        };
        let tasks = clients.into_iter().enumerate().map(worker).collect();
        Self { is_stopped, acked, tasks }
    }

    pub async fn wait_for_progress(&self) {
        let before = self.acked.load(Ordering::Relaxed);
        wait_until_async("sends flow", async || {
            // A failed worker never recovers, and its panic says more than a timeout here.
            self.tasks.iter().any(|task| task.is_finished())
                || self.acked.load(Ordering::Relaxed) > before + 50
        })
        .await;
    }

    /// Stops the load and returns each worker's acknowledged bodies, in order.
    pub async fn finish(self) -> Vec<Vec<String>> {
        self.is_stopped.store(true, Ordering::Relaxed);
        let mut acked_bodies = Vec::new();
        for task in self.tasks {
            acked_bodies.push(task.await.expect("no send of this lane failed"));
        }
        acked_bodies
    }
}

/// The bodies in queue 0 of `TopicA`, in order.
pub async fn stored_bodies(client: &Client) -> Vec<String> {
    let (mut bodies, mut offset) = (Vec::new(), 0);
    loop {
        let response =
            client.call_with(RequestCode::PullMessage, &pull_header("G", "TopicA", 0, offset)).await;
        let pulled = crate::support::parse_pull_result(&response);
        if pulled.code != 0 {
            assert_eq!(pulled.code, 19, "{}", pulled.remark);
            return bodies;
        }
        bodies.extend(parse_messages(&response.body).into_iter().map(|message| message.body));
        offset = pulled.next;
    }
}

/// Asserts that every acknowledged message is stored, and that each worker's messages are in order.
pub fn assert_acked_are_stored(stored: &[String], acked_bodies: &[Vec<String>]) {
    let mut seen = HashSet::new();
    let first_copies: Vec<&String> = stored.iter().filter(|body| seen.insert(*body)).collect();
    for (number, worker_bodies) in acked_bodies.iter().enumerate() {
        let prefix = format!("{number}-");
        let retained: Vec<&String> = first_copies
            .iter()
            .copied()
            .filter(|body| body.starts_with(&prefix))
            .take(worker_bodies.len())
            .collect();
        assert_eq!(retained, worker_bodies.iter().collect::<Vec<_>>());
    }
}
