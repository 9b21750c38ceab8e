//! Tells a tool what a deletion, fewer readable queues, or the reset of a lite group would cost
//! (docs/adr/0115-the-broker-judges-harm.md).
//!
//! Always true: waiting messages are counted before the queues, so that one that becomes due meanwhile is not missed. A search that
//! is cut short says so.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use diagnostics::{USAGE, Usage, UsageQuery};
use progress::QueuePosition;
use protocol::message::MessageView;
use protocol::{light, properties as names, topic};
use store::Boundary;
use timer::Snapshot;

use super::lite_lag;
use super::message_delays::waiting_in_levels;
use super::subscriber::{Subscriber, open_offsets};
use crate::error::BrokerError;
use crate::log::LogError;
use crate::parts::BrokerParts;
use crate::request::{Answer, Request, read_in, success, unsigned};

/// A tool waits 10 s for the response.
const SEARCH_MAX: Duration = Duration::from_secs(8);
/// So many open transactions are taken from their table at a time.
const TRANSACTIONS_TOGETHER: usize = 10_000;

/// What a request is about.
#[derive(Debug, Clone)]
pub(super) enum Subject {
    Topic(String),
    Group(String),
}

/// Responds to a request with the field [`USAGE`].
pub(super) async fn respond(parts: Arc<BrokerParts>, request: &Request, subject: Subject) -> Answer {
    let asked = request.command.ext_fields.get(USAGE).unwrap_or_default();
    let invalid = || BrokerError::Parameter {
        name: USAGE,
        value: asked.chars().take(64).collect(),
        allowed: "a change of this kind of resource, as JSON",
    };
    let (owner, until) = (request.caller.number(), parts.runtime.now() + SEARCH_MAX);
    let query = serde_json::from_str(asked).map_err(|_| invalid())?;
    let there = Arc::clone(&parts);
    let usage = match (subject, query) {
        (Subject::Topic(name), UsageQuery::Deletion) => {
            let waiting = waiting(&parts, owner, &name, until).await?;
            let count = move || of_deleted_topic(&there, &name, waiting);
            parts.cold_reads.run(owner, 0, count).await.map_err(|_| LogError::Busy)?
        }
        (Subject::Topic(name), UsageQuery::HiddenQueues(ids)) => {
            // A message that has waited goes to another queue if its own is gone, so it is hidden only if all queues are.
            let waiting =
                if ids.start == 0 { waiting(&parts, owner, &name, until).await? } else { Usage::default() };
            let count = move || with_unread(&there, &name, &ids, waiting);
            parts.cold_reads.run(owner, 0, count).await.map_err(|_| LogError::Busy)?
        }
        (Subject::Group(name), UsageQuery::Deletion) => {
            let waiting = waiting(&parts, owner, &topic::retry_topic(&name), until).await?;
            let count = move || of_deleted_group(&there, &name, waiting);
            parts.cold_reads.run(owner, 0, count).await.map_err(|_| LogError::Busy)?
        }
        (Subject::Group(name), UsageQuery::LiteReset { topic, time_ms }) => {
            let count = move || of_lite_reset(&there, &name, &topic, time_ms, until);
            read_in(&parts.cold_reads, owner, count).await?
        }
        _ => return Err(invalid()),
    };
    Ok(success().with_ext(USAGE, "true").with_body(crate::state::encode(&usage)))
}

fn of_deleted_topic(parts: &BrokerParts, name: &str, waiting: Usage) -> Usage {
    let mut usage = with_unread(parts, name, &(0..u32::MAX), waiting);
    let groups = parts.clients.read().groups_consuming(name);
    groups.iter().for_each(|group| add_consumers(parts, group, &mut usage));
    // A hidden queue takes no sends. A message that only the object store has is not recent, and its time would cost a download.
    let configured = parts.topic_writer.find(name).map_or(0, |known| known.queues());
    let is_local = |id: &u32| {
        parts.store.find_queue(name, *id).is_none_or(|queue| queue.min_offset() < queue.max_offset())
    };
    let mut queues = filled_queues(parts, name);
    queues.retain(|id| *id < configured && is_local(id));
    let times = queues.into_iter().filter_map(|id| {
        parts.store.store_time(name, id, parts.store.max_offset(name, id).checked_sub(1)?).ok()?
    });
    usage.last_send_ago_ms = times.max().map(|ms| parts.runtime.unix_ms().saturating_sub(ms).max(0));
    usage
}

/// Adds the unread messages in these queues of a topic.
fn with_unread(parts: &BrokerParts, name: &str, ids: &Range<u32>, mut usage: Usage) -> Usage {
    let mut queues = filled_queues(parts, name);
    queues.retain(|id| ids.contains(id));
    if queues.is_empty() {
        return usage;
    }
    let lite_lags = lite_lag::groups_by_parent(parts).contains_key(name).then(|| lite_lag::of_all_now(parts));
    for (group, lag) in lite_lags.iter().flat_map(|lags| lags.iter()).filter(|(_, lag)| lag.parent == name) {
        usage.unread.insert(group.clone(), lag.messages + lag.unclaimed);
    }
    let mut groups = parts.clients.read().groups_consuming(name);
    groups.append(&mut parts.offsets.groups_of(name));
    groups.retain(|group| !usage.unread.contains_key(group));
    // The offsets of a system group or of a deleted one count only where no other group says what was read.
    let is_reader = parts.floor.unread.is_reader();
    if !usage.unread.is_empty() || groups.iter().any(|group| is_reader(group, name)) {
        groups.retain(|group| is_reader(group, name));
    }
    for group in groups {
        let subscriber = Subscriber::new(parts, &group, name);
        let unread = queues.iter().map(|id| {
            // In a queue without an offset all messages count: the group's consumers choose where they begin.
            let (position, _) = subscriber.in_queue(*id);
            let position = QueuePosition { committed: position.committed.or(Some(0)), ..position };
            unsigned(position.lag(|| true).messages)
        });
        let unread = unread.sum();
        usage.unread.insert(group, unread);
    }
    if usage.unread.is_empty() {
        usage.unclaimed = queues.iter().map(|id| open_messages(parts, name, *id)).sum();
    }
    usage
}

fn of_deleted_group(parts: &BrokerParts, group: &str, mut usage: Usage) -> Usage {
    let (retries, dead_letters) = (topic::retry_topic(group), topic::dlq_topic(group));
    let mut unread = 0;
    for name in parts.offsets.consumed_by(group).iter().filter(|name| **name != retries) {
        let Some(topic) = parts.topic_writer.find(name) else { continue };
        let subscriber = Subscriber::new(parts, group, name);
        for id in filled_queues(parts, name) {
            let (position, lag) = subscriber.in_queue(id);
            if id < topic.queues() || position.committed.is_some() {
                unread += unsigned(lag.messages);
            }
        }
    }
    if parts.groups.get(group).is_some_and(|known| known.lite().is_some()) {
        unread += lite_lag::of_all_now(parts).get(group).map_or(0, |lag| lag.messages);
    }
    usage.unread.insert(group.to_owned(), unread);
    let subscriber = Subscriber::new(parts, group, &retries);
    for id in filled_queues(parts, &retries) {
        usage.retries += unsigned(subscriber.in_queue(id).0.lag(|| true).messages);
    }
    for id in filled_queues(parts, &dead_letters) {
        usage.dead_letters += open_messages(parts, &dead_letters, id);
    }
    add_consumers(parts, group, &mut usage);
    usage
}

/// What a reset in the parent, or in one of its lite topics, skips and repeats.
fn of_lite_reset(
    parts: &BrokerParts,
    group: &str,
    topic: &str,
    time_ms: i64,
    until: Instant,
) -> Result<Usage, BrokerError> {
    let mut usage = Usage::default();
    let Some(lite) = parts.groups.get(group).and_then(|known| known.lite().cloned()) else {
        return Ok(usage);
    };
    let mut skipped = 0;
    for (name, queue) in parts.store.light().frozen().iter() {
        let Some((parent, lite_topic)) = light::lite_topic_of(name) else { continue };
        if parent != lite.parent || (topic != parent && topic != name) {
            continue;
        }
        if parts.runtime.now() >= until {
            usage.is_partial = true;
            break;
        }
        let session = parts.lite.table.session(group, lite_topic, Some(queue));
        if !lite.is_wildcard && !session.is_read() {
            continue;
        }
        let next = session.offset.unwrap_or(0).max(parts.store.min_offset(name, 0));
        let wanted = if queue.last_time_ms < time_ms {
            queue.end
        } else {
            parts.store.offset_by_time(name, 0, time_ms, Boundary::Lower)?
        };
        skipped += wanted.saturating_sub(next);
        usage.repeated += next.saturating_sub(wanted);
    }
    usage.unread.insert(group.to_owned(), skipped);
    Ok(usage)
}

fn add_consumers(parts: &BrokerParts, group: &str, usage: &mut Usage) {
    let ids = parts.clients.read().consumer_group(group).map(|members| members.client_ids());
    usage
        .consumers
        .extend(ids.filter(|ids| !ids.is_empty()).map(|ids| (group.to_owned(), Vec::from_iter(ids))));
}

/// The queues of a topic that have messages, also those that an earlier change has hidden.
fn filled_queues(parts: &BrokerParts, name: &str) -> Vec<u32> {
    let mut ids = Vec::from_iter(parts.store.queues_of(name).iter().map(|queue| queue.queue_id()));
    // A light queue has no consume queue, and neither may one whose messages are only in the object store.
    ids.extend(0..parts.topic_writer.find(name).map_or(0, |known| known.queues()));
    ids.sort_unstable();
    ids.dedup();
    ids.retain(|id| parts.store.min_offset(name, *id) < parts.store.max_offset(name, *id));
    ids
}

/// The messages of a queue, without the dead letters that were resent or dismissed.
fn open_messages(parts: &BrokerParts, name: &str, id: u32) -> u64 {
    let open = open_offsets(parts, name, id);
    unsigned(open.end - open.start)
}

/// The delayed messages and open transactions of a topic.
async fn waiting(
    parts: &Arc<BrokerParts>,
    owner: u64,
    topic: &str,
    until: Instant,
) -> Result<Usage, BrokerError> {
    let known_until = parts.timers.known_until();
    let timers = parts.timers.snapshot().await?.map(|(_, timers)| timers);
    let (there, topic) = (Arc::clone(parts), topic.to_owned());
    let search = move || {
        let mut search = Search { parts: &there, topic: &topic, until, is_partial: false };
        let delayed = search.timers(timers, known_until)? + search.levels()?;
        let transactions = search.transactions()?;
        Ok(Usage { delayed, transactions, is_partial: search.is_partial, ..Usage::default() })
    };
    parts.cold_reads.run(owner, 0, search).await.map_err(|_| LogError::Busy)?
}

/// A search through the waiting messages of all topics for those of one.
struct Search<'a> {
    parts: &'a BrokerParts,
    topic: &'a str,
    until: Instant,
    is_partial: bool,
}

impl Search<'_> {
    /// The timers' thread has yet to read the newest records of its queue.
    fn timers(&mut self, timers: Option<Snapshot>, known_until: u64) -> Result<u64, BrokerError> {
        let store = &self.parts.store;
        let unread = known_until.max(store.min_offset(topic::TIMER, 0))..store.max_offset(topic::TIMER, 0);
        let mut count = self.in_queue(topic::TIMER, 0, unread)?;
        for timer in timers.into_iter().flatten() {
            if !self.has_time() {
                break;
            }
            count += u64::from(self.is_of_topic(&timer.message));
        }
        Ok(count)
    }

    fn levels(&mut self) -> Result<u64, BrokerError> {
        waiting_in_levels(self.parts)
            .map(|(_, queue, waiting)| self.in_queue(topic::SCHEDULE, queue.queue_id(), waiting))
            .sum()
    }

    fn transactions(&mut self) -> Result<u64, BrokerError> {
        let (mut count, mut next) = (0, 0);
        while self.has_time() {
            let open = self.parts.transaction_table.undecided_from(next, TRANSACTIONS_TOGETHER);
            let Some(last) = open.last() else { break };
            next = last + 1;
            count += self.in_queue(topic::TRANSACTION_HALF, 0, open)?;
        }
        Ok(count)
    }

    fn in_queue(
        &mut self,
        hidden_topic: &str,
        id: u32,
        offsets: impl IntoIterator<Item = u64>,
    ) -> Result<u64, BrokerError> {
        let mut count = 0;
        for offset in offsets {
            if !self.has_time() {
                break;
            }
            let record = self.parts.store.message_in_queue(hidden_topic, id, offset)?;
            count += u64::from(record.is_some_and(|record| self.is_of_topic(&record)));
        }
        Ok(count)
    }

    fn is_of_topic(&self, record: &[u8]) -> bool {
        let is_sent = |message: MessageView<'_>| {
            message.property(names::REAL_TOPIC) == Some(self.topic)
                && message.property(names::TIMER_DEL_UNIQKEY).is_none()
        };
        MessageView::parse(record).is_ok_and(is_sent) && !self.parts.writer.purges.covers(record)
    }

    fn has_time(&mut self) -> bool {
        self.is_partial |= self.parts.runtime.now() >= self.until;
        !self.is_partial
    }
}
