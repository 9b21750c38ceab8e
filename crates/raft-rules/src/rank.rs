//! Ranks replicas as leaders (docs/design/replication.md#who-should-lead). A replica's worst [`LeaderObstacle`] determines its
//! rank, and some obstacles keep a leader from serving. The right to vote is a separate matter.
//!
//! A *standby* is a replica that never votes. The *group version* is that of the log's format.

use std::fmt;

/// How well a replica would lead, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaderRank {
    /// Would serve nothing.
    Unfit,
    /// Would serve consumers, but reject sends.
    ServesReads,
    /// Would serve everything, but badly.
    Unhealthy,
    /// Has no obstacle that lowers its rank.
    Healthy,
    /// Healthy, and in `preferredLeaderIds`.
    Preferred,
}

/// A reason why a replica should not lead, from most to least severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[expect(missing_docs, reason = "the error texts document the variants")]
pub enum LeaderObstacle {
    #[error("a sync of its log has hung for seconds")]
    HangingDisk,
    #[error("it is stopping")]
    Stopping,
    #[error("it is a standby")]
    Standby,
    #[error("it may be missing entries, and has no vote until its log is confirmed")]
    NoVote,
    #[error("its queues or metadata differ from those of another replica")]
    Diverged,
    #[error("it is missing the first segments of its group's log")]
    IncompleteLog,
    #[error("a name server has assigned its broker name to another group")]
    BrokerNameTaken,
    #[error("its disk is full")]
    FullDisk,
    #[error("its disk cannot read a part of the log")]
    UnreadableLog,
    #[error("its clock differs from those of its group")]
    WrongClock,
    #[error("its disk is low on space, while those of the majority are not")]
    ShortOfSpace,
    #[error("its syncs are slow")]
    SlowDisk,
    #[error("its process is often starved of CPU or memory")]
    Stalls,
    #[error("a name server objects to its log or to its group")]
    NameServerObjects,
    #[error("its group version is too old for this release")]
    OldVersion,
    #[error("it has not compared its clock with those of its group yet")]
    UncheckedClock,
    #[error("it has not compared its queues and metadata with those of its group yet")]
    UncheckedState,
}

/// The rank of a replica with this worst obstacle.
pub fn rank(obstacle: Option<LeaderObstacle>, is_preferred: bool) -> LeaderRank {
    use LeaderObstacle::*;
    match obstacle {
        Some(HangingDisk | Stopping | Standby | NoVote | Diverged | IncompleteLog | BrokerNameTaken) => {
            LeaderRank::Unfit
        }
        Some(FullDisk) => LeaderRank::ServesReads,
        Some(UnreadableLog | WrongClock | ShortOfSpace | SlowDisk | Stalls) => LeaderRank::Unhealthy,
        // These would affect any other leader too, or clear quickly.
        Some(NameServerObjects | OldVersion | UncheckedClock | UncheckedState) | None => {
            if is_preferred {
                LeaderRank::Preferred
            } else {
                LeaderRank::Healthy
            }
        }
    }
}

impl LeaderObstacle {
    /// The `reason` labels of the metric that counts leadership transfers.
    pub const REASON_LABELS: [&str; 7] =
        ["full_disk", "unreadable_log", "clock_jump", "stalls", "slow_disk", "incomplete_log", "refused"];

    /// Whether a leader with this obstacle serves no request. With any other one it serves until a successor takes over.
    pub fn stops_service(self) -> bool {
        use LeaderObstacle::*;
        match self {
            Diverged | IncompleteLog | NameServerObjects | OldVersion | UncheckedClock | UncheckedState => {
                true
            }
            HangingDisk | Stopping | Standby | NoVote | BrokerNameTaken => false,
            FullDisk | UnreadableLog | WrongClock | ShortOfSpace | SlowDisk | Stalls => false,
        }
    }

    /// Whether another replica may lead better than one with this obstacle.
    pub fn lowers_rank(self) -> bool {
        rank(Some(self), false) < LeaderRank::Healthy
    }

    /// This obstacle's label in [`Self::REASON_LABELS`].
    pub fn reason(self) -> Option<&'static str> {
        match self {
            Self::FullDisk | Self::ShortOfSpace => Some("full_disk"),
            Self::UnreadableLog => Some("unreadable_log"),
            Self::WrongClock => Some("clock_jump"),
            Self::Stalls => Some("stalls"),
            Self::HangingDisk | Self::SlowDisk => Some("slow_disk"),
            Self::IncompleteLog => Some("incomplete_log"),
            Self::BrokerNameTaken => Some("refused"),
            Self::Stopping | Self::Standby | Self::NoVote | Self::Diverged => None,
            Self::NameServerObjects | Self::OldVersion | Self::UncheckedClock | Self::UncheckedState => None,
        }
    }
}

impl fmt::Display for LeaderRank {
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
