//! The keys of Raft mode, under DLedger's names, so that a DLedger file works unchanged. Keys that DLedger does
//! not have begin with `raft`. Flags: `important`, printed by `-m`; `live`, needs no restart.

use crate::peers::{self, PEERS, RaftPeer};
use daemon::{Millis, Seconds};

daemon::settings! {
    /// Raft replication.
    pub struct RaftKeys {
        /// Whether the commit log is replicated by Raft.
        enabled: bool = false, "enableDLegerCommitLog", important;
        /// Name of the Raft group.
        group: String = String::new(), "dLegerGroup", important;
        /// IDs and Raft addresses of the group's replicas: `n0-host:port;n1-host:port;…`.
        peers: String = String::new(), "dLegerPeers", important;
        /// ID of this replica in dLegerPeers.
        self_id: String = String::new(), "dLegerSelfId", important;
        /// `host:port` of a load balancer or Kubernetes Service in front of the replicas. Routes list it as broker ID 0, so
        /// clients need no new route after a failover. Must be the same on all replicas.
        group_address: String = String::new(), "raftGroupAddress", live;
        /// Like raftGroupAddress, for clients that use a name server's externalListenPort. Requires externalAddress.
        group_external_address: String = String::new(), "raftGroupExternalAddress", live;
        /// Semicolon-separated IDs of the preferred leaders, most preferred first.
        preferred_leaders: String = String::new(), "preferredLeaderIds";
        /// DLedger's older name for preferredLeaderIds. If both are set, these IDs come last.
        preferred_leader: String = String::new(), "preferredLeaderId";
        /// Maximum time that a stopping leader waits for connected producers, in seconds. It transfers leadership, then forwards
        /// their sends until they refresh their routes (every 30 s).
        hand_over_wait: Seconds = Seconds(35), "handOverWaitTimeSeconds" in 0..=3_600;
        /// Interval between the leader's heartbeats, in milliseconds. Must exceed the round-trip time between replicas.
        heartbeat: Millis = Millis(50), "raftHeartbeatInterval" in 5..=60_000;
        /// Lower bound of the election timeout, in milliseconds. Must exceed raftHeartbeatInterval.
        election_min: Millis = Millis(150), "raftElectionTimeoutMin" in 10..=600_000;
        /// Upper bound of the election timeout, in milliseconds. Also the leader's lease: a leader without a quorum stops serving
        /// after this time. Followers elect a new leader sooner if its Raft port is closed.
        election_max: Millis = Millis(300), "raftElectionTimeoutMax" in 20..=600_000;
        /// Has no effect: a replica deletes every expired segment file.
        spare_segments_max: usize = 10, "raftSpareSegmentsMax" in 0..=100_000;
        /// Highest group version (log format) that this replica accepts, to allow a rollback to an earlier release: 8 or more, or
        /// 0 for no limit.
        group_version_max: u32 = 0, "raftGroupVersionMax";
        /// Rate of the background scan for corrupt log entries, in bytes per second. The brokers of a process share it equally.
        scrub_bytes_per_second: u64 = 6 << 20, "raftScrubBytesPerSecond" in 65_536..=1 << 30;
        /// Combined read limit for consumer backlogs, replica catch-up and backups, in bytes per second: 0 adapts to the commit
        /// latency, -1 is unlimited. Must be the same for all brokers of a process.
        bulk_read_bytes_per_second: i64 = 0, "raftBulkReadBytesPerSecond" in -1..=1 << 40, live;
    }
}

/// A key of Raft mode with an invalid value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidKey {
    /// The key.
    pub key: &'static str,
    /// The key's value.
    pub value: String,
    /// What is allowed.
    pub allowed: String,
}

impl RaftKeys {
    /// The lowest group version (the replicated log's format) at which a Raft group serves. Source: `GroupVersion::V8`.
    pub const GROUP_VERSION_MIN: u32 = 8;

    /// The replicas of the group, in the order of the file.
    pub fn peer_list(&self) -> Result<Vec<RaftPeer>, InvalidKey> {
        let invalid = |allowed| InvalidKey { key: PEERS, value: self.peers.clone(), allowed };
        peers::parse(&self.peers).map_err(invalid)
    }

    /// The ids of the preferred leaders, most preferred first.
    pub fn preferred(&self) -> Vec<&str> {
        let keys = [&self.preferred_leaders, &self.preferred_leader];
        let words = keys.into_iter().flat_map(|key| key.split([';', ',']));
        words.map(str::trim).filter(|word| !word.is_empty()).collect()
    }

    /// All invalid keys; none when Raft mode is off.
    pub fn validate(&self) -> Vec<InvalidKey> {
        if !self.enabled {
            return Vec::new();
        }
        let mut invalid = Vec::new();
        if self.group.trim().is_empty() {
            let allowed = "the name of the Raft group".to_owned();
            invalid.push(InvalidKey { key: "dLegerGroup", value: self.group.clone(), allowed });
        }
        let peers = match self.peer_list() {
            Ok(peers) => peers,
            Err(error) => {
                invalid.push(error);
                return invalid;
            }
        };
        let known = |id: &str| peers.iter().any(|peer| peer.id == id);
        if !known(&self.self_id) {
            let ids: Vec<&str> = peers.iter().map(|peer| peer.id.as_str()).collect();
            let allowed = format!("this replica's id in {PEERS}: {}", ids.join(" or "));
            invalid.push(InvalidKey { key: "dLegerSelfId", value: self.self_id.clone(), allowed });
        }
        let times = [
            ("raftElectionTimeoutMin", self.heartbeat, self.election_min),
            ("raftElectionTimeoutMax", self.election_min, self.election_max),
        ];
        for (key, _, time) in times.into_iter().filter(|(_, shorter, time)| shorter >= time) {
            let allowed = "raftHeartbeatInterval < raftElectionTimeoutMin < raftElectionTimeoutMax";
            invalid.push(InvalidKey { key, value: time.0.to_string(), allowed: allowed.to_owned() });
        }
        for id in self.preferred().into_iter().filter(|id| !known(id)) {
            let allowed = "ids listed in dLegerPeers".to_owned();
            invalid.push(InvalidKey { key: "preferredLeaderIds", value: id.to_owned(), allowed });
        }
        if (1..Self::GROUP_VERSION_MIN).contains(&self.group_version_max) {
            let allowed = "0, or 8 or more. This release upgrades an older Raft group to version 8, which no release before 0.10.0 reads: \
                           remove the key on all replicas, or stay with the earlier release";
            let value = self.group_version_max.to_string();
            invalid.push(InvalidKey { key: "raftGroupVersionMax", value, allowed: allowed.to_owned() });
        }
        invalid
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(peers: &str, self_id: &str) -> RaftKeys {
        RaftKeys {
            enabled: true,
            group: "RaftNode00".to_owned(),
            peers: peers.to_owned(),
            self_id: self_id.to_owned(),
            ..RaftKeys::default()
        }
    }

    const PEERS: &str = "n0-127.0.0.1:40911;n1-my-host:40912;n2-127.0.0.1:40913";

    #[test]
    fn a_dledger_file_names_its_replicas() {
        let peers = keys(PEERS, "n1").peer_list().expect("well formed");
        assert_eq!(peers[1], RaftPeer { id: "n1".to_owned(), address: "my-host:40912".to_owned() });
        assert!(keys(PEERS, "n1").validate().is_empty());
    }

    #[test]
    fn every_invalid_key_is_reported() {
        let named =
            |keys: &RaftKeys| keys.validate().into_iter().map(|invalid| invalid.key).collect::<Vec<_>>();
        assert_eq!(named(&keys(PEERS, "n7")), ["dLegerSelfId"]);
        for peers in ["", "n0", "n0-host", "n0-:1", "n0-h:0", "-h:1", "n0-h:1;n0-h:2", "n0-h:1;n1-h:1"] {
            assert_eq!(named(&keys(peers, "n0")), ["dLegerPeers"], "{peers}");
        }
        let with_max = |group_version_max| named(&RaftKeys { group_version_max, ..keys(PEERS, "n0") });
        assert_eq!(with_max(7), ["raftGroupVersionMax"]);
        assert!(with_max(8).is_empty());
        let mut all = keys(PEERS, "");
        all.group.clear();
        all.preferred_leaders = "n0;n9".to_owned();
        assert_eq!(named(&all), ["dLegerGroup", "dLegerSelfId", "preferredLeaderIds"]);
        all.election_min = all.heartbeat;
        all.election_max = all.heartbeat;
        assert_eq!(named(&all)[2..4], ["raftElectionTimeoutMin", "raftElectionTimeoutMax"]);
        all.enabled = false;
        assert!(all.validate().is_empty());
    }
}
