//! A leader's work in its term.
//!
//! Invariant: a leader neither serves nor appears in routes before the log has the Raft group's identity (its id and
//! generation), and the metadata corrections after a data loss. Unless its disk is full, it also waits for the system topics
//! and consumer groups.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;

use crate::raft::RaftReplica;
use crate::state::ChangeStamp;
use crate::{BrokerLog, Leadership, LogError};

/// How often a leader checks whether its group is about to take over the broker name. Also the delay after a failed start
/// of the term.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Leads until it is dropped, which ends the term. The first poll sets the leadership.
pub(in crate::raft) async fn run_term(replica: Arc<RaftReplica>, term: u64) -> Infallible {
    replica.owner.leadership_changed();
    replica.owner.before_leading(&replica.store, replica.append_state.first_unacknowledged(&replica.store));
    let mut starting = pin!(start_term(&replica, term));
    // Usually nothing has to be committed first, so requests need no pause.
    if starting.as_mut().now_or_never().is_some() {
        replica.leader_state.set(Leadership::Leader { term }, replica.runtime.now());
    } else {
        replica.leader_state.set_paused(Leadership::Leader { term }, replica.runtime.now());
        starting.await;
        replica.leader_state.end_term_start_pause(term);
        replica.owner.request_name_server_registration();
    }
    loop {
        let due = replica.runtime.aligned_timer().deadline_after(replica.runtime.now(), CHECK_INTERVAL);
        let _ =
            tokio::time::timeout_at(due.into(), replica.name_ownership.wait_for_view_change_in_term()).await;
        if let Err(error) = replica.start_loss_epoch_for_broker_name(term).await {
            tracing::warn!(%error, "failed to prepare the group for its broker name; will retry");
        }
    }
}

/// Returns once the term has started. Each retry resumes after the last successful step.
async fn start_term(replica: &RaftReplica, term: u64) {
    let mut has_recorded_loss = false;
    while let Err(error) = try_start_term(replica, term, &mut has_recorded_loss).await {
        tracing::error!(
            %error,
            term,
            "failed to commit the changes that start this term; this leader serves no request until they are committed; will retry"
        );
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn try_start_term(
    replica: &RaftReplica,
    term: u64,
    has_recorded_loss: &mut bool,
) -> Result<(), LogError> {
    // If another Raft group has owned the broker name, this invalidates the offsets that its consumers still hold.
    replica.start_loss_epoch_for_broker_name(term).await?;
    if !*has_recorded_loss {
        *has_recorded_loss = replica.commit_loss_corrections().await?;
    }
    announce(replica, term).await?;
    if *has_recorded_loss {
        replica.clear_data_loss().await;
    }
    Ok(())
}

/// Announces the address and the identity, and creates the system topics and groups. Does not wait for the commit if
/// only the address is new.
async fn announce(replica: &RaftReplica, term: u64) -> Result<(), LogError> {
    let identity = replica.group_identity();
    let stamp =
        ChangeStamp { at_ms: replica.runtime.unix_ms(), term: i64::try_from(term).unwrap_or(i64::MAX) };
    let mut changes = vec![replica.address_announcement(identity)];
    changes.extend(replica.owner.bootstrap_changes(stamp));
    if replica.addresses.is_empty() {
        changes.extend(replica.owner.initial_settings(replica.node_name()));
    }
    let is_known = identity == replica.addresses.identity();
    if is_known && changes.len() == 1 {
        replica.propose(&changes, Box::new(drop));
        return Ok(());
    }
    match replica.commit_with_retry(&changes).await {
        // Consumers must be able to drain a group whose disks are full.
        Err(LogError::DiskFull) if is_known && !replica.addresses.is_empty() => {
            tracing::warn!(
                "the disk is full, so the next leader creates the missing system topics and groups"
            );
            Ok(())
        }
        outcome => outcome,
    }
}
