//! For the tests of this crate: one replica on a disk in memory. Its log is written before it starts, and the test plays the
//! other members.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::net::Network;
use bytes::BytesMut;
use disk::{Disk, OpenMode, Segments};
use doubles::MemDisk;
use runtime::Runtime;

use crate::config::RaftLogConfig;
use crate::consensus::sink::{AppliedEntry, ApplySink, SinkError, SnapshotRestore};
use crate::error::{LogError, ProposeError};
use crate::fatal::FatalHandler;
use crate::membership::replica::ReplicaState;
use crate::membership::vote_eligibility::{PreviousRun, VoteEligibility};
use crate::raft_log::RaftLog;
use crate::storage::batch::{CommitLocation, Completions, Proposal, ProposalBatch, SharedBatch, Ticket};
use crate::storage::entry::{EntryContent, NewEntry};
use crate::storage::entry_header::{EntryId, EntryKind};
use crate::storage::flush::FlushMode;
use crate::storage::log::{LocalLog, LogOptions};
use crate::storage::manifest::ManifestSpec;
use crate::storage::members::{Member, Members};
use crate::storage::slot_file::{OpenedSlotFile, SlotFile};
use crate::storage::snapshots::{SnapshotStore, SystemState};
use crate::storage::stamper::OffsetStamper;
use crate::storage::vote::Vote;

pub(crate) const SEGMENT_BYTES: u64 = 4096;
const TIMEOUT: Duration = Duration::from_secs(20);

/// A stamper, ticket and sink that does nothing.
pub(crate) struct Noop;

impl OffsetStamper for Noop {
    fn stamp(&mut self, _: u64, _: u64, _: u64, _: &mut ProposalBatch) {}
    fn reset(&mut self) {}
}

impl Ticket for Noop {
    fn as_any(&mut self) -> &mut dyn std::any::Any {
        self
    }
    fn complete(self: Box<Self>, _: Result<CommitLocation, ProposeError>) {}
}

impl ApplySink for Noop {
    fn apply(&mut self, _: AppliedEntry, _: Completions) -> Result<(), SinkError> {
        Ok(())
    }
    fn checkpoint(&self) -> Option<u64> {
        None
    }
    fn system_state(&mut self) -> Result<SystemState, SinkError> {
        Ok(Box::new(|| Ok(b"state".to_vec())))
    }
    fn restore(&mut self, _: SnapshotRestore<'_>) -> Result<(), SinkError> {
        Ok(())
    }
}

/// Records of this many bytes, each of them `byte`.
pub(crate) fn records(byte: u8, bytes: usize) -> EntryContent {
    let proposal =
        Proposal { records: BytesMut::from(&vec![byte; bytes][..]), count: 1, ticket: Box::new(Noop) };
    EntryContent::Proposed(SharedBatch::new(EntryKind::Records, ProposalBatch { proposals: vec![proposal] }))
}

pub(crate) struct TestReplica {
    pub(crate) disk: MemDisk,
    pub(crate) node: u64,
}

impl TestReplica {
    pub(crate) fn new(node: u64) -> Self {
        Self { disk: MemDisk::new(), node }
    }

    /// Sets the machine's boot id.
    pub(crate) fn set_boot_id(&self, id: &str) {
        let path = Path::new("/proc/sys/kernel/random/boot_id");
        self.disk.create_dir_all(path.parent().unwrap()).unwrap();
        self.disk.open(path, OpenMode::Create).unwrap().write_at(0, id.as_bytes()).unwrap();
    }

    fn segments(&self) -> Result<Arc<Segments>, LogError> {
        Ok(Arc::new(Segments::open(Arc::new(self.disk.clone()), "/commitlog".into(), SEGMENT_BYTES)?))
    }

    pub(crate) fn open(&self, flush: FlushMode) -> Result<LocalLog, LogError> {
        LocalLog::open(LogOptions {
            node: 0,
            runtime: Runtime::system(),
            disk: Arc::new(self.disk.clone()),
            directory: "/raft".into(),
            segments: self.segments()?,
            spec: ManifestSpec {
                group: "g".to_owned(),
                node: self.node,
                segment_bytes: SEGMENT_BYTES,
                prefix_end: 0,
            },
            flush,
            flush_interval: Duration::from_secs(3600),
            on_flushed: Box::new(|_| {}),
        })
    }

    /// Writes its log: the other members as given, then records up to `last`, all of term 1 and committed.
    pub(crate) fn write_log(&self, others: BTreeMap<u64, Member>, last: u64) {
        let log = self.open(FlushMode::Sync).unwrap();
        let mut nodes = others;
        let own = Member::new("127.0.0.1:1".to_owned(), log.manifest().store);
        nodes.insert(self.node, own);
        let voters: BTreeSet<u64> = nodes.keys().copied().collect();
        let members = EntryContent::Members(Members { voters: vec![voters], nodes });
        let contents = std::iter::once(members).chain((1..=last).map(|index| records(index as u8, 300)));
        let id = |index| EntryId { term: 1, node: 1, index };
        let entries = (0..).zip(contents).map(|(index, content)| NewEntry { id: id(index), content });
        log.append(entries, &mut Noop, |_| {}).unwrap();
        log.save_vote(Vote { term: 1, node: 1, is_committed: true }).unwrap();
        log.save_committed(Some(id(last))).unwrap();
        log.close().unwrap();
        // Without the other members, a start after a power cut could not find out again that this is committed.
        self.disk.open(Path::new("/raft/committed"), OpenMode::Create).unwrap().sync_data().unwrap();
    }

    /// The replica's state, without running tasks.
    pub(crate) fn replica(&self, past: PreviousRun) -> ReplicaState {
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let log = Arc::new(self.open(FlushMode::Sync).unwrap());
        let snapshots = Arc::new(SnapshotStore::open(disk, "/raft/snapshots".into(), false).unwrap());
        let eligibility = VoteEligibility::open(self.eligibility(), past).unwrap();
        ReplicaState::new(
            Runtime::system(),
            self.node,
            log,
            snapshots,
            FatalHandler::new(|_| {}),
            eligibility,
        )
        .unwrap()
    }

    pub(crate) fn eligibility(&self) -> OpenedSlotFile {
        SlotFile::open(&self.disk, Path::new("/raft/vote_eligibility")).unwrap()
    }

    /// Starts it and returns its address.
    pub(crate) async fn start(&self, flush: FlushMode) -> Result<(RaftLog, String), LogError> {
        let listener = Network::Tcp.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (directory, fatal) = ("/raft".into(), FatalHandler::new(|_| {}));
        let mut config = RaftLogConfig::new("g", self.node, &address, directory, flush, fatal);
        (config.batch_bytes_max, config.proposal_bytes_max) = (1024, 1024);
        let (disk, segments) = (Arc::new(self.disk.clone()), self.segments()?);
        let log = RaftLog::start(config, listener, disk, segments, Box::new(Noop), Box::new(Noop));
        Ok((log.await?, address))
    }
}

/// Waits for a condition by checking it again and again.
pub(crate) async fn wait_until<T>(what: &str, mut predicate: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = predicate() {
            return found;
        }
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}
