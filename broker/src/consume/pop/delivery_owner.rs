//! The interface that POP and lite groups both implement, so that they share the ack and lease handlers. A *lease* keeps a push
//! consumer's messages invisible while it sends heartbeats.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use progress::{
    AckAction, AckResult, AttemptCache, DeliveryId, LatestReceives, LeaseOwner, Leases, ORDER_REVIVE_QUEUE,
    ReceiptHandle, revive_queue,
};
use protocol::header::{AckMessageRequestHeader, ChangeInvisibleTimeRequestHeader};
use protocol::{RemotingCommand, RequestCode, Text, light_queue};

use super::ack_requests::{SUSPEND_FIELD, UNDELIVERED_FIELD};
use super::forwards::DeadLetterForwards;
use super::shutdown_returns::ShutdownReturns;
use crate::error::BrokerError;
use crate::metadata::consumer_group::Group;
use crate::produce::SendBackService;
use crate::request::{Request, signed, signed_id};

/// A leader's unreplicated state about POP and lite consumers.
#[derive(Debug, Default)]
pub(crate) struct InFlightState {
    pub(crate) leases: Mutex<Leases<DeliveredMessage>>,
    /// What each recent attempt id received, for a client that repeats it.
    pub(crate) attempts: Mutex<AttemptCache>,
    pub(crate) proxied_receives: Mutex<LatestReceives>,
    pub(super) restart_counts: Mutex<ShutdownReturns>,
    pub(super) forwards: DeadLetterForwards,
}

/// The delivered message that an ack refers to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AckTarget<'a> {
    pub(crate) group: &'a Text,
    pub(crate) topic: &'a Text,
    /// Empty unless the group is a lite group.
    pub(crate) lite_topic: &'a str,
    pub(crate) id: DeliveryId,
    /// Whether the receipt handle expires with the invisible time, rather than at the next delivery.
    pub(crate) ignore_if_expired: bool,
}

impl AckTarget<'_> {
    /// A hash that identifies the message in its group, across deliveries.
    pub(super) fn message_key(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.group.as_str(), self.topic.as_str(), self.lite_topic, self.id.queue, self.id.offset)
            .hash(&mut hasher);
        hasher.finish()
    }
}

/// A delivered message without its group. In a lease of a lite topic, it represents the whole delivery.
#[derive(Debug, Clone)]
pub(crate) struct DeliveredMessage {
    pub(crate) topic: Text,
    pub(crate) lite_topic: Box<str>,
    pub(crate) id: DeliveryId,
}

impl DeliveredMessage {
    pub(crate) fn to_ack_target<'a>(&'a self, group: &'a Text) -> AckTarget<'a> {
        AckTarget {
            group,
            topic: &self.topic,
            lite_topic: &self.lite_topic,
            id: self.id,
            ignore_if_expired: false,
        }
    }

    pub(crate) fn from_handle(topic: &str, handle: &str) -> Option<Self> {
        let ReceiptHandle { id, lite_topic, .. } = ReceiptHandle::parse(handle)?;
        Some(Self { topic: topic.into(), lite_topic: lite_topic.unwrap_or_default().into(), id })
    }

    /// The body of the lease request HELD_MESSAGES, with a line per delivery:
    /// `popTime reviveQueue queueId queueOffset commitLogOffset topic`. `commitLogOffset` is unused.
    pub(crate) fn encode_all(messages: &[Self]) -> String {
        let line = |Self { topic, id, .. }: &Self| {
            format!("{} {} {} {} 0 {topic}\n", id.popped_ms, revive_queue(id.is_ordered), id.queue, id.offset)
        };
        messages.iter().map(line).collect()
    }

    /// The deliveries in a body of HELD_MESSAGES. Malformed lines are skipped.
    pub(crate) fn parse_all(body: &[u8]) -> impl Iterator<Item = Self> {
        std::str::from_utf8(body).unwrap_or_default().lines().filter_map(|line| {
            let mut words = line.split(' ');
            let popped_ms = words.next()?.parse().ok()?;
            let is_ordered = words.next()?.parse::<i32>().ok()? == ORDER_REVIVE_QUEUE;
            let (queue, offset) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
            let id = DeliveryId { popped_ms, is_ordered, queue, offset };
            Some(Self { topic: words.nth(1)?.into(), lite_topic: Box::default(), id })
        })
    }

    /// The request that returns this message to its queue, because it reached no client.
    pub(crate) fn return_request(&self, group: &str) -> RemotingCommand {
        let receipt = ReceiptHandle { id: self.id, broker: "-", ..ReceiptHandle::default() };
        let header = ChangeInvisibleTimeRequestHeader {
            consumer_group: group.into(),
            topic: self.topic.clone(),
            queue_id: signed_id(self.id.queue),
            extra_info: receipt.to_string().into(),
            offset: signed(self.id.offset),
            invisible_time: 0,
        };
        let request = RemotingCommand::request_with(RequestCode::ChangeMessageInvisibleTime, &header)
            .with_ext(SUSPEND_FIELD, "true")
            .with_ext(UNDELIVERED_FIELD, "true");
        if self.lite_topic.is_empty() {
            request
        } else {
            request.with_ext(light_queue::LITE_TOPIC_FIELD, &self.lite_topic)
        }
    }
}

/// An unacked message: its record, unless retention has deleted it, and its delivery count.
pub(crate) type UnackedRecord = (Option<Bytes>, u32);

/// Tracks the unacked deliveries of one kind of group: POP or lite.
pub(crate) trait DeliveryTracker: Send + Sync + 'static {
    fn in_flight(&self) -> &InFlightState;

    /// Stores dead letters. Handlers also get the log, the clock and the worker threads from it.
    fn dead_letters(&self) -> &SendBackService;

    fn find_group(&self, name: &str) -> Option<Arc<Group>>;

    /// Checks a request about one message, and that this broker is the leader. Returns the delivery that it names.
    fn check(&self, request: &Request, header: &AckMessageRequestHeader) -> Result<DeliveryId, BrokerError>;

    fn apply_ack(
        self: &Arc<Self>,
        target: AckTarget<'_>,
        action: AckAction,
        respond: impl FnOnce(Result<AckResult, BrokerError>) + Send + 'static,
    );

    /// Keeps a message invisible for at least `ms`. Returns false if this consumer no longer holds it.
    fn renew(&self, target: AckTarget<'_>, ms: i64, owner: LeaseOwner) -> bool;

    /// All unacked deliveries to a push consumer, even those whose lease is not renewed.
    fn leased_messages(&self, group: &str, client: &str) -> Result<Vec<DeliveredMessage>, BrokerError>;

    /// Reads a message, if it is unacked in that delivery.
    fn read_unacked(&self, target: AckTarget<'_>) -> Result<Option<UnackedRecord>, BrokerError>;
}

pub(crate) fn malformed_handle(text: &str) -> BrokerError {
    let value = text.chars().take(256).collect();
    BrokerError::Parameter { name: "extraInfo", value, allowed: "the receipt handle (POP_CK) of a message" }
}
