//! The offsets that consumers have reported, until the log collects them.

use std::collections::HashMap;
use std::sync::atomic::Ordering;

use super::queue_offset::{NONE, QueueOffset};
use super::{OffsetCommit, OffsetTable, QueueName, commit_all, committed};
use crate::state::Change;

/// The most noted offsets that are taken at a time: about 16 MB.
pub(super) const TAKEN_MAX: usize = 32_768;

impl OffsetTable {
    /// Notes a group's offset, for the next change that the log collects.
    pub fn note(&self, group: &str, topic: &str, queue: u32, offset: i64) {
        self.note_with(group, topic, queue, |place| place.note(offset));
    }

    /// The same only if the group has no offset in the queue, neither a committed nor a noted one.
    pub(crate) fn note_first(&self, group: &str, topic: &str, queue: u32, offset: i64) {
        self.note_with(group, topic, queue, |place| place.note_first(offset));
    }

    fn note_with(&self, group: &str, topic: &str, queue: u32, note: impl Fn(&QueueOffset) -> bool) {
        if self.waiting_reset(group, topic, queue).is_some() {
            return;
        }
        let is_first = match self.with_place(group, topic, queue, &note) {
            Some(is_first) => is_first,
            None if !self.admits(group, topic) => false,
            None => self.add_place(group, topic, queue, &note),
        };
        if is_first && let Some(name) = self.name(group, topic, queue) {
            self.noted.lock().push_back(name);
            self.activity.note();
        }
    }

    /// Notes an offset that a consumer may have sent long ago: it never moves an offset back.
    pub fn note_old(&self, group: &str, topic: &str, queue: u32, offset: i64) {
        if self.newest(group, topic, queue) < Some(offset) {
            self.note(group, topic, queue, offset);
        }
    }

    /// The greater one of the noted and the committed offset.
    pub(crate) fn newest(&self, group: &str, topic: &str, queue: u32) -> Option<i64> {
        self.with_place(group, topic, queue, QueueOffset::newest).filter(|offset| *offset != NONE)
    }

    /// Whether the group has a noted or committed offset in any queue of the topic.
    pub(crate) fn has_any(&self, group: &str, topic: &str) -> bool {
        let groups = self.groups.read();
        let queues = groups.get(group).and_then(|topics| topics.get(topic));
        queues.is_some_and(|queues| queues.values().any(|place| place.newest() != NONE))
    }

    /// Takes the oldest notes; the result is empty when there are none. The next calls take the rest. Notes of groups that
    /// are not `accepted` are dropped.
    pub(crate) fn take_noted(&self, accepted: impl Fn(&str) -> bool) -> Vec<Change> {
        let mut noted = std::mem::take(&mut *self.noted.lock());
        let taken: Vec<QueueName> = noted.drain(..noted.len().min(TAKEN_MAX)).collect();
        if !noted.is_empty() {
            let mut since = self.noted.lock();
            noted.append(&mut since);
            *since = noted;
            self.activity.note();
        }
        let commit = |(group, topic, queue): QueueName| {
            let offset = self.with_place(&group, &topic, queue, QueueOffset::take_note)?;
            if !accepted(&group) {
                self.drop_note(&group, &topic, queue);
                return None;
            }
            let commit = OffsetCommit { group: group.to_string(), topic: topic.to_string(), queue, offset };
            (offset != NONE).then_some(commit)
        };
        commit_all(taken.into_iter().filter_map(commit).collect())
    }

    /// Called when the leader changes: drops offsets that consumers reported to the old leader, and that it did not commit.
    pub(crate) fn forget_notes(&self) {
        self.first_pulls.forget_expected();
        self.noted.lock().clear();
        for group in self.group_names() {
            let groups = self.groups.read();
            for place in groups.get(&group).into_iter().flat_map(HashMap::values).flat_map(HashMap::values) {
                place.forget_all();
            }
        }
    }

    /// Drops an offset that consumers reported before a reset, or before another change by an operator.
    pub(super) fn forget_note(&self, group: &str, topic: &str, queue: u32) {
        self.with_place(group, topic, queue, QueueOffset::forget);
    }

    /// The same, and removes the group's queues of this topic if none of them has a committed offset.
    pub(super) fn drop_note(&self, group: &str, topic: &str, queue: u32) {
        self.forget_note(group, topic, queue);
        let mut groups = self.groups.write();
        let Some(topics) = groups.get_mut(group) else { return };
        if topics.get(topic).is_some_and(|queues| committed(queues).is_empty()) {
            self.places.fetch_sub(topics.remove(topic).map_or(0, |queues| queues.len()), Ordering::Relaxed);
            self.by_topic.lock().remove(&(topic.into(), group.into()));
        }
        if topics.is_empty() {
            groups.remove(group);
        }
    }
}
