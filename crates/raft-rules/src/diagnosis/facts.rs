//! What replicas tell each other, the name servers and the tools about themselves. It travels as JSON, and decides no vote.

use serde::{Deserialize, Serialize};

use crate::identity::{CommitPoint, GroupIdentity, LogEnd};
use crate::known_group::ClaimObjection;

/// A group as one replica sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupView {
    /// That replica.
    pub own: ReplicaFacts,
    /// The others that answer.
    pub others: Vec<ReplicaFacts>,
}

/// One replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaFacts {
    /// Its cluster.
    pub cluster: String,
    /// Its broker name.
    pub broker: String,
    /// Its node.
    pub node: u64,
    /// Where it takes the requests of tools; empty if that is unknown.
    pub address: String,
    /// The options of its `mqbroker`; `None` for the packaged service.
    pub options: Option<Vec<String>>,
    /// The directories of its store.
    pub directories: Vec<String>,
    /// Its group, as far as it knows.
    pub identity: GroupIdentity,
    /// Whether it belongs to that group.
    #[serde(rename = "place")]
    pub membership: MembershipStatus,
    /// What it does there.
    pub activity: ReplicaActivity,
    /// For how long it has been waiting.
    pub waited_ms: u64,
    /// Its last sound entry, also behind damage.
    pub last: Option<LogEnd>,
    /// Whether its log holds only an attempt to found the group, of which nothing is known to be committed.
    #[serde(rename = "is_founding")]
    pub is_bootstrapping: bool,
    /// Whether its store has joined an import, and has yet to meet the imported one.
    pub awaits_import: bool,
    /// Whether it does not vote, because it may lack entries that it acknowledged.
    pub may_lack_entries: bool,
    /// After its take-over, how much of its log it has yet to check. With 0 the check waits for a repair.
    pub unchecked_bytes: Option<u64>,
    /// Whether it is retired, and the replica that has taken over may still need entries from it.
    pub supplies_repairs: Option<bool>,
    /// Damage that no member has repaired.
    #[serde(rename = "damage")]
    pub corruption: Option<LogCorruption>,
    /// Why it would not serve as a leader.
    pub unfit: Option<UnfitReason>,
    /// The last committed entry that the name servers saw.
    #[serde(rename = "witnessed")]
    pub known_commit: Option<CommitPoint>,
    /// The name server that refuses it, and why.
    pub objection: Option<(String, ClaimObjection)>,
    /// The members of its group and the peers of its configuration, itself included.
    pub peers: Vec<PeerFacts>,
}

/// Whether a replica belongs to the group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipStatus {
    /// It has the store by which the group knows it.
    #[default]
    Member,
    /// Its store belongs to no group.
    Empty,
    /// The group knows it by another store.
    Replaced,
    /// The group was formed without it, and it has a classic store's messages.
    HoldsRecords,
    /// The group does not know it.
    NotAMember,
    /// A later generation has taken the group over.
    Retired,
    /// It belongs to a group that does not know the replica that asks.
    Undisclosed,
}

/// What a replica does.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaActivity {
    /// It hears from no leader.
    #[default]
    Waits,
    /// It does not start before its log is repaired.
    AwaitsRepair,
    /// It hears from a leader.
    Follows,
    /// It is the leader, and does not serve.
    Elected,
    /// It is the leader, and serves.
    Serves,
}

/// The first damage in a log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogCorruption {
    /// Where it begins.
    pub position: u64,
    /// Whether another member has had the entry, and has no intact copy either.
    pub is_shared: bool,
}

/// Why a replica serves nothing from its store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnfitReason {
    /// It lacks the first segments of its group's log.
    Incomplete,
    /// Its queues or tables differ from another replica's.
    Diverged,
}

/// A member or a configured peer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerFacts {
    /// Its node.
    pub node: u64,
    /// Its Raft address.
    pub address: String,
    /// Whether the log names it.
    pub is_member: bool,
    /// Whether it has a vote.
    pub is_voter: bool,
    /// Whether it stays without one.
    pub is_standby: bool,
    /// What came of the last call.
    pub contact: PeerContact,
}

/// What came of a call to a peer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerContact {
    /// There was none.
    #[default]
    #[serde(rename = "Unasked")]
    NotContacted,
    /// It answers.
    #[serde(rename = "Answers")]
    Reachable,
    /// It cannot be reached.
    #[serde(rename = "Silent")]
    Unreachable,
    /// It refuses the call, because it has another value of this setting.
    Differs(String),
}

impl GroupView {
    /// Joins the views of several replicas into that of the most recent member. What a replica says of itself counts first.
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

    /// All replicas that run.
    pub fn all(&self) -> impl Iterator<Item = &ReplicaFacts> + Clone {
        std::iter::once(&self.own).chain(&self.others)
    }
}

impl ReplicaFacts {
    /// Whether its log has damage that no member has repaired.
    pub fn is_corrupt(&self) -> bool {
        self.corruption.is_some() || self.activity == ReplicaActivity::AwaitsRepair
    }

    /// Adds the peers of its configuration. Their addresses replace those in the log.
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

    /// Greater for the replica from which a group loses less.
    pub(super) fn recency(&self) -> impl Ord + use<> {
        (self.last, !self.is_corrupt(), self.unfit.is_none(), std::cmp::Reverse(self.node))
    }
}
