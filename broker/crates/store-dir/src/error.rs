//! The errors that refuse a store to a process, each with advice for the operator.

use std::path::PathBuf;
use std::sync::Arc;

use disk::DiskError;
use store::StoreError;

use crate::partial_store::PartialStore;

/// Why a store is refused for a purpose.
#[derive(Debug, Clone, thiserror::Error)]
#[expect(missing_docs, reason = "the error messages document the variants and their fields")]
pub enum StoreRefusal {
    #[error(
        "{} is locked by another process, so the store is in use: stop its broker first, wait for its import or restore, or choose \
         another directory",
        path.display()
    )]
    Locked { path: PathBuf },
    #[error("{0}{advice}", advice = .0.write_permission_hint("storePathRootDir and storePathCommitLog"))]
    Unwritable(Arc<DiskError>),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("raft: {0}")]
    Label(Arc<raft_log::LogError>),

    // serve, start a new group
    #[error(transparent)]
    Foreign(#[from] UnservableStore),
    #[error("{}: this log has {what} {found}, the configuration says {expected}: correct {keys}, or storePathRootDir", path.display())]
    OtherLog { path: PathBuf, what: &'static str, found: String, expected: String, keys: &'static str },
    #[error(
        "the commit log is that of a replica (found at {position}), and its Raft state in {} is missing: restore it, or move \
         this store away, so that the replica copies the log of the others",
        path.display()
    )]
    RaftFilesLost { path: PathBuf, position: u64 },
    #[error("{}: this store has never been in a Raft group, so it cannot start a new one", path.display())]
    NoGroup { path: PathBuf },

    // import
    #[error("{} is not empty, and holds no import of this store: choose another directory with --to", path.display())]
    NoImport { path: PathBuf },
    #[error(
        "a broker has been started on {}, so it may hold messages that are not in the old store: delete it to import again, or \
         choose another directory with --to",
        path.display()
    )]
    ImportServed { path: PathBuf },

    // restore
    #[error(
        "{} is not empty (it has {name}), and a restore never overwrites a store. Stop the broker and move its files away, or change {key}",
        path.display()
    )]
    NotEmpty { path: PathBuf, name: String, key: &'static str },
    #[error("{} has a store: add --replace to delete it, or move it away", path.display())]
    HasStore { path: PathBuf },
    #[error("{} is not empty, and is not a broker's store: correct storePathRootDir", path.display())]
    NoStore { path: PathBuf },
}

/// Why a broker must not open a store: it would serve it as an empty one, or overwrite files that their owner still needs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the error messages document the variants and their fields")]
pub enum UnservableStore {
    #[error(
        "{} holds messages of RocketMQ's DLedger, which must be imported: run mqbroker import with this configuration file on \
         the group's last leader, and what it prints on the other replicas (docs/deploy/move-in.md). For a new, empty group, change \
         storePathRootDir",
        path.display()
    )]
    DLedger { path: PathBuf },
    #[error(
        "{} is the store of a RocketMQ broker in controller mode, and may be missing committed messages: run mqbroker import \
         with this configuration file on the last master, and what it prints on the slaves (docs/deploy/move-in.md). To use this \
         store in place, start it once as a single master",
        path.display()
    )]
    Controller { path: PathBuf },
    #[error(
        "{} is a RocksDB of RocketMQ, which this broker does not read: run mqbroker import --follow beside the running \
         RocketMQ broker (docs/deploy/move-in.md), or write it to {file} with RocketMQ's mqadmin rocksDBConfigToJson -p {} -t {table} -e {}",
        path.display(), config.display(), config.join(file).display()
    )]
    RocksDb { path: PathBuf, config: PathBuf, table: &'static str, file: &'static str },
    #[error(
        "{} was written by an earlier release, and its group must be recreated: stop all replicas, the leader last, run mqbroker --beginNewGroup with the leader's file, and empty the stores of the others before they start",
        path.display()
    )]
    EarlierRelease { path: PathBuf },
    #[error(
        "{} belongs to replica n{found}, and dLegerSelfId says {self_id}: correct dLegerSelfId, or storePathRootDir",
        path.display()
    )]
    OtherReplica { path: PathBuf, found: u64, self_id: String },
    #[error(
        "{} marks this store as a backup, which must not join its old group: run mqbroker --beginNewGroup to restore the group from it, or empty the store (docs/operate/backup.md)",
        path.display()
    )]
    Backup { path: PathBuf },
    #[error(
        "the restore of {} has not finished: wait for it, or run mqbroker restore again with this configuration file",
        path.display()
    )]
    Restoring { path: PathBuf },
    #[error(transparent)]
    PartialStore(PartialStore),
}

impl From<DiskError> for StoreRefusal {
    fn from(error: DiskError) -> Self {
        if error.is_denied() { Self::Unwritable(Arc::new(error)) } else { Self::Store(error.into()) }
    }
}
