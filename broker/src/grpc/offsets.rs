//! PullMessage, UpdateOffset, GetOffset and QueryOffset: for consumers that manage their own offsets.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use grpc::messages::pull_message_response::Content;
use grpc::messages::{
    Code, GetOffsetRequest, MessageQueue, PullMessageRequest, PullMessageResponse, QueryOffsetPolicy,
    QueryOffsetRequest, Status, UpdateOffsetRequest,
};
use grpc::{CallContext, MessageStream};
use protocol::header::{
    GetMaxOffsetRequestHeader, GetMaxOffsetResponseHeader, GetMinOffsetRequestHeader,
    PullMessageRequestHeader, PullMessageResponseHeader, QueryConsumerOffsetRequestHeader,
    QueryConsumerOffsetResponseHeader, SearchOffsetRequestHeader, UpdateConsumerOffsetRequestHeader,
};
use protocol::message::MessageView;
use protocol::{RemotingCommand, RequestCode, ResponseCode, sys_flag};

use super::client::GrpcClient;
use super::filter::ParsedFilter;
use super::long_polling::{polling_time, to_std_duration};
use super::name_checks::check_topic;
use super::settings::BATCH_MAX;
use super::status::{CallResult, refused, response_header, status_from_response};
use super::stored_message::convert_record;

/// Returns a queue's broker name, topic and id. The broker name is optional if the topic has only one.
async fn resolve_queue(
    client: &GrpcClient,
    queue: Option<MessageQueue>,
) -> CallResult<(Arc<str>, String, i32)> {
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

pub(super) async fn update(client: &Arc<GrpcClient>, request: UpdateOffsetRequest) -> CallResult<()> {
    let (broker, topic, queue_id) = resolve_queue(client, request.message_queue).await?;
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
        .call_checked(&broker, RemotingCommand::request_with(RequestCode::UpdateConsumerOffset, &header))
        .await
        .map(drop)
}

pub(super) async fn get(client: &Arc<GrpcClient>, request: GetOffsetRequest) -> CallResult<i64> {
    let (broker, topic, queue_id) = resolve_queue(client, request.message_queue).await?;
    let header = QueryConsumerOffsetRequestHeader {
        consumer_group: request.group.unwrap_or_default().name.into(),
        topic: topic.into(),
        queue_id,
        set_zero_if_not_found: Some(false),
    };
    let command = RemotingCommand::request_with(RequestCode::QueryConsumerOffset, &header);
    let response = client.call(&broker, command).await?;
    if ResponseCode::QueryNotFound == response.code {
        return refused(Code::OffsetNotFound, "the group has no offset in this queue");
    }
    if ResponseCode::Success != response.code {
        return Err(status_from_response(&response));
    }
    Ok(response_header::<QueryConsumerOffsetResponseHeader>(&response)?.offset)
}

pub(super) async fn query(client: &Arc<GrpcClient>, request: QueryOffsetRequest) -> CallResult<i64> {
    let (broker, topic, queue_id) = resolve_queue(client, request.message_queue).await?;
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
    let response = client.call_checked(&broker, command).await?;
    // All three responses have the same `offset` field.
    Ok(response_header::<GetMaxOffsetResponseHeader>(&response)?.offset)
}

pub(super) fn pull(
    client: Arc<GrpcClient>,
    call: &CallContext,
    request: PullMessageRequest,
) -> MessageStream<PullMessageResponse> {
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
            let conversion = convert_record(&client.shared.parts.runtime, &record, client.language);
            async move { conversion.await.map(Content::Message) }
        });
        let next = next.into_iter().map(Content::NextOffset);
        stream::iter([Content::Status(status)]).chain(messages).chain(stream::iter(next))
    };
    let contents = stream::once(pulled).flatten();
    contents.map(|content| PullMessageResponse { content: Some(content) }).boxed()
}

/// Returns the messages, and the offset of the next pull.
async fn try_pull(
    client: &Arc<GrpcClient>,
    request: PullMessageRequest,
    timeout: Option<Duration>,
) -> CallResult<(Vec<Bytes>, i64)> {
    let (broker, topic, queue_id) = resolve_queue(client, request.message_queue).await?;
    let filter = ParsedFilter::from_expression(request.filter_expression)?;
    let polling =
        polling_time(request.long_polling_timeout.map(to_std_duration).unwrap_or_default(), timeout);
    let (commits_offset, has_subscription, is_class_filter) = (false, true, false);
    let header = PullMessageRequestHeader {
        consumer_group: request.group.unwrap_or_default().name.into(),
        topic: topic.into(),
        queue_id,
        queue_offset: request.offset,
        max_msg_nums: request.batch_size.clamp(1, BATCH_MAX),
        sys_flag: sys_flag::pull::build(
            commits_offset,
            !polling.is_zero(),
            has_subscription,
            is_class_filter,
        ),
        suspend_timeout_millis: i64::try_from(polling.as_millis()).unwrap_or(0),
        subscription: Some(filter.expression.as_str().into()),
        expression_type: Some(filter.kind.into()),
        ..PullMessageRequestHeader::default()
    };
    let command = RemotingCommand::request_with(RequestCode::PullMessage, &header);
    let response = client.call(&broker, command).await?;
    let empty =
        [ResponseCode::PullNotFound, ResponseCode::PullRetryImmediately, ResponseCode::PullOffsetMoved];
    if ResponseCode::Success != response.code && !empty.iter().any(|code| *code == response.code) {
        return Err(status_from_response(&response));
    }
    let next = response_header::<PullMessageResponseHeader>(&response)?.next_begin_offset;
    let messages = MessageView::iter(&response.body).filter_map(Result::ok);
    let matching = messages
        .filter(|message| filter.tags.matches(message.bytes))
        .map(|message| response.body.slice_ref(message.bytes));
    Ok((matching.collect(), next))
}
