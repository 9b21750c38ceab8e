//! How far the log can grow before the leader has no majority with disk space left.
//!
//! The leader refuses sends shortly before that position, so that offsets, acknowledgements and settings can still commit. Always
//! true: nothing here moves the start of the group's log.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use raft_log::{PeerStatus, Status};
use serde::{Deserialize, Serialize};

/// A follower that has confirmed no entry for so long is of no use to a send. Source: the default `sendMsgTimeout` of RocketMQ's clients.
const STALLED_AFTER: Duration = Duration::from_secs(3);
/// A limit that is so many segments away does not matter yet.
const NEAR_SEGMENTS: u64 = 4;

/// The follower that the leader needs for a majority, and the position at which its disk is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::raft) struct RoomLimit {
    pub(in crate::raft) room_until: u64,
    pub(in crate::raft) node: u64,
}

/// The follower that may evict its segments, and the position before which it may. Reports encode it as a pair.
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

/// What this replica knows of the others' disks.
#[derive(Debug, Default)]
pub(in crate::raft) struct GroupRoom {
    followers: Mutex<BTreeMap<u64, Follower>>,
    limit: RwLock<Option<RoomLimit>>,
    pub(in crate::raft) eviction: Mutex<Option<EvictionPermit>>,
}

#[derive(Debug, Default)]
struct Follower {
    /// From its last report.
    room_until: Option<u64>,
    /// `None` while it has all entries.
    stands_at: Option<Standstill>,
}

/// The last entry that a follower has confirmed, and since when it has confirmed no other.
#[derive(Debug, Clone, Copy)]
struct Standstill {
    matched: Option<u64>,
    since: Instant,
}

impl GroupRoom {
    /// The limit, if this replica leads and its log is near it.
    pub(in crate::raft) fn limit(&self) -> Option<RoomLimit> {
        *self.limit.read()
    }

    pub(in crate::raft) fn note_report(&self, node: u64, room_until: u64) {
        self.followers.lock().entry(node).or_default().room_until = Some(room_until);
    }

    /// Computes the limit at the replica `own`.
    pub(in crate::raft) fn update(&self, status: &Status, own: u64, segment_bytes: u64, now: Instant) {
        let leads = status.leader == Some(own);
        let mut followers = self.followers.lock();
        let limit_of = |peer: &PeerStatus| {
            if peer.node == own {
                // The store refuses what the leader's own disk cannot take.
                return Some(RoomLimit { room_until: u64::MAX, node: own });
            }
            let follower = followers.entry(peer.node).or_default();
            let unchanged = follower.stands_at.filter(|standstill| standstill.matched == peer.matched);
            let since = unchanged.map_or(now, |standstill| standstill.since);
            follower.stands_at =
                (leads && peer.matched < status.last).then_some(Standstill { matched: peer.matched, since });
            let room_until = follower.room_until.unwrap_or(u64::MAX);
            let is_stalled_with_room = now >= since + STALLED_AFTER && room_until >= status.last_position;
            (peer.is_alive == Some(true) && !is_stalled_with_room)
                .then_some(RoomLimit { room_until, node: peer.node })
        };
        let voters = status.peers.iter().filter(|peer| peer.is_voter);
        let mut limits: Vec<RoomLimit> = voters.clone().filter_map(limit_of).collect();
        limits.sort_unstable_by(|a, b| b.cmp(a));
        let near = status.last_position + NEAR_SEGMENTS * segment_bytes;
        *self.limit.write() =
            limits.get(voters.count() / 2).copied().filter(|limit| leads && limit.room_until < near);
    }
}
