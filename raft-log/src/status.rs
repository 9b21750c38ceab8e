//! The status of the Raft log, as the broker sees it.

use std::time::Duration;

/// The role of this node in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Appends proposals, once [`Status::ready`] is set.
    Leader,
    /// Votes, and copies the log.
    Follower,
    /// Requests votes.
    Candidate,
    /// Copies the log without a vote, or belongs to no group yet.
    Learner,
    /// openraft stopped.
    Stopped,
}

/// A member, as the leader sees it; on other nodes `matched` is unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerStatus {
    /// The node.
    pub node: u64,
    /// The member's Raft address.
    pub address: String,
    /// Whether it votes.
    pub is_voter: bool,
    /// Whether it is a learner that is never promoted.
    pub is_standby: bool,
    /// The last index known to match on the member.
    pub matched: Option<u64>,
    /// Whether the member responds. A leader knows this for every member, others only for the leader.
    pub is_alive: Option<bool>,
}

/// Why this node takes no part in its group until an operator acts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exclusion {
    /// The group knows this node by another store id (the random id of its data): its disk was wiped or replaced. No leader has
    /// admitted it, because the others have no quorum.
    StoreReplaced,
    /// The group was formed without this node, which holds messages stored without Raft.
    HoldsRecords,
    /// There is a group, and this node is not a member of it.
    NotAMember,
    /// An operator has restarted the group from another store.
    Retired {
        /// The number of that restart; later ones are higher.
        generation: u64,
    },
}

/// Why a group may have lost entries that it had committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataLoss {
    /// A leader was elected with the vote of a member that was missing entries.
    PowerCut = 2,
    /// An operator started a new group from one store.
    Restore = 3,
}

/// The state of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// The role of this node.
    pub role: Role,
    /// The current term.
    pub term: u64,
    /// The leader, as far as known.
    pub leader: Option<u64>,
    /// Whether this node leads, has applied the first entry of its term, and knows every voter's store id: it accepts proposals,
    /// and what it has applied is up to date.
    pub ready: bool,
    /// Whether this node neither votes nor campaigns, because it is missing entries that it acknowledged.
    pub is_vote_suspended: bool,
    /// Why this node takes no part in its group, if an operator has to act.
    pub exclusion: Option<Exclusion>,
    /// The last committed index known here.
    pub committed: Option<u64>,
    /// The last applied index.
    pub applied: Option<u64>,
    /// Where the last applied entry ends: consumers may see everything below.
    pub applied_position: u64,
    /// The last index in the log.
    pub last: Option<u64>,
    /// Where the log ends.
    pub last_position: u64,
    /// The position of the first retained byte.
    pub first_position: u64,
    /// The members.
    pub peers: Vec<PeerStatus>,
}

impl Status {
    /// Whether this member is a standby.
    pub fn is_standby(&self, node: u64) -> bool {
        self.peers.iter().any(|peer| peer.node == node && peer.is_standby)
    }
}

/// A follower's own measure of its lag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaLag {
    /// The time since it last had everything that its leader had committed; `None` while it has applied nothing.
    pub behind: Option<Duration>,
    /// The time since a leader's last RPC, or since the start.
    pub leader_idle_time: Duration,
}

/// Whether a member has applied what its group has committed, as far as its leader's heartbeats show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// At most the last second's entries are missing.
    Current,
    /// In contact with a leader, but more may be missing.
    CatchingUp,
    /// No contact with a leader; caught up at the last contact.
    Disconnected,
    /// No contact with a leader; any number of entries may be missing.
    Unknown,
}

#[cfg(test)]
impl Status {
    pub(crate) fn empty(role: Role, term: u64) -> Self {
        Self {
            role,
            term,
            leader: None,
            ready: false,
            is_vote_suspended: false,
            exclusion: None,
            committed: None,
            applied: None,
            applied_position: 0,
            last: None,
            last_position: 0,
            first_position: 0,
            peers: Vec::new(),
        }
    }
}
