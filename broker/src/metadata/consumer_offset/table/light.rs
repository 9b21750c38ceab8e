//! Special cases for offsets in light queues (RocketMQ's LMQ, named `%LMQ%…`): key syntax, table capacity, and lite topics,
//! which are light queues that expire and then restart at offset 0.

use std::sync::atomic::Ordering::Relaxed;

use protocol::light_queue;
use protocol::topic::REVIVE_GROUP;

use super::{OffsetChange, OffsetCommit, OffsetTable, commit_all};
use crate::state::Change;

/// Follows the topic in the `topic@group` key of a light group (one named `%LMQ%…`). No light queue name contains it.
pub(crate) const LIGHT_GROUP_SEPARATOR: &str = "@%LMQ%";

/// The topic and the group of a key. Only light queues and light groups can have `@` in their names.
pub(super) fn split_key(key: &str) -> Option<(&str, &str)> {
    match key.find(LIGHT_GROUP_SEPARATOR) {
        _ if !light_queue::is_light(key) => key.split_once('@'),
        Some(at) => Some((&key[..at], &key[at + 1..])),
        None => key.rsplit_once('@'),
    }
}

/// Whether deleting `topic` deletes the offsets in `name`: the topic itself, or one of its lite topics.
pub(crate) fn is_topic_or_lite_child(name: &str, topic: &str) -> bool {
    name == topic || light_queue::lite_topic_of(name).is_some_and(|(parent, _)| parent == topic)
}

impl OffsetTable {
    /// The limit plus 25%, reserved for ordinary groups in ordinary topics, so that light offsets (MQTT has several per
    /// client) cannot block their commits.
    pub(super) fn limit_with_reserve(&self) -> usize {
        self.limit.saturating_add(self.limit / 4)
    }

    /// Whether the leader has capacity for a new queue of this group and topic.
    pub(super) fn has_capacity_for(&self, group: &str, topic: &str) -> bool {
        let has_reserve = !light_queue::is_light(group) && !light_queue::is_light(topic);
        self.slot_count.load(Relaxed) < if has_reserve { self.limit_with_reserve() } else { self.limit }
    }

    /// The `(group, light queue)` pairs with an offset in a selected queue, except those with a pending reset to 0.
    pub(crate) fn light_readers_to_reset(&self, is_selected: impl Fn(&str) -> bool) -> Vec<(String, String)> {
        let mut readers = Vec::new();
        for (group, topics) in self.groups.read().iter() {
            readers.extend(
                topics
                    .keys()
                    .filter(|topic| is_selected(topic))
                    .map(|topic| (group.to_string(), topic.to_string())),
            );
        }
        readers.retain(|(group, topic)| self.pending_reset(group, topic, 0) != Some(0));
        readers.sort_unstable();
        readers
    }

    /// The changes that move every offset beyond its queue's end back to that end, or in a lite topic to the first message.
    pub(crate) fn truncation_changes(&self, end: impl Fn(&str, u32) -> i64) -> Vec<Change> {
        let beyond_end = self.commits().filter_map(|commit| {
            // RocketMQ's POP revive group stores the offset of its last consumed record, not of the next one.
            let end = end(&commit.topic, commit.queue) - i64::from(commit.group == REVIVE_GROUP);
            let offset = if commit.topic.starts_with(light_queue::LITE_PREFIX) { 0 } else { end };
            (commit.offset > end).then_some(OffsetCommit { offset, ..commit })
        });
        // A commit is ignored while a reset is pending.
        let (reset, committed): (Vec<_>, Vec<_>) = beyond_end.partition(|beyond_end| {
            self.pending_reset(&beyond_end.group, &beyond_end.topic, beyond_end.queue).is_some()
        });
        let mut changes = commit_all(committed);
        changes.extend(reset.into_iter().map(|OffsetCommit { group, topic, queue, offset }| {
            Change::from(OffsetChange::Reset { group, topic, offsets: [(queue, offset)].into() })
        }));
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_split_where_it_was_joined() {
        for (topic, group) in
            [("T", "G"), ("T", "%LMQ%g@@@1"), ("%LMQ%a@b", "G"), ("%LMQ%a@", "%LMQ%g@%LMQ%h")]
        {
            assert_eq!(split_key(&format!("{topic}@{group}")), Some((topic, group)));
        }
    }
}
