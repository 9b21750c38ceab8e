//! Indexes the copies of unacked messages, which retention appends to the log before it deletes the originals
//! (docs/design/retention.md#what-pins-the-log).
//!
//! A copy's body is the whole original record, so a redelivery has the same offset, id and receipt handle. The index is derived
//! from the `POPPED_MESSAGE_COPIES` queue, and catches up on each use.
//!
//! Invariant: an unreadable copy may belong to any deleted message. It blocks only messages that have no other copy.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use protocol::message::MessageView;
use protocol::topic::POPPED_MESSAGE_COPIES;
use store::{QueuePositions, StoreError};

/// Maps the offsets of one queue's messages to those of their newest copies.
pub(super) type CopyOffsets = BTreeMap<u64, u64>;

/// All groups share a message's copy.
#[derive(Debug, Default)]
pub(super) struct CopyIndex(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// The indexed offsets of the `POPPED_MESSAGE_COPIES` queue.
    covered: Range<u64>,
    /// Copies in `covered` that could not be read.
    unread: BTreeSet<u64>,
    queues: HashMap<(Box<str>, u32), CopyOffsets>,
}

impl CopyIndex {
    /// Calls `f` with one queue's copies; `None` without any. May read the disk.
    pub(super) fn with_copies<T>(
        &self,
        queues: &dyn QueuePositions,
        topic: &str,
        queue: u32,
        f: impl FnOnce(&CopyOffsets) -> Option<T>,
    ) -> Option<T> {
        self.current(queues)?.queues.get(&(topic.into(), queue)).and_then(f)
    }

    /// The offset of a queue's first message that may have a copy; `u64::MAX` without any.
    pub(super) fn first_copied_offset(&self, queues: &dyn QueuePositions, topic: &str, queue: u32) -> u64 {
        match self.current(queues) {
            Some(index) if !index.unread.is_empty() => 0,
            index => index
                .and_then(|index| index.queues.get(&(topic.into(), queue))?.keys().next().copied())
                .unwrap_or(u64::MAX),
        }
    }

    /// Retries the unreadable copies. Returns the first that still fails, and its error.
    pub(super) fn first_unreadable(&self, queues: &dyn QueuePositions) -> Option<(u64, StoreError)> {
        let mut index = self.current(queues)?;
        let unread = std::mem::take(&mut index.unread);
        let failed = unread.into_iter().filter_map(|copy| Some((copy, index.add(queues, copy).err()?)));
        failed.min_by_key(|(copy, _)| *copy)
    }

    pub(super) fn read(
        &self,
        queues: &dyn QueuePositions,
        topic: &str,
        queue: u32,
        offset: u64,
    ) -> Result<Option<Bytes>, StoreError> {
        let find = || self.with_copies(queues, topic, queue, |copies| copies.get(&offset).copied());
        if let Some(copy) = find() {
            return read_original_record(queues, copy);
        }
        let unreadable = self.first_unreadable(queues);
        match find() {
            Some(copy) => read_original_record(queues, copy),
            None => unreadable.map_or(Ok(None), |(_, error)| Err(error)),
        }
    }

    /// Updates and locks the index; `None` if the log has no copy.
    fn current(&self, queues: &dyn QueuePositions) -> Option<MutexGuard<'_, Inner>> {
        if queues.offsets(POPPED_MESSAGE_COPIES, 0).is_empty() {
            return None;
        }
        let mut index = self.0.lock();
        index.catch_up(queues);
        Some(index)
    }
}

impl Inner {
    fn catch_up(&mut self, queues: &dyn QueuePositions) {
        let Range { start, end } = queues.offsets(POPPED_MESSAGE_COPIES, 0);
        if start < self.covered.start || end < self.covered.end {
            // The queue was rebuilt.
            *self = Self::default();
        }
        if start > self.covered.start {
            self.queues.values_mut().for_each(|copies| copies.retain(|_, copy| *copy >= start));
            self.queues.retain(|_, copies| !copies.is_empty());
            self.unread.retain(|copy| *copy >= start);
            self.covered = start..self.covered.end.max(start);
        }
        for copy in self.covered.end..end {
            // A read of the message reports the error.
            drop(self.add(queues, copy));
        }
        self.covered.end = end;
    }

    fn add(&mut self, queues: &dyn QueuePositions, copy: u64) -> Result<(), StoreError> {
        if let Some(record) =
            read_original_record(queues, copy).inspect_err(|_| _ = self.unread.insert(copy))?
            && let Ok(original) = MessageView::parse(&record)
            && let Ok(queue) = u32::try_from(original.queue_id)
        {
            let copies = self.queues.entry((original.topic.into(), queue)).or_default();
            let newest = copies.entry(original.queue_offset).or_default();
            *newest = copy.max(*newest);
        }
        Ok(())
    }
}

fn read_original_record(queues: &dyn QueuePositions, copy: u64) -> Result<Option<Bytes>, StoreError> {
    let record = queues.message(POPPED_MESSAGE_COPIES, 0, copy)?;
    Ok(record.and_then(|record| Some(record.slice_ref(MessageView::parse(&record).ok()?.body))))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use bytes::BytesMut;
    use protocol::message::{MessageFields, encode_record, patch_queue_position};

    use super::*;

    /// The copies of the messages 10 to 12 of `TopicA`.
    #[derive(Default)]
    struct FakeLog {
        corrupt: Option<u64>,
        reads: Cell<u32>,
    }

    fn record(topic: &str, offset: u64, body: &[u8]) -> Bytes {
        let (mut record, host) = (BytesMut::new(), ([10, 0, 0, 1], 1).into());
        encode_record(&MessageFields::new(topic, 0, body, host, host), &mut record).unwrap();
        patch_queue_position(&mut record, 0, offset);
        record.freeze()
    }

    impl QueuePositions for FakeLog {
        fn needed_from(&self, _: &str, _: u32, offset: u64) -> u64 {
            offset
        }

        fn offsets(&self, _: &str, _: u32) -> Range<u64> {
            0..3
        }

        fn message(&self, _: &str, _: u32, offset: u64) -> Result<Option<Bytes>, StoreError> {
            self.reads.set(self.reads.get() + 1);
            if self.corrupt == Some(offset) {
                return Err(StoreError::RepairPending { position: offset });
            }
            Ok(Some(record(POPPED_MESSAGE_COPIES, offset, &record("TopicA", 10 + offset, b"x"))))
        }

        fn segment_start(&self, position: u64) -> u64 {
            position
        }

        fn is_tiered(&self) -> bool {
            false
        }
    }

    #[test]
    fn a_known_copy_takes_one_read_although_another_is_unreadable() {
        let (copies, log) = (CopyIndex::default(), FakeLog { corrupt: Some(0), ..FakeLog::default() });
        assert!(copies.first_unreadable(&log).is_some());
        log.reads.set(0);
        assert_eq!(copies.read(&log, "TopicA", 0, 12).unwrap(), Some(record("TopicA", 12, b"x")));
        assert_eq!(log.reads.get(), 1);
    }

    #[test]
    fn an_unreadable_copy_holds_up_no_other_and_its_message_is_kept_until_the_repair() {
        let (copies, corrupt, repaired) =
            (CopyIndex::default(), FakeLog { corrupt: Some(0), ..FakeLog::default() }, FakeLog::default());
        let read = |log: &FakeLog, offset| copies.read(log, "TopicA", 0, offset);
        assert_eq!(read(&corrupt, 12).unwrap(), Some(record("TopicA", 12, b"x")));
        assert!(read(&corrupt, 10).is_err());
        assert!(copies.first_copied_offset(&corrupt, "TopicA", 0) <= 10);
        assert_eq!(read(&repaired, 10).unwrap(), Some(record("TopicA", 10, b"x")));
        assert_eq!(
            (read(&repaired, 9).unwrap(), copies.first_copied_offset(&repaired, "TopicA", 0)),
            (None, 10)
        );
    }
}
