//! What becomes of a store when several replicas found a group at once (docs/design/membership.md#bootstrap).
//!
//! Each founder writes a first entry that names the stores which it has met, and Raft's election decides between these entries. The
//! winner and a loser may not have met. The loser must still join, and a store of another group must not.

/// What a log with at least one entry holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogContent {
    /// The first members and the blank entries that begin terms, all written by this replica. None is known to be committed.
    OwnBootstrap,
    /// The same kinds of entries, but some are committed, or were copied from a leader.
    SharedBootstrap,
    /// Any other entry, or the records of a classic store.
    Data,
}

impl LogContent {
    /// Whether this store may vote for, and follow, a member whose store its own log does not name. That member must know this store.
    pub fn accepts_contender(self) -> bool {
        self != Self::Data
    }

    /// Whether this store tells its identity to a leader that does not know it, so that the leader's log replaces this one. Only a
    /// store that never acknowledged an entry does. After a loss of entries, the log is no proof of that.
    pub fn may_be_overwritten(self, is_missing_entries: bool) -> bool {
        self == Self::OwnBootstrap && !is_missing_entries
    }
}
