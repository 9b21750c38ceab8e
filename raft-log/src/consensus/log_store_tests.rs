//! Tests of `log_store`.

use disk::Segments;
use doubles::MemDisk;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt;
use runtime::Runtime;

use super::*;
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

fn open(disk: &MemDisk, flush: FlushMode, fatal: &FatalHandler) -> (LogStore, StateMachine) {
    let disk = Arc::new(disk.clone());
    let segments = Arc::new(Segments::open(disk.clone(), "/commitlog".into(), SEGMENT_BYTES).unwrap());
    let callbacks = Arc::new(FlushCallbacks::new(flush, fatal.clone()));
    let on_flushed = callbacks.clone();
    let options = LogOptions {
        node: 0,
        runtime: Runtime::system(),
        disk: disk.clone(),
        directory: "/raft".into(),
        segments,
        spec: ManifestSpec { group: "g".to_owned(), node: 1, segment_bytes: SEGMENT_BYTES, prefix_end: 0 },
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
    let machine = StateMachine::open(replica.clone(), Box::new(Noop)).unwrap();
    let dialer = Dialer {
        network: ::net::Network::Tcp,
        group: "g".to_owned(),
        node: 1,
        store: 1,
        segment_bytes: SEGMENT_BYTES,
        addresses: Arc::default(),
        authenticator: Arc::default(),
    };
    (LogStore::new(replica, callbacks, Arc::new(OnlineRepair::new(dialer)), Box::new(Noop)), machine)
}

struct TestStoreBuilder(FlushMode);

impl StoreBuilder<TypeConfig, LogStore, StateMachine> for TestStoreBuilder {
    async fn build(&self) -> Result<((), LogStore, StateMachine), StorageError<TypeConfig>> {
        let (store, machine) = open(&MemDisk::new(), self.0, &FatalHandler::new(|_| {}));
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
    let (mut store, _machine) = open(
        &disk,
        FlushMode::Sync,
        &FatalHandler::new(move |error| reported.lock().push(error.to_string())),
    );
    for index in 0..3 {
        let EntryContent::Proposed(batch) = records(1, 100) else { panic!("records are proposed") };
        let id = EntryId { term: 1, node: 1, index }.into();
        let (sender, outcome) = TypeConfig::oneshot();
        let entry = LogEntry { id, payload: Payload::Proposed(batch) };
        store.append([entry], IOFlushed::signal(sender)).await.unwrap();
        match index {
            0 => {
                outcome.await.unwrap().unwrap();
                disk.fail_sync(1);
            }
            1 => assert!(outcome.await.unwrap().is_err()),
            _ => assert!(store.log.flush().is_err()),
        }
    }
    assert_eq!(errors.lock().len(), 1);
}
