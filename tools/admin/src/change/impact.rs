//! Queries the brokers for a change's impact on clients and messages (docs/adr/0115-the-broker-judges-harm.md).
//!
//! Invariant: an unknown impact also requires a confirmation. The console's `zh.js` and `form.js` match the texts here.

use std::ops::Range;

use diagnostics::{ResourceUsage, USAGE, USAGE_SCAN_ID, UsageQuery};
use futures_util::{StreamExt, stream};
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use runtime::Runtime;

use super::ResourceKind;
use super::plan::PlanWarning;
use super::plan_builder::deletion::offsets_label;
use super::targets::TargetMaster;
use crate::doctor::formatting::{one_line, pluralize};
use crate::error::AdminError;
use crate::session::Session;
use crate::{signatures, topics};

/// How long after a send a topic counts as in use.
const IN_USE_WINDOW_MS: i64 = 60_000;
const RISK_CHECK_CONCURRENCY: usize = 6;

/// A part of a plan that has an impact only if its resource is in use.
#[derive(Debug)]
pub(super) enum ChangeRisk {
    /// Consumers can no longer read these queues.
    HiddenQueues {
        topic: String,
        master: TargetMaster,
        queues: Range<i32>,
    },
    /// An ordered topic's total of writable queues changes, which remaps keys. `is_pause` means that all queues become
    /// unwritable, or writable again.
    MovedKeys {
        topic: String,
        addresses: Vec<String>,
        before: i32,
        after: i32,
        is_pause: bool,
    },
    DeletedTopic {
        topic: String,
        master: TargetMaster,
    },
    DeletedGroup {
        group: String,
        master: TargetMaster,
    },
    DeletedOffsets {
        group: String,
        topic: String,
        master: TargetMaster,
    },
    /// A user or some of its passwords are revoked at these masters.
    RevokedCredentials {
        user: String,
        revoked: signatures::Revocation,
        addresses: Vec<String>,
        /// The broker names without a master.
        down: Vec<String>,
    },
}

pub(super) async fn assess_risks(session: &Session, risks: &[ChangeRisk]) -> Vec<PlanWarning> {
    // A shared id lets each broker scan its pending (delayed and half) messages once for all risks.
    let scan_id = Runtime::system().random();
    let checks = Vec::from_iter(risks.iter().map(|risk| risk.assess(session, scan_id)));
    let warnings: Vec<Option<PlanWarning>> =
        stream::iter(checks).buffered(RISK_CHECK_CONCURRENCY).collect().await;
    warnings.into_iter().flatten().collect()
}

/// Fetches the usage of a topic or consumer group from one broker. Calls with the same `scan_id` share one scan of the
/// pending messages.
pub(crate) async fn fetch_usage(
    session: &Session,
    address: &str,
    kind: ResourceKind,
    name: &str,
    query: &UsageQuery,
    scan_id: Option<u64>,
) -> Result<ResourceUsage, AdminError> {
    let mut request = match kind {
        ResourceKind::Topic => {
            RemotingCommand::request(RequestCode::QueryTopicConsumeByWho).with_ext("topic", name)
        }
        _ => RemotingCommand::request(RequestCode::QueryTopicsByConsumer).with_ext("group", name),
    };
    if let Some(id) = scan_id {
        request.ext_fields.insert(USAGE_SCAN_ID, &id.to_string());
    }
    let response =
        session.call(address, request.with_ext(USAGE, &serde_json::json!(query).to_string())).await?;
    let usage = response.ext_fields.get(USAGE).and_then(|_| serde_json::from_slice(&response.body).ok());
    usage.ok_or_else(|| AdminError::ImpactUnknown {
        reason: format!("{address} does not report it: only Trireme's brokers do"),
    })
}

impl ChangeRisk {
    async fn assess(&self, session: &Session, scan_id: u64) -> Option<PlanWarning> {
        let (subject, impact) = match self {
            Self::HiddenQueues { topic, master, queues } => {
                let Range { start, end } = queues;
                let query = UsageQuery::HiddenQueues(start.unsigned_abs()..end.unsigned_abs());
                (
                    format!("topic {topic} on {} goes from {end} to {start} readable queues", master.broker),
                    fetch_usage(session, &master.address, ResourceKind::Topic, topic, &query, Some(scan_id))
                        .await
                        .map(Impact::for_hidden_queues),
                )
            }
            Self::MovedKeys { topic, addresses, before, after, is_pause } => (
                format!("the ordered topic {topic} goes from {before} to {after} writable queues"),
                moved_keys_impact(session, topic, addresses, *is_pause).await,
            ),
            Self::DeletedTopic { topic, master } => (
                format!("{} on {} would be deleted", ResourceKind::Topic.label(topic), master.broker),
                fetch_usage(
                    session,
                    &master.address,
                    ResourceKind::Topic,
                    topic,
                    &UsageQuery::Deletion,
                    Some(scan_id),
                )
                .await
                .map(Impact::for_deleted_topic),
            ),
            Self::DeletedGroup { group, master } => (
                format!("{} on {} would be deleted", ResourceKind::Group.label(group), master.broker),
                fetch_usage(
                    session,
                    &master.address,
                    ResourceKind::Group,
                    group,
                    &UsageQuery::Deletion,
                    Some(scan_id),
                )
                .await
                .map(Impact::for_deleted_group),
            ),
            Self::DeletedOffsets { group, topic, master } => (
                format!("{} on {} would be deleted", offsets_label(group, topic), master.broker),
                fetch_usage(
                    session,
                    &master.address,
                    ResourceKind::Topic,
                    topic,
                    &UsageQuery::Deletion,
                    Some(scan_id),
                )
                .await
                .map(|usage| Impact::for_deleted_offsets(&usage, group)),
            ),
            Self::RevokedCredentials { user, revoked, addresses, down } => {
                let text =
                    signatures::credentials_in_use_reason(session, addresses, down, user, *revoked).await?;
                // The subject identifies the warning across runs, so strip the digits: signature ages and client ports vary.
                let subject = text.replace(|ch: char| ch.is_ascii_digit(), "");
                return Some(PlanWarning { subject, ..PlanWarning::blocking(text) });
            }
        };
        match impact {
            Ok(Impact { texts, .. }) if texts.is_empty() => None,
            Ok(Impact { texts, messages, has_consumers }) => {
                let warning = PlanWarning::blocking(format!("{subject}, and {}", texts.join(", and ")));
                Some(PlanWarning { subject, messages, has_consumers, ..warning })
            }
            Err(error) => {
                session.take_denial();
                let subject = format!("{subject}, and its use is unknown");
                Some(PlanWarning {
                    subject: subject.clone(),
                    ..PlanWarning::blocking(format!("{subject} ({error})"))
                })
            }
        }
    }
}

#[derive(Debug, Default)]
struct Impact {
    texts: Vec<String>,
    /// The total of the message counts in `texts`.
    messages: u64,
    has_consumers: bool,
}

impl Impact {
    fn for_hidden_queues(usage: ResourceUsage) -> Self {
        let mut impact = Self::for_pending_messages(&usage, "delayed message");
        let advice = "To have them consumed, lower only the write queues until the lag is 0";
        let unread = impact.add_unread(&usage);
        impact.texts.extend(unread.map(|counts| format!("this hides {counts}. {advice}")));
        impact
    }

    fn for_deleted_topic(usage: ResourceUsage) -> Self {
        let mut impact = Self::for_pending_messages(&usage, "delayed message");
        let unread = impact.add_unread(&usage);
        impact.texts.extend(unread.map(|counts| format!("it has {counts}")));
        if usage.last_send_ago_ms.is_some_and(|ms| ms < IN_USE_WINDOW_MS) {
            impact.texts.push("it took a message in the last minute".to_owned());
        }
        impact
            .texts
            .extend(usage.consumers.keys().map(|group| format!("group {group} has a connected consumer")));
        Self { has_consumers: !usage.consumers.is_empty(), ..impact }
    }

    fn for_deleted_group(usage: ResourceUsage) -> Self {
        let mut impact = Self::for_pending_messages(&usage, "delayed retry message");
        impact.add_count(usage.unread.values().sum(), "unread message");
        impact.add_count(usage.retries, "due retry message");
        impact.add_count(usage.dead_letters, "open dead letter");
        for ids in usage.consumers.values() {
            let count = pluralize(ids.len(), "connected consumer");
            let first = one_line(ids.first().map_or("", String::as_str));
            impact.texts.push(format!("it has {count} ({first}), whose next request may create it again"));
        }
        Self { has_consumers: !usage.consumers.is_empty(), ..impact }
    }

    /// `usage` covers the whole topic.
    fn for_deleted_offsets(usage: &ResourceUsage, group: &str) -> Self {
        let mut impact = Self { has_consumers: usage.consumers.contains_key(group), ..Self::default() };
        impact.add_count(usage.unread.get(group).copied().unwrap_or(0), "unread message");
        impact
            .texts
            .extend(impact.has_consumers.then(|| "a connected consumer subscribes to the topic".to_owned()));
        impact
    }

    fn for_pending_messages(usage: &ResourceUsage, noun: &str) -> Self {
        let mut impact = Self::default();
        impact.add_count(usage.delayed, noun);
        impact.add_count(usage.transactions, "open transaction");
        if usage.is_partial {
            impact.texts.push(format!("the broker could not search all {noun}s in time"));
        }
        impact
    }

    fn add_count(&mut self, messages: u64, noun: &str) {
        self.messages += messages;
        self.texts.extend((messages > 0).then(|| format!("it has {}", pluralize(messages, noun))));
    }

    /// Adds a topic's unread messages to the total, and describes them. `unclaimed` are those that no consumer group reads.
    fn add_unread(&mut self, ResourceUsage { unread, unclaimed, .. }: &ResourceUsage) -> Option<String> {
        self.messages += unread.values().sum::<u64>() + unclaimed;
        let lagging = unread.iter().filter(|(_, lag)| **lag > 0);
        let by_group =
            lagging.map(|(group, lag)| format!("{} of group {group}", pluralize(*lag, "unread message")));
        let counts =
            Vec::from_iter(by_group.chain((*unclaimed > 0).then(|| pluralize(*unclaimed, "unread message"))));
        (!counts.is_empty()).then(|| counts.join(", "))
    }
}

/// The impact of remapping an ordered topic's keys: none if it has never had a message.
async fn moved_keys_impact(
    session: &Session,
    topic: &str,
    changed: &[String],
    is_pause: bool,
) -> Result<Impact, AdminError> {
    let routed = session.brokers_of_topic(topic).await.unwrap_or_default();
    let others = Vec::from_iter(routed.into_values().filter(|address| !changed.contains(address)));
    if is_pause && others.is_empty() {
        return Ok(Impact::default());
    }
    for address in changed.iter().chain(&others) {
        let queues = match topics::stats_at_broker(session, address, topic).await {
            Err(error) if error.has_code(ResponseCode::TopicNotExist) => continue,
            stats => stats?.offset_table,
        };
        if queues.values().any(|offsets| offsets.max_offset > 0) {
            let text =
                "its keys move to other queues, so a message may overtake an unread one of the same key";
            return Ok(Impact { texts: vec![text.to_owned()], ..Impact::default() });
        }
    }
    Ok(Impact::default())
}
