//! Deletes a consumer group's offsets in one topic.
//!
//! The deletion is logged as commits of [`NONE`], which give replicas of any release the same offsets and digest. A slave
//! treats an offset that its master does not have as lost, so the master also lists deleted ones as tombstones. Each is
//! encoded as a reset without queues, which earlier releases ignore.
//!
//! Invariant: a tombstone is listed only while its group has no offset in the topic.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

use super::light::split_key;
use super::queue_offset::NONE;
use super::{OffsetChange, OffsetCommit, OffsetTable, QueueOffsets, StartChange, commit_all};
use crate::state::Change;

/// The `(group, topic)` pairs whose offsets were deleted.
pub(super) type Tombstones = Mutex<BTreeSet<(String, String)>>;

/// Whether an encoded change deletes offsets. Avoids parsing, because commits are many and large.
pub(super) fn is_offset_removal(change: &[u8]) -> bool {
    const { assert!(NONE == -9_223_372_036_854_775_808) };
    change.ends_with(b":-9223372036854775808}]}}")
}

impl OffsetTable {
    pub(crate) fn removal_changes(&self, group: &str, topic: &str) -> Vec<Change> {
        let (mut changes, mut commits) = (Vec::new(), Vec::new());
        for queue in self.queue_offsets(group, topic).into_keys() {
            let (group, topic) = (group.to_owned(), topic.to_owned());
            // A commit is ignored while a reset is pending.
            if self.pending_reset(&group, &topic, queue).is_some() {
                changes.push(
                    OffsetChange::TakeReset { group: group.clone(), topic: topic.clone(), queue }.into(),
                );
            }
            commits.push(OffsetCommit { group, topic, queue, offset: NONE });
        }
        changes.extend(commit_all(commits));
        if self.group_start(group, topic).is_some() {
            let removed = StartChange::Removed { group: group.to_owned(), topic: topic.to_owned() };
            changes.extend(StartChange::pack(vec![removed]));
        }
        changes
    }

    pub(super) fn remove_offsets(&self, commits: &[OffsetCommit]) {
        for OffsetCommit { group, topic, queue, .. } in commits {
            if self.get(group, topic, *queue).is_some() && self.pending_reset(group, topic, *queue).is_none()
            {
                self.discard_buffered(group, topic, *queue);
                self.set(group, topic, *queue, NONE);
                self.count.fetch_sub(1, Relaxed);
            }
        }
        let Some(OffsetCommit { group, topic, queue, .. }) = commits.first() else { return };
        self.discard_and_prune(group, topic, *queue);
        self.tombstones.lock().insert((group.clone(), topic.clone()));
        self.request_full_save();
    }

    /// The tombstones for the file and for slaves.
    pub(super) fn tombstones(&self) -> Vec<((String, String), QueueOffsets)> {
        let mut tombstones = self.tombstones.lock();
        tombstones.retain(|(group, topic)| self.queue_offsets(group, topic).is_empty());
        tombstones.iter().map(|pair| (pair.clone(), QueueOffsets::new())).collect()
    }

    /// Loads the tombstone keys from the file or the master. Offsets since committed at this slave are kept.
    pub(super) fn load_tombstones<'a>(&self, keys: impl Iterator<Item = &'a str>) {
        let pairs = keys.filter_map(split_key);
        let listed = BTreeSet::from_iter(pairs.map(|(topic, group)| (group.to_owned(), topic.to_owned())));
        for (group, topic) in
            listed.iter().filter(|(group, topic)| !self.queue_offsets(group, topic).is_empty())
        {
            let is_target = |entry_group: &str, name: &str| entry_group == group && name == topic;
            if !self.slave_commits.lock().keys().any(|(entry_group, name, _)| is_target(entry_group, name)) {
                self.remove(is_target);
            }
        }
        *self.tombstones.lock() = listed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Table, TableFile};

    fn apply(table: &OffsetTable, changes: &[Change]) {
        changes.iter().for_each(|change| drop(table.apply(&change.bytes).unwrap()));
    }

    /// `G` has offsets in `Kept` and in `Dropped`, which has a pending reset.
    fn table() -> OffsetTable {
        let table = OffsetTable::new(10);
        let reset =
            OffsetChange::Reset { group: "G".into(), topic: "Dropped".into(), offsets: [(1, 7)].into() };
        let commits = ["Kept", "Dropped"].map(|topic| OffsetChange::commit("G", topic, 0, 5).into());
        apply(&table, &commits);
        apply(&table, &[reset.into()]);
        table
    }

    #[test]
    fn a_replica_that_takes_the_change_for_a_commit_has_the_same_offsets_and_digest() {
        let (table, earlier) = (table(), table());
        let changes = table.removal_changes("G", "Dropped");
        assert!(table.is_write_ahead(&changes[1].bytes));
        apply(&table, &changes);
        assert_eq!((table.topics_of("G"), table.len()), (["Kept".to_owned()].into(), 1));
        apply(&earlier, &changes[..1]);
        (0..2).for_each(|queue| earlier.commit("G", "Dropped", queue, NONE));
        assert_eq!((earlier.snapshot(), earlier.digest()), (table.snapshot(), table.digest()));
    }

    #[test]
    fn a_slave_removes_what_its_master_removed_also_after_a_restart_and_accepts_later_offsets() {
        let (master, restarted, slave) = (table(), OffsetTable::new(10), table());
        apply(&master, &master.removal_changes("G", "Dropped"));
        restarted.load(&master.text()).unwrap();
        slave.load(&restarted.text()).unwrap();
        assert_eq!(slave.all(), master.all());
        apply(&restarted, &[OffsetChange::commit("G", "Dropped", 0, 9).into()]);
        slave.load(&restarted.text()).unwrap();
        assert_eq!((slave.get("G", "Dropped", 0), slave.tombstones()), (Some(9), Vec::new()));
    }
}
