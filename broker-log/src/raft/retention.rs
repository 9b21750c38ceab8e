//! Deletes expired messages in Raft mode: the store decides as in the other modes, and the replicated log deletes.
//!
//! Always true: a segment is deleted only after a snapshot covers its entries, so that a replica that lacks them can
//! still catch up. Queues and index follow the log.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use disk::Space;
use store::{RetentionDecision, RetentionView, decide};

use super::replica::RaftReplica;
use crate::OperationError;
use crate::store_config;

/// Deletes expired segments; at any hour when an operator requests it. Returns the number of deleted segments.
pub(super) async fn clean(replica: &RaftReplica, asked: bool) -> Result<usize, OperationError> {
    let store = replica.store.clone();
    let space = replica.runtime.blocking(move || store.space_for_retention()).await?;
    let RetentionDecision { delete_before, early, .. } = decision(replica, &space, asked)?;
    let Some(position) = delete_before.max(replica.log.deleted_elsewhere()) else { return Ok(0) };
    // A restart applies the entries again that the saved tables lack, and large tables may have been saved minutes ago.
    let applier = Arc::clone(&replica.applier);
    let saved = replica.runtime.blocking(move || applier.save()).await;
    saved.map_err(|error| OperationError::Raft(error.to_string()))?;
    let expired = replica.log.expire_before(position).await;
    let dropped = expired.map_err(|error| OperationError::Raft(error.to_string()))?;
    if !dropped.is_empty() {
        replica.store.tell_deleted(dropped.len(), early);
    }
    let store = replica.store.clone();
    replica.runtime.blocking(move || store.trim_to_log()).await?;
    Ok(dropped.len())
}

/// Which segments may be deleted.
fn decision(replica: &RaftReplica, space: &Space, asked: bool) -> Result<RetentionDecision, OperationError> {
    let config = replica.config.get();
    let disk_error = |error| OperationError::Disk(Arc::new(error));
    let listed = replica.segments.list().map_err(disk_error)?;
    let millis = |time: std::time::SystemTime| {
        time.duration_since(UNIX_EPOCH)
            .map_or(0, |since| i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
    };
    let segments: Vec<(u64, i64)> = listed.iter().map(|info| (info.start, millis(info.modified))).collect();
    let retention = store_config::retention(&config);
    let view = RetentionView {
        now: replica.runtime.unix_ms(),
        hour: replica.runtime.clock().hour(),
        used_ratio: space.used_ratio(),
        excess_bytes: space.above(retention.used_percent_forced),
        asked,
        segments: &segments,
        keep_from: replica.store.applied(),
    };
    Ok(decide(&retention, view))
}
