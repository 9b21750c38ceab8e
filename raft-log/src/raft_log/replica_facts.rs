//! Collects a running log's [`ReplicaFacts`], the input to the diagnosis of its Raft group.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use raft_rules::{GroupView, LogContent, MembershipStatus, NameServerReport, PeerFacts, ReplicaFacts};

use crate::error::GroupError;
use crate::membership::log_content::uncommitted_content;
use crate::net::facts::fetch_group_view;
use crate::raft_log::RaftLog;
use crate::status::{Exclusion, PeerStatus};

impl RaftLog {
    /// Completes `broker_facts` with the log's membership, last entry and corruption.
    pub fn facts(&self, broker_facts: ReplicaFacts) -> ReplicaFacts {
        let (status, eligibility) = (self.status().borrow().clone(), &self.replica.eligibility);
        let peer = |peer: &PeerStatus| PeerFacts {
            node: peer.node,
            address: peer.address.clone(),
            is_member: true,
            is_voter: peer.is_voter,
            is_standby: peer.is_standby,
            ..PeerFacts::default()
        };
        let mut facts = ReplicaFacts {
            node: self.replica.node,
            membership: match status.exclusion {
                Some(Exclusion::StoreReplaced) => MembershipStatus::Replaced,
                Some(Exclusion::HoldsRecords) => MembershipStatus::HoldsRecords,
                Some(Exclusion::NotAMember) => MembershipStatus::NotAMember,
                Some(Exclusion::Retired { .. }) => MembershipStatus::Retired,
                None if status.peers.is_empty() && !eligibility.is_missing_entries() => {
                    MembershipStatus::Empty
                }
                None => MembershipStatus::Member,
            },
            last: self.last_entry(),
            is_bootstrapping: uncommitted_content(&self.replica.log)
                .is_some_and(|content| content != LogContent::Data),
            awaits_import: self.replica.awaits_import(),
            may_lack_entries: !eligibility.may_vote(),
            unchecked_bytes: self.unchecked_bytes(),
            supplies_repairs: Some(
                self.is_retired() && self.replica.repair_duty.is_active(self.replica.runtime.now()),
            ),
            corruption: self.repair.unrepaired(),
            known_commit: if let NameServerReport::Committed(commit) = eligibility.name_server_report() {
                Some(commit)
            } else {
                None
            },
            peers: status.peers.iter().map(peer).collect(),
            ..broker_facts
        };
        if status.peers.is_empty() {
            let standbys = self.replica.known_standbys.lock().clone().into_iter();
            let unconfigured = standbys.filter(|(node, _)| !self.dialer.addresses.contains_key(node));
            facts.peers.extend(unconfigured.map(|(node, address)| PeerFacts {
                node,
                address,
                is_standby: true,
                ..PeerFacts::default()
            }));
        }
        facts.add_configured((*self.dialer.addresses).clone());
        facts
    }

    /// The bytes left to verify after a take-over (`--beginNewGroup`). `None` if done; 0 while it waits for a repair.
    pub fn unchecked_bytes(&self) -> Option<u64> {
        let unread =
            || self.replica.take_over_check_bytes_left.load(Ordering::Relaxed).min(self.replica.log.end());
        self.replica.take_over_check.is_set().then(unread)
    }

    /// Whether the log has corruption that no member has repaired.
    pub fn has_unrepaired_corruption(&self) -> bool {
        self.repair.unrepaired().is_some()
    }

    /// Queries this replica's peers for their facts.
    pub fn fetch_group_view(&self, own: ReplicaFacts) -> BoxFuture<'_, Result<GroupView, GroupError>> {
        let (replica, dialer) = (Arc::clone(&self.replica), self.dialer.clone());
        Box::pin(self.executor.run(async move {
            let members = replica.other_members().into_iter().collect();
            fetch_group_view(&dialer, own, &members, |store| replica.acked.get(store)).await
        }))
    }
}
