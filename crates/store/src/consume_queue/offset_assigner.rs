//! Which queue offset the next appended message gets.
//!
//! In the classic modes the appender assigns offsets itself. In Raft mode the leader does it here, and resets the assigner when
//! it has become leader and has applied everything before its term. One thread assigns at a time.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::queue::ConsumeQueue;
use super::table::QueueTable;

/// Assigns queue offsets. Cheap to clone.
#[derive(Debug, Clone)]
pub struct QueueOffsetAssigner {
    queues: Arc<QueueTable>,
}

impl QueueOffsetAssigner {
    pub(crate) fn new(queues: Arc<QueueTable>) -> Self {
        Self { queues }
    }

    /// Takes the next `count` offsets of a queue and returns the first. If the queue was deleted since the caller looked it up,
    /// they are taken from its successor: two counters would give one offset out twice.
    pub fn assign(&self, queue: &ConsumeQueue, count: u64) -> u64 {
        let successor = if queue.is_deleted() {
            self.queues.get_or_create(queue.topic(), queue.queue_id()).ok()
        } else {
            None
        };
        let queue = successor.as_deref().unwrap_or(queue);
        let mut first = queue.next_offset();
        let cut_at = self.queues.power_cut_at.load(Ordering::Relaxed);
        if cut_at > 0 && first == queue.max_offset() {
            first = queue.offset_after_power_cut(cut_at).unwrap_or(first);
        }
        queue.set_next_offset(first + count);
        first
    }

    /// Forgets the offsets that were assigned and not applied: every queue goes on where its visible messages end.
    pub fn reset(&self) {
        for queue in self.queues.list().iter() {
            queue.set_next_offset(queue.max_offset());
        }
    }
}
