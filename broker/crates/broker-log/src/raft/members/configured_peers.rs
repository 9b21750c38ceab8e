//! Compares `dLegerPeers` with the actual members of the group.
//!
//! Invariant: a replica that uses another's `dLegerSelfId` neither bootstraps nor votes. A replica that is not a member
//! of its group reports that. A leader adds the configured peers that have empty stores, but not a removed peer that
//! still has its store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use config::parse_node_id;
use raft_log::{GroupError, NodeAtAddress, Role, Status};

use crate::raft::RaftReplica;
use crate::{OperationError, ReplicaError};

/// How long a replica without a group waits for a leader before it reports that it is not a member.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a leader looks for configured peers that are not members.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl RaftReplica {
    /// For a replica without a group: checks that its configured id matches its address, and whether the group already exists.
    pub(in crate::raft) async fn check_membership(&self) -> Result<(), OperationError> {
        if is_settled(&self.log.status().borrow()) {
            return Ok(());
        }
        let responses = self.log.probe_members(self.peer_addresses()).await?;
        self.check_id(&responses)?;
        if responses.values().any(|response| *response == NodeAtAddress::InUse) {
            self.wait_for_leader().await;
        }
        Ok(())
    }

    /// Waits briefly for the leader of an existing group. Without contact, marks this replica as not a member.
    pub(in crate::raft) async fn wait_for_leader(&self) {
        let mut status = self.log.status();
        let settled = status.wait_for(is_settled);
        if tokio::time::timeout(LEADER_TIMEOUT, settled).await.is_err() && self.log.mark_not_a_member() {
            // The status changes a moment later, and the broker's start reads it.
            let outside = status.wait_for(|status| status.exclusion.is_some());
            drop(tokio::time::timeout(LEADER_TIMEOUT, outside).await);
        }
    }

    /// Checks that its own address leads to this replica, and no other address does.
    fn check_id(&self, responses: &BTreeMap<u64, NodeAtAddress>) -> Result<(), OperationError> {
        let own = self.peer_id(self.node_id);
        let misrouted = responses
            .iter()
            .find(|(node, response)| **node != self.node_id && **response == NodeAtAddress::SelfNode);
        if let Some((node, _)) = misrouted {
            Err(ReplicaError::AtOtherAddress { own, other: self.peer_id(*node) }.into())
        } else if matches!(responses.get(&self.node_id), Some(NodeAtAddress::Empty | NodeAtAddress::InUse)) {
            Err(ReplicaError::IdTaken { own }.into())
        } else {
            Ok(())
        }
    }

    /// The id of a peer as `dLegerPeers` spells it.
    fn peer_id(&self, number: u64) -> String {
        let peer = self.peers.iter().find(|peer| parse_node_id(&peer.id) == Some(number));
        peer.map_or_else(|| format!("n{number}"), |peer| peer.id.clone())
    }

    /// The configured peers that are not members, if this replica leads.
    fn missing_peers(&self, status: &Status) -> BTreeMap<u64, String> {
        if status.role != Role::Leader || !status.ready || !self.log.can_be_replicated_in_full() {
            return BTreeMap::new();
        }
        let mut missing = self.peer_addresses();
        missing.retain(|number, _| status.peers.iter().all(|peer| peer.node != *number));
        missing
    }

    /// Returns the peers that were not added because their stores are in use.
    async fn add_empty_peers(&self, missing: BTreeMap<u64, String>) -> Result<BTreeSet<u64>, GroupError> {
        let responses = self.log.probe_members(missing.clone()).await?;
        let (mut added, mut occupied) = (BTreeSet::new(), BTreeSet::new());
        for (number, response) in responses {
            match response {
                // An operator may have added it meanwhile, as a permanent learner.
                NodeAtAddress::Empty if self.log.member_store_id(number).is_some() => {}
                NodeAtAddress::Empty => {
                    self.add_compatible_member(number, &missing[&number]).await?;
                    added.insert(number);
                }
                NodeAtAddress::InUse => drop(occupied.insert(number)),
                NodeAtAddress::Absent | NodeAtAddress::SelfNode => {}
            }
        }
        if !added.is_empty() {
            tracing::info!(members = ?added, "added the missing peers of dLegerPeers to the group");
        }
        Ok(occupied)
    }
}

/// Whether the replica belongs to a group, has heard from a leader, or already reports why it stays outside.
fn is_settled(status: &Status) -> bool {
    !status.peers.is_empty() || status.leader.is_some() || status.exclusion.is_some()
}

/// On the leader, adds the configured peers that are not members.
pub(in crate::raft) async fn run_peer_admission(replica: Arc<RaftReplica>) {
    let mut logged = BTreeSet::new();
    loop {
        replica.runtime.aligned_timer().sleep(CHECK_INTERVAL).await;
        let missing = replica.missing_peers(&replica.log.status().borrow());
        if missing.is_empty() {
            continue;
        }
        match replica.add_empty_peers(missing).await {
            // Until this log is verified after `--beginNewGroup`, the peers' stores may be needed for repairs.
            Ok(_) if replica.log.unchecked_bytes().is_some() => {}
            Ok(occupied) if occupied != logged => {
                if !occupied.is_empty() {
                    tracing::error!(
                        peers = ?occupied,
                        "dLegerPeers names replicas that are not members and have messages or a group of their own, so nothing is replicated to them: move their stores away, and they will join"
                    );
                }
                logged = occupied;
            }
            Ok(_) => {}
            Err(error) => tracing::info!(%error, "some peers of dLegerPeers have not joined the group yet"),
        }
    }
}
