//! A group of replicas in one process, over real sockets and real files, for the tests in this folder.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::{BufMut, BytesMut};
use disk::{Disk, OpenHow, RealDisk, Segments};
use doubles::MemDisk;
use net::{Listener, Network};
use raft_log::*;
use tokio::sync::oneshot;

pub const TIMEOUT: Duration = Duration::from_secs(20);

/// The entries that a replica applied; they survive the replica, as a sink's own files would.
#[derive(Debug, Default, Clone)]
pub struct Applications {
    /// Index, position, body of every entry with records.
    pub records: Vec<(u64, u64, Vec<u8>)>,
    pub commands: Vec<Vec<u8>>,
    pub checkpoint: Option<u64>,
    pub restored: Vec<(u64, u64)>,
}

struct Sink(Arc<Mutex<Applications>>);

impl ApplySink for Sink {
    fn applied(&mut self, entry: Applied, completions: Completions) -> Result<(), SinkError> {
        let mut state = self.0.lock().unwrap();
        assert!(state.checkpoint.is_none_or(|last| entry.id.index == last + 1), "entries come in order");
        state.checkpoint = Some(entry.id.index);
        match entry.kind {
            EntryKind::Records => {
                state.records.push((entry.id.index, entry.body_position, entry.body.to_vec()))
            }
            EntryKind::System => state.commands.push(entry.body.to_vec()),
            EntryKind::Blank | EntryKind::Membership => {}
        }
        drop(state);
        completions.complete();
        Ok(())
    }

    fn checkpoint(&self) -> Option<u64> {
        self.0.lock().unwrap().checkpoint
    }

    fn system_state(&mut self) -> Result<SystemState, SinkError> {
        let commands = self.0.lock().unwrap().commands.clone();
        Ok(Box::new(move || Ok(commands.concat())))
    }

    fn restore(&mut self, restore: Restore<'_>) -> Result<(), SinkError> {
        let mut state = self.0.lock().unwrap();
        state.records.clear();
        state.commands = vec![restore.state.to_vec()];
        state.checkpoint = Some(restore.last.index);
        state.restored.push((restore.first_position, restore.next_position));
        Ok(())
    }
}

/// Writes each record's own position into its first eight bytes.
struct Positions;

impl Stamper for Positions {
    fn stamp(&mut self, _term: u64, mut position: u64, _timestamp: u64, batch: &mut Batch) {
        for proposal in &mut batch.proposals {
            proposal.records[..8].copy_from_slice(&position.to_be_bytes());
            position += proposal.records.len() as u64;
        }
    }

    fn reset(&mut self) {}
}

struct Waiting(oneshot::Sender<Result<Placed, ProposeError>>);

impl Ticket for Waiting {
    fn as_any(&mut self) -> &mut dyn Any {
        self
    }

    fn done(self: Box<Self>, outcome: Result<Placed, ProposeError>) {
        let _ = self.0.send(outcome);
    }
}

/// The shape of a group.
#[derive(Debug, Clone)]
pub struct Shape {
    pub flush: FlushMode,
    pub segment_bytes: u64,
    pub heartbeat_ms: u64,
    /// Disks in memory, which can lose power.
    pub in_memory: bool,
    pub flush_interval: Duration,
    pub scrub_interval: Duration,
}

impl Default for Shape {
    fn default() -> Self {
        Self {
            flush: FlushMode::Async,
            segment_bytes: 64 * 1024,
            heartbeat_ms: 50,
            in_memory: false,
            flush_interval: Duration::from_millis(500),
            scrub_interval: Duration::from_secs(3600),
        }
    }
}

pub struct Replica {
    pub node: u64,
    pub address: String,
    pub home: PathBuf,
    pub applications: Arc<Mutex<Applications>>,
    pub log: Option<RaftLog>,
    pub fatal: Arc<Mutex<Option<String>>>,
    /// Where the replica reaches others, if not at their advertised addresses.
    pub peer_addresses: HashMap<u64, String>,
    shape: Shape,
    listener: Option<Listener>,
    /// Its disk, if it is in memory.
    pub memory: MemDisk,
    /// The last index that it acknowledged. A leader acknowledges an entry a moment before it counts as applied.
    acknowledged: AtomicU64,
}

impl Replica {
    pub fn new(root: &Path, node: u64, shape: &Shape) -> Self {
        let listener = bind("127.0.0.1:0").unwrap();
        Self {
            node,
            address: listener.local_addr().unwrap().to_string(),
            home: root.join(node.to_string()),
            applications: Arc::default(),
            log: None,
            fatal: Arc::default(),
            peer_addresses: HashMap::new(),
            shape: shape.clone(),
            listener: Some(listener),
            memory: MemDisk::new(),
            acknowledged: AtomicU64::new(0),
        }
    }

    pub async fn start(&mut self) {
        self.try_start(0).await.unwrap();
    }

    pub async fn try_start(&mut self, prefix_end: u64) -> Result<(), LogError> {
        let listener = self.listener.take().unwrap_or_else(|| {
            let deadline = Instant::now() + TIMEOUT;
            loop {
                match bind(&self.address) {
                    Ok(listener) => break listener,
                    Err(error) => assert!(Instant::now() < deadline, "{error}"),
                }
            }
        });
        let (config, segments) = (self.config(prefix_end), Arc::new(self.segments()?));
        let (stamper, sink) = (Box::new(Positions), Box::new(Sink(self.applications.clone())));
        self.log = Some(RaftLog::start(config, listener, self.disk(), segments, stamper, sink).await?);
        Ok(())
    }

    pub fn config(&self, prefix_end: u64) -> RaftLogConfig {
        let fatal = self.fatal.clone();
        let fatal = Fatal::new(move |error| *fatal.lock().unwrap() = Some(error.to_string()));
        let (address, directory) = (self.address.clone(), self.home.join("raft"));
        let mut config =
            RaftLogConfig::new("broker-a", self.node, address, directory, self.shape.flush, fatal);
        let heartbeat = Duration::from_millis(self.shape.heartbeat_ms);
        (config.heartbeat, config.election_min, config.election_max) =
            (heartbeat, heartbeat * 4, heartbeat * 8);
        config.batch_bytes_max = (self.shape.segment_bytes / 4).min(1024 * 1024) as usize;
        config.proposal_bytes_max = (self.shape.segment_bytes / 2).min(5 * 1024 * 1024) as usize;
        config.prefix_end = prefix_end;
        // Many groups run side by side, and the tests themselves need cores as well.
        config.has_priority = false;
        config.peer_addresses = self.peer_addresses.clone();
        config.flush_interval = self.shape.flush_interval;
        config.scrub_interval = self.shape.scrub_interval;
        config
    }

    pub fn disk(&self) -> Arc<dyn Disk> {
        if self.shape.in_memory { Arc::new(self.memory.clone()) } else { Arc::new(RealDisk) }
    }

    /// Stalls syncs, on a disk in memory.
    pub fn stall_syncs(&self, are_stalled: bool) {
        self.memory.stall_syncs(are_stalled);
    }

    pub fn segments(&self) -> Result<Segments, LogError> {
        Ok(Segments::open(self.disk(), self.home.join("commitlog"), self.shape.segment_bytes)?)
    }

    /// Cuts the machine's power: what was not synced is gone, or torn, and so is what the sink thought durable.
    pub fn lose_power(&mut self, seed: u64) {
        // First the power, then the process: a log that is dropped flushes what was written.
        self.memory.power_off_after(0);
        self.kill();
        self.memory.crash_with(seed);
        *self.fatal.lock().unwrap() = None;
        let boot = Path::new("/proc/sys/kernel/random/boot_id");
        self.memory.create_dir_all(boot.parent().unwrap()).unwrap();
        let file = self.memory.open(boot, OpenHow::Create).unwrap();
        file.write_at(0, format!("boot after {seed}").as_bytes()).unwrap();
        *self.applications.lock().unwrap() = Applications::default();
    }

    pub fn log(&self) -> &RaftLog {
        self.log.as_ref().unwrap()
    }

    pub fn status(&self) -> Status {
        self.log().status().borrow().clone()
    }

    /// Ends the replica like a SIGKILL: nothing is handed over, nothing is flushed.
    pub fn kill(&mut self) {
        self.log = None;
    }

    /// Flips a bit under the running log.
    pub fn damage(&self, position: u64) {
        let segments = self.segments().unwrap();
        let byte = segments.read(position, 1).unwrap()[0] ^ 1;
        segments.write_at(position, &[std::io::IoSlice::new(&[byte])]).unwrap();
    }

    /// Copies its disk, and what its sink keeps; it must not run.
    pub fn copy(&self) -> (PathBuf, Applications) {
        assert!(self.log.is_none());
        let copy = self.home.with_extension("copy");
        copy_all(&self.home, &copy);
        (copy, self.applications.lock().unwrap().clone())
    }

    /// Replaces its disk by an old copy.
    pub fn set_back(&mut self, (copy, applications): &(PathBuf, Applications)) {
        self.wipe();
        copy_all(copy, &self.home);
        *self.applications.lock().unwrap() = applications.clone();
    }

    /// Restarts it at an address that the other members do not know.
    pub fn move_away(&mut self) -> String {
        assert!(self.log.is_none());
        let listener = bind("127.0.0.1:0").unwrap();
        self.address = listener.local_addr().unwrap().to_string();
        self.listener = Some(listener);
        self.address.clone()
    }

    /// Removes everything that it has.
    pub fn wipe(&mut self) {
        self.kill();
        std::fs::remove_dir_all(&self.home).unwrap();
        *self.applications.lock().unwrap() = Applications::default();
    }

    pub fn applied(&self) -> Option<u64> {
        self.log().applied().0
    }

    pub async fn propose(&self, record: &[u8]) -> Result<Placed, ProposeError> {
        let (done, outcome) = oneshot::channel();
        let mut records = BytesMut::with_capacity(8 + record.len());
        records.put_u64(0);
        records.put_slice(record);
        self.log().propose(Proposal { records, count: 1, ticket: Box::new(Waiting(done)) });
        self.placed(outcome).await
    }

    async fn command(&self, command: &[u8]) -> Result<Placed, ProposeError> {
        let (done, outcome) = oneshot::channel();
        self.log().propose_system(command, Box::new(Waiting(done)));
        self.placed(outcome).await
    }

    async fn placed(
        &self,
        outcome: oneshot::Receiver<Result<Placed, ProposeError>>,
    ) -> Result<Placed, ProposeError> {
        let placed = outcome.await.unwrap_or(Err(ProposeError::Unknown))?;
        self.acknowledged.fetch_max(placed.id.index, Ordering::SeqCst);
        Ok(placed)
    }
}

pub struct Group {
    pub replicas: BTreeMap<u64, Replica>,
    _root: tempfile::TempDir,
    pub shape: Shape,
}

impl Group {
    /// Replicas that run and do not know each other.
    pub async fn unformed(count: u64, shape: &Shape) -> Self {
        let _ = tracing_subscriber::fmt()
            .with_test_writer()
            .with_env_filter(std::env::var("RUST_LOG").unwrap_or_else(|_| "off".to_owned()))
            .try_init();
        let root = tempfile::tempdir().unwrap();
        let mut replicas = BTreeMap::new();
        for node in 1..=count {
            let mut replica = Replica::new(root.path(), node, shape);
            replica.start().await;
            replicas.insert(node, replica);
        }
        Self { replicas, _root: root, shape: shape.clone() }
    }

    /// A formed group with a leader that is ready.
    pub async fn formed(count: u64, shape: &Shape) -> Self {
        let group = Self::unformed(count, shape).await;
        group.replicas[&1].log().initialize(group.addresses(), Bootstrap::Everybody).await.unwrap();
        group.leader().await;
        group
    }

    pub fn replica(&mut self, node: u64) -> &mut Replica {
        self.replicas.get_mut(&node).unwrap()
    }

    /// Waits until exactly these are the voters.
    pub async fn voters_are(&self, wanted: &[u64]) {
        self.until("the voters are as wanted", || {
            let leader = self.running().find(|replica| replica.status().ready)?;
            let Status { peers, committed, last, .. } = leader.status();
            let voters: Vec<u64> = peers.iter().filter(|peer| peer.is_voter).map(|peer| peer.node).collect();
            // A leader shows a change as soon as it has appended it.
            (voters == wanted && committed == last).then_some(())
        })
        .await;
    }

    pub fn root(&self) -> &Path {
        self._root.path()
    }

    pub fn addresses(&self) -> BTreeMap<u64, String> {
        self.replicas.iter().map(|(node, replica)| (*node, replica.address.clone())).collect()
    }

    pub fn running(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.values().filter(|replica| replica.log.is_some())
    }

    /// Waits for a running replica that leads and is ready.
    pub async fn leader(&self) -> u64 {
        self.until("there is a leader", || {
            self.running().find(|replica| replica.status().ready).map(|found| found.node)
        })
        .await
    }

    pub async fn leading(&self) -> &Replica {
        &self.replicas[&self.leader().await]
    }

    /// Waits for a condition by checking it again and again.
    pub async fn until<T>(&self, what: &str, mut is_it: impl FnMut() -> Option<T>) -> T {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(found) = is_it() {
                return found;
            }
            if Instant::now() > deadline {
                let states: Vec<_> = self.running().map(|replica| (replica.node, replica.status())).collect();
                let fatal: Vec<_> =
                    self.replicas.values().map(|replica| replica.fatal.lock().unwrap().clone()).collect();
                panic!("waited in vain until {what}: {states:#?} {fatal:?}");
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Proposes until a leader commits the record, as a client with retries does. Returns the number of attempts, since
    /// the record may then be there as often.
    async fn write(&self, record: &[u8]) -> usize {
        let deadline = Instant::now() + TIMEOUT;
        for proposed in 1.. {
            let leader = self.leading().await;
            match tokio::time::timeout(Duration::from_secs(1), leader.propose(record)).await {
                Ok(Ok(_)) => return proposed,
                Ok(Err(_)) | Err(_) => assert!(Instant::now() < deadline, "no leader commits"),
            }
        }
        unreachable!("a proposal is repeated until it is placed or timeout ends")
    }

    /// Proposes a command until a leader accepts it: on a busy machine the lease of a leader may lapse.
    pub async fn command(&self, command: &[u8]) {
        let deadline = Instant::now() + TIMEOUT;
        while let Err(error) = self.leading().await.command(command).await {
            assert!(
                matches!(error, ProposeError::NotLeader { .. }) && Instant::now() < deadline,
                "{error:?}"
            );
        }
    }

    /// Writes many records at once. Returns those that were proposed more than once, and so may be there more than once:
    /// on a busy machine a leader may be replaced without a fault of ours.
    pub async fn write_many(&self, from: u64, count: u64, bytes: usize) -> BTreeSet<u64> {
        let writes = (from..from + count).map(|number| {
            let mut record = number.to_be_bytes().to_vec();
            record.resize(bytes, number as u8);
            async move { (number, self.write(&record).await) }
        });
        let written = futures_util::future::join_all(writes).await;
        written.into_iter().filter(|(_, proposed)| *proposed > 1).map(|(number, _)| number).collect()
    }

    /// Kills the leader, writes on without it, and restarts it until it has the same bytes as the others. Returns its
    /// node.
    pub async fn outlive_the_leader(&mut self, from: u64, count: u64, bytes: usize) -> u64 {
        let leader = self.leader().await;
        self.replica(leader).kill();
        self.write_many(from, count, bytes).await;
        self.replica(leader).start().await;
        self.converge().await;
        self.assert_identical();
        leader
    }

    /// Waits until every running replica has applied what the leader has, and what any leader acknowledged.
    pub async fn converge(&self) {
        self.until("everybody applied everything", || {
            let leader = self.running().find(|replica| replica.status().ready)?.applied();
            let acknowledged = self.replicas.values().map(|one| one.acknowledged.load(Ordering::SeqCst));
            let wanted = leader.max(acknowledged.max());
            self.running().all(|replica| replica.applied() >= wanted).then_some(())
        })
        .await;
    }

    /// Checks that all running replicas hold the same bytes, as far as each of them reaches back.
    pub fn assert_identical(&self) {
        let end = self.running().map(|replica| replica.log().applied().1).min().unwrap();
        let mut reference: BTreeMap<u64, Vec<u8>> = BTreeMap::new();
        for replica in self.running() {
            let mut position = replica.log().first_position();
            while position < end {
                let len = (4096 - position % 4096).min(end - position) as usize;
                let bytes = replica.log().read(position, len).unwrap().to_vec();
                let known = reference.entry(position).or_insert_with(|| bytes.clone());
                assert_eq!(*known, bytes, "node {} differs at {position}", replica.node);
                position += len as u64;
            }
        }
    }

    /// Checks that a replica holds all of these numbers.
    pub fn assert_holds(&self, node: u64, wanted: &[u64]) {
        let found: BTreeSet<u64> = self.numbers(node).into_iter().collect();
        assert!(wanted.iter().all(|number| found.contains(number)), "node {node} lost something");
    }

    /// The numbers of all records that a replica applied, in order.
    pub fn numbers(&self, node: u64) -> Vec<u64> {
        let state = self.replicas[&node].applications.lock().unwrap();
        let mut numbers = Vec::new();
        for (_, position, body) in &state.records {
            let mut at = 0;
            while at < body.len() {
                let own = u64::from_be_bytes(body[at..at + 8].try_into().unwrap());
                assert_eq!(own, position + at as u64, "a record names its own position");
                numbers.push(u64::from_be_bytes(body[at + 8..at + 16].try_into().unwrap()));
                at = next_record(body, at);
            }
        }
        numbers
    }
}

/// Test records of one length in one entry: each begins with its position, so the next begins where the word fits.
fn next_record(body: &[u8], at: usize) -> usize {
    let own = u64::from_be_bytes(body[at..at + 8].try_into().unwrap());
    let fits = |next: usize| {
        next + 8 <= body.len()
            && u64::from_be_bytes(body[next..next + 8].try_into().unwrap()) == own + (next - at) as u64
    };
    (at + 16..body.len()).find(|next| fits(*next)).unwrap_or(body.len())
}

/// Binds a port.
fn bind(address: &str) -> std::io::Result<Listener> {
    Network::Tcp.bind(address.parse().unwrap())
}

fn copy_all(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_all(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}
