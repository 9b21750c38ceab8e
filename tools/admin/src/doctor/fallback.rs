//! The state of the messages at a broker without diagnostics, from RocketMQ's own requests.
//!
//! Such a broker does not say since when an offset has not moved. So if old messages wait for connected consumers, it is asked a second
//! time, after consumers have committed once more.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use std::vec::IntoIter;

use diagnostics::{Consumer, Message, Parked, Progress, QueueLag, Retry, Throughput, filter_text};
use futures_util::stream::{self, Buffered, Collect, Iter, StreamExt};
use protocol::body::{
    ConsumeStatsList, ConsumeType, ConsumerConnection, ConsumerRunningInfo, MessageModel, MessageQueue,
    OffsetWrapper, QueryConsumeQueueResponseBody, SubscriptionData,
};
use protocol::header::{
    GetConsumeStatsInBrokerHeader, GetConsumerConnectionListRequestHeader,
    GetConsumerRunningInfoRequestHeader, GetMaxOffsetRequestHeader, GetMaxOffsetResponseHeader,
    QueryConsumeQueueRequestHeader, QueryConsumerOffsetResponseHeader, ViewMessageRequestHeader,
};
use protocol::message::MessageExt;
use protocol::{RemotingCommand, RequestCode, ResponseCode, own_fields, properties, topic};

use super::collect::Server;
use super::rules::Options;
use super::snapshot::{Failure, Process, Tables};
use crate::groups::is_system_group;
use crate::offsets::consumed_request;
use crate::text::now_millis;

/// Requests in flight to one broker.
const AT_ONCE: usize = 32;
/// The most consumers that are asked about themselves, and the most messages of each kind that are read.
const ASKED_MAX: usize = 256;
/// The most waiting messages that are read of each delay level.
const OF_LEVEL_MAX: i64 = 8;
/// Consumers commit their offsets every five seconds.
const SECOND_LOOK_AFTER: Duration = Duration::from_secs(6);

/// A message that a filter excludes counts as lag until the waiting pull ends.
const PULL_WAIT_MS: i64 = 15_000;

/// By group and topic, and by queue.
type Offsets = BTreeMap<(String, String), BTreeMap<u32, OffsetWrapper>>;
/// The client that has locked a queue, by group, topic and queue.
type Locks = BTreeMap<(String, String, u32), String>;

/// Adds consumers and messages to `tables`.
pub(super) async fn complete(
    server: Server<'_>,
    leader: &Process,
    tables: &mut Tables,
    options: &Options,
) -> Result<(), Failure> {
    let offsets = offsets(server).await?;
    let groups: Vec<String> = tables
        .groups
        .subscription_group_table
        .keys()
        .filter(|group| !is_system_group(group))
        .cloned()
        .collect();
    let found = each(groups.iter().map(|group| consumers(server, group))).await;
    for (group, consumers) in groups.into_iter().zip(found) {
        let consumers = consumers?;
        if !consumers.is_empty() {
            tables.consumers.insert(group, consumers);
        }
    }
    let mut progress: Vec<Progress> = offsets.iter().map(|(key, queues)| progress(key, queues)).collect();
    progress.sort_by_key(|progress| Reverse(progress.lag));
    tables.messages.is_truncated = !find_waiting(server, &mut progress).await;
    let patience_ms = options.patience_ms();
    let is_suspect = |progress: &Progress| {
        tables.consumers.contains_key(&progress.group)
            && progress.queues.iter().any(|queue| queue.stalled_ms >= patience_ms / 2)
    };
    if progress.iter().any(is_suspect) {
        let pause = SECOND_LOOK_AFTER.min(options.patience);
        tokio::time::sleep(pause).await;
        let later = self::offsets(server).await?;
        progress.iter_mut().for_each(|progress| compare(progress, (&offsets, &later), pause));
    }
    let stalled: BTreeSet<&String> =
        progress.iter().filter(|one| is_suspect(one)).map(|one| &one.group).collect();
    let locks = ask_consumers(server, leader, tables, &stalled).await;
    for Progress { group, topic, queues, .. } in &mut progress {
        let mut filters =
            tables.consumers.get(group).into_iter().flatten().filter_map(|one| one.subscriptions.get(topic));
        let excused_ms = if filters.any(|filter| filter != "*") { PULL_WAIT_MS } else { 0 };
        for queue in queues {
            queue.age_ms = queue.age_ms.filter(|age_ms| *age_ms >= 2 * excused_ms);
            queue.stalled_ms = (queue.stalled_ms - excused_ms).max(0);
            queue.holder = locks.get(&(group.clone(), topic.clone(), queue.queue)).cloned();
            queue.is_ordered = queue.holder.is_some();
        }
    }
    tables.messages.progress = progress;
    tables.messages.retries = retries(server, leader).await;
    let names: Vec<&String> =
        tables.topics.keys().filter(|name| topic::is_dlq(name)).take(ASKED_MAX).collect();
    let letters = each(names.iter().map(|name| parked(server, name))).await;
    let groups = names.iter().map(|name| name[topic::DLQ_PREFIX.len()..].to_owned());
    tables.messages.dead_letters =
        groups.zip(letters).filter_map(|(group, parked)| Some((group, parked?))).collect();
    Ok(())
}

/// Runs the requests, some at a time. The results have their order.
fn each<F: Future>(
    requests: impl Iterator<Item = F>,
) -> Collect<Buffered<Iter<IntoIter<F>>>, Vec<F::Output>> {
    // Collected first: a lazy iterator would be part of the future, and bind it to one thread.
    stream::iter(requests.collect::<Vec<F>>()).buffered(AT_ONCE).collect()
}

async fn offsets(server: Server<'_>) -> Result<Offsets, Failure> {
    let header = GetConsumeStatsInBrokerHeader { is_order: false };
    let list: ConsumeStatsList = server
        .body(
            RemotingCommand::request_with(RequestCode::GetBrokerConsumeStats, &header)
                .with_ext(own_fields::COMMITTED_OFFSETS, "true"),
        )
        .await?;
    let mut all = Offsets::new();
    for (group, of_topics) in list.consume_stats_list.into_iter().flatten() {
        for (queue, offsets) in of_topics.into_iter().flat_map(|stats| stats.offset_table) {
            let of_topic = all.entry((group.clone(), queue.topic.to_string())).or_default();
            of_topic.insert(queue.queue_id.unsigned_abs(), offsets);
        }
    }
    Ok(all)
}

fn progress((group, topic): &(String, String), queues: &BTreeMap<u32, OffsetWrapper>) -> Progress {
    let moved = queues.iter().filter(|(_, offsets)| offsets.consumer_offset != offsets.broker_offset);
    let lag = |(queue, offsets): (&u32, &OffsetWrapper)| QueueLag {
        queue: *queue,
        offset: offsets.consumer_offset,
        max: offsets.broker_offset,
        lag: offsets.lag().max(0),
        // The response does not reliably say what consumers have fetched.
        in_flight: offsets.lag().max(0),
        ..QueueLag::default()
    };
    let queues: Vec<QueueLag> = moved.map(lag).collect();
    let lag = queues.iter().map(|queue| queue.lag).sum();
    Progress { group: group.clone(), topic: topic.clone(), lag, queues, ..Progress::default() }
}

/// The members of a group. The only member's subscriptions are the group's.
async fn consumers(server: Server<'_>, group: &str) -> Result<Vec<Consumer>, Failure> {
    let header = GetConsumerConnectionListRequestHeader { consumer_group: group.into() };
    let response = server
        .exchange(RemotingCommand::request_with(RequestCode::GetConsumerConnectionList, &header))
        .await?;
    if ResponseCode::ConsumerNotOnline == response.code {
        return Ok(Vec::new());
    }
    let group: ConsumerConnection = server.decode(&server.success(response)?)?;
    let subscriptions = group.subscription_table.values().filter(|_| group.connection_set.len() == 1);
    let consumers = group.connection_set.iter().map(|connection| Consumer {
        id: connection.client_id.clone(),
        address: connection.client_addr.clone(),
        is_pull: group.consume_type == Some(ConsumeType::ConsumeActively),
        is_broadcasting: group.message_model == Some(MessageModel::Broadcasting),
        subscriptions: filters(subscriptions.clone()),
        ..Consumer::default()
    });
    Ok(consumers.collect())
}

fn filters<'a>(subscriptions: impl Iterator<Item = &'a SubscriptionData>) -> BTreeMap<String, String> {
    let own = subscriptions.filter(|data| !topic::is_retry(&data.topic));
    own.map(|data| (data.topic.clone(), filter_text(data.is_tag(), &data.sub_string))).collect()
}

/// Asks the members of stalled groups, and of groups with several members, for their subscriptions and locks.
async fn ask_consumers(
    server: Server<'_>,
    leader: &Process,
    tables: &mut Tables,
    stalled: &BTreeSet<&String>,
) -> Locks {
    let mut clients = BTreeMap::<String, Vec<String>>::new();
    for (group, members) in &tables.consumers {
        if members.len() > 1 || stalled.contains(group) {
            members
                .iter()
                .for_each(|member| clients.entry(member.id.clone()).or_default().push(group.clone()));
        }
    }
    let infos =
        each(clients.iter().take(ASKED_MAX).map(|(client, groups)| running_infos(server, client, groups)))
            .await;
    let mut infos: BTreeMap<(String, String), ConsumerRunningInfo> = infos.into_iter().flatten().collect();
    let broker = leader.settings.get("brokerName").map_or("", String::as_str);
    let mut locks = Locks::new();
    let groups = tables.consumers.iter_mut();
    for (group, member) in
        groups.flat_map(|(group, members)| members.iter_mut().map(move |member| (group, member)))
    {
        let Some(info) = infos.remove(&(group.clone(), member.id.clone())) else {
            if clients.get(&member.id).is_some_and(|asked| asked.contains(group)) {
                tables.silent_consumers.insert(member.id.clone());
            }
            continue;
        };
        member.subscriptions = filters(info.subscription_set.iter());
        // A consumer that pops has no queues of its own, like one that speaks gRPC.
        member.is_grpc =
            !info.properties.contains_key("PROP_CONSUMER_START_TIMESTAMP") || !info.mq_pop_table.is_empty();
        // RocketMQ 5 marks the queues of all consumers as locked.
        if info.properties.get("PROP_CONSUMEORDERLY").is_none_or(|value| value != "true") {
            continue;
        }
        for (queue, _) in
            info.mq_table.iter().filter(|(queue, state)| state.locked && *queue.broker_name == *broker)
        {
            locks.insert(
                (group.clone(), queue.topic.to_string(), queue.queue_id.unsigned_abs()),
                member.id.clone(),
            );
        }
    }
    locks
}

/// Asks one client about its groups, by group and client id. It gets one request at a time, and none after a failure: a burst of them can
/// make a Java client miss its own deadlines and reconnect.
async fn running_infos(
    server: Server<'_>,
    client: &str,
    groups: &[String],
) -> Vec<((String, String), ConsumerRunningInfo)> {
    let mut infos = Vec::new();
    for group in groups {
        let header = GetConsumerRunningInfoRequestHeader {
            consumer_group: group.as_str().into(),
            client_id: client.into(),
            jstack_enable: false,
        };
        let request = RemotingCommand::request_with(RequestCode::GetConsumerRunningInfo, &header);
        let Ok(info) = server.body(request).await else { break };
        infos.push(((group.clone(), client.to_owned()), info));
    }
    infos
}

/// Reads the first waiting message of the queues with lag; false if there are too many. Each counts as stalled since it was stored.
async fn find_waiting(server: Server<'_>, progress: &mut [Progress]) -> bool {
    let mut lagging = Vec::new();
    for Progress { topic, queues, .. } in progress {
        let topic = &*topic;
        lagging.extend(queues.iter_mut().filter(|queue| queue.lag > 0).map(|queue| (topic, queue)));
    }
    let is_complete = lagging.len() <= ASKED_MAX;
    lagging.truncate(ASKED_MAX);
    let messages =
        each(lagging.iter().map(|(topic, queue)| message_at(server, topic, queue.queue, queue.offset))).await;
    for ((_, queue), message) in lagging.into_iter().zip(messages) {
        let Some(message) = message else { continue };
        let age_ms = (now_millis() - message.store_timestamp).max(0);
        (queue.age_ms, queue.stalled_ms, queue.message) = (Some(age_ms), age_ms, Some(described(&message)));
    }
    is_complete
}

/// Takes rates and stalls from two looks at the offsets.
fn compare(progress: &mut Progress, (before, after): (&Offsets, &Offsets), pause: Duration) {
    let key = (progress.group.clone(), progress.topic.clone());
    let (Some(before), Some(after)) = (before.get(&key), after.get(&key)) else { return };
    let grown = |of: fn(&OffsetWrapper) -> i64| {
        after.values().map(of).sum::<i64>() - before.values().map(of).sum::<i64>()
    };
    let ms = i64::try_from(pause.as_millis()).unwrap_or(i64::MAX);
    let consumed = grown(|offsets| offsets.broker_offset - offsets.lag());
    progress.recent = Throughput { ms, produced: grown(|offsets| offsets.broker_offset), consumed };
    progress.minute = progress.recent.clone();
    for queue in &mut progress.queues {
        let has_moved = after.get(&queue.queue).is_none_or(|offsets| offsets.consumer_offset != queue.offset);
        queue.age_ms = queue.age_ms.map(|age_ms| age_ms + ms);
        queue.stalled_ms = if has_moved { 0 } else { queue.age_ms.unwrap_or(0) };
    }
    if consumed == 0 {
        progress.idle_ms = progress.queues.iter().map(|queue| queue.stalled_ms).max().unwrap_or(0);
    }
}

/// The latest messages that wait in a delay level for their third or a later attempt.
async fn retries(server: Server<'_>, leader: &Process) -> Vec<Retry> {
    let levels = leader.runtime.iter().filter_map(|(key, value)| {
        let queue = key.strip_prefix("scheduleMessageOffset_")?.parse::<u32>().ok()?.checked_sub(1)?;
        let (delivered, end) = value.split_once(',')?;
        let (delivered, end): (i64, i64) = (delivered.parse().ok()?, end.parse().ok()?);
        Some((delivered.max(end - OF_LEVEL_MAX)..end).map(move |offset| (queue, offset)))
    });
    let waiting =
        each(levels.flatten().map(|(queue, offset)| message_at(server, topic::SCHEDULE, queue, offset)))
            .await;
    let retry = |message: MessageExt| {
        let group =
            message.properties.get(properties::REAL_TOPIC)?.strip_prefix(topic::RETRY_PREFIX)?.to_owned();
        let failures = u32::try_from(message.reconsume_times).ok().filter(|failures| *failures >= 2)?;
        Some(Retry { group, message: described(&message), failures, holder: None })
    };
    waiting.into_iter().flatten().filter_map(retry).collect()
}

async fn parked(server: Server<'_>, topic: &str) -> Option<Parked> {
    let header = GetMaxOffsetRequestHeader { topic: topic.into(), ..GetMaxOffsetRequestHeader::default() };
    let response =
        server.ask(RemotingCommand::request_with(RequestCode::GetMaxOffset, &header)).await.ok()?;
    let end = response.header::<GetMaxOffsetResponseHeader>().ok()?.offset;
    let units = units_at(server, topic, 0, end - 1).await?;
    let response =
        server.ask(consumed_request(topic::DEAD_LETTERS_GROUP, &MessageQueue::new(topic, "", 0))).await;
    let position =
        response.ok().and_then(|response| response.header::<QueryConsumerOffsetResponseHeader>().ok());
    let count = end - position.map_or(0, |position| position.offset).max(units.min_queue_index);
    if count <= 0 {
        return None;
    }
    let latest = first_message(server, topic, units).await?;
    Some(Parked {
        count,
        latest: described(&latest),
        latest_offset_id: latest.offset_message_id(),
        latest_ago_ms: now_millis() - latest.store_timestamp,
        is_undecided: false,
    })
}

/// Reads a message without a pull, which would count as consumption.
async fn message_at(server: Server<'_>, topic: &str, queue: u32, offset: i64) -> Option<MessageExt> {
    first_message(server, topic, units_at(server, topic, queue, offset).await?).await
}

async fn units_at(
    server: Server<'_>,
    topic: &str,
    queue: u32,
    index: i64,
) -> Option<QueryConsumeQueueResponseBody> {
    let header = QueryConsumeQueueRequestHeader {
        topic: Some(topic.into()),
        queue_id: i32::try_from(queue).ok().filter(|_| index >= 0)?,
        index,
        count: 1,
        consumer_group: None,
    };
    server.body(RemotingCommand::request_with(RequestCode::QueryConsumeQueue, &header)).await.ok()
}

async fn first_message(
    server: Server<'_>,
    topic: &str,
    units: QueryConsumeQueueResponseBody,
) -> Option<MessageExt> {
    let header = ViewMessageRequestHeader {
        topic: Some(topic.into()),
        offset: units.queue_data?.first()?.physic_offset,
    };
    let response =
        server.ask(RemotingCommand::request_with(RequestCode::ViewMessageById, &header)).await.ok()?;
    MessageExt::decode(&response.body).ok()
}

fn described(message: &MessageExt) -> Message {
    let sent_to = message.properties.get(properties::RETRY_TOPIC);
    let position = i64::try_from(message.queue_offset).ok().filter(|_| sent_to.is_none());
    Message {
        id: message.message_id(),
        topic: sent_to.unwrap_or(&message.topic).to_owned(),
        position: position.map(|offset| (message.queue_id.unsigned_abs(), offset)),
    }
}
