//! Decides what happens to a replica's store when several replicas bootstrap a Raft group at once
//! (docs/design/membership.md#bootstrap).
//!
//! Each bootstrapper writes a first entry that lists the ids of the stores it reached, and Raft's election picks one of these
//! entries. The winner's entry may omit a loser's store. That loser must still be able to join, while a store of another group
//! must not.

/// What a non-empty log holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogContent {
    /// Only the initial membership and the blank entries that start terms, all written by this replica and not known to
    /// be committed.
    OwnBootstrap,
    /// Only bootstrap entries, but some are committed or were copied from a leader.
    SharedBootstrap,
    /// Any other entry, or messages stored without Raft.
    Data,
}

impl LogContent {
    /// Whether this store may vote for, and follow, a member whose store id is not in its log. That member must know this store's
    /// id.
    pub fn accepts_competing_bootstrapper(self) -> bool {
        self != Self::Data
    }

    /// Whether this store reveals its id to an unknown leader, whose log then replaces its own. That is safe only if the store
    /// never acknowledged an entry, which it cannot prove after losing entries.
    pub fn may_be_overwritten(self, is_missing_entries: bool) -> bool {
        self == Self::OwnBootstrap && !is_missing_entries
    }
}
