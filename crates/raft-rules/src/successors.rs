//! Which voter takes over from a leader that steps down (docs/adr/0030).
//!
//! Always true: without a command, a leader that could stay hands over only to a higher rank. So the leadership does not swing between
//! replicas with the same trouble.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::preference::NEAR_ENTRIES_MAX;
use crate::{Obstacle, Quorum, Rank, rank};

/// A voter that lacks more entries cannot catch up during a transfer. Source: DLedger's `maxLeadershipTransferWaitIndex`.
const LAG_ENTRIES_MAX: u64 = 1_000;

/// Why a leader steps down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// Its process is about to stop.
    Stopping,
    /// An operator has asked for it.
    Command,
    /// A replica that `preferredLeaderIds` names is due to lead.
    Preference,
    /// It has this obstacle.
    Obstacle(Obstacle),
    /// It cannot raise the group's version, and a member of an earlier release may serve at the present one.
    OldVersion,
}

/// What a member says about how well it would lead.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Fitness {
    /// How many bytes it lacks at the start of the group's log.
    pub missing_bytes: u64,
    /// By how much its clock is ahead of the group's time; 0 if it is right.
    pub clock_ahead_ms: i64,
    /// Whether its rank is unhealthy or better.
    pub can_serve: bool,
    /// Whether its rank is above unfit.
    pub can_serve_reads: bool,
}

/// Another voter, as its leader knows it.
#[derive(Debug, Clone, Copy, Default)]
pub struct Candidate {
    /// Its number.
    pub node: u64,
    /// How many of the leader's entries it lacks.
    pub lag_entries: u64,
    /// `None` if it has not responded.
    pub fitness: Option<Fitness>,
    /// Whether it has said that it has no obstacle.
    pub is_healthy: bool,
    /// Whether `preferredLeaderIds` names it.
    pub is_preferred: bool,
}

impl Candidate {
    /// A voter that has every entry, and of which only the rank is known.
    pub fn of_rank(node: u64, rank: Rank) -> Self {
        let (can_serve, can_serve_reads) = (rank >= Rank::Unhealthy, rank >= Rank::ServesReads);
        Self {
            node,
            lag_entries: 0,
            fitness: Some(Fitness { missing_bytes: 0, clock_ahead_ms: 0, can_serve, can_serve_reads }),
            is_healthy: rank >= Rank::Healthy,
            is_preferred: rank == Rank::Preferred,
        }
    }

    /// Whether it lacks too many entries to lead: no request is served while a successor catches up.
    pub fn is_far_behind(&self) -> bool {
        self.lag_entries > LAG_ENTRIES_MAX
    }

    /// Whether it would take over at once, and have no reason to hand over again.
    pub fn is_ideal(&self) -> bool {
        self.serves_at_once() && self.rank() >= Rank::Healthy
    }

    /// Why a leader of the rank `own` refuses an operator's transfer to this voter, and what to do about it. An unhealthy voter is
    /// accepted, because that is often only a doubt which would not cost it the leadership.
    pub fn refusal(&self, own: Rank) -> Option<String> {
        Some(match self.fitness {
            _ if self.is_far_behind() => {
                format!("it is {} entries behind. Wait until it has caught up", self.lag_entries)
            }
            None => "it does not respond. Start it, or name another voter".to_owned(),
            Some(Fitness { missing_bytes: bytes @ 1.., .. }) => {
                format!("it lacks {bytes} bytes of its group's log. Wait until it has fetched them")
            }
            Some(Fitness { clock_ahead_ms: ms, .. }) if ms != 0 => {
                format!("its clock differs from those of its group by {ms} ms. Synchronize it")
            }
            Some(Fitness { can_serve_reads: false, .. }) => {
                "its rank is unfit. Run mqadmin raftStatus, which prints its obstacle".to_owned()
            }
            Some(Fitness { can_serve: false, .. }) if own > Rank::ServesReads => {
                "its disk is full. Free space there, or name another voter".to_owned()
            }
            Some(_) => return None,
        })
    }

    fn rank(&self) -> Rank {
        match self.fitness.filter(|_| !self.is_far_behind()) {
            Some(fitness) if fitness.can_serve && self.is_healthy => rank(None, self.is_preferred),
            Some(fitness) if fitness.can_serve => Rank::Unhealthy,
            // A voter with a full disk cannot catch up during a transfer.
            Some(fitness) if fitness.can_serve_reads && self.lag_entries == 0 => Rank::ServesReads,
            Some(_) | None => Rank::Unfit,
        }
    }

    fn serves_at_once(&self) -> bool {
        self.rank() >= Rank::Unhealthy && self.lag_entries <= NEAR_ENTRIES_MAX
    }

    /// The rank decides among the voters that keep up, and then the longer log.
    fn merit(&self) -> impl Ord + use<> {
        (self.serves_at_once(), self.rank(), self.fitness.is_some(), Reverse(self.lag_entries), self.node)
    }
}

/// The voters to which a leader of the rank `own` offers the leadership, one after the other.
pub fn successors(reason: Reason, own: Rank, others: &[Candidate], quorum: Quorum) -> Vec<Candidate> {
    let healthy = others.iter().filter(|other| other.rank() >= Rank::Healthy).count();
    let is_suitable = |other: &Candidate| match reason {
        // Any leader is better than none.
        Reason::Stopping => true,
        Reason::Command => other.refusal(own).is_none(),
        Reason::Preference => other.rank() == Rank::Preferred,
        // Each commit would wait for this disk under any leader, and so would the election.
        Reason::Obstacle(Obstacle::SlowDisk) if !quorum.is_met_by(healthy) => false,
        Reason::Obstacle(obstacle) => other.rank() > rank(Some(obstacle), false),
        Reason::OldVersion => !other.is_far_behind(),
    };
    let mut suitable = Vec::from_iter(others.iter().copied().filter(is_suitable));
    suitable.sort_by_key(|other| Reverse(other.merit()));
    if !matches!(reason, Reason::Obstacle(_)) {
        // A stop and a command have the time for one transfer.
        suitable.truncate(1);
    }
    suitable
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Obstacle::{FullDisk, HangingDisk, IncompleteLog, SlowDisk, Stalls};
    use crate::Rank::*;

    fn voter(rank: Rank) -> Candidate {
        Candidate::of_rank(0, rank)
    }

    fn behind(lag_entries: u64, rank: Rank) -> Candidate {
        Candidate { lag_entries, ..voter(rank) }
    }

    /// The successors of a healthy leader among the nodes 1 and 2 of a group of three.
    fn after(reason: Reason, others: &[Candidate]) -> Vec<u64> {
        let others = Vec::from_iter((1..).zip(others).map(|(node, other)| Candidate { node, ..*other }));
        successors(reason, Healthy, &others, Quorum::of(3)).iter().map(|other| other.node).collect()
    }

    fn after_obstacle(obstacle: Obstacle, others: &[Rank]) -> Vec<u64> {
        after(Reason::Obstacle(obstacle), &Vec::from_iter(others.iter().copied().map(voter)))
    }

    #[test]
    fn a_leader_hands_over_to_a_higher_rank_and_never_to_its_own() {
        assert_eq!(after_obstacle(IncompleteLog, &[Unfit, ServesReads]), [2]);
        assert_eq!(after_obstacle(FullDisk, &[Unhealthy, Healthy]), [2, 1]);
        assert_eq!(after_obstacle(FullDisk, &[ServesReads, ServesReads]), []);
        assert_eq!(after_obstacle(Stalls, &[Unhealthy, Healthy]), [2]);
        assert_eq!(after(Reason::Preference, &[voter(Healthy), voter(Preferred)]), [2]);
        assert_eq!(after(Reason::Preference, &[voter(Healthy)]), []);
    }

    #[test]
    fn a_slow_leader_hands_over_only_if_the_others_are_a_healthy_majority() {
        assert_eq!(after_obstacle(SlowDisk, &[Healthy, Preferred]), [2, 1]);
        assert_eq!(after_obstacle(SlowDisk, &[Healthy, Unhealthy]), []);
        assert_eq!(after_obstacle(SlowDisk, &[Preferred]), []);
        assert_eq!(after_obstacle(HangingDisk, &[Unhealthy]), [1]);
    }

    #[test]
    fn the_rank_counts_before_the_longer_log_for_every_reason() {
        for reason in [Reason::Stopping, Reason::Command, Reason::OldVersion, Reason::Obstacle(HangingDisk)] {
            let first = |others: [Candidate; 2]| after(reason, &others)[0];
            for worse in [voter(Unhealthy), voter(ServesReads), voter(Unfit), Candidate::default()] {
                assert_eq!(first([behind(3, Healthy), worse]), 1, "{reason:?}: {worse:?}");
            }
            assert_eq!(first([voter(Healthy), behind(3, Healthy)]), 1);
            assert_eq!(first([behind(3, Preferred), voter(Healthy)]), 1);
            assert_eq!(first([voter(Unhealthy), behind(500, Preferred)]), 1, "requests would wait");
        }
    }

    #[test]
    fn a_stopping_leader_hands_over_to_any_voter_and_a_command_does_not() {
        for bad in [voter(ServesReads), voter(Unfit), behind(5_000, Healthy), Candidate::default()] {
            assert_eq!(after(Reason::Stopping, &[bad]), [1]);
            assert_eq!(after(Reason::Command, &[bad]), []);
        }
        assert_eq!(after(Reason::Stopping, &[voter(Unfit), Candidate::default()]), [1]);
        assert_eq!(voter(ServesReads).refusal(ServesReads), None, "the leader's disk is full too");
    }

    #[test]
    fn a_voter_with_a_full_disk_needs_every_entry() {
        assert_eq!(after(Reason::Obstacle(IncompleteLog), &[behind(1, ServesReads)]), []);
    }
}
