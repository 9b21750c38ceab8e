//! Consumer groups and their subscriptions.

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
use super::usage::{self, Subject, UsageRequests};
use crate::log::LogError;
use crate::parts::BrokerParts;
use crate::request::{Access, Answer, Request, Row, Run, header_and_body, success};

/// The requests about consumer groups.
pub(super) fn rows(parts: &Arc<BrokerParts>) -> Vec<Row> {
    use Access::{Change, Read};
    use RequestCode as Code;
    let usage = UsageRequests { parts: Arc::clone(parts), scans: Arc::default() };
    vec![
        Row::new(Code::UpdateAndCreateSubscriptionGroup, Change, Run::waits(parts, update))
            .audited(header_and_body),
        Row::new(Code::UpdateAndCreateSubscriptionGroupList, Change, Run::waits(parts, update_list))
            .audited(header_and_body),
        Row::new(Code::UpdateAndGetGroupForbidden, Change, Run::waits(parts, forbid)),
        Row::new(Code::GetAllSubscriptionGroupConfig, Read, Run::worker(parts, all)),
        Row::new(Code::GetSubscriptionGroupConfig, Read, Run::waits(parts, get)),
        Row::new(Code::QueryTopicConsumeByWho, Read, Run::waits(&usage, groups_of_topic)),
        Row::new(Code::QueryTopicsByConsumer, Read, Run::waits(&usage, topics_of_group)),
        Row::new(Code::QuerySubscriptionByConsumer, Read, Run::here(parts, subscription)).unfenced(),
    ]
}

/// UPDATE_AND_CREATE_SUBSCRIPTIONGROUP.
async fn update(parts: Arc<BrokerParts>, request: Request) -> Answer {
    parts.group_writer.put(vec![SubscriptionGroupConfig::decode(request.body())?]).await?;
    Ok(success())
}

/// UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST.
async fn update_list(parts: Arc<BrokerParts>, request: Request) -> Answer {
    parts.group_writer.put(SubscriptionGroupList::decode(request.body())?.group_config_list).await?;
    Ok(success())
}

/// UPDATE_AND_GET_GROUP_FORBIDDEN: whether a group may read a topic.
async fn forbid(parts: Arc<BrokerParts>, request: Request) -> Answer {
    let header: UpdateGroupForbiddenRequestHeader = request.header()?;
    let (group, topic) = (header.group.as_str().to_owned(), header.topic.as_str().to_owned());
    if let Some(is_readable) = header.readable {
        parts.group_writer.set_readable(&group, &topic, is_readable).await?;
    }
    let readable = Some(!parts.groups.read().is_forbidden(&group, &topic));
    Ok(success().with_body(GroupForbidden { group, readable, topic }.encode()))
}

/// GET_ALL_SUBSCRIPTIONGROUP_CONFIG, for tools and slaves.
fn all(parts: &Arc<BrokerParts>, _request: &Request) -> Answer {
    Ok(success().with_body(parts.groups.read().body().encode()))
}

/// GET_SUBSCRIPTIONGROUP_CONFIG. As in RocketMQ this creates a new group: its proxy sends this request before any other.
async fn get(parts: Arc<BrokerParts>, request: Request) -> Answer {
    let header: GetSubscriptionGroupConfigRequestHeader = request.header()?;
    let group = parts.group_writer.get_or_create(&header.group).await?;
    Ok(success().with_body(group.config.encode()))
}

/// QUERY_TOPIC_CONSUME_BY_WHO: groups that are online or have offsets.
async fn groups_of_topic(service: UsageRequests, request: Request) -> Answer {
    let header: QueryTopicConsumeByWhoRequestHeader = request.header()?;
    if request.command.ext_fields.contains(USAGE) {
        return usage::respond(service, &request, Subject::Topic(header.topic.into())).await;
    }
    let parts = service.parts;
    let there = Arc::clone(&parts);
    let list = move || {
        let mut group_list = there.clients.read().groups_consuming(&header.topic);
        group_list.append(&mut there.offsets.groups_of(&header.topic));
        let lite_groups = groups_by_parent(&there).remove(header.topic.as_str()).unwrap_or_default();
        group_list.extend(lite_groups.iter().map(|group| group.config.group_name.clone()));
        success().with_body(GroupList { group_list }.encode())
    };
    Ok(parts.workers.run(request.caller.number(), 0, list).await.map_err(|_| LogError::Busy)?)
}

/// QUERY_TOPICS_BY_CONSUMER.
async fn topics_of_group(service: UsageRequests, request: Request) -> Answer {
    let header: QueryTopicsByConsumerRequestHeader = request.header()?;
    if request.command.ext_fields.contains(USAGE) {
        return usage::respond(service, &request, Subject::Group(header.group.into())).await;
    }
    let topics = service.parts.offsets.consumed_by(&header.group);
    Ok(success().with_body(TopicList { topic_list: topics, broker_addr: None }.encode()))
}

/// QUERY_SUBSCRIPTION_BY_CONSUMER.
fn subscription(parts: &Arc<BrokerParts>, request: &Request) -> Answer {
    let header: QuerySubscriptionByConsumerRequestHeader = request.header()?;
    let topic = header.topic.as_deref().unwrap_or_default().to_owned();
    let found =
        parts.clients.read().subscription(&header.group, &topic).and_then(|(_, subscription)| subscription);
    let body = QuerySubscriptionResponseBody {
        group: header.group.as_str().to_owned(),
        subscription_data: found.map(|subscription| subscription.data.clone()),
        topic,
    };
    Ok(success().with_body(body.encode()))
}
