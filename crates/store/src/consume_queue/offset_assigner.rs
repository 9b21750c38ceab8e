//! Assigns queue offsets to the messages that a Raft leader appends.
//!
//! A master does not use this: its log writer assigns offsets itself. A new leader resets the assigner once it has
//! applied everything before its term. One thread assigns at a time.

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

    /// Reserves a queue's next `count` offsets and returns the first. If the queue was deleted since the lookup, uses
    /// the recreated queue, because two counters would issue an offset twice.
    pub fn assign(&self, queue: &ConsumeQueue, count: u64) -> u64 {
        let successor = if queue.is_deleted() {
            self.queues.get_or_create(queue.topic(), queue.queue_id()).ok()
        } else {
            None
        };
        let queue = successor.as_deref().unwrap_or(queue);
        let mut first = queue.next_offset();
        // A queue's first message after a power cut skips the offsets that consumers may have seen for lost messages.
        let cut_at = self.queues.log_end_at_power_cut.load(Ordering::Relaxed);
        if cut_at > 0 && first == queue.max_offset() {
            first = queue.offset_after_power_cut(cut_at).unwrap_or(first);
        }
        queue.set_next_offset(first + count);
        first
    }

    /// Discards offsets that were assigned but not applied: every queue resumes after its last visible message.
    pub fn reset(&self) {
        for queue in self.queues.list().iter() {
            queue.set_next_offset(queue.max_offset());
        }
    }
}
