//! The receipt of one delivery of a message (`POP_CK`), and the fields from which a consumer builds it.
//!
//! ```text
//! startOffset popTime invisibleTime reviveQueue topicKind brokerName queueId queueOffset
//! ```
//!
//! RocketMQ's proxy appends the message's position in the log. Like RocketMQ, the broker ignores what it does not need.

use std::fmt::Write;

use super::popped::Delivered;
use crate::error::BrokerError;

/// The queue in which RocketMQ keeps the deliveries of ordered groups. Consumers send it back, so it marks the kind of a delivery.
/// Source: RocketMQ `KeyBuilder.POP_ORDER_REVIVE_QUEUE`.
pub(crate) const ORDERED: i32 = 999;
/// The same for all others. RocketMQ distributes them over eight queues.
pub(super) const ORDINARY: i32 = 0;

/// One delivery, as a consumer identifies it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Receipt {
    /// The time of the delivery.
    pub(crate) popped_ms: i64,
    /// Whether it went to an ordered group.
    pub(crate) is_ordered: bool,
    /// The queue.
    pub(crate) queue: u32,
    /// The message's offset there.
    pub(crate) offset: u64,
    /// Whether it ends with the invisible time. Otherwise it ends with the next delivery.
    pub(crate) expires: bool,
}

impl Receipt {
    /// Parses a receipt from a consumer.
    pub(super) fn parse(text: &str) -> Result<Self, BrokerError> {
        let mut words = text.split(' ');
        let mut receipt = || {
            let popped_ms = words.nth(1)?.parse().ok()?;
            let is_ordered = words.nth(1)?.parse::<i32>().ok()? == ORDERED;
            let queue = words.nth(2)?.parse().ok()?;
            Some(Self { popped_ms, is_ordered, queue, offset: words.next()?.parse().ok()?, expires: false })
        };
        receipt().ok_or_else(|| BrokerError::Parameter {
            name: "extraInfo",
            value: text.chars().take(256).collect(),
            allowed: "the POP_CK of a message",
        })
    }
}

/// The fields of a pop's answer from which the consumer builds the receipt of each message.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Receipts {
    /// For each queue the first offset.
    pub(super) start_offsets: String,
    /// For each queue all offsets, in the order of the messages.
    pub(super) offsets: String,
    /// The number of earlier deliveries of an ordered group's messages.
    pub(super) order_counts: String,
}

/// Marks the topic itself, not the group's retry topic: the first word of each entry in RocketMQ.
const OF_TOPIC: char = '0';

impl Receipts {
    /// The fields for these messages.
    pub(super) fn of(delivered: &Delivered) -> Self {
        let mut receipts = Self::default();
        let mut counts = delivered.counts.iter().copied();
        for (queue, offsets) in &delivered.offsets {
            receipts.add(*queue, offsets);
            let counts: Vec<(u64, u32)> = offsets.iter().copied().zip(counts.by_ref()).collect();
            if delivered.is_ordered {
                receipts.add_counts(*queue, &counts);
            }
        }
        receipts
    }

    /// Adds the messages of one queue, if there are any.
    pub(super) fn add(&mut self, queue: u32, offsets: &[u64]) {
        let Some(first) = offsets.iter().min() else { return };
        separate(&mut self.start_offsets);
        separate(&mut self.offsets);
        let list: Vec<String> = offsets.iter().map(u64::to_string).collect();
        // Writing to a string does not fail.
        let _ = write!(self.start_offsets, "{OF_TOPIC} {queue} {first}");
        let _ = write!(self.offsets, "{OF_TOPIC} {queue} {}", list.join(","));
    }

    /// Adds the number of earlier deliveries of an ordered group's messages: one entry for each message that had any, and the
    /// smallest number for clients that know only that.
    pub(super) fn add_counts(&mut self, queue: u32, counts: &[(u64, u32)]) {
        for (offset, count) in counts.iter().filter(|(_, count)| *count > 0) {
            separate(&mut self.order_counts);
            let _ = write!(self.order_counts, "{OF_TOPIC} qo{queue}%{offset} {count}");
        }
        let fewest = counts.iter().map(|(_, count)| *count).min().unwrap_or(0);
        separate(&mut self.order_counts);
        let _ = write!(self.order_counts, "{OF_TOPIC} {queue} {fewest}");
    }
}

fn separate(text: &mut String) {
    if !text.is_empty() {
        text.push(';');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receipt_of_rocketmqs_client_is_read() {
        let receipt = Receipt::parse("1 1797522089563 10000 999 0 broker-a 3 1850").unwrap();
        let expected = Receipt {
            popped_ms: 1_797_522_089_563,
            is_ordered: true,
            queue: 3,
            offset: 1850,
            expires: false,
        };
        assert_eq!(receipt, expected);
        assert_eq!(Receipt::parse("1 1797522089563 10000 999 0 broker-a 3 1850 77012").unwrap(), expected);
        for wrong in ["", "1 2 3", "1 2 3 4 0 b 0", "1 2 3 4 0 b 0 -1", "a b c d e f g h"] {
            assert!(Receipt::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_answer_lists_offsets_as_rocketmq_does() {
        let mut receipts = Receipts::default();
        receipts.add(2, &[7, 5]);
        receipts.add(3, &[]);
        receipts.add(4, &[0]);
        assert_eq!(receipts.start_offsets, "0 2 5;0 4 0");
        assert_eq!(receipts.offsets, "0 2 7,5;0 4 0");
        receipts.add_counts(0, &[(7, 0), (8, 2)]);
        receipts.add_counts(1, &[(9, 1)]);
        assert_eq!(receipts.order_counts, "0 qo0%8 2;0 0 0;0 qo1%9 1;0 1 1");
    }
}
