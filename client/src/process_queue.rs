//! The cache of one queue's messages, from the pull until they are consumed. No I/O.
//!
//! Invariant: the offset to commit is that of the first unconsumed message, so a crash never skips one. Messages are
//! handed out in offset order.

use std::collections::BTreeMap;

use protocol::message::MessageExt;

/// The limits of one queue's cache.
#[derive(Debug, Clone, Copy)]
pub struct CacheLimits {
    pub messages_max: usize,
    /// The total size of the message bodies.
    pub bytes_max: usize,
    /// Distance between the first and the last offset.
    pub span_max: u64,
}

/// The cached messages of one queue. The name is RocketMQ's.
#[derive(Debug, Default)]
pub struct ProcessQueue {
    /// Not given to a listener yet.
    pending: BTreeMap<u64, MessageExt>,
    /// Being consumed by a listener, by offset, with their sizes.
    in_flight: BTreeMap<u64, usize>,
    /// The body bytes of `pending` and `in_flight`.
    bytes: usize,
    /// One past the highest offset seen; the offset to commit when the cache is empty.
    next_offset: Option<u64>,
}

impl ProcessQueue {
    /// Adds pulled messages, skipping duplicates. Returns how many were new.
    pub fn put(&mut self, messages: impl IntoIterator<Item = MessageExt>) -> usize {
        let mut added = 0;
        for message in messages {
            let offset = message.queue_offset;
            if self.pending.contains_key(&offset) || self.in_flight.contains_key(&offset) {
                continue;
            }
            self.bytes += message.body.len();
            self.next_offset = Some(self.next_offset.map_or(offset + 1, |next| next.max(offset + 1)));
            self.pending.insert(offset, message);
            added += 1;
        }
        added
    }

    /// Records that the filter skipped all other messages before `next`.
    pub fn skip_to(&mut self, next: u64) {
        self.next_offset = Some(self.next_offset.map_or(next, |current| current.max(next)));
    }

    /// Takes up to `count` messages in order.
    pub fn take(&mut self, count: usize) -> Vec<MessageExt> {
        let mut taken = Vec::new();
        while taken.len() < count {
            let Some((offset, message)) = self.pending.pop_first() else { break };
            self.in_flight.insert(offset, message.body.len());
            taken.push(message);
        }
        taken
    }

    /// Puts messages back, to be taken again.
    pub fn requeue(&mut self, messages: Vec<MessageExt>) {
        for message in messages {
            // After a reset, they are no longer in flight.
            if self.in_flight.remove(&message.queue_offset).is_some() {
                self.pending.insert(message.queue_offset, message);
            }
        }
    }

    /// Removes consumed messages. Returns the offset to commit, unless a reset has dropped them.
    pub fn complete(&mut self, offsets: impl IntoIterator<Item = u64>) -> Option<u64> {
        let mut any_removed = false;
        for offset in offsets {
            if let Some(size) = self.in_flight.remove(&offset) {
                self.bytes -= size;
                any_removed = true;
            }
        }
        if any_removed { self.commit_offset() } else { None }
    }

    /// Removes all messages that are in flight, like [`Self::complete`].
    pub fn complete_all(&mut self) -> Option<u64> {
        self.complete(Vec::from_iter(self.in_flight.keys().copied()))
    }

    /// The first offset that is not consumed; `None` before anything was pulled.
    pub fn commit_offset(&self) -> Option<u64> {
        let pending = self.pending.first_key_value().map(|(offset, _)| *offset);
        let in_flight = self.in_flight.first_key_value().map(|(offset, _)| *offset);
        match (pending, in_flight) {
            (None, None) => self.next_offset,
            (one, other) => one.into_iter().chain(other).min(),
        }
    }

    /// Whether the next pull must wait until some messages are consumed.
    pub fn is_full(&self, limits: CacheLimits) -> bool {
        self.len() >= limits.messages_max || self.bytes >= limits.bytes_max || self.span() > limits.span_max
    }

    /// Drops everything, and resumes at `next`.
    pub fn reset(&mut self, next: u64) {
        *self = Self { next_offset: Some(next), ..Self::default() };
    }

    pub fn len(&self) -> usize {
        self.pending.len() + self.in_flight.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of messages that wait for a listener.
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The first and the last cached offset.
    pub fn range(&self) -> Option<(u64, u64)> {
        let first = self.pending.keys().next().into_iter().chain(self.in_flight.keys().next()).min()?;
        let last =
            self.pending.keys().next_back().into_iter().chain(self.in_flight.keys().next_back()).max()?;
        Some((*first, *last))
    }

    fn span(&self) -> u64 {
        self.range().map_or(0, |(first, last)| last - first)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use bytes::Bytes;
    use protocol::properties::Properties;

    use super::*;

    pub(crate) fn message(offset: u64, body: usize) -> MessageExt {
        let host = ([127, 0, 0, 1], 1).into();
        MessageExt {
            topic: "T".to_owned(),
            queue_id: 0,
            queue_offset: offset,
            flag: 0,
            sys_flag: 0,
            store_size: body,
            physical_offset: offset * 100,
            born_timestamp: 0,
            born_host: host,
            store_timestamp: 0,
            store_host: host,
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body_crc: 0,
            properties: Properties::new(),
            body: Bytes::from(vec![0; body]),
        }
    }

    fn queue_with(offsets: std::ops::Range<u64>) -> ProcessQueue {
        let mut queue = ProcessQueue::default();
        queue.put(offsets.map(|offset| message(offset, 10)));
        queue
    }

    fn offsets(messages: &[MessageExt]) -> Vec<u64> {
        messages.iter().map(|message| message.queue_offset).collect()
    }

    #[test]
    fn the_commit_offset_never_passes_a_message_that_is_not_consumed() {
        let mut queue = queue_with(5..9);
        assert_eq!(queue.commit_offset(), Some(5));
        assert_eq!(offsets(&queue.take(3)), [5, 6, 7]);
        assert_eq!(queue.complete([6, 7]), Some(5));
        assert_eq!(queue.complete([5]), Some(8));
        queue.take(1);
        assert_eq!(queue.complete([8]), Some(9));
        assert!(queue.is_empty() && queue.bytes() == 0);
    }

    #[test]
    fn requeued_messages_are_taken_again_in_order() {
        let mut queue = queue_with(0..4);
        let taken = queue.take(2);
        queue.requeue(taken);
        assert_eq!(offsets(&queue.take(9)), [0, 1, 2, 3]);
    }

    #[test]
    fn a_message_pulled_twice_is_held_once() {
        let mut queue = queue_with(0..4);
        queue.take(2);
        assert_eq!(queue.put((0..6).map(|offset| message(offset, 10))), 2);
        assert_eq!((queue.len(), queue.bytes()), (6, 60));
    }

    #[test]
    fn filtered_messages_move_the_commit_offset_only_past_what_is_consumed() {
        let mut queue = queue_with(0..1);
        queue.skip_to(50);
        assert_eq!(queue.commit_offset(), Some(0));
        queue.take(1);
        assert_eq!(queue.complete([0]), Some(50));
    }

    #[test]
    fn a_reset_drops_the_messages_in_flight() {
        let mut queue = queue_with(10..14);
        let taken = queue.take(2);
        queue.reset(3);
        assert_eq!(queue.complete(offsets(&taken)), None);
        queue.requeue(taken);
        assert!(queue.is_empty());
        assert_eq!(queue.commit_offset(), Some(3));
    }

    #[test]
    fn each_limit_alone_stops_the_pull() {
        let limits = CacheLimits { messages_max: 3, bytes_max: 1000, span_max: 100 };
        assert!(!queue_with(0..2).is_full(limits));
        assert!(queue_with(0..3).is_full(limits));
        let mut wide = ProcessQueue::default();
        wide.put([message(0, 1), message(101, 1)]);
        assert!(wide.is_full(limits));
        let mut heavy = ProcessQueue::default();
        heavy.put([message(0, 1000)]);
        assert!(heavy.is_full(limits));
    }
}
