//! The Raft group's persisted identity (a random id and a generation), and what the name servers know about the group.

use std::path::Path;
use std::sync::Arc;

use disk::Disk;
use raft_rules::{GroupIdentity, LogEnd, NameServerReport};

use crate::error::LogError;
use crate::membership::group_file::GroupFile;
use crate::raft_log::RaftLog;
use crate::status::DataLoss;

/// The persisted group identity of a stopped log.
pub fn persisted_identity(disk: &Arc<dyn Disk>, directory: &Path) -> GroupIdentity {
    GroupFile::open(Arc::clone(disk), directory).identity()
}

impl RaftLog {
    /// The group identity that this replica has persisted.
    pub fn persisted_identity(&self) -> GroupIdentity {
        self.replica.group_file.identity()
    }

    /// Persists a new group identity; blocks.
    pub fn persist_identity(&self, identity: GroupIdentity) -> Result<(), LogError> {
        self.replica.group_file.update(|state| state.identity = identity)
    }

    /// Whether an operator has restarted the group from another store. This node has then left it for good.
    pub fn is_retired(&self) -> bool {
        self.replica.group_file.superseded_by().is_some()
    }

    /// Records the last commit that the name servers saw. This node votes only for candidates that have it.
    pub fn set_name_server_report(&self, name_server_report: NameServerReport) {
        self.replica.eligibility.set_name_server_report(name_server_report);
        self.replica.status_changed.notify_one();
    }

    /// Records the standbys (non-voters) that the name servers know. A replica without a group queries them for its diagnosis.
    pub fn set_known_standbys(&self, standbys: raft_rules::Standbys) {
        *self.replica.known_standbys.lock() = standbys;
    }

    /// Whether this log has entries, but is missing a commit that the name servers know.
    pub fn is_missing_known_commit(&self) -> bool {
        self.replica.eligibility.is_missing_known_commit(self.replica.log.last())
    }

    /// The last entry of this log.
    pub fn last_entry(&self) -> Option<LogEnd> {
        self.replica.log.last().map(LogEnd::from)
    }

    /// Records that the group continues without entries that consumers may have read; blocks.
    pub fn record_data_loss(&self) -> Result<(), LogError> {
        Ok(self.replica.eligibility.record_loss(DataLoss::Restore)?)
    }
}
