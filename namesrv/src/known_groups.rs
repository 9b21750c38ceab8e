//! The Raft group of each broker name, and how far it has committed (docs/adr/0071). Pure.
//!
//! Always true: only the process that has id 0 of a name, or a replica of a later generation, changes what is known of it.

use std::collections::{BTreeMap, BTreeSet};

use raft_rules::{Claim, GroupIdentity, KnownGroup, Mark, Objection};
use serde::{Deserialize, Serialize};

use crate::route_table::{ADDRESSES_MAX, MASTER_ID, RouteTable};

/// How many refused imports and restores are remembered for a broker name.
const RIVALS_MAX: usize = 16;

/// The groups by broker name. The file has the same form.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct KnownGroups(BTreeMap<String, Entry>);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Entry {
    #[serde(flatten)]
    identity: GroupIdentity,
    committed: Mark,
    /// Such an entry stays until a leader takes the name: replicas that were stopped meanwhile learn from it what they lack.
    #[serde(default)]
    is_forgotten: bool,
    /// The addresses that have registered as replicas of this group.
    #[serde(skip)]
    replicas: BTreeSet<String>,
    /// Whether `replicas` is complete. It is not after a start, while they may be about to register again.
    #[serde(skip)]
    is_listed: bool,
    /// The imports and restores that were refused since the leader's last report, by generation. The group may be dead, and still listed.
    #[serde(skip)]
    rivals: BTreeSet<u64>,
    /// Those after which the leader has reported again. They stay refused, also while the group or this name server restarts.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    outlived: BTreeSet<u64>,
}

/// A replica and what it says of its group.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Claimant<'a> {
    pub(crate) broker_name: &'a str,
    pub(crate) address: &'a str,
    pub(crate) claim: Claim,
}

/// What a name server makes of a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The replica belongs to the group that has the name, or the name is free.
    Belongs,
    /// It replaces that group or its generation.
    Replaces,
    Refused(Objection),
}

impl KnownGroups {
    /// The group that has a name.
    fn get(&self, table: &RouteTable, name: &str, claim: Claim) -> Option<KnownGroup> {
        self.last(table, name, claim).filter(|group| !group.is_forgotten)
    }

    /// The group that has or last had a name, for the replica with this claim.
    pub(crate) fn last(&self, table: &RouteTable, name: &str, claim: Claim) -> Option<KnownGroup> {
        let Entry { identity, committed, is_forgotten, replicas, is_listed, outlived, .. } =
            self.0.get(name)?;
        Some(KnownGroup {
            identity: *identity,
            committed: *committed,
            is_forgotten: *is_forgotten,
            is_running: !is_listed || replicas.iter().any(|address| table.has_id(name, address)),
            has_leader: table.holder(name, MASTER_ID).is_some_and(|leader| replicas.contains(leader)),
            has_outlived: outlived.contains(&claim.identity.restored_in),
        })
    }

    pub(crate) fn all(&self, table: &RouteTable) -> BTreeMap<&str, KnownGroup> {
        self.0
            .keys()
            .filter_map(|name| Some((name.as_str(), self.get(table, name, Claim::default())?)))
            .collect()
    }

    /// Judges a claim. A request is judged once, before it changes the table: afterwards the claimant itself may be listed at an
    /// address of the group that it replaces.
    pub(crate) fn judge(&self, table: &RouteTable, claimant: Claimant<'_>) -> Verdict {
        let claim = claimant.claim;
        let Some(known) = self.get(table, claimant.broker_name, claim) else { return Verdict::Belongs };
        match known.objection(&claim) {
            // A leader's report can overtake its registration.
            Some(Objection::Behind { committed })
                if claim.committed.is_some_and(|own| own.term == committed.term)
                    && leads(table, claimant) =>
            {
                Verdict::Belongs
            }
            Some(objection) => Verdict::Refused(objection),
            None if known.is_replaced_by(&claim) => Verdict::Replaces,
            None => Verdict::Belongs,
        }
    }

    /// Notes that the process at this address belongs to no group. An empty replica does not keep a lost group running.
    pub(crate) fn note_unclaimed(&mut self, name: &str, address: &str) {
        if let Some(entry) = self.0.get_mut(name) {
            entry.replicas.remove(address);
        }
    }

    /// Takes the claim of a replica that is in the table. Returns whether the file has to be written.
    pub(crate) fn note(&mut self, table: &RouteTable, claimant: Claimant<'_>, verdict: Verdict) -> bool {
        let Claimant { broker_name: name, address, claim } = claimant;
        if !table.has_id(name, address) || matches!(verdict, Verdict::Refused(_)) {
            return false;
        }
        let before = self.get(table, name, claim);
        if self.0.len() >= ADDRESSES_MAX {
            self.0.retain(|_, entry| !entry.is_forgotten);
        }
        let has_room = before.is_some() || self.0.len() < ADDRESSES_MAX;
        let counts = has_room && (leads(table, claimant) || verdict == Verdict::Replaces);
        let mut has_outlived = false;
        if counts {
            let KnownGroup { identity, committed, .. } = before.unwrap_or_default().after(&claim);
            let entry = self.0.entry(name.to_owned()).or_default();
            (entry.identity, entry.committed, entry.is_forgotten) = (identity, committed, false);
            has_outlived = !entry.rivals.is_empty();
            entry.outlived.append(&mut entry.rivals);
            entry.outlived.retain(|rival| *rival > identity.generation);
        }
        let Some(entry) = self.0.get_mut(name).filter(|entry| !entry.is_forgotten) else { return false };
        entry.replicas.retain(|address| table.has_id(name, address));
        entry.replicas.insert(address.to_owned());
        entry.is_listed = true;
        has_outlived
            || before.map(|known| (known.identity, known.committed))
                != Some((entry.identity, entry.committed))
    }

    /// Takes the groups that have not registered since the start for down.
    pub(crate) fn stop_waiting(&mut self) {
        self.0.values_mut().for_each(|entry| entry.is_listed = true);
    }

    /// Notes a replica that was refused.
    pub(crate) fn note_refused(&mut self, claimant: Claimant<'_>) {
        let rival = claimant.claim.identity.restored_in;
        if let Some(entry) = self.0.get_mut(claimant.broker_name)
            && rival > entry.identity.generation
            && !entry.outlived.contains(&rival)
            && entry.rivals.len() + entry.outlived.len() < RIVALS_MAX
        {
            entry.rivals.insert(rival);
        }
    }

    /// Returns whether the name was known.
    pub(crate) fn forget(&mut self, name: &str) -> bool {
        let Some(entry) = self.0.get_mut(name) else { return false };
        *entry = Entry {
            identity: entry.identity,
            committed: entry.committed,
            is_forgotten: true,
            ..Entry::default()
        };
        true
    }
}

fn leads(table: &RouteTable, claimant: Claimant<'_>) -> bool {
    table.holder(claimant.broker_name, MASTER_ID) == Some(claimant.address)
}
