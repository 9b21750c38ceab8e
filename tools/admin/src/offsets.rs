//! Requests for queue offsets, consumer offsets and pulls.

use protocol::body::{MessageQueue, ResetOffsetBody, TopicRouteData};
use protocol::header::{
    GetMaxOffsetRequestHeader, GetMaxOffsetResponseHeader, GetMinOffsetRequestHeader,
    GetMinOffsetResponseHeader, PullMessageRequestHeader, PullMessageResponseHeader,
    QueryConsumerOffsetRequestHeader, QueryConsumerOffsetResponseHeader, ResetOffsetRequestHeader,
    SearchOffsetRequestHeader, SearchOffsetResponseHeader, UpdateConsumerOffsetRequestHeader,
};
use protocol::message::MessageExt;
use protocol::{Bytes, RemotingCommand, RequestCode, ResponseCode, light_queue, perm};

use crate::error::AdminError;
use crate::messages::decode_each;
use crate::session::Session;

/// The consumer group of tools. Source: RocketMQ `MixAll.TOOLS_CONSUMER_GROUP`.
pub const TOOLS_GROUP: &str = "TOOLS_CONSUMER";

/// Bit of a pull's `sysFlag`: the request carries its subscription. Source: RocketMQ `PullSysFlag`.
const PULL_HAS_SUBSCRIPTION: i32 = 0x4;

/// The maximum messages per pull. Source: RocketMQ `pullBatchMaxMessageCount`.
const PULL_MESSAGES_MAX: i32 = 32;

/// The readable queues of a route, sorted. A light queue (RocketMQ's LMQ) has its parent topic's route, and only queue 0.
pub fn readable_queues(topic: &str, route: &TopicRouteData) -> Vec<MessageQueue> {
    let readable = route.queue_datas.iter().filter(|data| perm::is_readable(data.perm));
    let queue = |name: &str, id| MessageQueue::new(topic, name, id);
    let queues_max = if light_queue::is_light(topic) { 1 } else { i32::MAX };
    let mut queues: Vec<MessageQueue> = readable
        .flat_map(|data| {
            (0..data.read_queue_nums.min(queues_max)).map(move |id| queue(&data.broker_name, id))
        })
        .collect();
    queues.sort();
    queues
}

/// Formats a queue like Java's `toString`.
pub fn queue_text(queue: &MessageQueue) -> String {
    format!(
        "MessageQueue [topic={}, brokerName={}, queueId={}]",
        queue.topic, queue.broker_name, queue.queue_id
    )
}

/// The first retained offset.
pub async fn min(session: &Session, address: &str, queue: &MessageQueue) -> Result<i64, AdminError> {
    let header = GetMinOffsetRequestHeader { topic: queue.topic.as_str().into(), queue_id: queue.queue_id };
    let request = RemotingCommand::request_with(RequestCode::GetMinOffset, &header);
    Ok(session.fetch_header::<GetMinOffsetResponseHeader>(address, request).await?.offset)
}

/// The offset after the last message.
pub async fn max(session: &Session, address: &str, queue: &MessageQueue) -> Result<i64, AdminError> {
    let header = GetMaxOffsetRequestHeader {
        topic: queue.topic.as_str().into(),
        queue_id: queue.queue_id,
        committed: true,
    };
    let request = RemotingCommand::request_with(RequestCode::GetMaxOffset, &header);
    Ok(session.fetch_header::<GetMaxOffsetResponseHeader>(address, request).await?.offset)
}

/// The first offset stored at or after this time.
pub async fn at_time(
    session: &Session,
    address: &str,
    queue: &MessageQueue,
    timestamp: i64,
) -> Result<i64, AdminError> {
    let header = SearchOffsetRequestHeader {
        topic: queue.topic.as_str().into(),
        queue_id: queue.queue_id,
        timestamp,
        boundary_type: protocol::header::BoundaryType::Lower,
    };
    let request = RemotingCommand::request_with(RequestCode::SearchOffsetByTimestamp, &header);
    Ok(session.fetch_header::<SearchOffsetResponseHeader>(address, request).await?.offset)
}

pub(crate) fn consumer_offset_request(group: &str, queue: &MessageQueue) -> RemotingCommand {
    let header = QueryConsumerOffsetRequestHeader {
        consumer_group: group.into(),
        topic: queue.topic.as_str().into(),
        queue_id: queue.queue_id,
        set_zero_if_not_found: Some(false),
    };
    RemotingCommand::request_with(RequestCode::QueryConsumerOffset, &header)
}

/// The committed offset of a group in a queue, if it has one.
pub async fn consumer_offset(
    session: &Session,
    address: &str,
    group: &str,
    queue: &MessageQueue,
) -> Result<Option<i64>, AdminError> {
    match session
        .fetch_header::<QueryConsumerOffsetResponseHeader>(address, consumer_offset_request(group, queue))
        .await
    {
        Err(error) if error.has_code(ResponseCode::QueryNotFound) => Ok(None),
        response => Ok(Some(response?.offset)),
    }
}

/// Sets the offset of a group in a queue.
pub async fn commit_offset(
    session: &Session,
    address: &str,
    group: &str,
    queue: &MessageQueue,
    offset: i64,
) -> Result<(), AdminError> {
    session.call(address, commit_offset_request(group, queue, offset)).await.map(drop)
}

pub(crate) fn commit_offset_request(group: &str, queue: &MessageQueue, offset: i64) -> RemotingCommand {
    let header = UpdateConsumerOffsetRequestHeader {
        consumer_group: group.into(),
        topic: queue.topic.as_str().into(),
        queue_id: queue.queue_id,
        commit_offset: offset,
    };
    RemotingCommand::request_with(RequestCode::UpdateConsumerOffset, &header)
}

/// Asks a broker to reset the offsets of a group, also at the consumers that are connected to it.
pub async fn reset(
    session: &Session,
    address: &str,
    header: &ResetOffsetRequestHeader,
) -> Result<ResetOffsetBody, AdminError> {
    let request = RemotingCommand::request_with(RequestCode::InvokeBrokerToResetOffset, header);
    session.fetch_body(address, request).await
}

/// The result of one pull.
#[derive(Debug)]
pub struct PullResult {
    /// `FOUND`, `NO_NEW_MSG`, `NO_MATCHED_MSG` or `OFFSET_ILLEGAL`, as RocketMQ's clients say.
    pub status: PullStatus,
    /// The messages, with the queue's minimum and maximum offset as properties, as in RocketMQ's clients.
    pub messages: Vec<MessageExt>,
    /// The offset of the next pull.
    pub next_offset: i64,
}

/// How a pull ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PullStatus {
    /// There are messages.
    Found,
    /// The end of the queue.
    NoNewMessage,
    /// The filter expression matched no message.
    NoMatchedMessage,
    /// The offset is outside the queue.
    OffsetIllegal,
}

impl PullStatus {
    /// RocketMQ's name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Found => "FOUND",
            Self::NoNewMessage => "NO_NEW_MSG",
            Self::NoMatchedMessage => "NO_MATCHED_MSG",
            Self::OffsetIllegal => "OFFSET_ILLEGAL",
        }
    }
}

/// The header of a pull that commits no offset and does not long-poll.
pub(crate) fn pull_header(queue: &MessageQueue, expression: &str, offset: i64) -> PullMessageRequestHeader {
    PullMessageRequestHeader {
        consumer_group: TOOLS_GROUP.into(),
        topic: queue.topic.as_str().into(),
        queue_id: queue.queue_id,
        queue_offset: offset,
        max_msg_nums: PULL_MESSAGES_MAX,
        sys_flag: PULL_HAS_SUBSCRIPTION,
        commit_offset: 0,
        suspend_timeout_millis: 0,
        subscription: Some(expression.into()),
        sub_version: 0,
        expression_type: Some(protocol::body::EXPRESSION_TAG.into()),
        max_msg_bytes: None,
        request_source: None,
        proxy_froward_client_id: None,
    }
}

/// Pulls up to `count` messages that match the tag `expression`, without long polling.
pub async fn pull(
    session: &Session,
    address: &str,
    queue: &MessageQueue,
    expression: &str,
    offset: i64,
    count: i64,
) -> Result<PullResult, AdminError> {
    let mut messages = Vec::new();
    let (status, next_offset) =
        pull_each(session, address, queue, expression, offset, count, |message| messages.push(message))
            .await?;
    Ok(PullResult { status, messages, next_offset })
}

/// Pulls once, and calls `on_message` with each message as it is decoded, so that decompressed bodies do not accumulate
/// in memory. Returns the status and the next offset.
pub async fn pull_each(
    session: &Session,
    address: &str,
    queue: &MessageQueue,
    expression: &str,
    offset: i64,
    count: i64,
    mut on_message: impl FnMut(MessageExt),
) -> Result<(PullStatus, i64), AdminError> {
    let header = PullMessageRequestHeader {
        max_msg_nums: i32::try_from(count).unwrap_or(PULL_MESSAGES_MAX).clamp(1, PULL_MESSAGES_MAX),
        ..pull_header(queue, expression, offset)
    };
    let response = session
        .call_allowing_error_code(address, RemotingCommand::request_with(RequestCode::PullMessage, &header))
        .await?;
    let status = match ResponseCode::try_from(response.code) {
        Ok(ResponseCode::Success) => PullStatus::Found,
        Ok(ResponseCode::PullNotFound) => PullStatus::NoNewMessage,
        Ok(ResponseCode::PullRetryImmediately) => PullStatus::NoMatchedMessage,
        Ok(ResponseCode::PullOffsetMoved) => PullStatus::OffsetIllegal,
        _ => return Err(AdminError::refused(address, response)),
    };
    let header: PullMessageResponseHeader =
        response.header().map_err(|source| AdminError::Header { peer: address.to_owned(), source })?;
    let tags: Option<Vec<&str>> =
        (expression != "*").then(|| expression.split("||").map(str::trim).collect());
    let matches_tags = |message: &MessageExt| {
        tags.as_ref().is_none_or(|tags| message.tags().is_some_and(|tag| tags.contains(&tag)))
    };
    let body = if status == PullStatus::Found { response.body } else { Bytes::new() };
    for message in decode_each(&body) {
        let mut message = message?;
        message.properties.set(protocol::properties::MIN_OFFSET, header.min_offset.to_string());
        message.properties.set(protocol::properties::MAX_OFFSET, header.max_offset.to_string());
        if matches_tags(&message) {
            on_message(message);
        }
    }
    Ok((status, header.next_begin_offset))
}

#[cfg(test)]
mod tests {
    use protocol::body::QueueData;

    use super::*;

    #[test]
    fn only_readable_queues_are_read_in_the_order_of_broker_and_number() {
        let data = |name: &str, perm, read_queue_nums| QueueData {
            broker_name: name.to_owned(),
            perm,
            read_queue_nums,
            ..QueueData::default()
        };
        let route = TopicRouteData {
            queue_datas: vec![data("b", 6, 1), data("a", 4, 2), data("c", 2, 9)],
            ..TopicRouteData::default()
        };
        let found: Vec<String> = readable_queues("T", &route).iter().map(queue_text).collect();
        assert_eq!(
            found,
            [
                "MessageQueue [topic=T, brokerName=a, queueId=0]",
                "MessageQueue [topic=T, brokerName=a, queueId=1]",
                "MessageQueue [topic=T, brokerName=b, queueId=0]",
            ]
        );
    }
}
