//! Chooses the voter that takes over from a leader that steps down (docs/design/replication.md#who-should-lead).
//!
//! Invariant: except on request, a leader that could stay transfers only to a higher [`LeaderRank`]. So leadership does not flap
//! between replicas with the same problem.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::leader_preference::CAUGHT_UP_LAG_MAX;
use crate::{LeaderObstacle, LeaderRank, Quorum, rank};

/// A voter that lags by more entries cannot catch up during a transfer. Source: DLedger's
/// `maxLeadershipTransferWaitIndex`.
const LAG_ENTRIES_MAX: u64 = 1_000;

/// Why a leader steps down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransferReason {
    /// The process is about to stop.
    Stopping,
    /// An operator has requested the transfer.
    Command,
    /// A replica that `preferredLeaderIds` names is due to lead.
    Preference,
    /// The leader has a problem, such as a full or slow disk.
    Obstacle(LeaderObstacle),
    /// The group's format version is too old for this leader, which cannot raise it. An earlier release may serve at it.
    OldVersion,
}

/// A member's own report of how well it would lead.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct LeaderFitness {
    /// The bytes missing at the start of the group's log.
    pub missing_bytes: u64,
    /// How far the member's clock is ahead of the group's time; 0 if it is right.
    pub clock_ahead_ms: i64,
    /// Whether the rank is `Unhealthy` or better.
    pub can_serve: bool,
    /// Whether the rank is above `Unfit`.
    pub can_serve_reads: bool,
}

/// Another voter, as its leader knows it.
#[derive(Debug, Clone, Copy, Default)]
pub struct TransferCandidate {
    /// The Raft node id.
    pub node: u64,
    /// The lag behind the leader, in entries.
    pub lag_entries: u64,
    /// `None` if it has not responded.
    pub fitness: Option<LeaderFitness>,
    /// Whether the voter has reported no obstacle.
    pub is_healthy: bool,
    /// Whether `preferredLeaderIds` names it.
    pub is_preferred: bool,
}

impl TransferCandidate {
    /// A fully caught-up voter with this rank.
    pub fn with_rank(node: u64, rank: LeaderRank) -> Self {
        let (can_serve, can_serve_reads) = (rank >= LeaderRank::Unhealthy, rank >= LeaderRank::ServesReads);
        Self {
            node,
            lag_entries: 0,
            fitness: Some(LeaderFitness { missing_bytes: 0, clock_ahead_ms: 0, can_serve, can_serve_reads }),
            is_healthy: rank >= LeaderRank::Healthy,
            is_preferred: rank == LeaderRank::Preferred,
        }
    }

    /// Whether the voter lags too far to lead: no request is served while a successor catches up.
    pub fn is_far_behind(&self) -> bool {
        self.lag_entries > LAG_ENTRIES_MAX
    }

    /// Whether the voter could take over at once, with no reason to transfer again.
    pub fn is_healthy_and_caught_up(&self) -> bool {
        self.can_serve_immediately() && self.rank() >= LeaderRank::Healthy
    }

    /// Why a leader of `leader_rank` refuses an operator's transfer to this voter, and what to do about it. An unhealthy voter is
    /// accepted, because its obstacle is often too mild to make it step down again.
    pub fn refusal(&self, leader_rank: LeaderRank) -> Option<String> {
        Some(match self.fitness {
            _ if self.is_far_behind() => {
                format!("it is {} entries behind. Wait until it has caught up", self.lag_entries)
            }
            None => "it does not respond. Start it, or name another voter".to_owned(),
            Some(LeaderFitness { missing_bytes: bytes @ 1.., .. }) => {
                format!("it is missing {bytes} bytes of its group's log. Wait until it has fetched them")
            }
            Some(LeaderFitness { clock_ahead_ms: ms, .. }) if ms != 0 => {
                format!("its clock differs from those of its group by {ms} ms. Synchronize it")
            }
            Some(LeaderFitness { can_serve_reads: false, .. }) => {
                "its rank is unfit. Run mqadmin raftStatus, which prints its obstacle".to_owned()
            }
            Some(LeaderFitness { can_serve: false, .. }) if leader_rank > LeaderRank::ServesReads => {
                "its disk is full. Free space there, or name another voter".to_owned()
            }
            Some(_) => return None,
        })
    }

    fn rank(&self) -> LeaderRank {
        match self.fitness.filter(|_| !self.is_far_behind()) {
            Some(fitness) if fitness.can_serve && self.is_healthy => rank(None, self.is_preferred),
            Some(fitness) if fitness.can_serve => LeaderRank::Unhealthy,
            // A voter with a full disk cannot catch up during a transfer.
            Some(fitness) if fitness.can_serve_reads && self.lag_entries == 0 => LeaderRank::ServesReads,
            Some(_) | None => LeaderRank::Unfit,
        }
    }

    fn can_serve_immediately(&self) -> bool {
        self.rank() >= LeaderRank::Unhealthy && self.lag_entries <= CAUGHT_UP_LAG_MAX
    }

    /// Orders the caught-up voters first, then by rank, then by log length.
    fn sort_key(&self) -> impl Ord + use<> {
        (
            self.can_serve_immediately(),
            self.rank(),
            self.fitness.is_some(),
            Reverse(self.lag_entries),
            self.node,
        )
    }
}

/// The voters to which a leader of `leader_rank` offers the leadership, in order.
pub fn successors(
    reason: TransferReason,
    leader_rank: LeaderRank,
    others: &[TransferCandidate],
    quorum: Quorum,
) -> Vec<TransferCandidate> {
    let healthy = others.iter().filter(|other| other.rank() >= LeaderRank::Healthy).count();
    let is_suitable = |other: &TransferCandidate| match reason {
        // Any leader is better than none.
        TransferReason::Stopping => true,
        TransferReason::Command => other.refusal(leader_rank).is_none(),
        TransferReason::Preference => other.rank() == LeaderRank::Preferred,
        // Without a healthy quorum, commits and the election would wait for this disk under any leader.
        TransferReason::Obstacle(LeaderObstacle::SlowDisk) if !quorum.is_met_by(healthy) => false,
        TransferReason::Obstacle(obstacle) => other.rank() > rank(Some(obstacle), false),
        TransferReason::OldVersion => !other.is_far_behind(),
    };
    let mut suitable = Vec::from_iter(others.iter().copied().filter(is_suitable));
    suitable.sort_by_key(|other| Reverse(other.sort_key()));
    if !matches!(reason, TransferReason::Obstacle(_)) {
        // Only a transfer because of an obstacle has time for several attempts.
        suitable.truncate(1);
    }
    suitable
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LeaderObstacle::{FullDisk, HangingDisk, IncompleteLog, SlowDisk, Stalls};
    use crate::LeaderRank::*;

    fn voter(rank: LeaderRank) -> TransferCandidate {
        TransferCandidate::with_rank(0, rank)
    }

    fn behind(lag_entries: u64, rank: LeaderRank) -> TransferCandidate {
        TransferCandidate { lag_entries, ..voter(rank) }
    }

    /// The successors of a healthy leader among the nodes 1 and 2 of a group of three.
    fn successors_for(reason: TransferReason, others: &[TransferCandidate]) -> Vec<u64> {
        let others =
            Vec::from_iter((1..).zip(others).map(|(node, other)| TransferCandidate { node, ..*other }));
        successors(reason, Healthy, &others, Quorum::for_voters(3)).iter().map(|other| other.node).collect()
    }

    fn successors_for_obstacle(obstacle: LeaderObstacle, others: &[LeaderRank]) -> Vec<u64> {
        successors_for(TransferReason::Obstacle(obstacle), &Vec::from_iter(others.iter().copied().map(voter)))
    }

    #[test]
    fn a_leader_transfers_to_a_higher_rank_and_never_to_an_equal_one() {
        assert_eq!(successors_for_obstacle(IncompleteLog, &[Unfit, ServesReads]), [2]);
        assert_eq!(successors_for_obstacle(FullDisk, &[Unhealthy, Healthy]), [2, 1]);
        assert_eq!(successors_for_obstacle(FullDisk, &[ServesReads, ServesReads]), []);
        assert_eq!(successors_for_obstacle(Stalls, &[Unhealthy, Healthy]), [2]);
        assert_eq!(successors_for(TransferReason::Preference, &[voter(Healthy), voter(Preferred)]), [2]);
        assert_eq!(successors_for(TransferReason::Preference, &[voter(Healthy)]), []);
    }

    #[test]
    fn a_slow_leader_transfers_only_if_the_others_are_a_healthy_majority() {
        assert_eq!(successors_for_obstacle(SlowDisk, &[Healthy, Preferred]), [2, 1]);
        assert_eq!(successors_for_obstacle(SlowDisk, &[Healthy, Unhealthy]), []);
        assert_eq!(successors_for_obstacle(SlowDisk, &[Preferred]), []);
        assert_eq!(successors_for_obstacle(HangingDisk, &[Unhealthy]), [1]);
    }

    #[test]
    fn the_rank_counts_before_the_longer_log_for_every_reason() {
        for reason in [
            TransferReason::Stopping,
            TransferReason::Command,
            TransferReason::OldVersion,
            TransferReason::Obstacle(HangingDisk),
        ] {
            let first = |others: [TransferCandidate; 2]| successors_for(reason, &others)[0];
            for worse in [voter(Unhealthy), voter(ServesReads), voter(Unfit), TransferCandidate::default()] {
                assert_eq!(first([behind(3, Healthy), worse]), 1, "{reason:?}: {worse:?}");
            }
            assert_eq!(first([voter(Healthy), behind(3, Healthy)]), 1);
            assert_eq!(first([behind(3, Preferred), voter(Healthy)]), 1);
            assert_eq!(first([voter(Unhealthy), behind(500, Preferred)]), 1, "requests would wait");
        }
    }

    #[test]
    fn a_stopping_leader_transfers_to_any_voter_and_a_command_does_not() {
        for bad in [voter(ServesReads), voter(Unfit), behind(5_000, Healthy), TransferCandidate::default()] {
            assert_eq!(successors_for(TransferReason::Stopping, &[bad]), [1]);
            assert_eq!(successors_for(TransferReason::Command, &[bad]), []);
        }
        assert_eq!(
            successors_for(TransferReason::Stopping, &[voter(Unfit), TransferCandidate::default()]),
            [1]
        );
        assert_eq!(voter(ServesReads).refusal(ServesReads), None, "the leader's disk is full too");
    }

    #[test]
    fn a_voter_with_a_full_disk_needs_every_entry() {
        assert_eq!(successors_for(TransferReason::Obstacle(IncompleteLog), &[behind(1, ServesReads)]), []);
    }
}
