//! Who has each broker name: one record for a name, whether a master or a Raft group serves it (docs/adr/0002, docs/adr/0071). Pure.
//!
//! `admission` decides whether a process may have the name. `groups` then compares a replica's claim with its group's identity.

mod admission;
mod groups;
mod history;
mod holder;
mod rivals;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub(crate) use self::admission::{Admission, Applicant};
pub(crate) use self::groups::{Claimant, Group};
use self::history::History;
use self::holder::Holder;
use crate::route_table::{ADDRESSES_MAX, RouteTable};

/// The records by broker name.
#[derive(Debug, Default)]
pub(crate) struct KnownNames {
    records: BTreeMap<String, Record>,
    /// Whether the files have to be written.
    pub(crate) is_changed: bool,
}

/// What is known of one broker name.
#[derive(Debug, Default)]
struct Record {
    /// The process that had id 0 last.
    holder: Option<Holder>,
    /// The Raft group that has or last had the name.
    group: Option<Group>,
    history: History,
}

/// An entry in the file of masters.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MasterEntry {
    #[serde(flatten)]
    holder: Holder,
    /// Release 0.10.0 ignores it, and writes the file without it.
    history: Option<History>,
}

impl KnownNames {
    /// Joins the contents of the two files. Where they have no history, the last holder counts as one with messages.
    pub(crate) fn read(groups: BTreeMap<String, Group>, masters: BTreeMap<String, MasterEntry>) -> Self {
        let mut records = BTreeMap::<String, Record>::new();
        for (name, group) in groups {
            group.log_replaced(&name);
            let record = records.entry(name).or_default();
            record.history.note(group.id(), "");
            record.group = Some(group);
        }
        for (name, MasterEntry { holder, history }) in masters {
            let record = records.entry(name).or_default();
            match history {
                Some(history) => record.history = history,
                None if holder.store == 0 && record.group.is_some() => {}
                None => _ = record.history.note(holder.store, &holder.address),
            }
            record.holder = Some(holder);
        }
        Self { records, is_changed: false }
    }

    /// The content of the file of groups.
    pub(crate) fn groups(&self) -> BTreeMap<&str, &Group> {
        self.records
            .iter()
            .filter_map(|(name, record)| Some((name.as_str(), record.group.as_ref()?)))
            .collect()
    }

    /// The content of the file of masters.
    pub(crate) fn masters(&self) -> BTreeMap<&str, MasterEntry> {
        let entry = |record: &Record| {
            Some(MasterEntry { holder: record.holder.clone()?, history: Some(record.history.clone()) })
        };
        self.records.iter().filter_map(|(name, record)| Some((name.as_str(), entry(record)?))).collect()
    }

    /// Lets any broker have the name once its holder has left. The holder stays known, because its consumers may still run. Returns
    /// whether the name was known.
    pub(crate) fn forget(&mut self, name: &str) -> bool {
        let Some(record) = self.records.get_mut(name) else { return false };
        let had_rivals = record.holder.as_mut().is_some_and(Holder::forget);
        record.group.iter_mut().for_each(Group::forget);
        let was_known = record.history.give_up() || had_rivals || record.group.is_some();
        self.is_changed |= was_known;
        was_known
    }

    /// Drops the records of absent names when there are too many, except those of groups that keep their names.
    fn make_room(&mut self, table: &RouteTable) {
        if self.records.len() >= ADDRESSES_MAX {
            let keeps_name = |record: &Record| record.group.as_ref().is_some_and(Group::has_name);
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

    #[test]
    fn the_masters_of_release_0_11_0_are_read_whole() {
        let masters = include_str!("../../tests/golden/masters-0.11.0.json");
        let names = KnownNames::read(BTreeMap::new(), serde_json::from_str(masters).unwrap());
        assert_eq!(serde_json::to_string_pretty(&names.masters()).unwrap(), masters.trim_end());
    }

    /// Release 0.10.0 reads an entry as a [`Holder`].
    #[test]
    fn the_history_outlasts_a_restart_and_does_not_disturb_a_rollback() {
        let mut names = KnownNames::default();
        for (name, stores) in [("unused", &[][..]), ("used", &[u64::MAX, 7])] {
            let record = names.records.entry(name.to_owned()).or_default();
            record.holder.get_or_insert_default().store = 9;
            stores.iter().for_each(|store| _ = record.history.note(*store, "h:1"));
        }
        let text = serde_json::to_string(&names.masters()).unwrap();
        let read = KnownNames::read(BTreeMap::new(), serde_json::from_str(&text).unwrap());
        let earlier: BTreeMap<String, Holder> = serde_json::from_str(&text).unwrap();
        for name in ["unused", "used"] {
            assert_eq!((&read.records[name].history, earlier[name].store), (&names.records[name].history, 9));
        }
    }
}
