//! The POP state of one queue for one consumer group. A group may switch between ordered and unordered consumption.

use crate::{AckAction, AckLookup, Deliveries, Delivery, FifoQueue, LeaseOwner};

/// How a group consumes a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PopQueueState {
    /// Unordered: each message is delivered and acknowledged independently.
    Ordinary(Deliveries),
    /// One delivery at a time.
    Ordered(FifoQueue),
}

impl PopQueueState {
    /// The group's consumer offset.
    pub fn first_unacked(&self) -> u64 {
        match self {
            Self::Ordinary(deliveries) => deliveries.first_unacked(),
            Self::Ordered(queue) => queue.first_unacked(),
        }
    }

    /// The offset after the last message that consumers of the group got.
    pub fn delivered_end(&self) -> u64 {
        match self {
            Self::Ordinary(deliveries) => deliveries.next(),
            Self::Ordered(queue) => queue.end(),
        }
    }

    /// The messages that are not done, with their last delivery.
    pub fn all_unacked(&self) -> Box<dyn Iterator<Item = (u64, Delivery)> + '_> {
        self.unacked_from(0)
    }

    /// The unacked messages from this offset on, with their last delivery.
    pub fn unacked_from(&self, from: u64) -> Box<dyn Iterator<Item = (u64, Delivery)> + '_> {
        match self {
            Self::Ordinary(deliveries) => Box::new(deliveries.unacked_from(from)),
            Self::Ordered(queue) => Box::new(queue.unacked().filter(move |(offset, _)| *offset >= from)),
        }
    }

    /// The last delivery of an unacked message, if it was made at `popped_ms`.
    pub fn unacked_delivery(&self, offset: u64, popped_ms: i64) -> Option<Delivery> {
        let found = match self {
            Self::Ordinary(deliveries) => deliveries.unacked_from(offset).next(),
            Self::Ordered(queue) => queue.unacked().find(|(at, _)| *at == offset),
        };
        found.filter(|(at, last)| (*at, last.popped_ms) == (offset, popped_ms)).map(|(_, last)| last)
    }

    /// Applies a consumer's action to the delivery at `popped_ms`.
    pub fn apply_ack(&mut self, offset: u64, popped_ms: i64, action: AckAction, now_ms: i64) -> AckLookup {
        match self {
            Self::Ordinary(deliveries) => deliveries.apply_ack(offset, popped_ms, action, now_ms),
            Self::Ordered(queue) => {
                AckLookup::Resolved(queue.last.apply_ack(offset, popped_ms, action, now_ms))
            }
        }
    }

    /// Whether the consumer offset alone describes the state.
    pub fn is_idle(&self) -> bool {
        match self {
            Self::Ordinary(deliveries) => deliveries.is_idle(),
            Self::Ordered(queue) => queue.first_unacked() == queue.end(),
        }
    }

    /// Whether unacked messages block new deliveries.
    pub fn is_blocked(&self, now_ms: i64) -> bool {
        match self {
            Self::Ordinary(deliveries) => deliveries.is_full(),
            Self::Ordered(queue) => queue.last.visible_ms() > now_ms,
        }
    }

    /// When a pop may get a message that is invisible now, in milliseconds since 1970.
    pub fn next_due_ms(&self) -> Option<i64> {
        match self {
            Self::Ordinary(deliveries) => deliveries.next_due_ms(),
            Self::Ordered(queue) => queue.last.unacked().next().map(|_| queue.last.visible_ms()),
        }
    }

    /// Whether a pop with this attempt id gets messages now, if the queue ends at `end`.
    pub fn has_available(&mut self, attempt: Option<&str>, now_ms: i64, end: u64) -> bool {
        match self {
            Self::Ordinary(deliveries) => deliveries.available(now_ms, end) > 0,
            Self::Ordered(queue) => {
                // `SUSPENDED`: no client holds the message.
                let is_with_consumer =
                    queue.last.unacked().next().is_some_and(|first| first.held_by != LeaseOwner::SUSPENDED);
                queue.first_unacked() < end
                    && (queue.last.visible_ms() <= now_ms
                        || is_with_consumer && queue.is_same_attempt(attempt))
            }
        }
    }

    /// Marks everything before this offset as done.
    pub fn ack_before(&mut self, offset: u64) {
        match self {
            Self::Ordinary(deliveries) => deliveries.ack_before(offset),
            Self::Ordered(queue) => queue.ack_before(offset),
        }
    }

    /// Converts the state for an unordered group, if needed. Consumers keep the messages that they hold.
    pub fn make_unordered(&mut self) -> &mut Deliveries {
        if let Self::Ordered(queue) = self {
            *self = Self::Ordinary(Deliveries::with_unacked(queue.end(), queue.unacked()));
        }
        match self {
            Self::Ordinary(deliveries) => deliveries,
            Self::Ordered(_) => unreachable!("the state was converted above"),
        }
    }

    /// Converts the state for an ordered group, if needed. Messages that consumers hold block the queue.
    pub fn make_ordered(&mut self) -> &mut FifoQueue {
        if let Self::Ordinary(deliveries) = self {
            *self = Self::Ordered(FifoQueue::from_deliveries(deliveries));
        }
        match self {
            Self::Ordered(queue) => queue,
            Self::Ordinary(_) => unreachable!("the state was converted above"),
        }
    }
}
