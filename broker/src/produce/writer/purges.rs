//! Distinguishes the messages of a deleted topic from those of a recreated one
//! (docs/design/retention.md#deleted-topics).
//!
//! Deleting a topic can append a [`Purge`] record, which discards the topic's earlier messages. Invariant: a message counts as
//! purged only while the log has a purge record after it. No clock or table is involved, so every replica, slave and recovery
//! agrees, and a log that loses its tail discards no later message.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use protocol::light_queue::EXPIRY_TOPIC;
use protocol::message::MessageView;
use protocol::{properties as names, topic};
use serde::{Deserialize, Serialize};
use store::{ConsumeQueue, DiskAdmissionClass, MessageStore, PutStatus, ReadRequest, StoreError};

use super::MessageWriter;
use crate::error::BrokerError;
use crate::log::{OnAppended, await_append};
use crate::metadata::topic::TopicTable;
use crate::produce::first_copy::is_in_pending_topic;
use crate::state::encode;

/// The queue of [`EXPIRY_TOPIC`] with the purge records. Earlier releases keep producers out of that topic too.
const PURGE_QUEUE: u32 = 2;
const READ_MAX: usize = 512;

/// The body of a purge record: messages sent to `topic` before position `before` belong to a deleted topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Purge {
    topic: String,
    before: u64,
}

impl Purge {
    fn from_record(record: &MessageView<'_>) -> Option<Self> {
        let is_intact = record.topic == EXPIRY_TOPIC && record.verify_crc().is_ok();
        let purge: Self = serde_json::from_slice(record.body).ok().filter(|_| is_intact)?;
        (purge.before <= record.physical_offset).then_some(purge)
    }
}

/// The purge records in the log, read on first use.
#[derive(Debug)]
pub(crate) struct PurgeIndex {
    store: Arc<MessageStore>,
    cache: Mutex<PurgeCache>,
}

#[derive(Debug, Default)]
struct PurgeCache {
    /// The queue offsets that were read.
    read: Range<u64>,
    /// The latest purge of each topic.
    latest: HashMap<String, LatestPurge>,
}

#[derive(Debug, Clone, Copy)]
struct LatestPurge {
    before: u64,
    /// The position of the purge record.
    position: u64,
}

impl PurgeIndex {
    pub(crate) fn new(store: Arc<MessageStore>) -> Self {
        Self { store, cache: Mutex::default() }
    }

    /// The purge that has discarded the message of this record, if one has. May read from the disk.
    pub(crate) fn find(&self, record: &[u8]) -> Result<Option<Purge>, StoreError> {
        let Some(queue) = self.queue() else { return Ok(None) };
        let Ok(message) = MessageView::parse(record) else { return Ok(None) };
        let topic = destination_topic(&message);
        let latest = self.latest(&queue, topic)?;
        let Some(latest) = latest.filter(|latest| message.physical_offset < latest.before) else {
            return Ok(None);
        };
        // Confirm against the log: a rebuilt replica gets its Raft group's log, which may not contain the cached purge.
        let stored = self.store.message_at(latest.position)?;
        let purge = stored.and_then(|stored| Purge::from_record(&MessageView::parse(&stored).ok()?));
        let purge = purge.filter(|purge| purge.topic == topic && purge.before == latest.before);
        if purge.is_none() {
            *self.cache.lock() = PurgeCache::default();
        }
        Ok(purge)
    }

    /// Whether the message of this record is known to be purged. While the purges cannot be read, no message is.
    pub(crate) fn is_of_deleted_topic(&self, record: &[u8]) -> bool {
        matches!(self.find(record), Ok(Some(_)))
    }

    /// The number of purge records ever appended; 0 if retention has deleted all of them.
    pub(crate) fn count(&self) -> u64 {
        self.queue().map_or(0, |queue| queue.max_offset())
    }

    /// Deletes the queues of topics that have nothing but purged messages. A slave deletes no queues, so it has them when it is
    /// promoted. Nothing may be appended meanwhile.
    pub(crate) fn delete_purged_queues(&self) -> Result<(), StoreError> {
        let Some(queue) = self.queue() else { return Ok(()) };
        let mut purged = Vec::new();
        for topic in self.store.topics() {
            if self.latest(&queue, &topic)?.is_some() && self.has_only_purged(&topic) {
                tracing::info!(%topic, "deleting the queues that are left over from a deleted topic");
                purged.push(topic);
            }
        }
        self.store.delete_topics(&purged.iter().map(|topic| &**topic).collect::<Vec<_>>())
    }

    /// Whether the topic has had messages, and the last one of each queue is still in the log and purged.
    fn has_only_purged(&self, topic: &str) -> bool {
        let mut queues = self.store.queues_of(topic);
        queues.retain(|queue| queue.max_offset() > 0);
        let ends_purged = |queue: &Arc<ConsumeQueue>| {
            let last = || self.store.message_in_queue(topic, queue.queue_id(), queue.max_offset() - 1);
            queue.min_offset() < queue.max_offset()
                && matches!(last(), Ok(Some(last)) if self.is_of_deleted_topic(&last))
        };
        !queues.is_empty() && queues.iter().all(ends_purged)
    }

    /// The queue of purge records, unless it is empty.
    fn queue(&self) -> Option<Arc<ConsumeQueue>> {
        self.store
            .find_queue(EXPIRY_TOPIC, PURGE_QUEUE)
            .filter(|queue| queue.min_offset() < queue.max_offset())
    }

    /// Reads new purge records, and returns the latest purge of a topic.
    fn latest(&self, queue: &ConsumeQueue, topic: &str) -> Result<Option<LatestPurge>, StoreError> {
        let mut cache = self.cache.lock();
        let (min, max) = (queue.min_offset(), queue.max_offset());
        if cache.read.start != min || cache.read.end > max {
            *cache = PurgeCache { read: min..min, latest: HashMap::new() };
        }
        while cache.read.end < max {
            let read = self.store.read(&ReadRequest {
                topic: EXPIRY_TOPIC,
                queue_id: PURGE_QUEUE,
                queue_offset: cache.read.end,
                count_max: READ_MAX,
                bytes_max: None,
                tags: None,
                properties: None,
            })?;
            for record in read.slices.iter().flat_map(|slice| MessageView::iter(slice)).flatten() {
                cache.add(&record);
            }
            cache.read.end = read.next_begin_offset.max(cache.read.end + 1);
        }
        Ok(cache.latest.get(topic).copied())
    }
}

impl PurgeCache {
    /// An older purge may have been appended again after a newer one.
    fn add(&mut self, record: &MessageView<'_>) {
        let Some(Purge { topic, before }) = Purge::from_record(record) else { return };
        if self.latest.get(&topic).is_none_or(|latest| latest.before <= before) {
            self.latest.insert(topic, LatestPurge { before, position: record.physical_offset });
        }
    }
}

impl MessageWriter {
    /// Discards the messages of a topic whose deletion is applied. `end_before_deletion` is the log's end before the
    /// deletion was proposed.
    pub(crate) async fn purge(
        &self,
        topics: &TopicTable,
        topic: &str,
        end_before_deletion: u64,
    ) -> Result<(), BrokerError> {
        // Read the end first: if the topic is still missing afterwards, a recreated one has no message before that end.
        let end = self.store.applied();
        let before = if topics.get(topic).is_none() { end } else { end_before_deletion };
        let purge = Purge { topic: topic.to_owned(), before };
        match await_append(|done| self.append_purge(&purge, done)).await?.status {
            PutStatus::FlushDiskTimeout => Err(StoreError::Unconfirmed.into()),
            _ => Ok(()),
        }
    }

    /// Appends the record of a purge. It may use the last free space, because a deletion must work on a full disk.
    pub(crate) fn append_purge(&self, purge: &Purge, done: OnAppended) -> Result<(), BrokerError> {
        let body = encode(purge);
        self.append_with_admission(
            DiskAdmissionClass::Move,
            &self.fields(EXPIRY_TOPIC, PURGE_QUEUE, &body, self.store_host()),
            true,
            done,
        )
    }
}

/// The topic in which consumers get a message.
fn destination_topic<'a>(message: &MessageView<'a>) -> &'a str {
    let is_internal = is_in_pending_topic(message) || message.topic == topic::TRANSACTION_CHECK_MAX_TIME;
    if is_internal { message.property(names::REAL_TOPIC).unwrap_or_default() } else { message.topic }
}
