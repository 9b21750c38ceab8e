//! Admission control: admits producers' sends as far as flow control (`AppendWindow`) allows, and rejects those that waited too
//! long.
//!
//! Invariant: a rejected send was never written. Other writes (one-way sends, the broker's own messages) bypass the
//! window, because no client would retry them.

use std::time::Instant;

use super::{AppendPlan, CommitLogAppender};
use crate::commit_log::append_window::WindowCapacity;
use crate::commit_log::put::{Put, PutSource};
use crate::error::StoreError;

impl CommitLogAppender {
    /// Assigns the offsets of a put (a request to store messages) and adds it to the next write, or queues it as pending.
    pub(super) fn admit(
        &mut self,
        plan: &mut AppendPlan,
        put: Put,
        source: PutSource,
        started_at: Instant,
        capacity: WindowCapacity,
    ) {
        if source == PutSource::Other
            || self.pending.can_write_at_once(started_at, self.end.position, capacity, self.started_at)
        {
            self.assign_offsets(plan, put, source, started_at);
        } else {
            let bytes = put.records.len() as u64;
            self.pending.push(put, bytes, started_at);
        }
    }

    /// Rejects overdue sends and admits as many others as fit the window. Returns whether any was rejected.
    pub(super) fn admit_pending(&mut self, plan: &mut AppendPlan, capacity: WindowCapacity) -> bool {
        let mut has_rejected = false;
        while let Some(put) = self.pending.pop_overdue(self.end.position, capacity, self.started_at) {
            has_rejected = true;
            self.state.counters.record_rejected();
            put.done.on_complete(Err(StoreError::Overloaded));
        }
        while self.end.position < capacity.limit
            && let Some((put, started_at)) = self.pending.pop()
        {
            self.assign_offsets(plan, put, PutSource::Producer, started_at);
        }
        has_rejected
    }

    pub(super) fn reject_pending(&mut self, error: &StoreError) {
        while let Some((put, _)) = self.pending.pop() {
            put.done.on_complete(Err(error.clone()));
        }
    }
}

impl Drop for CommitLogAppender {
    fn drop(&mut self) {
        self.reject_pending(&StoreError::ShuttingDown);
    }
}
