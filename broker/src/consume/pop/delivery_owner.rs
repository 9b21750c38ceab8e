//! What the requests about delivered messages need of POP and of lite groups, so that each request has one handler.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use progress::{AckAction, AckResult, AttemptCache, DeliveryId, LatestReceives, LeaseOwner, Leases};
use protocol::Text;
use protocol::header::AckMessageRequestHeader;

use super::forwards::DeadLetterForwards;
use super::shutdown_returns::ShutdownReturns;
use crate::error::BrokerError;
use crate::metadata::consumer_group::Group;
use crate::produce::SendBackService;
use crate::request::Request;

/// What a leader remembers of the consumers of all kinds of groups. None of it is replicated.
#[derive(Debug, Default)]
pub(crate) struct InFlightState {
    pub(crate) leases: Mutex<Leases<DeliveredMessage>>,
    pub(crate) attempts: Mutex<AttemptCache>,
    pub(crate) receives: Mutex<LatestReceives>,
    pub(super) returns: Mutex<ShutdownReturns>,
    pub(super) forwards: DeadLetterForwards,
}

/// A delivered message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AckTarget<'a> {
    pub(crate) group: &'a Text,
    pub(crate) topic: &'a Text,
    /// Empty unless the group is a lite group.
    pub(crate) lite_topic: &'a str,
    pub(crate) id: DeliveryId,
    /// Whether the handle ends with the invisible time. Otherwise it ends with the next delivery.
    pub(crate) expires: bool,
}

impl AckTarget<'_> {
    /// A hash that stands for the message in its group, in all its deliveries.
    pub(super) fn message_key(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.group.as_str(), self.topic.as_str(), self.lite_topic, self.id.queue, self.id.offset)
            .hash(&mut hasher);
        hasher.finish()
    }
}

/// A delivered message without its group. In a lease it stands for the whole delivery of a lite topic.
#[derive(Debug, Clone)]
pub(crate) struct DeliveredMessage {
    pub(crate) topic: Text,
    pub(crate) lite_topic: Box<str>,
    pub(crate) id: DeliveryId,
}

impl DeliveredMessage {
    pub(crate) fn in_group<'a>(&'a self, group: &'a Text) -> AckTarget<'a> {
        AckTarget { group, topic: &self.topic, lite_topic: &self.lite_topic, id: self.id, expires: false }
    }
}

/// A message that is not done: its record, unless retention has deleted that, and the number of its deliveries.
pub(crate) type UnackedRecord = (Option<Bytes>, u32);

/// Keeps the open deliveries of one kind of group.
pub(crate) trait DeliveryOwner: Send + Sync + 'static {
    fn in_flight(&self) -> &InFlightState;

    /// Stores dead letters. It also has the log, the clock and the worker threads.
    fn dead_letters(&self) -> &SendBackService;

    fn find_group(&self, name: &str) -> Option<Arc<Group>>;

    /// Checks a request about one message, and that this broker leads. Returns the delivery that it names.
    fn check(&self, request: &Request, header: &AckMessageRequestHeader) -> Result<DeliveryId, BrokerError>;

    /// Takes an answer, and calls `respond` with its effect.
    fn apply_ack(
        self: &Arc<Self>,
        target: AckTarget<'_>,
        action: AckAction,
        respond: impl FnOnce(Result<AckResult, BrokerError>) + Send + 'static,
    );

    /// Keeps a message invisible for at least `ms`. Returns false if this consumer no longer holds it.
    fn renew(&self, target: AckTarget<'_>, ms: i64, owner: LeaseOwner) -> bool;

    /// All open deliveries to a push consumer, leased or not.
    fn leased_to(&self, group: &str, client: &str) -> Result<Vec<DeliveredMessage>, BrokerError>;

    /// Reads a message, if it is open in that delivery.
    fn read_unacked(&self, target: AckTarget<'_>) -> Result<Option<UnackedRecord>, BrokerError>;
}

/// The refusal of a receipt handle that cannot be read.
pub(crate) fn malformed_handle(text: &str) -> BrokerError {
    let value = text.chars().take(256).collect();
    BrokerError::Parameter { name: "extraInfo", value, allowed: "the receipt handle (POP_CK) of a message" }
}
