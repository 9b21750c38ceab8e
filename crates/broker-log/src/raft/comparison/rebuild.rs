//! A replica that has diverged takes the tables and the queue ends of another one, and builds its queues from its own log.

use std::sync::Arc;
use std::time::Duration;

use store::StoreError;

use super::answer::ask_state;
use crate::raft::integrity::standing::Standing;
use crate::raft::replica::RaftReplica;

/// The pause after an attempt that found no replica with a state to give.
const AGAIN_AFTER: Duration = Duration::from_millis(500);
/// The pause after a rebuild that failed: it may have read the whole log.
const FAILED_PAUSE: Duration = Duration::from_secs(10);
/// How long this replica's log may take to reach the state that it got.
const REACHED_WITHIN: Duration = Duration::from_secs(10);

/// Begins after `pause`, and returns when the state is replaced.
pub(super) async fn rebuild(replica: &Arc<RaftReplica>, pause: Duration) {
    tokio::time::sleep(pause).await;
    // A leader's snapshot replaces the state, too.
    while replica.applier.integrity.status().standing == Standing::Diverged {
        if let Err(pause) = attempt(replica).await {
            tokio::time::sleep(pause).await;
        }
    }
}

/// Tries the other voters in turn. The error is the pause before the next attempt.
async fn attempt(replica: &Arc<RaftReplica>) -> Result<(), Duration> {
    let mut pause = AGAIN_AFTER;
    for node in replica.log.other_voters() {
        let Some((index, state)) = ask_state(&replica.log, node).await else { continue };
        let mut status = replica.log.status();
        let is_reached = async { drop(status.wait_for(|status| status.applied >= Some(index)).await) };
        let _ = tokio::time::timeout(REACHED_WITHIN, is_reached).await;
        let (applier, log, from) = (Arc::clone(&replica.applier), replica.raft_log(), format!("n{node}"));
        match replica.runtime.blocking(move || applier.rebuild(&log, index, &state)).await {
            Ok(true) => {
                tracing::warn!(
                    index,
                    from,
                    "this replica has rebuilt its consume queues and tables, and serves again"
                );
                return Ok(());
            }
            Ok(false) => {}
            Err(error) if matches!(error.downcast_ref(), Some(StoreError::RepairPending { .. })) => {
                tracing::warn!(%error, "the rebuild waits for the repair of the log");
                return Err(AGAIN_AFTER);
            }
            Err(error) => {
                tracing::error!(
                    index, from, %error,
                    "this replica cannot rebuild its consume queues and tables, and tries again. If that fails too, replace it \
                     with an empty disk"
                );
                pause = FAILED_PAUSE;
            }
        }
    }
    Err(pause)
}
