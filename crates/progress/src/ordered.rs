//! The state machine of an ordered delivery, shared by FIFO queues and lite topics (lightweight queues below a parent
//! topic). `fifo.rs` and `session.rs` define how each of them is stored.
//!
//! Invariant: no new delivery starts while a message of the current one is unacked and invisible. The next delivery
//! starts at the first unacked message. Source of the rules: RocketMQ `ConsumerOrderInfoManager`.

use serde::{Deserialize, Serialize};

use crate::{AckAction, AckResult, Delivery, LeaseOwner};

/// The most messages of one pop. Source: RocketMQ `PopMessageProcessor`.
pub const POP_COUNT_MAX: i32 = 32;

/// The messages of one queue that one receive got.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OrderedDelivery<A> {
    /// Identifies the receive.
    pub attempt: A,
    /// The time of the delivery, by which acks identify it.
    pub popped_ms: i64,
    /// The messages, in offset order.
    pub messages: Vec<OrderedMessage>,
}

/// One message of an [`OrderedDelivery`]. FIFO groups log it in this form.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderedMessage {
    /// The offset in the queue.
    pub offset: u64,
    /// The message's log position in a lite topic, whose offsets restart after it expires. 0 in a FIFO queue.
    #[serde(skip)]
    pub position: u64,
    /// Whether the message is acknowledged.
    pub is_done: bool,
    /// Until when the message blocks its queue.
    pub visible_ms: i64,
    /// The number of earlier deliveries.
    pub count: u32,
    /// The push consumer that holds the message.
    #[serde(default)]
    pub held_by: LeaseOwner,
}

impl OrderedMessage {
    /// Applies a consumer's action. A done message stays done.
    pub(crate) fn apply_ack(&mut self, action: AckAction, now_ms: i64) -> AckResult {
        match (action, action.next_visibility(now_ms)) {
            (AckAction::Renew(_, by), _) if self.is_done || self.held_by != by => {
                return AckResult::UnknownDelivery;
            }
            (AckAction::Release, _) if !self.held_by.is_client() => return AckResult::UnknownDelivery,
            _ if self.is_done => {}
            (AckAction::Renew(..), Some((visible_ms, _))) => {
                self.visible_ms = self.visible_ms.max(visible_ms)
            }
            (_, visibility) => {
                self.is_done = visibility.is_none();
                (self.visible_ms, self.held_by) = visibility.unwrap_or_default();
            }
        }
        AckResult::Accepted
    }
}

impl<A> OrderedDelivery<A> {
    /// The messages that are not done.
    pub fn unacked(&self) -> impl Iterator<Item = &OrderedMessage> {
        self.messages.iter().filter(|message| !message.is_done)
    }

    /// The unacked messages, each with its state as a [`Delivery`].
    pub fn deliveries(&self) -> impl Iterator<Item = (&OrderedMessage, Delivery)> {
        self.unacked().map(|message| {
            let OrderedMessage { visible_ms, count, held_by, .. } = *message;
            let count = count.saturating_add(1);
            (message, Delivery { popped_ms: self.popped_ms, visible_ms, count, is_back: false, held_by })
        })
    }

    /// When the queue unblocks, unless a lease is renewed; 0 if all messages are done.
    pub fn visible_ms(&self) -> i64 {
        self.unacked().map(|message| message.visible_ms).max().unwrap_or(0)
    }

    /// Whether a push consumer holds a message.
    pub fn is_leased(&self) -> bool {
        self.unacked().any(|message| message.held_by.is_client())
    }

    /// The message with this offset.
    pub fn find(&self, offset: u64) -> Option<&OrderedMessage> {
        self.index_of(offset).map(|index| &self.messages[index])
    }

    /// A message's `count` in the next delivery. The current delivery does not count if it was suspended, or if the
    /// next has the same attempt id, which means that the consumer never got it.
    pub fn next_count(&self, offset: u64, position: u64, is_same_attempt: bool) -> u32 {
        let counts = |message: &OrderedMessage| !is_same_attempt && message.held_by != LeaseOwner::SUSPENDED;
        let previous = self.find(offset).filter(|message| message.position == position);
        previous.map_or(0, |message| message.count.saturating_add(counts(message).into()))
    }

    /// Applies a consumer's action to one message of the delivery at `popped_ms`.
    pub fn apply_ack(&mut self, offset: u64, popped_ms: i64, action: AckAction, now_ms: i64) -> AckResult {
        if popped_ms != self.popped_ms {
            return AckResult::Expired;
        }
        self.index_of(offset)
            .map_or(AckResult::UnknownDelivery, |index| self.messages[index].apply_ack(action, now_ms))
    }

    fn index_of(&self, offset: u64) -> Option<usize> {
        self.messages.binary_search_by_key(&offset, |message| message.offset).ok()
    }
}

#[cfg(test)]
#[path = "ordered_tests.rs"]
mod tests;
