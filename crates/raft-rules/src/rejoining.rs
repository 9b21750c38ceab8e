//! How a member that answers with another store becomes a voter again (docs/design/membership.md#who-owns-a-broker-name).
//!
//! A store has neither the vote nor the acknowledgements of the one before it. So to Raft it is another server: the group removes one
//! voter, and adds another.

/// A member, as the newest members in a log name it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordedMember {
    /// The identity of its store.
    pub store: u128,
    /// Whether it is in any set of voters. There are two while the voters change.
    pub has_vote: bool,
}

/// A change of the members. The leader makes it when the one before is committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RejoinStep {
    /// The member becomes a learner.
    RemoveVote,
    /// The member gets the store that answers. It is promoted like any learner.
    RecordStore,
}

impl RecordedMember {
    /// What the leader does next for a member that answers with this store.
    pub fn next_step(self, store: u128) -> Option<RejoinStep> {
        let step = if self.has_vote { RejoinStep::RemoveVote } else { RejoinStep::RecordStore };
        (store != self.store).then_some(step)
    }
}
