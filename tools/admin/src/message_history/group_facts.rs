//! Collects what the brokers know about one consumer group and one message, for the module `group_state` to evaluate.
//!
//! A parameter named `subject` is the stored record that the group consumes: the message in its topic, or a dead letter.

use std::collections::BTreeMap;

use filter::Expression;
use protocol::body::{
    ALL_LITE_TOPICS, ConsumeType, ConsumerConnection, LiteDeliveryOwner, MessageModel, OffsetWrapper,
};
use protocol::message::MessageExt;
use protocol::tags::TagExpression;
use protocol::{ResponseCode, light_queue, properties, topic};
use serde::Deserialize;

use super::copies::ClusterBrokers;
use super::origin::{MessageOrigin, destination, original_topic};
use super::{ConsumerKind, MessageCopy};
use crate::concurrency::call_all;
use crate::error::AdminError;
use crate::key_search::sort_and_dedup;
use crate::messages::LocatedMessage;
use crate::{groups, lite, text};

/// The maximum number of a broadcasting group's members that are queried for their offsets.
const BROADCAST_CLIENTS_MAX: usize = 64;

/// The response to GET_MESSAGE_STATES for a group.
#[derive(Debug, Default, Deserialize)]
pub(super) struct GroupMessageState {
    pub(super) now_ms: i64,
    /// The group's subscription to the topic; the last known one if no member is connected.
    pub(super) subscription: Option<GroupSubscription>,
    pub(super) is_broadcasting: bool,
    /// Whether the group's members subscribe to its retry topic; `None` if it has had no members.
    pub(super) reads_retry_topic: Option<bool>,
    /// Whether the group's members lock queues to consume in order.
    pub(super) is_orderly: bool,
    /// When an operator last redelivered the message to this POP group.
    pub(super) redelivered_ms: Option<i64>,
    /// The end of the log just before that redelivery.
    pub(super) redelivered_log_end: Option<u64>,
    pub(super) pop: Option<MessagePopState>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct GroupSubscription {
    pub(super) is_sql: bool,
    pub(super) expression: String,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct MessagePopState {
    pub(super) is_ordered: bool,
    /// Whether the message was acknowledged, filtered out or dead-lettered.
    pub(super) is_done: bool,
    pub(super) delivery: Option<UnackedDelivery>,
    /// Whether the message has used up its attempts.
    pub(super) is_exhausted: bool,
    /// Whether the message matches the filter of the consumer group's last pop. The broker compares tags only by their hashes.
    pub(super) filter_matches: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct UnackedDelivery {
    pub(super) attempts: u32,
    pub(super) popped_ms: i64,
    pub(super) visible_ms: i64,
    /// Whether the consumer has returned the message, by setting the time of its next delivery.
    pub(super) is_returned: bool,
    pub(super) client: Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct GroupFacts {
    pub(super) group: String,
    /// The clock of the message's broker if it reports one, else this machine's.
    pub(super) now_ms: i64,
    pub(super) connection: ConsumerConnection,
    /// The broker's error text if no member is connected.
    pub(super) offline: Option<String>,
    pub(super) state: Option<GroupMessageState>,
    /// The group's offsets in the message's queue; `None` if that queue is not readable.
    pub(super) offsets: Option<OffsetWrapper>,
    /// The group's offsets in its retry topic, by broker and queue.
    pub(super) retry_offsets: BTreeMap<(String, i32), OffsetWrapper>,
    /// The offset of each member of a broadcasting group in the message's queue, if the member reports it.
    pub(super) member_offsets: Vec<(String, Option<i64>)>,
    /// Whether this is a lite group: one that consumes the lite topics (light queues) below the message's topic.
    pub(super) is_lite: bool,
    /// Set for a lite group, if the message is in a lite topic.
    pub(super) lite: Option<LitePosition>,
}

/// A lite group's position in the message's lite topic.
#[derive(Debug)]
pub(super) struct LitePosition {
    pub(super) lite_topic: String,
    /// The number of unconsumed messages before the message; negative if the group is past it.
    pub(super) ahead: i64,
    pub(super) owner: Option<LiteDeliveryOwner>,
}

impl LitePosition {
    /// Fetches the position; `None` if the message is in no lite topic, or its lite topic has expired.
    async fn read(
        brokers: &ClusterBrokers<'_>,
        home_broker: &str,
        group: &str,
        message: &MessageExt,
    ) -> Result<Option<Self>, AdminError> {
        let Some(name) = message.properties.get(properties::LITE_TOPIC) else { return Ok(None) };
        let offset = lite::offset_in_topic(&light_queue::queue_of(&message.topic, name), message);
        let info = lite::fetch_group_info(brokers.session, home_broker, group, Some(name), 0).await?;
        Ok(offset.zip(info.lite_topic_offset_wrapper).map(|(offset, offsets)| Self {
            lite_topic: name.to_owned(),
            ahead: offset - offsets.consumer_offset,
            owner: info.holder,
        }))
    }
}

/// The latest retry, dead letter or redelivered copy of the message for one group.
#[derive(Debug)]
pub(super) struct FollowUpCopy {
    pub(super) copy: LocatedMessage,
    pub(super) due_ms: Option<i64>,
    /// This copy, and the group's dead letters before it.
    pub(super) records: Vec<MessageCopy>,
}

impl GroupFacts {
    pub(super) async fn read(
        brokers: &ClusterBrokers<'_>,
        group: &str,
        subject: &LocatedMessage,
    ) -> Result<Self, AdminError> {
        let (session, message, home_broker) =
            (brokers.session, &subject.message, brokers.address(&subject.broker)?);
        let mut facts = Self { group: group.to_owned(), ..Self::default() };
        match groups::connection_at_broker(session, home_broker, group).await {
            Ok(connection) => facts.connection = connection,
            Err(error) if error.has_code(ResponseCode::ConsumerNotOnline) => {
                facts.offline = Some(error.to_string())
            }
            Err(error) => return Err(error),
        }
        let stats = groups::stats_at_broker(session, home_broker, group, Some(&message.topic)).await?;
        facts.is_lite = stats.offset_table.keys().any(|queue| queue.queue_id == ALL_LITE_TOPICS);
        if facts.is_lite {
            facts.lite = LitePosition::read(brokers, home_broker, group, message).await?;
        }
        let mut queues = stats.offset_table.into_iter();
        facts.offsets =
            queues.find(|(queue, _)| queue.queue_id == message.queue_id).map(|(_, offsets)| offsets);
        facts.state = brokers.states(subject, group).await?;
        facts.now_ms = facts.state.as_ref().map_or_else(text::now_millis, |state| state.now_ms);
        if facts.is_broadcasting() {
            facts.member_offsets = facts.query_member_offsets(brokers, home_broker, subject).await;
            return Ok(facts);
        }
        let retries = topic::retry_topic(group);
        for (broker, address) in &brokers.addresses {
            let stats = groups::stats_at_broker(session, address, group, Some(&retries)).await?;
            let queues = stats.offset_table.into_iter();
            facts
                .retry_offsets
                .extend(queues.map(|(queue, offsets)| ((broker.clone(), queue.queue_id), offsets)));
        }
        Ok(facts)
    }

    /// Queries the members, because broadcasting consumers store their own offsets.
    async fn query_member_offsets(
        &self,
        brokers: &ClusterBrokers<'_>,
        home_broker: &str,
        subject: &LocatedMessage,
    ) -> Vec<(String, Option<i64>)> {
        let message = &subject.message;
        let members = self.connection.connection_set.iter().enumerate();
        let offsets = call_all(members, |(index, member)| async move {
            let id = member.client_id.clone();
            if index >= BROADCAST_CLIENTS_MAX {
                return (id, None);
            }
            let info = groups::running_info(brokers.session, home_broker, &self.group, &id, false).await;
            let mut queues = info.map(|info| info.mq_table).unwrap_or_default().into_iter();
            let entry = queues.find(|(queue, _)| {
                (&queue.topic, &queue.broker_name, queue.queue_id)
                    == (&message.topic, &subject.broker, message.queue_id)
            });
            (id, entry.map(|(_, queue)| queue.commit_offset))
        });
        offsets.await
    }

    /// Finds the group's latest [`FollowUpCopy`]. `scheduled` has the message's copies in the delay level topic. Fetch them
    /// after [`Self::read`], or a retry that was stored in between would be missed.
    pub(super) async fn follow_up(
        &self,
        brokers: &ClusterBrokers<'_>,
        origin: &MessageOrigin,
        subject: &LocatedMessage,
        scheduled: &[LocatedMessage],
    ) -> Result<Option<FollowUpCopy>, AdminError> {
        let retries = topic::retry_topic(&self.group);
        let mut copies: Vec<LocatedMessage> =
            scheduled.iter().filter(|copy| destination(&copy.message) == retries).cloned().collect();
        copies.append(&mut brokers.copies(&retries, subject).await?);
        copies.append(&mut brokers.copies(&topic::dlq_topic(&self.group), subject).await?);
        if self.state.is_none() {
            // Source: RocketMQ 5.3.3 `KeyBuilder.buildPopRetryTopic`, in both of its versions.
            for separator in ['_', '+'] {
                let name = format!("{retries}{separator}{}", subject.message.topic);
                copies.append(&mut brokers.copies_at_broker(&subject.broker, &name, subject).await?);
            }
        }
        let follows = |copy: &LocatedMessage| {
            let (message, first) = (&copy.message, &subject.message);
            let origin_id = message.properties.get(properties::ORIGIN_MESSAGE_ID);
            (original_topic(message) == origin.topic || !message.properties.contains(properties::RETRY_TOPIC))
                && !origin.duplicates.iter().any(|id| Some(id.as_str()) == origin_id)
                && (copy.broker != subject.broker || message.physical_offset > first.physical_offset)
        };
        copies.retain(follows);
        sort_and_dedup(&mut copies);
        let Some(copy) = copies.pop() else { return Ok(None) };
        let dead_letters = copies.iter().filter(|copy| topic::is_dlq(&copy.message.topic));
        let records = dead_letters.chain([&copy]).map(MessageCopy::from_located).collect();
        let due_ms = if copy.message.topic == topic::SCHEDULE { brokers.due_ms(&copy).await } else { None };
        Ok(Some(FollowUpCopy { copy, due_ms, records }))
    }

    pub(super) fn is_broadcasting(&self) -> bool {
        self.connection.message_model == Some(MessageModel::Broadcasting)
            || self.state.as_ref().is_some_and(|state| state.is_broadcasting)
    }

    pub(super) fn pop(&self) -> Option<&MessagePopState> {
        self.state.as_ref()?.pop.as_ref()
    }

    pub(super) fn consumers(&self) -> ConsumerKind {
        match &self.offline {
            Some(reason) => ConsumerKind::Offline(reason.clone()),
            None if self.connection.consume_type == Some(ConsumeType::ConsumeActively) => {
                ConsumerKind::Active
            }
            None if self.is_broadcasting() => ConsumerKind::Broadcasting,
            None => ConsumerKind::Passive,
        }
    }

    pub(super) fn subscription(&self, topic: &str) -> Option<GroupSubscription> {
        let connected = self.connection.subscription_table.get(topic);
        let connected = connected
            .map(|data| GroupSubscription { is_sql: !data.is_tag(), expression: data.sub_string.clone() });
        connected.or_else(|| self.state.as_ref()?.subscription.clone())
    }

    /// Whether the group's filter matches the message; `None` if the filter is unknown. The broker's result for the
    /// group's last pop takes precedence.
    pub(super) fn filter_matches(&self, message: &MessageExt) -> Option<bool> {
        let popped = self.pop().and_then(|pop| pop.filter_matches);
        let Some(GroupSubscription { is_sql, expression }) = self.subscription(&message.topic) else {
            return popped;
        };
        if is_sql {
            // Values that cannot be compared do not match, as in the broker.
            let matches = |filter: Expression| filter.matches(message.properties.iter()).unwrap_or(false);
            return popped.or_else(|| Expression::parse(&expression).ok().map(matches));
        }
        let Ok(tags) = TagExpression::parse(&expression) else { return popped };
        let tag = message.tags().unwrap_or_default();
        let matches = tags.is_all() || tags.tags.iter().any(|subscribed| subscribed == tag);
        // Consumers drop a message whose tag matches only by a hash collision.
        let collides = !matches && tags.matches_code(protocol::tags::tags_code(tag));
        Some(!collides && popped.unwrap_or(matches))
    }
}
