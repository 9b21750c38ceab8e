//! Reports the impact of a deletion, of fewer readable queues, or of resetting a lite group, which consumes the lite topics
//! below a parent topic (docs/adr/0115-the-broker-judges-harm.md). *Unclaimed* messages are those that no group reads yet.
//!
//! Invariant: pending (delayed and half) messages are counted before the queues, so that one that becomes due meanwhile is not
//! missed. An incomplete scan is flagged as partial.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use diagnostics::{ResourceUsage, USAGE, USAGE_SCAN_ID, UsageQuery};
use progress::GroupQueueOffsets;
use protocol::{light_queue, topic};
use store::TimeBoundary;

use super::lite_lag;
use super::pending_scan::{PendingScans, ScanRequest};
use super::subscriber::{Subscriber, unhandled_offsets};
use crate::error::BrokerError;
use crate::log::LogError;
use crate::parts::BrokerParts;
use crate::request::{HandlerResult, Request, read_in_pool, success, unsigned};

/// Shorter than the 10 s that a tool waits for the response.
const SCAN_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Debug, Clone)]
pub(super) enum UsageSubject {
    Topic(String),
    Group(String),
}

/// The context of requests with the field [`USAGE`], in which a tool describes a change to learn its impact.
#[derive(Clone)]
pub(super) struct UsageRequests {
    pub(super) parts: Arc<BrokerParts>,
    pub(super) scans: Arc<PendingScans>,
}

pub(super) async fn respond(
    service: UsageRequests,
    request: &Request,
    subject: UsageSubject,
) -> HandlerResult {
    let UsageRequests { parts, scans } = service;
    let query_text = request.command.ext_fields.get(USAGE).unwrap_or_default();
    let invalid = || BrokerError::Parameter {
        name: USAGE,
        value: query_text.chars().take(64).collect(),
        allowed: "a JSON query that applies to this kind of resource",
    };
    let (owner, deadline) = (request.caller.connection_id(), parts.runtime.now() + SCAN_TIMEOUT);
    let query = serde_json::from_str(query_text).map_err(|_| invalid())?;
    let id = request.command.ext_fields.get(USAGE_SCAN_ID).and_then(|id| id.parse().ok());
    let scan = ScanRequest { id, owner, deadline };
    let task_parts = Arc::clone(&parts);
    let usage = match (subject, query) {
        (UsageSubject::Topic(name), UsageQuery::Deletion) => {
            let pending = scans.usage_of(&parts, scan, &name).await?;
            let count = move || topic_deletion_usage(&task_parts, &name, pending);
            parts.pools.scans.run(owner, 0, count).await.map_err(|_| LogError::Busy)?
        }
        (UsageSubject::Topic(name), UsageQuery::HiddenQueues(ids)) => {
            // A pending message goes to another queue if its own is gone, so it becomes unreadable only if all queues do.
            let pending = if ids.start == 0 {
                scans.usage_of(&parts, scan, &name).await?
            } else {
                ResourceUsage::default()
            };
            let count = move || add_unread_messages(&task_parts, &name, &ids, pending);
            parts.pools.scans.run(owner, 0, count).await.map_err(|_| LogError::Busy)?
        }
        (UsageSubject::Group(name), UsageQuery::Deletion) => {
            let pending = scans.usage_of(&parts, scan, &topic::retry_topic(&name)).await?;
            let count = move || group_deletion_usage(&task_parts, &name, pending);
            parts.pools.scans.run(owner, 0, count).await.map_err(|_| LogError::Busy)?
        }
        (UsageSubject::Group(name), UsageQuery::LiteReset { topic, time_ms }) => {
            let count = move || lite_reset_usage(&task_parts, &name, &topic, time_ms, deadline);
            read_in_pool(&parts.pools.scans, owner, count).await?
        }
        _ => return Err(invalid()),
    };
    Ok(success().with_ext(USAGE, "true").with_body(crate::state::encode(&usage)))
}

fn topic_deletion_usage(parts: &BrokerParts, name: &str, pending: ResourceUsage) -> ResourceUsage {
    let mut usage = add_unread_messages(parts, name, &(0..u32::MAX), pending);
    let groups = parts.clients.connected.read().subscribed_groups(name);
    groups.iter().for_each(|group| add_consumers(parts, group, &mut usage));
    // Find the last send. Skip queues beyond the configured count, and those only in the object store: they are not recent.
    let configured = parts.metadata.topic_writer.find(name).map_or(0, |config| config.queues());
    let is_local = |id: &u32| {
        parts.store.find_queue(name, *id).is_none_or(|queue| queue.min_offset() < queue.max_offset())
    };
    let mut queues = non_empty_queues(parts, name);
    queues.retain(|id| *id < configured && is_local(id));
    let times = queues.into_iter().filter_map(|id| {
        parts.store.store_time(name, id, parts.store.max_offset(name, id).checked_sub(1)?).ok()?
    });
    usage.last_send_ago_ms = times.max().map(|ms| parts.runtime.unix_ms().saturating_sub(ms).max(0));
    usage
}

fn add_unread_messages(
    parts: &BrokerParts,
    name: &str,
    ids: &Range<u32>,
    mut usage: ResourceUsage,
) -> ResourceUsage {
    let mut queues = non_empty_queues(parts, name);
    queues.retain(|id| ids.contains(id));
    if queues.is_empty() {
        return usage;
    }
    let lite_lags = lite_lag::groups_by_parent(parts).contains_key(name).then(|| lite_lag::fresh_lags(parts));
    for (group, lag) in lite_lags.iter().flat_map(|lags| lags.iter()).filter(|(_, lag)| lag.parent == name) {
        usage.unread.insert(group.clone(), lag.messages + lag.unclaimed);
    }
    let mut groups = parts.clients.connected.read().subscribed_groups(name);
    groups.append(&mut parts.metadata.offsets.groups_of(name));
    groups.retain(|group| !usage.unread.contains_key(group));
    // Offsets of system groups and deleted groups count only if the topic has no other reader.
    let is_reader = parts.retention.pin.unread.reader_predicate();
    if !usage.unread.is_empty() || groups.iter().any(|group| is_reader(group, name)) {
        groups.retain(|group| is_reader(group, name));
    }
    for group in groups {
        let subscriber = Subscriber::new(parts, &group, name);
        let unread = queues.iter().map(|id| {
            // In a queue without an offset all messages count: consumers choose their initial offset.
            let (position, _) = subscriber.position_and_lag(*id);
            let position = GroupQueueOffsets { committed: position.committed.or(Some(0)), ..position };
            unsigned(position.lag(|| true).messages)
        });
        let unread = unread.sum();
        usage.unread.insert(group, unread);
    }
    if usage.unread.is_empty() {
        usage.unclaimed = queues.iter().map(|id| count_unhandled_messages(parts, name, *id)).sum();
    }
    usage
}

fn group_deletion_usage(parts: &BrokerParts, group: &str, mut usage: ResourceUsage) -> ResourceUsage {
    let (retries, dead_letters) = (topic::retry_topic(group), topic::dlq_topic(group));
    let mut unread = 0;
    for name in parts.metadata.offsets.consumed_topics(group).iter().filter(|name| **name != retries) {
        let Some(topic) = parts.metadata.topic_writer.find(name) else { continue };
        let subscriber = Subscriber::new(parts, group, name);
        for id in non_empty_queues(parts, name) {
            let (position, lag) = subscriber.position_and_lag(id);
            if id < topic.queues() || position.committed.is_some() {
                unread += unsigned(lag.messages);
            }
        }
    }
    if parts.metadata.groups.get(group).is_some_and(|config| config.lite().is_some()) {
        unread += lite_lag::fresh_lags(parts).get(group).map_or(0, |lag| lag.messages + lag.unclaimed);
    }
    usage.unread.insert(group.to_owned(), unread);
    let subscriber = Subscriber::new(parts, group, &retries);
    for id in non_empty_queues(parts, &retries) {
        usage.retries += unsigned(subscriber.position_and_lag(id).0.lag(|| true).messages);
    }
    for id in non_empty_queues(parts, &dead_letters) {
        usage.dead_letters += count_unhandled_messages(parts, &dead_letters, id);
    }
    add_consumers(parts, group, &mut usage);
    usage
}

/// Counts the messages that resetting a lite group would skip and redeliver, in its parent topic or in one lite topic.
fn lite_reset_usage(
    parts: &BrokerParts,
    group: &str,
    topic: &str,
    time_ms: i64,
    deadline: Instant,
) -> Result<ResourceUsage, BrokerError> {
    let mut usage = ResourceUsage::default();
    let Some(lite) = parts.metadata.groups.get(group).and_then(|config| config.lite().cloned()) else {
        return Ok(usage);
    };
    let mut skipped = 0;
    for (name, queue) in parts.store.light().snapshot().iter() {
        let Some((parent, lite_topic)) = light_queue::lite_topic_of(name) else { continue };
        if parent != lite.parent || (topic != parent && topic != name) {
            continue;
        }
        if parts.runtime.now() >= deadline {
            usage.is_partial = true;
            break;
        }
        let session = parts.consume.lite.table.session(group, lite_topic, Some(queue));
        if !lite.is_wildcard && !session.is_in_use() {
            continue;
        }
        let next = session.offset.unwrap_or(0).max(parts.store.min_offset(name, 0));
        let target = if queue.last_time_ms < time_ms {
            queue.end
        } else {
            parts.store.offset_by_time(name, 0, time_ms, TimeBoundary::Lower)?
        };
        skipped += target.saturating_sub(next);
        usage.repeated += next.saturating_sub(target);
    }
    usage.unread.insert(group.to_owned(), skipped);
    Ok(usage)
}

fn add_consumers(parts: &BrokerParts, group: &str, usage: &mut ResourceUsage) {
    let ids = parts.clients.connected.read().consumer_group(group).map(|members| members.client_ids());
    usage
        .consumers
        .extend(ids.filter(|ids| !ids.is_empty()).map(|ids| (group.to_owned(), Vec::from_iter(ids))));
}

/// The queues of a topic that have messages, including those beyond its current queue count.
fn non_empty_queues(parts: &BrokerParts, name: &str) -> Vec<u32> {
    let mut ids = Vec::from_iter(parts.store.queues_of(name).iter().map(|queue| queue.queue_id()));
    // A light queue has no consume queue, and a queue stored only in the object store may have none.
    ids.extend(0..parts.metadata.topic_writer.find(name).map_or(0, |config| config.queues()));
    ids.sort_unstable();
    ids.dedup();
    ids.retain(|id| parts.store.min_offset(name, *id) < parts.store.max_offset(name, *id));
    ids
}

/// Counts the messages of a queue, except dead letters that were resent or dismissed.
fn count_unhandled_messages(parts: &BrokerParts, name: &str, id: u32) -> u64 {
    let open = unhandled_offsets(parts, name, id);
    unsigned(open.end - open.start)
}
