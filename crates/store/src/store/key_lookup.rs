//! Key lookups that let a broker check every incoming message for a duplicate.

use std::collections::HashSet;
use std::ops::Range;

use protocol::message::MessageView;
use protocol::{properties, topic};

use crate::commit_log::PutStatus;
use crate::consume_queue::ConsumeQueueUnit;
use crate::error::StoreError;
use crate::index::{DeduplicationWindow, KeyHash};
use crate::state::read::cold_reads::READ_AHEAD_REQUESTS;
use crate::state::read::key_scope::KeyScope;
use crate::state::read::lookup::{KeyQuery, KeyResult};
use crate::store::MessageStore;

/// The topics that hold delayed messages.
const DELAY_TOPICS: [&str; 2] = [topic::SCHEDULE, topic::TIMER];

impl MessageStore {
    /// Loads the Bloom filters that [`Self::may_have_key`] needs for these deduplication windows, and frees the others.
    /// Filters for the newest keys of all topics may take `bytes_max`, and those for older keys of the windows' topics as
    /// much again. May read from the disk for a long time.
    pub fn load_key_filters(
        &self,
        windows: &[DeduplicationWindow],
        bytes_max: usize,
    ) -> Result<(), StoreError> {
        let Some(index) = &self.state.index else { return Ok(()) };
        index.load_bloom_filters(windows, bytes_max, &|topics, range| self.positions_sent_to(topics, &range))
    }

    /// False means that no message with this key was sent to the topic at or after this time, whether delayed or not. Reads only
    /// memory.
    pub fn may_have_key(&self, topic: &str, key: &str, since: i64) -> bool {
        let Some(index) = &self.state.index else { return false };
        let sent_to = KeyHash::for_topic(topic);
        let mut stored_in = DELAY_TOPICS.into_iter().map(KeyHash::for_topic).chain([sent_to]);
        stored_in.any(|topic| index.may_contain(topic.hash_key(key), sent_to, since))
    }

    /// Like [`Self::query`], but it may omit messages that were not sent to this topic, or that no queue has any more. That saves
    /// reads if the topic's keys are cached.
    pub fn query_by_destination(&self, topic: &str, query: &KeyQuery<'_>) -> Result<KeyResult, StoreError> {
        self.state.query(query, Some(KeyHash::for_topic(topic)), &KeyScope::ALL)
    }

    /// The replication status of a visible message that ends at `end`.
    pub fn replication_status(&self, end: u64) -> PutStatus {
        self.state.group_commit.replication_status_at(end)
    }

    /// The sorted positions of the messages in a range of the log that are in these topics, or are delayed messages for them.
    /// Returns `None` if the queues do not cover the range yet, or the store has closed.
    fn positions_sent_to(&self, topics: &[&str], range: &Range<u64>) -> Result<Option<Vec<u64>>, StoreError> {
        if self.applied() < range.end {
            return Ok(None);
        }
        let destinations: HashSet<&str> = topics.iter().copied().collect();
        let mut positions = Vec::new();
        for queue in topics.iter().chain(&DELAY_TOPICS).flat_map(|topic| self.queues_of(topic)) {
            let mut offset = queue.first_offset_from_position(range.start)?;
            let end = queue.first_offset_from_position(range.end)?;
            while offset < end {
                let mut units = Vec::new();
                queue.units(offset, (end - offset).min(READ_AHEAD_REQUESTS as u64) as usize, &mut units)?;
                if units.iter().any(ConsumeQueueUnit::is_unwritten) {
                    return Err(queue.mark_corrupt());
                }
                if units.is_empty() || self.open.lock().is_none() {
                    return Ok(None);
                }
                offset += units.len() as u64;
                units.retain(ConsumeQueueUnit::is_message);
                if !destinations.contains(&**queue.topic()) {
                    self.state.prefetch_records(units.iter().map(ConsumeQueueUnit::range));
                    units.retain(|unit| self.may_be_delayed_for(&destinations, unit.physical_offset));
                }
                positions.extend(units.iter().map(|unit| unit.physical_offset));
            }
        }
        positions.sort_unstable();
        Ok(Some(positions))
    }

    /// Whether the delayed message at this position was sent to one of these topics. An unreadable message counts,
    /// because a repair may bring it back.
    fn may_be_delayed_for(&self, topics: &HashSet<&str>, position: u64) -> bool {
        let Ok(Some(record)) = self.message_at(position) else { return true };
        let Ok(message) = MessageView::parse(&record) else { return true };
        message.property(properties::REAL_TOPIC).is_some_and(|topic| topics.contains(topic))
    }
}
