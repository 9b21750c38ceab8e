//! Asks the brokers whether a change would harm a client or a message.
//!
//! Always true: if a broker does not tell, the change needs a confirmation too.

use std::collections::BTreeMap;
use std::ops::Range;

use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::body::{MessageQueue, OffsetWrapper, TopicOffset};
use protocol::{RemotingCommand, RequestCode, ResponseCode, light, topic};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::plan::Warning;
use super::targets::Master;
use crate::dead_letters::DeadLetters;
use crate::doctor::words::{one_line, several, span};
use crate::error::AdminError;
use crate::overlap::Lookups;
use crate::session::Session;
use crate::{groups, offsets, signatures, topics};

/// A topic is in use for so long after a send.
const IN_USE_FOR_MS: i64 = 60_000;
/// So many risks are examined at a time. A broker refuses more than 8 searches for delayed messages at once, from all its clients.
const RISKS_MAX: usize = 6;
/// So many queues of one topic are asked for at a time.
const CONCURRENT_MAX: usize = 16;
/// The search for hidden queues ends after so many that have never had a message.
const UNUSED_QUEUES_MAX: i32 = 16;

/// By queue id.
type Queues = BTreeMap<i32, TopicOffset>;

/// A part of a plan that does harm if its resource is in use.
#[derive(Debug)]
pub(super) enum Risk {
    /// Consumers can no longer read these queues.
    HiddenQueues {
        topic: String,
        master: Master,
        queues: Range<i32>,
    },
    /// The sum of an ordered topic's writable queues changes at these masters. A pause closes or reopens all of them.
    MovedKeys {
        topic: String,
        addresses: Vec<String>,
        before: i32,
        after: i32,
        is_pause: bool,
    },
    DeletedTopic {
        topic: String,
        master: Master,
    },
    DeletedGroup {
        group: String,
        master: Master,
    },
    /// A user or its former password ends at these masters.
    Signatures {
        user: String,
        is_former: bool,
        addresses: Vec<String>,
        /// The broker names without a master.
        down: Vec<String>,
    },
}

/// A warning for each risk that would do harm.
pub(super) async fn warnings(session: &Session, risks: &[Risk]) -> Vec<Warning> {
    let examined = Vec::from_iter(risks.iter().map(|risk| risk.warning(session)));
    let found: Vec<Option<String>> = stream::iter(examined).buffered(RISKS_MAX).collect().await;
    found.into_iter().flatten().map(|text| Warning { text, needs_confirmation: true }).collect()
}

impl Risk {
    async fn warning(&self, session: &Session) -> Option<String> {
        let (subject, harms) = match self {
            Self::HiddenQueues { topic, master, queues } => (
                format!(
                    "topic {topic} on {} goes from {} to {} readable queues",
                    master.broker, queues.end, queues.start
                ),
                hidden(session, &master.address, topic, queues).await,
            ),
            Self::MovedKeys { topic, addresses, before, after, is_pause } => (
                format!("the ordered topic {topic} goes from {before} to {after} writable queues"),
                moved(session, topic, addresses, *is_pause).await,
            ),
            Self::DeletedTopic { topic, master } => (
                format!("topic {topic} on {} would be deleted", master.broker),
                topic_use(session, &master.address, topic).await,
            ),
            Self::DeletedGroup { group, master } => (
                format!("consumer group {group} on {} would be deleted", master.broker),
                group_use(session, &master.address, group).await,
            ),
            Self::Signatures { user, is_former, addresses, down } => {
                return signatures::use_of(session, addresses, down, user, *is_former).await;
            }
        };
        match harms {
            Ok(harms) if harms.is_empty() => None,
            Ok(harms) => Some(format!("{subject}, and {}", harms.join(", and "))),
            Err(error) => {
                session.take_denial();
                Some(format!("{subject}, and its use is unknown ({error})"))
            }
        }
    }
}

async fn hidden(
    session: &Session,
    address: &str,
    topic: &str,
    ids: &Range<i32>,
) -> Result<Vec<String>, AdminError> {
    let mut queues = queues_at(session, address, topic).await?;
    // RocketMQ 4 reports only the write queues.
    let unreported = ids.start.max(end_of(&queues))..ids.end;
    queues.extend(used_queues(session, address, topic, unreported).await?);
    queues.retain(|id, _| ids.contains(id));
    let mut harms = Vec::new();
    // A message that has waited goes to another queue if its own is gone, so it is hidden only if all queues are.
    if ids.start == 0 {
        harms.extend(waiting(session, address, topic, "delayed messages").await?);
    }
    if queues.values().any(|ends| stored(ends) > 0) {
        let consuming = topics::consumed_at(session, address, topic).await?;
        let counts = unread(session, address, topic, &queues, &consuming).await?;
        let advice = "To have them consumed, lower only the write queues until the lag is 0";
        harms.extend(counts.map(|counts| format!("this hides {counts}. {advice}")));
    }
    Ok(harms)
}

/// A topic that has never had a message has no keys.
async fn moved(
    session: &Session,
    topic: &str,
    changed: &[String],
    is_pause: bool,
) -> Result<Vec<String>, AdminError> {
    let routed = session.brokers_of(topic).await.unwrap_or_default();
    let others = Vec::from_iter(routed.into_values().filter(|address| !changed.contains(address)));
    if is_pause && others.is_empty() {
        return Ok(Vec::new());
    }
    for address in changed.iter().chain(&others) {
        if queues_at(session, address, topic).await?.values().any(|ends| ends.max_offset > 0) {
            let harm =
                "its keys move to other queues, so a message may overtake an unread one of the same key";
            return Ok(vec![harm.to_owned()]);
        }
    }
    Ok(Vec::new())
}

async fn topic_use(session: &Session, address: &str, topic: &str) -> Result<Vec<String>, AdminError> {
    let queues = with_hidden_queues(session, address, topic).await?;
    let consuming = topics::consumed_at(session, address, topic).await?;
    let mut harms = Vec::new();
    harms.extend(
        unread(session, address, topic, &queues, &consuming).await?.map(|counts| format!("it has {counts}")),
    );
    harms.extend(waiting(session, address, topic, "delayed messages").await?);
    let last_send_ms =
        queues.values().filter(|ends| stored(ends) > 0).map(|ends| ends.last_update_timestamp).max();
    let age_ms = last_send_ms.map(|ms| jiff::Timestamp::now().as_millisecond().saturating_sub(ms).max(0));
    harms.extend(
        age_ms.filter(|ms| *ms < IN_USE_FOR_MS).map(|ms| format!("it took a message {} ago", span(ms))),
    );
    let mut lookups =
        Lookups::new(session, &consuming, |group| groups::connection_at(session, address, group));
    while let Some((group, members)) = lookups.next().await {
        if none_if(members, ResponseCode::ConsumerNotOnline)?.subscription_table.contains_key(topic) {
            harms.push(format!("group {group} has a connected consumer"));
        }
    }
    Ok(harms)
}

async fn group_use(session: &Session, address: &str, group: &str) -> Result<Vec<String>, AdminError> {
    let mut harms = Vec::new();
    let members =
        none_if(groups::connection_at(session, address, group).await, ResponseCode::ConsumerNotOnline)?;
    if let Some(first) = members.connection_set.first() {
        let count = several(members.connection_set.len(), "connected consumer");
        harms.push(format!(
            "it has {count} ({}), whose next request may create it again",
            one_line(&first.client_id)
        ));
    }
    let offsets = groups::stats_at(session, address, group, None).await?.offset_table;
    let lag: i64 = offsets.values().map(|offsets| offsets.lag().max(0)).sum();
    harms.extend((lag > 0).then(|| format!("it has {}", several(lag, "unread message"))));
    let retries = topic::retry_topic(group);
    // The lag lacks the retry topic until the group has an offset there.
    if offsets.keys().all(|queue| queue.topic != retries) {
        let due: i64 = queues_at(session, address, &retries).await?.values().map(stored).sum();
        harms.extend((due > 0).then(|| format!("it has {} to retry", several(due, "message"))));
    }
    harms.extend(waiting(session, address, &retries, "retries").await?);
    let queues = DeadLetters::at(session, address, group).await?;
    let open: i64 = queues.iter().map(|queue| queue.open.end - queue.open.start).sum();
    harms.extend((open > 0).then(|| format!("it has {}", several(open, "open dead letter"))));
    Ok(harms)
}

/// The unread messages in some queues, in words: those of each group, or all of a topic without groups.
async fn unread(
    session: &Session,
    address: &str,
    topic: &str,
    queues: &Queues,
    consuming: &[String],
) -> Result<Option<String>, AdminError> {
    let all: i64 = queues.values().map(stored).sum();
    if all == 0 || consuming.is_empty() {
        return Ok((all > 0).then(|| several(all, "unread message")));
    }
    let mut counts = Vec::new();
    let mut lookups =
        Lookups::new(session, consuming, |group| groups::stats_at(session, address, group, Some(topic)));
    while let Some((group, stats)) = lookups.next().await {
        let rows = stats?.offset_table;
        let mut rows = BTreeMap::from_iter(rows.into_iter().map(|(queue, row)| (queue.queue_id, row)));
        // A lite group has one row, which counts only the lite topics that it has subscribed to.
        if rows.keys().any(|id| *id < 0) {
            counts.push(format!("{} that lite group {group} may not have read", several(all, "message")));
            continue;
        }
        let mut lag = 0;
        for (id, ends) in queues.iter().filter(|(_, ends)| stored(ends) > 0) {
            // In a queue without an offset all messages count: the group's consumers choose where they begin.
            let behind = match rows.remove(id) {
                Some(row) => OffsetWrapper { counted_lag: None, ..row }.lag(),
                // Only the read queues have rows.
                None => {
                    let queue = MessageQueue::new(topic, "", *id);
                    ends.max_offset - offsets::consumed(session, address, group, &queue).await?.unwrap_or(0)
                }
            };
            lag += behind.clamp(0, stored(ends));
        }
        counts.extend((lag > 0).then(|| format!("{} of group {group}", several(lag, "unread message"))));
    }
    Ok((!counts.is_empty()).then(|| counts.join(", ")))
}

/// The response to `LIST_DELAYED_MESSAGES`, as far as a deletion needs it.
#[derive(Debug, Deserialize)]
struct Listing {
    messages: Vec<IgnoredAny>,
    is_partial: bool,
    #[serde(default)]
    has_transactions: bool,
}

/// The messages that wait for a topic, and that its deletion discards. RocketMQ neither lists nor discards them.
async fn waiting(
    session: &Session,
    address: &str,
    topic: &str,
    kind: &str,
) -> Result<Option<String>, AdminError> {
    let request = RemotingCommand::request(RequestCode::ListDelayedMessages)
        .with_ext("count", "1")
        .with_ext("topic", topic)
        .with_ext("transactions", "true");
    let response = match session.ask(address, request).await {
        Err(error) if error.is(ResponseCode::RequestCodeNotSupported) => return Ok(None),
        response => response?,
    };
    Ok(harm_of_waiting(&response.body, kind))
}

fn harm_of_waiting(body: &[u8], kind: &str) -> Option<String> {
    match serde_json::from_slice::<Listing>(body) {
        Ok(found) if !found.messages.is_empty() => Some(format!("it has {kind} that are not due yet")),
        Ok(found) if found.has_transactions => Some("it has open transactions".to_owned()),
        Ok(found) if !found.is_partial => None,
        _ => Some(format!("it may have {kind}, because the broker could not search all that wait")),
    }
}

/// The queues that the broker reports for a topic.
async fn queues_at(session: &Session, address: &str, topic: &str) -> Result<Queues, AdminError> {
    let stats = none_if(topics::stats_at(session, address, topic).await, ResponseCode::TopicNotExist)?;
    Ok(stats.offset_table.into_iter().map(|(queue, ends)| (queue.queue_id, ends)).collect())
}

/// The same, and the queues that the topic had before it was shrunk. No request lists those, so this asks for one after the other.
async fn with_hidden_queues(session: &Session, address: &str, topic: &str) -> Result<Queues, AdminError> {
    let mut queues = queues_at(session, address, topic).await?;
    // A light queue has only the id 0.
    if light::is_light(topic) {
        return Ok(queues);
    }
    loop {
        let next = end_of(&queues);
        let ids = next..topic::QUEUES_MAX.min(next + UNUSED_QUEUES_MAX);
        let found = used_queues(session, address, topic, ids).await?;
        if found.is_empty() {
            return Ok(queues);
        }
        queues.extend(found);
    }
}

/// Those of these queues that have ever had a message.
async fn used_queues(
    session: &Session,
    address: &str,
    topic: &str,
    ids: Range<i32>,
) -> Result<Queues, AdminError> {
    let asked = Vec::from_iter(ids.map(|id| used_queue(session, address, MessageQueue::new(topic, "", id))));
    let found: Vec<_> = stream::iter(asked).buffered(CONCURRENT_MAX).try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

async fn used_queue(
    session: &Session,
    address: &str,
    queue: MessageQueue,
) -> Result<Option<(i32, TopicOffset)>, AdminError> {
    // A broker refuses the queues of a static topic that it does not have.
    let max_offset = none_if(offsets::max(session, address, &queue).await, ResponseCode::NotLeaderForQueue)?;
    if max_offset <= 0 {
        return Ok(None);
    }
    let min_offset = offsets::min(session, address, &queue).await?.max(0);
    Ok(Some((queue.queue_id, TopicOffset { min_offset, max_offset, last_update_timestamp: 0 })))
}

/// The id after the last queue.
fn end_of(queues: &Queues) -> i32 {
    queues.last_key_value().map_or(0, |(id, _)| id + 1)
}

fn stored(ends: &TopicOffset) -> i64 {
    (ends.max_offset - ends.min_offset).max(0)
}

/// An empty body for the refusal that means "there is none".
fn none_if<B: Default>(response: Result<B, AdminError>, code: ResponseCode) -> Result<B, AdminError> {
    match response {
        Err(error) if error.is(code) => Ok(B::default()),
        response => response,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_search_shows_that_nothing_waits() {
        let harm = |body: &str| harm_of_waiting(body.as_bytes(), "retries");
        assert_eq!(harm(r#"{"messages":[],"is_partial":false}"#), None);
        for body in [r#"{"messages":[],"is_partial":true}"#, ""] {
            assert!(harm(body).unwrap().starts_with("it may have retries"), "{body}");
        }
    }
}
