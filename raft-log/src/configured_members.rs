//! Finds out which node answers at each configured address: whether this node is where its configuration says, and which members
//! a leader can add.

use std::collections::BTreeMap;

use futures_util::future::{BoxFuture, join_all};

use crate::error::GroupError;
use crate::net::handshake::{CallError, Refusal};
use crate::raft_log::RaftLog;
use crate::status::Outcast;

/// What answers at a member's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answerer {
    /// No node, or one that is another member.
    Nobody,
    /// This node.
    Itself,
    /// The member, which has an empty store and belongs to no group.
    New,
    /// The member, which belongs to a group, or holds records that no group has taken over.
    Taken,
}

impl RaftLog {
    /// Greets all of these addresses at once.
    pub fn who_answers(
        &self,
        members: BTreeMap<u64, String>,
    ) -> BoxFuture<'_, Result<BTreeMap<u64, Answerer>, GroupError>> {
        Box::pin(async move {
            let own_store = self.store_identity();
            let asked = members.iter().map(|(node, address)| async move {
                let answerer = match self.greet(*node, address).await? {
                    Ok(welcome) if welcome.store == own_store => Answerer::Itself,
                    Ok(welcome) if welcome.is_formed || welcome.has_records || welcome.last.is_some() => {
                        Answerer::Taken
                    }
                    Ok(_) | Err(CallError::Refused(Refusal::AwaitsImport)) => Answerer::New,
                    Err(CallError::Refused(Refusal::Itself)) => Answerer::Itself,
                    Err(error) => {
                        tracing::debug!(node, address, %error, "a configured member does not answer");
                        Answerer::Nobody
                    }
                };
                Ok((*node, answerer))
            });
            join_all(asked).await.into_iter().collect()
        })
    }

    /// Whether another member could get everything that this log holds: a classic store's records are copied only after a
    /// snapshot covers them.
    pub fn can_be_copied(&self) -> bool {
        !self.replica.log.begins_with_classic_store()
    }

    /// Notes that there is a group without this node. This is forgotten as soon as the node is a member. Returns false if the
    /// group is known to have this node, with another store.
    pub fn stand_outside(&self) -> bool {
        self.replica.cast_out(Outcast::NotAMember)
    }
}
