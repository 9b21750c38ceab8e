//! Three logs in one process, on simulated time, network and disks.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::BytesMut;
use disk::{Disk, OpenMode, Segments};
use doubles::MemDisk;
use net::{LinkDelay, MemoryNetwork, Network, Tls};
use raft_log::*;
use runtime::Runtime;
use tokio::sync::oneshot;
use tokio::time::Instant;

pub const NODES: std::ops::RangeInclusive<u64> = 1..=3;
pub const SEGMENT_BYTES: u64 = 16 * 1024;

/// Records every applied entry with its simulated time.
struct RecordingSink {
    node: u64,
    checkpoint: Option<u64>,
    started_at: Instant,
    history: Arc<Mutex<String>>,
}

impl ApplySink for RecordingSink {
    fn apply(&mut self, entry: AppliedEntry, completions: Completions) -> Result<(), SinkError> {
        let AppliedEntry { kind, id, position, timestamp, .. } = entry;
        let (at, node) = (self.started_at.elapsed(), self.node);
        writeln!(self.history.lock().unwrap(), "{at:?} {node}: {kind:?} {id:?} {position} {timestamp}")?;
        completions.complete();
        Ok(())
    }

    fn checkpoint(&self) -> Option<u64> {
        self.checkpoint
    }

    fn system_state(&mut self) -> Result<SystemState, SinkError> {
        Ok(Box::new(|| Ok(Vec::new())))
    }

    fn restore(&mut self, _: SnapshotRestore<'_>) -> Result<(), SinkError> {
        Ok(())
    }
}

struct NoopStamper;

impl OffsetStamper for NoopStamper {
    fn stamp(&mut self, _: u64, _: u64, _: u64, _: &mut ProposalBatch) {}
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

pub struct Simulation {
    runtime: Runtime,
    pub network: MemoryNetwork,
    pub tls: Tls,
    /// How many times longer than by default the election timeouts are.
    pub timeout_factor: u32,
    flush: FlushMode,
    started_at: Instant,
    pub history: Arc<Mutex<String>>,
    /// The errors with which logs have asked to end their process.
    pub fatal: Arc<Mutex<BTreeMap<u64, String>>>,
    /// The entry after which a start resumes applying.
    pub checkpoint: Option<u64>,
    pub record_validator: Option<RecordValidator>,
    pub disks: BTreeMap<u64, MemDisk>,
    pub logs: BTreeMap<u64, RaftLog>,
}

pub fn host(node: u64) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, node as u8))
}

pub fn address(node: u64) -> String {
    format!("{}:7000", host(node))
}

/// Has `run` cut the power after more and more disk changes, `step` apart, until it returns false because the disk saw
/// fewer. Expects more than `changes_min`.
pub fn cut_power_at_each_step<F: Future<Output = bool>>(
    step: usize,
    changes_min: u64,
    run: impl Fn(u64) -> F,
) {
    let tokio = paused_runtime();
    for changes in (0..).step_by(step) {
        if !tokio.block_on(run(changes)) {
            assert!(changes > changes_min, "only {changes} changes");
            return;
        }
    }
}

/// A runtime whose clock advances when no task can run.
pub fn paused_runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap()
}

/// Runs `work` until it is done or the power is cut.
pub async fn until_power_cut(is_power_cut: impl Fn() -> bool, work: impl Future<Output = ()>) {
    let cut = async {
        while !is_power_cut() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        biased;
        () = cut => {}
        () = work => {}
    }
}

impl Simulation {
    /// Three nodes that have formed a group.
    pub async fn formed(seed: u64, flush: FlushMode) -> Self {
        let mut simulation = Self::new(seed, flush);
        for node in NODES {
            simulation.start(node).await;
        }
        let members = NODES.map(|node| (node, address(node))).collect();
        simulation.logs[&1].initialize(members, BootstrapQuorum::AllMembers).await.unwrap();
        simulation
    }

    pub fn new(seed: u64, flush: FlushMode) -> Self {
        let runtime = Runtime::simulated(seed, 1_700_000_000_000);
        let network = MemoryNetwork::new(runtime.random());
        // Timers tick in milliseconds: with shorter delays than that, all seeds would look the same.
        network.set_link_delay(LinkDelay {
            delay_min: Duration::from_millis(1),
            delay_max: Duration::from_millis(5),
        });
        Self {
            network,
            tls: Tls::default(),
            timeout_factor: 1,
            runtime,
            flush,
            started_at: Instant::now(),
            history: Arc::default(),
            fatal: Arc::default(),
            checkpoint: None,
            record_validator: None,
            disks: NODES.map(|node| (node, MemDisk::new())).collect(),
            logs: BTreeMap::new(),
        }
    }

    pub async fn start(&mut self, node: u64) {
        self.try_start(node, 0).await.unwrap();
    }

    pub fn config(&self, node: u64) -> RaftLogConfig {
        let errors = self.fatal.clone();
        let fatal =
            FatalHandler::new(move |error| drop(errors.lock().unwrap().insert(node, error.to_string())));
        let default = RaftLogConfig::new("g", node, address(node), "/raft".into(), self.flush, fatal);
        let network = Network::Memory { network: self.network.clone(), host: host(node) };
        RaftLogConfig {
            runtime: self.runtime.clone(),
            network: network.with_tls(self.tls.clone(), self.tls.clone()),
            record_validator: self.record_validator,
            batch_bytes_max: 4096,
            proposal_bytes_max: 4096,
            election_min: default.election_min * self.timeout_factor,
            election_max: default.election_max * self.timeout_factor,
            ..default
        }
    }

    /// The first segments hold a classic store's records up to `prefix_end`, if no group has taken them over yet.
    pub async fn try_start(&mut self, node: u64, prefix_end: u64) -> Result<(), LogError> {
        let disk: Arc<dyn Disk> = Arc::new(self.disks[&node].clone());
        let config = self.config(node);
        let listener = config.network.bind(address(node).parse().unwrap()).unwrap();
        let segments = Arc::new(Segments::open(disk.clone(), "/commitlog".into(), SEGMENT_BYTES)?);
        let prefix_end = if belongs_to_group("/raft".as_ref(), &disk, &segments)? { 0 } else { prefix_end };
        let config = RaftLogConfig { prefix_end, ..config };
        let sink = RecordingSink {
            node,
            checkpoint: self.checkpoint,
            started_at: self.started_at,
            history: self.history.clone(),
        };
        let log = RaftLog::start(config, listener, disk, segments, Box::new(NoopStamper), Box::new(sink));
        self.logs.insert(node, log.await?);
        Ok(())
    }

    /// Starts nodes at the same time as a broker does: each repairs its log first. Returns those that still wait after a while.
    pub async fn repair_and_start(&mut self, nodes: &[u64], timeout: Duration) -> Vec<u64> {
        let this = &*self;
        let start = |node: u64| async move {
            let (config, disk) = (this.config(node), Arc::new(this.disks[&node].clone()) as Arc<dyn Disk>);
            let listen = || config.network.bind(address(node).parse().unwrap()).unwrap();
            Segments::fill_gaps(&*disk, Path::new("/commitlog"), SEGMENT_BYTES).unwrap();
            let segments =
                Arc::new(Segments::open(disk.clone(), "/commitlog".into(), SEGMENT_BYTES).unwrap());
            if find_corruption(&config, &disk, &segments).unwrap().is_some() {
                let peers: Vec<_> = NODES.map(|node| (node, address(node))).collect();
                let repair =
                    repair_while_serving(&config, disk.clone(), segments.clone(), &peers, Some(listen()));
                tokio::time::timeout(timeout, repair).await.ok()?.unwrap();
            }
            let sink = Box::new(RecordingSink {
                node,
                checkpoint: this.checkpoint,
                started_at: this.started_at,
                history: this.history.clone(),
            });
            let log = RaftLog::start(config.clone(), listen(), disk, segments, Box::new(NoopStamper), sink);
            Some((node, log.await.unwrap()))
        };
        let started = futures_util::future::join_all(nodes.iter().map(|node| start(*node))).await;
        self.logs.extend(started.into_iter().flatten());
        nodes.iter().copied().filter(|node| !self.logs.contains_key(node)).collect()
    }

    /// Ends its process. The disk keeps everything.
    pub async fn kill(&mut self, node: u64) {
        self.network.crash(host(node));
        self.logs.remove(&node);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    /// Cuts the power of its machine, which comes back without what was not synced.
    pub async fn crash(&mut self, node: u64) {
        self.network.crash(host(node));
        let disk = self.disks[&node].clone();
        disk.power_off_after(0);
        self.logs.remove(&node);
        tokio::time::sleep(Duration::from_millis(1)).await;
        disk.crash_with(self.runtime.random());
        let boot = Path::new("/proc/sys/kernel/random/boot_id");
        disk.create_dir_all(boot.parent().unwrap()).unwrap();
        let boot_id = self.runtime.random().to_string();
        disk.open(boot, OpenMode::Create).unwrap().write_at(0, boot_id.as_bytes()).unwrap();
    }

    pub async fn wait_until<T>(&self, mut predicate: impl FnMut(&BTreeMap<u64, RaftLog>) -> Option<T>) -> T {
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            if let Some(found) = predicate(&self.logs) {
                return found;
            }
            assert!(Instant::now() < deadline, "{}", self.history.lock().unwrap());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    pub async fn leader(&self) -> u64 {
        self.wait_until(|logs| {
            logs.iter().find(|(_, log)| log.status().borrow().ready).map(|(node, _)| *node)
        })
        .await
    }

    /// Waits until this many members have a vote.
    pub async fn wait_for_voters(&self, count: usize) {
        self.wait_until(|logs| {
            let leader =
                logs.values().map(|log| log.status().borrow().clone()).find(|status| status.ready)?;
            (leader.peers.iter().filter(|peer| peer.is_voter).count() == count).then_some(())
        })
        .await;
    }

    /// Waits until all running logs have applied the same entries.
    pub async fn converge(&self) {
        self.wait_until(|logs| {
            let newest = logs.values().map(RaftLog::applied).max()?;
            logs.values().all(|log| log.applied() == newest).then_some(())
        })
        .await;
    }

    /// Proposes a record at one node.
    pub async fn propose(&self, node: u64, number: u64) -> Result<CommitLocation, ProposeError> {
        let (done, outcome) = oneshot::channel();
        let records = BytesMut::from(&vec![number as u8; 500][..]);
        self.logs[&node].propose(Proposal { records, count: 1, ticket: Box::new(OneshotTicket(done)) });
        outcome.await.unwrap_or(Err(ProposeError::Unknown))
    }

    /// Writes records one after the other, and waits until a leader has committed each.
    pub async fn write(&self, records: u64) {
        for number in 0..records {
            while self.propose(self.leader().await, number).await.is_err() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    }
}
