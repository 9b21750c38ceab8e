//! A replica that is missing the log's first segments fetches them from other members, and rebuilds its queues with them.

use std::sync::Arc;
use std::time::Duration;

use disk::{DiskError, StagedSegment};

use crate::raft::RaftReplica;
use crate::{OperationError, ReplicaError};

/// The backoff after a failed rebuild. Rebuilds fail until corruption in the fetched segments is repaired.
const FAILURE_BACKOFF: Duration = Duration::from_secs(2);

/// The segments fetched so far, newest first, staged beside the log. They are prepended together, for one rebuild of the queues.
#[derive(Debug, Default)]
pub(super) struct Backfill(Vec<StagedSegment>);

impl Backfill {
    /// Fetches the log from `first_retained` on, if it fits into `free_bytes`. After an error the next call resumes.
    pub(super) async fn run(
        &mut self,
        replica: &RaftReplica,
        first_retained: u64,
        free_bytes: u64,
    ) -> Result<(), OperationError> {
        let (segments, end) = (&replica.segments, replica.retained().start);
        let size = segments.segment_bytes();
        if self.0.first().is_some_and(|newest| newest.start() + size != end) {
            self.discard(replica).await;
        }
        // The group may delete more meanwhile.
        let missing = |fetched: &[StagedSegment]| {
            let from = replica.log_start.get().max(first_retained).next_multiple_of(size);
            from..fetched.last().map_or(end, StagedSegment::start)
        };
        let bytes = missing(&self.0).end.saturating_sub(missing(&self.0).start);
        if bytes > free_bytes {
            return Err(ReplicaError::NoSpaceToBackfill { bytes }.into());
        }
        while !missing(&self.0).is_empty() {
            let (segments, start) = (Arc::clone(segments), missing(&self.0).end - size);
            let staged =
                replica.runtime.run_blocking(move || segments.stage(start)).await.map_err(disk_error)?;
            if let Err(error) = replica.log.fetch_segment(staged.clone()).await {
                Self(vec![staged]).discard(replica).await;
                return Err(error.into());
            }
            self.0.push(staged);
        }
        self.prepend_fetched(replica).await
    }

    async fn prepend_fetched(&mut self, replica: &RaftReplica) -> Result<(), OperationError> {
        let Some(first_position) = self.0.last().map(StagedSegment::start) else { return Ok(()) };
        debug_assert!(
            self.0
                .windows(2)
                .all(|pair| pair[1].start() + replica.segments.segment_bytes() == pair[0].start()),
            "the fetched segments are adjacent, newest first"
        );
        let (applier, fetched) = (Arc::clone(&replica.applier), self.0.clone());
        let prepended = replica.runtime.run_blocking(move || applier.prepend(&fetched)).await;
        replica.log_start.notify();
        let local_state = prepended.map_err(ReplicaError::from_state_error)?;
        self.0.clear();
        tracing::warn!(
            first_position,
            "fetched missing segments from other members; rebuilding the consume queues"
        );
        // Without a local state, the replica fetches another's, as after a divergence. Prefer the local one: all
        // replicas may be backfilling at once.
        let Some((index, state)) = local_state else { return Ok(()) };
        let state = Arc::new(state);
        loop {
            let (applier, log, state) =
                (Arc::clone(&replica.applier), replica.raft_log(), Arc::clone(&state));
            let Err(error) = replica.runtime.run_blocking(move || applier.rebuild(&log, index, &state)).await
            else {
                return Ok(());
            };
            tracing::warn!(%error, "failed to rebuild the consume queues; will retry");
            tokio::time::sleep(FAILURE_BACKOFF).await;
        }
    }

    pub(super) async fn discard(&mut self, replica: &RaftReplica) {
        for staged in std::mem::take(&mut self.0) {
            let segments = Arc::clone(&replica.segments);
            if let Err(error) = replica.runtime.run_blocking(move || segments.discard(&staged)).await {
                tracing::debug!(%error, "the next start removes this file");
            }
        }
    }
}

fn disk_error(error: DiskError) -> OperationError {
    OperationError::Disk(Arc::new(error))
}
