//! A leader takes in the store that answers in the place of a member's known one (docs/adr/0071).
//!
//! Always true: the member stays a member, and each step follows from the log, so any later leader continues. Only an empty store or an
//! earlier one of this group is taken in: the leader's log replaces what that store holds.

use std::time::Duration;

use futures_util::future::BoxFuture;
use raft_rules::{RejoinStep, Seat};

use crate::error::GroupError;
use crate::membership::members_with_data::HAS_DATA;
use crate::membership::replica::Replica;
use crate::net::handshake::{Caller, Channel};
use crate::raft_log::RaftLog;
use crate::storage::members::{Member, MembersAt};

/// How long a member may take to answer a greeting.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// A store that answers at a member's address, and is not the one that the group knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OtherStore {
    /// It is empty, or was this member's before. This is its identity.
    Acceptable(u128),
    /// It holds messages that may not be this group's.
    Foreign,
}

impl RaftLog {
    /// Greets a member. `None` if its known store answers, or none.
    pub fn other_store_of(&self, node: u64) -> BoxFuture<'_, Result<Option<OtherStore>, GroupError>> {
        let (replica, caller) = (self.replica.clone(), self.caller.clone());
        Box::pin(self.host.run(async move { other_store(&replica, caller, node).await }))
    }

    /// Makes this store the member's. It has no vote when this returns, and gets one when it has caught up, unless it is a standby.
    pub fn replace_store(&self, node: u64, store: u128) -> BoxFuture<'_, Result<(), GroupError>> {
        Box::pin(async move {
            loop {
                let MembersAt { id, members } = self.changes.members()?;
                let (Ok([mut voters]), mut nodes) = (<[_; 1]>::try_from(members.voters), members.nodes)
                else {
                    return Err(GroupError::Refused("another change of the voters is under way".to_owned()));
                };
                let Some(member) = nodes.get_mut(&node) else {
                    return Err(GroupError::Invalid(format!("n{node} is not a member of this group")));
                };
                match (Seat { store: member.store, has_vote: voters.contains(&node) }).next_step(store) {
                    None => return Ok(()),
                    Some(RejoinStep::RemoveVote) => {
                        // This member does not answer, so these are also a majority of the voters that remain.
                        self.check_majority(&voters).await?;
                        voters.remove(&node);
                        member.is_standby = false;
                    }
                    Some(RejoinStep::RecordStore) => member.store = store,
                }
                self.host.run(self.changes.clone().replace_members(id, voters, nodes)).await??;
            }
        })
    }

    /// Whether there is a group, and this store has yet to apply its log up to the entry that makes it a member.
    pub fn is_joining(&self) -> bool {
        self.replica.joining.is_under_way()
    }
}

/// A store of a group shows its identity only to a store that its own log names, and so proves which group it is of. This leader's
/// store may be newer than that log, so the leader also asks in the name of each other member.
async fn other_store(replica: &Replica, caller: Caller, node: u64) -> Option<OtherStore> {
    let known = replica.members.read().get(&node).filter(|member| member.store != 0)?.clone();
    let any = Member::new(known.address, 0);
    let mut callers = vec![caller.clone()];
    for (other, member) in replica.others() {
        callers.extend((other != node).then(|| Caller {
            node: other,
            store: member.store,
            ..caller.clone()
        }));
    }
    for caller in callers {
        let (_, welcome) =
            caller.connect(node, &any, Channel::Greeting, Some(HAS_DATA), ANSWER_TIMEOUT).await.ok()?;
        if welcome.store == known.store {
            return None;
        }
        let copies_from_another = welcome.is_formed && welcome.last.is_none();
        if welcome.store != 0 && !welcome.has_records && !copies_from_another {
            return Some(OtherStore::Acceptable(welcome.store));
        }
    }
    Some(OtherStore::Foreign)
}
