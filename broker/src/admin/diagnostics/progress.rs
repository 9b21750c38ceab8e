//! Diagnostics of consumption: each group's position in each queue, how long it has stalled, and at which message.
//!
//! Message age alone cannot tell a stuck group from one that works through a backlog. So the leader samples the
//! offsets. A queue's stall time is the lesser of the time since its offset moved and the age of its next message.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use diagnostics::{
    GroupProgress, MessageFacts, QueueLag, RetriedMessage, TopicActivity, UnmatchedFilter, filter_text,
};
use progress::{ConsumerLag, GroupQueueOffsets, UNACKED_MAX};
use protocol::topic;
use store::{ConsumeQueueUnit, StoreError};

use super::budgeted_reader::BudgetedReader;
use super::retries::{FAILURES_MIN, retain_worst};
use crate::admin::subscriber::{Subscriber, topics_of};
use crate::clients::locks::LockQueue;
use crate::clients::{Subscription, SubscriptionFilter};
use crate::consume::pop::PopQueueView;
use crate::metadata::topic::Topic;
use crate::parts::BrokerParts;
use crate::request::{signed, signed_id, unsigned};
use crate::stats::StatName;
use crate::stats::history::{QueueHistory, SubscriptionHistory};

/// The most queues that are sampled, of all groups together.
const SAMPLED_MAX: usize = 500_000;
const QUEUES_MAX: usize = 30_000;
const SUBSCRIPTION_QUEUES_MAX: usize = 64;
const PROGRESS_MAX: usize = 30_000;
/// The interval between samples of the queue ends. A topic's "recent" messages span one to two intervals.
const END_SAMPLE_INTERVAL_MS: i64 = 120_000;
/// The next message of a queue is read only if it has stalled this long.
const STALLED_MIN_MS: i64 = 500;
/// The most messages per queue that a filter is tested on: by tag hash, and by reading the message.
const TAG_PROBES_MAX: i64 = 1_024;
const READ_PROBES_MAX: i64 = 32;
/// The most queues whose latest messages a filter is tested on.
const PROBED_QUEUES_MAX: usize = 16;

/// A consumer group's state in one topic.
struct SubscriptionView<'a> {
    parts: &'a BrokerParts,
    group: &'a str,
    topic: Arc<Topic>,
    subscription: Option<Arc<Subscription>>,
    positions: Vec<QueueCursor>,
}

/// A consumer group's position in one queue.
struct QueueCursor {
    queue: u32,
    min: i64,
    max: i64,
    /// The consumer offset, or else the initial offset.
    offset: i64,
    /// Whether `offset` is the group's own, and not the initial offset.
    is_stored: bool,
    lag: ConsumerLag,
    /// The group's unacked deliveries, if it has popped from the queue under this leader.
    popped: Option<PopQueueView>,
}

impl QueueCursor {
    fn start(&self) -> i64 {
        self.offset.clamp(self.min, self.max.max(self.min))
    }

    /// A counter that grows with each message that the group has finished. In an ordered queue it stops at the first unacked
    /// message, because the later ones may be redelivered.
    fn consumed(&self) -> i64 {
        let is_ordered = self.popped.as_ref().is_some_and(|popped| popped.is_ordered);
        if is_ordered { self.start() } else { self.max - self.lag.messages }
    }
}

/// Samples all groups. Called every ten seconds.
pub(crate) fn sample(parts: &BrokerParts) {
    let mut history = parts.stats.history.queues.lock();
    if parts.log.is_leader() {
        walk(parts, &mut history, |_, _, _| {});
    } else {
        *history = QueueHistory::default();
    }
}

/// Adds the progress of all groups and the activity of all topics.
pub(super) fn report(parts: &BrokerParts, messages: &mut MessageFacts) {
    let mut history = parts.stats.history.queues.lock();
    // Filter tests have their own read budget, so that they leave enough for the messages of stalled queues.
    let (mut reader, mut filter_reader, mut queues_left) =
        (BudgetedReader::new(parts), BudgetedReader::new(parts), QUEUES_MAX);
    let is_complete = walk(parts, &mut history, |view, history, now_ms| {
        let mut progress = view.progress(history, &mut reader, &mut filter_reader, now_ms);
        view.add_retries(&mut reader, &mut messages.retries);
        if progress.lag == 0 && progress.queues.is_empty() && topic::is_retry(&progress.topic) {
            return;
        }
        if progress.queues.len() > queues_left || messages.progress.len() == PROGRESS_MAX {
            messages.is_truncated = true;
            progress.queues.truncate(1);
        }
        queues_left = queues_left.saturating_sub(progress.queues.len());
        if messages.progress.len() < PROGRESS_MAX {
            messages.progress.push(progress);
        }
    });
    messages.is_truncated |= !is_complete;
    for (name, ends) in queue_ends(parts) {
        let Some(topic) = parts.metadata.topics.get(&name) else { continue };
        let stored = |from: u32| -> i64 {
            let queues = (0..).zip(&ends).skip(from as usize);
            queues.map(|(queue, end)| end - signed(parts.store.min_offset(&name, queue))).sum()
        };
        let before = history.ends[0].get(&name).into_iter().flatten().copied().chain(std::iter::repeat(0));
        let mut recent: Vec<i64> =
            ends.iter().zip(before).map(|(end, before)| (end - before).max(0)).collect();
        if recent.iter().all(|count| *count == 0) {
            recent.clear();
        }
        let used = TopicActivity { stored: stored(0), unreadable: stored(topic.read_queues()), recent };
        messages.topics.insert(name, used);
    }
}

/// Samples each group in each of its topics, and passes the result to `visit`. Returns false if there are too many queues.
fn walk(
    parts: &BrokerParts,
    history: &mut QueueHistory,
    mut visit: impl FnMut(&SubscriptionView<'_>, &SubscriptionHistory, i64),
) -> bool {
    let now_ms = parts.runtime.unix_ms();
    if history.sampled_ms.is_none_or(|sampled_ms| sampled_ms > now_ms) {
        // A store that is no older than this process has only recent messages.
        let is_new =
            parts.store.earliest_log_time().ok().flatten().is_none_or(|at_ms| at_ms >= parts.started_ms);
        let ends = if is_new { BTreeMap::new() } else { queue_ends(parts) };
        *history =
            QueueHistory { ends: [ends.clone(), ends], ends_sampled_ms: now_ms, ..QueueHistory::default() };
    } else if now_ms - history.ends_sampled_ms >= END_SAMPLE_INTERVAL_MS {
        history.ends = [std::mem::take(&mut history.ends[1]), queue_ends(parts)];
        history.ends_sampled_ms = now_ms;
    }
    history.sampled_ms = Some(now_ms);
    let (mut before, mut sampled) = (std::mem::take(&mut history.subscriptions), 0);
    let groups = parts.metadata.groups.read().names();
    for group in groups {
        // A lite group consumes lite topics, and has no offsets in the queues of their parent topic.
        if parts.metadata.groups.get(&group).is_some_and(|entry| entry.lite().is_some()) {
            continue;
        }
        for name in topics_of(parts, &group) {
            let Some(topic) = parts.metadata.topics.get(&name) else { continue };
            let view = SubscriptionView::new(parts, &group, topic);
            sampled += view.positions.len();
            if sampled > SAMPLED_MAX {
                return false;
            }
            let key = (group.clone(), name);
            let mut entry = before.remove(&key).unwrap_or_default();
            view.sample(&mut entry, now_ms);
            visit(&view, &entry, now_ms);
            history.subscriptions.insert(key, entry);
        }
    }
    true
}

/// Counts the messages of a topic that a group may still receive. In a queue without an offset all count, because consumers
/// choose their initial offset. With `has_offsets` (on any broker name), a broadcasting group counts too: it may have
/// offline members in clustering mode.
pub(super) fn count_unconsumed(
    parts: &BrokerParts,
    group: &str,
    topic: Arc<Topic>,
    has_offsets: bool,
) -> u64 {
    let remaining = |cursor: &QueueCursor| {
        unsigned(cursor.max - if cursor.is_stored { cursor.consumed() } else { cursor.min })
    };
    let view = SubscriptionView::with_offsets(parts, group, topic, has_offsets);
    // Queues that were removed before the group had an offset in them.
    let mut removed = parts.store.queues_of(view.topic.name());
    removed.retain(|queue| !view.positions.is_empty() && queue.queue_id() as usize >= view.positions.len());
    let in_removed = removed.iter().map(|queue| queue.max_offset().saturating_sub(queue.min_offset()));
    view.positions.iter().map(remaining).chain(in_removed).sum()
}

/// The max offsets of the queues of each non-empty application topic.
fn queue_ends(parts: &BrokerParts) -> BTreeMap<String, Vec<i64>> {
    let mut all = BTreeMap::new();
    let is_application_topic =
        |name: &str| !(topic::is_system(name) || topic::is_retry(name) || topic::is_dlq(name));
    for name in parts.store.topics().into_iter().filter(|name| is_application_topic(name)) {
        let mut ends = Vec::new();
        for queue in parts.store.queues_of(&name).into_iter().filter(|queue| queue.max_offset() > 0) {
            let id = queue.queue_id() as usize;
            ends.resize(ends.len().max(id + 1), 0);
            ends[id] = signed(queue.max_offset());
        }
        if !ends.is_empty() {
            all.insert(name.to_string(), ends);
        }
    }
    all
}

impl<'a> SubscriptionView<'a> {
    fn new(parts: &'a BrokerParts, group: &'a str, topic: Arc<Topic>) -> Self {
        Self::with_offsets(parts, group, topic, false)
    }

    /// `counts_offsets` says whether the group's offsets count even while its members broadcast.
    fn with_offsets(parts: &'a BrokerParts, group: &'a str, topic: Arc<Topic>, counts_offsets: bool) -> Self {
        let name = topic.name();
        let mut subscriber = Subscriber::new(parts, group, name);
        subscriber.is_broadcasting &= !counts_offsets;
        // A topic that was shrunk may have messages in queues that it no longer has.
        let last = parts.metadata.offsets.queue_offsets(group, name).into_keys().next_back();
        let queues = topic.queues().max(last.map_or(0, |last| last.saturating_add(1)));
        let position = |queue: u32| {
            let (GroupQueueOffsets { min, max, committed, .. }, lag) = subscriber.position_and_lag(queue);
            let may_have_unacked =
                committed != Some(max) && parts.metadata.offsets.pending_reset(group, name, queue).is_none();
            let popped = may_have_unacked.then(|| parts.consume.pop.inspect(group, name, queue)).flatten();
            let stored_offset = popped.as_ref().map(|popped| popped.first_unacked.min(max)).max(committed);
            QueueCursor {
                queue,
                min,
                max,
                offset: stored_offset.unwrap_or(lag.first),
                is_stored: stored_offset.is_some(),
                lag,
                popped,
            }
        };
        let queues =
            if subscriber.is_broadcasting { 0 } else { queues.min(topic::QUEUES_MAX.unsigned_abs()) };
        let positions = (0..queues).map(position).collect();
        let subscription = subscriber.subscription;
        Self { parts, group, topic, subscription, positions }
    }

    fn produced(&self) -> i64 {
        self.positions.iter().map(|position| position.max).sum()
    }

    /// The group's filter, unless it matches everything.
    fn filter(&self) -> Option<(&Subscription, &SubscriptionFilter)> {
        let subscription = self.subscription.as_deref()?;
        Some((
            subscription,
            subscription.filter.as_deref().ok().filter(|matcher| **matcher != SubscriptionFilter::All)?,
        ))
    }

    /// The messages delivered to the group since this process started.
    fn received(&self) -> u64 {
        let key = format!("{}@{}", self.topic.name(), self.group);
        self.parts.stats.by_name.find(StatName::GroupGetNums, &key).map_or(0, |item| item.total())
    }

    fn sample(&self, history: &mut SubscriptionHistory, now_ms: i64) {
        let is_first = history.queues.is_empty() && history.filter.is_none();
        let consumed: Vec<i64> = self.positions.iter().map(QueueCursor::consumed).collect();
        history.sample(&consumed, self.produced(), now_ms);
        if let Some((subscription, _)) = self.filter()
            && history
                .filter
                .as_ref()
                .is_none_or(|(expression, _)| *expression != subscription.data.sub_string)
        {
            let received = if is_first { 0 } else { self.received() };
            history.filter = Some((subscription.data.sub_string.clone(), received));
        }
    }

    fn progress(
        &self,
        history: &SubscriptionHistory,
        reader: &mut BudgetedReader<'_>,
        filter_reader: &mut BudgetedReader<'_>,
        now_ms: i64,
    ) -> GroupProgress {
        let positions = self.positions.iter().zip(&history.queues);
        let positions = positions.filter(|(position, _)| position.offset != position.max);
        let lags = positions.map(|(position, last_progress)| {
            self.lag(position, now_ms - last_progress.1, filter_reader, now_ms)
        });
        let mut queues: Vec<QueueLag> = lags.collect();
        let lag = queues.iter().map(|queue| queue.lag).sum();
        queues.sort_by_key(|queue| Reverse((queue.read_error.is_some(), queue.stalled_ms, queue.age_ms)));
        queues.truncate(SUBSCRIPTION_QUEUES_MAX);
        for queue in &mut queues {
            let first_pending = queue.message.take().and_then(|message| message.position);
            let first_pending = first_pending.filter(|_| {
                queue.stalled_ms.max(queue.held_ms) >= STALLED_MIN_MS && self.subscription.is_some()
            });
            queue.message =
                first_pending.and_then(|(id, offset)| reader.message(self.topic.name(), id, offset));
        }
        let [minute, recent] = history.throughput(self.produced(), now_ms);
        let has_received = || history.filter.as_ref().is_some_and(|(_, before)| self.received() > *before);
        let filter = self.filter().filter(|_| !has_received());
        GroupProgress {
            group: self.group.to_owned(),
            topic: self.topic.name().to_owned(),
            is_pop: self.parts.consume.pop.table.has_group_popped(self.group, self.topic.name()),
            lag,
            idle_ms: history.queues.iter().map(|(_, moved_ms)| now_ms - moved_ms).min().unwrap_or(0),
            minute,
            recent,
            queues,
            unmatched: filter
                .and_then(|(subscription, matcher)| self.unmatched(subscription, matcher, filter_reader)),
        }
    }

    /// The lag in one queue. In its `message` only the position is set; the caller reads the rest.
    fn lag(
        &self,
        position: &QueueCursor,
        idle_ms: i64,
        reader: &mut BudgetedReader<'_>,
        now_ms: i64,
    ) -> QueueLag {
        let (parts, name) = (self.parts, self.topic.name());
        let QueueCursor { queue, min, max, offset, lag, ref popped, .. } = *position;
        let start = position.start();
        // A message that awaits a retry outlives its segment. The later messages that the group has acked were not lost.
        let after_retry = || parts.consume.pop.table.position_if_pinned(self.group, name, queue, now_ms);
        let offset = if offset < min { after_retry().map_or(offset, |next| next.min(min)) } else { offset };
        let unacked = popped.as_ref().and_then(|popped| popped.first.as_ref());
        let first_pending =
            unacked.map(|unacked| unacked.offset).or_else(|| self.first_match(queue, start, max, reader));
        let stored =
            first_pending.map_or(Ok(None), |offset| parts.store.store_time(name, queue, unsigned(offset)));
        let stored = match stored {
            // The index of the message's object is still downloading from tiered storage, so it is older than the local log.
            Err(StoreError::Downloading(_)) => parts.store.earliest_log_time(),
            other => other,
        };
        let read_error = stored.as_ref().err().map(ToString::to_string);
        let stored_ms = stored.ok().flatten();
        let age_ms = stored_ms.map(|stored_ms| (now_ms - stored_ms).max(0));
        let held_ms =
            unacked.and_then(|unacked| unacked.leased_since_ms).map_or(0, |since_ms| now_ms - since_ms);
        let lock = LockQueue {
            topic: name.into(),
            broker: (*parts.identity.broker).into(),
            queue: signed_id(queue),
        };
        let owner = parts.consume.locks.owner(self.group, &lock, parts.env.queue_lock_runtime.unix_ms());
        QueueLag {
            queue,
            offset,
            min,
            max,
            lag: lag.messages,
            // `is_lost`: the response with the first unacked message seems not to have reached its consumer.
            in_flight: if popped.as_ref().is_some_and(|popped| popped.is_lost) { 0 } else { lag.in_flight },
            age_ms,
            read_error,
            stalled_ms: age_ms.map_or(0, |age_ms| age_ms.min(idle_ms)),
            held_ms,
            message: first_pending.map(|offset| diagnostics::MessageSummary {
                position: Some((queue, offset)),
                ..Default::default()
            }),
            is_ordered: owner.is_some() || popped.as_ref().is_some_and(|popped| popped.is_ordered),
            reached_limit: popped.as_ref().filter(|popped| popped.is_full).map(|_| UNACKED_MAX as u64),
            // The group's unacked messages, if they exhaust its share of the broker's memory for them.
            used_share: popped.as_ref().and_then(|popped| popped.used_share).map(|count| count as u64),
            holder: owner.or_else(|| unacked?.owner_client_id(&parts.clients.connected, self.group)),
            attempt: unacked.map(|unacked| unacked.attempts),
        }
    }

    /// The first offset in a range that matches the group's filter, or the offset at which the search hit its limit.
    fn first_match(&self, queue: u32, from: i64, to: i64, reader: &mut BudgetedReader<'_>) -> Option<i64> {
        let Some((_, matcher)) = self.filter() else { return (from < to).then_some(from) };
        let stored = self.parts.store.find_queue(self.topic.name(), queue)?;
        // Diagnostics download no messages, so a message only in the object store counts as a match.
        if from < signed(stored.min_offset()) {
            return (from < to).then_some(from);
        }
        let end = to.min(from + probe_limit(matcher));
        let found = if matcher.needs_whole_message() {
            let name = self.topic.name();
            (from..end).find(|offset| {
                reader.read(name, queue, *offset, |message| matcher.matches_message(message.bytes))
                    != Some(false)
            })
        } else {
            let mut units: Vec<ConsumeQueueUnit> = Vec::new();
            stored.units(unsigned(from), usize::try_from(end - from).ok()?, &mut units).ok()?;
            let mut units = (from..).zip(units);
            units
                .find(|(_, unit)| unit.is_message() && matcher.matches_tags(unit.tags_code))
                .map(|(at, _)| at)
        };
        found.or_else(|| (end < to).then_some(end))
    }

    /// Tests the filter on the latest local messages of each queue. Returns `None` if any matches, or there are none.
    fn unmatched(
        &self,
        subscription: &Subscription,
        matcher: &SubscriptionFilter,
        reader: &mut BudgetedReader<'_>,
    ) -> Option<UnmatchedFilter> {
        let name = self.topic.name();
        let queues = self.parts.store.queues_of(name).into_iter();
        let ranges =
            queues.map(|queue| (queue.queue_id(), signed(queue.min_offset()), signed(queue.max_offset())));
        let mut ranges: Vec<_> = ranges.filter(|(_, min, max)| min < max).collect();
        ranges.sort_unstable();
        ranges.truncate(PROBED_QUEUES_MAX);
        let mut sampled = 0;
        for &(queue, min, max) in &ranges {
            let from = min.max(max - probe_limit(matcher));
            if self.first_match(queue, from, max, reader).is_some() {
                return None;
            }
            sampled += u32::try_from(max - from).ok()?;
        }
        let latest =
            ranges.iter().flat_map(|&(queue, min, max)| (min.max(max - 2)..max).map(move |at| (queue, at)));
        let tag = |message: &protocol::message::MessageView<'_>| {
            message.tags().unwrap_or("").chars().take(64).collect()
        };
        let tags: BTreeSet<String> =
            latest.take(8).filter_map(|(queue, offset)| reader.read(name, queue, offset, tag)).collect();
        let filter = filter_text(subscription.data.is_tag(), &subscription.data.sub_string);
        (sampled > 0).then_some(UnmatchedFilter { filter, sampled, tags })
    }

    /// Adds the popped messages that have failed most often. In an ordered queue, such a message is also reported as a stall.
    fn add_retries(&self, reader: &mut BudgetedReader<'_>, retries: &mut Vec<RetriedMessage>) {
        let worst = self
            .positions
            .iter()
            .filter_map(|cursor| Some((cursor.queue, cursor.popped.as_ref()?.worst.as_ref()?)));
        let mut worst: Vec<_> = worst.filter(|(_, unacked)| unacked.failures >= FAILURES_MIN).collect();
        retain_worst(&mut worst, |(_, unacked)| unacked.failures);
        retries.extend(worst.into_iter().filter_map(|(queue, unacked)| {
            Some(RetriedMessage {
                group: self.group.to_owned(),
                message: reader.message(self.topic.name(), queue, unacked.offset)?,
                failures: unacked.failures,
                holder: unacked.owner_client_id(&self.parts.clients.connected, self.group),
            })
        }));
    }
}

fn probe_limit(matcher: &SubscriptionFilter) -> i64 {
    if matcher.needs_whole_message() { READ_PROBES_MAX } else { TAG_PROBES_MAX }
}
