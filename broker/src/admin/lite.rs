//! Admin requests about lite topics (light queues below a parent topic), their parents, consumer groups and clients.
//! A *session* is one group's state in one lite topic: its offset, its subscribers, and the client that has unacked messages.

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::body::{
    Body, ClientGroup, GetBrokerLiteInfoResponseBody, GetLiteClientInfoResponseBody,
    GetLiteGroupInfoResponseBody, GetLiteTopicInfoResponseBody, GetParentTopicInfoResponseBody,
    LiteDeliveryOwner, LiteLagInfo, OffsetWrapper, TopicOffset, TopicRouteData,
};
use protocol::header::{
    GetLiteClientInfoRequestHeader, GetLiteGroupInfoRequestHeader, GetLiteTopicInfoRequestHeader,
    GetParentTopicInfoRequestHeader, TriggerLiteDispatchRequestHeader,
};
use protocol::message_group::queue_of_group;
use protocol::{RequestCode, light_queue, perm};

use super::lite_lag::{self, groups_by_parent};
use super::lite_search::{LITE_SEARCH, search};
use crate::error::BrokerError;
use crate::log::LogError;
use crate::metadata::consumer_group::Group;
use crate::metadata::name_server::TopicRouteCache;
use crate::metadata::topic::Topic;
use crate::parts::BrokerParts;
use crate::produce::light_queues_max;
use crate::request::{Access, HandlerResult, HandlerSpec, Request, Runner, signed, success};
use crate::stats::lite_lag::LaggingLiteTopic;

/// The most lite topics of a client in one response. Source: RocketMQ 5.5.0 `LiteManagerProcessor.MAX_RETURN_COUNT`.
const NAMES_MAX: usize = 10_000;

pub(super) fn handlers(parts: &Arc<BrokerParts>) -> Vec<HandlerSpec> {
    use Access::{Change, Read};
    use RequestCode as Code;
    let routes =
        TopicRouteCache::new(Arc::clone(&parts.config), parts.env.network.clone(), parts.runtime.clone());
    let with_routes = PartsWithRoutes { parts: Arc::clone(parts), routes: Arc::new(routes) };
    vec![
        HandlerSpec::new(Code::GetBrokerLiteInfo, Read, Runner::worker(parts, broker_info)),
        HandlerSpec::new(Code::GetParentTopicInfo, Read, Runner::worker(parts, parent_info)),
        HandlerSpec::new(Code::GetLiteTopicInfo, Read, Runner::task(&with_routes, lite_topic_info)),
        HandlerSpec::new(Code::GetLiteClientInfo, Read, Runner::worker(parts, client_info)),
        HandlerSpec::new(Code::GetLiteGroupInfo, Read, Runner::worker(parts, group_info)),
        HandlerSpec::new(Code::TriggerLiteDispatch, Change, Runner::worker(parts, trigger_dispatch)),
    ]
}

fn broker_info(parts: &Arc<BrokerParts>, _request: &Request) -> HandlerResult {
    let (totals, queues) = (parts.consume.lite.table.totals(), signed_count(parts.store.light().len()));
    let topics = parts.metadata.topics.read();
    let parents = topics.iter().filter(|topic| topic.is_lite());
    let topic_meta =
        parents.map(|topic| (topic.name().to_owned(), topic.lite_expiration_minutes())).collect();
    drop(topics);
    let groups = groups_by_parent(parts).into_iter();
    let body = GetBrokerLiteInfoResponseBody {
        store_type: "default".to_owned(),
        max_lmq_num: signed_count(light_queues_max(&parts.config.get())),
        current_lmq_num: queues,
        lite_subscription_count: signed_count(totals.subscriptions),
        order_info_count: signed_count(totals.deliveries),
        // RocketMQ counts each light queue as a topic in its consume queue table.
        cq_table_size: queues + signed_count(parts.store.topics().len()),
        offset_table_size: signed_count(totals.offsets),
        event_map_size: signed_count(totals.ready),
        topic_meta,
        group_meta: groups.map(|(parent, groups)| (parent, names(&groups))).collect(),
    };
    Ok(success().with_body(body.encode()))
}

fn parent_info(parts: &Arc<BrokerParts>, request: &Request) -> HandlerResult {
    let header: GetParentTopicInfoRequestHeader = request.header()?;
    let topic = find_parent(parts, &header.topic)?;
    let body = GetParentTopicInfoResponseBody {
        topic: topic.name().to_owned(),
        ttl: topic.lite_expiration_minutes(),
        groups: groups_by_parent(parts).get(topic.name()).map(|groups| names(groups)),
        lmq_num: signed_count(parts.store.light().len()),
        lite_topic_count: signed_count(parts.store.light().lite_topic_count(topic.name())),
    };
    let mut response = success().with_body(body.encode());
    if let Some(text) = request.command.ext_fields.get(LITE_SEARCH) {
        let found = search(parts, topic.name(), text);
        response = response.with_ext(LITE_SEARCH, &serde_json::json!(found).to_string());
    }
    Ok(response)
}

#[derive(Clone)]
struct PartsWithRoutes {
    parts: Arc<BrokerParts>,
    routes: Arc<TopicRouteCache>,
}

async fn lite_topic_info(context: PartsWithRoutes, request: Request) -> HandlerResult {
    let PartsWithRoutes { parts, routes } = context;
    let header: GetLiteTopicInfoRequestHeader = request.header()?;
    find_parent(&parts, &header.parent_topic)?;
    light_queue::validate_lite_topic(&header.lite_topic)?;
    let route = routes.get(&header.parent_topic).await;
    let is_routed_here =
        route.map(|route| broker_of(&route, &header.lite_topic) == Some(&*parts.identity.broker));
    // The first offset may have to be read from the disk.
    let task_parts = Arc::clone(&parts);
    let found = parts
        .pools
        .workers
        .run(request.caller.connection_id(), 0, move || describe_lite_topic(&task_parts, &header))
        .await;
    let mut body = found.map_err(|_| LogError::Busy)?;
    body.sharding_to_broker = is_routed_here.unwrap_or(body.topic_offset.max_offset > 0);
    Ok(success().with_body(body.encode()))
}

/// The broker name to which a gRPC endpoint sends the messages of a lite topic.
fn broker_of<'a>(route: &'a TopicRouteData, lite_topic: &str) -> Option<&'a str> {
    let writable = route.queue_datas.iter().filter(|data| perm::is_writable(data.perm));
    let mut brokers: Vec<(&str, u32)> = writable
        .map(|data| (data.broker_name.as_str(), u32::try_from(data.write_queue_nums).unwrap_or(0)))
        .collect();
    brokers.sort_unstable();
    let all = brokers.iter().fold(0_u32, |all, (_, queues)| all.saturating_add(*queues));
    let mut index = queue_of_group(lite_topic, all);
    for (name, queues) in brokers {
        let Some(later) = index.checked_sub(queues) else { return Some(name) };
        index = later;
    }
    None
}

fn describe_lite_topic(
    parts: &BrokerParts,
    header: &GetLiteTopicInfoRequestHeader,
) -> GetLiteTopicInfoResponseBody {
    let (parent, lite_topic) = (header.parent_topic.as_str(), header.lite_topic.as_str());
    let name = light_queue::queue_of(parent, lite_topic);
    let queue = parts.store.light().get(&name);
    let mut subscriber = Vec::new();
    for group in groups_by_parent(parts).remove(parent).unwrap_or_default() {
        let (table, group_name) = (&parts.consume.lite.table, &group.config.group_name);
        let clients = if group.lite().is_some_and(|lite| lite.is_wildcard) {
            Vec::from_iter((table.group_client_count(group_name) > 0).then(|| "*".to_owned()))
        } else {
            table.session(group_name, lite_topic, queue.as_ref()).subscribers
        };
        subscriber.extend(
            clients.into_iter().map(|client_id| ClientGroup { client_id, group: group_name.clone() }),
        );
    }
    let offsets = queue.map(|queue| TopicOffset {
        min_offset: signed(parts.store.min_offset(&name, 0)),
        max_offset: signed(queue.end),
        last_update_timestamp: queue.last_time_ms,
    });
    GetLiteTopicInfoResponseBody {
        parent_topic: parent.to_owned(),
        lite_topic: lite_topic.to_owned(),
        sharding_to_broker: false,
        subscriber,
        topic_offset: offsets.unwrap_or_default(),
    }
}

fn client_info(parts: &Arc<BrokerParts>, request: &Request) -> HandlerResult {
    let header: GetLiteClientInfoRequestHeader = request.header()?;
    let topic = find_parent(parts, &header.parent_topic)?;
    if parent_of(parts, &header.group)? != topic.name() {
        return Err(invalid("parentTopic", topic.name(), "the lite.bind.topic of the group"));
    }
    let names_max = usize::try_from(header.max_count).unwrap_or(0).min(NAMES_MAX);
    let mut body = GetLiteClientInfoResponseBody {
        parent_topic: topic.name().to_owned(),
        group: header.group.as_str().to_owned(),
        client_id: header.client_id.as_str().to_owned(),
        lite_topic_count: -1,
        ..GetLiteClientInfoResponseBody::default()
    };
    if let Some(client) = parts.consume.lite.table.client(&header.group, &header.client_id, names_max) {
        body.lite_topic_count = signed_count(client.count);
        body.lite_topic_set =
            Some(client.names.iter().map(|name| light_queue::queue_of(topic.name(), name)).collect());
        (body.last_access_time, body.last_consume_time) = (client.last_access_ms, client.last_consume_ms);
    }
    Ok(success().with_body(body.encode()))
}

fn group_info(parts: &Arc<BrokerParts>, request: &Request) -> HandlerResult {
    let header: GetLiteGroupInfoRequestHeader = request.header()?;
    let mut body = GetLiteGroupInfoResponseBody {
        group: header.group.as_str().to_owned(),
        parent_topic: parent_of(parts, &header.group)?,
        earliest_unconsumed_timestamp: -1,
        ..GetLiteGroupInfoResponseBody::default()
    };
    match header.lite_topic.as_deref().filter(|name| !name.is_empty()) {
        Some(lite_topic) => add_topic_lag(parts, lite_topic, &mut body)?,
        None => add_total_lag(parts, usize::try_from(header.top_k).unwrap_or(0), &mut body),
    }
    Ok(success().with_body(body.encode()))
}

fn add_topic_lag(
    parts: &BrokerParts,
    lite_topic: &str,
    body: &mut GetLiteGroupInfoResponseBody,
) -> Result<(), BrokerError> {
    light_queue::validate_lite_topic(lite_topic)?;
    (body.lite_topic, body.total_lag_count) = (Some(lite_topic.to_owned()), -1);
    let name = light_queue::queue_of(&body.parent_topic, lite_topic);
    let Some(queue) = parts.store.light().get(&name) else { return Ok(()) };
    let session = parts.consume.lite.table.session(&body.group, lite_topic, Some(&queue));
    let offset = session.offset.unwrap_or(0).max(parts.store.min_offset(&name, 0)).min(queue.end);
    let time_at = |offset: Option<u64>| offset.map_or(Ok(None), |at| parts.store.store_time(&name, 0, at));
    body.total_lag_count = signed(queue.end - offset);
    body.earliest_unconsumed_timestamp = time_at((offset < queue.end).then_some(offset))?.unwrap_or(-1);
    body.holder = session.owner.map(|owner| LiteDeliveryOwner {
        client_id: owner.client_id,
        open: signed_count(owner.unacked),
        until_timestamp: owner.until_ms,
    });
    let open = body.holder.as_ref().map_or(0, |owner| owner.open);
    body.lite_topic_offset_wrapper = Some(OffsetWrapper {
        broker_offset: signed(queue.end),
        consumer_offset: signed(offset),
        pull_offset: signed(offset) + open.min(body.total_lag_count),
        last_timestamp: time_at(offset.checked_sub(1))?.unwrap_or(0),
        ..OffsetWrapper::default()
    });
    Ok(())
}

/// Adds the group's total lag, and the `ranks` lite topics with the largest and with the oldest lag.
fn add_total_lag(parts: &BrokerParts, ranks: usize, body: &mut GetLiteGroupInfoResponseBody) {
    let lags = lite_lag::cached_lags(parts);
    let Some(lag) = lags.get(&body.group) else { return };
    let with_timestamps = |ranking: &[LaggingLiteTopic]| -> Vec<LiteLagInfo> {
        let info = |entry: &LaggingLiteTopic| LiteLagInfo {
            lite_topic: entry.lite_topic.clone(),
            lag_count: signed(entry.messages),
            earliest_unconsumed_timestamp: lite_lag::first_unconsumed_ms(parts, &lag.parent, entry),
        };
        ranking.iter().take(ranks).map(info).collect()
    };
    let (longest, mut oldest) = (with_timestamps(&lag.longest), with_timestamps(&lag.stalest));
    // A lite topic that still receives messages may also have the oldest unconsumed one.
    oldest.extend(longest.iter().cloned());
    oldest.sort_by_cached_key(|info| (info.earliest_unconsumed_timestamp, info.lite_topic.clone()));
    oldest.dedup_by(|one, other| one.lite_topic == other.lite_topic);
    oldest.truncate(ranks);
    let times =
        oldest.first().map(|info| info.earliest_unconsumed_timestamp).into_iter().chain(lag.oldest_ms);
    body.earliest_unconsumed_timestamp = times.min().unwrap_or(-1);
    body.total_lag_count = signed(lag.messages);
    (body.lag_count_top_k, body.lag_timestamp_top_k) = (Some(longest), Some(oldest));
}

/// TRIGGER_LITE_DISPATCH: rescans for new messages for all clients of the group, even if the request names one.
fn trigger_dispatch(parts: &Arc<BrokerParts>, request: &Request) -> HandlerResult {
    let header: TriggerLiteDispatchRequestHeader = request.header()?;
    parent_of(parts, &header.group)?;
    parts.consume.lite.table.rescan(&header.group);
    Ok(success())
}

fn find_parent(parts: &BrokerParts, name: &str) -> Result<Arc<Topic>, BrokerError> {
    match parts.metadata.topics.get(name) {
        Some(topic) if topic.is_lite() => Ok(topic),
        Some(_) => Err(invalid("parent topic", name, "a topic with message.type=LITE")),
        None => Err(BrokerError::AdminTopicUnknown { topic: name.to_owned() }),
    }
}

fn parent_of(parts: &BrokerParts, group: &str) -> Result<String, BrokerError> {
    let config = parts
        .metadata
        .groups
        .get(group)
        .ok_or_else(|| BrokerError::GroupUnknown { group: group.to_owned() })?;
    let parent = config.lite().map(|lite| lite.parent.clone());
    parent.ok_or_else(|| invalid("group", group, "a lite group, which has the attribute lite.bind.topic"))
}

fn invalid(name: &'static str, value: &str, allowed: &'static str) -> BrokerError {
    BrokerError::Parameter { name, value: value.to_owned(), allowed }
}

fn names(groups: &[Arc<Group>]) -> BTreeSet<String> {
    groups.iter().map(|group| group.config.group_name.clone()).collect()
}

fn signed_count(number: usize) -> i64 {
    signed(number as u64)
}

#[cfg(test)]
mod tests {
    use protocol::body::QueueData;

    use super::*;

    #[test]
    fn a_lite_topic_is_on_the_broker_of_its_queue_among_the_writable_ones() {
        let data = |name: &str, perm| QueueData {
            broker_name: name.to_owned(),
            perm,
            write_queue_nums: 4,
            ..QueueData::default()
        };
        let route = |queue_datas| TopicRouteData { queue_datas, ..TopicRouteData::default() };
        let both = route(vec![data("c", 6), data("b", 4), data("a", 6)]);
        // These hash to queues 3 and 7 of eight.
        assert_eq!(broker_of(&both, "order-1"), Some("a"));
        assert_eq!(broker_of(&both, "customer-4711-eu-west"), Some("c"));
        assert_eq!(broker_of(&route(vec![data("b", 4)]), "order-1"), None);
    }
}
