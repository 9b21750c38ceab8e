//! A leader whose disk is full transfers the leadership to a follower whose disk has room.
//!
//! Sends that would be refused for lack of room are parked until it is known whether another replica has some. Leadership cannot
//! swing back and forth: a leader with the whole log hands over only to a replica with room, and such a replica keeps it. A group
//! without room anywhere stays as it is, and refuses messages at once.

use std::sync::Arc;
use std::time::Duration;

use raft_log::GroupError;

use super::machine_health::Ailment;
use super::room_search::Search;
use crate::Leadership;
use crate::raft::replica::RaftReplica;

/// How often a replica checks whether its disk is full. A send that is refused for that triggers the check at once.
const PERIOD: Duration = Duration::from_secs(1);
/// How long a transfer may take; it usually takes about ten milliseconds.
const TRANSFER_WITHIN: Duration = Duration::from_secs(3);

/// Runs until it is dropped.
pub(in crate::raft) async fn keep_leading_where_there_is_room(replica: Arc<RaftReplica>) {
    let (mut was_nowhere, mut was_stuck) = (false, false);
    loop {
        let due = replica.runtime.grid().after(replica.runtime.now(), PERIOD);
        let _ = tokio::time::timeout_at(due.into(), replica.room.wanted.notified()).await;
        replica.log.set_room(!replica.store.is_disk_full());
        if replica.log.has_room() || !matches!(replica.state.current(), Leadership::Leads { .. }) {
            (was_nowhere, was_stuck) = (false, false);
            replica.room.end(Search::None);
            continue;
        }
        let moved = move_away(&replica).await;
        let how = if let Ok(Some(_)) = &moved { Search::None } else { Search::NotFound };
        replica.room.end(how);
        match moved {
            Ok(Some(target)) => {
                replica.gave_away.count(Ailment::FullDisk);
                tracing::warn!(
                    target,
                    "the disk is full; transferred leadership to a replica with free space"
                );
            }
            Ok(None) if was_nowhere => {}
            Ok(None) => {
                tracing::error!("the disk is full, and no other replica can lead: messages are refused");
                was_nowhere = true;
            }
            Err(_) if was_stuck => {}
            Err(error) => {
                tracing::warn!(%error, "the disk is full; leadership transfer has not succeeded yet");
                was_stuck = true;
            }
        }
    }
}

/// Transfers the leadership to the first voter that can lead and accepts it. Returns that voter, or `None` when none can. A voter whose
/// machine is unhealthy gets it only from a leader that cannot serve, and one without room only from a leader whose log is incomplete.
/// Those voters are asked only after the healthy ones have failed, so that a silent voter does not delay the usual transfer twice.
pub(in crate::raft) async fn move_away(replica: &RaftReplica) -> Result<Option<u64>, GroupError> {
    let healthy = replica.log.able_to_lead().await?;
    let outcome = transfer_to_first(replica, &healthy).await;
    if matches!(outcome, Ok(Some(_))) || replica.can_serve() {
        return outcome;
    }
    // Even on a full disk, a voter with the whole log can serve consumers, and move the waiting messages that hold a deletion back.
    let is_incomplete = replica.missing_bytes() > 0;
    let mut others = Vec::new();
    for node in replica.log.other_voters().into_iter().filter(|node| !healthy.contains(node)) {
        match replica.fitness_of(node).await {
            Some(fitness) if fitness.can_serve => others.insert(0, node),
            Some(fitness) if fitness.can_serve_reads && is_incomplete && has_last_entry(replica, node) => {
                others.push(node)
            }
            Some(_) | None => {}
        }
    }
    if others.is_empty() { outcome } else { transfer_to_first(replica, &others).await }
}

async fn transfer_to_first(replica: &RaftReplica, targets: &[u64]) -> Result<Option<u64>, GroupError> {
    let mut outcome = Ok(None);
    for &target in targets {
        match replica.transfer_leadership(Some(target), TRANSFER_WITHIN).await {
            Ok(()) => return Ok(Some(target)),
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}

/// A voter with a full disk cannot catch up during a transfer.
fn has_last_entry(replica: &RaftReplica, node: u64) -> bool {
    let status = replica.log.status().borrow().clone();
    status.peers.iter().any(|peer| peer.node == node && peer.matched >= status.last)
}
