//! The messages in a broker's response to a pop, each with its receipt handle.

use std::fmt::Write;

use bytes::Bytes;
use progress::{DeliveryId, ORDER_REVIVE_QUEUE, ReceiptHandle};
use protocol::header::{PopLiteMessageResponseHeader, PopMessageResponseHeader};
use protocol::message::MessageView;
use protocol::{RemotingCommand, properties};

/// The usual length of a receipt handle, excluding the broker name, rounded up.
const HANDLE_CAPACITY: usize = 72;

#[derive(Debug)]
pub(super) struct PoppedMessage {
    pub(super) record: Bytes,
    pub(super) handle: String,
    /// Its offset in its queue or its lite topic.
    pub(super) offset: u64,
    /// The delivery attempt, if the record does not carry it.
    pub(super) attempt: Option<i32>,
}

impl PoppedMessage {
    pub(super) fn from_pop_response(response: &RemotingCommand, broker: &str) -> Vec<Self> {
        let Ok(popped) = response.header::<PopMessageResponseHeader>() else { return Vec::new() };
        let read = |message: MessageView<'_>| {
            let (popped_ms, is_ordered) = (popped.pop_time, popped.revive_qid == ORDER_REVIVE_QUEUE);
            let (queue, offset) = (message.queue_id.unsigned_abs(), message.queue_offset);
            let id = DeliveryId { popped_ms, is_ordered, queue, offset };
            let receipt =
                ReceiptHandle { id, invisible_ms: popped.invisible_time, broker, ..ReceiptHandle::default() };
            Self::new(response, &message, receipt, None)
        };
        MessageView::iter(&response.body).filter_map(Result::ok).map(read).collect()
    }

    pub(super) fn from_lite_response(response: &RemotingCommand, broker: &str) -> Vec<Self> {
        let Ok(popped) = response.header::<PopLiteMessageResponseHeader>() else { return Vec::new() };
        let read = |message: MessageView<'_>, entry: &str| {
            // The format of an entry: `0 qo0%<offset> <earlier deliveries>`.
            let (offset, earlier) = entry.split_once('%')?.1.split_once(' ')?;
            let id = DeliveryId {
                popped_ms: popped.pop_time,
                is_ordered: true,
                queue: 0,
                offset: offset.parse().ok()?,
            };
            let lite_topic = Some(message.property(properties::LITE_TOPIC)?);
            let receipt =
                ReceiptHandle { id, invisible_ms: popped.invisible_time, broker, lite_topic, position: None };
            Some(Self::new(response, &message, receipt, Some(earlier.parse::<i32>().ok()?.saturating_add(1))))
        };
        let entries = popped.order_count_info.as_deref().unwrap_or_default().split(';');
        MessageView::iter(&response.body)
            .zip(entries)
            .filter_map(|(one, entry)| read(one.ok()?, entry))
            .collect()
    }

    fn new(
        response: &RemotingCommand,
        message: &MessageView<'_>,
        receipt: ReceiptHandle<'_>,
        attempt: Option<i32>,
    ) -> Self {
        // `to_string` would reallocate three times.
        let mut handle = String::with_capacity(HANDLE_CAPACITY + receipt.broker.len());
        let _ = write!(handle, "{}", ReceiptHandle { position: Some(message.physical_offset), ..receipt });
        Self { record: response.body.slice_ref(message.bytes), handle, offset: receipt.id.offset, attempt }
    }
}
