//! Deletes expired messages in Raft mode: the store decides as in the other modes, and the replicated log deletes.
//!
//! Always true: a segment is deleted only after a snapshot covers its entries, so that a replica that lacks them can
//! still catch up. Queues and index follow the log. On a full disk the snapshot takes its space from the reserve.

use std::sync::Arc;
use std::time::Duration;

use raft_log::Role;
use store::{RetentionDecision, RetentionScope};
use tokio::time::{sleep, timeout};

use super::replica::RaftReplica;
use crate::OperationError;

/// The reserve has space for so many copies of the tables: the saved tables, the snapshot, and their growth since the last snapshot.
const RESERVED_SNAPSHOTS: u64 = 3;

/// How long a follower may take to apply what its group has committed, and how often that is checked.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Deletes expired segments; at any hour when an operator requests it. Returns the number of deleted segments.
pub(super) async fn clean(replica: &RaftReplica, asked: bool) -> Result<usize, OperationError> {
    let deleted = delete_expired(replica, asked).await;
    let (reserve, log) = (Arc::clone(&replica.reserve), Arc::clone(&replica.log));
    replica.runtime.blocking(move || reserve.refill(RESERVED_SNAPSHOTS * log.snapshot_bytes())).await;
    deleted
}

/// The store's decision. A replica that is behind may have missed a longer `fileReservedTime`, so it deletes only what its disk needs.
async fn decide(replica: &RaftReplica, asked: bool) -> Result<RetentionDecision, OperationError> {
    let decide_on = |scope| {
        let store = replica.store.clone();
        replica.runtime.blocking(move || store.decide_retention(scope))
    };
    let first = decide_on(RetentionScope::of_check(asked)).await?;
    if asked || first.delete_before.is_none() {
        return Ok(first);
    }
    let leads = replica.log.status().borrow().role == Role::Leader;
    // A full disk does not wait for other replicas.
    let has_log = replica.lacks().is_none() && (leads || (!first.is_urgent && has_caught_up(replica).await));
    let is_current = has_log && replica.owner.uses_group_settings();
    let mut decision =
        decide_on(if is_current { RetentionScope::Due } else { RetentionScope::Needed }).await?;
    if !decision.is_urgent {
        // What has expired since may have done so in a pause, after the others answered.
        decision.delete_before = decision.delete_before.min(first.delete_before);
    }
    Ok(decision)
}

/// Whether this follower soon applies everything that its group has committed.
async fn has_caught_up(replica: &RaftReplica) -> bool {
    let applied = async {
        let Some(index) = replica.log.read_index().await else { return false };
        while replica.log.applied().0 < Some(index) {
            sleep(POLL_INTERVAL).await;
        }
        true
    };
    timeout(CAUGHT_UP_WITHIN, applied).await.unwrap_or(false)
}

async fn delete_expired(replica: &RaftReplica, asked: bool) -> Result<usize, OperationError> {
    let RetentionDecision { delete_before, early, keeps_spares, .. } = decide(replica, asked).await?;
    let spares_max = match replica.config.get().raft.spare_segments_max {
        _ if !keeps_spares => 0,
        // An operator who asks for a deletion wants the space. The next segment would take that of one file anyway.
        max if asked => max.min(1),
        max => max,
    };
    let segments = Arc::clone(&replica.segments);
    replica.runtime.blocking(move || segments.keep_spares(spares_max)).await;
    let Some(position) = delete_before.max(replica.log.deleted_elsewhere()) else { return Ok(0) };
    let (applier, reserve) = (Arc::clone(&replica.applier), Arc::clone(&replica.reserve));
    let start = replica.segments.start();
    // A restart applies the entries again that the saved tables lack. A save may need more space than the reserve has, so a full
    // disk first loses the segments that need none.
    let second_segment = start + replica.segments.segment_bytes();
    let save = move || {
        let is_full = reserve.release_if_short();
        match applier.saved_position() {
            saved if is_full && saved > second_segment => Ok(saved.min(position)),
            _ => applier.save().map(|()| position),
        }
    };
    let position = replica.runtime.blocking(save).await;
    let position = position.map_err(|error| OperationError::Raft(error.to_string()))?;
    let expired = replica.log.expire_before(position).await;
    let dropped = expired.map_err(|error| OperationError::Raft(error.to_string()))?;
    if !dropped.is_empty() {
        replica.store.tell_deleted(dropped.len(), early.min(dropped.len()));
    }
    let store = replica.store.clone();
    replica.runtime.blocking(move || store.trim_to_log()).await?;
    Ok(dropped.len())
}
