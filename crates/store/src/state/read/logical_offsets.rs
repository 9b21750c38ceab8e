//! Logical offsets: a message's actual offset in its queue, which reads patch into the returned record.
//!
//! It normally equals the offset stored in the record, but RocketMQ's brokers reuse or skip some offsets. Invariant: a
//! message read from a queue carries the offset at which it can be read again.

use bytes::{Bytes, BytesMut};
use protocol::message::{RecordHead, record_head};

use crate::commit_log::{RECORD_HEAD_BYTES, StoredRecord, queue_offset, set_queue_offset};
use crate::consume_queue::{ConsumeQueue, ConsumeQueueUnit};
use crate::error::StoreError;
use crate::state::StoreState;

/// Gives contiguous records consecutive offsets from `first` on. Copies them only if a stored offset differs.
pub(crate) fn with_logical_offsets(records: Bytes, first: u64) -> Bytes {
    let is_correct =
        |(nth, record): (u64, &[u8])| queue_offset(record).is_none_or(|stored| stored == first + nth);
    if (0..).zip(RecordIter(&records)).all(is_correct) {
        return records;
    }
    let mut patched = BytesMut::from(&records[..]);
    let mut at = 0;
    for (nth, record) in (0..).zip(RecordIter(&records)) {
        set_queue_offset(&mut patched[at..], first + nth);
        at += record.len();
    }
    patched.freeze()
}

/// Records that lie back to back, up to the first with an invalid size.
struct RecordIter<'a>(&'a [u8]);

impl<'a> Iterator for RecordIter<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let RecordHead::Message { len } = record_head(self.0) else { return None };
        let (record, rest) = self.0.split_at_checked(len as usize)?;
        self.0 = rest;
        Some(record)
    }
}

impl StoreState {
    /// The logical offset of the message at `position`, if the queue has it.
    pub(crate) fn logical_offset_of(
        &self,
        queue: &ConsumeQueue,
        position: u64,
    ) -> Result<Option<u64>, StoreError> {
        let (mut low, mut high) = (queue.min_offset(), queue.max_offset());
        // The stored offset is usually right, but unverified, so use it only as the first guess.
        let head = self.segments.read_cached(position, RECORD_HEAD_BYTES).ok().flatten();
        let mut guess =
            head.and_then(|head| queue_offset(&head)).filter(|stored| (low..high).contains(stored));
        while low < high {
            let middle = guess.take().unwrap_or(low + (high - low) / 2);
            // Skip offsets without a message.
            let mut at = middle;
            let mut unit = queue.unit(at)?;
            while at + 1 < high && unit.is_some_and(|unit| !unit.is_message()) {
                at = queue.skip_hole(at + 1)?;
                unit = queue.unit(at)?;
            }
            match unit.filter(ConsumeQueueUnit::is_message).map(|unit| unit.physical_offset) {
                Some(found) if found == position => return Ok(Some(at)),
                Some(found) if found < position => low = at + 1,
                Some(_) | None => high = middle,
            }
        }
        // A corrupt unit (queue entry) that misled the search is adjacent to where it ended.
        for offset in low.saturating_sub(1).max(queue.min_offset())..(low + 1).min(queue.max_offset()) {
            queue.neighbour_bounds(offset)?;
            // A flipped bit can leave the unit in order. A deleted topic's message can have the same stored offset.
            if let Some(unit) = queue.unit(offset)?
                && (unit.physical_offset ^ position).is_power_of_two()
                && self.has_stored_offset(position, queue, offset)?
                && !self.has_stored_offset(unit.physical_offset, queue, offset)?
            {
                return Err(queue.mark_corrupt());
            }
        }
        Ok(None)
    }

    /// Whether the record at `position` stores this queue and this offset.
    fn has_stored_offset(
        &self,
        position: u64,
        queue: &ConsumeQueue,
        offset: u64,
    ) -> Result<bool, StoreError> {
        let message = self.message_at(position)?;
        Ok(message.as_deref().and_then(StoredRecord::parse).is_some_and(|record| {
            (record.topic, record.queue_id, record.queue_offset)
                == (queue.topic().as_bytes(), queue.queue_id(), offset)
        }))
    }

    /// Patches the logical offset into a message that was found by position or key.
    pub(crate) fn with_logical_offset(&self, message: Bytes) -> Result<Bytes, StoreError> {
        let Some(record) = StoredRecord::parse(&message).filter(StoredRecord::has_consume_queue_entry) else {
            return Ok(message);
        };
        let Some(queue) = self.queues.find(record.topic_text(), record.queue_id) else { return Ok(message) };
        let (stored, position) = (record.queue_offset, record.physical_offset);
        let is_at_stored = (queue.min_offset()..queue.max_offset()).contains(&stored)
            && queue.unit(stored)?.is_some_and(|unit| unit.physical_offset == position);
        let logical = if is_at_stored { Some(stored) } else { self.logical_offset_of(&queue, position)? };
        Ok(match logical {
            Some(logical) => with_logical_offsets(message, logical),
            None => message,
        })
    }
}
