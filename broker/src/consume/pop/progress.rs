//! The progress of a POP group in one queue, for tools and metrics.

use super::table::PopTable;
use crate::request::{signed, unsigned};

/// What a group has popped beyond its consumer offset, which stays at the first unacknowledged message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PopProgress {
    /// The offset after the last delivered message.
    pub(crate) delivered_end: i64,
    /// The number of messages between the consumer offset and `delivered_end` that are done.
    pub(crate) acknowledged: i64,
}

impl PopTable {
    /// How far a group that pops is beyond its consumer offset in a queue.
    pub(crate) fn progress(&self, group: &str, topic: &str, queue: u32) -> Option<PopProgress> {
        if self.offsets.pending_reset(group, topic, queue).is_some() {
            return None;
        }
        let committed = self.offsets.get(group, topic, queue).map(unsigned);
        self.with_queue((group, topic, queue), |_, end, unacked| {
            let delivered = committed.unwrap_or(end).min(end)..end;
            let unacked = unacked.filter(|(offset, _)| delivered.contains(offset)).count() as u64;
            PopProgress { delivered_end: signed(end), acknowledged: signed(end - delivered.start - unacked) }
        })
    }
}
