//! Records where and when consumer groups started on their topics (docs/design/consumers.md#initial-offsets).
//!
//! These changes are encoded in offset commits without offsets, which every release can apply. 0.11.0 drops them, so they are
//! excluded from the digest that replicas compare.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use store::MessageStore;

use super::{OffsetChange, OffsetTable, commit_bytes};
use crate::state::{Change, split_into_changes};

/// A period in which this broker name had no leader, and so may have missed that a consumer group started on another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Outage {
    /// The end of the log when the outage ended.
    pub(crate) position: u64,
    /// The store time of the last message before that position. The outage started no earlier.
    pub(crate) last_message_ms: i64,
}

/// Where and when a group has started on a topic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupStart {
    /// The group is owed the topic's messages from this position of the log on.
    pub(crate) position: u64,
    /// The time of the start, for broker names that have missed it. It is 0 if it is not known.
    pub(crate) unix_ms: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StartChange {
    /// A group has started. An earlier start of the group takes precedence.
    Started { group: String, topic: String, start: GroupStart },
    /// An operator has deleted the group's offsets in the topic.
    Removed { group: String, topic: String },
    /// Sets or clears [`GroupStarts::outage`].
    Outage(Option<Outage>),
}

impl StartChange {
    pub(crate) fn pack(starts: Vec<Self>) -> Vec<Change> {
        let bytes_of = |start: &Self| match start {
            Self::Started { group, topic, .. } | Self::Removed { group, topic } => commit_bytes(group, topic),
            Self::Outage(_) => commit_bytes("", ""),
        };
        split_into_changes(starts, bytes_of, |starts| {
            OffsetChange::Commit { commits: Vec::new(), loss: None, starts }.into()
        })
    }
}

/// The start positions of one broker name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct GroupStarts {
    /// By group and topic.
    groups: BTreeMap<String, BTreeMap<String, GroupStart>>,
    /// The earliest outage after which this broker has not caught up with the other broker names.
    outage: Option<Outage>,
}

impl GroupStarts {
    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty() && self.outage.is_none()
    }

    fn get(&self, group: &str, topic: &str) -> Option<GroupStart> {
        self.groups.get(group)?.get(topic).copied()
    }
}

/// The replicated [`GroupStarts`], and what only this process knows about them.
#[derive(Debug, Default)]
pub(super) struct StartsState {
    pub(super) replicated: GroupStarts,
    /// The groups and topics whose positions a broker without Raft has yet to append to the offset file's journal.
    unsaved: BTreeSet<(String, String)>,
    /// The outage that ended when this process became the leader, until it has caught up.
    last_outage: Option<Outage>,
}

impl OffsetTable {
    /// The start of a group. Groups that started under release 0.11.0 or earlier have none.
    pub(crate) fn group_start(&self, group: &str, topic: &str) -> Option<GroupStart> {
        self.starts.read().replicated.get(group, topic)
    }

    /// Records that an outage has ended: this process leads from now on.
    pub(crate) fn end_outage(&self, store: &MessageStore) {
        let outage = Outage { position: store.applied(), last_message_ms: store.last_store_time() };
        self.starts.write().last_outage = Some(outage);
    }

    /// The earliest outage during which this broker may have missed a group's start.
    pub(crate) fn outage(&self) -> Option<Outage> {
        let starts = self.starts.read();
        starts.replicated.outage.into_iter().chain(starts.last_outage).min()
    }

    /// The outage recorded in the log, which the next leader would catch up on.
    pub(crate) fn persisted_outage(&self) -> Option<Outage> {
        self.starts.read().replicated.outage
    }

    /// Records that this process knows the groups that started elsewhere before it became the leader.
    pub(crate) fn finish_outage_catch_up(&self) {
        self.starts.write().last_outage = None;
    }

    pub(super) fn apply_start(&self, change: StartChange) {
        match change {
            StartChange::Started { group, topic, start } => {
                let mut starts = self.starts.write();
                if starts.replicated.groups.len() < self.limit {
                    let topics = starts.replicated.groups.entry(group.clone()).or_default();
                    topics.entry(topic.clone()).or_insert(start);
                    starts.unsaved.insert((group, topic));
                    self.bump_revision();
                }
            }
            StartChange::Removed { group, topic } => {
                self.remove_starts(|entry_group, name| entry_group == group && name == topic)
            }
            StartChange::Outage(outage) => {
                self.starts.write().replicated.outage = outage;
                self.request_full_save();
            }
        }
    }

    pub(super) fn remove_starts(&self, should_remove: impl Fn(&str, &str) -> bool) {
        self.remove_starts_if(|_, group, topic| should_remove(group, topic));
    }

    fn remove_starts_if(&self, should_remove: impl Fn(GroupStart, &str, &str) -> bool) {
        let starts = &mut *self.starts.write();
        starts.replicated.groups.retain(|group, topics| {
            for (topic, _) in topics.extract_if(.., |topic, start| should_remove(*start, group, topic)) {
                starts.unsaved.remove(&(group.clone(), topic));
                self.request_full_save();
            }
            !topics.is_empty()
        });
    }

    /// Replaces the positions by those of a snapshot, a file or a master. New ones go to the journal, like new offsets.
    pub(super) fn restore_starts(&self, restored: GroupStarts) {
        let is_stale =
            |start: GroupStart, group: &str, topic: &str| restored.get(group, topic) != Some(start);
        self.remove_starts_if(is_stale);
        if self.persisted_outage() != restored.outage {
            self.apply_start(StartChange::Outage(restored.outage));
        }
        for (group, topics) in restored.groups {
            for (topic, start) in
                topics.into_iter().filter(|(topic, _)| self.group_start(&group, topic).is_none())
            {
                self.apply_start(StartChange::Started { group: group.clone(), topic, start });
            }
        }
    }

    /// The positions that were added since the last call, for the journal.
    pub(super) fn take_unsaved_starts(&self) -> Vec<Change> {
        let mut starts = self.starts.write();
        debug_assert!(
            starts.unsaved.iter().all(|(group, topic)| starts.replicated.get(group, topic).is_some()),
            "a removed start is no longer listed as unsaved"
        );
        let started = std::mem::take(&mut starts.unsaved).into_iter().filter_map(|(group, topic)| {
            let start = starts.replicated.get(&group, &topic)?;
            Some(StartChange::Started { group, topic, start })
        });
        StartChange::pack(started.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Table, TableFile};

    /// The stored forms of release 0.12.0.
    const CHANGE: &str = r#"{"Commit":{"commits":[],"starts":[
        {"Started":{"group":"G","topic":"T","start":{"position":7,"unix_ms":3}}},{"Outage":{"position":9,"last_message_ms":5}}]}}"#;
    const SNAPSHOT: &str = concat!(
        r#"{"commits":[],"resets":[],"starts":{"groups":{"G":{"T":{"position":7,"unix_ms":3}}},"#,
        r#""outage":{"position":9,"last_message_ms":5}}}"#
    );
    const FILE: &str = r#"{"offsetTable":{},
        "groupStarts":"{\"groups\":{\"G\":{\"T\":{\"position\":7,\"unix_ms\":3}}},\"outage\":{\"position\":9,\"last_message_ms\":5}}"}"#;

    fn started() -> OffsetTable {
        let table = OffsetTable::new(10);
        table.apply(CHANGE.as_bytes()).unwrap();
        table
    }

    #[test]
    fn positions_are_read_from_the_log_a_snapshot_and_a_file() {
        let [restored, loaded, reloaded] = [(); 3].map(|()| OffsetTable::new(10));
        restored.restore(SNAPSHOT.as_bytes()).unwrap();
        loaded.load(FILE.as_bytes()).unwrap();
        reloaded.load(&started().text()).unwrap();
        for table in [started(), restored, loaded, reloaded] {
            assert_eq!(table.group_start("G", "T"), Some(GroupStart { position: 7, unix_ms: 3 }));
            assert_eq!(table.outage(), Some(Outage { position: 9, last_message_ms: 5 }));
            assert_eq!(table.snapshot(), SNAPSHOT.as_bytes());
            assert_eq!(table.digest(), OffsetTable::new(10).digest());
        }
    }

    #[test]
    fn the_journal_gets_each_position_once() {
        let (table, replayed) = (started(), OffsetTable::new(10));
        for change in table.take_unsaved_starts() {
            replayed.apply(&change.bytes).unwrap();
        }
        assert_eq!(replayed.group_start("G", "T"), Some(GroupStart { position: 7, unix_ms: 3 }));
        assert_eq!(table.take_unsaved_starts(), []);
    }

    #[test]
    fn a_position_is_deleted_with_its_group_its_topic_or_its_offsets() {
        let remove_group = OffsetChange::RemoveGroup { group: "G".into() };
        let remove_topic = OffsetChange::RemoveTopic { topic: "T".into() };
        for changes in
            [vec![remove_group.into()], vec![remove_topic.into()], started().removal_changes("G", "T")]
        {
            let table = started();
            for change in changes {
                table.apply(&change.bytes).unwrap();
            }
            assert_eq!(table.group_start("G", "T"), None);
        }
    }
}
