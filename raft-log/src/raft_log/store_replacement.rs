//! Lets a leader admit a member that returns with a different store (its data, which has a random id), such as an empty disk
//! (docs/design/membership.md#replacing-a-store).
//!
//! Invariant: the member stays a member, and each step follows from the log, so any later leader can resume. Only an
//! empty store or an earlier store of this group is admitted, because the leader's log overwrites it.

use std::time::Duration;

use futures_util::future::BoxFuture;
use raft_rules::{RecordedMember, RejoinStep};

use crate::error::GroupError;
use crate::membership::members_with_data::CALLER_HAS_DATA;
use crate::membership::replica::ReplicaState;
use crate::net::handshake::{Channel, Dialer};
use crate::raft_log::RaftLog;
use crate::storage::members::{Member, VersionedMembers};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A store that responds at a member's address, but is not the one that the group knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplacementStore {
    /// The id of a store that is empty, or was this member's before.
    Acceptable(u128),
    /// A store with messages that may not be this group's.
    Foreign,
}

impl RaftLog {
    /// Probes a member. `None` if its known store responds, or nothing does.
    pub fn probe_replacement_store(
        &self,
        node: u64,
    ) -> BoxFuture<'_, Result<Option<ReplacementStore>, GroupError>> {
        let (replica, dialer) = (self.replica.clone(), self.dialer.clone());
        Box::pin(self.executor.run(async move { find_replacement_store(&replica, dialer, node).await }))
    }

    /// Records `store` as the member's store. The member has no vote on return, and is promoted once it has caught up,
    /// unless it is a standby (a permanent learner).
    pub fn replace_store(&self, node: u64, store: u128) -> BoxFuture<'_, Result<(), GroupError>> {
        Box::pin(async move {
            loop {
                let VersionedMembers { id, members } = self.changes.members()?;
                let (Ok([mut voters]), mut nodes) = (<[_; 1]>::try_from(members.voters), members.nodes)
                else {
                    return Err(GroupError::Refused(
                        "another change of the voters is in progress".to_owned(),
                    ));
                };
                let Some(member) = nodes.get_mut(&node) else {
                    return Err(GroupError::Invalid(format!("n{node} is not a member of this group")));
                };
                match (RecordedMember { store: member.store, has_vote: voters.contains(&node) })
                    .next_step(store)
                {
                    None => return Ok(()),
                    Some(RejoinStep::RemoveVote) => {
                        // This member's old store is gone, so a majority here is also one of the remaining voters.
                        self.check_majority(&voters).await?;
                        voters.remove(&node);
                        member.is_standby = false;
                    }
                    Some(RejoinStep::RecordStore) => member.store = store,
                }
                self.executor.run(self.changes.clone().replace_members(id, voters, nodes)).await??;
            }
        })
    }

    /// Whether there is a group, and this store has yet to apply its log up to the entry that makes it a member.
    pub fn is_joining(&self) -> bool {
        self.replica.join_state.is_in_progress()
    }
}

/// Probes the member's address. A store in a group reveals its id only to a store that its own log lists, which proves its group.
/// This leader's store may be newer than that log, so the leader also probes with each other member's ids.
async fn find_replacement_store(
    replica: &ReplicaState,
    dialer: Dialer,
    node: u64,
) -> Option<ReplacementStore> {
    let known = replica.members.read().get(&node).filter(|member| member.store != 0)?.clone();
    let any_store = Member::new(known.address, 0);
    let mut dialers = vec![dialer.clone()];
    for (other, member) in replica.other_members() {
        dialers.extend((other != node).then(|| Dialer {
            node: other,
            store: member.store,
            ..dialer.clone()
        }));
    }
    for dialer in dialers {
        let (_, welcome) = dialer
            .connect(node, &any_store, Channel::Handshake, Some(CALLER_HAS_DATA), RESPONSE_TIMEOUT)
            .await
            .ok()?;
        if welcome.store == known.store {
            return None;
        }
        let copies_from_another = welcome.is_formed && welcome.last.is_none();
        if welcome.store != 0 && !welcome.has_records && !copies_from_another {
            return Some(ReplacementStore::Acceptable(welcome.store));
        }
    }
    Some(ReplacementStore::Foreign)
}
