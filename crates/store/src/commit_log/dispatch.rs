//! Dispatch: adds the log's messages to their consume queues (as one *unit* each) and to the key index. It works in
//! batches, to amortize queue lookups and the index lock.
//!
//! Invariant: no message of a batch is in a queue before `finish`, which preserves log order. The listener is notified
//! afterwards, in the same order. Slaves, Raft replicas and recovery dispatch here; a master's appender already knows
//! its messages' queues.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use super::light_records::add_light_events;
use crate::commit_log::{IndexedProperties, StoredRecord};
use crate::consume_queue::{ConsumeQueue, ConsumeQueueUnit, OffsetSource, offset_after_power_cut_gap};
use crate::error::StoreError;
use crate::index::{IndexEntry, TimeSpan};
use crate::light::LightBatch;
use crate::state::StoreState;
use crate::state::group_commit::QueuedUnit;

/// Batch limit: batched records take memory and are not yet visible to consumers.
const RECORDS_MAX: usize = 1024;
/// Up to this many queues are searched linearly.
const LINEAR_SCAN_MAX: usize = 8;
/// Size of the hash table used above `LINEAR_SCAN_MAX` queues.
const SLOTS: usize = 2 * RECORDS_MAX;

/// Whether the message belongs in a consume queue. Half and rolled back messages do not, and have queue offset 0. With
/// any other offset, such flags are corrupt.
pub(crate) fn has_consume_queue_entry(record: &StoredRecord<'_>, offset_source: OffsetSource) -> bool {
    record.has_consume_queue_entry()
        || (offset_source == OffsetSource::RecoveryScan && record.queue_offset > 0)
}

pub(crate) fn build_unit(
    record: &StoredRecord<'_>,
    properties: &IndexedProperties<'_>,
    queue: &ConsumeQueue,
    delay_levels: &[Duration],
) -> ConsumeQueueUnit {
    let tags_code = properties.tags_code(queue.is_delay_level_queue(), record.store_timestamp, delay_levels);
    ConsumeQueueUnit { physical_offset: record.physical_offset, bytes: record.bytes.len() as u32, tags_code }
}

/// The result of dispatching a Raft entry on a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DispatchResult {
    /// Each message had its queue's next offset.
    InSequence,
    /// Messages of these topics had unexpected offsets, and were enqueued anyway.
    OutOfSequence(BTreeSet<Arc<str>>),
    /// A part of the entry cannot be read. The rest is applied.
    Unreadable,
}

pub(crate) struct DispatchBatch<'a> {
    state: &'a StoreState,
    offset_source: OffsetSource,
    queues: Vec<Arc<ConsumeQueue>>,
    /// Index in `queues` of the last record's queue. Adjacent records belong to few queues, often round-robin.
    recent: usize,
    /// Hash table of indexes into `queues`. Empty while there are few queues.
    slots: Vec<Option<u16>>,
    units: Vec<DispatchedUnit>,
    keys: Vec<IndexEntry>,
    /// Events for light queues (RocketMQ's LMQ).
    light: LightBatch,
    /// The time span of the indexed records, and the position of the last one.
    indexed: Option<(TimeSpan, u64)>,
    records: usize,
    /// From this position on the log records topic deletions, so no queue restarts without one.
    deletions_from: Option<u64>,
    /// The topics of messages whose offset was not their queue's next one.
    out_of_sequence_topics: BTreeSet<Arc<str>>,
}

struct DispatchedUnit {
    /// Index into the batch's `queues`.
    queue: usize,
    queued: QueuedUnit,
    store_timestamp: i64,
}

impl<'a> DispatchBatch<'a> {
    pub(crate) fn new(state: &'a StoreState, offset_source: OffsetSource) -> Self {
        Self {
            state,
            offset_source,
            queues: Vec::new(),
            recent: 0,
            slots: Vec::new(),
            units: Vec::new(),
            keys: Vec::new(),
            light: LightBatch::default(),
            indexed: None,
            records: 0,
            deletions_from: None,
            out_of_sequence_topics: BTreeSet::new(),
        }
    }

    pub(crate) fn add(&mut self, record: &StoredRecord<'_>) -> Result<(), StoreError> {
        self.records += 1;
        let properties = IndexedProperties::parse(record.properties);
        add_light_events(&mut self.light, record, || properties.tags_hash());
        let Some(at) = self.find_queue(record)? else { return Ok(()) };
        let queue = &self.queues[at];
        if self.state.index.is_some() && record.has_key_index_entries() {
            let keys = &mut self.keys;
            properties.for_each_key(queue.topic_hash(), |hash| {
                keys.push(IndexEntry { hash, physical_offset: record.physical_offset });
            });
            let stored = record.store_timestamp;
            let first = self.indexed.map_or(stored, |(times, _)| times.first);
            self.indexed = Some((TimeSpan { first, last: stored }, record.physical_offset));
        }
        if has_consume_queue_entry(record, self.offset_source) {
            let unit = build_unit(record, &properties, queue, &self.state.config.delay_levels);
            let committed_half_offset = record.committed_half_offset();
            let queued = QueuedUnit { offset: record.queue_offset, unit, committed_half_offset };
            self.units.push(DispatchedUnit { queue: at, queued, store_timestamp: record.store_timestamp });
        }
        Ok(())
    }

    /// Records a Raft entry with metadata changes. An unreadable one, as in an older format, may have deleted any topic.
    pub(crate) fn record_metadata_entry(&mut self, position: u64, is_readable: bool) {
        self.deletions_from = is_readable.then(|| self.deletions_from.unwrap_or(position));
    }

    /// Whether each message so far had its queue's next offset, or was already enqueued.
    pub(crate) fn result(&self) -> DispatchResult {
        if self.out_of_sequence_topics.is_empty() {
            DispatchResult::InSequence
        } else {
            DispatchResult::OutOfSequence(self.out_of_sequence_topics.clone())
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.records >= RECORDS_MAX
    }

    /// Adds the batch to the queues and the index.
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
            let offset_source = if is_raft_log { OffsetSource::RaftLeader } else { self.offset_source };
            queue.extend(queued.offset, queued.unit, offset_source)?;
            // The offset that the message actually got (its logical offset) may differ from the one in its record.
            let end = queue.max_offset();
            if end != before && queued.offset != before && queued.offset != offset_after_power_cut_gap(before)
            {
                self.out_of_sequence_topics.insert(Arc::clone(queue.topic()));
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

    pub(crate) fn queues(&self) -> &[Arc<ConsumeQueue>] {
        &self.queues
    }

    /// Notifies the listener of the messages that `finish` made visible, and clears the batch.
    pub(crate) fn notify_arrivals(&mut self) {
        for DispatchedUnit { queue, queued, store_timestamp } in &self.units {
            self.state.notify_arrivals(&self.queues[*queue], std::slice::from_ref(queued), *store_timestamp);
        }
        self.state.notify_light_arrivals(&self.light);
        self.clear();
    }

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

    /// Adds the last queue to `slots`, or all queues when the table is first needed. After a hash collision the evicted
    /// queue is looked up again and appears in `queues` twice.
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
