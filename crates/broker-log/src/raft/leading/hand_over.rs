//! The one task that transfers the leadership without a command: to a voter of a higher rank (docs/adr/0030).
//!
//! Always true: the leadership never goes to the same rank or a lower one, so it does not swing between replicas with the same trouble.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use raft_log::{GroupError, PeerStatus, Role, Status};
use raft_rules::{Obstacle, Preference, Quorum, Rank, rank, successors};

use super::leader_transfer::check_target;
use super::room_search::Search;
use crate::raft::replica::RaftReplica;

/// How often a leader looks for a successor. A new obstacle, or a send that meets a full disk, has it look at once.
const PERIOD: Duration = Duration::from_secs(1);
/// How long a transfer may take; it usually takes about ten milliseconds.
const TRANSFER_WITHIN: Duration = Duration::from_secs(3);
/// The same for a transfer to a preferred leader, which only a preference calls for.
const PREFERRED_WITHIN: Duration = Duration::from_secs(1);
/// How long a voter may take to tell its rank.
const RANK_WITHIN: Duration = Duration::from_secs(2);

/// Runs until it is dropped.
pub(in crate::raft) async fn keep_handing_over(replica: Arc<RaftReplica>) {
    let mut preference = Preference::new(replica.preferred());
    let mut logged = None;
    loop {
        let due = replica.runtime.grid().after(replica.runtime.now(), PERIOD);
        let _ = tokio::time::timeout_at(due.into(), replica.succession.wanted.notified()).await;
        let cause = replica.review_obstacles();
        let status = replica.log.status().borrow().clone();
        let preferred = preference.target(replica.number, |node| lacks(&status, node), replica.runtime.now());
        let Some(obstacle) = cause else {
            logged = None;
            replica.succession.room.end(Search::None);
            if let Some(target) = preferred {
                replica.hand_over_to_preferred(target, &mut preference).await;
            }
            continue;
        };
        let moved = replica.hand_over_for_obstacle(obstacle).await;
        let is_stuck = !matches!(moved, Ok(true)) && !replica.has_room();
        replica.succession.room.end(if is_stuck { Search::NotFound } else { Search::None });
        match moved {
            Ok(true) => {}
            _ if logged.replace(obstacle) == Some(obstacle) => {}
            Ok(false) => {
                tracing::warn!("this machine is unhealthy: {obstacle}; no other replica would lead better")
            }
            Err(error) => {
                tracing::warn!(%error, "this machine is unhealthy: {obstacle}; leadership transfer has not succeeded yet")
            }
        }
    }
}

/// How many entries a voter lacks, as a leader that has begun its term knows it.
fn lacks(status: &Status, node: u64) -> Option<u64> {
    let leads = status.role == Role::Leader && status.ready;
    let peer = status.peers.iter().find(|peer| leads && peer.node == node && peer.is_voter)?;
    Some(status.last.unwrap_or(0).saturating_sub(peer.matched?))
}

impl RaftReplica {
    /// How often this replica began a transfer to a preferred leader.
    pub fn preferred_transfers(&self) -> u64 {
        self.succession.preferred_transfers.load(Ordering::Relaxed)
    }

    /// Returns whether another voter has taken over.
    async fn hand_over_for_obstacle(&self, obstacle: Obstacle) -> Result<bool, GroupError> {
        let status = self.log.status().borrow().clone();
        let voters = || status.peers.iter().filter(|peer| peer.is_voter);
        let is_near =
            |peer: &&PeerStatus| peer.node != self.number && check_target(&status, peer.node).is_ok();
        let ask = |peer: &PeerStatus| {
            let PeerStatus { node, matched, .. } = *peer;
            async move { (node, self.rank_of(node).await, matched) }
        };
        let mut asked: FuturesUnordered<_> = voters().filter(is_near).map(ask).collect();
        let mut others = Vec::new();
        let mut targets = Vec::new();
        while let Some((node, rank, matched)) = asked.next().await {
            // A voter with a full disk cannot catch up during a transfer.
            if rank > Rank::ServesReads || matched >= status.last {
                others.push((node, rank));
            }
            targets = successors(Some(obstacle), false, &others, Quorum::of(voters().count()));
            // A silent voter must not delay the usual transfer.
            if targets.first().is_some_and(|(_, rank)| *rank >= Rank::Healthy) {
                break;
            }
        }
        let mut outcome = Ok(false);
        for (target, _) in targets {
            match self.transfer_leadership(Some(target), TRANSFER_WITHIN).await {
                Ok(()) => return Ok(true),
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    async fn hand_over_to_preferred(&self, target: u64, preference: &mut Preference) {
        // A replica that died while nothing was sent also counts as near, so the target itself must confirm its rank.
        if self.rank_of(target).await < Rank::Preferred {
            return tracing::debug!(target, "the preferred leader cannot lead now");
        }
        preference.note_try(self.runtime.now());
        self.succession.preferred_transfers.fetch_add(1, Ordering::Relaxed);
        match self.transfer_leadership(Some(target), PREFERRED_WITHIN).await {
            Ok(()) => tracing::info!(target, "transferred leadership to the preferred replica"),
            Err(error) => {
                tracing::warn!(target, %error, "leadership transfer to the preferred replica failed")
            }
        }
    }

    /// Asks another member for its rank. Its broker has to answer too, because its log runs on while the network threads hang.
    async fn rank_of(&self, node: u64) -> Rank {
        let (fitness, is_healthy) =
            tokio::join!(biased; self.fitness_of(node, RANK_WITHIN), self.log.is_healthy(node));
        match fitness.filter(|_| *self.succession.deposed.lock() != Some(node)) {
            Some(fitness) if fitness.can_serve && is_healthy => rank(None, self.preferred().contains(&node)),
            Some(fitness) if fitness.can_serve => Rank::Unhealthy,
            Some(fitness) if fitness.can_serve_reads => Rank::ServesReads,
            Some(_) | None => Rank::Unfit,
        }
    }
}
