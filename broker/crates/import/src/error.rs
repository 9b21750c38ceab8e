//! Why an import stops, or why a broker must not start on its result.

use std::path::{Path, PathBuf};

use daemon::{DaemonError, byte_size};
use disk::DiskError;
use store::StoreError;
use store_dir::StoreRefusal;

use crate::log_position::LogPosition;

/// Why an import stops. The source is unchanged in every case.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the error messages document the variants and their fields")]
pub enum ImportError {
    #[error(transparent)]
    Config(#[from] DaemonError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("the new store: {0}")]
    Store(#[from] StoreError),

    // the source
    #[error("{} is not the store of a RocketMQ broker: check storePathRootDir and the other paths of the configuration file", path.display())]
    NoStore { path: PathBuf },
    #[error("{} cannot be imported: {what}", path.display())]
    Unsupported { path: PathBuf, what: &'static str },
    #[error(
        "{} holds light message queues of RocketMQ, which cannot be imported: let their consumers finish there, then delete the \
         directories consumequeue/%LMQ%*, or for queues in RocksDB set enableLmq=false. Their messages stay in their own topics",
        path.display()
    )]
    LightQueues { path: PathBuf },
    #[error(
        "{} holds consumer offsets of RocketMQ with enableLmq=true, which cannot be imported: copy its offsetTable, which has those \
         of ordinary groups, into consumerOffset.json, and delete the file",
        path.display()
    )]
    LightOffsets { path: PathBuf },
    #[error(
        "{} lists messages in RocketMQ's tiered storage, which cannot be imported: let consumers read the messages that are \
         only there from RocketMQ, then move the file and its .bak away",
        path.display()
    )]
    TieredData { path: PathBuf },
    #[error("{} has {found} bytes, and mappedFileSizeCommitLog is {configured}: use the configuration file of this store", path.display())]
    SegmentSize { path: PathBuf, found: u64, configured: u64 },
    #[error("{} is missing from the log: import another replica", path.display())]
    SegmentMissing { path: PathBuf },
    #[error(
        "{}, byte {at} (offset {position} of the log): {reason}. Import another replica. After a power cut, start and stop \
         RocketMQ once, so that it recovers its log",
        path.display()
    )]
    Corrupt { path: PathBuf, at: u64, position: u64, reason: String },
    #[error("cannot read {}: expected {expected}", path.display())]
    Malformed { path: PathBuf, expected: &'static str },
    #[error("a broker would not start on {}: {reason}. Correct that in RocketMQ's store, and import again", path.display())]
    Table { path: PathBuf, reason: String },

    // the other replicas
    #[error(
        "replica {peer} has a newer log than this one ({position}): stop all replicas, and import the one that led last"
    )]
    PeerNewer { peer: String, position: LogPosition },
    #[error(
        "the replicas {peers} still run, and can accept messages without this one: stop them, and repeat the import"
    )]
    GroupRunning { peers: String },
    #[error(
        "this replica's log ({own}) is newer than the imported one ({imported}), which may be missing committed messages: run the \
         import here. On the other replica, delete the new store and use --join"
    )]
    NewerThanImported { own: LogPosition, imported: LogPosition },
    #[error(
        "the controller at {controller} says that {reason}. This log ({position}) may be missing committed messages, or end in \
         uncommitted ones: stop the slaves, then the master, and import the master"
    )]
    NotMaster { controller: String, reason: String, position: LogPosition },

    // tables in RocksDB
    #[error("failed to fetch the {table} from the RocketMQ broker at {address}: {reason}")]
    Fetch { table: &'static str, address: String, reason: String },
    #[error(
        "this broker keeps its {table} in RocksDB, and only RocketMQ reads them: start it, run mqbroker import --follow, stop it, and \
         repeat this command"
    )]
    NotFetched { table: &'static str },
    #[error(
        "the metadata fetched from RocksDB predates RocketMQ's shutdown, and may be missing later changes of users, topics or \
         offsets: start RocketMQ, run mqbroker import --follow, stop RocketMQ when that is ready, and repeat this command"
    )]
    TablesOutdated,
    #[error(
        "the RocketMQ broker at {address} denies this user access to its {table} ({remark}): name a super user or an admin account with --credentials"
    )]
    Denied { table: &'static str, address: String, remark: String },
    #[error(
        "the broker at {address} has {what}, so it does not match this configuration file: correct brokerIP1 and listenPort, or the names"
    )]
    OtherBroker { address: String, what: String },

    // the new store
    #[error(transparent)]
    Target(#[from] StoreRefusal),
    #[error(
        "{} holds the finished import, and --join is for the other replicas. If another replica is newer, delete this directory first",
        path.display()
    )]
    JoinOfImported { path: PathBuf },
    #[error("--join needs a stopped broker, and RocketMQ still runs on {}: stop it", path.display())]
    JoinOfRunning { path: PathBuf },
    #[error(
        "{} more would fill the disk of {} beyond {percent} %, and at diskSpaceCleanForciblyRatio or \
         diskSpaceWarningLevelRatio brokers delete messages that have not expired: free some space, or choose another disk with --to",
        byte_size(*bytes), path.display()
    )]
    NoSpace { path: PathBuf, bytes: u64, percent: u8 },
    #[error(
        "the log no longer continues what was copied, up to offset {position}: RocketMQ has truncated or deleted that part. Delete \
         {}, and import again",
        path.display()
    )]
    Diverged { path: PathBuf, position: u64 },
    #[error(
        "queue {queue_id} of topic {topic} differs: {difference}. Delete {}, and import again",
        path.display()
    )]
    Mismatch { path: PathBuf, topic: String, queue_id: u32, difference: String },
    #[error(
        "the move is not ready: see the lines above that begin with \"Not ready\". RocketMQ's store is unchanged"
    )]
    NotReady,

    // startup
    #[error("the import into {} is not finished: stop RocketMQ and run mqbroker import, or delete that directory", path.display())]
    Unfinished { path: PathBuf },
    #[error(
        "{} holds no import of {}, and the old store is missing all later messages: mount its volume, or set \
         storePathRootDir to the new store. To go back to the old one, move {} away",
        path.display(), root.display(), path.display()
    )]
    ImportMissing { root: PathBuf, path: PathBuf },
    #[error("{} keeps its topics in RocksDB, which only RocketMQ reads: run mqbroker import --follow beside the running \
         RocketMQ broker; see docs/deploy/move-in.md", path.display())]
    NotImported { path: PathBuf },
    #[error(
        "RocketMQ has written to its store since the import, and {} is missing those messages or metadata: repeat mqbroker \
         import. To discard them, remove the old log {}",
        path.display(), old.display()
    )]
    Outdated { old: PathBuf, path: PathBuf },
}

pub(crate) fn io_error(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> ImportError {
    move |error| DiskError::io(action, path, error).into()
}
