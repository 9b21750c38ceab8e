//! Collects the doctor's data on consumers and messages with RocketMQ's requests, for a broker without `GetDiagnostics`.
//!
//! Such a broker does not report how long an offset has stalled. So if connected consumers have an old backlog, the
//! offsets are sampled again after their next commit.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use std::vec::IntoIter;

use diagnostics::{
    ConsumerFacts, GroupProgress, MessageSummary, ParkedMessages, QueueLag, RetriedMessage, Throughput,
    filter_text,
};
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
use protocol::{RemotingCommand, RequestCode, ResponseCode, properties, topic, trireme_fields};

use super::collect::ServerClient;
use super::rules::DoctorOptions;
use super::snapshot::{BrokerMetadata, ProcessSnapshot, RequestFailure};
use crate::groups::is_system_group;
use crate::offsets::consumer_offset_request;
use crate::text::now_millis;

const REQUEST_CONCURRENCY: usize = 32;
/// Limits the clients queried for their running info, and the messages read of each kind.
const QUERIES_MAX: usize = 256;
const MESSAGES_PER_LEVEL_MAX: i64 = 8;
/// Consumers commit their offsets every five seconds.
const RESAMPLE_DELAY: Duration = Duration::from_secs(6);

/// The timeout of a long-polling pull. Until then, a filtered-out message counts as lag.
const LONG_POLL_TIMEOUT_MS: i64 = 15_000;

/// Offsets by (consumer group, topic), and then by queue id.
type GroupOffsets = BTreeMap<(String, String), BTreeMap<u32, OffsetWrapper>>;
/// The client that has locked a queue, by group, topic and queue.
type QueueLockOwners = BTreeMap<(String, String, u32), String>;

pub(super) async fn fill_metadata(
    server: ServerClient<'_>,
    leader: &ProcessSnapshot,
    metadata: &mut BrokerMetadata,
    options: &DoctorOptions,
) -> Result<(), RequestFailure> {
    let offsets = fetch_offsets(server).await?;
    let groups: Vec<String> = metadata
        .groups
        .subscription_group_table
        .keys()
        .filter(|group| !is_system_group(group))
        .cloned()
        .collect();
    let found = run_concurrently(groups.iter().map(|group| fetch_consumers(server, group))).await;
    for (group, consumers) in groups.into_iter().zip(found) {
        let consumers = consumers?;
        if !consumers.is_empty() {
            metadata.consumers.insert(group, consumers);
        }
    }
    let mut progress: Vec<GroupProgress> =
        offsets.iter().map(|((group, topic), queues)| group_progress(group, topic, queues)).collect();
    progress.sort_by_key(|progress| Reverse(progress.lag));
    metadata.messages.is_truncated = !read_first_unconsumed(server, &mut progress).await;
    let patience_ms = options.patience_ms();
    let is_suspect = |progress: &GroupProgress| {
        metadata.consumers.contains_key(&progress.group)
            && progress.queues.iter().any(|queue| queue.stalled_ms >= patience_ms / 2)
    };
    if progress.iter().any(is_suspect) {
        let pause = RESAMPLE_DELAY.min(options.patience);
        tokio::time::sleep(pause).await;
        let later = self::fetch_offsets(server).await?;
        progress.iter_mut().for_each(|progress| apply_second_sample(progress, &offsets, &later, pause));
    }
    let stalled: BTreeSet<&String> =
        progress.iter().filter(|one| is_suspect(one)).map(|one| &one.group).collect();
    let locks = query_consumers(server, leader, metadata, &stalled).await;
    for GroupProgress { group, topic, queues, .. } in &mut progress {
        let mut filters = metadata
            .consumers
            .get(group)
            .into_iter()
            .flatten()
            .filter_map(|one| one.subscriptions.get(topic));
        let grace_ms = if filters.any(|filter| filter != "*") { LONG_POLL_TIMEOUT_MS } else { 0 };
        for queue in queues {
            queue.age_ms = queue.age_ms.filter(|age_ms| *age_ms >= 2 * grace_ms);
            queue.stalled_ms = (queue.stalled_ms - grace_ms).max(0);
            queue.holder = locks.get(&(group.clone(), topic.clone(), queue.queue)).cloned();
            queue.is_ordered = queue.holder.is_some();
        }
    }
    metadata.messages.progress = progress;
    metadata.messages.retries = fetch_retries(server, leader).await;
    let names: Vec<&String> =
        metadata.topics.keys().filter(|name| topic::is_dlq(name)).take(QUERIES_MAX).collect();
    let dead_letters = run_concurrently(names.iter().map(|name| fetch_dead_letters(server, name))).await;
    let groups = names.iter().map(|name| name[topic::DLQ_PREFIX.len()..].to_owned());
    metadata.messages.dead_letters =
        groups.zip(dead_letters).filter_map(|(group, letters)| Some((group, letters?))).collect();
    Ok(())
}

fn run_concurrently<F: Future>(
    requests: impl Iterator<Item = F>,
) -> Collect<Buffered<Iter<IntoIter<F>>>, Vec<F::Output>> {
    // Collected first: a lazy iterator would be part of the future, and bind it to one thread.
    stream::iter(requests.collect::<Vec<F>>()).buffered(REQUEST_CONCURRENCY).collect()
}

async fn fetch_offsets(server: ServerClient<'_>) -> Result<GroupOffsets, RequestFailure> {
    let header = GetConsumeStatsInBrokerHeader { is_order: false };
    let list: ConsumeStatsList = server
        .fetch_body(
            RemotingCommand::request_with(RequestCode::GetBrokerConsumeStats, &header)
                .with_ext(trireme_fields::COMMITTED_OFFSETS, "true"),
        )
        .await?;
    let mut all = GroupOffsets::new();
    for (group, topic_stats) in list.consume_stats_list.into_iter().flatten() {
        for (queue, offsets) in topic_stats.into_iter().flat_map(|stats| stats.offset_table) {
            let topic_offsets = all.entry((group.clone(), queue.topic.to_string())).or_default();
            topic_offsets.insert(queue.queue_id.unsigned_abs(), offsets);
        }
    }
    Ok(all)
}

fn group_progress(group: &str, topic: &str, queues: &BTreeMap<u32, OffsetWrapper>) -> GroupProgress {
    let lagging = queues.iter().filter(|(_, offsets)| offsets.consumer_offset != offsets.broker_offset);
    let lag = |(queue, offsets): (&u32, &OffsetWrapper)| QueueLag {
        queue: *queue,
        offset: offsets.consumer_offset,
        max: offsets.broker_offset,
        lag: offsets.lag().max(0),
        // The response does not reliably say what consumers have fetched.
        in_flight: offsets.lag().max(0),
        ..QueueLag::default()
    };
    let queues: Vec<QueueLag> = lagging.map(lag).collect();
    let lag = queues.iter().map(|queue| queue.lag).sum();
    GroupProgress {
        group: group.to_owned(),
        topic: topic.to_owned(),
        lag,
        queues,
        ..GroupProgress::default()
    }
}

/// The members of a consumer group. Subscriptions are filled in only for a sole member, where they equal the group's.
async fn fetch_consumers(
    server: ServerClient<'_>,
    group: &str,
) -> Result<Vec<ConsumerFacts>, RequestFailure> {
    let header = GetConsumerConnectionListRequestHeader { consumer_group: group.into() };
    let response = server
        .exchange(RemotingCommand::request_with(RequestCode::GetConsumerConnectionList, &header))
        .await?;
    if ResponseCode::ConsumerNotOnline == response.code {
        return Ok(Vec::new());
    }
    let group: ConsumerConnection = server.decode(&server.require_success(response)?)?;
    let subscriptions = group.subscription_table.values().filter(|_| group.connection_set.len() == 1);
    let consumers = group.connection_set.iter().map(|connection| ConsumerFacts {
        id: connection.client_id.clone(),
        address: connection.client_addr.clone(),
        is_pull: group.consume_type == Some(ConsumeType::ConsumeActively),
        is_broadcasting: group.message_model == Some(MessageModel::Broadcasting),
        subscriptions: filters_by_topic(subscriptions.clone()),
        ..ConsumerFacts::default()
    });
    Ok(consumers.collect())
}

fn filters_by_topic<'a>(
    subscriptions: impl Iterator<Item = &'a SubscriptionData>,
) -> BTreeMap<String, String> {
    let non_retry = subscriptions.filter(|data| !topic::is_retry(&data.topic));
    non_retry.map(|data| (data.topic.clone(), filter_text(data.is_tag(), &data.sub_string))).collect()
}

/// Queries the members of stalled groups, and of groups with several members, for their subscriptions and queue locks.
async fn query_consumers(
    server: ServerClient<'_>,
    leader: &ProcessSnapshot,
    metadata: &mut BrokerMetadata,
    stalled: &BTreeSet<&String>,
) -> QueueLockOwners {
    let mut clients = BTreeMap::<String, Vec<String>>::new();
    for (group, members) in &metadata.consumers {
        if members.len() > 1 || stalled.contains(group) {
            members
                .iter()
                .for_each(|member| clients.entry(member.id.clone()).or_default().push(group.clone()));
        }
    }
    let infos = run_concurrently(
        clients.iter().take(QUERIES_MAX).map(|(client, groups)| fetch_running_infos(server, client, groups)),
    )
    .await;
    let mut infos: BTreeMap<(String, String), ConsumerRunningInfo> = infos.into_iter().flatten().collect();
    let broker = leader.settings.get("brokerName").map_or("", String::as_str);
    let mut locks = QueueLockOwners::new();
    let groups = metadata.consumers.iter_mut();
    for (group, member) in
        groups.flat_map(|(group, members)| members.iter_mut().map(move |member| (group, member)))
    {
        let Some(info) = infos.remove(&(group.clone(), member.id.clone())) else {
            if clients.get(&member.id).is_some_and(|queried_groups| queried_groups.contains(group)) {
                metadata.unresponsive_consumers.insert(member.id.clone());
            }
            continue;
        };
        member.subscriptions = filters_by_topic(info.subscription_set.iter());
        // A POP consumer counts as a gRPC consumer: neither has assigned queues.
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

/// Fetches one client's running info, keyed by group and client id. Requests are sequential and stop at the first
/// failure: a burst can make a Java client time out and reconnect.
async fn fetch_running_infos(
    server: ServerClient<'_>,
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
        let Ok(info) = server.fetch_body(request).await else { break };
        infos.push(((group.clone(), client.to_owned()), info));
    }
    infos
}

/// Reads the first unconsumed message of each lagging queue; false if there are too many queues. A queue counts as
/// stalled since that message was stored.
async fn read_first_unconsumed(server: ServerClient<'_>, progress: &mut [GroupProgress]) -> bool {
    let mut lagging = Vec::new();
    for GroupProgress { topic, queues, .. } in progress {
        let topic = &*topic;
        lagging.extend(queues.iter_mut().filter(|queue| queue.lag > 0).map(|queue| (topic, queue)));
    }
    let is_complete = lagging.len() <= QUERIES_MAX;
    lagging.truncate(QUERIES_MAX);
    let messages = run_concurrently(
        lagging.iter().map(|(topic, queue)| read_message(server, topic, queue.queue, queue.offset)),
    )
    .await;
    for ((_, queue), message) in lagging.into_iter().zip(messages) {
        let Some(message) = message else { continue };
        let age_ms = (now_millis() - message.store_timestamp).max(0);
        (queue.age_ms, queue.stalled_ms, queue.message) = (Some(age_ms), age_ms, Some(summarize(&message)));
    }
    is_complete
}

/// Derives rates and stall times from two samples of the offsets.
fn apply_second_sample(
    progress: &mut GroupProgress,
    before: &GroupOffsets,
    after: &GroupOffsets,
    pause: Duration,
) {
    let key = (progress.group.clone(), progress.topic.clone());
    let (Some(before), Some(after)) = (before.get(&key), after.get(&key)) else { return };
    let growth = |offset_of: fn(&OffsetWrapper) -> i64| {
        after.values().map(offset_of).sum::<i64>() - before.values().map(offset_of).sum::<i64>()
    };
    let ms = i64::try_from(pause.as_millis()).unwrap_or(i64::MAX);
    let consumed = growth(|offsets| offsets.broker_offset - offsets.lag());
    progress.recent = Throughput { ms, produced: growth(|offsets| offsets.broker_offset), consumed };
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

/// The latest messages pending in a delay level for their third or a later attempt.
async fn fetch_retries(server: ServerClient<'_>, leader: &ProcessSnapshot) -> Vec<RetriedMessage> {
    let levels = leader.runtime.iter().filter_map(|(key, value)| {
        let queue = key.strip_prefix("scheduleMessageOffset_")?.parse::<u32>().ok()?.checked_sub(1)?;
        let (delivered, end) = value.split_once(',')?;
        let (delivered, end): (i64, i64) = (delivered.parse().ok()?, end.parse().ok()?);
        Some((delivered.max(end - MESSAGES_PER_LEVEL_MAX)..end).map(move |offset| (queue, offset)))
    });
    let pending = run_concurrently(
        levels.flatten().map(|(queue, offset)| read_message(server, topic::SCHEDULE, queue, offset)),
    )
    .await;
    let retry = |message: MessageExt| {
        let group =
            message.properties.get(properties::REAL_TOPIC)?.strip_prefix(topic::RETRY_PREFIX)?.to_owned();
        let failures = u32::try_from(message.reconsume_times).ok().filter(|failures| *failures >= 2)?;
        Some(RetriedMessage { group, message: summarize(&message), failures, holder: None })
    };
    pending.into_iter().flatten().filter_map(retry).collect()
}

async fn fetch_dead_letters(server: ServerClient<'_>, topic: &str) -> Option<ParkedMessages> {
    let header = GetMaxOffsetRequestHeader { topic: topic.into(), ..GetMaxOffsetRequestHeader::default() };
    let response =
        server.call(RemotingCommand::request_with(RequestCode::GetMaxOffset, &header)).await.ok()?;
    let end = response.header::<GetMaxOffsetResponseHeader>().ok()?.offset;
    let units = query_consume_queue(server, topic, 0, end - 1).await?;
    let response = server
        .call(consumer_offset_request(topic::DEAD_LETTERS_GROUP, &MessageQueue::new(topic, "", 0)))
        .await;
    let position =
        response.ok().and_then(|response| response.header::<QueryConsumerOffsetResponseHeader>().ok());
    let count = end - position.map_or(0, |position| position.offset).max(units.min_queue_index);
    if count <= 0 {
        return None;
    }
    let latest = first_message(server, topic, units).await?;
    Some(ParkedMessages {
        count,
        latest: summarize(&latest),
        latest_offset_id: latest.offset_message_id(),
        latest_ago_ms: now_millis() - latest.store_timestamp,
        is_undecided: false,
    })
}

/// Reads a message without a pull, which would count as consumption.
async fn read_message(server: ServerClient<'_>, topic: &str, queue: u32, offset: i64) -> Option<MessageExt> {
    first_message(server, topic, query_consume_queue(server, topic, queue, offset).await?).await
}

async fn query_consume_queue(
    server: ServerClient<'_>,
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
    server.fetch_body(RemotingCommand::request_with(RequestCode::QueryConsumeQueue, &header)).await.ok()
}

async fn first_message(
    server: ServerClient<'_>,
    topic: &str,
    units: QueryConsumeQueueResponseBody,
) -> Option<MessageExt> {
    let header = ViewMessageRequestHeader {
        topic: Some(topic.into()),
        offset: units.queue_data?.first()?.physic_offset,
    };
    let response =
        server.call(RemotingCommand::request_with(RequestCode::ViewMessageById, &header)).await.ok()?;
    MessageExt::decode(&response.body).ok()
}

fn summarize(message: &MessageExt) -> MessageSummary {
    let original_topic = message.properties.get(properties::RETRY_TOPIC);
    let position = i64::try_from(message.queue_offset).ok().filter(|_| original_topic.is_none());
    MessageSummary {
        id: message.message_id(),
        topic: original_topic.unwrap_or(&message.topic).to_owned(),
        position: position.map(|offset| (message.queue_id.unsigned_abs(), offset)),
    }
}
