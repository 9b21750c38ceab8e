//! Reconstructs a message's history: when and where it was stored, and what each consumer group has done with it.
//!
//! It needs no client-side tracing. Its sources are the consumer offsets, GET_MESSAGE_STATES where supported, and the
//! message's copies: the records with its unique key in the half message, delay, retry and dead letter topics.
//!
//! Invariant: offsets are read before copies. A broker stores a retry or a dead letter before the offset moves past the
//! message, so a failed message never counts as consumed. A failed read makes a state unknown, with the reason.

mod copies;
mod display;
mod group_facts;
mod group_state;
mod lookup;
mod origin;
mod redelivery;

use std::collections::BTreeMap;

use jiff::tz::TimeZone;
use protocol::header::QueryMessageRequestHeader;
use protocol::message::MessageExt;
use protocol::message_id::OffsetMessageId;
use serde::Serialize;

use self::copies::ClusterBrokers;
use self::group_facts::GroupFacts;
pub use self::lookup::for_each_pending;
use self::origin::MessageOrigin;
pub use self::origin::{is_half_or_delayed, original_topic};
pub(crate) use self::redelivery::RedeliveryPlan;
pub use self::redelivery::{Redelivery, redeliver};
use crate::concurrency::call_all;
use crate::error::AdminError;
use crate::key_search::{SearchCursor, StoreLocation};
use crate::messages::LocatedMessage;
use crate::session::Session;

/// What happened to one message.
#[derive(Debug, Clone, Serialize)]
pub struct MessageHistory {
    /// The message id that the producer assigned.
    pub id: String,
    /// The topic that the message was sent to.
    pub topic: String,
    /// Whether consumers can see the message.
    pub status: MessageStatus,
    /// The status in words, with its evidence.
    pub detail: String,
    /// When a delayed message is due.
    pub due_ms: Option<i64>,
    /// The stored copies, oldest first. Only each group's last retry is listed.
    pub records: Vec<MessageCopy>,
    /// The groups that consume the message's topic.
    pub groups: Vec<GroupMessageHistory>,
    #[serde(skip)]
    zone: TimeZone,
}

/// Whether consumers can see a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MessageStatus {
    /// The message is in its topic.
    Stored,
    /// The transaction is neither committed nor rolled back.
    TransactionOpen,
    /// The transaction was committed, so the message is in its topic.
    Committed,
    /// The transaction was rolled back.
    RolledBack,
    /// The message awaits its delay level or delivery time.
    Delayed,
    /// The producer recalled the message before it was due.
    Recalled,
    /// The status cannot be determined.
    Unknown,
}

/// One stored copy of a message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct MessageCopy {
    /// What the copy is for, such as `half message` or `dead letter of billing`.
    pub role: String,
    /// The topic that holds it.
    pub topic: String,
    /// The broker's name.
    pub broker: String,
    /// The queue id.
    pub queue: i32,
    /// The queue offset.
    pub offset: u64,
    /// The offset message id.
    pub offset_id: String,
    /// The store time.
    pub stored_ms: i64,
}

/// What one consumer group has done with a message.
#[derive(Debug, Clone, Serialize)]
pub struct GroupMessageHistory {
    /// The group's name.
    pub group: String,
    /// The message's state in this group.
    pub state: ConsumptionState,
    /// The number of the current or next delivery attempt, from 1. For a dead letter, the number of the last attempt.
    pub attempt: Option<u32>,
    /// The evidence, or why the state is unknown.
    pub detail: String,
    /// The number of unconsumed messages before this one in its queue; `None` once the group is past it.
    pub ahead: Option<i64>,
    /// The number of connected consumers.
    pub members: usize,
    /// How the group consumes.
    #[serde(skip)]
    pub consumers: ConsumerKind,
}

/// The state of a message in one group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ConsumptionState {
    /// The message has not been delivered yet.
    Waiting,
    /// The group's filter excludes the message.
    Filtered,
    /// The first delivery is unacknowledged.
    InFlight,
    /// An attempt has failed, and another is in flight or follows.
    Retrying,
    /// The message is in the group's dead letter queue.
    DeadLettered,
    /// The group's offset is past the message, which has no pending retry and no dead letter.
    Consumed,
    /// Like `Consumed`, but the broker does not know the group's filter.
    ConsumedOrFiltered,
    /// The state cannot be determined.
    Unknown,
}

/// The kind of a group's connected consumers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConsumerKind {
    /// No consumer is connected. Holds the broker's error text.
    Offline(String),
    /// Pull consumers or simple consumers: RocketMQ's `CONSUME_ACTIVELY`.
    Active,
    /// Every consumer gets every message.
    Broadcasting,
    /// Push consumers (RocketMQ's `CONSUME_PASSIVELY`), or consumers of an unknown kind.
    Passive,
}

/// The history of the message with this id: an offset message id, a unique key, or a 5.x client's id. Without a topic,
/// all topics are searched.
pub async fn by_id(session: &Session, topic: Option<&str>, id: &str) -> Result<MessageHistory, AdminError> {
    for_message(session, &find(session, topic, id).await?).await
}

/// The message with this id, also while it is a half message or delayed.
pub async fn find(session: &Session, topic: Option<&str>, id: &str) -> Result<LocatedMessage, AdminError> {
    lookup::find(session, topic, id.trim()).await
}

/// The history of a message, given any of its copies.
pub async fn for_message(session: &Session, found: &LocatedMessage) -> Result<MessageHistory, AdminError> {
    let mut brokers = ClusterBrokers::for_message(session, found).await?;
    let mut origin = MessageOrigin::resolve(&mut brokers, found).await?;
    let subjects = consumed_copy_by_group(&brokers, &origin, found).await?;
    let mut records = origin.records.clone();
    let groups = if let Some(visible) = &origin.visible {
        let (mut groups, mut follow_ups) = evaluate_groups(&brokers, &origin, visible, subjects).await;
        records.append(&mut follow_ups);
        if visible.message.topic == origin.topic && brokers.is_removed_from_queue(visible).await {
            origin.detail = format!("it reached its topic, but {}", group_state::REMOVED_FROM_QUEUE_TEXT);
            groups.iter_mut().for_each(group_state::invalidate_offset_state);
        }
        groups
    } else {
        subjects
            .into_keys()
            .filter_map(|group| group_state::for_hidden_message(group, origin.status))
            .collect()
    };
    records.sort_by(|one, other| (one.stored_ms, &one.offset_id).cmp(&(other.stored_ms, &other.offset_id)));
    records.dedup_by(|one, other| one.offset_id == other.offset_id);
    let MessageOrigin { topic, status, detail, due_ms, .. } = origin;
    let (id, zone) = (found.message.message_id(), session.zone.clone());
    Ok(MessageHistory { id, topic, status, detail, due_ms, records, groups, zone })
}

/// Like [`query_each`](crate::messages::query_each), for messages stored after `first`, such as its traces. The broker
/// may skip older ones.
pub async fn query_since(
    session: &Session,
    first: Option<&MessageCopy>,
    broker: &str,
    address: &str,
    header: &QueryMessageRequestHeader,
    on_message: impl FnMut(MessageExt),
) -> Result<(), AdminError> {
    let mut cursor = SearchCursor::new(broker, address, &header.topic, &header.key);
    cursor.header = header.clone();
    if let Some(first) = first
        && let Ok(id) = OffsetMessageId::parse(&first.offset_id)
    {
        cursor = cursor.since(StoreLocation {
            broker: &first.broker,
            position: id.physical_offset,
            time_ms: first.stored_ms,
        });
    }
    cursor.for_each(session, false, on_message).await
}

/// Maps each consumer group to the copy that it consumes: the one in the message's topic, or else the dead letter `found`.
async fn consumed_copy_by_group<'a>(
    brokers: &ClusterBrokers<'_>,
    origin: &'a MessageOrigin,
    found: &'a LocatedMessage,
) -> Result<BTreeMap<String, &'a LocatedMessage>, AdminError> {
    let subject = origin.visible.as_ref().unwrap_or(found);
    let topic = if origin.visible.is_some() { &subject.message.topic } else { &origin.topic };
    let mut subjects: BTreeMap<_, _> =
        brokers.groups_of_topic(topic).await?.into_iter().map(|group| (group, subject)).collect();
    if protocol::topic::is_dlq(&found.message.topic) {
        for group in brokers.groups_of_topic(&found.message.topic).await? {
            subjects.entry(group).or_insert(found);
        }
    }
    Ok(subjects)
}

/// The state in each group, and the records of each group's dead letters and last retry.
async fn evaluate_groups(
    brokers: &ClusterBrokers<'_>,
    origin: &MessageOrigin,
    visible: &LocatedMessage,
    subjects: BTreeMap<String, &LocatedMessage>,
) -> (Vec<GroupMessageHistory>, Vec<MessageCopy>) {
    let subjects: Vec<(String, &LocatedMessage)> = subjects.into_iter().collect();
    let facts = call_all(&subjects, |(group, subject)| GroupFacts::read(brokers, group, subject)).await;
    let scheduled = brokers.copies(protocol::topic::SCHEDULE, visible).await;
    let results = call_all(subjects.iter().zip(facts), |((group, subject), facts)| {
        let scheduled = &scheduled;
        async move {
            let unknown = |error: &AdminError| (group_state::unknown(group, error), Vec::new());
            let (facts, scheduled) = match (&facts, scheduled) {
                (Ok(facts), Ok(scheduled)) => (facts, scheduled),
                (Err(error), _) | (_, Err(error)) => return unknown(error),
            };
            match facts.follow_up(brokers, origin, subject, scheduled).await {
                Ok(follow_up) => {
                    let history = group_state::evaluate(subject, facts, follow_up.as_ref(), &origin.gaps);
                    (history, follow_up.map(|follow_up| follow_up.records).unwrap_or_default())
                }
                Err(error) => unknown(&error),
            }
        }
    });
    let (groups, records): (Vec<_>, Vec<_>) = results.await.into_iter().unzip();
    (groups, records.into_iter().flatten().collect())
}
