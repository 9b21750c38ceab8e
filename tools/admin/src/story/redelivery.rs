//! Delivers one message again to one group, and to no other.
//!
//! Push consumers of the remoting protocol read their group's retry topic, so they get a copy there. For a group that pops, as gRPC
//! consumers do, the broker makes the message itself available again. Always true: a redelivery that is known not to arrive is refused.

use client::Message;
use protocol::message::MessageExt;
use protocol::{RequestCode, ResponseCode, properties, topic};

use super::copies::{Brokers, about};
use super::facts::GroupFacts;
use super::origin::Origin;
use crate::error::AdminError;
use crate::messages::{Found, raw_compression};
use crate::session::Session;

/// How a message gets to its group.
#[derive(Debug)]
pub enum Redelivery {
    /// The broker has made it available to the group's next pop.
    Done,
    /// The caller must send this copy, which is for the group's retry topic.
    Send {
        /// The copy.
        copy: Message,
        /// Set if no consumer of the group is known to read that topic.
        warning: Option<String>,
    },
}

/// Redelivers a message, of which `found` is any copy with its body.
pub async fn redeliver(session: &Session, found: &Found, group: &str) -> Result<Redelivery, AdminError> {
    let refused =
        |reason: &str| Err(AdminError::Redelivery { group: group.to_owned(), reason: reason.to_owned() });
    let mut brokers = Brokers::around(session, found).await?;
    let origin = Origin::of(&mut brokers, found).await?;
    let Some(visible) = &origin.visible else {
        return refused(&format!("consumers cannot see the message ({})", origin.status));
    };
    let is_own_dead_letter = found.message.topic == topic::dlq_topic(group);
    let subject = match super::subjects(&brokers, &origin, found).await?.get(group) {
        Some(subject) => *subject,
        None if is_own_dead_letter => visible,
        None => return refused(&format!("it does not consume topic {}", origin.topic)),
    };
    let facts = GroupFacts::read(&brokers, group, subject).await?;
    if facts.is_broadcasting() {
        return refused("broadcasting consumers keep their own offsets and read no retry topic");
    }
    let retries = topic::retry_topic(group);
    let reads_retries = match &facts.state {
        Some(state) => state.reads_retry_topic,
        None => facts.offline.is_none().then(|| facts.connection.subscription_table.contains_key(&retries)),
    };
    if facts.filter_matches(&subject.message) == Some(false) {
        return refused("its filter excludes the message");
    }
    if reads_retries != Some(true) && facts.pop().is_some() {
        let request = about(RequestCode::RedeliverMessage, &subject.message, group);
        return match session.ask(brokers.address(&subject.broker)?, request).await {
            Err(AdminError::Refused { code, remark, .. })
                if code == ResponseCode::IllegalOperation.number() =>
            {
                refused(remark.split_once(": ").map_or(&remark, |(_, reason)| reason))
            }
            outcome => outcome.map(|_| Redelivery::Done),
        };
    }
    if raw_compression(&found.message).is_some() {
        return refused("the message's compressed body cannot be expanded, so no consumer could read a copy");
    }
    let has_read_retries = brokers.groups_of(&retries).await?.contains(group);
    let warning = match reads_retries {
        Some(true) => None,
        None if has_read_retries => None,
        None if is_own_dead_letter => Some(format!(
            "No consumer of {group} is known. Only push consumers of the remoting protocol get the copy in {retries}: for gRPC or \
             POP consumers, start one and redeliver again."
        )),
        _ if facts.state.is_none() && facts.offline.is_none() => {
            return refused(
                "its consumers read no retry topic, and the broker has no other way; reset the group's offsets",
            );
        }
        _ => {
            return refused(
                "none of its consumers reads its retry topic or has popped recently; start a push, simple or POP consumer and \
                 repeat this, or reset the offsets of a pull consumer",
            );
        }
    };
    Ok(Redelivery::Send { copy: copy(&found.message, &origin.topic, &subject.message, retries), warning })
}

/// A copy with the same id, body, tag, keys and application's properties. Consumers restore its topic from a property. Source:
/// RocketMQ 5.3.3 `DefaultMQPushConsumerImpl.sendMessageBack`.
fn copy(message: &MessageExt, topic: &str, original: &MessageExt, retries: String) -> Message {
    let mut copy = Message::new(retries, message.body.clone());
    copy.flag = message.flag;
    let own = [properties::TAGS, properties::KEYS, properties::UNIQ_KEY];
    let is_kept = |name: &str| own.contains(&name) || !properties::SYSTEM_NAMES.contains(&name);
    copy.properties = message.properties.iter().filter(|(name, _)| is_kept(name)).collect();
    if !topic::is_dlq(topic) {
        copy.properties.set(properties::RETRY_TOPIC, topic);
    }
    let names = [properties::ORIGIN_MESSAGE_ID, properties::DLQ_ORIGIN_MESSAGE_ID];
    let id = names.into_iter().find_map(|name| message.properties.get(name));
    copy.properties
        .set(properties::ORIGIN_MESSAGE_ID, id.map_or_else(|| original.offset_message_id(), str::to_owned));
    copy
}
