//! Lets the sends of producers into the log as far as its window allows, and refuses those that have waited too long.
//!
//! Always true: a refused send was never written. Other puts do not wait here, because no client would repeat them.

use std::time::Instant;

use super::{AppendPlan, CommitLogAppender};
use crate::commit_log::append_window::WindowCapacity;
use crate::commit_log::put::{Put, PutSource};
use crate::error::StoreError;

impl CommitLogAppender {
    /// Places a put, or lets it wait.
    pub(super) fn admit(
        &mut self,
        plan: &mut AppendPlan,
        put: Put,
        source: PutSource,
        started_at: Instant,
        capacity: WindowCapacity,
    ) {
        if source == PutSource::Other
            || self.pending.can_bypass(started_at, self.end.position, capacity, self.started_at)
        {
            self.assign_offsets(plan, put, source, started_at);
        } else {
            let bytes = put.records.len() as u64;
            self.pending.push(put, bytes, started_at);
        }
    }

    /// Refuses the late sends, and places as many others as have room. Returns whether it has refused one.
    pub(super) fn admit_pending(&mut self, plan: &mut AppendPlan, capacity: WindowCapacity) -> bool {
        let mut has_rejected = false;
        while let Some(put) = self.pending.pop_late(self.end.position, capacity, self.started_at) {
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

    /// Refuses all waiting sends.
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
