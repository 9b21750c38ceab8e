//! Tests of `log_store`.

use disk::Segments;
use doubles::MemDisk;
use futures_util::FutureExt;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt;
use runtime::Runtime;

use super::*;
use crate::consensus::stages::Stages;
use crate::consensus::state_machine::StateMachine;
use crate::consensus::types::Payload;
use crate::fatal::FatalHandler;
use crate::membership::vote_eligibility::{PreviousRun, VoteEligibility};
use crate::net::handshake::Dialer;
use crate::storage::entry::EntryContent;
use crate::storage::flush::FlushMode;
use crate::storage::log::LogOptions;
use crate::storage::manifest::ManifestSpec;
use crate::storage::slot_file::SlotFile;
use crate::storage::snapshots::SnapshotStore;
use crate::test_replica::{Noop, records};

const SEGMENT_BYTES: u64 = 4096;
/// The size of an entry whose write is handed off, and of a segment that holds several.
const LARGE_ENTRY_BYTES: usize = 300_000;
const LARGE_SEGMENT_BYTES: u64 = 1 << 20;

async fn open(
    disk: &MemDisk,
    flush: FlushMode,
    fatal: &FatalHandler,
    segment_bytes: u64,
) -> (LogStore, StateMachine) {
    let disk = Arc::new(disk.clone());
    let segments = Arc::new(Segments::open(disk.clone(), "/commitlog".into(), segment_bytes).unwrap());
    let callbacks = Arc::new(FlushCallbacks::new(flush, fatal.clone()));
    let on_flushed = callbacks.clone();
    let options = LogOptions {
        node: 0,
        runtime: Runtime::system(),
        disk: disk.clone(),
        directory: "/raft".into(),
        segments,
        spec: ManifestSpec { group: "g".to_owned(), node: 1, segment_bytes, prefix_end: 0 },
        flush,
        flush_interval: std::time::Duration::from_millis(500),
        on_flushed: Box::new(move |outcome| on_flushed.on_flushed(outcome)),
    };
    let log = Arc::new(LocalLog::open(options).unwrap());
    let snapshots = Arc::new(SnapshotStore::open(disk.clone(), "/raft/snapshots".into(), false).unwrap());
    let eligibility = SlotFile::open(&*disk, "/raft/vote_eligibility".as_ref()).unwrap();
    let eligibility = VoteEligibility::open(eligibility, PreviousRun::New).unwrap();
    let replica = ReplicaState::new(Runtime::system(), 1, log, snapshots, fatal.clone(), eligibility);
    let replica = Arc::new(replica.unwrap());
    let stages = Stages::start(&replica, false).await.unwrap();
    let machine = StateMachine::open(replica.clone(), Box::new(Noop), stages.apply).unwrap();
    let dialer = Dialer {
        network: ::net::Network::Tcp,
        group: "g".to_owned(),
        node: 1,
        store: 1,
        segment_bytes,
        addresses: Arc::default(),
        authenticator: Arc::default(),
    };
    let repair = Arc::new(OnlineRepair::new(dialer));
    (LogStore::new(replica, callbacks, repair, Box::new(Noop), stages.write), machine)
}

fn log_id(index: u64) -> LogId {
    EntryId { term: 1, node: 1, index }.into()
}

/// Appends one entry, and returns a future that says whether it became durable.
async fn append(store: &mut LogStore, index: u64, bytes: usize) -> impl Future<Output = bool> + use<> {
    let EntryContent::Proposed(batch) = records(1, bytes) else { panic!("records are proposed") };
    let (sender, outcome) = TypeConfig::oneshot();
    let entry = LogEntry { id: log_id(index), payload: Payload::Proposed(batch) };
    store.append([entry], IOFlushed::signal(sender)).await.unwrap();
    async { outcome.await.is_ok_and(|flushed| flushed.is_ok()) }
}

/// A store that has applied entry 0 and not entry 1, so that it hands off the write of a large entry 2.
async fn busy_store(disk: &MemDisk, fatal: &FatalHandler) -> LogStore {
    let (mut store, _machine) = open(disk, FlushMode::Sync, fatal, LARGE_SEGMENT_BYTES).await;
    for index in 0..2 {
        assert!(append(&mut store, index, 100).await.await);
    }
    store.replica.applied.set(0, 0);
    store
}

struct TestStoreBuilder(FlushMode);

impl StoreBuilder<TypeConfig, LogStore, StateMachine> for TestStoreBuilder {
    async fn build(&self) -> Result<((), LogStore, StateMachine), StorageError<TypeConfig>> {
        let (store, machine) = open(&MemDisk::new(), self.0, &FatalHandler::new(|_| {}), SEGMENT_BYTES).await;
        Ok(((), store, machine))
    }
}

#[test]
fn openrafts_own_suite_passes_with_either_flush_mode() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for flush in [FlushMode::Sync, FlushMode::Async] {
        runtime.block_on(Suite::test_all(TestStoreBuilder(flush))).unwrap();
    }
}

#[tokio::test]
async fn a_flush_that_fails_is_fatal_once_and_completes_nothing() {
    let (disk, errors) = (MemDisk::new(), Arc::new(Mutex::new(Vec::new())));
    let reported = errors.clone();
    let fatal = FatalHandler::new(move |error| reported.lock().push(error.to_string()));
    let (mut store, _machine) = open(&disk, FlushMode::Sync, &fatal, SEGMENT_BYTES).await;
    assert!(append(&mut store, 0, 100).await.await);
    disk.fail_sync(1);
    assert!(!append(&mut store, 1, 100).await.await);
    let _never_durable = append(&mut store, 2, 100).await;
    assert!(store.log.flush().is_err());
    assert_eq!(errors.lock().len(), 1);
}

#[tokio::test]
async fn whatever_needs_an_entry_waits_for_its_pending_write() {
    let disk = MemDisk::new();
    let mut store = busy_store(&disk, &FatalHandler::new(|_| {})).await;
    let mut reader = store.get_log_reader().await;
    disk.stall_writes(true);
    let large = append(&mut store, 2, LARGE_ENTRY_BYTES).await;
    let small = append(&mut store, 3, 100).await;
    let vote = Vote { term: 2, node: 2, is_committed: false }.into();
    let is_waiting = [
        reader.limited_get_log_entries(2, 4).now_or_never().is_none(),
        reader.try_get_log_entries(1..3).now_or_never().is_none(),
        store.save_committed(Some(log_id(2))).now_or_never().is_none(),
        store.save_vote(&vote).now_or_never().is_none(),
        store.truncate_after(Some(log_id(1))).now_or_never().is_none(),
        store.purge(log_id(0)).now_or_never().is_none(),
    ];
    let written = reader.try_get_log_entries(0..2).await.unwrap();
    disk.stall_writes(false);
    assert_eq!((is_waiting, written.len()), ([true; 6], 2));
    assert!(large.await && small.await);
    let entries = reader.try_get_log_entries(0..4).await.unwrap();
    assert_eq!(entries.iter().map(|entry| entry.id).collect::<Vec<_>>(), [0, 1, 2, 3].map(log_id));
}

#[tokio::test]
async fn no_entry_follows_a_pending_write_that_has_failed() {
    let (disk, errors) = (MemDisk::new(), Arc::new(Mutex::new(0)));
    let reported = errors.clone();
    let mut store = busy_store(&disk, &FatalHandler::new(move |_| *reported.lock() += 1)).await;
    disk.stall_writes(true);
    let large = append(&mut store, 2, LARGE_ENTRY_BYTES).await;
    let small = append(&mut store, 3, 100).await;
    disk.fail_write(1, io::ErrorKind::Other);
    disk.stall_writes(false);
    assert!(!large.await && !small.await);
    assert!(store.save_committed(Some(log_id(2))).await.is_err());
    assert_eq!((store.log.last().map(LogId::from), *errors.lock()), (Some(log_id(1)), 1));
}
