//! The fields of a pop's response from which a remoting consumer builds its receipt handles (`POP_CK`).

use std::fmt::Write;

use super::pop_result::PopDelivery;

/// Each field has one entry per queue.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ReceiptFields {
    /// For each queue the first offset.
    pub(super) start_offsets: String,
    /// For each queue all offsets, in the order of the messages.
    pub(super) offsets: String,
    /// The number of earlier deliveries of an ordered group's messages.
    pub(super) order_counts: String,
}

/// Marks the topic itself, not the group's retry topic: the first word of each entry in RocketMQ.
const NORMAL_TOPIC: char = '0';

impl ReceiptFields {
    pub(super) fn from_delivery(delivered: &PopDelivery) -> Self {
        let mut receipts = Self::default();
        let mut counts = delivered.counts.iter().copied();
        for (queue, offsets) in &delivered.offsets {
            receipts.add(*queue, offsets);
            if delivered.is_ordered {
                let counts: Vec<(u64, u32)> = offsets.iter().copied().zip(counts.by_ref()).collect();
                receipts.add_counts(*queue, &counts);
            }
        }
        receipts
    }

    pub(super) fn add(&mut self, queue: u32, offsets: &[u64]) {
        let Some(first) = offsets.iter().min() else { return };
        push_separator(&mut self.start_offsets);
        push_separator(&mut self.offsets);
        let _ = write!(self.start_offsets, "{NORMAL_TOPIC} {queue} {first}");
        let _ = write!(self.offsets, "{NORMAL_TOPIC} {queue}");
        for (index, offset) in offsets.iter().enumerate() {
            self.offsets.push(if index == 0 { ' ' } else { ',' });
            let _ = write!(self.offsets, "{offset}");
        }
    }

    /// Adds the number of earlier deliveries of an ordered group's messages: one entry for each message that had any, and the
    /// smallest number for clients that know only that.
    pub(super) fn add_counts(&mut self, queue: u32, counts: &[(u64, u32)]) {
        for (offset, count) in counts.iter().filter(|(_, count)| *count > 0) {
            push_separator(&mut self.order_counts);
            let _ = write!(self.order_counts, "{NORMAL_TOPIC} qo{queue}%{offset} {count}");
        }
        let fewest = counts.iter().map(|(_, count)| *count).min().unwrap_or(0);
        push_separator(&mut self.order_counts);
        let _ = write!(self.order_counts, "{NORMAL_TOPIC} {queue} {fewest}");
    }
}

fn push_separator(text: &mut String) {
    if !text.is_empty() {
        text.push(';');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_response_lists_offsets_as_rocketmq_does() {
        let mut receipts = ReceiptFields::default();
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
