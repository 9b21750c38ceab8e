//! A follower with a full disk that the quorum needs evicts its oldest segments, which the other replicas retain. The
//! leader requests that in the retention report that every member polls.
//!
//! Invariant: a majority without this replica has stored what is evicted, and the leader still has it.

use super::decision::RetentionReports;
use super::deletion::delete_up_to;
use super::position_file::PositionFile;
use crate::OperationError;
use crate::raft::RaftReplica;

/// Persists `replicated_before`, because a voter may be unreachable after a restart.
const FILE: &str = "replicated";

#[derive(Debug, Default)]
pub(super) struct Eviction {
    /// A majority has stored the segments before this position, without this replica. `None` until the file was read.
    replicated_before: Option<u64>,
    /// Whether the leader already requested eviction at the last check. Waiting for a second request rides out another
    /// replica's quick restart.
    was_requested: bool,
}

impl Eviction {
    /// Evicts segments if the leader requests it. Returns whether any were deleted.
    pub(super) async fn run(
        &mut self,
        replica: &RaftReplica,
        reports: &RetentionReports,
    ) -> Result<bool, OperationError> {
        let limit =
            self.update_replicated_before(replica, reports).await.min(replica.store.not_uploaded_from());
        let permit = reports
            .leader_report()
            .and_then(|leader| leader.eviction)
            .filter(|permit| permit.node == replica.node_id);
        let before = replica.segments.segment_start(permit.map_or(0, |permit| permit.before.min(limit)));
        let was_requested = std::mem::replace(&mut self.was_requested, permit.is_some());
        if !was_requested || before <= replica.segments.start().max(replica.log_start.get()) {
            return Ok(false);
        }
        tracing::warn!(
            before,
            "this disk is full, and the group needs this replica: deleting its oldest segments, which other replicas have. It \
             cannot lead until it has space to fetch them back, or the group has deleted them"
        );
        debug_assert!(
            Some(before) <= self.replicated_before,
            "a majority without this replica has stored what it evicts"
        );
        let deleted = delete_up_to(replica, before).await;
        replica.log_start.notify();
        Ok(deleted? > 0)
    }

    async fn update_replicated_before(&mut self, replica: &RaftReplica, reports: &RetentionReports) -> u64 {
        let file = PositionFile::new(replica, FILE);
        let known = if let Some(known) = self.replicated_before {
            known
        } else {
            let file = file.clone();
            replica.runtime.run_blocking(move || file.read()).await
        };
        let position = replica.segments.segment_start(reports.stored_by_others(known));
        if position != known {
            replica.runtime.run_blocking(move || file.write(position)).await;
        }
        *self.replicated_before.insert(position)
    }
}
