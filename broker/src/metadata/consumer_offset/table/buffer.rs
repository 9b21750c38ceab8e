//! Buffers the offsets that consumers report, until they are proposed to the log. A *slot* has one group's committed and
//! buffered offset in one queue.

use std::collections::HashMap;
use std::sync::atomic::Ordering;

use super::queue_offset::{NONE, QueueOffset};
use super::{OffsetCommit, OffsetTable, QueueKey, commit_all, committed};
use crate::state::Change;

/// The most buffered offsets per flush: about 16 MB.
pub(super) const FLUSH_BATCH_MAX: usize = 32_768;

impl OffsetTable {
    /// Buffers a group's offset for the next flush to the log.
    pub fn buffer(&self, group: &str, topic: &str, queue: u32, offset: i64) {
        self.buffer_with(group, topic, queue, |slot| slot.buffer(offset));
    }

    /// Buffers an offset only if the group has neither a committed nor a buffered one in the queue.
    pub(crate) fn buffer_if_absent(&self, group: &str, topic: &str, queue: u32, offset: i64) {
        self.buffer_with(group, topic, queue, |slot| slot.buffer_if_absent(offset));
    }

    fn buffer_with(&self, group: &str, topic: &str, queue: u32, update: impl Fn(&QueueOffset) -> bool) {
        if self.pending_reset(group, topic, queue).is_some() {
            return;
        }
        // `update` returns whether the slot has yet to be added to the flush list.
        let is_first = match self.with_slot(group, topic, queue, &update) {
            Some(is_first) => is_first,
            None if !self.has_capacity_for(group, topic) => false,
            None => self.add_slot(group, topic, queue, &update),
        };
        if is_first && let Some(name) = self.queue_key(group, topic, queue) {
            self.buffered.lock().push_back(name);
            self.activity.signal();
        }
    }

    /// Buffers a possibly stale offset, unless that would move the group backwards.
    pub fn buffer_if_greater(&self, group: &str, topic: &str, queue: u32, offset: i64) {
        if self.newest_offset(group, topic, queue) < Some(offset) {
            self.buffer(group, topic, queue, offset);
        }
    }

    /// The greater of the buffered and the committed offset.
    pub(crate) fn newest_offset(&self, group: &str, topic: &str, queue: u32) -> Option<i64> {
        self.with_slot(group, topic, queue, QueueOffset::newest_offset).filter(|offset| *offset != NONE)
    }

    pub(crate) fn has_offsets(&self, group: &str, topic: &str) -> bool {
        let groups = self.groups.read();
        let queues = groups.get(group).and_then(|topics| topics.get(topic));
        queues.is_some_and(|queues| queues.values().any(|slot| slot.newest_offset() != NONE))
    }

    /// Takes the oldest batch of buffered offsets, and drops those of groups for which `accepted` is false.
    pub(crate) fn take_buffered(&self, accepted: impl Fn(&str) -> bool) -> Vec<Change> {
        let mut buffered = std::mem::take(&mut *self.buffered.lock());
        let taken: Vec<QueueKey> = buffered.drain(..buffered.len().min(FLUSH_BATCH_MAX)).collect();
        if !buffered.is_empty() {
            let mut since = self.buffered.lock();
            buffered.append(&mut since);
            *since = buffered;
            self.activity.signal();
        }
        let commit = |(group, topic, queue): QueueKey| {
            let offset = self.with_slot(&group, &topic, queue, QueueOffset::take_buffered)?;
            if !accepted(&group) {
                self.discard_and_prune(&group, &topic, queue);
                return None;
            }
            let commit = OffsetCommit { group: group.to_string(), topic: topic.to_string(), queue, offset };
            (offset != NONE).then_some(commit)
        };
        commit_all(taken.into_iter().filter_map(commit).collect())
    }

    /// Drops all reported but uncommitted offsets. Called when the leader changes.
    pub(crate) fn clear_buffered(&self) {
        self.first_pulls.clear();
        self.buffered.lock().clear();
        for group in self.group_names() {
            let groups = self.groups.read();
            for slot in groups.get(&group).into_iter().flat_map(HashMap::values).flat_map(HashMap::values) {
                slot.clear_buffered();
            }
        }
    }

    /// Drops a buffered offset that a reset, or another change by an operator, supersedes.
    pub(super) fn discard_buffered(&self, group: &str, topic: &str, queue: u32) {
        self.with_slot(group, topic, queue, QueueOffset::clear_reported);
    }

    /// Like [`Self::discard_buffered`], and removes the group's slots for the topic if none has a committed offset.
    pub(super) fn discard_and_prune(&self, group: &str, topic: &str, queue: u32) {
        self.discard_buffered(group, topic, queue);
        let mut groups = self.groups.write();
        let Some(topics) = groups.get_mut(group) else { return };
        if topics.get(topic).is_some_and(|queues| committed(queues).is_empty()) {
            self.slot_count
                .fetch_sub(topics.remove(topic).map_or(0, |queues| queues.len()), Ordering::Relaxed);
            let was_indexed = self.by_topic.lock().remove(&(topic.into(), group.into()));
            debug_assert!(was_indexed, "the topic index lists every group that has slots");
        }
        if topics.is_empty() {
            groups.remove(group);
        }
    }
}
