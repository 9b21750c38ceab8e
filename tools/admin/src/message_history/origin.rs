//! The first part of a message history: follows a message through its transaction or delay into its topic.
//!
//! The "copies" of a message are the records that share its unique key. `found` is the copy that the user looked up.

use protocol::message::MessageExt;
use protocol::{properties, sys_flag, topic};
use serde::Deserialize;

use super::copies::ClusterBrokers;
use super::display::format_due;
use super::{MessageCopy, MessageStatus};
use crate::error::AdminError;
use crate::key_search::sort_and_dedup;
use crate::messages::LocatedMessage;
use crate::text;

/// The system topics for pending messages: half messages and delayed ones, which consumers cannot see yet.
pub(super) const HIDDEN_TOPICS: [&str; 3] = [topic::TRANSACTION_HALF, topic::SCHEDULE, topic::TIMER];

/// How a message got into its topic, or why it is not there.
pub(super) struct MessageOrigin {
    pub(super) topic: String,
    /// The copy that consumers see.
    pub(super) visible: Option<LocatedMessage>,
    /// The offset ids of other messages in the topic with the same unique key.
    pub(super) duplicates: Vec<String>,
    pub(super) status: MessageStatus,
    pub(super) detail: String,
    pub(super) due_ms: Option<i64>,
    pub(super) records: Vec<MessageCopy>,
    pub(super) gaps: SearchGaps,
}

/// Why a copy that was not found may exist nevertheless.
#[derive(Debug, Default)]
pub(super) struct SearchGaps {
    /// The message is not in its broker's key index.
    pub(super) is_unindexed: bool,
    pub(super) unresponsive: Vec<String>,
}

/// The response to GET_MESSAGE_STATES for a half message.
#[derive(Deserialize)]
struct HalfMessageState {
    /// Whether the broker still checks back with producers.
    is_open: bool,
    /// Whether the transaction is neither committed nor rolled back, even if the broker has stopped checking back.
    is_undecided: bool,
}

pub(super) const UNINDEXED_TEXT: &str =
    "the broker does not find the message by its unique key (messageIndexEnable)";

impl MessageOrigin {
    pub(super) async fn resolve(
        brokers: &mut ClusterBrokers<'_>,
        found: &LocatedMessage,
    ) -> Result<Self, AdminError> {
        let (message, home_broker) = (&found.message, found.broker.as_str());
        let topic = original_topic(message).to_owned();
        let unresponsive = brokers.remove_unresponsive(home_broker, &topic).await;
        // Read the transaction's state before the copies. Otherwise a commit in between would look like a rollback.
        let transaction: Option<HalfMessageState> =
            if message.topic == topic::TRANSACTION_HALF { brokers.states(found, "").await? } else { None };
        let is_unindexed = !brokers.is_indexed(found).await?;
        let has_ended = matches!(transaction, Some(HalfMessageState { is_open: false, is_undecided: false }));
        let stored = stored_copies(brokers, found, &topic, has_ended).await?;
        let visible = visible_copy(found, &topic, &stored).cloned();
        let hidden = hidden_copies(brokers, visible.as_ref().unwrap_or(found), &topic).await?;
        let is_recalled = hidden.iter().any(|copy| is_recall(&copy.message));
        let duplicates = stored.iter().map(|copy| copy.message.offset_message_id());
        let own_id = visible.as_ref().map(|visible| visible.message.offset_message_id());
        let mut origin = Self {
            duplicates: duplicates.filter(|id| Some(id) != own_id.as_ref()).collect(),
            records: hidden.iter().chain(&stored).chain([found]).map(MessageCopy::from_located).collect(),
            gaps: SearchGaps { is_unindexed, unresponsive },
            status: MessageStatus::Unknown,
            detail: String::new(),
            due_ms: None,
            topic,
            visible,
        };
        (origin.status, origin.detail) = if let Some(visible) = &origin.visible {
            origin.visible_status(&visible.message)
        } else if message.topic == topic::TRANSACTION_HALF {
            origin.half_message_status(message, transaction)
        } else if is_recalled {
            (MessageStatus::Recalled, "its producer recalled it, so no consumer gets it".to_owned())
        } else {
            origin.due_ms = brokers.due_ms(found).await;
            origin.delayed_status()
        };
        Ok(origin)
    }

    fn visible_status(&self, message: &MessageExt) -> (MessageStatus, String) {
        let mut detail = if message.topic == self.topic {
            "consumers can see it".to_owned()
        } else {
            format!("only its copy in {} is found; retention may have deleted the original", message.topic)
        };
        if !self.duplicates.is_empty() {
            detail += &format!("; it was stored {} times with this id", self.duplicates.len() + 1);
        }
        (if is_committed(message) { MessageStatus::Committed } else { MessageStatus::Stored }, detail)
    }

    fn half_message_status(
        &self,
        half: &MessageExt,
        transaction: Option<HalfMessageState>,
    ) -> (MessageStatus, String) {
        let group = half.properties.get(properties::PRODUCER_GROUP).unwrap_or_default();
        match transaction {
            Some(HalfMessageState { is_open: true, .. }) => {
                (MessageStatus::TransactionOpen, format!("producer group {group} has neither committed nor rolled back"))
            }
            Some(HalfMessageState { is_undecided: true, .. }) => (
                MessageStatus::TransactionOpen,
                format!("the broker has stopped checking back with producer group {group}; see resumeCheckHalfMessage"),
            ),
            _ if self.gaps.is_unindexed => (MessageStatus::Unknown, format!("a half message, but {UNINDEXED_TEXT}")),
            Some(_) => (MessageStatus::RolledBack, "the transaction has ended without a commit".to_owned()),
            None => (
                MessageStatus::Unknown,
                "a half message that is not committed; the broker does not report whether it is open or rolled back".to_owned(),
            ),
        }
    }

    fn delayed_status(&self) -> (MessageStatus, String) {
        let now_ms = text::now_millis();
        if self.gaps.is_unindexed && self.due_ms.is_none_or(|due_ms| due_ms <= now_ms) {
            return (
                MessageStatus::Unknown,
                format!("a delayed message that may be due, but {UNINDEXED_TEXT}"),
            );
        }
        (
            MessageStatus::Delayed,
            format!("not delivered to its topic yet; {}", format_due(self.due_ms, now_ms)),
        )
    }
}

/// The copies of `found` in its topic, oldest first. `has_ended` says that it is the half message of an ended transaction.
async fn stored_copies(
    brokers: &ClusterBrokers<'_>,
    found: &LocatedMessage,
    topic: &str,
    has_ended: bool,
) -> Result<Vec<LocatedMessage>, AdminError> {
    let mut copies = brokers.copies(topic, found).await?;
    copies.extend(if destination(&found.message) == topic {
        // Report "rolled back" only if the whole log has no commit.
        let has_commit = |copies: &[LocatedMessage]| copies.iter().any(|copy| is_committed(&copy.message));
        let needs_commit = has_ended && !has_commit(&copies);
        let should_stop = |earlier: &[LocatedMessage]| !needs_commit || has_commit(earlier);
        brokers.copies_before(&[&found.broker], &[topic], found, should_stop).await?
    } else {
        // The original of a retry or a dead letter may have any age, and be on any broker. Some clients set
        // `ORIGIN_MESSAGE_ID` to the unique key, which does not identify one copy.
        let id = found.message.properties.get(properties::ORIGIN_MESSAGE_ID);
        let id = id.filter(|id| *id != found.message.message_id());
        let is_original = |copy: &LocatedMessage| id.is_none_or(|id| copy.message.offset_message_id() == id);
        let all: Vec<&str> = brokers.addresses.keys().map(String::as_str).collect();
        brokers.copies_before(&all, &[topic], found, |earlier| earlier.iter().any(is_original)).await?
    });
    sort_and_dedup(&mut copies);
    Ok(copies)
}

/// The copies of `subject` on its broker that are or were pending for `topic`.
async fn hidden_copies(
    brokers: &ClusterBrokers<'_>,
    subject: &LocatedMessage,
    topic: &str,
) -> Result<Vec<LocatedMessage>, AdminError> {
    let message = &subject.message;
    let was_pending = is_committed(message) || message.properties.get(properties::REAL_TOPIC) == Some(topic);
    let mut copies = Vec::new();
    // Only a message that is still hidden can have been moved or recalled since.
    if is_half_or_delayed(message) {
        for name in HIDDEN_TOPICS {
            copies.append(&mut brokers.copies_at_broker(&subject.broker, name, subject).await?);
        }
    }
    let is_for_topic = |copy: &LocatedMessage| destination(&copy.message) == topic;
    let should_stop = |earlier: &[LocatedMessage]| {
        !was_pending || earlier.iter().any(|copy| is_for_topic(copy) && !is_recall(&copy.message))
    };
    copies
        .append(&mut brokers.copies_before(&[&subject.broker], &HIDDEN_TOPICS, subject, should_stop).await?);
    copies.retain(is_for_topic);
    Ok(copies)
}

/// The copy of `found` that consumers see, among those that are `stored` in its topic.
fn visible_copy<'a>(
    found: &'a LocatedMessage,
    topic: &str,
    stored: &'a [LocatedMessage],
) -> Option<&'a LocatedMessage> {
    let message = &found.message;
    if message.topic == topic {
        return Some(found);
    }
    if destination(message) != topic {
        // A retry or a dead letter.
        let id = message.properties.get(properties::ORIGIN_MESSAGE_ID);
        let named = stored.iter().find(|copy| Some(copy.message.offset_message_id().as_str()) == id);
        return named.or_else(|| stored.first()).or_else(|| (!is_half_or_delayed(message)).then_some(found));
    }
    let mut local_copies = stored.iter().filter(|copy| copy.broker == found.broker);
    if message.topic == topic::TRANSACTION_HALF {
        local_copies.find(|copy| is_committed(&copy.message))
    } else {
        local_copies.find(|copy| copy.message.physical_offset > message.physical_offset)
    }
}

/// Whether a message is in a system topic for delayed or half messages.
pub fn is_half_or_delayed(message: &MessageExt) -> bool {
    HIDDEN_TOPICS.contains(&message.topic.as_str())
}

fn is_committed(message: &MessageExt) -> bool {
    sys_flag::transaction(message.sys_flag) == sys_flag::TRANSACTION_COMMIT
}

pub(super) fn is_recall(message: &MessageExt) -> bool {
    message.topic == topic::TIMER && message.properties.contains(properties::TIMER_DEL_UNIQKEY)
}

/// The topic of a copy; for a pending one, the topic that it will be delivered to.
pub(super) fn destination(message: &MessageExt) -> &str {
    message
        .properties
        .get(properties::REAL_TOPIC)
        .filter(|_| is_half_or_delayed(message))
        .unwrap_or(&message.topic)
}

/// The topic that the producer sent a message to.
pub fn original_topic(message: &MessageExt) -> &str {
    let topic = destination(message);
    let names = [properties::RETRY_TOPIC, properties::DLQ_ORIGIN_TOPIC];
    let origin = names.into_iter().find_map(|name| message.properties.get(name));
    origin.filter(|_| topic::is_retry(topic) || topic::is_dlq(topic)).unwrap_or(topic)
}

impl MessageCopy {
    pub(super) fn from_located(found: &LocatedMessage) -> Self {
        let (message, topic) = (&found.message, destination(&found.message));
        let role = if let Some(group) = topic.strip_prefix(topic::DLQ_PREFIX) {
            format!("dead letter of {group}")
        } else if let Some(group) = topic.strip_prefix(topic::RETRY_PREFIX) {
            format!("{} for {group}", if message.reconsume_times > 0 { "retry" } else { "redelivery" })
        } else {
            let role = match message.topic.as_str() {
                topic::TRANSACTION_HALF => "half message",
                _ if is_recall(message) => "recalled",
                _ if is_half_or_delayed(message) => "delayed",
                _ if is_committed(message) => "committed",
                _ => "stored",
            };
            role.to_owned()
        };
        Self {
            role,
            topic: message.topic.clone(),
            broker: found.broker.clone(),
            queue: message.queue_id,
            offset: message.queue_offset,
            offset_id: message.offset_message_id(),
            stored_ms: message.store_timestamp,
        }
    }
}
