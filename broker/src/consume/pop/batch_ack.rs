//! Parses BATCH_ACK_MESSAGE, which has a bitmap of acked messages for each delivery.

use progress::{DeliveryId, ORDER_REVIVE_QUEUE};
use protocol::body::{BatchAck, BatchAckMessageRequestBody, Body};
use protocol::broker_name;

use crate::error::BrokerError;
use crate::request::{Request, unsigned};

/// Larger than a pop's batch, because a filter may leave gaps between the messages.
const BITS_MAX: usize = 1 << 16;

/// Drops deliveries from RocketMQ's retry topics (`retry` is 1 or 2), whose offsets are not those of the named topic.
pub(super) fn parse(body: &[u8]) -> Result<Vec<BatchAck>, BrokerError> {
    let mut acks = BatchAckMessageRequestBody::decode(body)?.acks;
    acks.retain(|ack| !matches!(ack.retry.as_str(), "1" | "2"));
    Ok(acks)
}

/// The broker name in the body, if it is not this broker's.
pub(super) fn foreign_broker_name(request: &Request, broker: &str) -> Option<String> {
    let name = BatchAckMessageRequestBody::decode(request.body()).ok()?.broker_name;
    broker_name::is_for_other_broker(&name, broker).then_some(name)
}

pub(super) fn delivery_ids(ack: &BatchAck) -> impl Iterator<Item = DeliveryId> + '_ {
    let bits = ack.bit_set.0.iter().take(BITS_MAX / 8).enumerate();
    let bits = bits
        .flat_map(|(at, byte)| (0..8).filter(move |bit| byte >> bit & 1 == 1).map(move |bit| at * 8 + bit));
    bits.filter_map(|bit| {
        Some(DeliveryId {
            popped_ms: ack.pop_time,
            is_ordered: ack.revive_queue_id == ORDER_REVIVE_QUEUE,
            queue: u32::try_from(ack.queue_id).ok()?,
            offset: unsigned(ack.start_offset).checked_add(bit as u64)?,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bit_is_a_message_after_the_first() {
        // As RocketMQ 5.3.3 writes it: messages 5, 6 and 14 of queue 3.
        let body = br#"{"acks":[{"b":"AwI=","c":"G","it":3000,"pt":77,"q":3,"r":"0","rq":999,"so":5,"t":"T"}],"brokerName":"b"}"#;
        let acks = parse(body).unwrap();
        let offsets: Vec<_> = delivery_ids(&acks[0]).map(|receipt| receipt.offset).collect();
        assert_eq!(offsets, [5, 6, 14]);
        let first = delivery_ids(&acks[0]).next().unwrap();
        assert_eq!((first.popped_ms, first.is_ordered, first.queue), (77, true, 3));
    }

    #[test]
    fn a_delivery_from_a_retry_topic_acknowledges_nothing_of_the_topic() {
        let body =
            br#"{"acks":[{"b":"Bw==","c":"G","it":3000,"pt":77,"q":0,"r":"1","rq":0,"so":0,"t":"T"}]}"#;
        assert!(parse(body).unwrap().is_empty());
    }
}
