//! Computes how far the log can grow before no quorum has disk space left.
//!
//! The leader refuses sends shortly before that position, so that offsets, acks and settings can still commit.
//! Invariant: nothing here moves the group's log start.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use raft_log::{PeerStatus, Status};
use serde::{Deserialize, Serialize};

/// A follower that has acknowledged no entry for this long is useless for sends. Source: the default `sendMsgTimeout`
/// of RocketMQ's clients.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// A limit at least this many segments past the log's end is ignored.
const NEAR_SEGMENTS: u64 = 4;

/// The follower that the leader needs for a majority, and the position at which its disk is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::raft) struct SpaceLimit {
    pub(in crate::raft) writable_until: u64,
    pub(in crate::raft) node: u64,
}

/// The follower that may delete its oldest segments, and the position before which it may. Reports encode it as a pair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "(u64, u64)")]
pub(in crate::raft) struct EvictionPermit {
    pub(in crate::raft) node: u64,
    pub(in crate::raft) before: u64,
}

impl From<EvictionPermit> for (u64, u64) {
    fn from(permit: EvictionPermit) -> Self {
        (permit.node, permit.before)
    }
}

#[derive(Debug, Default)]
pub(in crate::raft) struct GroupSpace {
    followers: Mutex<BTreeMap<u64, FollowerSpace>>,
    limit: RwLock<Option<SpaceLimit>>,
    pub(in crate::raft) eviction: Mutex<Option<EvictionPermit>>,
}

#[derive(Debug, Default)]
struct FollowerSpace {
    /// The log position at which its disk will be full, from its last retention report.
    writable_until: Option<u64>,
    /// `None` while it has all entries.
    stall: Option<FollowerStall>,
}

/// The last entry that a follower has acknowledged, and since when it has made no progress.
#[derive(Debug, Clone, Copy)]
struct FollowerStall {
    matched: Option<u64>,
    since: Instant,
}

impl GroupSpace {
    pub(in crate::raft) fn limit(&self) -> Option<SpaceLimit> {
        *self.limit.read()
    }

    pub(in crate::raft) fn record_report(&self, node: u64, writable_until: u64) {
        self.followers.lock().entry(node).or_default().writable_until = Some(writable_until);
    }

    /// Recomputes the limit. `own` is this replica's node id.
    pub(in crate::raft) fn update(&self, status: &Status, own: u64, segment_bytes: u64, now: Instant) {
        let is_leader = status.leader == Some(own);
        let mut followers = self.followers.lock();
        let limit_of = |peer: &PeerStatus| {
            if peer.node == own {
                // The store refuses what the leader's own disk cannot take.
                return Some(SpaceLimit { writable_until: u64::MAX, node: own });
            }
            let follower = followers.entry(peer.node).or_default();
            let unchanged = follower.stall.filter(|stall| stall.matched == peer.matched);
            let since = unchanged.map_or(now, |stall| stall.since);
            follower.stall = (is_leader && peer.matched < status.last)
                .then_some(FollowerStall { matched: peer.matched, since });
            let writable_until = follower.writable_until.unwrap_or(u64::MAX);
            let is_stalled_with_space =
                now >= since + STALL_TIMEOUT && writable_until >= status.last_position;
            (peer.is_alive == Some(true) && !is_stalled_with_space)
                .then_some(SpaceLimit { writable_until, node: peer.node })
        };
        let voters = status.peers.iter().filter(|peer| peer.is_voter);
        let mut limits: Vec<SpaceLimit> = voters.clone().filter_map(limit_of).collect();
        limits.sort_unstable_by(|a, b| b.cmp(a));
        let near = status.last_position + NEAR_SEGMENTS * segment_bytes;
        *self.limit.write() =
            limits.get(voters.count() / 2).copied().filter(|limit| is_leader && limit.writable_until < near);
    }
}
