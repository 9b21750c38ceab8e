//! A Raft group's identity: its random id, and a generation that rises with each restore or take-over (`--beginNewGroup`)
//! (docs/design/membership.md#who-owns-a-broker-name).
//!
//! A leader *announces* them in the log with its address, in a field that earlier releases ignore. Each replica also
//! persists them in a separate file, because such a release drops the field from its tables.
//!
//! Invariant: a leader serves only after the log has the identity that it reports to the name servers.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raft_log::Status;
use raft_rules::{CommitPoint, GroupClaim, GroupIdentity, Standbys};

use super::broker_name_state::PreparedIdentity;
use crate::commit_changes;
use crate::raft::RaftReplica;
use crate::raft::members::member_request::MemberRequest;

/// How often a replica persists a newly announced identity, and a leader without an id looks for one.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl RaftReplica {
    /// The identity of this replica's group.
    pub fn group_identity(&self) -> GroupIdentity {
        let (announced, persisted) = (self.addresses.identity(), self.log.persisted_identity());
        // A first leader may have generated an id that never reached the log.
        let is_abandoned = persisted.differs_from(announced) && persisted.generation == announced.generation;
        if is_abandoned { announced } else { announced.merge(persisted) }
    }

    /// This replica's claim to the broker name, for the name servers; `None` before it belongs to a group.
    pub fn claim(&self) -> Option<GroupClaim> {
        let status = self.log.status().borrow().clone();
        // A leader that has lost its majority must not defend the name.
        let has_lease = self.log.has_lease();
        self.claim_for_status(&status)
            .map(|claim| GroupClaim { committed: claim.committed.filter(|_| has_lease), ..claim })
    }

    /// The permanent learners of this replica's group.
    pub fn standbys(&self) -> Standbys {
        let peers = self.log.status().borrow().peers.clone();
        peers.into_iter().filter(|peer| peer.is_standby).map(|peer| (peer.node, peer.address)).collect()
    }

    /// Whether this replica has applied nothing that a leader has announced, and has no identity of its own.
    pub(in crate::raft) fn has_no_group_yet(&self) -> bool {
        self.addresses.is_empty() && self.log.persisted_identity().id == 0
    }

    pub(in crate::raft) fn claim_for_status(&self, status: &Status) -> Option<GroupClaim> {
        let PreparedIdentity { term, start_index, is_new, loss_epoch_term, .. } =
            *self.name_ownership.prepared.lock();
        let is_leader = status.ready && term == status.term;
        let committed =
            status.committed.filter(|_| is_leader).map(|index| CommitPoint { term: status.term, index });
        let identity = self.group_identity();
        // A *loss epoch* invalidates the consumer offsets of the name's previous owner. A new group did that at its start.
        let needs_epoch = !is_new && loss_epoch_term != Some(status.term);
        (identity.id != 0 || !status.peers.is_empty()).then_some(GroupClaim {
            identity,
            committed,
            start_index,
            lacks_epoch: needs_epoch,
            is_empty: self.is_empty(),
        })
    }

    /// Whether this replica has never stored a message.
    pub fn is_empty(&self) -> bool {
        self.store.last_store_time() == 0 && self.store.commit_log_min() == 0
    }

    /// Returns when this replica has stored a message.
    pub async fn wait_for_first_message(&self) {
        let mut status = self.log.status();
        while self.is_empty() {
            if status.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Gives a deliberately imported or restored store an identity that supersedes a lost group of the same name.
    pub(in crate::raft) fn take_superseding_identity(&self) {
        if self.log.holds_classic_store() {
            let seconds = self.runtime.unix_ms().unsigned_abs() / 1000;
            self.persist_identity(GroupIdentity::default().after_take_over(
                0,
                seconds,
                self.runtime.random(),
            ));
        }
    }

    /// Prepares the identity for a new term: the first leader generates the id, and a known data loss raises its loss count.
    pub(in crate::raft) fn prepare_identity(&self, status: &Status) {
        debug_assert!(
            status.ready,
            "only a leader that has applied its term's first entry prepares the identity"
        );
        let term = status.term;
        if self.name_ownership.prepared.lock().term != term {
            self.prepare_broker_name_claim();
        }
        let mut prepared = self.name_ownership.prepared.lock();
        prepared.is_new &= !self.leader_state.is_serving();
        if self.log.loss().is_some() && std::mem::replace(&mut prepared.loss_term, term) != term {
            self.persist_identity(self.group_identity().after_loss());
        }
        if prepared.term != term {
            (prepared.term, prepared.start_index) = (term, status.committed.unwrap_or(0));
        }
    }

    /// Prepares a new leader to serve under a broker name that another group may have owned. That group's consumers may
    /// still run with its offsets, as after a data loss.
    fn prepare_broker_name_claim(&self) {
        let (previous_name_owner, is_new) = (self.previous_name_owner(), self.has_never_served());
        self.name_ownership.prepared.lock().is_new = is_new;
        let is_first_leader = is_new || !self.monitor.has_had_leader();
        // A restore or an import records its own data loss.
        if let Some(other) = previous_name_owner.filter(|other| {
            is_first_leader && !other.name_is_unused && !other.predates_restore(self.group_identity())
        }) {
            tracing::warn!(
                "the name servers last knew {} under this broker name, which had committed {}. This is a different group, without \
                 those entries",
                other.identity,
                other.committed
            );
            if let Err(error) = self.log.record_data_loss() {
                tracing::warn!(%error, "failed to persist the record of the data loss; a restart would discard it");
            }
        }
        if self.has_no_group_yet() {
            let generation = previous_name_owner.map_or(0, |other| other.identity.generation);
            self.persist_identity(GroupIdentity::bootstrapped(generation, self.runtime.random()));
        }
    }

    /// Whether the group has yet to serve. A leader announces itself before serving; a restored or imported group
    /// starts with messages.
    fn has_never_served(&self) -> bool {
        // `restored_in` is the last generation that started from a copy of a store; 0 if none did.
        let is_unused = self.store.last_store_time() == 0 || self.group_identity().restored_in != 0;
        self.awaits_restore_corrections() || (self.addresses.is_empty() && is_unused)
    }

    fn persist_identity(&self, identity: GroupIdentity) {
        if let Err(error) = self.log.persist_identity(identity) {
            tracing::warn!(%error, "failed to save the identity of the group; the log has it too");
        }
    }

    /// Finds an identity for a leader that has no id: one that a member has persisted, or else a new one if all members
    /// respond.
    async fn discover_identity(&self) -> Option<GroupIdentity> {
        let others = self.member_ids(|member| member.node != self.node_id);
        let replies =
            join_all(others.iter().map(|node| {
                self.query_member::<GroupIdentity>(*node, MemberRequest::Identity, CHECK_INTERVAL)
            }))
            .await;
        let (mut identity, mut has_all) = (self.group_identity(), true);
        for reply in replies {
            match reply {
                Some(persisted) => identity = identity.merge(persisted),
                None => has_all = false,
            }
        }
        (identity.id != 0 || has_all).then(|| identity.with_id(self.runtime.random()))
    }
}

/// Persists the announced identity, and makes a leader without a group id announce one.
pub(in crate::raft) async fn run_identity_sync(replica: Arc<RaftReplica>) {
    loop {
        replica.runtime.aligned_timer().sleep(CHECK_INTERVAL).await;
        let identity = replica.group_identity();
        if identity != replica.log.persisted_identity() {
            let task_replica = Arc::clone(&replica);
            replica.runtime.run_blocking(move || task_replica.persist_identity(identity)).await;
        }
        let is_leader = replica.log.status().borrow().ready;
        if is_leader
            && identity.id == 0
            && !replica.addresses.is_empty()
            && let Some(identity) = replica.discover_identity().await
            && commit_changes(&*replica, &[replica.address_announcement(identity)]).await.is_ok()
        {
            tracing::info!("the group's identity is set: {identity}");
        }
    }
}
