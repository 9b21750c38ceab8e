//! Deletes light queues (RocketMQ's LMQ): lite topics when they expire, others on an operator's request or to free capacity.
//!
//! Invariant: a deletion is a commit log record that names the queue's last message. So a concurrent message keeps the
//! queue alive, and every replica, slave and recovery agrees.

use std::sync::Arc;

use protocol::light_queue;
use protocol::message::MessageFields;
use store::{LIGHT_DELETIONS_QUEUE, LightQueue, ShardedMap, light_expiry_body};

use super::MessageWriter;
use crate::error::BrokerError;
use crate::log::{self, LogError};

/// The most bytes of names in one record: applying it blocks the thread that also runs elections for a few
/// milliseconds.
const NAMES_BYTES_MAX: u64 = 64 << 10;

/// Light queues, each with the position of its last message.
pub(crate) type LightQueueDeletions = Vec<(Arc<str>, u64)>;

pub(crate) struct LightQueueSweep<'a> {
    writer: &'a MessageWriter,
    shards: std::ops::Range<usize>,
    candidates: LightQueueDeletions,
}

impl<'a> LightQueueSweep<'a> {
    pub(crate) fn new(writer: &'a MessageWriter) -> Self {
        Self { writer, shards: ShardedMap::<()>::SHARD_RANGE, candidates: Vec::new() }
    }

    /// The next light queues to delete, as many as fit in one record. `should_delete` gets a lite topic's parent, and `None` for
    /// other light queues.
    pub(crate) async fn next_batch(
        &mut self,
        should_delete: impl Fn(Option<&str>, &LightQueue) -> bool,
    ) -> Option<LightQueueDeletions> {
        let store = &self.writer.store;
        let bytes_max = NAMES_BYTES_MAX.min(store.segment_bytes() / 4) as usize;
        let (mut count, mut bytes) = (0, 0);
        while bytes < bytes_max {
            if let Some((name, _)) = self.candidates.get(count) {
                // 9: the name's length byte and the log position.
                (count, bytes) = (count + 1, bytes + name.len() + 9);
                continue;
            }
            let Some(shard) = self.shards.next() else { break };
            let is_large = store.light().with_queue_ends(|ends| {
                let deletions = ends.shard(shard).filter(|(name, queue)| {
                    should_delete(light_queue::lite_topic_of(name).map(|(parent, _)| parent), queue)
                });
                self.candidates
                    .extend(deletions.map(|(name, queue)| (Arc::clone(name), queue.last_position)));
                ends.len() > ShardedMap::<()>::SHARD_RANGE.end
            });
            if is_large {
                remoting::event_loop_tick::yield_now().await;
            }
        }
        (count > 0).then(|| self.candidates.drain(..count).collect())
    }
}

impl MessageWriter {
    pub(crate) async fn delete_lite_queues(
        &self,
        deletions: &LightQueueDeletions,
    ) -> Result<(), BrokerError> {
        self.append_deletion_record(0, deletions).await
    }

    /// Deletes a light queue that is not a lite topic.
    pub(crate) async fn delete_light_queue(&self, name: &str, queue: LightQueue) -> Result<(), BrokerError> {
        self.delete_non_lite_queues(&[(name.into(), queue.last_position)]).await?;
        let has_grown =
            self.store.light().get(name).is_some_and(|now| now.first_position == queue.first_position);
        if has_grown { Err(LogError::Busy.into()) } else { Ok(()) }
    }

    /// Deletes the light queues, other than lite topics, whose messages have all expired. Returns their number.
    pub(crate) async fn delete_empty_light_queues(&self) -> Result<usize, BrokerError> {
        let (store, mut sweep, mut count) = (&self.store, LightQueueSweep::new(self), 0);
        let log_min = store.commit_log_min();
        let should_delete =
            |parent: Option<&str>, queue: &LightQueue| parent.is_none() && queue.last_position < log_min;
        while log_min > 0
            && let Some(mut deletions) = sweep.next_batch(should_delete).await
        {
            // The object store may still have messages.
            deletions.retain(|(name, _)| store.min_offset(name, 0) >= store.max_offset(name, 0));
            if !deletions.is_empty() {
                self.delete_non_lite_queues(&deletions).await?;
                count += deletions.len();
            }
        }
        Ok(count)
    }

    async fn delete_non_lite_queues(&self, deletions: &[(Arc<str>, u64)]) -> Result<(), BrokerError> {
        // Once this queue has a record, the store starts new light queues above all earlier offsets, so that a stale consumer
        // offset skips nothing. An empty record makes that hold before the first deletion.
        if self.store.max_offset(light_queue::EXPIRY_TOPIC, LIGHT_DELETIONS_QUEUE) == 0 {
            self.append_deletion_record(LIGHT_DELETIONS_QUEUE, &[]).await?;
        }
        self.append_deletion_record(LIGHT_DELETIONS_QUEUE, deletions).await
    }

    async fn append_deletion_record(
        &self,
        queue: u32,
        deletions: &[(Arc<str>, u64)],
    ) -> Result<(), BrokerError> {
        let body = light_expiry_body(deletions.iter().map(|(name, position)| (&**name, *position)));
        let mut properties = String::new();
        light_queue::append_placeholders(&mut properties, &[]);
        let fields = self.fields(light_queue::EXPIRY_TOPIC, queue, &body, self.store_host());
        let fields =
            MessageFields { properties: &properties, born_timestamp: self.runtime.unix_ms(), ..fields };
        log::await_append(|done| self.append_message(&fields, true, done)).await.map(drop)
    }
}
