//! Dispatch: puts the messages of the log into their consume queues and into the index. It does so for many messages at a time,
//! because finding a queue and locking the index costs as much for one message as for a thousand.
//!
//! Always true: no message of a batch is in a queue before `finish`, which keeps the order of the log. The listener is notified
//! afterwards, in the same order. A slave's bytes, a Raft group's entries and a recovery come through here. A master's own
//! messages do not: its appender knows their queues already.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use super::light_records::add_light;
use crate::commit_log::{IndexedProperties, StoredRecord};
use crate::consume_queue::{ConsumeQueue, ConsumeQueueUnit, Continuity, offset_after_gap};
use crate::error::StoreError;
use crate::index::{IndexEntry, TimeSpan};
use crate::light::LightBatch;
use crate::state::StoreState;
use crate::state::group_commit::QueuedUnit;

/// At most this many records are gathered: they take memory, and consumers do not see them yet.
const RECORDS_MAX: usize = 1024;
/// Up to so many queues are compared one by one.
const LINEAR_SCAN_MAX: usize = 8;
/// Places of the table that finds one of more queues. It has room for the queues of all records.
const SLOTS: usize = 2 * RECORDS_MAX;

/// Whether the message belongs in a consume queue. Half and rolled back messages do not, and their queue offset is 0: a message
/// with another offset and such flags is damaged.
pub(crate) fn is_queued(record: &StoredRecord<'_>, continuity: Continuity) -> bool {
    record.is_queued() || (continuity == Continuity::Replayed && record.queue_offset > 0)
}

/// The unit of a message of the log.
pub(crate) fn unit_of(
    record: &StoredRecord<'_>,
    properties: &IndexedProperties<'_>,
    queue: &ConsumeQueue,
    delay_levels: &[Duration],
) -> ConsumeQueueUnit {
    let tags_code = properties.tags_code(queue.is_schedule(), record.store_timestamp, delay_levels);
    ConsumeQueueUnit { physical_offset: record.physical_offset, bytes: record.bytes.len() as u32, tags_code }
}

/// How an entry of a Raft group's log fits a replica's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DispatchResult {
    /// Each message has the offset at which its queue ended.
    Continues,
    /// Messages of these topics have other offsets, and are in their queues all the same.
    Forced(BTreeSet<Arc<str>>),
    /// A part of the entry cannot be read. The rest is applied.
    Unreadable,
}

/// Records that are dispatched together.
pub(crate) struct DispatchBatch<'a> {
    state: &'a StoreState,
    continuity: Continuity,
    queues: Vec<Arc<ConsumeQueue>>,
    /// The place in `queues` of the last record's queue: neighbours in a log belong to few queues, often in turn.
    recent: usize,
    /// Numbers of `queues`, each at the place that the queue's hash names. Empty while there are few queues.
    slots: Vec<Option<u16>>,
    units: Vec<DispatchedUnit>,
    keys: Vec<IndexEntry>,
    light: LightBatch,
    /// Store times of the records that can be found by key, and the position of the last.
    indexed: Option<(TimeSpan, u64)>,
    records: usize,
    /// From this position on the log has the deletions of topics, so that no queue begins again without one.
    deletions_from: Option<u64>,
    /// The topics of the messages that have not continued their queues.
    forced: BTreeSet<Arc<str>>,
}

struct DispatchedUnit {
    /// Which of the batch's queues it belongs to.
    queue: usize,
    queued: QueuedUnit,
    store_timestamp: i64,
}

impl<'a> DispatchBatch<'a> {
    pub(crate) fn new(state: &'a StoreState, continuity: Continuity) -> Self {
        Self {
            state,
            continuity,
            queues: Vec::new(),
            recent: 0,
            slots: Vec::new(),
            units: Vec::new(),
            keys: Vec::new(),
            light: LightBatch::default(),
            indexed: None,
            records: 0,
            deletions_from: None,
            forced: BTreeSet::new(),
        }
    }

    /// Takes the next record of the log.
    pub(crate) fn add(&mut self, record: &StoredRecord<'_>) -> Result<(), StoreError> {
        self.records += 1;
        let properties = IndexedProperties::parse(record.properties);
        add_light(&mut self.light, record, || properties.tags_hash());
        let Some(at) = self.find_queue(record)? else { return Ok(()) };
        let queue = &self.queues[at];
        if self.state.index.is_some() && record.is_indexed() {
            let keys = &mut self.keys;
            properties.for_each_key(queue.topic_hash(), |hash| {
                keys.push(IndexEntry { hash, physical_offset: record.physical_offset });
            });
            let stored = record.store_timestamp;
            let first = self.indexed.map_or(stored, |(times, _)| times.first);
            self.indexed = Some((TimeSpan { first, last: stored }, record.physical_offset));
        }
        if is_queued(record, self.continuity) {
            let unit = unit_of(record, &properties, queue, &self.state.config.delay_levels);
            let committed_half_offset = record.committed_half_offset();
            let queued = QueuedUnit { offset: record.queue_offset, unit, committed_half_offset };
            self.units.push(DispatchedUnit { queue: at, queued, store_timestamp: record.store_timestamp });
        }
        Ok(())
    }

    /// Notes an entry with changes of tables. One that cannot be read, as in a log of the first format, may delete any topic.
    pub(crate) fn record_changes(&mut self, position: u64, is_readable: bool) {
        self.deletions_from = is_readable.then(|| self.deletions_from.unwrap_or(position));
    }

    /// Whether each message so far has continued its queue, or was in it already.
    pub(crate) fn result(&self) -> DispatchResult {
        if self.forced.is_empty() {
            DispatchResult::Continues
        } else {
            DispatchResult::Forced(self.forced.clone())
        }
    }

    /// Whether enough is gathered.
    pub(crate) fn is_full(&self) -> bool {
        self.records >= RECORDS_MAX
    }

    /// Extends queues and index by what was gathered.
    pub(crate) fn finish(&mut self) -> Result<(), StoreError> {
        for queue in &mut self.queues {
            if queue.is_deleted() {
                // The topic was deleted since its records were read: they belong to the next topic of that name.
                *queue = self.state.queues.get_or_create(queue.topic(), queue.queue_id())?;
            }
        }
        for DispatchedUnit { queue, queued, .. } in &mut self.units {
            let queue = &self.queues[*queue];
            let before = queue.max_offset();
            let is_raft_log = self.deletions_from.is_some_and(|from| before > 0 && queue.log_end() > from);
            let continuity = if is_raft_log { Continuity::Required } else { self.continuity };
            queue.extend(queued.offset, queued.unit, continuity)?;
            // The log may give it an offset that is not its place.
            let end = queue.max_offset();
            if end != before && queued.offset != before && queued.offset != offset_after_gap(before) {
                self.forced.insert(Arc::clone(queue.topic()));
            }
            queued.offset = if end > before { end - 1 } else { queued.offset };
        }
        for queue in &self.queues {
            self.state.write_out_if_large(queue)?;
        }
        if let (Some(index), Some((times, position))) = (&self.state.index, self.indexed) {
            index.extend(&self.keys, times, position);
        }
        self.state.light.extend(&mut self.light)
    }

    /// The queues that were extended.
    pub(crate) fn queues(&self) -> &[Arc<ConsumeQueue>] {
        &self.queues
    }

    /// Notifies the listener of the messages that are visible since `finish`, and begins anew.
    pub(crate) fn notify_arrivals(&mut self) {
        for DispatchedUnit { queue, queued, store_timestamp } in &self.units {
            self.state.notify_arrivals(&self.queues[*queue], std::slice::from_ref(queued), *store_timestamp);
        }
        self.state.notify_light_arrivals(&self.light);
        self.clear();
    }

    /// Begins anew.
    pub(crate) fn clear(&mut self) {
        self.queues.clear();
        self.slots.clear();
        self.units.clear();
        self.keys.clear();
        self.light.clear();
        (self.recent, self.records, self.indexed) = (0, 0, None);
    }

    /// The record's queue, as an index of `queues`.
    fn find_queue(&mut self, record: &StoredRecord<'_>) -> Result<Option<usize>, StoreError> {
        let is_match = |queue: &Arc<ConsumeQueue>| {
            queue.queue_id() == record.queue_id && queue.topic().as_bytes() == record.topic
        };
        let found = if self.slots.is_empty() {
            let (before, after) = self.queues.split_at(self.recent);
            let later = after.iter().position(is_match).map(|at| self.recent + at);
            later.or_else(|| before.iter().position(is_match))
        } else {
            let index = self.slots[slot_of(record.topic, record.queue_id)].map(usize::from);
            index.filter(|index| is_match(&self.queues[*index]))
        };
        if let Some(at) = found {
            self.recent = at;
            return Ok(found);
        }
        match self.state.queues.get_or_create(record.topic_text(), record.queue_id) {
            Ok(queue) => {
                self.recent = self.queues.len();
                self.queues.push(queue);
                self.update_slots();
                Ok(Some(self.recent))
            }
            Err(StoreError::InvalidTopicName { name }) => {
                let physical_offset = record.physical_offset;
                tracing::error!(name, physical_offset, "invalid topic name in a record");
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Notes where the last queue is, or all of them once they are too many to compare. A queue that loses its place to another one
    /// is looked up again, and then stands in `queues` twice.
    fn update_slots(&mut self) {
        let first = if self.slots.is_empty() { 0 } else { self.queues.len() - 1 };
        if self.queues.len() > LINEAR_SCAN_MAX {
            self.slots.resize(SLOTS, None);
            for (index, queue) in self.queues.iter().enumerate().skip(first) {
                self.slots[slot_of(queue.topic().as_bytes(), queue.queue_id())] = u16::try_from(index).ok();
            }
        }
    }
}

fn slot_of(topic: &[u8], queue_id: u32) -> usize {
    let mut hasher = DefaultHasher::new();
    (topic, queue_id).hash(&mut hasher);
    hasher.finish() as usize % SLOTS
}
