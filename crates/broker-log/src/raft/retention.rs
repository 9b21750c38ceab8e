//! Deletes expired messages in Raft mode: the store decides as in the other modes, and the replicated log deletes.
//!
//! Always true: a segment is deleted only after a snapshot covers its entries, so that a replica that lacks them can
//! still catch up. Queues and index follow the log. On a full disk the snapshot takes its space from the reserve.

use std::sync::Arc;

use raft_log::Role;
use store::RetentionDecision;

use super::replica::RaftReplica;
use crate::OperationError;

/// The reserve has space for so many copies of the tables: the saved tables, the snapshot, and their growth since the last snapshot.
const RESERVED_SNAPSHOTS: u64 = 3;

/// Why retention runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Occasion {
    /// An operator has asked: expired segments go at any hour.
    Request,
    /// The periodic check.
    Check,
    /// The periodic check of a replica that may have missed a longer `fileReservedTime`. It deletes only on a full disk.
    CheckWhileBehind,
}

/// Notices whether a replica keeps up with its leader from one periodic check to the next.
#[derive(Debug, Default)]
pub(super) struct Checks {
    /// The leader's last index at the previous check, if a leader was heard then.
    leader_last: Option<u64>,
}

impl Checks {
    /// The occasion of the check that is due now.
    pub(super) fn begin(&mut self, replica: &RaftReplica) -> Occasion {
        let heard = replica.log.leader_last(replica.config.get().raft.election_max.duration());
        let before = std::mem::replace(&mut self.leader_last, heard);
        let follows = heard.is_some() && before.is_some() && replica.log.applied().0 >= before;
        let leads = replica.log.status().borrow().role == Role::Leader;
        if (leads || follows) && replica.lacks().is_none() {
            Occasion::Check
        } else {
            Occasion::CheckWhileBehind
        }
    }
}

/// Deletes expired segments. Returns their number.
pub(super) async fn clean(replica: &RaftReplica, occasion: Occasion) -> Result<usize, OperationError> {
    let deleted = delete_expired(replica, occasion).await;
    let (reserve, log) = (Arc::clone(&replica.reserve), Arc::clone(&replica.log));
    replica.runtime.blocking(move || reserve.refill(RESERVED_SNAPSHOTS * log.snapshot_bytes())).await;
    deleted
}

async fn delete_expired(replica: &RaftReplica, occasion: Occasion) -> Result<usize, OperationError> {
    let (store, asked) = (replica.store.clone(), occasion == Occasion::Request);
    let RetentionDecision { delete_before, early, keeps_spares, is_urgent, .. } =
        replica.runtime.blocking(move || store.decide_retention(asked)).await?;
    let spares_max = match replica.config.get().raft.spare_segments_max {
        _ if !keeps_spares => 0,
        // An operator who asks for a deletion wants the space. The next segment would take that of one file anyway.
        max if asked => max.min(1),
        max => max,
    };
    let segments = Arc::clone(&replica.segments);
    replica.runtime.blocking(move || segments.keep_spares(spares_max)).await;
    let delete_before = delete_before.filter(|_| is_urgent || occasion != Occasion::CheckWhileBehind);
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
