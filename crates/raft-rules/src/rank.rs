//! Which replica should lead (docs/adr/0030). A replica has the rank of its worst obstacle, and a leader hands over to a higher rank.
//! The right to vote is a separate matter.

use std::cmp::Reverse;
use std::fmt;

use crate::Quorum;

/// How well a replica would lead, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// It would serve nothing.
    Unfit,
    /// It would serve consumers, and refuse messages.
    ServesReads,
    /// It would serve everything, but badly.
    Unhealthy,
    /// Nothing speaks against it.
    Healthy,
    /// It is healthy, and `preferredLeaderIds` names it.
    Preferred,
}

/// What speaks against a replica as the leader, from worst to least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[expect(missing_docs, reason = "the texts say it")]
pub enum Obstacle {
    #[error("a sync of its log has hung for seconds")]
    HangingDisk,
    #[error("it is stopping")]
    Stopping,
    #[error("it is a standby")]
    Standby,
    #[error("it may lack entries, and has no vote until that is settled")]
    NoVote,
    #[error("its queues or tables differ from those of another replica")]
    Diverged,
    #[error("it lacks the first segments of its group's log")]
    IncompleteLog,
    #[error("a name server knows its broker name as that of another group")]
    Refused,
    #[error("its disk is full")]
    FullDisk,
    #[error("its disk cannot read a part of the log")]
    UnreadableLog,
    #[error("its clock differs from those of its group")]
    WrongClock,
    #[error("its disk is short of space, while those of the majority are not")]
    ShortOfSpace,
    #[error("its syncs are slow")]
    SlowDisk,
    #[error("its process often gets no processor or no memory")]
    Stalls,
}

/// The rank of a replica with this worst obstacle.
pub fn rank(obstacle: Option<Obstacle>, is_preferred: bool) -> Rank {
    use Obstacle::*;
    match obstacle {
        Some(HangingDisk | Stopping | Standby | NoVote | Diverged | IncompleteLog | Refused) => Rank::Unfit,
        Some(FullDisk) => Rank::ServesReads,
        Some(UnreadableLog | WrongClock | ShortOfSpace | SlowDisk | Stalls) => Rank::Unhealthy,
        None if is_preferred => Rank::Preferred,
        None => Rank::Healthy,
    }
}

/// The other voters to which a leader with this obstacle hands over, the best first. `others` has those that keep up with its log.
pub fn successors(
    obstacle: Option<Obstacle>,
    is_preferred: bool,
    others: &[(u64, Rank)],
    quorum: Quorum,
) -> Vec<(u64, Rank)> {
    let healthy = others.iter().filter(|(_, rank)| *rank >= Rank::Healthy).count();
    if obstacle == Some(Obstacle::SlowDisk) && !quorum.is_met_by(healthy) {
        // Each commit would wait for this disk under any leader, and so would the election.
        return Vec::new();
    }
    let own = rank(obstacle, is_preferred);
    let mut better = Vec::from_iter(others.iter().copied().filter(|(_, rank)| *rank > own));
    better.sort_by_key(|(_, rank)| Reverse(*rank));
    better
}

impl Obstacle {
    /// The reasons by which handovers are counted.
    pub const REASONS: [&str; 7] =
        ["full_disk", "unreadable_log", "clock_jump", "stalls", "slow_disk", "incomplete_log", "refused"];

    /// Which of [`Self::REASONS`] this is.
    pub fn reason(self) -> Option<&'static str> {
        match self {
            Self::FullDisk | Self::ShortOfSpace => Some("full_disk"),
            Self::UnreadableLog => Some("unreadable_log"),
            Self::WrongClock => Some("clock_jump"),
            Self::Stalls => Some("stalls"),
            Self::HangingDisk | Self::SlowDisk => Some("slow_disk"),
            Self::IncompleteLog => Some("incomplete_log"),
            Self::Refused => Some("refused"),
            Self::Stopping | Self::Standby | Self::NoVote | Self::Diverged => None,
        }
    }
}

impl fmt::Display for Rank {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unfit => "unfit",
            Self::ServesReads => "serves reads",
            Self::Unhealthy => "unhealthy",
            Self::Healthy => "healthy",
            Self::Preferred => "preferred",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Obstacle::*;
    use super::Rank::*;
    use super::*;

    /// The successors among the nodes 1 and 2 of a group of three.
    fn after(obstacle: Option<Obstacle>, is_preferred: bool, others: &[Rank]) -> Vec<u64> {
        let others = Vec::from_iter((1..).zip(others.iter().copied()));
        successors(obstacle, is_preferred, &others, Quorum::of(3)).into_iter().map(|(node, _)| node).collect()
    }

    #[test]
    fn a_leader_hands_over_to_a_higher_rank_and_never_to_its_own() {
        assert_eq!(after(Some(IncompleteLog), false, &[Unfit, ServesReads]), [2]);
        assert_eq!(after(Some(FullDisk), true, &[Unhealthy, Healthy]), [2, 1]);
        assert_eq!(after(Some(FullDisk), false, &[ServesReads, ServesReads]), []);
        assert_eq!(after(Some(Stalls), false, &[Unhealthy, Healthy]), [2]);
        assert_eq!(after(None, false, &[Healthy, Preferred]), [2]);
        assert_eq!(after(None, true, &[Healthy, Preferred]), []);
    }

    #[test]
    fn a_slow_leader_hands_over_only_if_the_others_are_a_healthy_majority() {
        assert_eq!(after(Some(SlowDisk), false, &[Healthy, Preferred]), [2, 1]);
        assert_eq!(after(Some(SlowDisk), false, &[Healthy, Unhealthy]), []);
        assert_eq!(after(Some(SlowDisk), false, &[Preferred]), []);
        assert_eq!(after(Some(HangingDisk), false, &[Unhealthy]), [1]);
    }
}
