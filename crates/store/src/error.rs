//! The store's errors, with the numbers that explain the case.

use std::path::PathBuf;

use disk::DiskError;
use thiserror::Error;

use crate::config::ConfigViolation;
use crate::download::PendingDownload;

/// Why the store did not do what the caller asked for.
#[derive(Debug, Clone, Error)]
pub enum StoreError {
    /// Configured values that cannot be used, all of them.
    #[error("{} invalid settings: {}", .0.len(), join_violations(.0))]
    Config(Vec<ConfigViolation>),
    /// An operation on files failed.
    #[error(transparent)]
    Disk(#[from] std::sync::Arc<DiskError>),
    /// Too much waits to be appended; nothing of this put was or will be stored.
    #[error("the append queue is full: {puts} puts of {bytes} bytes")]
    Busy {
        /// Puts that wait.
        puts: usize,
        /// Their bytes.
        bytes: usize,
    },
    /// A send has waited too long for the disk or the slave to catch up; nothing of it was or will be stored.
    #[error("the message was not stored, because it would not have been acknowledged in time")]
    Overloaded,
    /// The disk is too full to take messages; nothing of this put was or will be stored.
    #[error(
        "the disk is {used_percent} % full, messages are refused. The limit is diskSpaceWarningLevelRatio"
    )]
    DiskFull {
        /// The used part of the disk when it was last looked at.
        used_percent: u8,
    },
    /// The log may have messages of light queues that are not indexed; nothing was read or stored.
    #[error(
        "lite topics and light queues need one restart with enableLmq=true, because another release has written this store"
    )]
    LightUnindexed,
    /// The store is closing, or closed; nothing of this put was or will be stored.
    #[error("the store is closing")]
    ShuttingDown,
    /// The disk failed, and what it kept is unknown: this put may appear or not.
    #[error("the disk failed; the outcome is unknown")]
    Failed,
    /// The put was written, and its group has not committed it yet: it may appear or not.
    #[error("the message was written, but not flushed; the outcome is unknown")]
    Unconfirmed,
    /// The records of one put do not fit into one segment.
    #[error("{bytes} bytes do not fit into a segment of {segment_bytes} bytes")]
    TooLarge {
        /// The records' bytes.
        bytes: usize,
        /// The size of a segment.
        segment_bytes: u64,
    },
    /// The bytes of a put are not whole records one after the other.
    #[error("byte {at} of {bytes} does not begin a whole record")]
    InvalidRecords {
        /// Where a record should begin.
        at: usize,
        /// The size of the whole.
        bytes: usize,
    },
    /// The properties of a message look like what a power cut leaves; nothing of this put was or will be stored.
    #[error("the properties of the message at byte {at} of {bytes} hold hundreds of zero bytes in a row")]
    PropertiesHole {
        /// Where its record begins.
        at: usize,
        /// The size of the whole.
        bytes: usize,
    },
    /// The queue's topic was deleted while the put was on its way; nothing of it was or will be stored.
    #[error("queue {queue_id} of {topic} was deleted")]
    QueueDeleted {
        /// The topic.
        topic: String,
        /// The queue.
        queue_id: u32,
    },
    /// Bytes of a master do not continue this log.
    #[error("bytes for {position} do not continue a log that ends at {end}")]
    NotContiguous {
        /// Where the bytes belong.
        position: u64,
        /// The end of the log.
        end: u64,
    },
    /// A master's segments do not begin where those of this log do.
    #[error(
        "the master's segments have another size than this slave's {segment_bytes} bytes, as position {position} shows: set \
         mappedFileSizeCommitLog to the size of the master's commit log files, which may differ from the master's setting, and start \
         this slave with an empty store"
    )]
    SegmentSizeMismatch {
        /// Where the difference shows.
        position: u64,
        /// The size of this log's segments.
        segment_bytes: u64,
    },
    /// A record that was already verified cannot be read.
    #[error("the record at {position} is corrupt")]
    RecordCorrupt {
        /// The record's physical offset.
        position: u64,
    },
    /// A message is damaged on this disk, and other replicas have it.
    #[error(
        "the message at {position} is corrupt on this replica, and is being repaired from another one: try again"
    )]
    RepairPending {
        /// The record's physical offset.
        position: u64,
    },
    /// The log holds something that is no part of a log.
    #[error("the log cannot be read at {position}: magic {magic:#010x}, size {len}")]
    UnrecognizedRecord {
        /// Where it begins.
        position: u64,
        /// Its second word.
        magic: u32,
        /// Its first word.
        len: u32,
    },
    /// The log holds less than the caller wanted to read.
    #[error("the log ends at {position}, before {expected}")]
    UnexpectedLogEnd {
        /// Its end.
        position: u64,
        /// Up to where it was to be read.
        expected: u64,
    },
    /// The commit log was written by a replica of a Raft group, and the broker was started as a single one.
    #[error(
        "the commit log belongs to a replica of a Raft group (found at {position}): start this broker with \
         enableDLegerCommitLog=true, or give it another storePathRootDir"
    )]
    RaftOwnedLog {
        /// Up to where, or from where on, the group wrote it.
        position: u64,
    },
    /// The store was opened on a log that its caller writes.
    #[error("the commit log has another writer")]
    ExternalWriter,
    /// A name that cannot be a directory of consume queues.
    #[error("invalid topic name {name:?}")]
    InvalidTopicName {
        /// The name.
        name: String,
    },
    /// The system refused to start a thread.
    #[error("cannot start thread {name}")]
    Thread {
        /// The thread's name.
        name: &'static str,
    },
    /// Files of a consume queue are missing, or contradict the log. They are built again from the log.
    #[error("the consume queue at {} lacks files or contradicts the log; its old messages are served when it is rebuilt", path.display())]
    QueueCorrupt {
        /// The file, or the queue's directory.
        path: PathBuf,
    },
    /// The read needs bytes from tiered storage, and can be repeated when their download has ended.
    #[error("the messages are being read from the object store; try again")]
    Downloading(PendingDownload),
    /// The store has objects, but no log.
    #[error(
        "the commit log is empty, but {end} bytes of it were uploaded to the object store: mount its disk, or empty the store directory \
         and run mqbroker restore"
    )]
    UploadedLogMissing {
        /// Up to where the log was uploaded.
        end: u64,
    },
    /// The store had objects, and has lost their list.
    #[error(
        "config/tiered.json is missing, so consumers would skip the messages in the object store: run mqbroker restore with another \
         storePathRootDir and copy that file from there, or give the messages up by removing {}",
        indexes.display()
    )]
    CatalogMissing {
        /// The directory that has the indexes of the objects.
        indexes: PathBuf,
    },
    /// Tiered storage cannot give the messages now.
    #[error("cannot read old messages from the object store: {reason}")]
    Remote {
        /// What failed.
        reason: String,
    },
}

impl StoreError {
    /// Whether the disk is full: everything on it is still good, and the same operation may succeed later.
    pub fn is_full(&self) -> bool {
        match self {
            Self::DiskFull { .. } => true,
            Self::Disk(error) => error.is_full(),
            _ => false,
        }
    }

    /// Whether the caller asked for a part of the log that does not exist.
    pub(crate) fn is_out_of_range(&self) -> bool {
        matches!(self, Self::Disk(error) if matches!(**error, DiskError::OutOfRange { .. }))
    }

    /// Whether a file or directory is not there.
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, Self::Disk(error) if error.is_not_found())
    }
}

impl From<DiskError> for StoreError {
    fn from(error: DiskError) -> Self {
        Self::Disk(std::sync::Arc::new(error))
    }
}

/// Puts off an operation that failed because the disk is full: such a store still has to serve consumers and, above all,
/// to delete old messages.
pub(crate) fn ignore_disk_full(result: Result<(), StoreError>, what: &'static str) -> Result<(), StoreError> {
    match result {
        Err(error) if error.is_full() => {
            tracing::debug!(%error, what, "the disk is full; operation postponed");
            Ok(())
        }
        result => result,
    }
}

fn join_violations(violations: &[ConfigViolation]) -> String {
    violations.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}
