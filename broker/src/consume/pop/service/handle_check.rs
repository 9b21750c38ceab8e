//! Validates gRPC clients' receipt handles, which name a broker and a log position. Both are checked, because another
//! broker has different messages at the same queue offsets.
//!
//! Trireme needs no start offset in a handle's first field, and puts a checksum of the message's offsets there. So the usual
//! ack needs no file read.

use std::sync::Arc;

use progress::{DeliveryId, ReceiptHandle};
use protocol::header::AckMessageRequestHeader;

use super::PopService;
use crate::consume::pop::queue::PopQueue;
use crate::error::BrokerError;

impl PopService {
    /// Refuses a gRPC endpoint's handle that was not issued for the message at its queue offset on this broker.
    pub(super) fn check_handle(
        &self,
        header: &AckMessageRequestHeader,
        receipt: &ReceiptHandle<'_>,
    ) -> Result<(), BrokerError> {
        let Some(position) = receipt.position else { return Ok(()) };
        let (topic, DeliveryId { popped_ms, queue: id, offset, .. }) = (header.topic.as_str(), receipt.id);
        // Only the object store has the positions of old messages, so their handles need no more than the checksum.
        let is_old =
            || self.parts.store.find_queue(topic, id).is_some_and(|queue| offset < queue.min_offset());
        let is_intact_and_unacked = || {
            let is_unacked =
                |queue: Arc<PopQueue>| queue.lock().pop_state.unacked_delivery(offset, popped_ms).is_some();
            receipt.has_checksum(&header.extra_info)
                && (self.parts.table.find(&header.consumer_group, topic, id).is_some_and(is_unacked)
                    || is_old())
        };
        let is_at_position = || -> Result<bool, BrokerError> {
            let queue = self.parts.store.find_queue(topic, id);
            let unit = queue.map(|queue| queue.unit(offset)).transpose()?.flatten();
            Ok(unit.is_some_and(|unit| unit.physical_offset == position))
        };
        if *receipt.broker == *self.parts.broker && (is_intact_and_unacked() || is_at_position()?) {
            return Ok(());
        }
        Err(BrokerError::PopOffsetUnknown { offset: header.offset })
    }
}
