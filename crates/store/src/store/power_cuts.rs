//! Keeps queue offsets unique across a power cut: a queue that may have lost messages skips a *gap* of offsets
//! (docs/design/consumers.md#when-the-log-loses-its-end).

use std::sync::atomic::Ordering;

use crate::config::FlushDiskType;
use crate::error::StoreError;
use crate::store::MessageStore;

impl MessageStore {
    /// Makes all visible messages durable, so that state derived from them may be persisted.
    pub fn sync_visible(&self) -> Result<(), StoreError> {
        match (self.state.config.flush, &self.writer) {
            (FlushDiskType::Sync, _) => Ok(()),
            (FlushDiskType::Async, Some(_)) => self.flush(),
            (FlushDiskType::Async, None) => self.state.sync_log(self.applied()),
        }
    }

    /// Records where the log ended after a power cut that may have lost entries (Raft leader). Each queue without a
    /// message since then leaves an offset gap before its next one.
    pub fn resume_after_power_cut(&self, position: u64) {
        // Ignore (0) a power cut before the log's start: a queue restored from a snapshot has no log position to compare it with.
        let position = if position < self.commit_log_min() { 0 } else { position };
        self.state.queues.log_end_at_power_cut.store(position, Ordering::Relaxed);
    }

    /// The offset that a queue's next message gets: beyond its end if it continues after lost messages. Call it before
    /// any append.
    pub fn next_offset(&self, topic: &str, queue_id: u32) -> u64 {
        self.find_queue(topic, queue_id)
            .map_or_else(|| self.max_offset(topic, queue_id), |queue| queue.next_offset())
    }

    /// Prepares a master's or slave's store for a Raft group, which would not know its pending offset gaps: each empty
    /// queue's end moves past its gap. Returns whether a non-empty queue still has a pending gap.
    pub fn resolve_offset_gaps(&self) -> Result<bool, StoreError> {
        let pending = self.state.queues.filter(|queue| queue.is_lost_offset(queue.max_offset() + 1));
        let (empty, filled): (Vec<_>, Vec<_>) =
            pending.iter().partition(|queue| queue.min_offset() == queue.max_offset());
        empty.iter().try_for_each(|queue| queue.clear_and_set_end(queue.next_offset()))?;
        Ok(!filled.is_empty())
    }

    /// The end that a queue had when the log ended at `position`.
    pub fn queue_end_at(&self, topic: &str, queue_id: u32, position: u64) -> Result<u64, StoreError> {
        // A light queue (RocketMQ's LMQ) has no consume queue.
        match self.find_light(topic, queue_id) {
            Some(queue) if queue.last_position < position => Ok(queue.end),
            Some(_) => self.state.light_search(topic, |own| Ok(own < position)),
            None => self
                .find_queue(topic, queue_id)
                .map_or(Ok(0), |queue| queue.first_offset_from_position(position)),
        }
    }
}
