//! The result of a pop.

use std::mem::take;

use bytes::Bytes;
use progress::LeaseOwner;

use super::tag_set::TagSet;

#[derive(Debug)]
pub(crate) enum PopResult {
    Messages(PopDelivery),
    /// Messages exist, but the pop requested none.
    Available,
    Empty,
    /// The messages of this attempt id were already acked, or went to another consumer.
    AttemptFinished,
    TooManyHeld,
}

/// Messages, with the data that their consumer needs to acknowledge them.
#[derive(Debug, Default)]
pub(crate) struct PopDelivery {
    /// The time of the delivery, in milliseconds since 1970.
    pub(crate) popped_ms: i64,
    /// How long no other consumer gets the messages.
    pub(crate) invisible_ms: i64,
    /// The push consumer that holds the messages.
    pub(super) owner: LeaseOwner,
    pub(crate) is_ordered: bool,
    /// The number of messages that are still available.
    pub(crate) rest_count: u64,
    /// The records, in the order of `offsets`.
    pub(super) messages: Vec<Bytes>,
    pub(super) bytes: usize,
    /// For each message the number of its earlier deliveries.
    pub(super) counts: Vec<u32>,
    /// Whether a message has 0 in `counts` only because its earlier deliveries did not count as attempts.
    pub(super) has_uncounted_redelivery: bool,
    /// Each queue with the offsets of its messages.
    pub(super) offsets: Vec<(u32, Vec<u64>)>,
}

impl PopDelivery {
    pub(super) fn add(&mut self, message: Bytes, count: u32) {
        self.bytes += message.len();
        self.messages.push(message);
        self.counts.push(count);
    }

    /// Omits redeliveries with other tags from the response. They stay unacked, for the member that matches them.
    pub(super) fn withhold_other_tags(&mut self, tags: &TagSet) {
        if tags.is_empty() {
            return;
        }
        debug_assert_eq!(
            self.offsets.iter().map(|(_, offsets)| offsets.len()).sum::<usize>(),
            self.messages.len(),
            "each message has one offset"
        );
        let mut all = take(&mut self.messages).into_iter().zip(take(&mut self.counts));
        self.bytes = 0;
        for (queue, mut offsets) in take(&mut self.offsets) {
            offsets.retain(|_| {
                let filter = all.next().filter(|(record, _)| tags.matches(record));
                filter.map(|(record, count)| self.add(record, count)).is_some()
            });
            self.offsets.push((queue, offsets));
        }
    }
}
