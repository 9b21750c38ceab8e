//! The open delivery of a FIFO queue or a lite topic: one state machine for both. `fifo.rs` and `session.rs` have its two encodings.
//!
//! Always true: while a message of the delivery is neither done nor visible again, there is no other delivery. The next one begins at
//! the first message that is not done. Source of the rules: RocketMQ `ConsumerOrderInfoManager`.

use serde::{Deserialize, Serialize};

use crate::{AckAction, AckResult, Delivery, LeaseOwner};

/// The most messages of one pop. Source: RocketMQ `PopMessageProcessor`.
pub const POP_COUNT_MAX: i32 = 32;

/// The messages of one queue that one receive got.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OrderedDelivery<A> {
    /// Names that receive.
    pub attempt: A,
    /// The time of the delivery, with which a consumer names it.
    pub popped_ms: i64,
    /// In the order of their offsets.
    pub messages: Vec<OrderedMessage>,
}

/// One of them. The log has it in this form for FIFO groups.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderedMessage {
    /// Its offset in the queue.
    pub offset: u64,
    /// Its position in the log, for a lite topic: that may expire, and assign the offset again. Otherwise 0.
    #[serde(skip)]
    pub position: u64,
    /// Whether it is acknowledged.
    pub is_done: bool,
    /// Until when it blocks its queue.
    pub visible_ms: i64,
    /// The number of its earlier deliveries.
    pub count: u32,
    /// The push consumer that holds it.
    #[serde(default)]
    pub held_by: LeaseOwner,
}

impl OrderedMessage {
    /// Takes an answer to its delivery. A message that is done stays so.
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

    /// The same, each with its delivery as every kind of group describes it.
    pub fn deliveries(&self) -> impl Iterator<Item = (&OrderedMessage, Delivery)> {
        self.unacked().map(|message| {
            let OrderedMessage { visible_ms, count, held_by, .. } = *message;
            let count = count.saturating_add(1);
            (message, Delivery { popped_ms: self.popped_ms, visible_ms, count, is_back: false, held_by })
        })
    }

    /// When the queue continues, unless a lease is renewed; 0 if all messages are done.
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

    /// The number of earlier deliveries that a message has in the next one. This one is not among them if it was suspended, or if
    /// the next one has the same attempt id: its consumer did not get it then.
    pub fn next_count(&self, offset: u64, position: u64, is_same_attempt: bool) -> u32 {
        let counts = |message: &OrderedMessage| !is_same_attempt && message.held_by != LeaseOwner::SUSPENDED;
        let previous = self.find(offset).filter(|message| message.position == position);
        previous.map_or(0, |message| message.count.saturating_add(counts(message).into()))
    }

    /// Takes an answer to the delivery of this message at this time.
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
