//! What a finished segment holds, for its upload to tiered storage.

use std::ops::Range;
use std::sync::Arc;

use protocol::topic;

use super::MessageStore;
use crate::commit_log::LogReader;
use crate::error::StoreError;
use crate::read_request::{ReadRequest, ReadResult};

/// The messages that one queue has in a part of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueRange {
    /// The topic.
    pub topic: Arc<str>,
    /// The queue.
    pub queue_id: u32,
    /// The offsets of those messages.
    pub offsets: Range<u64>,
}

impl MessageStore {
    /// The queues that have messages between two positions, by topic and id. Omits the broker's internal topics.
    pub fn segment_queue_ranges(&self, positions: Range<u64>) -> Result<Vec<QueueRange>, StoreError> {
        let mut ranges = Vec::new();
        for queue in self.state.queues.filter(|queue| !topic::is_internal(queue.topic())) {
            if queue.is_corrupt() {
                return Err(queue.mark_corrupt());
            }
            let (first, end) = (
                queue.first_offset_from_position(positions.start)?,
                queue.first_offset_from_position(positions.end)?,
            );
            if first < end {
                ranges.push(QueueRange {
                    topic: Arc::clone(queue.topic()),
                    queue_id: queue.queue_id(),
                    offsets: first..end,
                });
            }
        }
        ranges.sort_by(|one, other| (&one.topic, one.queue_id).cmp(&(&other.topic, other.queue_id)));
        Ok(ranges)
    }

    /// Whether `offsets` covers exactly the messages of `range`, ignoring trailing offsets without a message.
    pub fn covers_queue_range(&self, range: &QueueRange, offsets: Range<u64>) -> Result<bool, StoreError> {
        let Some(queue) = self.find_queue(&range.topic, range.queue_id) else { return Ok(false) };
        let is_inside = offsets.start == range.offsets.start && offsets.end <= range.offsets.end;
        Ok(is_inside && queue.skip_hole(offsets.end)? >= range.offsets.end)
    }

    /// Verifies a segment's messages. At corruption that another replica can repair, requests the repair and fails.
    pub fn check_segment(&self, positions: Range<u64>) -> Result<(), StoreError> {
        LogReader::new(&self.state.segments, positions.start, positions.end)
            .repair_or_skip_corrupt()
            .walk(&mut |_| Ok(true))
    }

    /// Reads the next messages of a range from the local log, as a consumer would get them.
    pub fn read_range(&self, range: &QueueRange, from: u64) -> Result<ReadResult, StoreError> {
        self.state.read_uncounted(&ReadRequest {
            topic: &range.topic,
            queue_id: range.queue_id,
            queue_offset: from,
            count_max: usize::try_from(range.offsets.end - from).unwrap_or(usize::MAX),
            bytes_max: None,
            tags: None,
            properties: None,
        })
    }
}
