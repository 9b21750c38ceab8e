//! Deletes the segments before the start of the group's log on this machine.
//!
//! Always true: a segment is deleted only after a snapshot covers its entries, so that a replica that lacks them can
//! still catch up. Queues and index follow the log. On a full disk the snapshot takes its space from the reserve.

use std::sync::Arc;

use super::position_file::PositionFile;
use crate::raft::RaftReplica;
use crate::{OperationError, ReplicaError};

/// The reserve has space for so many copies of the tables: the saved tables, the snapshot, and their growth since the last snapshot.
const RESERVED_SNAPSHOTS: u64 = 3;

/// Has the start of the log, if this replica deleted up to it before the log had recorded it.
const START_FILE: &str = "deleted";

/// Learns again that a leader has decided what the last process deleted. Otherwise the group would wait for those segments.
pub(super) async fn restore_start(replica: &RaftReplica) {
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

/// The same up to any position. Other members do not learn of it as expired.
pub(super) async fn delete_up_to(replica: &RaftReplica, position: u64) -> Result<usize, OperationError> {
    let _deleting = replica.retention.deleting.lock().await;
    let position = position.min(replica.store.unread_from());
    let deleted =
        if position > replica.segments.start() { delete_before(replica, position).await } else { Ok(0) };
    let (reserve, log) = (Arc::clone(&replica.reserve), Arc::clone(&replica.log));
    replica.runtime.run_blocking(move || reserve.refill(RESERVED_SNAPSHOTS * log.snapshot_bytes())).await;
    deleted
}

async fn delete_before(replica: &RaftReplica, position: u64) -> Result<usize, OperationError> {
    let (applier, reserve) = (Arc::clone(&replica.applier), Arc::clone(&replica.reserve));
    let store = Arc::clone(&replica.store);
    // A restart applies the entries again that the saved tables lack. A save may need more space than the reserve has, so a full
    // disk first loses the segments that need none.
    let second_segment = replica.segments.start() + replica.segments.segment_bytes();
    let (start, file) = (replica.log_start.get(), PositionFile::new(replica, START_FILE));
    let is_unrecorded = start > replica.log_start.recorded();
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
        // The group still has the segments that this replica evicts.
        let early = dropped.iter().filter(|segment| (expired_before..start).contains(segment)).count();
        replica.store.report_deleted(dropped.len(), early);
    }
    let store = Arc::clone(&replica.store);
    replica.runtime.run_blocking(move || store.trim_to_log()).await?;
    Ok(dropped.len())
}
