//! Ensures that an offset which a consumer has seen is never reused, even if its message is lost in a power cut or a
//! master's failure. An offset is *exposed* when a consumer may have seen it, and *issued* when it must not be assigned again.
//!
//! Invariant: before an unsynced message is exposed, a bound above its offset is persisted. Bounds are set far ahead
//! and maintenance raises them early, so a read normally just compares two numbers.

use std::collections::HashSet;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use crate::config::FlushDiskType;
use crate::consume_queue::{ConsumeQueue, OffsetBounds, OffsetBoundsFile, QueueBounds, QueueEnd, QueueTable};
use crate::error::{StoreError, ignore_disk_full};
use crate::state::StoreState;

/// A bound is at least this far ahead. After a power cut this many offsets may have no message.
const AHEAD_MIN: u64 = 256;
/// A bound is at most this far ahead, even in the busiest queue.
const AHEAD_MAX: u64 = 1 << 18;

#[derive(Debug)]
pub(crate) struct ExposedOffsets {
    file: OffsetBoundsFile,
    /// Changes when the machine boots or the file system is mounted, after which unsynced data may be lost.
    boot_and_mount_id: Option<u128>,
    /// The file's content.
    persisted: Mutex<OffsetBounds>,
}

impl ExposedOffsets {
    /// Loads the bounds. After a possible power cut, all exposed offsets count as issued.
    pub(crate) fn open(
        file: OffsetBoundsFile,
        boot_and_mount_id: Option<u128>,
        is_crash: bool,
    ) -> Result<Self, StoreError> {
        let mut persisted = file.load()?;
        if is_crash && (boot_and_mount_id.is_none() || persisted.boot_and_mount_id != boot_and_mount_id) {
            for (queue, bound) in &persisted.exposed {
                let known = persisted.issued.entry(queue.clone()).or_default();
                *known = (*bound).max(*known);
            }
        }
        Ok(Self { file, boot_and_mount_id, persisted: Mutex::new(persisted) })
    }

    /// Resumes queues above all issued offsets.
    pub(crate) fn resume_queues(&self, queues: &QueueTable) -> Result<(), StoreError> {
        let mut persisted = self.persisted.lock();
        for ((topic, queue_id), bound) in &persisted.issued {
            let queue = queues.get_or_create(topic, *queue_id)?;
            let end = queue.max_offset();
            if end < *bound {
                tracing::warn!(%topic, queue_id, end, bound, "consumers may have seen lost messages; the queue continues after their offsets");
                queue.resume_at(*bound);
            }
        }
        remove_reached(&mut persisted.issued, queues);
        Ok(())
    }

    /// Persists the offsets that a master has issued.
    pub(crate) fn record_master_queue_ends(
        &self,
        issued: QueueBounds,
        queues: &QueueTable,
    ) -> Result<(), StoreError> {
        let mut persisted = self.persisted.lock();
        let mut next = persisted.clone();
        for (queue, bound) in issued {
            let known = next.issued.entry(queue).or_default();
            *known = bound.max(*known);
        }
        remove_reached(&mut next.issued, queues);
        self.replace(&mut persisted, next)
    }

    /// Drops the bounds of deleted topics, whose queues restart.
    pub(crate) fn remove_topics(&self, topics: &HashSet<&str>) -> Result<(), StoreError> {
        let mut persisted = self.persisted.lock();
        let mut next = persisted.clone();
        next.exposed.retain(|(known, _), _| !topics.contains(&**known));
        next.issued.retain(|(known, _), _| !topics.contains(&**known));
        self.replace(&mut persisted, next)
    }

    /// Clears the exposed bounds on close, when everything is synced.
    pub(crate) fn close(&self, queues: &QueueTable) -> Result<(), StoreError> {
        let mut persisted = self.persisted.lock();
        let mut next = OffsetBounds { exposed: QueueBounds::new(), ..persisted.clone() };
        remove_reached(&mut next.issued, queues);
        self.replace(&mut persisted, next)
    }

    /// Raises the bounds of all queues whose last messages are not synced, unless `is_done` shows that another thread just did. A
    /// bound that is far enough ahead stays, so that a slow queue needs a new one only every few hundred messages.
    fn raise(&self, queues: &QueueTable, flushed: u64, is_done: &dyn Fn() -> bool) -> Result<(), StoreError> {
        let mut persisted = self.persisted.lock();
        if is_done() {
            return Ok(());
        }
        let mut next = OffsetBounds {
            boot_and_mount_id: self.boot_and_mount_id,
            exposed: QueueBounds::new(),
            issued: persisted.issued.clone(),
        };
        let mut raised = Vec::new();
        for queue in queues.filter(|_| true) {
            let mut bound = queue.exposed_bound.load(Ordering::SeqCst);
            let QueueEnd { topic, queue_id, end, log_end, .. } = queue.current_end();
            if queue.is_near_exposed_bound() || (bound <= end && log_end > flushed) {
                bound = end + queue.next_bound_distance().clamp(AHEAD_MIN, AHEAD_MAX);
                raised.push((queue, end, bound));
            }
            if bound > end {
                next.exposed.insert((topic, queue_id), bound);
            }
        }
        remove_reached(&mut next.issued, queues);
        self.replace(&mut persisted, next)?;
        for (queue, end, bound) in raised {
            queue.end_at_last_bound.store(end, Ordering::Relaxed);
            queue.exposed_bound.store(bound, Ordering::SeqCst);
        }
        Ok(())
    }

    fn replace(&self, persisted: &mut OffsetBounds, next: OffsetBounds) -> Result<(), StoreError> {
        if next != *persisted {
            self.file.store(&next)?;
            *persisted = next;
        }
        Ok(())
    }
}

/// Removes the bounds that their queues have reached.
fn remove_reached(bounds: &mut QueueBounds, queues: &QueueTable) {
    bounds.retain(|(topic, queue_id), bound| {
        queues.find(topic, *queue_id).is_none_or(|queue| queue.max_offset() < *bound)
    });
}

impl StoreState {
    /// Called before a queue's offsets below `next` are exposed. `log_end` is the end of the last message.
    pub(crate) fn before_expose(
        &self,
        queue: &ConsumeQueue,
        next: u64,
        log_end: u64,
    ) -> Result<(), StoreError> {
        if self.config.flush == FlushDiskType::Sync || next <= queue.exposed_bound.load(Ordering::SeqCst) {
            return Ok(());
        }
        // A filter also advances the consumer past messages that it does not receive.
        let log_end = if next >= queue.max_offset() { queue.log_end() } else { log_end };
        match &self.exposed {
            Some(exposed) if log_end > self.flushed() => {
                let is_done = || next <= queue.exposed_bound.load(Ordering::SeqCst);
                // A full disk still serves messages.
                ignore_disk_full(exposed.raise(&self.queues, self.flushed(), &is_done), "the offset bounds")
            }
            Some(_) => Ok(()),
            None => ignore_disk_full(self.before_expose_raft(queue, next), "the log"),
        }
    }

    /// Raises the bounds that their queues are approaching, so that no reader has to wait for the sync.
    pub(crate) fn raise_exposed_offset_bounds(&self) -> Result<(), StoreError> {
        let is_near = || !self.queues.filter(|queue| queue.is_near_exposed_bound()).is_empty();
        match &self.exposed {
            Some(exposed) if is_near() => exposed.raise(&self.queues, self.flushed(), &|| false),
            Some(_) => Ok(()),
            None => ignore_disk_full(self.raise_bounds_raft(), "the log"),
        }
    }
}
