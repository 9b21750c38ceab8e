//! Administrative operations on the Raft group: membership changes, leadership transfer and log purges.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::{ChangeMembers as Change, Precondition, RaftMetrics};

use crate::consensus::types::{RaftHandle, TypeConfig};
use crate::error::GroupError;
use crate::membership::admission::ChangeMembers;
use crate::membership::replica::ReplicaState;
use crate::storage::entry_header::EntryId;
use crate::storage::members::{Member, VersionedMembers};

/// How long openraft may take for a snapshot, or for the purge after it.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);
/// The retry interval of a purge: openraft defers a purge while it replicates those entries.
const PURGE_INTERVAL: Duration = Duration::from_millis(100);

/// How long a purge waits for a standby (non-voter) that is still missing the entries.
const STANDBY_PURGE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(crate) struct GroupChanges(pub(crate) RaftHandle);

impl fmt::Debug for GroupChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GroupChanges")
    }
}

impl GroupChanges {
    pub(crate) async fn initialize(self, members: BTreeMap<u64, Member>) -> Result<(), GroupError> {
        self.0.initialize(members).await.map_err(refused)
    }

    /// Waits until a snapshot covers the classic store (messages written without Raft) at the start of this leader's log.
    pub(crate) async fn wait_until_replicable(self, replica: Arc<ReplicaState>) -> Result<(), GroupError> {
        if !replica.log.starts_with_classic_store() {
            return Ok(());
        }
        let wait = self.0.wait(Some(SNAPSHOT_TIMEOUT));
        let is_purged = wait.metrics(|metrics| metrics.purged.is_some(), "the classic store is replaced");
        is_purged.await.map(|_| ()).map_err(|_| GroupError::TimedOut)
    }

    /// Adds learners. Existing members are unchanged.
    pub(crate) async fn add_members(self, members: BTreeMap<u64, Member>) -> Result<(), GroupError> {
        self.change(Change::AddNodes(members)).await
    }

    /// Waits until this member has a vote. Fails if it is removed or made a standby meanwhile.
    pub(crate) async fn wait_until_voter(self, node: u64) -> Result<(), GroupError> {
        let is_abandoned = |metrics: &RaftMetrics<TypeConfig>| {
            metrics.membership_config.membership().get_node(&node).is_none_or(|member| member.is_standby)
        };
        let is_done = |metrics: &RaftMetrics<TypeConfig>| {
            let membership = metrics.membership_config.membership();
            // A joint or uncommitted configuration is not complete.
            let has_vote = matches!(&membership.get_joint_config()[..], [voters] if voters.contains(&node));
            let is_committed = metrics.membership_config.log_id() <= &metrics.local_committed;
            !metrics.state.is_leader() || is_abandoned(metrics) || (has_vote && is_committed)
        };
        match self.0.wait(None).metrics(is_done, "the member votes").await {
            Ok(metrics) if !metrics.state.is_leader() => {
                Err(GroupError::NotLeader { leader: metrics.current_leader })
            }
            Ok(metrics) if is_abandoned(&metrics) => Err(GroupError::Invalid(format!(
                "n{node} was removed or made a standby before it had a vote"
            ))),
            Ok(_) => Ok(()),
            Err(_) => Err(GroupError::Stopped),
        }
    }

    /// The latest membership, if this node leads.
    pub(crate) fn members(&self) -> Result<VersionedMembers, GroupError> {
        let metrics = self.0.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.state.is_leader() {
            Ok(metrics.membership_config.as_ref().into())
        } else {
            Err(GroupError::NotLeader { leader: metrics.current_leader })
        }
    }

    /// Replaces the membership of entry `before`. Fails if another change came first.
    pub(crate) async fn replace_members(
        self,
        before: Option<EntryId>,
        voters: BTreeSet<u64>,
        nodes: BTreeMap<u64, Member>,
    ) -> Result<(), GroupError> {
        let change = Change::Batch(vec![Change::ReplaceAllVoters(voters), Change::ReplaceAllNodes(nodes)]);
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: before.map(Into::into) };
        // `true` retains removed voters as learners.
        let changed = self.0.change_membership_if(change, true, [unchanged]).await;
        changed.map(|_| ()).map_err(|error| write_error(&error))
    }

    /// Transfers leadership to a voter. openraft then accepts no proposal until an election, which a non-voter would
    /// never start.
    pub(crate) async fn transfer_leader(self, to: u64) -> Result<(), GroupError> {
        let is_voter = {
            let metrics = self.0.metrics();
            let metrics = metrics.borrow_watched();
            metrics
                .membership_config
                .membership()
                .get_joint_config()
                .iter()
                .all(|voters| voters.contains(&to))
        };
        if !is_voter {
            return Err(refused(format_args!("node {to} has no vote, and cannot lead")));
        }
        self.0.trigger().transfer_leader(to).await.map_err(refused)
    }

    /// Takes a snapshot that covers at least `index`, then purges the entries that it covers.
    pub(crate) async fn snapshot_and_purge(
        self,
        replica: &ReplicaState,
        index: u64,
    ) -> Result<(), GroupError> {
        self.0.trigger().snapshot().await.map_err(refused)?;
        let wait = self.0.wait(Some(SNAPSHOT_TIMEOUT));
        let has_snapshot =
            wait.metrics(|metrics| metrics.snapshot.is_some_and(|id| id.index >= index), "snapshot");
        has_snapshot.await.map_err(|_| GroupError::TimedOut)?;
        match replica.snapshots.current().and_then(|snapshot| snapshot.last) {
            Some(up_to) => self.purge(replica, up_to).await,
            None => Err(refused("no snapshot covers the entries")),
        }
    }

    /// Purges the entries up to `up_to`, which a snapshot covers.
    async fn purge(&self, replica: &ReplicaState, up_to: EntryId) -> Result<(), GroupError> {
        let started_at = replica.runtime.now();
        loop {
            // openraft never resumes a purge that it deferred as leader, and ignores a repeated index. A higher index
            // is clamped to its snapshot, and triggers a retry.
            self.0.trigger().purge_log(u64::MAX).await.map_err(refused)?;
            let wait = self.0.wait(Some(PURGE_INTERVAL));
            let is_purged =
                wait.metrics(|metrics| metrics.purged.is_some_and(|id| id.index >= up_to.index), "purged");
            match is_purged.await {
                Ok(_) => return Ok(()),
                Err(_) if replica.runtime.now() >= started_at + SNAPSHOT_TIMEOUT => {
                    return Err(GroupError::TimedOut);
                }
                Err(_) if replica.runtime.now() >= started_at + STANDBY_PURGE_TIMEOUT => {
                    replica.blocked_purge_index.store(up_to.index, Ordering::Relaxed);
                }
                Err(_) => {}
            }
        }
    }

    pub(crate) async fn shutdown(self) -> Result<(), GroupError> {
        self.0.shutdown().await.map_err(refused)
    }

    async fn change(&self, change: Change<u64, Member>) -> Result<(), GroupError> {
        self.0.change_membership(change, true).await.map(|_| ()).map_err(|error| write_error(&error))
    }

    async fn try_to_change(&self, change: Change<u64, Member>) {
        if let Err(error) = self.change(change).await {
            tracing::info!(%error, "membership change failed; will retry");
        }
    }
}

impl ChangeMembers for GroupChanges {
    async fn replace_classic_store(&self, replica: &ReplicaState) {
        // Members that installed the first snapshot have the entries after it. They would refuse a newer one, so reuse it.
        let replaced =
            match (replica.snapshots.current().and_then(|snapshot| snapshot.last), replica.applied.index()) {
                (Some(last), _) => self.purge(replica, last).await,
                (None, Some(applied)) => {
                    replica.set_next_snapshot(None);
                    self.clone().snapshot_and_purge(replica, applied).await
                }
                (None, None) => return,
            };
        if let Err(error) = replaced {
            tracing::warn!(%error, "the snapshot of the classic store is not ready; will retry");
        }
    }

    async fn record_stores(&self, members: BTreeMap<u64, Member>) {
        self.try_to_change(Change::SetNodes(members)).await;
    }

    async fn add_voters(&self, members: BTreeSet<u64>) {
        self.try_to_change(Change::AddVoterIds(members)).await;
    }

    async fn remove_voters(&self, members: BTreeSet<u64>) {
        self.try_to_change(Change::RemoveVoters(members)).await;
    }
}

fn refused(error: impl fmt::Display) -> GroupError {
    GroupError::Refused(error.to_string())
}

fn write_error(error: &RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> GroupError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            GroupError::NotLeader { leader: forward.leader_id }
        }
        other => refused(other),
    }
}
