//! GET_UNDELIVERED: counts everything that this broker name can still deliver
//! (docs/design/membership.md#draining-a-name).
//!
//! Invariant: unlike those of GET_DIAGNOSTICS, the counts come from a confirmed leader, and are neither capped nor cached.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use diagnostics::{GroupLag, GroupsByTopic, UndeliveredMessages};
use protocol::{light_queue, topic};
use timer::TimerSnapshot;

use super::budgeted_reader::BudgetedReader;
use super::parked_transactions;
use super::progress::count_unconsumed;
use crate::admin::consumer_offsets::groups_by_topic;
use crate::admin::delayed_messages::{count_delayed_by_level, pending_by_delay_level};
use crate::admin::lite_lag;
use crate::admin::subscriber::{topics_of, unhandled_offsets};
use crate::log::LogError;
use crate::parts::BrokerParts;
use crate::request::{HandlerResult, Request, success, unsigned};

/// The most timers that are read to find the last one.
const TIMERS_READ_MAX: u64 = 10_000;

/// The request lists each topic's groups on other broker names, because an offline group may have no offsets here.
pub(super) async fn respond(parts: Arc<BrokerParts>, request: Request) -> HandlerResult {
    let remote_groups = groups_by_topic(&request)?;
    let timers_loaded_until = parts.scheduled.timer_progress.loaded_end_offset();
    let timers = parts.scheduled.timer_progress.snapshot().await?;
    let task_parts = Arc::clone(&parts);
    let count = move || count(&task_parts, &remote_groups, timers, timers_loaded_until);
    let counted =
        parts.pools.scans.run(request.caller.connection_id(), 0, count).await.map_err(|_| LogError::Busy)?;
    Ok(success().with_body(crate::state::encode(&counted)))
}

fn count(
    parts: &BrokerParts,
    remote_groups: &GroupsByTopic,
    timers: Option<(u64, TimerSnapshot)>,
    timers_loaded_until: u64,
) -> UndeliveredMessages {
    let (store, now_ms) = (&parts.store, parts.runtime.unix_ms());
    let mut broadcasting = super::consumers(parts, now_ms);
    broadcasting.retain(|_, members| {
        members.retain(|member| member.is_broadcasting);
        !members.is_empty()
    });
    let timers_unread = store.max_offset(topic::TIMER, 0).saturating_sub(timers_loaded_until);
    // A slow producer may still commit after a transaction check has rolled its transaction back.
    let slow_sender_grace = 2 * parts.config.get().broker.transaction_check_interval.duration();
    let parked = parked_transactions::summary(parts, &mut BudgetedReader::new(parts), now_ms);
    let mut all = UndeliveredMessages {
        permission: parts.config.get().broker.broker_permission,
        broadcasting,
        delayed: count_delayed_by_level(parts),
        timers: timers.as_ref().map_or(0, |(pending, _)| *pending) + timers_unread,
        last_due_in_ms: last_due_ms(parts, timers).map(|due_ms| due_ms.saturating_sub(now_ms)),
        transactions: parts.transaction.table.open_count()
            + parts.transaction.table.count_recent_rollbacks(slow_sender_grace),
        expired_transactions: parked.map_or(0, |parked| unsigned(parked.count)),
        ..UndeliveredMessages::default()
    };
    let lags =
        [light_lags(parts, remote_groups), lags(parts, remote_groups), lite_lags(parts), revive_lags(parts)]
            .concat();
    // The topics that some group consumes.
    let read: BTreeSet<&str> = lags.iter().map(|lag| lag.topic.as_str()).collect();
    for name in store.topics() {
        let messages = messages_in(parts, &name);
        if messages == 0 || topic::is_system(&name) || parts.metadata.topics.get(&name).is_none() {
            continue;
        }
        if let Some(group) = name.strip_prefix(topic::DLQ_PREFIX) {
            let open = store
                .queues_of(&name)
                .into_iter()
                .map(|queue| unhandled_offsets(parts, &name, queue.queue_id()));
            let open: u64 = open.map(|offsets| unsigned(offsets.end - offsets.start)).sum();
            all.dead_letters.extend((open > 0).then(|| (group.to_owned(), open)));
        } else if let (false, Some(group)) = (read.contains(&*name), name.strip_prefix(topic::RETRY_PREFIX)) {
            // The group stopped before it consumed its first retry, so it has no offset in its retry topic.
            all.lags.push(lag(parts, group, &name, messages));
        } else if !read.contains(&*name) {
            all.unread.insert(name.to_string(), messages);
        }
    }
    let light_queues = store.light().snapshot();
    let is_unread = |name: &str| light_queue::lite_topic_of(name).is_none() && !read.contains(name);
    let unread = light_queues.iter().filter(|(name, _)| is_unread(name));
    let unread: u64 = unread.map(|(name, queue)| queue.end.saturating_sub(store.min_offset(name, 0))).sum();
    all.unread.extend((unread > 0).then(|| ("%LMQ%*".to_owned(), unread)));
    all.lags.extend(lags.into_iter().filter(|lag| lag.messages > 0));
    let queues = store.topics().into_iter().flat_map(|name| store.queues_of(&name));
    all.stored = queues.map(|queue| queue.max_offset()).sum();
    all
}

fn messages_in(parts: &BrokerParts, name: &str) -> u64 {
    let queues = parts.store.queues_of(name).into_iter();
    queues
        .map(|queue| queue.max_offset().saturating_sub(parts.store.min_offset(name, queue.queue_id())))
        .sum()
}

fn lag(parts: &BrokerParts, group: &str, topic: &str, messages: u64) -> GroupLag {
    let is_online = parts.clients.connected.read().consumer_group(group).is_some();
    GroupLag { group: group.to_owned(), topic: topic.to_owned(), messages, is_online }
}

/// The lags of groups that pull or pop.
fn lags(parts: &BrokerParts, remote_groups: &GroupsByTopic) -> Vec<GroupLag> {
    let (names, mut groups) = (parts.metadata.groups.read().names(), remote_groups.clone());
    for group in names {
        for name in topics_of(parts, &group) {
            groups.entry(name).or_default().insert(group.clone());
        }
    }
    let mut lags = Vec::new();
    for (name, groups) in groups.iter().filter(|(name, _)| !topic::is_internal(name)) {
        let Some(topic) = parts.metadata.topics.get(name) else { continue };
        let is_lite =
            |group: &str| parts.metadata.groups.get(group).is_some_and(|config| config.lite().is_some());
        let groups = groups.iter().filter(|group| !is_lite(group));
        lags.extend(groups.map(|group| {
            let has_offsets = remote_groups.get(name).is_some_and(|groups| groups.contains(group))
                || !parts.metadata.offsets.queue_offsets(group, name).is_empty();
            lag(parts, group, name, count_unconsumed(parts, group, Arc::clone(&topic), has_offsets))
        }));
    }
    lags
}

/// The lags of groups that pull light queues (RocketMQ's LMQ). Neither the group nor the queue needs a configuration.
fn light_lags(parts: &BrokerParts, remote_groups: &GroupsByTopic) -> Vec<GroupLag> {
    let remote = remote_groups
        .iter()
        .flat_map(|(name, groups)| groups.iter().map(move |group| ((group.clone(), name.clone()), None)));
    let local =
        parts.metadata.offsets.all().into_iter().map(|(key, offsets)| (key, offsets.get(&0).copied()));
    let offsets: BTreeMap<_, _> =
        remote.chain(local).filter(|((_, name), _)| light_queue::is_light(name)).collect();
    let lags = offsets.into_iter().map(|((group, name), offset)| {
        let (min, max) = (parts.store.min_offset(&name, 0), parts.store.max_offset(&name, 0));
        // An offset beyond the end belongs to an expired queue of this name.
        let offset = offset.map(unsigned).filter(|offset| *offset <= max);
        lag(parts, &group, &name, max.saturating_sub(offset.unwrap_or(0).max(min)))
    });
    lags.collect()
}

/// The lags in lite topics (light queues below a parent topic). Messages that no group reads yet (`unclaimed`) count too:
/// their consumer may be offline.
fn lite_lags(parts: &BrokerParts) -> Vec<GroupLag> {
    let recent = lite_lag::cached_lags(parts);
    let lags = if recent.values().any(|lag| lag.messages + lag.unclaimed > 0) {
        recent
    } else {
        lite_lag::fresh_lags(parts)
    };
    let lags = lags.iter().map(|(group, lite)| GroupLag {
        is_online: parts.consume.lite.table.group_client_count(group) > 0,
        ..lag(parts, group, &lite.parent, lite.messages + lite.unclaimed)
    });
    lags.collect()
}

/// The unread records of the revive log that RocketMQ left in this store. Each may stand for unacked popped messages.
fn revive_lags(parts: &BrokerParts) -> Vec<GroupLag> {
    let names = parts.store.topics().into_iter().filter(|name| name.starts_with(topic::REVIVE_PREFIX));
    let lags = names.map(|name| {
        let remaining = parts.store.queues_of(&name).into_iter().map(|queue| {
            let done = parts.metadata.offsets.get(topic::REVIVE_GROUP, &name, queue.queue_id());
            let next = done.map_or(0, |done| unsigned(done.saturating_add(1)));
            queue.max_offset().saturating_sub(next.max(queue.min_offset()))
        });
        GroupLag { is_online: true, ..lag(parts, topic::REVIVE_GROUP, &name, remaining.sum()) }
    });
    lags.collect()
}

fn last_due_ms(parts: &BrokerParts, timers: Option<(u64, TimerSnapshot)>) -> Option<i64> {
    let last_timer_ms = match timers {
        Some((pending, _)) if pending > TIMERS_READ_MAX => return None,
        timers => timers.and_then(|(_, timers)| timers.last()).map(|timer| timer.due_ms),
    };
    // The consume queue stores the due time in the tag hash field.
    let units = pending_by_delay_level(parts)
        .filter_map(|(_, queue, mut pending)| queue.unit(pending.next_back()?).ok()?);
    units.map(|unit| unit.tags_code).max().max(last_timer_ms)
}
