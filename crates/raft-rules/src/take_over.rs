//! Decides whether one replica's store (its data) may take over its Raft group, as `mqbroker --beginNewGroup` does. A take-over
//! starts a new *generation* with that store as the only member, and *retires* the others: they can never rejoin.

use thiserror::Error;

use crate::Quorum;
use crate::identity::LogEnd;

/// Another member that responds, with the store that the membership lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SurvivingMember {
    /// The Raft node id.
    pub node: u64,
    /// Whether the member is a voter.
    pub is_voter: bool,
    /// The member's last entry, if reported.
    pub last: Option<LogEnd>,
}

/// What a stopped replica has learned by polling its group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TakeOverFacts {
    /// How many voters the group has.
    pub voters: usize,
    /// Whether this store is a voter.
    pub is_voter: bool,
    /// Whether this store is a backup, which is older than its group on purpose.
    pub is_backup: bool,
    /// This store's last entry; `None` if its log is corrupt.
    pub last: Option<LogEnd>,
    /// The members that respond.
    pub survivors: Vec<SurvivingMember>,
    /// The generation that has superseded this store's.
    pub superseded_by: Option<u64>,
    /// A generation that the name servers know, if it is later than this store's.
    pub later_known_generation: Option<u64>,
    /// A survivor that has the segment before this store's first one.
    pub node_with_older_segments: Option<u64>,
}

/// Why a take-over is unsafe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "the error texts document the variants")]
pub enum TakeOverRefusalReason {
    #[error(
        "the group has a live majority ({alive} of {voters} voters) when this replica runs, and --force would retire the others for good"
    )]
    LiveMajority { alive: usize, voters: usize },
    #[error(
        "n{node} responds, and its log is more recent (at least up to entry {remote_index}, this one up to entry {local_index}): --force would discard \
         its entries"
    )]
    BetterSurvivor { node: u64, remote_index: u64, local_index: u64 },
    #[error(
        "n{node} responds, and has older segments that this store is missing: run this replica until mqadmin raftStatus shows the same first \
         position for both, and repeat the command. --force discards those segments"
    )]
    Incomplete { node: u64 },
    #[error(
        "the log is corrupt at {position}, and n{node} responds: start this replica so that it repairs its log, and repeat the \
         command. --force --salvage discards the corrupt entries"
    )]
    Corrupt { node: u64, position: u64 },
    #[error(
        "generation {generation} has taken the group over: move this store away, and start the replica, so that it joins. \
         --rescue makes the store a separate group, so that its messages can be read"
    )]
    Superseded { generation: u64 },
    #[error(
        "--rescue needs a retired store, and no member has reported a take-over: run this replica until mqadmin raftStatus says that it \
         is retired"
    )]
    NotRetired,
    #[error(
        "the name servers know generation {generation}, which is later than this store's: start its replicas, or run the command on \
         one of them. --force discards its messages, and retires it for good"
    )]
    Outdated { generation: u64 },
    #[error(
        "this store is a backup, and n{node} of its dLegerPeers runs: stop all replicas, or correct dLegerPeers in a rehearsal. --force \
         retires them for good"
    )]
    BackupWithLiveMember { node: u64 },
}

impl TakeOverFacts {
    /// Decides whether the store may take over without `--force`.
    pub fn may_take_over(&self) -> Result<(), TakeOverRefusalReason> {
        if let Some(generation) = self.superseded_by {
            return Err(TakeOverRefusalReason::Superseded { generation });
        }
        if self.is_backup {
            // One live member may form a majority with the store that the backup was copied from.
            return self.survivors.first().map_or(Ok(()), |&SurvivingMember { node, .. }| {
                Err(TakeOverRefusalReason::BackupWithLiveMember { node })
            });
        }
        if let Some(generation) = self.later_known_generation {
            return Err(TakeOverRefusalReason::Outdated { generation });
        }
        let others = self.survivors.iter().filter(|survivor| survivor.is_voter).count();
        // Count this replica too: it only has to be started.
        let alive = others + usize::from(self.is_voter);
        if others > 0 && Quorum::for_voters(self.voters).is_met_by(alive) {
            return Err(TakeOverRefusalReason::LiveMajority { alive, voters: self.voters });
        }
        let best = self.survivors.iter().filter_map(|survivor| Some((survivor.last?, survivor.node))).max();
        match (best, self.last) {
            (Some((remote, node)), Some(own)) if remote > own => Err(TakeOverRefusalReason::BetterSurvivor {
                node,
                remote_index: remote.index,
                local_index: own.index,
            }),
            _ => self
                .node_with_older_segments
                .map_or(Ok(()), |node| Err(TakeOverRefusalReason::Incomplete { node })),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end(index: u64) -> Option<LogEnd> {
        Some(LogEnd { term: 1, node: 0, index })
    }

    /// A voter of three with ten entries, and the survivors: whether each votes, and its last index.
    fn facts(survivors: &[(bool, u64)]) -> TakeOverFacts {
        let survivors = survivors.iter().zip(1..).map(|(&(is_voter, index), node)| SurvivingMember {
            node,
            is_voter,
            last: end(index),
        });
        TakeOverFacts {
            voters: 3,
            is_voter: true,
            last: end(10),
            survivors: survivors.collect(),
            ..TakeOverFacts::default()
        }
    }

    #[test]
    fn a_take_over_is_refused_if_a_majority_or_a_more_recent_survivor_runs() {
        assert_eq!(facts(&[]).may_take_over(), Ok(()));
        assert_eq!(TakeOverFacts { voters: 1, ..facts(&[(false, 10)]) }.may_take_over(), Ok(()));
        assert_eq!(
            facts(&[(true, 5)]).may_take_over(),
            Err(TakeOverRefusalReason::LiveMajority { alive: 2, voters: 3 })
        );
        assert_eq!(TakeOverFacts { is_voter: false, ..facts(&[(true, 5)]) }.may_take_over(), Ok(()));
        let better = TakeOverRefusalReason::BetterSurvivor { node: 2, remote_index: 11, local_index: 10 };
        assert_eq!(facts(&[(false, 9), (false, 11)]).may_take_over(), Err(better));
    }

    #[test]
    fn only_a_backup_supersedes_a_later_generation_that_the_name_servers_know() {
        let outdated = TakeOverFacts { later_known_generation: Some(7), ..facts(&[]) };
        assert_eq!(outdated.may_take_over(), Err(TakeOverRefusalReason::Outdated { generation: 7 }));
        assert_eq!(TakeOverFacts { is_backup: true, ..outdated }.may_take_over(), Ok(()));
    }

    #[test]
    fn a_backup_is_refused_if_any_member_runs() {
        for is_voter in [true, false] {
            let backup = TakeOverFacts { is_backup: true, ..facts(&[(is_voter, 5)]) };
            assert_eq!(backup.may_take_over(), Err(TakeOverRefusalReason::BackupWithLiveMember { node: 1 }));
        }
    }
}
