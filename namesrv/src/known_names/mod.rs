//! Tracks who owns each broker name, whether a master or a Raft group serves it
//! (docs/design/membership.md#who-owns-a-broker-name). No I/O.
//!
//! `admission` decides whether a process may have the name. `groups` then compares the Raft group that a replica
//! reports with the recorded one. `absence` derives the names that are down.

mod absence;
mod admission;
mod contenders;
mod groups;
mod history;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use self::absence::LastSeen;
use self::admission::NameOwner;
pub(crate) use self::admission::{Applicant, NameAdmission};
pub(crate) use self::groups::{Claimant, GroupRecord};
use self::history::OwnerHistory;
use crate::route_table::{ADDRESSES_MAX, RouteTable};

/// The records by broker name.
#[derive(Debug, Default)]
pub(crate) struct KnownNames {
    records: BTreeMap<String, NameRecord>,
    pub(crate) changed: ChangedFiles,
}

/// Which files have unsaved changes: that of the Raft groups, or that of the other records ("masters").
#[derive(Debug, Default)]
pub(crate) struct ChangedFiles {
    pub(crate) groups: bool,
    pub(crate) masters: bool,
}

#[derive(Debug, Default)]
struct NameRecord {
    /// The process that last had broker id 0.
    owner: Option<NameOwner>,
    /// The Raft group that has or last had the name.
    group: Option<GroupRecord>,
    history: OwnerHistory,
    /// `None` if the name is closed to producers, or is gone for good.
    last_seen: Option<LastSeen>,
}

/// An entry in the masters file.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MasterEntry {
    /// The address is empty if only slaves or followers have registered under the name.
    #[serde(flatten)]
    owner: NameOwner,
    /// The files of release 0.10.0 have none.
    history: Option<OwnerHistory>,
    /// Release 0.11.0 ignores it, and writes the file without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_seen: Option<LastSeen>,
}

impl KnownNames {
    /// Joins the contents of the two files. Without a history, the last owner is assumed to have messages.
    pub(crate) fn read(
        groups: BTreeMap<String, GroupRecord>,
        masters: BTreeMap<String, MasterEntry>,
    ) -> Self {
        let mut records = BTreeMap::<String, NameRecord>::new();
        for (name, group) in groups {
            group.log_replaced(&name);
            let record = records.entry(name).or_default();
            record.history.record(group.id(), "");
            record.group = Some(group);
        }
        for (name, MasterEntry { owner, history, last_seen }) in masters {
            let record = records.entry(name).or_default();
            match history {
                Some(history) => record.history = history,
                None if owner.store == 0 && record.group.is_some() => {}
                None => _ = record.history.record(owner.store, &owner.address),
            }
            record.owner = Some(owner).filter(|owner| !owner.address.is_empty());
            record.last_seen = last_seen;
        }
        Self { records, changed: ChangedFiles::default() }
    }

    /// The content of the groups file.
    pub(crate) fn groups(&self) -> BTreeMap<&str, &GroupRecord> {
        self.records
            .iter()
            .filter_map(|(name, record)| Some((name.as_str(), record.group.as_ref()?)))
            .collect()
    }

    /// The content of the masters file.
    pub(crate) fn masters(&self) -> BTreeMap<String, MasterEntry> {
        let entry = |record: &NameRecord| MasterEntry {
            owner: record.owner.clone().unwrap_or_default(),
            history: Some(record.history.clone()),
            last_seen: record.last_seen.clone(),
        };
        let stored =
            self.records.iter().filter(|(_, record)| record.owner.is_some() || record.last_seen.is_some());
        stored.map(|(name, record)| (name.clone(), entry(record))).collect()
    }

    /// Stops reporting a name as absent, and lets any broker have it once its owner has left. The owner stays on
    /// record, because its consumers may still run. Returns whether the name was known.
    pub(crate) fn forget(&mut self, name: &str) -> bool {
        let Some(record) = self.records.get_mut(name) else { return false };
        let had_contenders = record.owner.as_mut().is_some_and(NameOwner::clear_contenders);
        record.group.iter_mut().for_each(GroupRecord::forget);
        let was_seen = record.last_seen.take().is_some();
        let was_known = record.history.abandon_last() || had_contenders || was_seen || record.group.is_some();
        self.changed.masters |= was_known;
        was_known
    }

    /// Evicts the records of absent names when there are too many, except those that a Raft group owns.
    fn evict_if_full(&mut self, table: &RouteTable) {
        if self.records.len() >= ADDRESSES_MAX {
            let keeps_name = |record: &NameRecord| record.group.as_ref().is_some_and(GroupRecord::owns_name);
            self.records.retain(|name, record| table.brokers.contains_key(name) || keeps_name(record));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_release_0_10_0_are_read_whole() {
        let masters =
            r#"{"a":{"store":7,"address":"h:1","has_had_group":true,"rivals":{"8":{"is_barred":true}}}}"#;
        let mut group = serde_json::to_value(raft_rules::GroupIdentity::default()).unwrap();
        let rest = r#"{"committed":{"term":2,"index":9},"is_forgotten":false,"replicas":{"h:1":{}},"outlived":[5,6],
            "is_empty":false,"standbys":{"3":"s:1"}}"#;
        group.as_object_mut().unwrap().append(&mut serde_json::from_str(rest).unwrap());
        let groups = serde_json::json!({ "a": group, "b": group });
        let names = KnownNames::read(
            serde_json::from_str(&groups.to_string()).unwrap(),
            serde_json::from_str(masters).unwrap(),
        );
        assert_eq!(serde_json::to_value(names.groups()).unwrap(), groups);
        let mut written = serde_json::to_value(names.masters()).unwrap();
        written["a"].as_object_mut().unwrap().remove("history").unwrap();
        assert_eq!(written, serde_json::from_str::<serde_json::Value>(masters).unwrap());
        assert_eq!(names.records["a"].history.predecessor_of(8), Some(7));
        assert!(!names.records["b"].history.is_empty());
    }

    /// Reads a masters file, and checks that the next write would lose nothing.
    fn read_losslessly(masters: &str) -> KnownNames {
        let names = KnownNames::read(BTreeMap::new(), serde_json::from_str(masters).unwrap());
        assert_eq!(serde_json::to_string_pretty(&names.masters()).unwrap(), masters.trim_end());
        names
    }

    #[test]
    fn the_masters_of_release_0_11_0_are_read_whole() {
        let names = read_losslessly(include_str!("../../tests/golden/masters-0.11.0.json"));
        let superseded = 5_272_294_485_792_522_446;
        assert_eq!(names.records["broker-a"].history.successor_of(superseded), Some("127.0.0.1:10911"));
        assert!(names.records["broker-b"].history.is_empty());
        // That release does not record which names were retired, so none of them counts as down.
        assert!(names.absent(&RouteTable::default(), 0, 0).is_empty());
    }

    #[test]
    fn the_masters_of_release_0_12_0_are_read_whole() {
        let names = read_losslessly(include_str!("../../tests/golden/masters-0.12.0.json"));
        assert!(names.records["slaves"].owner.is_none());
        assert!(names.may_have_had_topic("a", "Orders") && !names.may_have_had_topic("a", "Refunds"));
    }
}
