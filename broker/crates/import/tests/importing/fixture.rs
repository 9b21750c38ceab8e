//! One broker's store on a disk in memory, and an operator who imports it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use daemon::Properties;
use disk::{Disk, DiskLock, OpenMode, read_file};
use doubles::MemDisk;
use import::{
    Import, ImportError, ImportHost, ImportOutcome, ImportSettings, LogPosition, Rehearsal, RehearsalResult,
};
use protocol::message::MessageView;
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use runtime::Runtime;
use store::{MessageStore, NoopListener, StoreConfig, StoreHooks};

use crate::unpack::unpack;

pub const SEGMENT_BYTES: u64 = 4096;
/// The replicas of `dledger-5.3.3`.
pub const KILLED_LEADER: &str = "n0";
pub const LAST_LEADER: &str = "n2";

/// The response of a server to a request, by its address.
type Servers = Box<dyn Fn(&str, &RemotingCommand) -> Option<RemotingCommand>>;

/// An acknowledged message.
#[derive(Debug, Clone)]
pub struct SentMessage {
    pub topic: String,
    pub queue_id: u32,
    pub queue_offset: u64,
    pub position: u64,
    pub body: String,
}

pub struct Fixture {
    pub disk: MemDisk,
    pub root: PathBuf,
    pub target: PathBuf,
    pub properties: Properties,
    pub servers: Servers,
    /// The lock of a RocketMQ broker that runs. It stops at the first pause of `--follow`.
    running: RefCell<Option<DiskLock>>,
    output: RefCell<String>,
}

impl Fixture {
    fn new(packed: &[u8], store: &str, keys: &str) -> Self {
        let disk = MemDisk::new();
        unpack(packed, &disk, Path::new("/old"));
        let text = format!(
            "brokerName=broker-a\nbrokerIP1=127.0.0.1\nstorePathRootDir=/old/{store}\nmappedFileSizeCommitLog={SEGMENT_BYTES}\n{keys}"
        );
        let mut properties = Properties::parse(&text).unwrap();
        properties.insert("storePathCommitLog", format!("/old/{store}/commitlog"));
        let (root, target) = (format!("/old/{store}").into(), format!("/old/{store}.trireme").into());
        Self {
            disk,
            root,
            target,
            properties,
            servers: Box::new(|_, _| None),
            running: RefCell::default(),
            output: RefCell::default(),
        }
    }

    fn replica(packed: &[u8], id: &str, peers: &str) -> Self {
        Self::new(
            packed,
            id,
            &format!(
                "enableDLegerCommitLog=true\ndLegerGroup=broker-a\ndLegerPeers={peers}\ndLegerSelfId={id}"
            ),
        )
    }

    pub fn mixed() -> Self {
        Self::replica(include_bytes!("../stores/mixed-4.9.7"), "n0", "n0-a:40911")
    }

    pub fn dledger(id: &str) -> Self {
        Self::replica(include_bytes!("../stores/dledger-5.3.3"), id, "n0-n0:40911;n1-n1:40911;n2-n2:40911")
    }

    pub fn controller(store: &str) -> Self {
        let keys = "brokerId=-1\nbrokerRole=SLAVE\nenableControllerMode=true\ncontrollerAddr=c0:9878;c1:9878\nallAckInSyncStateSet=true";
        Self::new(include_bytes!("../stores/controller-5.3.3"), store, keys)
    }

    pub fn rocksdb() -> Self {
        Self::new(include_bytes!("../stores/rocksdb-5.5.0"), "b", "storeType=defaultRocksDB")
    }

    fn with<T>(&self, step: impl FnOnce(&Import<'_>) -> Result<T, ImportError>) -> Result<T, ImportError> {
        self.output.borrow_mut().clear();
        step(&Import {
            settings: &ImportSettings::parse(self.properties.clone())?,
            target: self.target.clone(),
            store: self.store_config(),
            disk: Arc::new(self.disk.clone()),
            runtime: Runtime::system(),
            host: self,
        })
    }

    pub fn run(&self) -> Result<ImportOutcome, ImportError> {
        self.with(|import| import.run())
    }

    pub fn follow(&self) -> Result<ImportOutcome, ImportError> {
        self.with(|import| import.follow())
    }

    pub fn join(&self, imported: LogPosition) -> Result<(), ImportError> {
        self.with(|import| import.join(imported))
    }

    #[track_caller]
    pub fn finish(&self) -> LogPosition {
        match self.run() {
            Ok(ImportOutcome::Finished(position)) => position,
            other => panic!("{other:?} after {}", self.output()),
        }
    }

    /// The error that ends the import.
    #[track_caller]
    pub fn refusal(&self) -> String {
        self.run().unwrap_err().to_string()
    }

    /// The settings with which a broker would start.
    pub fn start(&self) -> Result<Properties, ImportError> {
        let mut properties = self.properties.clone();
        import::use_imported_store(&self.disk, &mut properties).map(|_| properties)
    }

    /// What the last step printed.
    pub fn output(&self) -> String {
        self.output.borrow().clone()
    }

    pub fn set_running(&self, is_running: bool) {
        self.running.replace(is_running.then(|| self.disk.lock(&self.root.join("lock")).unwrap()));
    }

    fn store_config(&self) -> StoreConfig {
        let mut config = StoreConfig::new(&self.target);
        // The samples have expired: a test that runs at `deleteWhen` o'clock would lose them.
        config.retention.delete_when.clear();
        StoreConfig { segment_bytes: SEGMENT_BYTES, queue_file_bytes: 200, ..config }
    }

    pub fn open(&self) -> Arc<MessageStore> {
        let hooks =
            StoreHooks::new(Arc::new(NoopListener), Arc::new(|error| panic!("{error}")), Runtime::system());
        MessageStore::open(self.store_config(), Arc::new(self.disk.clone()), hooks).unwrap()
    }

    pub fn sent(&self) -> Vec<SentMessage> {
        let text = self.text(Path::new("/old/sent"));
        let sent = text.lines().map(|line| {
            let words: Vec<&str> = line.split(' ').collect();
            let number = |at: usize| words[at].parse::<u64>().unwrap();
            let (topic, body) = (words[0].to_owned(), words[4].to_owned());
            SentMessage {
                topic,
                queue_id: number(1) as u32,
                queue_offset: number(2),
                position: number(3),
                body,
            }
        });
        sent.filter(|sent| sent.topic != "Gone").collect()
    }

    /// Asserts that the new store has these messages at their offsets, and no other in their queues.
    #[track_caller]
    pub fn assert_serves(&self, sent: &[SentMessage]) {
        let store = self.open();
        let mut counts: BTreeMap<_, u64> = BTreeMap::new();
        for SentMessage { topic, queue_id, queue_offset, position, body } in sent {
            let bytes = store.message_in_queue(topic, *queue_id, *queue_offset).unwrap().expect(body);
            let message = MessageView::parse(&bytes).unwrap();
            assert_eq!((message.body, message.physical_offset), (body.as_bytes(), *position));
            assert_eq!(
                store.message_at(*position).unwrap().as_ref(),
                Some(&bytes),
                "by its offset message id"
            );
            *counts.entry((topic, *queue_id)).or_default() += 1;
        }
        for ((topic, queue_id), count) in counts {
            assert_eq!(
                store.max_offset(topic, queue_id) - store.min_offset(topic, queue_id),
                count,
                "{topic} {queue_id}"
            );
        }
        store.close().unwrap();
    }

    pub fn text(&self, path: &Path) -> String {
        String::from_utf8(read_file(&self.disk, path).unwrap().expect("the file exists")).unwrap()
    }

    /// Every file below a directory.
    pub fn files(&self, directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut files = BTreeMap::new();
        for entry in self.disk.list(directory).unwrap() {
            let path = directory.join(entry.name);
            if entry.is_directory {
                files.extend(self.files(&path));
            } else {
                files.insert(path.clone(), read_file(&self.disk, &path).unwrap().unwrap());
            }
        }
        files
    }

    /// The source's file with this offset of the log.
    pub fn segment(&self, position: u64) -> PathBuf {
        let name = format!("{:020}", position - position % SEGMENT_BYTES);
        let id = self.properties.get("dLegerSelfId").unwrap_or_default();
        let dledger_path = self.root.join(format!("dledger-{id}/data/{name}"));
        if self.disk.exists(&dledger_path) { dledger_path } else { self.root.join("commitlog").join(name) }
    }

    /// Overwrites a part of a file.
    pub fn write(&self, path: &Path, at: u64, bytes: &[u8]) {
        self.disk.create_dir_all(path.parent().unwrap()).unwrap();
        let file = self.disk.open(path, OpenMode::Create).unwrap();
        file.write_at(at, bytes).and_then(|()| file.sync_data()).unwrap();
    }

    /// Sets what DLedger's checkpoint says is committed.
    pub fn set_committed(&self, index: i64) {
        let id = self.properties.get("dLegerSelfId").unwrap();
        let path = self.root.join(format!("dledger-{id}/checkpoint"));
        self.disk.remove(&path).unwrap();
        self.write(&path, 0, format!("committedIndex={index}\n").as_bytes());
    }
}

impl ImportHost for Fixture {
    fn print(&self, line: &str) {
        self.output.borrow_mut().push_str(&format!("{line}\n"));
    }

    fn call(&self, address: &str, request: RemotingCommand) -> Result<RemotingCommand, String> {
        let serves_config = RequestCode::GetBrokerConfig == request.code && self.running.borrow().is_some();
        let response = if serves_config { Some(success("")) } else { (self.servers)(address, &request) };
        response.ok_or_else(|| "connection refused".to_owned())
    }

    fn refuses_connections(&self, _address: &str) -> bool {
        self.running.borrow().is_none()
    }

    fn pause(&self) {
        self.set_running(false);
    }

    /// Real comparisons are tested in `broker/tests/serving/migration.rs`. This one checks that writes to the overlay
    /// never reach the store.
    fn compare(&self, Rehearsal { disk, root, .. }: &Rehearsal<'_>) -> RehearsalResult {
        let before = self.files(root);
        for path in before.keys().filter(|path| disk.exists(path)) {
            let file = disk.open(path, OpenMode::Write).unwrap();
            file.write_at(4090, b"a rehearsal").unwrap();
            assert_eq!(&file.read_bytes(4092, 9).unwrap()[..], b"rehearsal");
        }
        disk.remove_dir_all(root).unwrap();
        assert!(!disk.exists(&root.join("commitlog")) && self.files(root) == before);
        RehearsalResult::default()
    }
}

pub fn success(body: &str) -> RemotingCommand {
    RemotingCommand::response(ResponseCode::Success).with_body(body.to_owned())
}

#[track_caller]
pub fn assert_contains_all(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{parts:?} in: {text}");
}
