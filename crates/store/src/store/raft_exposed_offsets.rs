//! What `exposed_offsets` does for a classic broker, for a replica of a Raft group with ASYNC_FLUSH (docs/adr/0069).
//!
//! Always true: a replica hands out no offset beyond the reach of a message that is on its own disk. A committed message on one disk
//! survives a power cut of all machines, so the gap that the next leader leaves covers every offset that a consumer has seen.

use std::sync::atomic::Ordering;

use crate::config::FlushDiskType;
use crate::consume_queue::{ConsumeQueue, GAP_MIN, exposure_limit};
use crate::error::StoreError;
use crate::state::StoreState;
use crate::store::MessageStore;

impl MessageStore {
    /// Makes sure that no power cut takes a message that is visible now. State that is derived from messages may be written then.
    pub fn sync_visible(&self) -> Result<(), StoreError> {
        match (self.state.config.flush, &self.writer) {
            (FlushDiskType::Sync, _) => Ok(()),
            (FlushDiskType::Async, Some(_)) => self.flush(),
            (FlushDiskType::Async, None) => self.state.sync_log(self.applied()),
        }
    }

    /// Notes where the log ended after a power cut that may have taken entries (Raft mode, on the leader). Each queue that has had no
    /// message since then leaves a gap before its next one.
    pub fn resume_after_power_cut(&self, position: u64) {
        // A queue that a snapshot brought does not know where its expired messages were.
        let position = if position < self.commit_log_min() { 0 } else { position };
        self.state.queues.power_cut_at.store(position, Ordering::Relaxed);
    }

    /// The offset that a queue's next message gets: beyond its end if it continues after lost messages. Call it before any append.
    pub fn next_offset(&self, topic: &str, queue_id: u32) -> u64 {
        self.find_queue(topic, queue_id)
            .map_or_else(|| self.max_offset(topic, queue_id), |queue| queue.next_offset())
    }

    /// Prepares a classic store for a group, which does not know such offsets: a queue without messages ends at its next offset
    /// from now on, as if they had expired. Returns whether a queue with messages has yet to leave a gap.
    pub fn resolve_gaps(&self) -> Result<bool, StoreError> {
        let pending = self.state.queues.filter(|queue| queue.is_lost(queue.max_offset() + 1));
        let (empty, filled): (Vec<_>, Vec<_>) =
            pending.iter().partition(|queue| queue.min_offset() == queue.max_offset());
        empty.iter().try_for_each(|queue| queue.set_end(queue.next_offset()))?;
        Ok(!filled.is_empty())
    }

    /// The end that a queue had when the log ended at `position`.
    pub fn queue_end_at(&self, topic: &str, queue_id: u32, position: u64) -> Result<u64, StoreError> {
        match self.find_light(topic, queue_id) {
            Some(queue) if queue.last_position < position => Ok(queue.end),
            Some(_) => self.state.light_search(topic, |own| Ok(own < position)),
            None => self.find_queue(topic, queue_id).map_or(Ok(0), |queue| queue.first_offset_at(position)),
        }
    }
}

impl StoreState {
    /// Called before offsets below `next` are handed out, which is beyond the queue's bound.
    pub(crate) fn before_expose_raft(&self, queue: &ConsumeQueue, next: u64) -> Result<(), StoreError> {
        if !queue.has_consumers() {
            queue.exposed_bound.store(u64::MAX, Ordering::SeqCst);
            return Ok(());
        }
        let ends = [next, next.saturating_sub(GAP_MIN / 2).max(queue.min_offset() + 1)];
        if ends.into_iter().any(|end| self.raise_bound_if_durable(queue, end)) {
            return Ok(());
        }
        self.sync_and_raise_bounds(&[queue])
    }

    /// Raises the bounds of queues that come near theirs. Only busy queues need a sync for that, and they share one.
    pub(crate) fn raise_bounds_raft(&self) -> Result<(), StoreError> {
        let near = self.queues.filter(ConsumeQueue::is_near_bound);
        let is_busy = |queue: &&ConsumeQueue| {
            let end = queue.max_offset();
            !self.raise_bound_if_durable(queue, end - (exposure_limit(end) - end).min(end) / 8)
        };
        self.sync_and_raise_bounds(&near.iter().map(|queue| &**queue).filter(is_busy).collect::<Vec<_>>())
    }

    /// Whether an offset beyond the queue's end lies in the gap before its next message.
    pub(crate) fn is_in_pending_gap(&self, queue: &ConsumeQueue, offset: u64) -> bool {
        let cut_at = self.queues.power_cut_at.load(Ordering::Relaxed);
        queue.offset_after_power_cut(cut_at).is_some_and(|next| offset <= next)
    }

    fn raise_bound_if_durable(&self, queue: &ConsumeQueue, end: u64) -> bool {
        // A unit that cannot be read costs a sync; reads of its message report the error.
        let last = end.checked_sub(1).and_then(|last| queue.unit(last).ok().flatten());
        let is_durable = last.is_some_and(|last| last.is_message() && last.end() <= self.durable());
        if is_durable {
            raise_bound(queue, end);
        }
        is_durable
    }

    fn sync_and_raise_bounds(&self, queues: &[&ConsumeQueue]) -> Result<(), StoreError> {
        let ends: Vec<_> = queues.iter().map(|queue| queue.current_end()).collect();
        self.sync_log(ends.iter().map(|end| end.log_end).max().unwrap_or(0))?;
        queues.iter().zip(ends).for_each(|(queue, end)| raise_bound(queue, end.end));
        Ok(())
    }

    fn durable(&self) -> u64 {
        self.flushed().max(self.synced.load(Ordering::Acquire))
    }

    /// Makes the log durable up to this position at least. After a failure the log's own next sync fails too, and ends the process.
    pub(crate) fn sync_log(&self, position: u64) -> Result<(), StoreError> {
        let from = self.durable();
        if from < position {
            let to = position.max(self.applied());
            self.segments.sync(from, to)?;
            self.synced.fetch_max(to, Ordering::AcqRel);
        }
        Ok(())
    }
}

/// Notes that a queue is durable up to `end`.
fn raise_bound(queue: &ConsumeQueue, end: u64) {
    queue.exposed_end.fetch_max(end, Ordering::Relaxed);
    queue.exposed_bound.fetch_max(exposure_limit(end), Ordering::SeqCst);
}
