//! Detects a commit log and a root directory that do not belong together, as when one of two volumes is not mounted
//! (docs/design/membership.md#half-a-store).
//!
//! A broker that opened half a store would treat the other half as expired, advance consumers past it, and write files
//! that contradict it once it is back.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::Disk;
use raft_log::LogInfo;
use store::{
    LogMismatch, StoreConfig, StoreError, checkpoint_position, is_raft_log, log_extent, log_mismatch,
};

use crate::marker;

/// Which half of a store is wrong, and what to do about it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the error messages document the variants and their fields")]
pub enum PartialStore {
    #[error(
        "the commit log in {} {mismatch}, so it does not belong to the store in {}: mount its volume, or correct \
         storePathCommitLog and storePathRootDir. If the log is lost for good, {} (docs/operate/recovery.md, Half a store)",
        log.display(), root.display(), lost_log_advice(*role, *mismatch, root)
    )]
    Log { log: PathBuf, root: PathBuf, mismatch: LogMismatch, role: StoreRole },
    #[error(
        "{} holds a commit log, and {} has nothing that belongs to it: mount its volume, or correct storePathRootDir and \
         storePathCommitLog. If that directory is lost for good, {} (docs/operate/recovery.md, Half a store)",
        log.display(), root.display(), lost_root_advice(*role, root)
    )]
    Root { log: PathBuf, root: PathBuf, role: StoreRole },
}

/// The broker's role, which determines who else has its messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreRole {
    Master,
    Slave,
    Replica,
}

fn lost_log_advice(role: StoreRole, mismatch: LogMismatch, root: &Path) -> String {
    let (marker_path, queues) = (root.join(marker::ACCEPT_LOG), root.join("consumequeue"));
    match (role, mismatch) {
        (StoreRole::Master, LogMismatch::Empty) => format!(
            "copy a slave's log or restore a backup; or create the file {} to start without the messages, with all topics and offsets",
            marker_path.display()
        ),
        (StoreRole::Master, _) => format!(
            "copy a slave's log or restore a backup; or remove {} and create the file {} to start with the messages of this log",
            queues.display(),
            marker_path.display()
        ),
        (StoreRole::Slave, _) => "empty both directories, and the slave copies its master's log".to_owned(),
        (StoreRole::Replica, _) => REPLACE_REPLICA_ADVICE.to_owned(),
    }
}

fn lost_root_advice(role: StoreRole, root: &Path) -> String {
    let marker_path = root.join(marker::ACCEPT_LOG);
    match role {
        StoreRole::Master => format!(
            "copy the config directory of a slave or a backup into it; or create the file {} to start without topics and offsets",
            marker_path.display()
        ),
        StoreRole::Slave => {
            format!("or the log was copied from the master, create the file {}", marker_path.display())
        }
        StoreRole::Replica => REPLACE_REPLICA_ADVICE.to_owned(),
    }
}

const REPLACE_REPLICA_ADVICE: &str =
    "empty both directories and start the replica: it copies the log of the others";

/// The commit log, and what the checkpoint says of it.
#[derive(Debug, Clone)]
pub(crate) struct LogFacts {
    /// The positions that the log's files cover.
    pub(crate) extent: Option<Range<u64>>,
    pub(crate) checkpoint_position: u64,
    /// Whether a Raft group has written the log before that position.
    pub(crate) is_raft_log: bool,
    mismatch: Option<LogMismatch>,
}

impl LogFacts {
    pub(crate) fn read(disk: &Arc<dyn Disk>, config: &StoreConfig) -> Result<Self, StoreError> {
        Ok(Self {
            extent: log_extent(&**disk, &config.commit_log_directory())?,
            checkpoint_position: checkpoint_position(disk, &config.root)?,
            is_raft_log: is_raft_log(disk, &config.root)?,
            mismatch: log_mismatch(disk, config)?,
        })
    }

    /// How the log differs from the one that the checkpoint and Raft's files describe.
    pub(crate) fn mismatch(&self, raft_log_info: Option<&LogInfo>) -> Option<LogMismatch> {
        let Some(raft_log_info) = raft_log_info.filter(|raft_log_info| raft_log_info.has_voted) else {
            return self.mismatch;
        };
        // A power failure can lose the durable watermark while the checkpoint survives.
        let durable = raft_log_info.durable.start..raft_log_info.durable.end.max(self.checkpoint_position);
        match &self.extent {
            // A snapshot has replaced the log, or is about to: the checkpoint may still describe the old log.
            _ if raft_log_info.is_resetting || durable.is_empty() => None,
            None => Some(LogMismatch::Empty),
            Some(extent) if extent.end <= durable.start => {
                Some(LogMismatch::Truncated { position: durable.start })
            }
            Some(extent) if extent.start >= durable.end => {
                Some(LogMismatch::StartsTooLate { start: extent.start, position: durable.end })
            }
            // A replica fetches a missing part of its log from its peers.
            Some(_) => {
                self.mismatch.filter(|mismatch| matches!(mismatch, LogMismatch::DifferentMessage { .. }))
            }
        }
    }
}
