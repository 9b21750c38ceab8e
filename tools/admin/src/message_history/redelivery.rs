//! Redelivers one message to one consumer group only.
//!
//! Remoting push consumers read their group's retry topic, so they get a copy there. For a POP group, such as gRPC
//! consumers, the broker "reopens" the message: it makes it visible again, or its dead letter if the original was deleted.
//!
//! Invariant: a redelivery that is known not to arrive is refused.

use protocol::message::MessageExt;
use protocol::{RemotingCommand, RequestCode, ResponseCode, properties, topic};
use trireme_client::Message;

use super::copies::{ClusterBrokers, message_request};
use super::group_facts::{GroupFacts, GroupMessageState};
use super::origin::MessageOrigin;
use crate::error::AdminError;
use crate::key_search::{SearchCursor, StoreLocation};
use crate::messages::{LocatedMessage, raw_compression};
use crate::session::Session;

const NO_ORIGINAL_TEXT: &str = "its consumers read no retry topic, and the original message is not found, which retention may have \
                           deleted; start a consumer and try again, on a Trireme broker";

/// How a message gets to its group.
#[derive(Debug)]
pub enum Redelivery {
    /// The broker has made the message available to the group's next pop.
    Done,
    /// The caller must send this copy, which is addressed to the group's retry topic.
    Send {
        /// The copy.
        copy: Message,
        /// Set if no consumer of the group is known to read that topic.
        warning: Option<String>,
    },
}

pub(crate) enum RedeliveryPlan {
    /// A broker makes the message available to the group's next pop.
    Reopen {
        address: String,
        request: Box<RemotingCommand>,
        /// Whether the message was already reopened after the found copy was stored.
        is_already_redelivered: bool,
    },
    /// See [`Redelivery::Send`].
    Send { copy: Message, warning: Option<String> },
}

/// Redelivers a message. `found` is any stored record of it, such as the original or a dead letter, with its body.
pub async fn redeliver(
    session: &Session,
    found: &LocatedMessage,
    group: &str,
) -> Result<Redelivery, AdminError> {
    RedeliveryPlan::new(session, found, group).await?.execute(session, group).await
}

impl RedeliveryPlan {
    /// Decides how a message gets to a group, and changes nothing.
    pub(crate) async fn new(
        session: &Session,
        found: &LocatedMessage,
        group: &str,
    ) -> Result<Self, AdminError> {
        let refused =
            |reason: &str| Err(AdminError::Redelivery { group: group.to_owned(), reason: reason.to_owned() });
        let mut brokers = ClusterBrokers::for_message(session, found).await?;
        let origin = MessageOrigin::resolve(&mut brokers, found).await?;
        let Some(visible) = &origin.visible else {
            return refused(&format!("consumers cannot see the message ({})", origin.status));
        };
        let is_own_dead_letter = found.message.topic == topic::dlq_topic(group);
        let mut consumed_copy =
            match super::consumed_copy_by_group(&brokers, &origin, found).await?.get(group) {
                Some(consumed_copy) => *consumed_copy,
                None if is_own_dead_letter => visible,
                None => return refused(&format!("it does not consume topic {}", origin.topic)),
            };
        let mut facts = GroupFacts::read(&brokers, group, consumed_copy).await?;
        if facts.is_broadcasting() {
            return refused("broadcasting consumers keep their own offsets and read no retry topic");
        }
        if facts.is_lite {
            return refused("it consumes each lite topic in order; send the message again as a new one");
        }
        let retries = topic::retry_topic(group);
        let reads_retries = match &facts.state {
            Some(state) => state.reads_retry_topic,
            None => {
                facts.offline.is_none().then(|| facts.connection.subscription_table.contains_key(&retries))
            }
        };
        let mut request = message_request(RequestCode::RedeliverMessage, &consumed_copy.message, group);
        let has_original = !topic::is_dlq(&consumed_copy.message.topic)
            && is_copy_of(&found.message, &consumed_copy.message);
        if is_own_dead_letter && !has_original && !topic::is_dlq(&origin.topic) && reads_retries != Some(true)
        {
            let as_original =
                |code| message_request(code, &found.message, group).with_ext("originTopic", &origin.topic);
            let state: Option<GroupMessageState> =
                brokers.states_at_broker(&found.broker, as_original(RequestCode::GetMessageStates)).await?;
            if state.as_ref().is_some_and(|state| state.pop.is_some()) {
                (consumed_copy, facts.state, request) =
                    (found, state, as_original(RequestCode::RedeliverMessage));
            }
        }
        if facts.filter_matches(&consumed_copy.message) == Some(false) {
            return refused("its filter excludes the message");
        }
        if let Some(pop) = facts.pop().filter(|_| reads_retries != Some(true)) {
            if pop.is_ordered {
                return refused(
                    "it consumes in FIFO order; reset its offsets, or send the message again as a new one",
                );
            }
            if is_own_dead_letter && !is_copy_of(&found.message, &consumed_copy.message) {
                return refused(NO_ORIGINAL_TEXT);
            }
            let log_end = facts.state.as_ref().and_then(|state| state.redelivered_log_end);
            return Ok(Self::Reopen {
                address: brokers.address(&consumed_copy.broker)?.to_owned(),
                request: Box::new(request),
                is_already_redelivered: consumed_copy.broker == found.broker
                    && log_end > Some(found.message.physical_offset),
            });
        }
        if raw_compression(&found.message).is_some() {
            return refused(
                "the message's compressed body cannot be decompressed, so no consumer could read a copy",
            );
        }
        let has_read_retries = brokers.groups_of_topic(&retries).await?.contains(group);
        let warning = match reads_retries {
            Some(true) => None,
            None if has_read_retries => None,
            None if is_own_dead_letter => Some(format!(
                "No consumer of {group} is known. Only push consumers of the remoting protocol get the copy in {retries}: for gRPC or \
             POP consumers, start one and redeliver again."
            )),
            _ if facts.state.is_none() && facts.offline.is_none() => {
                return refused(
                    "its consumers read no retry topic, and the broker supports no other redelivery; reset the group's offsets",
                );
            }
            _ if is_own_dead_letter && topic::is_dlq(&consumed_copy.message.topic) => {
                return refused(NO_ORIGINAL_TEXT);
            }
            _ => {
                return refused(
                    "none of its consumers reads its retry topic or has popped recently; start a push, simple or POP consumer and \
                 try again, or reset the offsets of a pull consumer",
                );
            }
        };
        Ok(Self::Send {
            copy: retry_copy(&found.message, &origin.topic, &consumed_copy.message, retries),
            warning,
        })
    }

    /// Whether the broker of `found` shows that this redelivery has already happened since `found` was stored.
    pub(crate) async fn is_already_redelivered(
        &self,
        session: &Session,
        found: &LocatedMessage,
    ) -> Result<bool, AdminError> {
        let copy = match self {
            Self::Reopen { is_already_redelivered, .. } => return Ok(*is_already_redelivered),
            Self::Send { copy, .. } => copy,
        };
        let Some(key) = copy.properties.get(properties::UNIQ_KEY) else { return Ok(false) };
        let mut is_already_redelivered = false;
        // A producer may give several messages one key, so the content must be equal too.
        let compare = |stored: MessageExt| {
            is_already_redelivered |= stored.physical_offset > found.message.physical_offset
                && stored.reconsume_times == 0
                && stored.body == copy.body
                && copy.properties.iter().all(|(name, value)| stored.properties.get(name) == Some(value));
        };
        let cursor = SearchCursor::new(&found.broker, &found.address, &copy.topic, key)
            .since(StoreLocation::from_message(found));
        cursor.for_each(session, true, compare).await?;
        Ok(is_already_redelivered)
    }

    /// Reopens the message, or returns the copy that the caller must send.
    pub(crate) async fn execute(self, session: &Session, group: &str) -> Result<Redelivery, AdminError> {
        match self {
            Self::Send { copy, warning } => Ok(Redelivery::Send { copy, warning }),
            Self::Reopen { address, request, .. } => match session.call(&address, *request).await {
                Err(AdminError::Refused { code, remark, .. })
                    if code == ResponseCode::IllegalOperation.number() =>
                {
                    let reason = remark.split_once(": ").map_or(remark.as_str(), |(_, reason)| reason);
                    Err(AdminError::Redelivery { group: group.to_owned(), reason: reason.to_owned() })
                }
                outcome => outcome.map(|_| Redelivery::Done),
            },
        }
    }
}

/// Whether a dead letter is a copy of this message, and not of another with the same key.
fn is_copy_of(dead_letter: &MessageExt, message: &MessageExt) -> bool {
    dead_letter.body_crc == message.body_crc
        || dead_letter.properties.get(properties::ORIGIN_MESSAGE_ID)
            == Some(message.offset_message_id().as_str())
}

/// Builds a copy with the same id, body, tag, keys and user properties. Consumers restore its topic from a property. Source:
/// RocketMQ 5.3.3 `DefaultMQPushConsumerImpl.sendMessageBack`.
fn retry_copy(message: &MessageExt, topic: &str, original: &MessageExt, retries: String) -> Message {
    let mut copy = Message::new(retries, message.body.clone());
    copy.flag = message.flag;
    let copied_names = [properties::TAGS, properties::KEYS, properties::UNIQ_KEY];
    let is_copied = |name: &str| copied_names.contains(&name) || !properties::SYSTEM_NAMES.contains(&name);
    copy.properties = message.properties.iter().filter(|(name, _)| is_copied(name)).collect();
    if !topic::is_dlq(topic) {
        copy.properties.set(properties::RETRY_TOPIC, topic);
    }
    let names = [properties::ORIGIN_MESSAGE_ID, properties::DLQ_ORIGIN_MESSAGE_ID];
    let id = names.into_iter().find_map(|name| message.properties.get(name));
    copy.properties
        .set(properties::ORIGIN_MESSAGE_ID, id.map_or_else(|| original.offset_message_id(), str::to_owned));
    copy
}
