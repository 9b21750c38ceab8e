//! Receipt handles: the strings with which POP and gRPC consumers acknowledge messages.
//!
//! ```text
//! first popTime invisibleTime reviveQueue topicKind brokerName queueId queueOffset [commitLogOffset]
//! ```
//!
//! A remoting client builds the first eight fields itself (`POP_CK`); its `first` is a start offset that this broker
//! ignores. A gRPC endpoint appends the log position, as RocketMQ's proxy does; its `first` is a checksum, or `$` and
//! the name of a *lite topic*: a lightweight queue below a parent topic, which *lite groups* consume.
//!
//! Invariant: a handle holds everything that an ack needs, so it works at any endpoint and after any restart.

use std::fmt;

/// The `reviveQueue` field of ordered deliveries. Consumers echo it in their acks, so it tells the kind of a delivery.
/// Source: RocketMQ `KeyBuilder.POP_ORDER_REVIVE_QUEUE`.
pub const ORDER_REVIVE_QUEUE: i32 = 999;

/// An array, because splitting on a `char` calls `memchr`, which is slower for such short fields.
const SEPARATOR: [char; 1] = [' '];

/// The revive queue for a response. RocketMQ spreads unordered deliveries over eight; here all use 0.
pub fn revive_queue(is_ordered: bool) -> i32 {
    if is_ordered { ORDER_REVIVE_QUEUE } else { 0 }
}

/// One delivery of one message to a group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeliveryId {
    /// The time of the delivery. It differs from that of every other delivery of the message.
    pub popped_ms: i64,
    /// Whether it went to a FIFO group or a lite group.
    pub is_ordered: bool,
    /// The queue; 0 for a lite topic.
    pub queue: u32,
    /// The message's offset in the queue or the lite topic.
    pub offset: u64,
}

/// A receipt handle. `to_string` gives its text.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReceiptHandle<'a> {
    /// The delivery.
    pub id: DeliveryId,
    /// The invisible time that the delivery began with.
    pub invisible_ms: i64,
    /// The broker name that has delivered the message. It may contain spaces if the handle has a position.
    pub broker: &'a str,
    /// The lite topic, if the message went to a lite group.
    pub lite_topic: Option<&'a str>,
    /// The message's position in the log. The handles of remoting clients have none.
    pub position: Option<u64>,
}

impl<'a> ReceiptHandle<'a> {
    /// Parses a handle. Like RocketMQ, it accepts anything in the fields that it does not need.
    pub fn parse(text: &'a str) -> Option<Self> {
        let mut front = text.splitn(6, SEPARATOR);
        let lite_topic = front.next()?.strip_prefix('$');
        let popped_ms = front.next()?.parse().ok()?;
        let invisible_ms = front.next()?.parse().unwrap_or(0);
        let is_ordered = front.next()?.parse::<i32>().ok()? == ORDER_REVIVE_QUEUE;
        let (rest, last) = front.nth(1)?.rsplit_once(SEPARATOR)?;
        let (rest, middle) = rest.rsplit_once(SEPARATOR)?;
        let (broker, queue, offset, position) = match rest.rsplit_once(SEPARATOR) {
            // RocketMQ's proxy writes -1 for a position that it does not know.
            Some((broker, queue)) => (broker, queue, middle, last.parse::<i64>().ok()?.try_into().ok()),
            None => (rest, middle, last, None),
        };
        let queue = u32::try_from(parse_non_negative::<i32>(queue)?).ok()?;
        let id = DeliveryId { popped_ms, is_ordered, queue, offset: parse_non_negative::<i64>(offset)? };
        Some(Self { id, invisible_ms, broker, lite_topic, position })
    }

    /// Reads only the time of the delivery.
    pub fn parse_popped_ms(text: &str) -> Option<i64> {
        text.split(SEPARATOR).nth(1)?.parse().ok()
    }

    /// Whether `text`, from which this handle was parsed, starts with the checksum of its queue, offset and position.
    pub fn has_checksum(&self, text: &str) -> bool {
        let first = text.split_once(SEPARATOR).and_then(|(first, _)| first.parse().ok());
        self.position.is_some_and(|position| first == Some(self.checksum(position)))
    }

    /// FNV-1a over the three numbers, cut to 31 bits.
    fn checksum(&self, position: u64) -> u32 {
        let bytes = [u64::from(self.id.queue), self.id.offset, position].map(u64::to_le_bytes);
        let add = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
        bytes.as_flattened().iter().fold(0x811c_9dc5, add) >> 1
    }
}

impl fmt::Display for ReceiptHandle<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id: DeliveryId { popped_ms, is_ordered, queue, offset }, invisible_ms, broker, .. } =
            *self;
        match (self.lite_topic, self.position) {
            (Some(name), _) => write!(out, "${name}")?,
            (None, Some(position)) => write!(out, "{}", self.checksum(position))?,
            (None, None) => write!(out, "{offset}")?,
        }
        write!(out, " {popped_ms} {invisible_ms} {} 0 {broker} {queue} {offset}", revive_queue(is_ordered))?;
        self.position.map_or(Ok(()), |position| write!(out, " {position}"))
    }
}

/// Parses a non-negative number that fits the protocol's signed type `T`.
fn parse_non_negative<T: std::str::FromStr + TryInto<u64>>(word: &str) -> Option<u64> {
    word.parse::<T>().ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_handles_of_rocketmqs_client_and_proxy_are_read() {
        let id = DeliveryId { popped_ms: 1_797_522_089_563, is_ordered: true, queue: 3, offset: 1850 };
        let expected =
            ReceiptHandle { id, invisible_ms: 10_000, broker: "broker-a", ..ReceiptHandle::default() };
        assert_eq!(ReceiptHandle::parse("1 1797522089563 10000 999 0 broker-a 3 1850"), Some(expected));
        let from_proxy = ReceiptHandle::parse("1 1797522089563 10000 999 0 broker-a 3 1850 77012");
        assert_eq!(from_proxy, Some(ReceiptHandle { position: Some(77_012), ..expected }));
        assert_eq!(ReceiptHandle::parse("1 1797522089563 10000 999 0 broker-a 3 1850 -1"), Some(expected));
    }

    #[test]
    fn garbage_is_no_handle() {
        let short = ["", "garbage", "1 2 3", "1 2 3 4 0 b 0"];
        let no_numbers = ["1 2 3 4 0 b 0 -1", "1 2 3 4 0 b 0 1 x", "1 2 3 4 0 b x 1 5", "a b c d e f g h"];
        for wrong in short.into_iter().chain(no_numbers) {
            assert_eq!(ReceiptHandle::parse(wrong), None, "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn a_handle_reads_back(
            (popped_ms, invisible_ms, is_ordered) in any::<(i64, i64, bool)>(),
            (queue, offset, position) in (0..1_u32 << 31, 0..1_u64 << 63, 0..1_u64 << 63),
            broker in "[a-z0-9 ]{0,8}",
            lite_topic in proptest::option::of("[a-z0-9_-]{1,8}"),
        ) {
            let id = DeliveryId { popped_ms, is_ordered, queue, offset };
            let (lite_topic, position) = (lite_topic.as_deref(), Some(position));
            let receipt = ReceiptHandle { id, invisible_ms, broker: &broker, lite_topic, position };
            let text = receipt.to_string();
            prop_assert_eq!(ReceiptHandle::parse(&text), Some(receipt));
            prop_assert_eq!(receipt.has_checksum(&text), lite_topic.is_none());
        }
    }
}
