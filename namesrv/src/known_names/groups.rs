//! Tracks the Raft group of each broker name, and how far it has committed
//! (docs/design/membership.md#who-owns-a-broker-name). A replica sends a [`GroupClaim`]: its group's identity and, if it
//! leads, the commit point. A group's *generation* grows whenever it is restarted from one store, as in a restore.
//!
//! Invariant: only the process with id 0 of a name, or one that replaces the group, changes the recorded identity or
//! commit point.

use std::collections::{BTreeMap, BTreeSet};

use daemon::remote_hosts::host_of;
use raft_rules::{
    ClaimDecision, ClaimObjection, CommitPoint, GroupClaim, GroupIdentity, KnownGroup, Standbys,
};
use serde::{Deserialize, Serialize};

use super::KnownNames;
use super::contenders::Contenders;
use crate::route_table::{ADDRESSES_MAX, MASTER_ID, RouteTable};

/// The longest list of standbys (non-voting replicas) accepted for a broker name.
const STANDBYS_BYTES_MAX: usize = 4096;

/// A name server's record of a Raft group, as persisted in the groups file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupRecord {
    #[serde(flatten)]
    identity: GroupIdentity,
    committed: CommitPoint,
    /// Set by `forgetBroker`. The record stays until a leader takes the name, so that stopped replicas can learn what
    /// they are missing.
    #[serde(default)]
    is_forgotten: bool,
    /// The replicas of this group by address.
    #[serde(default)]
    replicas: BTreeMap<String, ReplicaStatus>,
    /// The restored copies of the group that were refused (restore drills), by the generation in which each started. They
    /// are barred from the name only at the leader's next report, because a dead leader may still be registered.
    #[serde(default, rename = "outlived")]
    #[serde(serialize_with = "Contenders::write_barred", deserialize_with = "Contenders::read_barred")]
    contenders: Contenders<u64>,
    /// The groups with messages that were replaced under release 0.9.0 or earlier. Read only to be logged.
    #[serde(default, skip_serializing)]
    replaced: Vec<serde_json::Value>,
    /// Whether every claim of this group has said that it has no messages.
    #[serde(default)]
    is_empty: bool,
    /// The standbys, as the leader last reported them.
    #[serde(default, skip_serializing_if = "Standbys::is_empty")]
    standbys: Standbys,
}

/// What a replica has reported since the name server's start. Only its address is persisted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ReplicaStatus {
    /// Until the replica registers or the grace period ends, it is assumed to be serving.
    #[serde(skip)]
    has_registered: bool,
    /// Whether the replica is a leader with a quorum.
    #[serde(skip)]
    leads: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Claimant<'a> {
    pub(crate) broker_name: &'a str,
    pub(crate) address: &'a str,
    pub(crate) claim: GroupClaim,
    /// The group's standbys as JSON, if reported.
    pub(crate) standbys: Option<&'a str>,
}

impl KnownNames {
    fn group(&self, name: &str) -> Option<&GroupRecord> {
        self.records.get(name)?.group.as_ref()
    }

    fn group_mut(&mut self, name: &str) -> Option<&mut GroupRecord> {
        self.records.get_mut(name)?.group.as_mut()
    }

    /// The record of the group that owns or last owned `name`, as it applies to `claim`.
    pub(crate) fn last_group(&self, table: &RouteTable, name: &str, claim: GroupClaim) -> Option<KnownGroup> {
        let record = self.records.get(name)?;
        let group = record.group.as_ref()?;
        let is_awaited = group.replicas.values().any(|replica| !replica.has_registered);
        let registered = group.replicas.keys().filter(|address| table.has_broker_id(name, address)).count();
        let master = table.owner(name, MASTER_ID).and_then(|address| group.replicas.get(address));
        let is_barred =
            group.contenders.get(&claim.identity.restored_in).is_some_and(|contender| contender.is_barred);
        Some(KnownGroup {
            is_running: is_awaited || registered > 0,
            has_leader: master.is_some_and(|replica| replica.leads),
            // Two registered replicas without a leader may be electing one.
            is_defended: is_awaited || registered > 1 || is_barred,
            name_is_unused: group.is_empty && record.history.is_empty(),
            ..group.known()
        })
    }

    /// The groups that own a name.
    pub(crate) fn known_groups(&self, table: &RouteTable) -> BTreeMap<&str, KnownGroup> {
        let known = |name: &str| {
            self.last_group(table, name, GroupClaim::default()).filter(|group| !group.is_forgotten)
        };
        self.records.keys().filter_map(|name| Some((name.as_str(), known(name)?))).collect()
    }

    /// The broker name and the address of each replica whose group is on more than one host.
    pub(crate) fn replicas_on_several_hosts(&self) -> Vec<(String, String)> {
        let mut found = Vec::new();
        for (name, group) in self.groups().into_iter().filter(|(_, group)| group.owns_name()) {
            let hosts = BTreeSet::from_iter(group.replicas.keys().map(|address| host_of(address)));
            if hosts.len() > 1 {
                found.extend(group.replicas.keys().map(|address| (name.to_owned(), address.clone())));
            }
        }
        found
    }

    /// The standbys of the group that owns `name`.
    pub(crate) fn standbys(&self, name: &str) -> Standbys {
        self.group(name).map(|group| group.standbys.clone()).unwrap_or_default()
    }

    /// Decides on a claim, and records a contender. Call once per request, before it changes the table.
    pub(crate) fn evaluate_claim(&mut self, table: &RouteTable, claimant: Claimant<'_>) -> ClaimDecision {
        let Claimant { broker_name: name, address, claim, .. } = claimant;
        if self.group(name).is_some_and(|group| !group.has_member(claim)) {
            self.record_non_member(name, address);
        }
        let (Some(known), Some(group)) = (self.last_group(table, name, claim), self.group_mut(name)) else {
            return ClaimDecision::Belongs;
        };
        if known.is_forgotten {
            // The forgotten group's consumers may still run. Only this record tells the next leader to declare a data
            // loss (a *loss epoch*), which resets their offsets.
            let is_early = claim.committed.is_some()
                && known.needs_loss_epoch(&claim)
                && known.is_unrelated_to(claim.identity);
            let objection = ClaimObjection::AnotherGroup { known: known.identity, claimed: claim.identity };
            return if is_early { ClaimDecision::Refused(objection) } else { ClaimDecision::Belongs };
        }
        match known.evaluate(&claim) {
            // A leader's report can overtake its registration.
            ClaimDecision::Refused(ClaimObjection::Behind { committed })
                if claim.committed.is_some_and(|own| own.term == committed.term)
                    && has_master_id(table, claimant) =>
            {
                ClaimDecision::Belongs
            }
            decision @ ClaimDecision::Refused(_) if known.predates_restore(claim.identity) => {
                group.contenders.record(claim.identity.restored_in);
                decision
            }
            decision => decision,
        }
    }

    /// Records that the process at `address` is not a replica of the group, so that an empty store does not make a lost
    /// group look alive.
    pub(crate) fn record_non_member(&mut self, name: &str, address: &str) {
        if let Some(group) = self.group_mut(name) {
            group.replicas.remove(address);
        }
    }

    /// Records the claim of a registered replica.
    pub(crate) fn record_claim(
        &mut self,
        table: &RouteTable,
        claimant: Claimant<'_>,
        decision: ClaimDecision,
    ) {
        let Claimant { broker_name: name, address, claim, .. } = claimant;
        if !table.has_broker_id(name, address) || matches!(decision, ClaimDecision::Refused(_)) {
            return;
        }
        self.evict_if_full(table);
        let before = self.group(name).filter(|group| group.owns_name()).cloned();
        let is_authoritative = has_master_id(table, claimant) || decision == ClaimDecision::Replaces;
        let is_full = || self.records.len() >= ADDRESSES_MAX && self.groups().len() >= ADDRESSES_MAX;
        if before.is_none() && (!is_authoritative || is_full()) {
            return;
        }
        let mut group =
            before.clone().unwrap_or_else(|| GroupRecord { is_empty: true, ..GroupRecord::default() });
        if decision == ClaimDecision::Replaces {
            group.transfer_name_to(claim.identity);
        }
        if is_authoritative {
            KnownGroup { identity: group.identity, committed: group.committed, .. } =
                group.known().after_claim(&claim);
        }
        // The leader may not have id 0 yet.
        if is_authoritative || group.has_member(claim) {
            group.is_empty &= claim.is_empty;
        }
        let leads = claim.committed.is_some();
        if is_authoritative && leads {
            group.contenders.bar_all();
            let text = claimant.standbys.filter(|text| text.len() <= STANDBYS_BYTES_MAX);
            if let Some(standbys) = text.and_then(|text| serde_json::from_str(text).ok()) {
                group.standbys = standbys;
            }
        }
        group
            .replicas
            .retain(|address, replica| !replica.has_registered || table.has_broker_id(name, address));
        if group.has_member(claim) {
            group.replicas.insert(address.to_owned(), ReplicaStatus { has_registered: true, leads });
        }
        self.changed.groups |= before.as_ref() != Some(&group);
        let record = self.records.entry(name.to_owned()).or_default();
        // A replica without id 0 can be the first to report a message. Its later reports say nothing about ownership.
        if !group.is_empty && (is_authoritative || before.is_some_and(|before| before.is_empty)) {
            self.changed.masters |= record.history.record(group.id(), address);
        }
        record.group = Some(group);
    }

    /// Treats the replicas that have not registered since the name server's start as down.
    pub(crate) fn end_startup_grace_period(&mut self) {
        let groups = self.records.values_mut().filter_map(|record| record.group.as_mut());
        groups.for_each(|group| group.replicas.retain(|_, replica| replica.has_registered));
    }
}

impl GroupRecord {
    pub(super) fn id(&self) -> u64 {
        self.identity.id
    }

    pub(super) fn owns_name(&self) -> bool {
        !self.is_forgotten
    }

    /// Whether the group owns the name and has stored a message.
    pub(super) fn has_messages(&self) -> bool {
        self.owns_name() && !self.is_empty
    }

    pub(super) fn forget(&mut self) {
        let Self { identity, committed, is_empty, .. } = *self;
        *self = Self { identity, committed, is_empty, is_forgotten: true, ..Self::default() };
    }

    /// Logs the replaced groups that an earlier release has recorded. The next write of the file drops them.
    pub(super) fn log_replaced(&self, name: &str) {
        for group in &self.replaced {
            tracing::error!(broker_name = %name, %group, "under an earlier release, the current Raft group replaced this one, and is missing its messages");
        }
    }

    /// Clears the state that applies only to the current group or generation.
    fn transfer_name_to(&mut self, successor: GroupIdentity) {
        self.replicas.clear();
        self.contenders.retain_barred();
        if self.known().is_unrelated_to(successor) {
            self.standbys.clear();
        }
    }

    fn known(&self) -> KnownGroup {
        let Self { identity, committed, is_empty, is_forgotten, .. } = *self;
        KnownGroup { identity, committed, is_empty, is_forgotten, ..KnownGroup::default() }
    }

    /// Whether the claimant is a replica of this group. A follower without an id may belong to a newly bootstrapped
    /// group.
    fn has_member(&self, claim: GroupClaim) -> bool {
        !self.known().is_other_group(claim.identity)
            && (claim.identity.id == self.identity.id || claim.committed.is_some())
    }
}

fn has_master_id(table: &RouteTable, claimant: Claimant<'_>) -> bool {
    table.owner(claimant.broker_name, MASTER_ID) == Some(claimant.address)
}
