//! Removes old segments. A snapshot replaces their entries, and is sent to replicas that are missing them.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::error::{GroupError, LogError};
use crate::raft_log::RaftLog;
use crate::storage::snapshots::Snapshot;

impl RaftLog {
    /// The size of the largest snapshot on the disk. Retention writes one before it frees anything.
    pub fn snapshot_bytes(&self) -> u64 {
        self.replica.snapshots.largest_bytes()
    }

    /// Replaces whole segments below `position` by a snapshot and removes them. That requires a saved snapshot at a segment
    /// boundary. Returns the removed segments' start positions.
    pub fn expire_before(&self, position: u64) -> BoxFuture<'_, Result<Vec<u64>, GroupError>> {
        Box::pin(async move {
            let log = self.replica.log.clone();
            let position = position.min(log.segments().segment_start(self.replica.applied.position()));
            // What lies before the first entry needs no snapshot: messages stored without Raft, or copied segments.
            let prefix_end = log.segments().segment_start(log.manifest().first_position);
            let (replica, limit) = (self.replica.clone(), position);
            let boundary =
                self.run_blocking(move || replica.snapshots.boundary_snapshot_before(limit)).await?;
            let mut drop_to = position.min(prefix_end);
            if let Some(snapshot) = boundary
                && let Some(last) = snapshot.last
            {
                drop_to = snapshot.next_position;
                // Check the log, not the snapshots: an earlier call may have ended between snapshot and purge.
                if self.replica.log.purged() < Some(last) {
                    self.purge_to_boundary(snapshot, last.index).await?;
                }
            }
            let replica = self.replica.clone();
            self.run_blocking(move || {
                replica.log.save_purged()?;
                // If the purge failed, recovery still starts at an earlier position.
                let drop_to = drop_to.min(replica.log.manifest().first_position);
                let applied = replica.applied.position();
                assert!(
                    drop_to <= applied,
                    "a deletion up to {drop_to} would pass the applied entries, which end at {applied}"
                );
                let dropped = replica.log.segments().drop_before(drop_to).map_err(LogError::from)?;
                replica.snapshots.drop_boundary_snapshots(drop_to)?;
                Ok::<_, LogError>(dropped)
            })
            .await?
            .map_err(GroupError::from)
        })
    }

    /// Makes a boundary's snapshot the current one, and purges up to `index`. Saves the snapshot here, because
    /// retention runs on a full disk, where a failed save would stop openraft for good.
    async fn purge_to_boundary(&self, boundary: Arc<Snapshot>, index: u64) -> Result<(), GroupError> {
        let replica = self.replica.clone();
        let advance = move || replica.log.flush().and_then(|_| replica.snapshots.advance(boundary));
        let current = self.run_blocking(advance).await??;
        self.replica.set_next_snapshot(Some(current));
        let (changes, replica) = (self.changes.clone(), self.replica.clone());
        self.executor.run(async move { changes.snapshot_and_purge(&replica, index).await }).await?
    }
}
