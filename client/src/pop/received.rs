//! A popped message, and the receipt that acknowledges it or changes its invisible time.

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use protocol::header::{
    AckMessageRequestHeader, ChangeInvisibleTimeRequestHeader, ChangeInvisibleTimeResponseHeader,
    PopMessageResponseHeader,
};
use protocol::message::MessageExt;
use protocol::{RemotingCommand, RequestCode, properties, topic, trireme_fields};
use tokio::time::Instant;

use super::source::{PopSource, millis};
use crate::consumer::assigned_queue::signed_offset;
use crate::consumer::send_back::{self, DEAD_LETTER_LEVEL};
use crate::error::{ClientError, Error};

/// A message from [`PopConsumer::receive`](crate::PopConsumer::receive). It dereferences to a [`MessageExt`].
///
/// It may move to another task, and outlive its consumer. If it is dropped without [`Received::ack`], it is delivered again after
/// its invisible time.
#[derive(Debug)]
#[must_use = "a message that is not acknowledged is delivered again"]
pub struct Received {
    message: MessageExt,
    receipt: Receipt,
    broker: String,
    source: Arc<PopSource>,
    /// When the pop or the last `change_invisible_time` was sent, and the invisible time that it requested.
    requested_at: Instant,
    invisible_time: Duration,
    pub(super) is_acknowledged: Arc<AtomicBool>,
    /// For an ordered consumer: the later messages from the same pop and queue, which wait until this one is acknowledged.
    pub(super) successors: Weak<MessageBacklog>,
}

/// Messages of an ordered queue that wait for the acknowledgement of earlier ones.
pub(super) type MessageBacklog = Mutex<Vec<Received>>;

impl Received {
    pub(super) fn new(
        source: &Arc<PopSource>,
        broker: &str,
        popped: &PopMessageResponseHeader,
        requested_at: Instant,
        mut message: MessageExt,
    ) -> Self {
        let receipt = Receipt::from_message(&message, &source.config.topic, popped);
        message.properties.remove(properties::POP_CK);
        message.topic.clone_from(&source.config.topic);
        // An ordered queue redelivers the stored message itself, so the retry count is in the response.
        let message_key = format!("qo{}%{}", receipt.queue_id, receipt.offset);
        let count = lookup_entry(popped.order_count_info.as_deref(), receipt.topic_kind, &message_key);
        message.reconsume_times = message.reconsume_times.max(count.unwrap_or(0));
        Self {
            message,
            receipt,
            broker: broker.to_owned(),
            source: source.clone(),
            requested_at,
            invisible_time: source.config.invisible_time,
            is_acknowledged: Arc::default(),
            successors: Weak::new(),
        }
    }

    /// The broker name that has the message.
    pub fn broker_name(&self) -> &str {
        &self.broker
    }

    /// Acknowledges the message, so that the group does not get it again. Retries through a failover for up to the
    /// client's `call_timeout`.
    ///
    /// # Errors
    ///
    /// [`Error::ReceiptExpired`] if the acknowledgement came too late or twice; RocketMQ's brokers do not report that. After
    /// any other error or a cancellation, the call may be repeated.
    pub async fn ack(&self) -> Result<(), Error> {
        let header = AckMessageRequestHeader {
            consumer_group: self.source.config.group.as_str().into(),
            topic: self.stored_topic().into(),
            queue_id: self.receipt.queue_id,
            extra_info: self.receipt.encode(&self.broker).into(),
            offset: self.receipt.offset,
        };
        self.call_with_receipt(RemotingCommand::request_with(RequestCode::AckMessage, &header)).await?;
        self.is_acknowledged.store(true, Ordering::Release);
        self.source.acknowledged.notify_one();
        Ok(())
    }

    /// Moves the message to the group's dead letter queue, and acknowledges it.
    ///
    /// # Errors
    ///
    /// As for [`Received::ack`]. After an error, the message may be both dead-lettered and redelivered.
    pub async fn dead_letter(&self) -> Result<(), Error> {
        let group = &self.source.config.group;
        self.call_with_receipt(send_back::build_request(group, &self.message, DEAD_LETTER_LEVEL, None))
            .await?;
        self.ack().await
    }

    /// Hides the message for this long from now, to gain time or to have it redelivered sooner. For an ordered consumer,
    /// the buffered later messages of the queue are redelivered sooner too, unless this one is acknowledged in time.
    ///
    /// # Errors
    ///
    /// As for [`Received::ack`]. If the call fails or is cancelled, RocketMQ's brokers may redeliver the message
    /// despite a later acknowledgement.
    pub async fn change_invisible_time(&mut self, invisible_time: Duration) -> Result<(), Error> {
        self.request_invisible_time(invisible_time).await?;
        let Some(successors) = self.successors.upgrade() else { return Ok(()) };
        // A broker blocks an ordered queue until all messages of the pop are visible again, so shorten the later ones too.
        let mut remainder = std::mem::take(&mut *successors.lock());
        for later in remainder.iter_mut().filter(|later| invisible_time < later.time_left()) {
            if let Err(error) = later.request_invisible_time(invisible_time).await {
                tracing::debug!(%error, "failed to shorten an invisible time; the ordered queue stays blocked");
                return Ok(());
            }
        }
        successors.lock().append(&mut remainder);
        Ok(())
    }

    async fn request_invisible_time(&mut self, invisible_time: Duration) -> Result<(), Error> {
        let header = ChangeInvisibleTimeRequestHeader {
            consumer_group: self.source.config.group.as_str().into(),
            topic: self.stored_topic().into(),
            queue_id: self.receipt.queue_id,
            extra_info: self.receipt.encode(&self.broker).into(),
            offset: self.receipt.offset,
            invisible_time: millis(invisible_time),
        };
        let request = RemotingCommand::request_with(RequestCode::ChangeMessageInvisibleTime, &header);
        let requested_at = Instant::now();
        let response = self.call_with_receipt(request).await?;
        (self.requested_at, self.invisible_time) = (requested_at, invisible_time);
        let ChangeInvisibleTimeResponseHeader { pop_time, invisible_time, revive_qid } =
            response.header().map_err(|source| ClientError::Header { peer: self.broker.clone(), source })?;
        // RocketMQ treats the change as a new pop of only this message, with a new receipt.
        self.receipt = Receipt {
            start_offset: self.receipt.offset,
            pop_time,
            invisible_time,
            revive_qid,
            ..self.receipt
        };
        Ok(())
    }

    pub(super) fn is_in_same_queue(&self, other: &Self) -> bool {
        self.broker == other.broker && self.receipt.queue_id == other.receipt.queue_id
    }

    /// Whether the invisible time may be over.
    pub(super) fn may_be_visible(&self) -> bool {
        self.time_left().is_zero()
    }

    fn time_left(&self) -> Duration {
        self.invisible_time.saturating_sub(self.requested_at.elapsed())
    }

    async fn call_with_receipt(&self, request: RemotingCommand) -> Result<RemotingCommand, Error> {
        let PopSource { client, config, .. } = &*self.source;
        let response = client.call_leader(&self.broker, &config.topic, request, client.call_timeout).await?;
        // Only Trireme's brokers report that they have ignored a receipt.
        if response.ext_fields.contains(trireme_fields::WITHOUT_EFFECT) {
            return Err(Error::ReceiptExpired { message_id: self.message_id() });
        }
        Ok(response)
    }

    /// The topic that stores the message: RocketMQ redelivers from a retry topic. Source: RocketMQ 5.3.3
    /// `ExtraInfoUtil.getRealTopic`.
    fn stored_topic(&self) -> String {
        let config = &self.source.config;
        match self.receipt.topic_kind {
            RETRY_V1 => format!("{}_{}", topic::retry_topic(&config.group), config.topic),
            RETRY_V2 => format!("{}+{}", topic::retry_topic(&config.group), config.topic),
            _ => config.topic.clone(),
        }
    }
}

impl Deref for Received {
    type Target = MessageExt;

    fn deref(&self) -> &MessageExt {
        &self.message
    }
}

/// A receipt's `topic_kind`: the message is stored in its own topic, or in a POP retry topic with a version 1 or 2 name.
const ORIGINAL_TOPIC: u8 = 0;
const RETRY_V1: u8 = 1;
const RETRY_V2: u8 = 2;

/// Identifies one delivery of a message to the broker: RocketMQ's `POP_CK` property.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Receipt {
    /// The first offset that the pop returned from this queue.
    start_offset: i64,
    pop_time: i64,
    invisible_time: i64,
    revive_qid: i32,
    topic_kind: u8,
    queue_id: i32,
    offset: i64,
}

impl Receipt {
    fn from_message(message: &MessageExt, topic: &str, popped: &PopMessageResponseHeader) -> Self {
        // RocketMQ embeds the receipt in a message from a retry topic. Ignore another pop's receipt, which an
        // application has copied.
        let embedded = message.properties.get(properties::POP_CK).and_then(Self::parse);
        if let Some(embedded) = embedded.filter(|embedded| embedded.pop_time == popped.pop_time) {
            return embedded;
        }
        let topic_kind = match &message.topic {
            stored if stored == topic || !topic::is_retry(stored) => ORIGINAL_TOPIC,
            stored if stored.contains('+') => RETRY_V2,
            _ => RETRY_V1,
        };
        let (queue_id, offset) = (message.queue_id, signed_offset(message.queue_offset));
        let start_offset =
            lookup_entry(popped.start_offset_info.as_deref(), topic_kind, &queue_id.to_string());
        let PopMessageResponseHeader { pop_time, invisible_time, revive_qid, .. } = *popped;
        let start_offset = start_offset.unwrap_or(offset);
        Self { start_offset, pop_time, invisible_time, revive_qid, topic_kind, queue_id, offset }
    }

    fn parse(text: &str) -> Option<Self> {
        let parts: Vec<&str> = text.split(' ').collect();
        let [start_offset, pop_time, invisible_time, revive_qid, topic_kind, .., queue_id, offset] =
            parts[..]
        else {
            return None;
        };
        Some(Self {
            start_offset: start_offset.parse().ok()?,
            pop_time: pop_time.parse().ok()?,
            invisible_time: invisible_time.parse().ok()?,
            revive_qid: revive_qid.parse().ok()?,
            topic_kind: topic_kind.parse().ok()?,
            queue_id: queue_id.parse().ok()?,
            offset: offset.parse().ok()?,
        })
    }

    fn encode(&self, broker: &str) -> String {
        let Self { start_offset, pop_time, invisible_time, revive_qid, topic_kind, queue_id, offset } = self;
        format!(
            "{start_offset} {pop_time} {invisible_time} {revive_qid} {topic_kind} {broker} {queue_id} {offset}"
        )
    }
}

/// Looks up a value in a list of the pop response, which has the form `kind key value;kind key value`.
fn lookup_entry<T: std::str::FromStr>(list: Option<&str>, topic_kind: u8, key: &str) -> Option<T> {
    let prefix = format!("{topic_kind} {key} ");
    list?.split(';').find_map(|entry| entry.strip_prefix(&prefix))?.parse().ok()
}
