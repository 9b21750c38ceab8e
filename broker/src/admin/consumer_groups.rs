//! Admin requests that create, update and query consumer groups and their subscriptions.

use std::sync::Arc;

use diagnostics::USAGE;
use protocol::RequestCode;
use protocol::body::{
    Body, GroupForbidden, GroupList, QuerySubscriptionResponseBody, SubscriptionGroupConfig,
    SubscriptionGroupList, TopicList,
};
use protocol::header::{
    GetSubscriptionGroupConfigRequestHeader, QuerySubscriptionByConsumerRequestHeader,
    QueryTopicConsumeByWhoRequestHeader, QueryTopicsByConsumerRequestHeader,
    UpdateGroupForbiddenRequestHeader,
};

use super::lite_lag::groups_by_parent;
use super::usage::{self, UsageRequests, UsageSubject};
use crate::log::LogError;
use crate::parts::BrokerParts;
use crate::request::{Access, HandlerResult, HandlerSpec, Request, Runner, header_and_body, success};

pub(super) fn handlers(parts: &Arc<BrokerParts>) -> Vec<HandlerSpec> {
    use Access::{Change, Read};
    use RequestCode as Code;
    let usage = UsageRequests { parts: Arc::clone(parts), scans: Arc::default() };
    vec![
        HandlerSpec::new(Code::UpdateAndCreateSubscriptionGroup, Change, Runner::task(parts, update))
            .audited(header_and_body),
        HandlerSpec::new(
            Code::UpdateAndCreateSubscriptionGroupList,
            Change,
            Runner::task(parts, update_list),
        )
        .audited(header_and_body),
        HandlerSpec::new(Code::UpdateAndGetGroupForbidden, Change, Runner::task(parts, update_forbidden)),
        HandlerSpec::new(Code::GetAllSubscriptionGroupConfig, Read, Runner::worker(parts, get_all)),
        HandlerSpec::new(Code::GetSubscriptionGroupConfig, Read, Runner::task(parts, get)),
        HandlerSpec::new(Code::QueryTopicConsumeByWho, Read, Runner::task(&usage, groups_of_topic)),
        HandlerSpec::new(Code::QueryTopicsByConsumer, Read, Runner::task(&usage, topics_of_group)),
        HandlerSpec::new(Code::QuerySubscriptionByConsumer, Read, Runner::inline(parts, query_subscription))
            .without_read_barrier(),
    ]
}

async fn update(parts: Arc<BrokerParts>, request: Request) -> HandlerResult {
    parts.metadata.group_writer.put(vec![SubscriptionGroupConfig::decode(request.body())?]).await?;
    Ok(success())
}

async fn update_list(parts: Arc<BrokerParts>, request: Request) -> HandlerResult {
    parts.metadata.group_writer.put(SubscriptionGroupList::decode(request.body())?.group_config_list).await?;
    Ok(success())
}

/// UPDATE_AND_GET_GROUP_FORBIDDEN: whether a group may read a topic.
async fn update_forbidden(parts: Arc<BrokerParts>, request: Request) -> HandlerResult {
    let header: UpdateGroupForbiddenRequestHeader = request.header()?;
    let (group, topic) = (header.group.as_str().to_owned(), header.topic.as_str().to_owned());
    if let Some(is_readable) = header.readable {
        parts.metadata.group_writer.set_readable(&group, &topic, is_readable).await?;
    }
    let readable = Some(!parts.metadata.groups.read().is_forbidden(&group, &topic));
    Ok(success().with_body(GroupForbidden { group, readable, topic }.encode()))
}

/// GET_ALL_SUBSCRIPTIONGROUP_CONFIG, for tools and slaves.
fn get_all(parts: &Arc<BrokerParts>, _request: &Request) -> HandlerResult {
    Ok(success().with_body(parts.metadata.groups.read().body().encode()))
}

/// GET_SUBSCRIPTIONGROUP_CONFIG. Creates a missing group, as RocketMQ does: RocketMQ's proxy sends this request first.
async fn get(parts: Arc<BrokerParts>, request: Request) -> HandlerResult {
    let header: GetSubscriptionGroupConfigRequestHeader = request.header()?;
    let group = parts.metadata.group_writer.get_or_create(&header.group).await?;
    Ok(success().with_body(group.config.encode()))
}

/// QUERY_TOPIC_CONSUME_BY_WHO: groups that are online or have offsets. With `USAGE`, it reports the impact of a planned change.
async fn groups_of_topic(service: UsageRequests, request: Request) -> HandlerResult {
    let header: QueryTopicConsumeByWhoRequestHeader = request.header()?;
    if request.command.ext_fields.contains(USAGE) {
        return usage::respond(service, &request, UsageSubject::Topic(header.topic.into())).await;
    }
    let parts = service.parts;
    let task_parts = Arc::clone(&parts);
    let list = move || {
        let mut group_list = task_parts.clients.connected.read().subscribed_groups(&header.topic);
        group_list.append(&mut task_parts.metadata.offsets.groups_of(&header.topic));
        // Lite groups consume the lite topics below a parent topic, and have no offsets in the parent itself.
        let lite_groups = groups_by_parent(&task_parts).remove(header.topic.as_str()).unwrap_or_default();
        group_list.extend(lite_groups.iter().map(|group| group.config.group_name.clone()));
        success().with_body(GroupList { group_list }.encode())
    };
    Ok(parts.pools.workers.run(request.caller.connection_id(), 0, list).await.map_err(|_| LogError::Busy)?)
}

async fn topics_of_group(service: UsageRequests, request: Request) -> HandlerResult {
    let header: QueryTopicsByConsumerRequestHeader = request.header()?;
    if request.command.ext_fields.contains(USAGE) {
        return usage::respond(service, &request, UsageSubject::Group(header.group.into())).await;
    }
    let topics = service.parts.metadata.offsets.consumed_topics(&header.group);
    Ok(success().with_body(TopicList { topic_list: topics, broker_addr: None }.encode()))
}

fn query_subscription(parts: &Arc<BrokerParts>, request: &Request) -> HandlerResult {
    let header: QuerySubscriptionByConsumerRequestHeader = request.header()?;
    let topic = header.topic.as_deref().unwrap_or_default().to_owned();
    let found = parts
        .clients
        .connected
        .read()
        .subscription(&header.group, &topic)
        .and_then(|(_, subscription)| subscription);
    let body = QuerySubscriptionResponseBody {
        group: header.group.as_str().to_owned(),
        subscription_data: found.map(|subscription| subscription.data.clone()),
        topic,
    };
    Ok(success().with_body(body.encode()))
}
