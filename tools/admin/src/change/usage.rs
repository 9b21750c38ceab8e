//! Asks the brokers whether a change would harm a client or a message (docs/adr/0115-the-broker-judges-harm.md).
//!
//! Always true: if a broker does not tell, the change needs a confirmation too.

use std::ops::Range;

use diagnostics::{USAGE, USAGE_SCAN_ID, Usage, UsageQuery};
use futures_util::{StreamExt, stream};
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use runtime::Runtime;

use super::Kind;
use super::deletion::position_of;
use super::plan::Warning;
use super::targets::Master;
use crate::doctor::words::{one_line, several};
use crate::error::AdminError;
use crate::session::Session;
use crate::{signatures, topics};

/// A topic is in use for so long after a send.
const IN_USE_FOR_MS: i64 = 60_000;
/// So many risks are examined at a time.
const RISKS_MAX: usize = 6;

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
    DeletedOffsets {
        group: String,
        topic: String,
        master: Master,
    },
    /// A user or some of its passwords end at these masters.
    Signatures {
        user: String,
        ended: signatures::Ended,
        addresses: Vec<String>,
        /// The broker names without a master.
        down: Vec<String>,
    },
}

/// A warning for each risk that would do harm.
pub(super) async fn warnings(session: &Session, risks: &[Risk]) -> Vec<Warning> {
    // Each broker scans its waiting messages once for all risks.
    let scan_id = Runtime::system().random();
    let examined = Vec::from_iter(risks.iter().map(|risk| risk.warning(session, scan_id)));
    let found: Vec<Option<Warning>> = stream::iter(examined).buffered(RISKS_MAX).collect().await;
    found.into_iter().flatten().collect()
}

/// What a change of a topic or consumer group would cost at one broker. Calls with the same `scan_id` share one count of the
/// waiting messages.
pub(crate) async fn usage_at(
    session: &Session,
    address: &str,
    kind: Kind,
    name: &str,
    query: &UsageQuery,
    scan_id: Option<u64>,
) -> Result<Usage, AdminError> {
    let mut request = match kind {
        Kind::Topic => RemotingCommand::request(RequestCode::QueryTopicConsumeByWho).with_ext("topic", name),
        _ => RemotingCommand::request(RequestCode::QueryTopicsByConsumer).with_ext("group", name),
    };
    if let Some(id) = scan_id {
        request.ext_fields.insert(USAGE_SCAN_ID, &id.to_string());
    }
    let response =
        session.ask(address, request.with_ext(USAGE, &serde_json::json!(query).to_string())).await?;
    let usage = response.ext_fields.get(USAGE).and_then(|_| serde_json::from_slice(&response.body).ok());
    usage.ok_or_else(|| AdminError::EffectUnknown {
        reason: format!("{address} does not report it: only Trireme's brokers do"),
    })
}

impl Risk {
    async fn warning(&self, session: &Session, scan_id: u64) -> Option<Warning> {
        let (subject, harms) = match self {
            Self::HiddenQueues { topic, master, queues } => {
                let Range { start, end } = queues;
                let query = UsageQuery::HiddenQueues(start.unsigned_abs()..end.unsigned_abs());
                (
                    format!("topic {topic} on {} goes from {end} to {start} readable queues", master.broker),
                    usage_at(session, &master.address, Kind::Topic, topic, &query, Some(scan_id))
                        .await
                        .map(Harms::of_hiding),
                )
            }
            Self::MovedKeys { topic, addresses, before, after, is_pause } => (
                format!("the ordered topic {topic} goes from {before} to {after} writable queues"),
                moved(session, topic, addresses, *is_pause).await,
            ),
            Self::DeletedTopic { topic, master } => (
                format!("{} on {} would be deleted", Kind::Topic.what(topic), master.broker),
                usage_at(session, &master.address, Kind::Topic, topic, &UsageQuery::Deletion, Some(scan_id))
                    .await
                    .map(Harms::of_topic),
            ),
            Self::DeletedGroup { group, master } => (
                format!("{} on {} would be deleted", Kind::Group.what(group), master.broker),
                usage_at(session, &master.address, Kind::Group, group, &UsageQuery::Deletion, Some(scan_id))
                    .await
                    .map(Harms::of_group),
            ),
            Self::DeletedOffsets { group, topic, master } => (
                format!("{} on {} would be deleted", position_of(group, topic), master.broker),
                usage_at(session, &master.address, Kind::Topic, topic, &UsageQuery::Deletion, Some(scan_id))
                    .await
                    .map(|usage| Harms::of_offsets(&usage, group)),
            ),
            Self::Signatures { user, ended, addresses, down } => {
                let text = signatures::use_of(session, addresses, down, user, *ended).await?;
                // The age of a signature and the port of its client change all the time.
                let subject = text.replace(|sign: char| sign.is_ascii_digit(), "");
                return Some(Warning { subject, ..Warning::harm(text) });
            }
        };
        match harms {
            Ok(Harms { texts, .. }) if texts.is_empty() => None,
            Ok(Harms { texts, messages, has_consumers }) => {
                let warning = Warning::harm(format!("{subject}, and {}", texts.join(", and ")));
                Some(Warning { subject, messages, has_consumers, ..warning })
            }
            Err(error) => {
                session.take_denial();
                let subject = format!("{subject}, and its use is unknown");
                Some(Warning { subject: subject.clone(), ..Warning::harm(format!("{subject} ({error})")) })
            }
        }
    }
}

/// What one change costs at one broker name.
#[derive(Debug, Default)]
struct Harms {
    texts: Vec<String>,
    /// The sum of the messages that the texts count.
    messages: u64,
    has_consumers: bool,
}

impl Harms {
    fn of_hiding(usage: Usage) -> Self {
        let mut harms = Self::of_waiting(&usage, "delayed message");
        let advice = "To have them consumed, lower only the write queues until the lag is 0";
        let unread = harms.unread(&usage);
        harms.texts.extend(unread.map(|counts| format!("this hides {counts}. {advice}")));
        harms
    }

    fn of_topic(usage: Usage) -> Self {
        let mut harms = Self::of_waiting(&usage, "delayed message");
        let unread = harms.unread(&usage);
        harms.texts.extend(unread.map(|counts| format!("it has {counts}")));
        if usage.last_send_ago_ms.is_some_and(|ms| ms < IN_USE_FOR_MS) {
            harms.texts.push("it took a message in the last minute".to_owned());
        }
        harms
            .texts
            .extend(usage.consumers.keys().map(|group| format!("group {group} has a connected consumer")));
        Self { has_consumers: !usage.consumers.is_empty(), ..harms }
    }

    fn of_group(usage: Usage) -> Self {
        let mut harms = Self::of_waiting(&usage, "delayed retry message");
        harms.count(usage.unread.values().sum(), "unread message");
        harms.count(usage.retries, "due retry message");
        harms.count(usage.dead_letters, "open dead letter");
        for ids in usage.consumers.values() {
            let count = several(ids.len(), "connected consumer");
            let first = one_line(ids.first().map_or("", String::as_str));
            harms.texts.push(format!("it has {count} ({first}), whose next request may create it again"));
        }
        Self { has_consumers: !usage.consumers.is_empty(), ..harms }
    }

    /// `usage` is that of the whole topic.
    fn of_offsets(usage: &Usage, group: &str) -> Self {
        let mut harms = Self { has_consumers: usage.consumers.contains_key(group), ..Self::default() };
        harms.count(usage.unread.get(group).copied().unwrap_or(0), "unread message");
        harms
            .texts
            .extend(harms.has_consumers.then(|| "a connected consumer subscribes to the topic".to_owned()));
        harms
    }

    fn of_waiting(usage: &Usage, noun: &str) -> Self {
        let mut harms = Self::default();
        harms.count(usage.delayed, noun);
        harms.count(usage.transactions, "open transaction");
        if usage.is_partial {
            harms.texts.push(format!("the broker could not search all {noun}s in time"));
        }
        harms
    }

    fn count(&mut self, messages: u64, noun: &str) {
        self.messages += messages;
        self.texts.extend((messages > 0).then(|| format!("it has {}", several(messages, noun))));
    }

    /// Adds a topic's unread messages to the sum, and returns them in words.
    fn unread(&mut self, Usage { unread, unclaimed, .. }: &Usage) -> Option<String> {
        self.messages += unread.values().sum::<u64>() + unclaimed;
        let lagging = unread.iter().filter(|(_, lag)| **lag > 0);
        let of_groups =
            lagging.map(|(group, lag)| format!("{} of group {group}", several(*lag, "unread message")));
        let counts =
            Vec::from_iter(of_groups.chain((*unclaimed > 0).then(|| several(*unclaimed, "unread message"))));
        (!counts.is_empty()).then(|| counts.join(", "))
    }
}

/// A topic that has never had a message has no keys.
async fn moved(
    session: &Session,
    topic: &str,
    changed: &[String],
    is_pause: bool,
) -> Result<Harms, AdminError> {
    let routed = session.brokers_of(topic).await.unwrap_or_default();
    let others = Vec::from_iter(routed.into_values().filter(|address| !changed.contains(address)));
    if is_pause && others.is_empty() {
        return Ok(Harms::default());
    }
    for address in changed.iter().chain(&others) {
        let queues = match topics::stats_at(session, address, topic).await {
            Err(error) if error.is(ResponseCode::TopicNotExist) => continue,
            stats => stats?.offset_table,
        };
        if queues.values().any(|ends| ends.max_offset > 0) {
            let harm =
                "its keys move to other queues, so a message may overtake an unread one of the same key";
            return Ok(Harms { texts: vec![harm.to_owned()], ..Harms::default() });
        }
    }
    Ok(Harms::default())
}
