//! Admin requests that report the offsets and lag of consumer groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol::body::{
    ALL_LITE_TOPICS, Body, ConsumeStats, ConsumeStatsList, MessageQueue, OffsetWrapper,
    QueryConsumeTimeSpanBody, QueueTimeSpan,
};
use protocol::header::{
    GetConsumeStatsInBrokerHeader, GetConsumeStatsRequestHeader, QueryConsumeTimeSpanRequestHeader,
};
use protocol::topic::DEAD_LETTERS_GROUP;
use protocol::{RequestCode, trireme_fields};

use super::lite_lag;
use super::store_times::StoreTimes;
use super::subscriber::Subscriber;
use crate::error::BrokerError;
use crate::metadata::topic::Topic;
use crate::parts::BrokerParts;
use crate::request::{
    Access, HandlerResult, HandlerSpec, Request, Runner, signed, signed_id, success, unsigned,
};
use crate::stats::StatName;

pub(super) fn handlers(parts: &Arc<BrokerParts>) -> Vec<HandlerSpec> {
    vec![
        HandlerSpec::new(
            RequestCode::GetConsumeStats,
            Access::Read,
            Runner::worker(parts, group_consume_stats),
        ),
        HandlerSpec::new(
            RequestCode::GetBrokerConsumeStats,
            Access::Read,
            Runner::worker(parts, broker_consume_stats),
        ),
        HandlerSpec::new(RequestCode::QueryConsumeTimeSpan, Access::Read, Runner::worker(parts, time_span)),
    ]
}

/// The most queues in one response; each takes a few hundred bytes.
const QUEUES_MAX: usize = 500_000;

/// Request field of GET_CONSUME_STATS: also return a POP group's position in each queue of the topic, as JSON in this field.
const POP_POSITIONS: &str = "popPositions";

/// Request field of GET_BROKER_CONSUME_STATS: return one row per group and topic, summed over queues. The response echoes it.
const QUEUE_SUMS: &str = "queueSums";

#[derive(Debug, Default)]
struct QueueBudget(usize);

impl QueueBudget {
    fn charge(&mut self, topic: &Topic) -> Result<(), BrokerError> {
        self.0 += topic.read_queues() as usize;
        if self.0 > QUEUES_MAX {
            return Err(BrokerError::LimitReached { what: "queues in one response", max: QUEUES_MAX });
        }
        Ok(())
    }
}

fn group_consume_stats(parts: &Arc<BrokerParts>, request: &Request) -> HandlerResult {
    let header: GetConsumeStatsRequestHeader = request.header()?;
    let listed = header.topic_list.as_deref().unwrap_or_default().split(';').map(str::trim);
    let mut topics: BTreeSet<String> = listed.filter(|topic| !topic.is_empty()).map(str::to_owned).collect();
    match header.topic.as_deref() {
        Some(topic) if !topic.is_empty() => drop(topics.insert(topic.to_owned())),
        _ if topics.is_empty() => topics = topics_of(parts, &header.consumer_group),
        _ => {}
    }
    let mut stats = ConsumeStats::default();
    let mut budget = QueueBudget::default();
    let times = StoreTimes::new(&parts.store);
    for topic in topics {
        let Some(topic) = parts.metadata.topic_writer.find(&topic) else { continue };
        budget.charge(&topic)?;
        add_topic(parts, request, &header.consumer_group, &topic, &times, &mut stats)?;
    }
    times.finish(request)?;
    let response = success().with_body(stats.encode());
    let Some(topic) = header.topic.as_deref().filter(|_| request.command.ext_fields.contains(POP_POSITIONS))
    else {
        return Ok(response);
    };
    let subscriber = Subscriber::new(parts, &header.consumer_group, topic);
    let queues = parts.metadata.offsets.queue_offsets(&header.consumer_group, topic).into_keys();
    let positions = queues.filter_map(|queue| Some((queue, subscriber.pop_position(queue)?)));
    let positions = serde_json::json!(positions.collect::<BTreeMap<_, _>>());
    Ok(response.with_ext(POP_POSITIONS, &positions.to_string()))
}

/// The parent topic, if this is a lite group: a consumer group that consumes the lite topics below one topic.
fn lite_parent(parts: &BrokerParts, group: &str) -> Option<String> {
    parts.metadata.groups.get(group)?.lite().map(|lite| lite.parent.clone())
}

/// The topics in which a group has offsets, plus the parent topic of a lite group.
fn topics_of(parts: &BrokerParts, group: &str) -> BTreeSet<String> {
    let mut topics = parts.metadata.offsets.consumed_topics(group);
    topics.extend(lite_parent(parts, group));
    topics
}

fn add_topic(
    parts: &BrokerParts,
    request: &Request,
    group: &str,
    topic: &Topic,
    times: &StoreTimes<'_>,
    stats: &mut ConsumeStats,
) -> Result<(), BrokerError> {
    let subscriber = Subscriber::new(parts, group, topic.name());
    let is_lite = lite_parent(parts, group).is_some_and(|parent| parent == topic.name());
    if is_lite {
        let queue = MessageQueue::new(topic.name(), &*parts.identity.broker, ALL_LITE_TOPICS);
        stats.offset_table.insert(queue, lite_sums(parts, group));
    }
    let is_committed_only = request.command.ext_fields.contains(trireme_fields::COMMITTED_OFFSETS);
    for queue in 0..if is_lite { 0 } else { topic.read_queues() } {
        let (position, lag) = subscriber.position_and_lag(queue);
        // A POP group's offset stays at its first unacked delivery. Add the later acked messages, which RocketMQ's tools
        // would otherwise count as lag.
        let included = if is_committed_only { 0 } else { position.acknowledged };
        let consumer_offset = position.committed.unwrap_or(0) + included;
        let mut offset = OffsetWrapper {
            broker_offset: position.max,
            consumer_offset,
            last_timestamp: consumed_time(times, topic.name(), queue, consumer_offset)?,
            pull_offset: position.fetched.unwrap_or(0).max(consumer_offset),
            acknowledged: Some(position.acknowledged - included).filter(|count| *count > 0),
            ..OffsetWrapper::default()
        };
        // Trireme's extra fields, sent only if subtracting the offsets gives another number.
        offset.counted_lag = Some(lag.messages).filter(|count| *count != offset.lag());
        offset.counted_in_flight = Some(lag.in_flight).filter(|count| *count != offset.in_flight());
        stats
            .offset_table
            .insert(MessageQueue::new(topic.name(), &*parts.identity.broker, signed_id(queue)), offset);
    }
    let key = format!("{}@{group}", topic.name());
    let read_stat = parts.stats.by_name.find(StatName::GroupGetNums, &key);
    stats.consume_tps += read_stat.map_or(0.0, |item| item.windows().minute.per_second);
    Ok(())
}

/// The offsets of a lite group, summed over its lite topics. Tools show them as one queue of the parent topic.
fn lite_sums(parts: &BrokerParts, group: &str) -> OffsetWrapper {
    let lags = lite_lag::cached_lags(parts);
    let Some(lag) = lags.get(group) else { return OffsetWrapper::default() };
    let consumed = lag.stored - lag.messages;
    OffsetWrapper {
        broker_offset: signed(lag.stored),
        consumer_offset: signed(consumed),
        pull_offset: signed(consumed + lag.in_flight),
        ..OffsetWrapper::default()
    }
}

/// The store time of the last consumed message; 0 if there is none, or it is deleted or unavailable.
fn consumed_time(
    times: &StoreTimes<'_>,
    topic: &str,
    queue: u32,
    consumer_offset: i64,
) -> Result<i64, BrokerError> {
    let last = u64::try_from(consumer_offset).ok().and_then(|offset| offset.checked_sub(1));
    match last {
        Some(last) => Ok(times.at(topic, queue, last)?.unwrap_or(0)),
        None => Ok(0),
    }
}

/// GET_BROKER_CONSUME_STATS: all groups that have offsets.
fn broker_consume_stats(parts: &Arc<BrokerParts>, request: &Request) -> HandlerResult {
    let header: GetConsumeStatsInBrokerHeader = request.header()?;
    let mut body = ConsumeStatsList {
        broker_addr: Some(parts.config.get().advertised(&parts.identity)),
        ..ConsumeStatsList::default()
    };
    let mut budget = QueueBudget::default();
    let times = StoreTimes::new(&parts.store);
    let is_summed = request.command.ext_fields.contains(QUEUE_SUMS);
    // The sums replace GET_CONSUME_STATS, so they include light queues (RocketMQ's LMQ), which only `topic_writer` finds.
    let find = |name: &str| {
        if is_summed { parts.metadata.topic_writer.find(name) } else { parts.metadata.topics.get(name) }
    };
    let groups = parts.metadata.groups.read().names();
    for group in groups.into_iter().filter(|group| group != DEAD_LETTERS_GROUP) {
        let mut list = Vec::new();
        for topic in topics_of(parts, &group) {
            let Some(topic) = find(&topic).filter(|topic| !header.is_order || topic.config.order) else {
                continue;
            };
            budget.charge(&topic)?;
            let mut stats = ConsumeStats::default();
            add_topic(parts, request, &group, &topic, &times, &mut stats)?;
            for offset in stats.offset_table.values() {
                body.total_diff += offset.lag();
                body.total_inflight_diff += offset.in_flight();
            }
            list.push(if is_summed { sum_queues(stats) } else { stats });
        }
        body.consume_stats_list.push(BTreeMap::from([(group, list)]));
    }
    times.finish(request)?;
    let response = success().with_body(body.encode());
    Ok(if is_summed { response.with_ext(QUEUE_SUMS, "true") } else { response })
}

/// Sums the max offsets and lags of a topic's queues into one row, keyed by the first queue.
fn sum_queues(stats: ConsumeStats) -> ConsumeStats {
    let queues = || stats.offset_table.values();
    let broker_offset = queues().map(|queue| queue.broker_offset).sum();
    let lag: i64 = queues().map(|queue| queue.lag().max(0)).sum();
    let total = OffsetWrapper {
        broker_offset,
        consumer_offset: broker_offset - lag,
        last_timestamp: queues().map(|queue| queue.last_timestamp).max().unwrap_or(0),
        ..OffsetWrapper::default()
    };
    let first = stats.offset_table.into_keys().next();
    ConsumeStats { offset_table: first.map(|queue| (queue, total)).into_iter().collect(), ..stats }
}

/// QUERY_CONSUME_TIME_SPAN: the times of the first and last message of each queue, and of the group's position.
fn time_span(parts: &Arc<BrokerParts>, request: &Request) -> HandlerResult {
    let header: QueryConsumeTimeSpanRequestHeader = request.header()?;
    let topic = parts.metadata.topic_writer.find(&header.topic);
    let topic =
        topic.ok_or_else(|| BrokerError::AdminTopicUnknown { topic: header.topic.as_str().to_owned() })?;
    let subscriber = Subscriber::new(parts, &header.group, topic.name());
    let mut spans = Vec::new();
    for queue in 0..topic.write_queues() {
        let (min, max) =
            (parts.store.min_offset(topic.name(), queue), parts.store.max_offset(topic.name(), queue));
        let time_at = |offset: u64| {
            Ok::<_, BrokerError>(parts.store.store_time(topic.name(), queue, offset)?.unwrap_or(-1))
        };
        let is_empty = max <= min;
        let position = subscriber.pop_position(queue).filter(|position| !position.is_ordered);
        let committed = parts.metadata.offsets.get(&header.group, topic.name(), queue).unwrap_or(0).max(0);
        let consumed = position.map_or(committed, |position| position.next);
        let (min_time, max_time) = if is_empty { (-1, -1) } else { (time_at(min)?, time_at(max - 1)?) };
        let consume_time = if consumed > 0 { time_at(unsigned(consumed) - 1)?.max(0) } else { min_time };
        let next = unsigned(consumed).max(min);
        let delay_time = if next < max { (parts.runtime.unix_ms() - time_at(next)?).max(0) } else { 0 };
        spans.push(QueueTimeSpan {
            message_queue: MessageQueue::new(topic.name(), &*parts.identity.broker, signed_id(queue)),
            min_time_stamp: min_time,
            max_time_stamp: max_time,
            consume_time_stamp: consume_time,
            delay_time,
        });
    }
    Ok(success().with_body(QueryConsumeTimeSpanBody { consume_time_span_set: spans }.encode()))
}
