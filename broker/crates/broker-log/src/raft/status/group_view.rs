//! The group as tools and metrics show it: the followers, their progress and speed, and the last change of leaders.

use std::collections::BTreeMap;

use protocol::body::{HAClientRuntimeInfo, HAConnectionRuntimeInfo, HARuntimeInfo};
use raft_log::{PeerStatus, Role};

use super::group_history::Failover;
use crate::raft::RaftReplica;

impl RaftReplica {
    /// The last failover.
    pub fn failover(&self) -> Failover {
        self.monitor.history.lock().failover
    }

    /// The end of each replica's log, as far as it is known here.
    pub(in crate::raft) fn positions(&self) -> BTreeMap<u64, u64> {
        let end = self.store.commit_log_max();
        let status = self.log.status().borrow().clone();
        let mut positions: BTreeMap<u64, u64> =
            status.peers.iter().filter_map(|peer| Some((peer.node, self.position_of(peer, end)?))).collect();
        positions.insert(self.node_id, end);
        positions
    }

    fn position_of(&self, peer: &PeerStatus, end: u64) -> Option<u64> {
        Some(end.saturating_sub(self.log.bytes_after(peer.matched?)))
    }

    /// The group in the form of a master with slaves, which RocketMQ's tools expect.
    pub(in crate::raft) fn ha_runtime_info(&self) -> HARuntimeInfo {
        let end = self.store.commit_log_max();
        let status = self.log.status().borrow().clone();
        let rate = |node: u64| signed(self.monitor.history.lock().replication_rate(node));
        let info = HARuntimeInfo { master_commit_log_max_offset: signed(end), ..HARuntimeInfo::default() };
        if status.role != Role::Leader {
            let leader = status.leader.filter(|leader| *leader != self.node_id);
            // A follower is in constant contact with its leader, or it would have started an election.
            let last_contact_ms = if leader.is_some() { self.runtime.unix_ms() } else { 0 };
            return HARuntimeInfo {
                master: false,
                ha_client_runtime_info: HAClientRuntimeInfo {
                    activated: Some(leader.is_some()),
                    last_read_timestamp: last_contact_ms,
                    last_write_timestamp: last_contact_ms,
                    master_addr: Some(
                        leader.and_then(|leader| self.addresses.get(leader)).unwrap_or_default(),
                    ),
                    master_flush_offset: 0,
                    max_offset: signed(end),
                    transferred_byte_in_second: rate(self.node_id),
                },
                ..info
            };
        }
        let slave_lag_max = self.config.get().store.slave_lag_max();
        let follower = |peer: &PeerStatus| {
            let acknowledged = self.position_of(peer, end).unwrap_or_default();
            let behind = end.saturating_sub(acknowledged);
            HAConnectionRuntimeInfo {
                addr: self.addresses.get(peer.node).unwrap_or_else(|| peer.address.clone()),
                diff: signed(behind),
                in_sync: peer.is_voter && behind < slave_lag_max,
                slave_ack_offset: signed(acknowledged),
                transfer_from_where: signed(acknowledged),
                transferred_byte_in_second: rate(peer.node),
            }
        };
        // Only responsive replicas are listed, like the connected slaves of a master.
        let alive =
            status.peers.iter().filter(|peer| peer.node != self.node_id && peer.is_alive == Some(true));
        let followers: Vec<_> = alive.map(follower).collect();
        let in_sync = followers.iter().filter(|follower| follower.in_sync).count();
        HARuntimeInfo {
            master: true,
            in_sync_slave_nums: i32::try_from(in_sync).unwrap_or(i32::MAX),
            ha_connection_info: followers,
            ..info
        }
    }
}

fn signed(position: u64) -> i64 {
    i64::try_from(position).unwrap_or(i64::MAX)
}
