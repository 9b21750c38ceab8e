//! The store's errors.

use std::path::PathBuf;

use disk::DiskError;
use thiserror::Error;

use crate::config::ConfigViolation;
use crate::download::PendingDownload;

/// An error of a store operation.
#[derive(Debug, Clone, Error)]
pub enum StoreError {
    /// All invalid configuration values.
    #[error("{} invalid settings: {}", .0.len(), join_violations(.0))]
    Config(Vec<ConfigViolation>),
    /// An operation on files failed.
    #[error(transparent)]
    Disk(#[from] std::sync::Arc<DiskError>),
    /// The append queue is full; the put (the request to store messages) was not stored.
    #[error("the append queue is full: {puts} requests with {bytes} bytes are waiting")]
    Busy {
        /// The number of queued puts.
        puts: usize,
        /// Total size of the queued puts.
        bytes: usize,
    },
    /// The send waited too long for the disk or the slave; it was not stored.
    #[error("the message was not stored, because it would not have been acknowledged in time")]
    Overloaded,
    /// The disk is too full; the put was not stored.
    #[error(
        "the disk is {used_percent} % full, messages are refused. The limit is diskSpaceWarningLevelRatio"
    )]
    DiskFull {
        /// Disk usage at the last check.
        used_percent: u8,
    },
    /// The log may have messages of light queues (RocketMQ's LMQ) that are not indexed; nothing was read or stored.
    #[error(
        "lite topics and light queues need one restart with enableLmq=true, because another release has written to this store"
    )]
    LightUnindexed,
    /// The store is closing or closed; the put was not stored.
    #[error("the store is closing")]
    ShuttingDown,
    /// The disk failed; the put may or may not be stored.
    #[error("the disk failed; the outcome is unknown")]
    Failed,
    /// The put was written but not yet synced by group commit; it may or may not become visible.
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
    /// A put's bytes are not a sequence of complete records.
    #[error("no valid record starts at byte {at} of {bytes}")]
    InvalidRecords {
        /// Where a record should begin.
        at: usize,
        /// The size of the put.
        bytes: usize,
    },
    /// A message's properties have so many zeros that they look like a torn write; the put was not stored.
    #[error(
        "the properties of the message at byte {at} of {bytes} contain hundreds of consecutive zero bytes"
    )]
    ZeroRunInProperties {
        /// Where the record begins.
        at: usize,
        /// The size of the put.
        bytes: usize,
    },
    /// The topic was deleted while the put was in flight; it was not stored.
    #[error("queue {queue_id} of {topic} was deleted")]
    QueueDeleted {
        /// The topic.
        topic: String,
        /// The queue.
        queue_id: u32,
    },
    /// The bytes that a master sent do not start at the end of this slave's log.
    #[error("the master sent bytes for position {position}, but this log ends at {end}")]
    NotContiguous {
        /// Where the bytes belong.
        position: u64,
        /// The end of the log.
        end: u64,
    },
    /// The master's segment size differs from this slave's.
    #[error(
        "the master's segment size differs from this slave's {segment_bytes} bytes (detected at position {position}): set \
         mappedFileSizeCommitLog to the size of the master's commit log files, which may differ from the master's setting, and start \
         this slave with an empty store"
    )]
    SegmentSizeMismatch {
        /// Where the mismatch was detected.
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
    /// A message is corrupt on this disk, and is being repaired from another replica.
    #[error(
        "the message at {position} is corrupt on this replica, and is being repaired from another one: try again"
    )]
    RepairPending {
        /// The record's physical offset.
        position: u64,
    },
    /// The log holds bytes that are not a record, segment padding or Raft entry.
    #[error("the log cannot be read at {position}: magic {magic:#010x}, size {len}")]
    UnrecognizedRecord {
        /// Where it begins.
        position: u64,
        /// The magic field.
        magic: u32,
        /// The size field.
        len: u32,
    },
    /// The log ends before the requested position.
    #[error("the log ends at {position}, before {expected}")]
    UnexpectedLogEnd {
        /// The log's end.
        position: u64,
        /// The requested end.
        expected: u64,
    },
    /// A broker outside Raft mode was started on a Raft replica's commit log.
    #[error(
        "the commit log belongs to a replica of a Raft group (found at {position}): start this broker with \
         enableDLegerCommitLog=true, or give it another storePathRootDir"
    )]
    RaftOwnedLog {
        /// A position at which the Raft group wrote the log.
        position: u64,
    },
    /// The store cannot append, because it was opened on a log that its caller (the Raft log) writes.
    #[error("cannot append directly: the commit log is written by Raft")]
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
    /// A consume queue's files are missing or contradict the log. They will be rebuilt.
    #[error("the consume queue at {} is missing files or contradicts the log; its older messages are unavailable until it is rebuilt", path.display())]
    QueueCorrupt {
        /// The file, or the queue's directory.
        path: PathBuf,
    },
    /// The read needs bytes from tiered storage; retry after the download.
    #[error("the messages are being read from the object store; try again")]
    Downloading(PendingDownload),
    /// Tiered storage has uploaded segments, but the local log is empty.
    #[error(
        "the commit log is empty, but {end} bytes of it were uploaded to the object store: mount its disk, or empty the store directory \
         and run mqbroker restore"
    )]
    UploadedLogMissing {
        /// The end of the uploaded part of the log.
        end: u64,
    },
    /// The catalog of uploaded segments is missing.
    #[error(
        "config/tiered.json is missing, so consumers would skip the messages in the object store: run mqbroker restore with another \
         storePathRootDir and copy that file from there, or abandon those messages by removing {}",
        indexes.display()
    )]
    CatalogMissing {
        /// The directory that has the indexes of the objects.
        indexes: PathBuf,
    },
    /// A read from tiered storage failed.
    #[error("cannot read old messages from the object store: {reason}")]
    Remote {
        /// What failed.
        reason: String,
    },
}

impl StoreError {
    /// Whether the disk is full. Its data is intact, and a retry may succeed.
    pub fn is_full(&self) -> bool {
        match self {
            Self::DiskFull { .. } => true,
            Self::Disk(error) => error.is_full(),
            _ => false,
        }
    }

    /// Whether the requested range of the log does not exist.
    pub(crate) fn is_out_of_range(&self) -> bool {
        matches!(self, Self::Disk(error) if matches!(**error, DiskError::OutOfRange { .. }))
    }

    /// Whether a file or directory does not exist.
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, Self::Disk(error) if error.is_not_found())
    }
}

impl From<DiskError> for StoreError {
    fn from(error: DiskError) -> Self {
        Self::Disk(std::sync::Arc::new(error))
    }
}

/// Ignores a disk-full error, so that a full store keeps serving consumers and, above all, deleting old messages. The
/// caller retries later.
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
