//! Raises a Raft group to format version 8, below which it does not serve (docs/design/replication.md#the-group-version).
//!
//! Below version 5 a group has not recorded its log start, and its replicas may have deleted different segments. The log starts
//! at the first segment that any member still has. That start is only *presumed* (provisional) until every member has reported.
//!
//! Invariant: one entry has both the version and the presumed start, so a crash leaves both or neither. No segment is
//! deleted because of a presumed start.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::raft::RaftReplica;
use crate::raft::members::replica_addresses::AddressChange;
use crate::raft::retention::log_start::LogStart;
use crate::raft::retention::{ExpiryScope, collect_reports};
use crate::raft::version::version_table::VersionTable;
use crate::state::Change;
use crate::{BrokerLog, GroupVersion, OperationError, ReplicaError, commit_changes};

/// From this version on, the log start is recorded in the log.
const LOG_START_VERSION: GroupVersion = GroupVersion(5);
/// How often a leader asks the members where their logs start, until all have reported.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The changes that raise the group to version 8. Tiered storage migrates its own state, before it changes the bucket.
pub(in crate::raft) async fn raise_version(replica: &RaftReplica) -> Result<Vec<Change>, OperationError> {
    let mut changes = vec![VersionTable::change_to(GroupVersion::V8)];
    if replica.group_version() < LOG_START_VERSION {
        let reports = collect_reports(replica, ExpiryScope::OneBatch).await?;
        if !reports.has_quorum() {
            let responding = reports.voter_reports.len();
            return Err(ReplicaError::NoMajorityToUpgrade { responding, voters: reports.voters }.into());
        }
        changes.push(presumed_start_change(replica, reports.first_written_position()));
    }
    Ok(changes)
}

/// Lowers a presumed start when a member returns with older segments, which the others then fetch. Records the start once every
/// member has reported.
pub(in crate::raft) async fn finalize_log_start(replica: Arc<RaftReplica>) {
    loop {
        let before = presumed_start(&replica);
        let applied = replica.retained().end;
        replica.runtime.aligned_timer().sleep(CHECK_INTERVAL).await;
        if before.is_none() || !replica.log.status().borrow().ready {
            continue;
        }
        let Ok(mut reports) = collect_reports(&replica, ExpiryScope::OneBatch).await else { continue };
        // A member of an earlier release stops at the version entry, and the group would wait for its segments.
        reports.drop_lagging_reports(applied);
        let Some(presumed) = presumed_start(&replica) else { continue };
        let start = reports.first_written_position().min(presumed);
        let changes = if reports.all_members_reported() {
            vec![LogStart::change_to(start), presumed_start_change(&replica, 0)]
        } else if start < presumed {
            vec![presumed_start_change(&replica, start)]
        } else {
            continue;
        };
        if commit_changes(&*replica, &changes).await.is_ok() {
            tracing::info!(
                start,
                is_final = reports.all_members_reported(),
                "the start of the group's log is set"
            );
        }
    }
}

/// `None` without a presumed start, or once retention has reached it.
fn presumed_start(replica: &RaftReplica) -> Option<u64> {
    Some(replica.log_start.presumed.load(Ordering::Acquire)).filter(|start| *start > replica.log_start.get())
}

/// A start of 0 clears it. It travels in an announcement of the leader's address.
fn presumed_start_change(replica: &RaftReplica, start: u64) -> Change {
    let address = replica.address().to_string();
    AddressChange::Announced {
        node: replica.node_id,
        address,
        version: None,
        identity: None,
        presumed_start: Some(start),
    }
    .into()
}
