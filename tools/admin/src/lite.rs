//! Queries about lite topics. A lite topic is a light queue (RocketMQ's LMQ) below a parent topic, and a lite group is a
//! consumer group that consumes lite topics.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use protocol::body::{
    GetBrokerLiteInfoResponseBody, GetLiteGroupInfoResponseBody, GetLiteTopicInfoResponseBody,
    GetParentTopicInfoResponseBody,
};
use protocol::header::{
    GetLiteGroupInfoRequestHeader, GetLiteTopicInfoRequestHeader, GetParentTopicInfoRequestHeader,
};
use protocol::message::MessageExt;
use protocol::{RemotingCommand, RequestCode, light_queue, properties};

use crate::error::AdminError;
use crate::session::{Session, preferred_address};

/// An overview of one broker's light queues, parent topics and lite groups.
pub async fn fetch_broker_info(
    session: &Session,
    address: &str,
) -> Result<GetBrokerLiteInfoResponseBody, AdminError> {
    session.fetch_body(address, RemotingCommand::request(RequestCode::GetBrokerLiteInfo)).await
}

/// The details of a parent topic at one broker.
pub async fn fetch_parent_info(
    session: &Session,
    address: &str,
    parent: &str,
) -> Result<GetParentTopicInfoResponseBody, AdminError> {
    let header = GetParentTopicInfoRequestHeader { topic: parent.into() };
    session.fetch_body(address, RemotingCommand::request_with(RequestCode::GetParentTopicInfo, &header)).await
}

/// The offsets and subscribers of a lite topic at one broker.
pub async fn fetch_topic_info(
    session: &Session,
    address: &str,
    parent: &str,
    lite_topic: &str,
) -> Result<GetLiteTopicInfoResponseBody, AdminError> {
    let header = GetLiteTopicInfoRequestHeader { parent_topic: parent.into(), lite_topic: lite_topic.into() };
    session.fetch_body(address, RemotingCommand::request_with(RequestCode::GetLiteTopicInfo, &header)).await
}

/// The lag of a lite group at one broker: in `lite_topic`, or in all lite topics with a ranking of the `top_k`.
pub async fn fetch_group_info(
    session: &Session,
    address: &str,
    group: &str,
    lite_topic: Option<&str>,
    top_k: i32,
) -> Result<GetLiteGroupInfoResponseBody, AdminError> {
    let header =
        GetLiteGroupInfoRequestHeader { group: group.into(), lite_topic: lite_topic.map(Into::into), top_k };
    session.fetch_body(address, RemotingCommand::request_with(RequestCode::GetLiteGroupInfo, &header)).await
}

/// The parent topic of each lite group, from the brokers that respond.
pub(crate) async fn parent_topics_by_lite_group(session: &Session) -> BTreeMap<String, String> {
    let brokers = session.registered_brokers().await.unwrap_or_default();
    let addresses: Vec<String> = brokers.values().filter_map(preferred_address).collect();
    let responses = join_all(addresses.iter().map(|address| fetch_broker_info(session, address))).await;
    let groups_by_parent = responses.into_iter().flatten().flat_map(|info| info.group_meta);
    groups_by_parent
        .flat_map(|(parent, groups)| groups.into_iter().map(move |group| (group, parent.clone())))
        .collect()
}

/// A message's offset in this topic. For a light queue it comes from a property, since `queue_offset` is the parent
/// queue's.
pub(crate) fn offset_in_topic(topic: &str, message: &MessageExt) -> Option<i64> {
    if !light_queue::is_light(topic) {
        return i64::try_from(message.queue_offset).ok();
    }
    let list = |name: &str| Some(message.properties.get(name)?.split(','));
    let mut queue_offsets =
        list(properties::INNER_MULTI_DISPATCH)?.zip(list(properties::INNER_MULTI_QUEUE_OFFSET)?);
    queue_offsets.find(|(queue, _)| *queue == topic)?.1.parse().ok()
}

/// The topic under which a broker has stored and indexed the messages of `topic`. For a light queue, that is
/// the parent topic, which the user passes with `-c` in place of a `cluster`.
pub(crate) fn indexed_topic<'a>(topic: &'a str, cluster: Option<&'a str>) -> &'a str {
    cluster.filter(|_| light_queue::is_light(topic)).unwrap_or(topic)
}
