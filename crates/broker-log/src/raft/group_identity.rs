//! The id and the generation of the group (docs/adr/0071).
//!
//! A leader announces them with its address, in a field that earlier releases ignore. Each replica copies them to a file of its own,
//! because such a release drops the field from its tables.
//!
//! Always true: a leader serves only after the log has the identity that it reports to the name servers.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raft_log::Status;
use raft_rules::{Claim, GroupIdentity, Mark};

use super::questions::{Question, Reply};
use super::replica::{Prepared, RaftReplica};
use crate::change;

/// How often the file is compared with the table, and a leader without an id looks for one.
const PERIOD: Duration = Duration::from_secs(1);

impl RaftReplica {
    /// The identity of this replica's group.
    pub fn group_identity(&self) -> GroupIdentity {
        let (announced, kept) = (self.addresses.identity(), self.log.kept_identity());
        // A first leader may have drawn an id that never reached the log.
        let is_void = kept.differs_from(announced) && kept.generation == announced.generation;
        if is_void { announced } else { announced.or_later(kept) }
    }

    /// What this replica says to the name servers; `None` before it belongs to a group.
    pub fn claim(&self) -> Option<Claim> {
        let status = self.log.status().borrow().clone();
        self.claim_at(&status)
    }

    pub(super) fn claim_at(&self, status: &Status) -> Option<Claim> {
        let Prepared { term, began, .. } = *self.prepared.lock();
        let leads = status.ready && term == status.term;
        let committed = status.committed.filter(|_| leads).map(|index| Mark { term: status.term, index });
        let identity = self.group_identity();
        (identity.id != 0 || !status.peers.is_empty()).then_some(Claim { identity, committed, began })
    }

    /// Gives a store that was imported or restored on purpose an identity that replaces a lost group of its name.
    pub(super) fn begin_with_replacement(&self) {
        if self.log.holds_classic_store() {
            let seconds = self.runtime.unix_ms().unsigned_abs() / 1000;
            self.keep_identity(GroupIdentity::default().taken_over(0, seconds, self.runtime.random()));
        }
    }

    /// Completes the identity of a leader: the first one draws the id, and one that knows of a loss counts it.
    pub(super) fn prepare_identity(&self, status: &Status) {
        let (mut prepared, term) = (self.prepared.lock(), status.term);
        let before = self.group_identity();
        let mut identity = before;
        if identity.id == 0 && self.addresses.is_empty() {
            identity = identity.with_id(self.runtime.random());
        }
        if self.log.loss().is_some() && std::mem::replace(&mut prepared.loss_term, term) != term {
            identity = identity.after_loss();
        }
        if identity != before {
            self.keep_identity(identity);
        }
        if prepared.term != term {
            (prepared.term, prepared.began) = (term, status.committed.unwrap_or(0));
        }
    }

    fn keep_identity(&self, identity: GroupIdentity) {
        if let Err(error) = self.log.keep_identity(identity) {
            tracing::warn!(%error, "failed to save the identity of the group; the log has it too");
        }
    }

    /// The identity for a leader that has no id: the one that a member has kept, or else a new one, once every member would keep it.
    async fn find_identity(&self) -> Option<GroupIdentity> {
        let others = self.members(|member| member.node != self.number);
        let replies =
            join_all(others.iter().map(|node| self.ask::<GroupIdentity>(*node, Question::Identity, PERIOD)))
                .await;
        let (mut identity, mut has_all) = (self.group_identity(), true);
        for reply in replies {
            match reply {
                Reply::Answer(kept) => identity = identity.or_later(kept),
                Reply::EarlierRelease | Reply::None => has_all = false,
            }
        }
        (identity.id != 0 || has_all).then(|| identity.with_id(self.runtime.random()))
    }
}

/// Runs until it is dropped.
pub(super) async fn keep_identified(replica: Arc<RaftReplica>) {
    loop {
        replica.runtime.grid().sleep(PERIOD).await;
        let identity = replica.group_identity();
        if identity != replica.log.kept_identity() {
            let keeping = Arc::clone(&replica);
            replica.runtime.blocking(move || keeping.keep_identity(identity)).await;
        }
        let leads = replica.log.status().borrow().ready;
        if leads
            && identity.id == 0
            && !replica.addresses.is_empty()
            && let Some(identity) = replica.find_identity().await
            && change(&*replica, &[replica.announcement_of(identity)]).await.is_ok()
        {
            tracing::info!("this is {identity}");
        }
    }
}
