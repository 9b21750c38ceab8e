//! The offsets of a consumer, in memory.

use std::collections::BTreeMap;

use protocol::body::MessageQueue;

/// Offsets by queue, each with its commit state.
#[derive(Debug, Default)]
pub struct OffsetTable {
    offsets: BTreeMap<MessageQueue, OffsetEntry>,
}

#[derive(Debug, Clone, Copy)]
struct OffsetEntry {
    offset: u64,
    state: CommitState,
}

/// Whether an offset is persisted, at the broker or in the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CommitState {
    /// Changed, and not yet sent or written.
    Dirty,
    /// Sent one-way, so possibly lost.
    Unconfirmed,
    Confirmed,
}

impl OffsetTable {
    /// Advances a queue's offset; never moves it back.
    pub fn advance(&mut self, queue: &MessageQueue, offset: u64) {
        match self.offsets.get_mut(queue) {
            Some(entry) if entry.offset >= offset => {}
            Some(entry) => *entry = OffsetEntry { offset, state: CommitState::Dirty },
            None => {
                self.offsets.insert(queue.clone(), OffsetEntry { offset, state: CommitState::Dirty });
            }
        }
    }

    /// Sets a queue's offset, even backwards.
    pub fn reset(&mut self, queue: &MessageQueue, offset: u64) {
        self.offsets.insert(queue.clone(), OffsetEntry { offset, state: CommitState::Dirty });
    }

    /// Records an offset that is already persisted.
    pub fn set_confirmed(&mut self, queue: &MessageQueue, offset: u64) {
        self.offsets.insert(queue.clone(), OffsetEntry { offset, state: CommitState::Confirmed });
    }

    pub fn get(&self, queue: &MessageQueue) -> Option<u64> {
        self.offsets.get(queue).map(|entry| entry.offset)
    }

    pub fn remove(&mut self, queue: &MessageQueue) {
        self.offsets.remove(queue);
    }

    /// Offsets that were not sent yet.
    pub fn dirty(&self) -> Vec<(MessageQueue, u64)> {
        self.select(|state| state == CommitState::Dirty)
    }

    /// Offsets that may not have been stored, whether they were sent or not.
    pub fn unconfirmed(&self) -> Vec<(MessageQueue, u64)> {
        self.select(|state| state != CommitState::Confirmed)
    }

    /// Records that an offset was sent one-way.
    pub fn mark_sent(&mut self, queue: &MessageQueue, offset: u64) {
        if let Some(entry) = self.offsets.get_mut(queue)
            && entry.offset == offset
            && entry.state == CommitState::Dirty
        {
            entry.state = CommitState::Unconfirmed;
        }
    }

    /// Records that an offset was persisted. If the queue has advanced meanwhile, it stays dirty.
    pub fn confirm(&mut self, queue: &MessageQueue, offset: u64) {
        if let Some(entry) = self.offsets.get_mut(queue)
            && entry.offset == offset
        {
            entry.state = CommitState::Confirmed;
        }
    }

    pub fn all(&self) -> BTreeMap<MessageQueue, i64> {
        let all = self.offsets.iter();
        all.map(|(queue, entry)| (queue.clone(), i64::try_from(entry.offset).unwrap_or(i64::MAX))).collect()
    }

    fn select(&self, predicate: impl Fn(CommitState) -> bool) -> Vec<(MessageQueue, u64)> {
        let selected = self.offsets.iter().filter(|(_, entry)| predicate(entry.state));
        selected.map(|(queue, entry)| (queue.clone(), entry.offset)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(id: i32) -> MessageQueue {
        MessageQueue::new("T", "broker-a", id)
    }

    #[test]
    fn an_offset_goes_back_only_by_a_reset() {
        let mut table = OffsetTable::default();
        table.advance(&queue(0), 5);
        table.advance(&queue(0), 3);
        assert_eq!(table.get(&queue(0)), Some(5));
        table.reset(&queue(0), 3);
        assert_eq!(table.get(&queue(0)), Some(3));
    }

    #[test]
    fn an_offset_is_sent_until_exactly_it_has_arrived() {
        let mut table = OffsetTable::default();
        table.set_confirmed(&queue(0), 5);
        table.advance(&queue(1), 1);
        assert_eq!(table.dirty(), [(queue(1), 1)]);
        table.advance(&queue(1), 2);
        table.confirm(&queue(1), 1);
        assert_eq!(table.dirty(), [(queue(1), 2)]);
        table.confirm(&queue(1), 2);
        assert_eq!(table.dirty(), []);
        table.remove(&queue(0));
        assert_eq!(table.get(&queue(0)), None);
    }

    #[test]
    fn an_offset_that_was_sent_is_unconfirmed_until_it_has_arrived() {
        let mut table = OffsetTable::default();
        table.advance(&queue(0), 1);
        table.mark_sent(&queue(0), 1);
        assert_eq!((table.dirty(), table.unconfirmed()), (vec![], vec![(queue(0), 1)]));
        table.advance(&queue(0), 2);
        table.mark_sent(&queue(0), 1);
        assert_eq!(table.dirty(), [(queue(0), 2)]);
        table.confirm(&queue(0), 2);
        table.mark_sent(&queue(0), 2);
        assert_eq!(table.unconfirmed(), []);
    }
}
