//! Three replicas on simulated time, network and disks, and producers that keep sending to them.
//!
//! Time passes only when no replica has anything to do, so that a busy machine causes no change of leaders.

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering};
use std::time::Duration;

use broker::{Broker, BrokerError, Config, Start};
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

use crate::simulated::{BEGIN_MS, copy};
use crate::support::{Client, Served, messages_of, pull_header, send_request, sent, until_asked};

/// A port below the range from which the system takes ports for outgoing connections.
///
/// A broker also listens on the ports two below and one above. The UDP port of the same number, which this process keeps, says to
/// tests in other processes that all four are taken.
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

/// Where the replicas run.
enum Environment {
    /// Simulated machines, each with its own address.
    Simulated { network: MemoryNetwork, runtimes: Vec<Runtime> },
    /// This machine; each replica has its own port, and a disk in memory unless it needs files.
    Here { ports: Vec<u16>, has_files: bool },
}

/// A group of three replicas; a stopped one is `None`.
pub struct Trio {
    place: Environment,
    directories: Vec<Arc<TempDir>>,
    /// `dLegerPeers` of the replicas that start from now on.
    pub peers: String,
    more: Vec<(&'static str, &'static str)>,
    disks: Vec<Arc<MemDisk>>,
    pub replicas: Vec<Option<Served>>,
    /// Replaces the configured bucket.
    pub bucket: Option<MemoryBucket>,
}

/// The address of a simulated machine.
pub fn host(number: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, number as u8 + 1))
}

/// The machine of all clients.
pub const CLIENTS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 200));

impl Trio {
    /// A simulated group with a leader. The test's tokio runtime must have one thread, and its time must be paused.
    pub async fn start(more: &[(&'static str, &'static str)]) -> Self {
        Self::unstarted(more).started().await
    }

    /// A simulated group for a test in which many minutes pass. A fifth of the usual heartbeats saves most of an idle group's work.
    pub async fn start_calm(more: &[(&'static str, &'static str)]) -> Self {
        let calm = [
            ("raftHeartbeatInterval", "250"),
            ("raftElectionTimeoutMin", "750"),
            ("raftElectionTimeoutMax", "1500"),
        ];
        Self::start(&[&calm[..], more].concat()).await
    }

    /// A group on the time and the network of this machine, for what a simulation does not have.
    pub async fn start_here(more: &[(&'static str, &'static str)]) -> Self {
        Self::here(&[&SMALL_FILES[..], more].concat(), false).started().await
    }

    /// Starts all replicas and waits for a leader.
    pub async fn started(mut self) -> Self {
        for number in 0..3 {
            self.start_again(number).await;
        }
        self.leader().await;
        self
    }

    /// A simulated group whose replicas have never run.
    pub fn unstarted(more: &[(&'static str, &'static str)]) -> Self {
        let runtimes: Vec<Runtime> = (1..=3).map(|seed| Runtime::simulated(seed, BEGIN_MS)).collect();
        let peers: Vec<String> = (0..3).map(|n| format!("n{n}-{}:40911", host(n))).collect();
        let more = [&SMALL_FILES[..], more].concat();
        Self::new(Environment::Simulated { network: MemoryNetwork::new(7), runtimes }, peers, more)
    }

    /// A group on the time, the network and the disk of this machine whose replicas have never run.
    pub fn unstarted_here(more: &[(&'static str, &'static str)]) -> Self {
        Self::here(more, true)
    }

    fn here(more: &[(&'static str, &'static str)], has_files: bool) -> Self {
        let ports = (0..3).map(|_| free_port()).collect();
        let peers = (0..3).map(|n| format!("n{n}-127.0.0.1:{}", free_port())).collect();
        Self::new(Environment::Here { ports, has_files }, peers, more.to_vec())
    }

    fn new(place: Environment, peers: Vec<String>, more: Vec<(&'static str, &'static str)>) -> Self {
        let disk = |number: usize| match &place {
            Environment::Here { .. } => Arc::new(MemDisk::new()),
            Environment::Simulated { runtimes, .. } => {
                Arc::new(MemDisk::with_clock(Arc::clone(runtimes[number].clock())))
            }
        };
        let disks = (0..3).map(disk).collect();
        let directories = (0..3).map(|_| Arc::new(TempDir::new().expect("a directory"))).collect();
        Self {
            place,
            directories,
            peers: peers.join(";"),
            more,
            disks,
            replicas: vec![None, None, None],
            bucket: None,
        }
    }

    /// Starts a simulated replica on a further machine, with all before it as its peers. Returns its number.
    pub async fn start_another(&mut self) -> usize {
        let number = self.replicas.len();
        let Environment::Simulated { runtimes, .. } = &mut self.place else {
            panic!("this group is not simulated")
        };
        runtimes.push(Runtime::simulated(number as u64 + 1, runtimes[0].unix_ms()));
        self.disks.push(Arc::new(MemDisk::with_clock(Arc::clone(runtimes[number].clock()))));
        self.directories.push(Arc::new(TempDir::new().expect("a directory")));
        self.replicas.push(None);
        self.peers += &format!(";n{number}-{}:40911", host(number));
        self.start_again(number).await;
        number
    }

    /// Sets a key of the replicas that start from now on.
    pub fn set(&mut self, key: &'static str, value: &'static str) {
        self.more.retain(|(known, _)| *known != key);
        self.more.push((key, value));
    }

    /// The directory of a replica's files.
    pub fn directory(&self, number: usize) -> &TempDir {
        &self.directories[number]
    }

    /// The disk in memory of a replica.
    pub fn disk(&self, number: usize) -> &MemDisk {
        &self.disks[number]
    }

    /// Gives a stopped replica another disk, and returns the one that it had.
    pub fn mount(&mut self, number: usize, disk: Arc<MemDisk>) -> Arc<MemDisk> {
        assert!(self.replicas[number].is_none(), "it must not run");
        std::mem::replace(&mut self.disks[number], disk)
    }

    /// Sets the wall clock of a simulated replica forwards, or back with a negative number.
    pub fn set_clock_forward(&self, number: usize, ms: i64) {
        self.runtime(number).set_wall_clock_forward(ms);
    }

    /// The runtime of a simulated replica.
    pub fn runtime(&self, number: usize) -> &Runtime {
        let Environment::Simulated { runtimes, .. } = &self.place else {
            panic!("only a simulated replica has a runtime of its own")
        };
        &runtimes[number]
    }

    /// A running replica.
    pub fn running(&self, number: usize) -> &Served {
        self.replicas[number].as_ref().expect("it runs")
    }

    /// Gives a stopped replica an empty disk.
    pub fn empty_disk_of(&mut self, number: usize) {
        assert!(self.replicas[number].is_none(), "it must not run");
        self.directories[number] = Arc::new(TempDir::new().expect("a directory"));
    }

    /// The root of a replica's store on its disk.
    pub fn root(&self, number: usize) -> std::path::PathBuf {
        self.directories[number].path().join("store")
    }

    /// The configuration of a replica.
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
        keys.extend(self.more.iter().copied());
        crate::support::properties(&self.directories[number], &keys)
    }

    /// Starts a single broker on a replica's disk.
    pub async fn start_classic(&self, number: usize) -> Served {
        self.start_from(number, &self.properties_with(number, &[])).await
    }

    async fn start_from(&self, number: usize, properties: &Properties) -> Served {
        self.try_start_from(number, properties).await.expect("the replica starts")
    }

    /// What a program on a replica's machine runs with.
    pub async fn start_of(&self, number: usize, properties: &Properties) -> Start {
        let (config, bound) = Config::parse(properties).expect("valid");
        assert!(bound.unknown.is_empty(), "{:?}", bound.unknown);
        match &self.place {
            Environment::Here { has_files: true, .. } => Start::new(config),
            Environment::Here { .. } => {
                Start { disk: Arc::clone(&self.disks[number]) as _, ..Start::new(config) }
            }
            Environment::Simulated { network, runtimes } => {
                let (disk, runtime) =
                    (Arc::clone(&self.disks[number]) as Arc<dyn Disk>, runtimes[number].clone());
                // The last tasks of a stopped replica end at the next wait.
                tokio::time::sleep(Duration::from_millis(1)).await;
                let network = Network::Memory { network: network.clone(), host: host(number) };
                Start { disk, runtime, network, ..Start::new(config) }
            }
        }
    }

    pub async fn try_start_from(
        &self,
        number: usize,
        properties: &Properties,
    ) -> Result<Served, BrokerError> {
        let start = self.start_of(number, properties).await;
        let bucket = self.bucket.clone().map(|bucket| Arc::new(bucket) as _);
        let broker = Broker::start_all_with(vec![(start, bucket)]).await?.remove(0);
        Ok(Served::new(broker, &self.directories[number], self.address(number), self.network()))
    }

    /// Milliseconds since 1970 by the clocks of the replicas.
    pub fn now_ms(&self) -> i64 {
        match &self.place {
            Environment::Here { .. } => Runtime::system().unix_ms(),
            Environment::Simulated { runtimes, .. } => runtimes[0].unix_ms(),
        }
    }

    /// The address of a replica for clients.
    pub fn address(&self, number: usize) -> String {
        match &self.place {
            Environment::Here { ports, .. } => format!("127.0.0.1:{}", ports[number]),
            Environment::Simulated { .. } => format!("{}:10911", host(number)),
        }
    }

    /// The network of the clients.
    pub fn network(&self) -> Network {
        match &self.place {
            Environment::Here { .. } => Network::Tcp,
            Environment::Simulated { network, .. } => {
                Network::Memory { network: network.clone(), host: CLIENTS }
            }
        }
    }

    /// The simulated network.
    pub fn memory(&self) -> &MemoryNetwork {
        match &self.place {
            Environment::Here { .. } => panic!("this group is not simulated"),
            Environment::Simulated { network, .. } => network,
        }
    }

    /// A new client of a replica.
    pub fn client(&self, number: usize) -> Client {
        Client::on(self.network(), &self.address(number))
    }

    /// A new client of a replica that signs its requests.
    pub fn signed(&self, number: usize, user: &str, password: &str) -> Client {
        Client::signed_on(self.network(), &self.address(number), user, password)
    }

    /// A client of each replica.
    pub fn clients(&self) -> Vec<Client> {
        (0..3).map(|number| self.client(number)).collect()
    }

    pub async fn leads(&self, number: usize) -> bool {
        let Some(replica) = &self.replicas[number] else { return false };
        let answer = replica.client().call(RemotingCommand::request(RequestCode::RaftStatus)).await;
        RaftStatusBody::decode(&answer.body).expect("a status").ready
    }

    /// Waits for a leader.
    pub async fn leader(&self) -> usize {
        let mut found = None;
        until_asked("there is a leader", async || {
            for number in 0..self.replicas.len() {
                if self.leads(number).await {
                    found = Some(number);
                }
            }
            found.is_some()
        })
        .await;
        found.expect("a leader")
    }

    /// Transfers the leadership to this replica. Tries again when a busy machine exceeds the time limit, and while the replica is
    /// incomplete, as a new one is until it has learned where its group's log starts.
    pub async fn hand_over_to(&self, number: usize) {
        let header = RaftTransferLeaderRequestHeader { node: Some(format!("n{number}").into()) };
        until_asked("it leads", async || {
            let asked = self.leader().await;
            if asked != number {
                let client = self.client(asked);
                let answer = client.ask(RequestCode::RaftTransferLeader, &header).await;
                let said = answer.remark.as_deref().unwrap_or_default();
                assert!(
                    answer.code == 0
                        || ["timed out", "not respond", "it lacks", "is unfit"]
                            .iter()
                            .any(|why| said.contains(why)),
                    "{said}"
                );
            }
            self.leads(number).await
        })
        .await;
    }

    /// Transfers the leadership without holding or finishing requests first, as if the leader had been cut off.
    pub async fn force_leader_change(&self) {
        let leader = self.leader().await;
        let target = (leader + 1) % 3;
        let log = self.replicas[leader].as_ref().expect("it runs").broker.parts().raft_log();
        let log = log.expect("a replica");
        // On a busy machine another replica may win the election.
        let _ = log.transfer_leader(target as u64, Duration::from_secs(2)).await;
    }

    pub async fn stop_one(&mut self, number: usize) {
        self.replicas[number].take().expect("it runs").stop().await;
    }

    /// Stops a replica as after a second signal.
    pub async fn stop_one_in_a_hurry(&mut self, number: usize) {
        let shutdown = daemon::Shutdown::new();
        shutdown.request();
        shutdown.hurry();
        let broker = self.replicas[number].take().expect("it runs").broker;
        broker.stop_unless_hurried(&shutdown).await.expect("the broker stops cleanly");
    }

    /// Cuts the power of all simulated replicas, at a moment when everything that they have written is on their disks.
    pub async fn cut_power(&mut self) {
        for number in 0..3 {
            let Environment::Simulated { runtimes, .. } = &self.place else {
                panic!("this group is not simulated")
            };
            let (left, root) = (MemDisk::with_clock(Arc::clone(runtimes[number].clock())), self.root(number));
            copy(self.disk(number), &left, &root);
            // A replica recognises a power cut by another boot id.
            let random = std::path::Path::new("/proc/sys/kernel/random");
            left.create_dir_all(random).expect("made");
            let boot_id = self.now_ms().to_string();
            disk::replace_file(&left, &random.join("boot_id"), boot_id.as_bytes()).expect("written");
            self.disks[number] = Arc::new(left);
        }
        for replica in self.replicas.iter_mut().filter_map(Option::take) {
            replica.stop().await;
        }
    }

    pub async fn start_again(&mut self, number: usize) {
        let replica = self.start_from(number, &self.properties(number)).await;
        self.replicas[number] = Some(replica);
    }

    pub async fn stop(self) {
        let stops: Vec<_> = self.replicas.into_iter().flatten().map(|one| tokio::spawn(one.stop())).collect();
        for stop in stops {
            stop.await.expect("stopped");
        }
    }
}

/// Producers that keep sending to the addresses they know, one message after the other.
pub struct Load {
    is_over: Arc<AtomicBool>,
    acked: Arc<AtomicUsize>,
    tasks: Vec<tokio::task::JoinHandle<Vec<String>>>,
}

impl Load {
    pub fn start(clients: Vec<Client>) -> Self {
        Self::start_with(clients, false)
    }

    /// Retries a send with an unknown outcome, as producers do; a refused send is a failure.
    pub fn start_allowing_unknown(clients: Vec<Client>) -> Self {
        Self::start_with(clients, true)
    }

    fn start_with(clients: Vec<Client>, may_be_unknown: bool) -> Self {
        let (is_over, acked) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let lane = |(number, client): (usize, Client)| {
            let (is_over, acked) = (Arc::clone(&is_over), Arc::clone(&acked));
            tokio::spawn(async move {
                let mut bodies = Vec::new();
                while !is_over.load(Ordering::Relaxed) {
                    let body = format!("{number}-{}", bodies.len());
                    let answer = client.call(send_request("TopicA", 0, &body, "")).await;
                    if may_be_unknown && answer.code == 1 {
                        continue;
                    }
                    assert_eq!(answer.code, 0, "{body}: {:?}", answer.remark);
                    sent(&answer);
                    bodies.push(body);
                    acked.fetch_add(1, Ordering::Relaxed);
                }
                bodies
            })
        };
        let tasks = clients.into_iter().enumerate().map(lane).collect();
        Self { is_over, acked, tasks }
    }

    pub async fn flows(&self) {
        let before = self.acked.load(Ordering::Relaxed);
        until_asked("sends flow", async || {
            // A failed lane never recovers, and its own panic explains more than our timeout.
            self.tasks.iter().any(|task| task.is_finished())
                || self.acked.load(Ordering::Relaxed) > before + 50
        })
        .await;
    }

    /// Ends the load; returns the acknowledged messages of each lane, in order.
    pub async fn end(self) -> Vec<Vec<String>> {
        self.is_over.store(true, Ordering::Relaxed);
        let mut lanes = Vec::new();
        for task in self.tasks {
            lanes.push(task.await.expect("no send of this lane failed"));
        }
        lanes
    }
}

/// All messages of the queue, in order.
pub async fn stored(client: &Client) -> Vec<String> {
    let (mut bodies, mut offset) = (Vec::new(), 0);
    loop {
        let answer = client.ask(RequestCode::PullMessage, &pull_header("G", "TopicA", 0, offset)).await;
        let pulled = crate::support::pulled(&answer);
        if pulled.code != 0 {
            assert_eq!(pulled.code, 19, "{}", pulled.remark);
            return bodies;
        }
        bodies.extend(messages_of(&answer.body).into_iter().map(|message| message.body));
        offset = pulled.next;
    }
}

/// Checks that every acknowledged message is stored, and that those of one lane are in order.
pub fn assert_kept(stored: &[String], lanes: &[Vec<String>]) {
    let mut seen = HashSet::new();
    let firsts: Vec<&String> = stored.iter().filter(|body| seen.insert(*body)).collect();
    for (number, lane) in lanes.iter().enumerate() {
        let prefix = format!("{number}-");
        let kept: Vec<&String> =
            firsts.iter().copied().filter(|body| body.starts_with(&prefix)).take(lane.len()).collect();
        assert_eq!(kept, lane.iter().collect::<Vec<_>>());
    }
}
