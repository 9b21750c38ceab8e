//! A group of replicas in one process, over real sockets and real files, for the tests in this folder.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::{BufMut, BytesMut};
use disk::{Disk, OpenMode, RealDisk, Segments};
use doubles::MemDisk;
use net::{Listener, Network};
use raft_log::*;
use tokio::sync::oneshot;

pub const TIMEOUT: Duration = Duration::from_secs(20);

/// The entries that a replica applied; they survive the replica, as a sink's own files would.
#[derive(Debug, Default, Clone)]
pub struct AppliedState {
    /// Index, position, body of every entry with records.
    pub records: Vec<(u64, u64, Vec<u8>)>,
    pub commands: Vec<Vec<u8>>,
    pub checkpoint: Option<u64>,
    pub restored: Vec<(u64, u64)>,
}

struct RecordingSink(Arc<Mutex<AppliedState>>);

impl ApplySink for RecordingSink {
    fn apply(&mut self, entry: AppliedEntry, completions: Completions) -> Result<(), SinkError> {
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

    fn restore(&mut self, restore: SnapshotRestore<'_>) -> Result<(), SinkError> {
        let mut state = self.0.lock().unwrap();
        state.records.clear();
        state.commands = vec![restore.state.to_vec()];
        state.checkpoint = Some(restore.last.index);
        state.restored.push((restore.first_position, restore.next_position));
        Ok(())
    }
}

/// Writes each record's own position into its first eight bytes.
struct PositionStamper;

impl OffsetStamper for PositionStamper {
    fn stamp(&mut self, _term: u64, mut position: u64, _timestamp: u64, batch: &mut ProposalBatch) {
        for proposal in &mut batch.proposals {
            proposal.records[..8].copy_from_slice(&position.to_be_bytes());
            position += proposal.records.len() as u64;
        }
    }

    fn reset(&mut self) {}
}

struct OneshotTicket(oneshot::Sender<Result<CommitLocation, ProposeError>>);

impl Ticket for OneshotTicket {
    fn as_any(&mut self) -> &mut dyn Any {
        self
    }

    fn complete(self: Box<Self>, outcome: Result<CommitLocation, ProposeError>) {
        let _ = self.0.send(outcome);
    }
}

/// The shape of a group.
#[derive(Debug, Clone)]
pub struct GroupOptions {
    pub flush: FlushMode,
    pub segment_bytes: u64,
    pub heartbeat_ms: u64,
    /// Disks in memory, which can lose power.
    pub in_memory: bool,
    pub flush_interval: Duration,
    pub scrub_interval: Duration,
}

impl Default for GroupOptions {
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

pub struct TestNode {
    pub node: u64,
    pub address: String,
    pub directory: PathBuf,
    pub applied_state: Arc<Mutex<AppliedState>>,
    pub log: Option<RaftLog>,
    pub fatal: Arc<Mutex<Option<String>>>,
    /// Where the replica reaches others, if not at their advertised addresses.
    pub peer_addresses: HashMap<u64, String>,
    options: GroupOptions,
    listener: Option<Listener>,
    /// Its disk, if it is in memory.
    pub memory: MemDisk,
    /// The last index that it acknowledged. A leader acknowledges an entry a moment before it counts as applied.
    acknowledged: AtomicU64,
}

impl TestNode {
    pub fn new(root: &Path, node: u64, options: &GroupOptions) -> Self {
        let listener = bind("127.0.0.1:0").unwrap();
        Self {
            node,
            address: listener.local_addr().unwrap().to_string(),
            directory: root.join(node.to_string()),
            applied_state: Arc::default(),
            log: None,
            fatal: Arc::default(),
            peer_addresses: HashMap::new(),
            options: options.clone(),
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
        let (stamper, sink) =
            (Box::new(PositionStamper), Box::new(RecordingSink(self.applied_state.clone())));
        self.log = Some(RaftLog::start(config, listener, self.disk(), segments, stamper, sink).await?);
        Ok(())
    }

    pub fn config(&self, prefix_end: u64) -> RaftLogConfig {
        let fatal = self.fatal.clone();
        let fatal = FatalHandler::new(move |error| *fatal.lock().unwrap() = Some(error.to_string()));
        let (address, directory) = (self.address.clone(), self.directory.join("raft"));
        let mut config =
            RaftLogConfig::new("broker-a", self.node, address, directory, self.options.flush, fatal);
        let heartbeat = Duration::from_millis(self.options.heartbeat_ms);
        (config.heartbeat, config.election_min, config.election_max) =
            (heartbeat, heartbeat * 4, heartbeat * 8);
        config.batch_bytes_max = (self.options.segment_bytes / 4).min(1024 * 1024) as usize;
        config.proposal_bytes_max = (self.options.segment_bytes / 2).min(5 * 1024 * 1024) as usize;
        config.prefix_end = prefix_end;
        // Many groups run side by side, and the tests themselves need cores as well.
        config.has_high_priority = false;
        config.peer_addresses = self.peer_addresses.clone();
        config.flush_interval = self.options.flush_interval;
        config.scrub_interval = self.options.scrub_interval;
        config
    }

    pub fn disk(&self) -> Arc<dyn Disk> {
        if self.options.in_memory { Arc::new(self.memory.clone()) } else { Arc::new(RealDisk) }
    }

    /// Stalls syncs, on a disk in memory.
    pub fn stall_syncs(&self, are_stalled: bool) {
        self.memory.stall_syncs(are_stalled);
    }

    pub fn segments(&self) -> Result<Segments, LogError> {
        Ok(Segments::open(self.disk(), self.directory.join("commitlog"), self.options.segment_bytes)?)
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
        let file = self.memory.open(boot, OpenMode::Create).unwrap();
        file.write_at(0, format!("boot after {seed}").as_bytes()).unwrap();
        *self.applied_state.lock().unwrap() = AppliedState::default();
    }

    pub fn log(&self) -> &RaftLog {
        self.log.as_ref().unwrap()
    }

    pub fn status(&self) -> Status {
        self.log().status().borrow().clone()
    }

    /// Ends the replica like a SIGKILL: no leadership transfer, no flush.
    pub fn kill(&mut self) {
        self.log = None;
    }

    /// Flips a bit under the running log.
    pub fn corrupt(&self, position: u64) {
        let segments = self.segments().unwrap();
        let byte = segments.read(position, 1).unwrap()[0] ^ 1;
        segments.write_at(position, &[std::io::IoSlice::new(&[byte])]).unwrap();
    }

    /// Copies its disk, and what its sink keeps; it must not run.
    pub fn copy(&self) -> (PathBuf, AppliedState) {
        assert!(self.log.is_none());
        let copy = self.directory.with_extension("copy");
        copy_all(&self.directory, &copy);
        (copy, self.applied_state.lock().unwrap().clone())
    }

    /// Replaces its disk by an old copy.
    pub fn roll_back(&mut self, (copy, applied_state): &(PathBuf, AppliedState)) {
        self.wipe();
        copy_all(copy, &self.directory);
        *self.applied_state.lock().unwrap() = applied_state.clone();
    }

    /// Restarts it at an address that the other members do not know.
    pub fn change_address(&mut self) -> String {
        assert!(self.log.is_none());
        let listener = bind("127.0.0.1:0").unwrap();
        self.address = listener.local_addr().unwrap().to_string();
        self.listener = Some(listener);
        self.address.clone()
    }

    /// Removes everything that it has.
    pub fn wipe(&mut self) {
        self.kill();
        std::fs::remove_dir_all(&self.directory).unwrap();
        *self.applied_state.lock().unwrap() = AppliedState::default();
    }

    pub fn applied(&self) -> Option<u64> {
        self.log().applied().0
    }

    pub async fn propose(&self, record: &[u8]) -> Result<CommitLocation, ProposeError> {
        let (done, outcome) = oneshot::channel();
        let mut records = BytesMut::with_capacity(8 + record.len());
        records.put_u64(0);
        records.put_slice(record);
        self.log().propose(Proposal { records, count: 1, ticket: Box::new(OneshotTicket(done)) });
        self.wait_for_commit(outcome).await
    }

    async fn command(&self, command: &[u8]) -> Result<CommitLocation, ProposeError> {
        let (done, outcome) = oneshot::channel();
        self.log().propose_system(command, Box::new(OneshotTicket(done)));
        self.wait_for_commit(outcome).await
    }

    async fn wait_for_commit(
        &self,
        outcome: oneshot::Receiver<Result<CommitLocation, ProposeError>>,
    ) -> Result<CommitLocation, ProposeError> {
        let location = outcome.await.unwrap_or(Err(ProposeError::Unknown))?;
        self.acknowledged.fetch_max(location.id.index, Ordering::SeqCst);
        Ok(location)
    }
}

pub struct TestGroup {
    pub replicas: BTreeMap<u64, TestNode>,
    _root: tempfile::TempDir,
    pub options: GroupOptions,
}

impl TestGroup {
    /// Replicas that run and do not know each other.
    pub async fn unformed(count: u64, options: &GroupOptions) -> Self {
        let _ = tracing_subscriber::fmt()
            .with_test_writer()
            .with_env_filter(std::env::var("RUST_LOG").unwrap_or_else(|_| "off".to_owned()))
            .try_init();
        let root = tempfile::tempdir().unwrap();
        let mut replicas = BTreeMap::new();
        for node in 1..=count {
            let mut replica = TestNode::new(root.path(), node, options);
            replica.start().await;
            replicas.insert(node, replica);
        }
        Self { replicas, _root: root, options: options.clone() }
    }

    /// A formed group with a leader that is ready.
    pub async fn formed(count: u64, options: &GroupOptions) -> Self {
        let group = Self::unformed(count, options).await;
        group.replicas[&1].log().initialize(group.addresses(), BootstrapQuorum::AllMembers).await.unwrap();
        group.leader().await;
        group
    }

    pub fn replica(&mut self, node: u64) -> &mut TestNode {
        self.replicas.get_mut(&node).unwrap()
    }

    /// Waits until exactly these are the voters.
    pub async fn wait_for_voters(&self, expected: &[u64]) {
        self.wait_until("the voters are as wanted", || {
            let leader = self.running().find(|replica| replica.status().ready)?;
            let Status { peers, committed, last, .. } = leader.status();
            let voters: Vec<u64> = peers.iter().filter(|peer| peer.is_voter).map(|peer| peer.node).collect();
            // A leader shows a change as soon as it has appended it.
            (voters == expected && committed == last).then_some(())
        })
        .await;
    }

    pub fn root(&self) -> &Path {
        self._root.path()
    }

    pub fn addresses(&self) -> BTreeMap<u64, String> {
        self.replicas.iter().map(|(node, replica)| (*node, replica.address.clone())).collect()
    }

    pub fn running(&self) -> impl Iterator<Item = &TestNode> {
        self.replicas.values().filter(|replica| replica.log.is_some())
    }

    /// Waits for a running replica that leads and is ready.
    pub async fn leader(&self) -> u64 {
        self.wait_until("there is a leader", || {
            self.running().find(|replica| replica.status().ready).map(|found| found.node)
        })
        .await
    }

    pub async fn leader_node(&self) -> &TestNode {
        &self.replicas[&self.leader().await]
    }

    /// Waits for a condition by checking it again and again.
    pub async fn wait_until<T>(&self, what: &str, mut predicate: impl FnMut() -> Option<T>) -> T {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(found) = predicate() {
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
            let leader = self.leader_node().await;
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
        while let Err(error) = self.leader_node().await.command(command).await {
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
    pub async fn fail_over_and_rejoin(&mut self, from: u64, count: u64, bytes: usize) -> u64 {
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
        self.wait_until("everybody applied everything", || {
            let leader = self.running().find(|replica| replica.status().ready)?.applied();
            let acknowledged = self.replicas.values().map(|one| one.acknowledged.load(Ordering::SeqCst));
            let expected = leader.max(acknowledged.max());
            self.running().all(|replica| replica.applied() >= expected).then_some(())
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
    pub fn assert_contains(&self, node: u64, expected: &[u64]) {
        let found: BTreeSet<u64> = self.numbers(node).into_iter().collect();
        assert!(expected.iter().all(|number| found.contains(number)), "node {node} lost something");
    }

    /// The numbers of all records that a replica applied, in order.
    pub fn numbers(&self, node: u64) -> Vec<u64> {
        let state = self.replicas[&node].applied_state.lock().unwrap();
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

/// The offset of the next test record, which starts with its own position.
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
