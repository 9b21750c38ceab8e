//! Decides what happens to a store when several replicas bootstrap a group at once
//! (docs/design/membership.md#bootstrap).
//!
//! Each bootstrapper writes a first entry that names the stores it has reached, and Raft's election picks one of these
//! entries. The winner's entry may not name a loser's store. That loser must still be able to join, while a store of
//! another group must not.

/// What a non-empty log holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogContent {
    /// Only the initial membership and the blank entries that start terms, all written by this replica and not known to
    /// be committed.
    OwnBootstrap,
    /// Only bootstrap entries, but some are committed or were copied from a leader.
    SharedBootstrap,
    /// Any other entry, or the records of a classic store.
    Data,
}

impl LogContent {
    /// Whether this store may vote for, and follow, a member whose store its own log does not name. That member must know this store.
    pub fn accepts_contender(self) -> bool {
        self != Self::Data
    }

    /// Whether this store reveals its identity to a leader that does not know it, so that the leader's log replaces its
    /// own. That is safe only if it never acknowledged an entry, which a log that has lost entries cannot prove.
    pub fn may_be_overwritten(self, is_missing_entries: bool) -> bool {
        self == Self::OwnBootstrap && !is_missing_entries
    }
}
