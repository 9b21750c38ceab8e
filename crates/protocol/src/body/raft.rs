//! The status of a Raft group, for tools. RocketMQ has no such requests.

use crate::json::macros::bodies;

bodies! {
    /// One member of a Raft group, as the queried replica sees it.
    RaftPeerStatus {
        /// `host:port` of its Raft transport.
        address: String => "address",
        /// Whether it responds: `yes`, `no`, or empty when the queried replica is not the leader and cannot know.
        alive: String => "alive",
        /// Its replication lag in bytes; -1 when unknown.
        behind_bytes: i64 => "behindBytes",
        /// The address that clients connect to; empty while it is unknown.
        broker_address: String => "brokerAddress",
        /// Whether it is a standby: a permanent non-voter.
        is_standby: bool => "isStandby",
        /// Whether it votes; a learner does not.
        is_voter: bool => "isVoter",
        /// The last index known to be in its log; -1 when unknown. Only the leader knows.
        matched: i64 => "matched",
        /// Its name, such as `n0`.
        node: String => "node",
    }

    /// RAFT_STATUS: one replica's view of its group.
    RaftStatusBody {
        /// Index of the last applied entry; -1 before the first.
        applied: i64 => "applied",
        /// Physical offset where the last applied entry ends.
        applied_position: i64 => "appliedPosition",
        /// Index of the last committed entry; -1 before the first.
        committed: i64 => "committed",
        /// The digest of its queue ends and metadata that other replicas last confirmed; empty before the first.
        digest: String => "digest",
        /// Index of the entry after which that digest was taken; -1 before the first.
        digest_index: i64 => "digestIndex",
        /// Physical offset of the first retained byte.
        first_position: i64 => "firstPosition",
        /// 0 until an operator restarts the group from one store or a backup, which raises it.
        generation: i64 => "generation",
        /// Name of the group.
        group: String => "group",
        /// The id of the group; empty while this replica does not know it.
        group_id: String => "groupId",
        /// The group version: the newest log format that the Raft group may write.
        group_version: i64 => "groupVersion",
        /// The latest group version that this replica reads and `raftGroupVersionMax` allows.
        group_version_max: i64 => "groupVersionMax",
        /// For a standby: the time since it last had all committed entries; -1 while its log is empty.
        lag_millis: i64 => "lagMillis",
        /// Index of the last entry in the log; -1 before the first.
        last: i64 => "last",
        /// Physical offset where the log ends.
        last_position: i64 => "lastPosition",
        /// The leader's name; empty when there is none.
        leader: String => "leader",
        /// For a standby: the time since the last message from a leader, or since startup.
        leader_silence_millis: i64 => "leaderSilenceMillis",
        /// Name of the queried replica.
        node: String => "node",
        /// The operator action needed before this replica can take part in its group; empty if none.
        needs: String => "needs",
        /// Why its `rank` is below healthy; empty otherwise.
        obstacle: String => "obstacle",
        /// Whether it abstains from elections, because its machine lost power and it has not caught up.
        on_probation: bool => "onProbation",
        /// All members.
        peers: Vec<RaftPeerStatus> => "peers",
        /// Its suitability as leader: `unfit`, `serves reads`, `unhealthy`, `healthy` or `preferred`.
        rank: String => "rank",
        /// Whether it is the leader and serves requests.
        ready: bool => "ready",
        /// How often it has rebuilt its queues and metadata since its start, because they had diverged.
        rebuilds: i64 => "rebuilds",
        /// `LEADER`, `FOLLOWER`, `CANDIDATE`, `LEARNER`, `STANDBY` or `STOPPED`.
        role: String => "role",
        /// Whether its queues and metadata match the group's: `unchecked`, `consistent`, `incomplete`, `disputed` or `diverged`.
        state: String => "state",
        /// The current term.
        term: i64 => "term",
    }
}

impl RaftStatusBody {
    /// Whether the queried replica is a standby.
    pub fn is_standby(&self) -> bool {
        self.role == "STANDBY"
    }

    /// The client addresses of the group's standbys. No name server lists them.
    pub fn standby_addresses(&self) -> impl Iterator<Item = &str> {
        let standbys = self.peers.iter().filter(|peer| peer.is_standby && !peer.broker_address.is_empty());
        standbys.map(|peer| peer.broker_address.as_str())
    }
}
