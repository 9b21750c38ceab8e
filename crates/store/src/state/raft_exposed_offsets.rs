//! On a Raft replica with ASYNC_FLUSH, ensures that an offset which consumers have seen (an *exposed* offset) is never reused
//! (docs/design/consumers.md#when-the-log-loses-its-end).
//!
//! Invariant: a replica exposes no offset beyond a queue's *bound*: the `exposure_limit` of its synced end. A committed
//! message synced on one disk survives a power cut of all machines, and the next leader skips a *gap* of offsets up to there.

use std::sync::atomic::Ordering;

use crate::consume_queue::{ConsumeQueue, POWER_CUT_GAP_MIN, exposure_limit};
use crate::error::StoreError;
use crate::state::StoreState;

impl StoreState {
    /// Called before offsets below `next`, which exceeds the queue's bound, are exposed.
    pub(crate) fn before_expose_raft(&self, queue: &ConsumeQueue, next: u64) -> Result<(), StoreError> {
        if !queue.is_consumer_facing() {
            queue.exposed_bound.store(u64::MAX, Ordering::SeqCst);
            return Ok(());
        }
        // An earlier durable message suffices too, because its bound lies at least `POWER_CUT_GAP_MIN` ahead.
        let ends = [next, next.saturating_sub(POWER_CUT_GAP_MIN / 2).max(queue.min_offset() + 1)];
        if ends.into_iter().any(|end| self.raise_bound_if_durable(queue, end)) {
            return Ok(());
        }
        self.sync_and_raise_bounds(&[queue])
    }

    /// Raises the bounds that their queues are approaching. Only busy queues need a sync for that, and they share one.
    pub(crate) fn raise_bounds_raft(&self) -> Result<(), StoreError> {
        let near = self.queues.filter(ConsumeQueue::is_near_exposed_bound);
        let is_busy = |queue: &&ConsumeQueue| {
            let end = queue.max_offset();
            // Try an end that lies an eighth of the gap back, which is usually synced already.
            !self.raise_bound_if_durable(queue, end - (exposure_limit(end) - end).min(end) / 8)
        };
        self.sync_and_raise_bounds(&near.iter().map(|queue| &**queue).filter(is_busy).collect::<Vec<_>>())
    }

    /// Whether an offset beyond the queue's end lies in the gap before its next message.
    pub(crate) fn is_in_power_cut_gap(&self, queue: &ConsumeQueue, offset: u64) -> bool {
        let cut_at = self.queues.log_end_at_power_cut.load(Ordering::Relaxed);
        queue.offset_after_power_cut(cut_at).is_some_and(|next| offset <= next)
    }

    fn raise_bound_if_durable(&self, queue: &ConsumeQueue, end: u64) -> bool {
        // An unreadable queue entry only costs a sync; reads of its message report the error.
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

    /// Makes the log durable up to this position at least. After a failure the log's own next sync fails too, and ends
    /// the process.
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

/// Records that a queue is durable up to `end`.
fn raise_bound(queue: &ConsumeQueue, end: u64) {
    queue.end_at_last_bound.fetch_max(end, Ordering::Relaxed);
    queue.exposed_bound.fetch_max(exposure_limit(end), Ordering::SeqCst);
}
