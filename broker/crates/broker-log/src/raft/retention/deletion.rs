//! Deletes the local segments before the group's log start.
//!
//! Invariant: a segment is deleted only after a snapshot covers its entries, so that a replica without them can still
//! catch up. Queues and index are trimmed after the log. On a full disk the snapshot uses the reserved space.

use std::sync::Arc;

use super::position_file::PositionFile;
use crate::raft::RaftReplica;
use crate::{OperationError, ReplicaError};

/// The space set aside for a full disk holds this many snapshots: the saved metadata, the next snapshot, and their growth.
const RESERVED_SNAPSHOTS: u64 = 3;

/// The file for a log start that is not committed yet, but up to which this replica has deleted.
const START_FILE: &str = "deleted";

/// Restores an uncommitted log start after a restart. Otherwise the group would wait for the deleted segments.
pub(super) async fn restore_log_start(replica: &RaftReplica) {
    let file = PositionFile::new(replica, START_FILE);
    let start = replica.runtime.run_blocking(move || file.read()).await;
    replica.log_start.advance(start.min(replica.segments.start()));
}

/// Returns the number of deleted segments.
pub(super) async fn delete(replica: &RaftReplica) -> Result<usize, OperationError> {
    let position = replica.log_start.get();
    replica.log.set_expired_before(position);
    delete_up_to(replica, position).await
}

/// Like `delete`, up to any position, and without reporting it to other members as expired.
pub(super) async fn delete_up_to(replica: &RaftReplica, position: u64) -> Result<usize, OperationError> {
    let _deleting = replica.retention.deleting.lock().await;
    // Keep what tiered storage has uploaded until this broker has read it back.
    let position = position.min(replica.store.first_unverified_upload());
    let deleted =
        if position > replica.segments.start() { delete_before(replica, position).await } else { Ok(0) };
    let (reserve, log) = (Arc::clone(&replica.reserve), Arc::clone(&replica.log));
    replica.runtime.run_blocking(move || reserve.refill(RESERVED_SNAPSHOTS * log.snapshot_bytes())).await;
    deleted
}

async fn delete_before(replica: &RaftReplica, position: u64) -> Result<usize, OperationError> {
    let (applier, reserve) = (Arc::clone(&replica.applier), Arc::clone(&replica.reserve));
    let store = Arc::clone(&replica.store);
    // Save the tables first, because a restart replays the entries after them. A save may not fit into the reserve, so
    // on a full disk first delete the segments that the last save covers.
    let second_segment = replica.segments.start() + replica.segments.segment_bytes();
    let (start, file) = (replica.log_start.get(), PositionFile::new(replica, START_FILE));
    let is_unrecorded = start > replica.log_start.applied_start();
    let save = move || {
        let (expired_before, is_full) = (store.expired_before(position), reserve.release_if_disk_full());
        if is_unrecorded {
            file.write(start);
        }
        match applier.saved_position() {
            saved if is_full && saved > second_segment => Ok((saved.min(position), expired_before)),
            _ => applier.save().map(|()| (position, expired_before)),
        }
    };
    let saved = replica.runtime.run_blocking(save).await;
    let (position, expired_before) = saved.map_err(ReplicaError::from_state_error)?;
    let dropped = replica.log.expire_before(position).await?;
    if !dropped.is_empty() {
        // Segments from the group's log start on do not count as deleted early: other replicas have them.
        let early = dropped.iter().filter(|segment| (expired_before..start).contains(segment)).count();
        replica.store.report_deleted(dropped.len(), early);
    }
    let store = Arc::clone(&replica.store);
    replica.runtime.run_blocking(move || store.trim_to_log()).await?;
    Ok(dropped.len())
}
