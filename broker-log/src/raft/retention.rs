//! Deletes expired messages in Raft mode: the store decides as in the other modes, and the replicated log deletes.
//!
//! Always true: a segment is deleted only after a snapshot covers its entries, so that a replica that lacks them can
//! still catch up. Queues and index follow the log.

use std::sync::Arc;

use store::RetentionDecision;

use super::replica::RaftReplica;
use crate::OperationError;

/// Deletes expired segments; at any hour when an operator requests it. Returns the number of deleted segments.
pub(super) async fn clean(replica: &RaftReplica, asked: bool) -> Result<usize, OperationError> {
    let store = replica.store.clone();
    let RetentionDecision { delete_before, early, .. } =
        replica.runtime.blocking(move || store.decide_retention(asked)).await?;
    let Some(position) = delete_before.max(replica.log.deleted_elsewhere()) else { return Ok(0) };
    // A restart applies the entries again that the saved tables lack.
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
