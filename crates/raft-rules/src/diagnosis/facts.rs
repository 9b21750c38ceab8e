//! The state that Raft replicas report to each other, the name servers and the tools. It is sent as JSON, and is for diagnosis
//! only: it decides no vote.

use serde::{Deserialize, Serialize};

use crate::identity::{CommitPoint, GroupIdentity, LogEnd};
use crate::known_group::ClaimObjection;

/// A group as one replica sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupView {
    /// The reporting replica.
    pub own: ReplicaFacts,
    /// The other replicas that respond.
    pub others: Vec<ReplicaFacts>,
}

/// The state of one replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaFacts {
    /// The cluster name.
    pub cluster: String,
    /// The broker name.
    pub broker: String,
    /// The Raft node id.
    pub node: u64,
    /// The address for admin requests; empty if unknown.
    pub address: String,
    /// The options of its `mqbroker` command; `None` for the packaged service.
    pub options: Option<Vec<String>>,
    /// The directories of its store.
    pub directories: Vec<String>,
    /// The replica's group, as far as it knows.
    pub identity: GroupIdentity,
    /// Whether the replica belongs to the group.
    #[serde(rename = "place")]
    pub membership: MembershipStatus,
    /// The replica's current role.
    pub activity: ReplicaActivity,
    /// How long the replica has been waiting for its group to serve.
    pub waited_ms: u64,
    /// The last intact entry, even if it comes after corruption.
    pub last: Option<LogEnd>,
    /// Whether the log holds only a bootstrap attempt that is not known to be committed.
    #[serde(rename = "is_founding")]
    pub is_bootstrapping: bool,
    /// Whether the store ran `import --join` and has not reached the imported store yet.
    pub awaits_import: bool,
    /// Whether the vote is suspended, because acknowledged entries may be missing.
    pub may_lack_entries: bool,
    /// The bytes of the log left to verify after a take-over (`--beginNewGroup`); 0 while waiting for a repair.
    pub unchecked_bytes: Option<u64>,
    /// Whether a take-over has excluded the replica, but may still need its entries. `None` if it does not say.
    pub supplies_repairs: Option<bool>,
    /// Corruption that no member has repaired.
    #[serde(rename = "damage")]
    pub corruption: Option<LogCorruption>,
    /// Why the replica would not serve as a leader.
    pub unfit: Option<UnfitReason>,
    /// The last committed entry that the name servers saw.
    #[serde(rename = "witnessed")]
    pub known_commit: Option<CommitPoint>,
    /// The name server that refuses the replica, and why.
    pub objection: Option<(String, ClaimObjection)>,
    /// The group's members and the configured peers, including the replica itself.
    pub peers: Vec<PeerFacts>,
}

/// Whether a replica belongs to the group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipStatus {
    /// Runs with the store (data on disk) whose random id is in the group's membership.
    #[default]
    Member,
    /// The store belongs to no group.
    Empty,
    /// The membership lists another store id for this node.
    Replaced,
    /// The group was bootstrapped without this replica, which has messages stored without Raft.
    HoldsRecords,
    /// The group does not know this node.
    NotAMember,
    /// An operator has restarted the group from another store (a take-over).
    Retired,
    /// Reveals nothing, because its group does not know the requesting replica.
    Undisclosed,
}

/// A replica's current role.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaActivity {
    /// Hears from no leader.
    #[default]
    Waits,
    /// Cannot start until its log is repaired.
    AwaitsRepair,
    /// Hears from a leader.
    Follows,
    /// Is the leader, but does not serve.
    Elected,
    /// Is the leader, and serves.
    Serves,
}

/// The first corruption in a log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogCorruption {
    /// Where the corruption starts.
    pub position: u64,
    /// Whether another member that had the entry has no intact copy either.
    pub is_shared: bool,
}

/// Why a replica serves nothing from its store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnfitReason {
    /// The first segments of the group's log are missing.
    Incomplete,
    /// The queues or metadata differ from another replica's.
    Diverged,
}

/// A member or a configured peer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerFacts {
    /// The Raft node id.
    pub node: u64,
    /// The Raft address.
    pub address: String,
    /// Whether the membership in the log includes the peer.
    pub is_member: bool,
    /// Whether the peer is a voter.
    pub is_voter: bool,
    /// Whether the peer is a standby, which is never promoted to voter.
    pub is_standby: bool,
    /// The result of the last connection attempt.
    pub contact: PeerContact,
}

/// The result of connecting to a peer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerContact {
    /// No attempt was made.
    #[default]
    #[serde(rename = "Unasked")]
    NotContacted,
    /// The peer responds.
    #[serde(rename = "Answers")]
    Reachable,
    /// The peer cannot be reached.
    #[serde(rename = "Silent")]
    Unreachable,
    /// The peer refuses the connection, because its value of this setting differs.
    Differs(String),
}

impl GroupView {
    /// Merges several views into that of the most up-to-date member. A replica's own report overrides what others report about
    /// it.
    pub fn merge(views: &[Self]) -> Option<Self> {
        let rank = |replica: &&ReplicaFacts| {
            (
                replica.membership == MembershipStatus::Member,
                replica.membership != MembershipStatus::Retired,
                replica.identity.generation,
                replica.recency(),
            )
        };
        let own = views.iter().map(|view| &view.own).max_by_key(rank)?.clone();
        let is_same_group = |view: &&Self| {
            let remote = view.own.identity;
            remote.id == 0
                || (!remote.differs_from(own.identity) && remote.generation == own.identity.generation)
        };
        let views = views.iter().filter(is_same_group);
        let mut others: Vec<ReplicaFacts> = Vec::new();
        for replica in views.clone().map(|view| &view.own).chain(views.flat_map(|view| &view.others)) {
            if replica.node != own.node && others.iter().all(|known| known.node != replica.node) {
                others.push(replica.clone());
            }
        }
        Some(Self { own, others })
    }

    /// All running replicas.
    pub fn all(&self) -> impl Iterator<Item = &ReplicaFacts> + Clone {
        std::iter::once(&self.own).chain(&self.others)
    }
}

impl ReplicaFacts {
    /// Whether the log has corruption that no member has repaired.
    pub fn is_corrupt(&self) -> bool {
        self.corruption.is_some() || self.activity == ReplicaActivity::AwaitsRepair
    }

    /// Adds the configured peers. Their addresses replace those in the log.
    pub fn add_configured(&mut self, configured: impl IntoIterator<Item = (u64, String)>) {
        for (node, address) in configured {
            match self.peers.iter_mut().find(|peer| peer.node == node) {
                Some(peer) => peer.address = address,
                None => self.peers.push(PeerFacts { node, address, ..PeerFacts::default() }),
            }
        }
        self.peers.sort_by_key(|peer| peer.node);
    }

    pub(super) fn peer(&self, node: u64) -> Option<&PeerFacts> {
        self.peers.iter().find(|peer| peer.node == node)
    }

    /// A sort key: the greater, the less a group loses by continuing from this replica.
    pub(super) fn recency(&self) -> impl Ord + use<> {
        (self.last, !self.is_corrupt(), self.unfit.is_none(), std::cmp::Reverse(self.node))
    }
}
