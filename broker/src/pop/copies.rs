//! Finds the copies of popped messages that have moved forward in the log (docs/adr/0056).
//!
//! The body of a copy is the whole record of its original, so a redelivery has the same offset, id and receipt. The index is derived
//! from the queue of the copies alone, and catches up with it whenever it is used.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use bytes::Bytes;
use parking_lot::Mutex;
use protocol::message::MessageView;
use protocol::topic::POP_COPIES;
use store::{QueuePositions, StoreError};

/// For the messages of one queue, by their offsets: the offset of the newest copy.
pub(super) type CopyOffsets = BTreeMap<u64, u64>;

/// The index of the copies. All groups share a message's copy.
#[derive(Debug, Default)]
pub(super) struct Copies(Mutex<Index>);

#[derive(Debug, Default)]
struct Index {
    /// The offsets of the copies that it covers.
    covered: Range<u64>,
    queues: HashMap<(Box<str>, u32), CopyOffsets>,
}

impl Copies {
    /// Looks at the copies of one queue's messages; `None` without any. May read the disk.
    pub(super) fn look<T>(
        &self,
        queues: &dyn QueuePositions,
        topic: &str,
        queue: u32,
        look: impl FnOnce(&CopyOffsets) -> Option<T>,
    ) -> Result<Option<T>, StoreError> {
        if queues.offsets(POP_COPIES, 0).is_empty() {
            return Ok(None);
        }
        let mut index = self.0.lock();
        index.catch_up(queues)?;
        Ok(index.queues.get(&(topic.into(), queue)).and_then(look))
    }

    /// The record of a message, from its copy.
    pub(super) fn read(
        &self,
        queues: &dyn QueuePositions,
        topic: &str,
        queue: u32,
        offset: u64,
    ) -> Result<Option<Bytes>, StoreError> {
        let copy = self.look(queues, topic, queue, |copies| copies.get(&offset).copied())?;
        copy.map_or(Ok(None), |copy| original_in(queues, copy))
    }
}

impl Index {
    fn catch_up(&mut self, queues: &dyn QueuePositions) -> Result<(), StoreError> {
        let Range { start, end } = queues.offsets(POP_COPIES, 0);
        if start < self.covered.start || end < self.covered.end {
            // The queue was rebuilt.
            *self = Self::default();
        }
        if start > self.covered.start {
            self.queues.values_mut().for_each(|copies| copies.retain(|_, copy| *copy >= start));
            self.queues.retain(|_, copies| !copies.is_empty());
            self.covered = start..self.covered.end.max(start);
        }
        for copy in self.covered.end..end {
            if let Some(record) = original_in(queues, copy)?
                && let Ok(original) = MessageView::parse(&record)
                && let Ok(queue) = u32::try_from(original.queue_id)
            {
                self.queues
                    .entry((original.topic.into(), queue))
                    .or_default()
                    .insert(original.queue_offset, copy);
            }
            self.covered.end = copy + 1;
        }
        Ok(())
    }
}

fn original_in(queues: &dyn QueuePositions, copy: u64) -> Result<Option<Bytes>, StoreError> {
    let record = queues.message(POP_COPIES, 0, copy)?;
    Ok(record.and_then(|record| Some(record.slice_ref(MessageView::parse(&record).ok()?.body))))
}
