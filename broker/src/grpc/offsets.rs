//! PullMessage, UpdateOffset, GetOffset and QueryOffset: for consumers that keep their own place in each queue.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use grpc::messages::pull_message_response::Content;
use grpc::messages::{
    Code, GetOffsetRequest, MessageQueue, PullMessageRequest, PullMessageResponse, QueryOffsetPolicy,
    QueryOffsetRequest, Status, UpdateOffsetRequest,
};
use grpc::{Call, Pieces};
use protocol::header::{
    GetMaxOffsetRequestHeader, GetMaxOffsetResponseHeader, GetMinOffsetRequestHeader,
    PullMessageRequestHeader, PullMessageResponseHeader, QueryConsumerOffsetRequestHeader,
    QueryConsumerOffsetResponseHeader, SearchOffsetRequestHeader, UpdateConsumerOffsetRequestHeader,
};
use protocol::message::MessageView;
use protocol::{RemotingCommand, RequestCode, ResponseCode, sys_flag};

use super::client::GrpcClient;
use super::delivered::message_of;
use super::filter::Filter;
use super::long_polling::{duration_of, polling};
use super::names::check_topic;
use super::settings::BATCH_MAX;
use super::status::{Outcome, header_of, refused, status_of_answer};

/// The broker name, the topic and the number of a queue. A topic on one broker name needs no name.
async fn named(client: &GrpcClient, queue: Option<MessageQueue>) -> Outcome<(Arc<str>, String, i32)> {
    let MessageQueue { topic, id, broker, .. } = queue.unwrap_or_default();
    let (topic, broker) = (topic.unwrap_or_default().name, broker.unwrap_or_default().name);
    check_topic(&topic)?;
    let route = client.shared.cluster.route(&topic).await?;
    let is_implied = broker.is_empty() && route.entries.len() == 1;
    match route.entries.iter().map(|entry| entry.broker.name()).find(|name| is_implied || ***name == *broker)
    {
        Some(name) => Ok((Arc::clone(name), topic, id)),
        None => refused(
            Code::BadRequest,
            format!("{topic} has no queues on broker `{broker}`; use a queue of its route"),
        ),
    }
}

/// UpdateOffset.
pub(super) async fn update(client: &Arc<GrpcClient>, request: UpdateOffsetRequest) -> Outcome<()> {
    let (broker, topic, queue_id) = named(client, request.message_queue).await?;
    if request.offset < 0 {
        return refused(Code::IllegalOffset, format!("offset must not be negative, got {}", request.offset));
    }
    let header = UpdateConsumerOffsetRequestHeader {
        consumer_group: request.group.unwrap_or_default().name.into(),
        topic: topic.into(),
        queue_id,
        commit_offset: request.offset,
    };
    client
        .order(&broker, RemotingCommand::request_with(RequestCode::UpdateConsumerOffset, &header))
        .await
        .map(drop)
}

/// GetOffset.
pub(super) async fn get(client: &Arc<GrpcClient>, request: GetOffsetRequest) -> Outcome<i64> {
    let (broker, topic, queue_id) = named(client, request.message_queue).await?;
    let asked = QueryConsumerOffsetRequestHeader {
        consumer_group: request.group.unwrap_or_default().name.into(),
        topic: topic.into(),
        queue_id,
        set_zero_if_not_found: Some(false),
    };
    let command = RemotingCommand::request_with(RequestCode::QueryConsumerOffset, &asked);
    let answer = client.ask(&broker, command).await?;
    if ResponseCode::QueryNotFound == answer.code {
        return refused(Code::OffsetNotFound, "the group has no offset in this queue");
    }
    if ResponseCode::Success != answer.code {
        return Err(status_of_answer(&answer));
    }
    Ok(header_of::<QueryConsumerOffsetResponseHeader>(&answer)?.offset)
}

/// QueryOffset.
pub(super) async fn query(client: &Arc<GrpcClient>, request: QueryOffsetRequest) -> Outcome<i64> {
    let (broker, topic, queue_id) = named(client, request.message_queue).await?;
    let topic = topic.as_str().into();
    let command = match QueryOffsetPolicy::try_from(request.query_offset_policy) {
        Ok(QueryOffsetPolicy::Beginning) => RemotingCommand::request_with(
            RequestCode::GetMinOffset,
            &GetMinOffsetRequestHeader { topic, queue_id },
        ),
        Ok(QueryOffsetPolicy::End) => RemotingCommand::request_with(
            RequestCode::GetMaxOffset,
            &GetMaxOffsetRequestHeader { topic, queue_id, committed: true },
        ),
        Ok(QueryOffsetPolicy::Timestamp) => {
            let timestamp = request.timestamp.map_or(0, |time| time.ms());
            let header = SearchOffsetRequestHeader { topic, queue_id, timestamp, ..Default::default() };
            RemotingCommand::request_with(RequestCode::SearchOffsetByTimestamp, &header)
        }
        Err(_) => {
            return refused(
                Code::BadRequest,
                "unknown query_offset_policy; expected BEGINNING, END or TIMESTAMP",
            );
        }
    };
    let answer = client.order(&broker, command).await?;
    // All three answers have the offset under the same name.
    Ok(header_of::<GetMaxOffsetResponseHeader>(&answer)?.offset)
}

/// PullMessage.
pub(super) fn pull(
    client: Arc<GrpcClient>,
    call: &Call,
    request: PullMessageRequest,
) -> Pieces<PullMessageResponse> {
    let timeout = call.timeout();
    let pulled = async move {
        let (status, records, next) = match try_pull(&client, request, timeout).await {
            Ok((records, next)) if records.is_empty() => {
                (Status::new(Code::MessageNotFound, "no new message"), records, Some(next))
            }
            Ok((records, next)) => (Status::ok(), records, Some(next)),
            Err(status) => (status, Vec::new(), None),
        };
        let messages = stream::iter(records).filter_map(move |record| {
            let (runtime, language) = (client.shared.parts.runtime.clone(), client.language);
            async move { Some(Content::Message(Box::new(message_of(&runtime, record, language).await?))) }
        });
        let next = next.into_iter().map(Content::NextOffset);
        stream::iter([Content::Status(status)]).chain(messages).chain(stream::iter(next))
    };
    let pieces = stream::once(pulled).flatten();
    pieces.map(|content| PullMessageResponse { content: Some(content) }).boxed()
}

/// The messages, and where the next pull begins.
async fn try_pull(
    client: &Arc<GrpcClient>,
    request: PullMessageRequest,
    timeout: Option<Duration>,
) -> Outcome<(Vec<Bytes>, i64)> {
    let (broker, topic, queue_id) = named(client, request.message_queue).await?;
    let filter = Filter::of(request.filter_expression)?;
    let polling = polling(request.long_polling_timeout.map(duration_of).unwrap_or_default(), timeout);
    let asked = PullMessageRequestHeader {
        consumer_group: request.group.unwrap_or_default().name.into(),
        topic: topic.into(),
        queue_id,
        queue_offset: request.offset,
        max_msg_nums: request.batch_size.clamp(1, BATCH_MAX),
        sys_flag: sys_flag::pull::build(false, !polling.is_zero(), true, false),
        suspend_timeout_millis: i64::try_from(polling.as_millis()).unwrap_or(0),
        subscription: Some(filter.expression.as_str().into()),
        expression_type: Some(filter.kind.into()),
        ..PullMessageRequestHeader::default()
    };
    let command = RemotingCommand::request_with(RequestCode::PullMessage, &asked);
    let answer = client.ask(&broker, command).await?;
    let empty =
        [ResponseCode::PullNotFound, ResponseCode::PullRetryImmediately, ResponseCode::PullOffsetMoved];
    if ResponseCode::Success != answer.code && !empty.iter().any(|code| *code == answer.code) {
        return Err(status_of_answer(&answer));
    }
    let next = header_of::<PullMessageResponseHeader>(&answer)?.next_begin_offset;
    let messages = MessageView::iter(&answer.body).filter_map(Result::ok);
    let wanted = messages
        .filter(|message| filter.tags.matches(message.bytes))
        .map(|message| answer.body.slice_ref(message.bytes));
    Ok((wanted.collect(), next))
}
