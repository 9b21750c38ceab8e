//! Probes the configured addresses, to check this node's own address, and to find the members that a leader can add.

use std::collections::BTreeMap;

use futures_util::future::{BoxFuture, join_all};

use crate::error::GroupError;
use crate::net::handshake::{CallError, HandshakeRefusal};
use crate::raft_log::RaftLog;
use crate::status::Exclusion;

/// What responds at a member's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeAtAddress {
    /// Nothing responds, or a different member does.
    Absent,
    /// This node.
    SelfNode,
    /// The member, which has an empty store and belongs to no group.
    Empty,
    /// The member, which belongs to a group, or holds messages stored without Raft.
    InUse,
}

impl RaftLog {
    /// Probes these addresses concurrently.
    pub fn probe_members(
        &self,
        members: BTreeMap<u64, String>,
    ) -> BoxFuture<'_, Result<BTreeMap<u64, NodeAtAddress>, GroupError>> {
        Box::pin(async move {
            let own_store = self.store_id();
            let probes = members.iter().map(|(node, address)| async move {
                let occupant = match self.handshake(*node, address).await? {
                    Ok(welcome) if welcome.store == own_store => NodeAtAddress::SelfNode,
                    Ok(welcome) if welcome.is_formed || welcome.has_records || welcome.last.is_some() => {
                        NodeAtAddress::InUse
                    }
                    Ok(_) | Err(CallError::Refused(HandshakeRefusal::AwaitsImport)) => NodeAtAddress::Empty,
                    Err(CallError::Refused(HandshakeRefusal::SelfConnection)) => NodeAtAddress::SelfNode,
                    Err(error) => {
                        tracing::debug!(node, address, %error, "a configured member does not respond");
                        NodeAtAddress::Absent
                    }
                };
                Ok((*node, occupant))
            });
            join_all(probes).await.into_iter().collect()
        })
    }

    /// Whether another member could get everything that this log holds: messages stored without Raft are copied only after a
    /// snapshot covers them.
    pub fn can_be_replicated_in_full(&self) -> bool {
        !self.replica.log.starts_with_classic_store()
    }

    /// Records that a group exists without this node, until the node is a member. Returns whether that is new; false if the group
    /// lists this node with another store.
    pub fn mark_not_a_member(&self) -> bool {
        self.replica.exclude(Exclusion::NotAMember)
    }
}
