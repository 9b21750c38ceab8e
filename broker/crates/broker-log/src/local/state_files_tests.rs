//! Durability tests of the table files.

use std::assert_matches;
use std::time::{Duration, Instant};

use config::LiveConfig;
use doubles::{MemDisk, sample};
use futures_util::FutureExt;
use protocol::message::{MessageFields, encode_record};
use store::{FlushDiskType, NoopListener, Put, StoreConfig, StoreHooks};
use store_dir::{LockedStoreDir, OpenPurpose, ServeMode};

use super::*;
use crate::local::ha::HaRole;
use crate::local::local_log::{LocalLog, LocalLogParts};
use crate::state::test_table::{TestTable, config_at, delete, put};
use crate::state::{ChangeStamp, Table};
use crate::{BrokerLog, OperationError, StoreKind};

const ROOT: &str = "/store";

/// A no-op owner with these buffered changes.
#[derive(Default)]
struct TestOwner(parking_lot::Mutex<Vec<Change>>);

impl LogOwner for TestOwner {
    fn store_opened(&self, _store: &Arc<MessageStore>, _origin: StoreKind) -> Result<(), OperationError> {
        Ok(())
    }
    fn bootstrap_changes(&self, _stamp: ChangeStamp) -> Vec<Change> {
        Vec::new()
    }
    fn reconcile(&self, _store: &MessageStore, _recovery: crate::RecoveryKind) -> Vec<Change> {
        Vec::new()
    }
    fn take_buffered_changes(&self) -> Vec<Change> {
        std::mem::take(&mut *self.0.lock())
    }
    fn leadership_changed(&self) {}
    fn request_name_server_registration(&self) {}
}

struct Fixture {
    topics: Arc<TestTable>,
    groups: Arc<TestTable>,
    offsets: Arc<TestTable>,
    delays: Arc<TestTable>,
    files: StateFiles,
    effects: EffectTargets,
}

fn open(disk: &Arc<MemDisk>) -> Fixture {
    open_with_log_disk(disk, &MemDisk::new())
}

/// The log lies on a disk of its own, which can fail separately.
fn open_with_log_disk(disk: &Arc<MemDisk>, log_disk: &MemDisk) -> Fixture {
    let topics = Arc::new(TestTable::write_ahead(TableId::Topics, "topics.json"));
    let groups = Arc::new(groups_table());
    let offsets = Arc::new(TestTable::periodic(TableId::ConsumerOffsets, "consumerOffset.json"));
    let delays = Arc::new(TestTable::periodic(TableId::DelayProgress, "delayOffset.json"));
    let tables: Vec<Arc<dyn Table>> = vec![topics.clone(), groups.clone(), offsets.clone(), delays.clone()];
    let disk: Arc<dyn Disk> = disk.clone();
    let hooks =
        StoreHooks::new(Arc::new(NoopListener), Arc::new(|error| panic!("{error}")), Runtime::system());
    let config = StoreConfig {
        segment_bytes: 1 << 16,
        maintenance_paused: true,
        flush: FlushDiskType::Async,
        flush_interval: Duration::from_secs(3_600),
        ..StoreConfig::new(ROOT)
    };
    let store = MessageStore::open(config, Arc::new(log_disk.clone()), hooks).expect("a store");
    let tables = Arc::new(Tables::new(tables));
    let files = StateFiles::open(disk, &config_at(ROOT), tables, Arc::clone(&store)).expect("readable files");
    Fixture {
        topics,
        groups,
        offsets,
        delays,
        files,
        effects: EffectTargets { store, owner: Arc::new(TestOwner::default()) },
    }
}

fn groups_table() -> TestTable {
    TestTable::write_ahead(TableId::ConsumerGroups, "subscriptionGroup.json")
}

fn topic(name: &str) -> Change {
    put(TableId::Topics, name, 1)
}

fn group(name: &str) -> Change {
    put(TableId::ConsumerGroups, name, 1)
}

/// A consumer's offset in this topic.
fn offset(topic: &str, offset: i64) -> Change {
    put(TableId::ConsumerOffsets, topic, offset)
}

/// Proposes changes, and applies them on this thread as the writer does.
fn propose(fixture: &Fixture, changes: &[Change]) -> Result<(), LogError> {
    let (sender, receiver) = std::sync::mpsc::channel();
    fixture.files.propose(changes, Box::new(move |outcome| sender.send(outcome).unwrap()), &fixture.effects);
    fixture.files.inner.apply_pending(&fixture.effects);
    receiver.recv().unwrap()
}

#[test]
fn a_topic_is_persisted_when_its_change_returns_and_offsets_when_their_file_is_due() {
    let disk = Arc::new(MemDisk::new());
    let before = open(&disk);
    propose(&before, &[topic("T")]).unwrap();
    propose(&before, &[offset("T", 5)]).unwrap();
    let after = open(&disk);
    assert!(after.topics.get("T").is_some());
    assert_eq!(after.offsets.get("T"), None);
    before.files.inner.save("consumerOffset.json").unwrap();
    assert_eq!(open(&disk).offsets.get("T"), Some(5));
}

/// The next topic of that name has other messages at the same offsets: a consumer with the old offsets would miss them.
#[test]
fn a_crash_brings_no_offsets_of_a_deleted_topic_back() {
    let disk = Arc::new(MemDisk::new());
    let fixture = open(&disk);
    propose(&fixture, &[topic("T")]).unwrap();
    propose(&fixture, &[offset("T", 5)]).unwrap();
    fixture.files.inner.save("consumerOffset.json").unwrap();
    propose(&fixture, &[delete(TableId::Topics, "T")]).unwrap();
    propose(&fixture, &[topic("T")]).unwrap();
    assert_eq!(open(&disk).offsets.get("T"), None);
}

/// Found by jepsen (single-sync, register, power-all): a queue count that was read was gone after a power cut.
#[test]
fn no_topic_or_group_is_visible_before_it_is_durable() {
    let disk = Arc::new(MemDisk::new());
    let fixture = open(&disk);
    for (change, file) in [(topic("T"), "topics.json.tmp"), (group("G"), "subscriptionGroup.json.tmp")] {
        let is_visible = || match file {
            "topics.json.tmp" => fixture.topics.get("T").is_some(),
            _ => fixture.groups.get("G").is_some(),
        };
        disk.stall_syncs(true);
        std::thread::scope(|scope| {
            let proposed = scope.spawn(|| propose(&fixture, &[change]));
            let written = Path::new(ROOT).join("config").join(file);
            let deadline = Instant::now() + Duration::from_secs(30);
            while !disk.exists(&written) {
                assert!(Instant::now() < deadline, "{file} is never written");
                std::thread::yield_now();
            }
            let was_visible = is_visible();
            disk.stall_syncs(false);
            proposed.join().expect("it ends").expect("kept");
            assert!(!was_visible && is_visible(), "{file}");
        });
    }
}

#[test]
fn a_change_that_a_full_disk_refused_is_not_applied_and_can_be_repeated() {
    let disk = Arc::new(MemDisk::new());
    let fixture = open(&disk);
    disk.set_capacity(Some(0));
    for change in [topic("T"), group("G")] {
        assert_matches!(propose(&fixture, &[change]), Err(LogError::Unfinished(_)));
    }
    assert_eq!((fixture.topics.get("T"), fixture.groups.get("G")), (None, None));
    disk.set_capacity(None);
    propose(&fixture, &[topic("T")]).unwrap();
    fixture.files.inner.save("subscriptionGroup.json").unwrap();
    let after = open(&disk);
    assert_eq!((after.topics.get("T"), after.groups.get("G")), (Some(1), None));
}

/// The sync of the directory is the last step, so the file or journal already has the change.
#[test]
fn a_restart_does_not_apply_a_change_whose_last_sync_failed() {
    for open_first in [open, open_large] {
        for is_undone_later in [false, true] {
            let disk = Arc::new(MemDisk::new());
            let fixture = open_first(&disk);
            disk.fail_sync_dir(1);
            if is_undone_later {
                disk.fail_sync(2);
            }
            assert_matches!(propose(&fixture, &[topic("T")]), Err(LogError::Unfinished(_)));
            if is_undone_later {
                fixture.files.inner.save("topics.json").unwrap();
            }
            assert_eq!((fixture.topics.get("T"), open(&disk).topics.get("T")), (None, None));
        }
    }
}

#[test]
fn startup_changes_on_a_full_disk_are_applied_and_written_once_there_is_space() {
    let disk = Arc::new(MemDisk::new());
    let fixture = open(&disk);
    disk.set_capacity(Some(0));
    assert_matches!(fixture.files.apply_now(&[topic("T")], &fixture.effects), Err(LogError::File(_)));
    assert!(fixture.topics.get("T").is_some());
    disk.set_capacity(None);
    fixture.files.inner.save("topics.json").unwrap();
    assert!(open(&disk).topics.get("T").is_some());
}

/// With ASYNC_FLUSH the file could be durable before the log. Delayed messages that it records as delivered would then
/// be lost.
#[test]
fn a_power_cut_loses_no_message_that_a_file_records_as_delivered_or_consumed() {
    let changes =
        [("consumerOffset.json", offset("T", 1)), ("delayOffset.json", put(TableId::DelayProgress, "1", 1))];
    for (file, change) in changes {
        let (disk, log_disk) = (Arc::new(MemDisk::new()), MemDisk::new());
        let before = open_with_log_disk(&disk, &log_disk);
        let mut records = bytes::BytesMut::new();
        let host = "127.0.0.1:10911".parse().unwrap();
        encode_record(&MessageFields::new("T", 0, b"the first", host, host), &mut records).unwrap();
        let (store, (sender, receiver)) = (&before.effects.store, std::sync::mpsc::channel());
        let done = Box::new(move |outcome: Result<_, _>| sender.send(outcome.is_ok()).unwrap());
        store.put(Put { queue: store.queue("T", 0).unwrap(), records, wait: true, done }).unwrap();
        assert!(receiver.recv().unwrap());
        propose(&before, &[change]).unwrap();
        before.files.inner.save(file).unwrap();
        disk.crash();
        log_disk.crash();
        // The process is dead: none of its destructors may run.
        std::mem::forget(before);
        let after = open_with_log_disk(&disk, &log_disk);
        let claimed = (after.offsets.get("T"), after.delays.get("1"));
        assert_ne!(claimed, (None, None), "{file} was written");
        assert_eq!(after.effects.store.max_offset("T", 0), 1, "{file} claims {claimed:?}");
    }
}

#[test]
fn a_file_that_cannot_be_written_at_the_stop_keeps_no_other_from_being_written() {
    for blocked in ["topics.json", "subscriptionGroup.json", "delayOffset.json"] {
        let disk = Arc::new(MemDisk::new());
        let fixture = open(&disk);
        propose(&fixture, &[offset("T", 5)]).unwrap();
        // A directory blocks the temporary file.
        let blocking_path = Path::new(ROOT).join("config").join(format!("{blocked}.tmp"));
        disk.create_dir_all(&blocking_path).unwrap();
        assert_matches!(fixture.files.close(&fixture.effects), Err(LogError::File(_)), "{blocked}");
        disk.remove_dir_all(&blocking_path).unwrap();
        assert_eq!(open(&disk).offsets.get("T"), Some(5), "{blocked}");
    }
}

#[test]
fn a_stop_closes_the_store_and_writes_the_files_after_an_error() {
    let (disk, log_disk) = (Arc::new(MemDisk::new()), MemDisk::new());
    let Fixture { files, effects, .. } = open_with_log_disk(&disk, &log_disk);
    files.apply_now(&[offset("T", 5)], &effects).unwrap();
    // A buffered change that no table accepts.
    let invalid = Change { table: TableId::Users, bytes: Vec::new() };
    let config = Config::default();
    let directory = LockedStoreDir::lock(&(disk.clone() as _), StoreConfig::new(ROOT)).unwrap();
    let log = LocalLog::open(LocalLogParts {
        store: effects.store,
        files,
        owner: Arc::new(TestOwner(parking_lot::Mutex::new(vec![invalid]))),
        role: HaRole::from_config(&config),
        identity: config.identity(),
        config: Arc::new(LiveConfig::new(config)),
        runtime: Runtime::system(),
        network: net::Network::Tcp,
        ha_listener: None,
        reserve: Arc::new(disk::DiskReserve::new(disk.clone(), Path::new(ROOT), 0)),
        directory: Arc::new(directory.own(OpenPurpose::Serve(&ServeMode::Master)).unwrap()),
    })
    .unwrap();
    let abort = Path::new(ROOT).join("abort");
    assert!(log_disk.exists(&abort), "the store is open");
    let closed = log.close().now_or_never().expect("it waits for nothing");
    assert_matches!(closed, Err(OperationError::Log(LogError::State(_))));
    assert!(!log_disk.exists(&abort), "the store is closed");
    assert_eq!(open(&disk).offsets.get("T"), Some(5));
}

/// A power cut can leave such a file if another program wrote it.
#[test]
fn the_only_intact_copy_of_a_table_stays_until_the_next_one_is_complete() {
    for corrupt in [&b""[..], b"{\"subscriptionGroupTable\":{"] {
        let disk = Arc::new(MemDisk::new());
        let path = Path::new(ROOT).join("config/subscriptionGroup.json");
        propose(&open(&disk), &[group("G")]).unwrap();
        disk::replace_file(&*disk, &path, corrupt).unwrap();
        let fixture = open(&disk);
        propose(&fixture, &[group("H")]).unwrap();
        fixture.files.close(&fixture.effects).unwrap();
        for file in [path.clone(), disk::bak_path(&path)] {
            let text = disk::read_file(&*disk, &file).unwrap().unwrap();
            let table = groups_table();
            assert!(table.load(&text).is_ok() && table.get("G").is_some(), "{}", file.display());
        }
        assert!(open(&disk).groups.get("H").is_some());
    }
}

#[test]
fn a_torn_file_falls_back_to_its_backup_and_without_one_is_an_error() {
    let disk = Arc::new(MemDisk::new());
    let fixture = open(&disk);
    propose(&fixture, &[topic("T")]).unwrap();
    propose(&fixture, &[topic("U")]).unwrap();
    let path = Path::new(ROOT).join("config/topics.json");
    let reads = |text: &[u8], copy: &[u8]| {
        for (path, text) in [(path.clone(), text), (disk::bak_path(&path), copy)] {
            let _ = disk.remove(&path);
            disk.open(&path, disk::OpenMode::CreateNew).unwrap().write_at(0, text).unwrap();
        }
        let table = TestTable::write_ahead(TableId::Topics, "topics.json");
        load(&*disk, &path, &table).map(|_| table.len())
    };
    let whole = fixture.topics.text();
    assert_eq!(reads(&whole, b"").unwrap(), 2);
    assert_eq!(reads(b"{\"topicConfigTable\":{", &whole).unwrap(), 2);
    assert!(reads(b"{\"topicConfigTable\":{", b"{").is_err());
    assert_eq!(reads(b"", b"").unwrap(), 0, "RocketMQ leaves such files, and takes them");
}

const TOPICS: &str = "/store/config/topics.json";
const JOURNAL: &str = "/store/config/topics.json.changes";

/// Opens a topic table large enough to use a journal.
fn open_large(disk: &Arc<MemDisk>) -> Fixture {
    let fixture = open(disk);
    propose(&fixture, &[topic(&"long".repeat(20_000))]).unwrap();
    fixture
}

fn text_of(disk: &MemDisk, path: &str) -> Option<Vec<u8>> {
    disk::read_file(disk, Path::new(path)).unwrap()
}

#[test]
fn the_file_of_a_large_table_follows_its_changes_when_it_is_due_and_at_a_stop() {
    let disk = Arc::new(MemDisk::new());
    let fixture = open_large(&disk);
    let save = || fixture.files.inner.save("topics.json").unwrap();
    let close = || fixture.files.close(&fixture.effects).unwrap();
    for (name, write) in [("T", &save as &dyn Fn()), ("U", &close)] {
        let before = text_of(&disk, TOPICS);
        propose(&fixture, &[topic(name)]).unwrap();
        assert_eq!(text_of(&disk, TOPICS), before);
        assert!(open(&disk).topics.get(name).is_some());
        write();
        assert_eq!((text_of(&disk, TOPICS), text_of(&disk, JOURNAL)), (Some(fixture.topics.text()), None));
    }
}

#[test]
fn a_large_table_keeps_every_acknowledged_change_across_power_cuts() {
    for seed in sample(11, 0..120) {
        let disk = Arc::new(MemDisk::new());
        let mut fixture = open_large(&disk);
        let mut acknowledged = BTreeMap::new();
        for run in 0..3 {
            disk.power_off_after((seed + run * 17) % 40);
            for step in 0..6 {
                let (name, number) = (format!("T{}", step % 4), (run * 6 + step) as i64);
                if propose(&fixture, &[put(TableId::Topics, &name, number)]).is_err() {
                    break;
                }
                acknowledged.insert(name, number);
                if step == 3 && fixture.files.inner.save("topics.json").is_err() {
                    break;
                }
            }
            disk.crash_with(seed);
            fixture = open(&disk);
            for (name, number) in &acknowledged {
                // A later change that failed may be there instead.
                assert!(fixture.topics.get(name) >= Some(*number), "seed {seed}, life {run}: {name}");
            }
        }
    }
}

#[test]
fn a_change_that_did_not_fit_into_the_journal_loses_no_other_change() {
    let disk = Arc::new(MemDisk::new());
    let fixture = open_large(&disk);
    propose(&fixture, &[topic("T")]).unwrap();
    disk.set_capacity(Some(0));
    assert!(propose(&fixture, &[topic("U")]).is_err());
    disk.set_capacity(None);
    propose(&fixture, &[topic("V")]).unwrap();
    disk.crash();
    let after = open(&disk);
    assert_eq!(["T", "U", "V"].map(|name| after.topics.get(name)), [Some(1), None, Some(1)]);
}

/// RocketMQ or an operator has written the table since the crash.
#[test]
fn a_journal_is_not_applied_to_another_version_of_its_file() {
    let disk = Arc::new(MemDisk::new());
    propose(&open_large(&disk), &[topic("T")]).unwrap();
    disk::replace_file(&*disk, Path::new(TOPICS), br#"{"Edited":7}"#).unwrap();
    let fixture = open(&disk);
    assert_eq!((fixture.topics.len(), fixture.topics.get("Edited")), (1, Some(7)));
    fixture.files.inner.save("topics.json").unwrap();
    assert_eq!(text_of(&disk, JOURNAL), None);
}

#[test]
fn a_change_that_brings_the_old_text_back_is_not_undone_by_the_old_journal() {
    let disk = Arc::new(MemDisk::new());
    let first = open_large(&disk);
    propose(&first, &[put(TableId::Topics, "T", 1)]).unwrap();
    first.files.inner.save("topics.json").unwrap();
    propose(&first, &[put(TableId::Topics, "T", 2)]).unwrap();
    propose(&open(&disk), &[put(TableId::Topics, "T", 1)]).unwrap();
    disk.crash();
    assert_eq!(open(&disk).topics.get("T"), Some(1));
}

const OFFSETS: &str = "/store/config/consumerOffset.json";
const OFFSETS_JOURNAL: &str = "/store/config/consumerOffset.json.changes";

/// Opens an offset table large enough to use a journal.
fn open_with_many_offsets(disk: &Arc<MemDisk>) -> Fixture {
    let fixture = open(disk);
    commit_and_save(&fixture, &"long".repeat(20_000), 1).unwrap();
    fixture
}

fn commit_and_save(fixture: &Fixture, topic: &str, number: i64) -> Result<(), LogError> {
    propose(fixture, &[offset(topic, number)])?;
    fixture.files.inner.save("consumerOffset.json")
}

#[test]
fn the_file_of_many_offsets_is_written_when_its_journal_is_as_large_or_old_and_at_a_stop() {
    let disk = Arc::new(MemDisk::new());
    let fixture = open_with_many_offsets(&disk);
    let grow = || ["a", "b"].map(|name| commit_and_save(&fixture, &name.repeat(50_000), 1).unwrap()).len();
    let wait = || {
        (0..JOURNAL_INTERVALS_MAX).map(|_| fixture.files.inner.save("consumerOffset.json").unwrap()).count()
    };
    let close = || fixture.files.close(&fixture.effects).map(|()| 1).unwrap();
    for (number, write) in (0..).zip([&grow as &dyn Fn() -> usize, &wait, &close]) {
        let before = text_of(&disk, OFFSETS);
        commit_and_save(&fixture, "T", number).unwrap();
        fixture.files.inner.save("consumerOffset.json").unwrap();
        assert_eq!(text_of(&disk, OFFSETS), before);
        assert!(text_of(&disk, OFFSETS_JOURNAL).is_some_and(|journal| journal.len() < 100));
        assert_eq!(open(&disk).offsets.get("T"), Some(number));
        write();
        assert_eq!(text_of(&disk, OFFSETS), Some(fixture.offsets.text()), "{number}");
        assert_eq!(text_of(&disk, OFFSETS_JOURNAL), None);
    }
}

#[test]
fn the_journal_brings_no_offsets_of_a_deleted_topic_back() {
    let disk = Arc::new(MemDisk::new());
    let fixture = open_with_many_offsets(&disk);
    propose(&fixture, &[topic("T")]).unwrap();
    commit_and_save(&fixture, "T", 5).unwrap();
    propose(&fixture, &[delete(TableId::Topics, "T")]).unwrap();
    disk.crash();
    assert_eq!(open(&disk).offsets.get("T"), None);
}

#[test]
fn offsets_that_did_not_fit_into_the_journal_are_saved_with_the_next_ones() {
    let disk = Arc::new(MemDisk::new());
    let fixture = open_with_many_offsets(&disk);
    commit_and_save(&fixture, "T", 1).unwrap();
    disk.set_capacity(Some(0));
    assert!(commit_and_save(&fixture, "U", 1).is_err());
    disk.set_capacity(None);
    commit_and_save(&fixture, "V", 1).unwrap();
    disk.crash();
    let after = open(&disk);
    assert_eq!(["T", "U", "V"].map(|name| after.offsets.get(name)), [Some(1); 3]);
}
