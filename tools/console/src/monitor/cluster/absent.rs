//! Adds the processes to a view that have never responded to a poll, because they were down before the first one. Pure.

use admin::doctor::ClusterSnapshot;
use admin::peer_address::is_address_of;
use protocol::body::RaftStatusBody;

use crate::monitor::cluster::view::UNLISTED_TTL_MS;
use crate::monitor::cluster::{BrokerView, ClusterView, ReplicaView};

impl ClusterView {
    /// Adds the processes whose departure the name servers have reported to the doctor. No poll asks them.
    pub fn add_departed(&mut self, snapshot: &ClusterSnapshot) {
        for (cluster, name, address) in snapshot.absent_processes(UNLISTED_TTL_MS) {
            let at = self.brokers.iter().position(|broker| broker.name == name).unwrap_or_else(|| {
                let (cluster, name) = (cluster.to_owned(), name.to_owned());
                self.brokers.push(BrokerView { cluster, name, ..BrokerView::default() });
                self.brokers.len() - 1
            });
            // A Raft group names its members itself.
            let BrokerView { is_raft, replicas, .. } = &mut self.brokers[at];
            if !*is_raft && replicas.iter().all(|replica| replica.address != address) {
                replicas.push(ReplicaView { address: address.to_owned(), ..ReplicaView::default() });
            }
        }
    }
}

/// Gives the listed replicas that have never responded the names that they have in a member's status.
pub(super) fn name_unresponsive(broker: &mut BrokerView, status: &RaftStatusBody) {
    for replica in broker.replicas.iter_mut().filter(|replica| replica.seen == 0) {
        // A process that has never answered has not told its id. A follower registers with its number + 1.
        let Some(id) = replica.listed_id else { continue };
        let by_address = status.peers.iter().find(|peer| is_address_of(peer, &replica.address));
        let by_id = || status.peers.iter().find(|peer| peer.node == format!("n{}", id.saturating_sub(1)));
        if let Some(peer) = by_address.or_else(by_id) {
            replica.name.clone_from(&peer.node);
        }
    }
}

/// Adds the members that the view lacks. A member whose broker port its group does not know has the address of its Raft port.
pub(super) fn add_members(broker: &mut BrokerView, status: &RaftStatusBody) {
    for peer in status.peers.iter().filter(|peer| !peer.is_standby) {
        if broker.replicas.iter().all(|replica| replica.name != peer.node) {
            let address = if peer.broker_address.is_empty() { &peer.address } else { &peer.broker_address };
            let (name, address) = (peer.node.clone(), address.clone());
            broker.replicas.push(ReplicaView { name, address, ..ReplicaView::default() });
        }
    }
}
