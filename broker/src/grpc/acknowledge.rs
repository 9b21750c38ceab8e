//! AckMessage, ChangeInvisibleDuration and ForwardMessageToDeadLetterQueue: how a consumer settles its messages.

use std::sync::Arc;

use futures_util::FutureExt;
use grpc::messages::{
    AckMessageEntry, AckMessageRequest, AckMessageResponse, AckMessageResultEntry,
    ChangeInvisibleDurationRequest, Code, ForwardMessageToDeadLetterQueueRequest, Status,
};
use progress::ReceiptHandle;
use protocol::header::{AckMessageRequestHeader, ChangeInvisibleTimeRequestHeader};
use protocol::{RemotingCommand, RequestCode, ResponseCode, light_queue, trireme_fields};

use super::client::{GrpcClient, join_entries};
use super::lease_confirmations::LeaseConfirmations;
use super::name_checks::check_topic_and_group;
use super::status::{
    CallResult, common_status, map_unknown_broker, refused, status_from_response, to_status,
};
use crate::consume::pop::{SUSPEND_FIELD, UNDELIVERED_FIELD, UNDELIVERED_TOO_LARGE};
use crate::request::{signed, signed_id};

/// The maximum invisible time. Source: RocketMQ 5.5.0 `ProxyConfig`.
const INVISIBLE_MS_MAX: i64 = 12 * 3_600_000;

/// A receipt handle issued by a gRPC endpoint. Its `text` is passed on to the broker unchanged.
struct ParsedHandle<'a> {
    text: &'a str,
    receipt: ReceiptHandle<'a>,
}

impl<'a> ParsedHandle<'a> {
    fn parse(text: &'a str) -> CallResult<Self> {
        match ReceiptHandle::parse(text).filter(|receipt| receipt.position.is_some()) {
            Some(receipt) => Ok(Self { text, receipt }),
            None => refused(
                Code::InvalidReceiptHandle,
                "malformed receipt handle; use the handle of the received message",
            ),
        }
    }
}

/// Rejects an invisible time that is out of range. Programs match on the error text. Source: RocketMQ 5.5.0
/// `GrpcValidator`.
pub(super) fn check_invisible_time(ms: i64, min: i64) -> CallResult<()> {
    let reason = match ms {
        _ if ms < min => format!("the invisibleTime is too small. min is {min}"),
        _ if ms > INVISIBLE_MS_MAX => format!("the invisibleTime is too large. max is {INVISIBLE_MS_MAX}"),
        _ => return Ok(()),
    };
    refused(Code::IllegalInvisibleTime, reason)
}

/// AckMessage. The response has one entry per message.
pub(super) async fn acknowledge(
    delivery_confirmations: &LeaseConfirmations,
    client: &Arc<GrpcClient>,
    request: AckMessageRequest,
) -> CallResult<AckMessageResponse> {
    check_topic_and_group(request.topic.as_ref(), request.group.as_ref())?;
    let group = request.group.unwrap_or_default().name;
    let topic = request.topic.unwrap_or_default().name;
    let acks = request
        .entries
        .into_iter()
        .map(|entry| acknowledge_one(delivery_confirmations, client, &group, &topic, entry));
    let entries = join_entries(acks).await;
    let status = common_status(entries.iter().map(|entry| &entry.status));
    Ok(AckMessageResponse { status: Some(status.unwrap_or_else(Status::ok)), entries })
}

/// Sends an ack immediately; the future keeps only what the response repeats.
fn acknowledge_one<'c>(
    delivery_confirmations: &'c LeaseConfirmations,
    client: &'c Arc<GrpcClient>,
    group: &str,
    topic: &str,
    entry: AckMessageEntry,
) -> impl Future<Output = AckMessageResultEntry> + use<'c> {
    let AckMessageEntry { message_id, receipt_handle, .. } = entry;
    let sent = ParsedHandle::parse(&receipt_handle)
        .map(|handle| send_ack(client, &handle, ack_command(RequestCode::AckMessage, group, topic, &handle)));
    async move {
        let result = match sent {
            Ok(response) => response.await,
            Err(status) => Err(status),
        };
        // Only after success: if the ack fails, the message must stay invisible until the client retries.
        if result.is_ok() {
            delivery_confirmations.remove(client, &receipt_handle);
        }
        AckMessageResultEntry { message_id, receipt_handle, status: to_status(result) }
    }
}

/// ChangeInvisibleDuration. The handle stays the same. With `suspend`, the delivery does not count as an attempt.
pub(super) async fn change_invisible_duration(
    delivery_confirmations: &LeaseConfirmations,
    client: &Arc<GrpcClient>,
    request: ChangeInvisibleDurationRequest,
) -> CallResult<()> {
    check_topic_and_group(request.topic.as_ref(), request.group.as_ref())?;
    let (group, topic) = (request.group.unwrap_or_default().name, request.topic.unwrap_or_default().name);
    let invisible_ms = request.invisible_duration.map_or(0, |duration| duration.ms());
    check_invisible_time(invisible_ms, 0)?;
    let handle = ParsedHandle::parse(&request.receipt_handle)?;
    let mut command = change_invisible_command(&group, &topic, &handle, invisible_ms);
    if request.suspend == Some(true) {
        command.ext_fields.insert(SUSPEND_FIELD, "true");
    }
    send_ack(client, &handle, command).await?;
    // From here on the client controls the invisible time.
    delivery_confirmations.remove(client, handle.text);
    Ok(())
}

/// ForwardMessageToDeadLetterQueue. The copy is stored before the original counts as consumed; a repeated call changes nothing.
pub(super) async fn forward_to_dead_letters(
    delivery_confirmations: &LeaseConfirmations,
    client: &Arc<GrpcClient>,
    request: ForwardMessageToDeadLetterQueueRequest,
) -> CallResult<()> {
    check_topic_and_group(request.topic.as_ref(), request.group.as_ref())?;
    let (group, topic) = (request.group.unwrap_or_default().name, request.topic.unwrap_or_default().name);
    let handle = ParsedHandle::parse(&request.receipt_handle)?;
    send_ack(client, &handle, ack_command(RequestCode::ForwardToDeadLetters, &group, &topic, &handle))
        .await?;
    delivery_confirmations.remove(client, handle.text);
    Ok(())
}

/// Sends an ack or a similar request. Fails if the delivery's invisible time has expired.
fn send_ack<'c>(
    client: &'c Arc<GrpcClient>,
    handle: &ParsedHandle<'_>,
    mut command: RemotingCommand,
) -> impl Future<Output = CallResult<()>> + use<'c> {
    command.ext_fields.insert(trireme_fields::IGNORE_IF_EXPIRED, "true");
    client.call(handle.receipt.broker, command).map(ack_result)
}

fn ack_result(response: CallResult<RemotingCommand>) -> CallResult<()> {
    let response = response.map_err(|status| map_unknown_broker(Code::InvalidReceiptHandle, status))?;
    let had_no_effect = ResponseCode::NoMessage == response.code
        || response.ext_fields.contains(trireme_fields::WITHOUT_EFFECT);
    if had_no_effect {
        // Java's exception carries only the text, so start it with the code's name, as RocketMQ does.
        return refused(
            Code::InvalidReceiptHandle,
            "INVALID_RECEIPT_HANDLE: the invisible time of this delivery is over",
        );
    }
    if ResponseCode::Success == response.code { Ok(()) } else { Err(status_from_response(&response)) }
}

fn ack_command(code: RequestCode, group: &str, topic: &str, handle: &ParsedHandle<'_>) -> RemotingCommand {
    let header = AckMessageRequestHeader {
        consumer_group: group.into(),
        topic: topic.into(),
        queue_id: signed_id(handle.receipt.id.queue),
        extra_info: handle.text.into(),
        offset: signed(handle.receipt.id.offset),
    };
    with_lite_topic(RemotingCommand::request_with(code, &header), handle)
}

fn change_invisible_command(group: &str, topic: &str, handle: &ParsedHandle<'_>, ms: i64) -> RemotingCommand {
    let header = ChangeInvisibleTimeRequestHeader {
        consumer_group: group.into(),
        topic: topic.into(),
        queue_id: signed_id(handle.receipt.id.queue),
        extra_info: handle.text.into(),
        offset: signed(handle.receipt.id.offset),
        invisible_time: ms,
    };
    with_lite_topic(RemotingCommand::request_with(RequestCode::ChangeMessageInvisibleTime, &header), handle)
}

fn with_lite_topic(command: RemotingCommand, handle: &ParsedHandle<'_>) -> RemotingCommand {
    match handle.receipt.lite_topic {
        Some(name) => command.with_ext(light_queue::LITE_TOPIC_FIELD, name),
        None => command,
    }
}

/// What the endpoint does with a popped message that its consumer does not get.
#[derive(Debug, Clone, Copy)]
pub(super) enum UndeliveredAction {
    /// Redeliver after `ms`; counts as an attempt.
    ChangeInvisible { ms: i64 },
    /// Take only this message out of a lite topic's delivered batch, and redeliver it without counting an attempt.
    Exclude,
}

/// Returns an undelivered message to its broker, in the background.
pub(super) fn spawn_return(
    client: &Arc<GrpcClient>,
    group: &str,
    topic: &str,
    handle: &str,
    action: UndeliveredAction,
) {
    let Ok(handle) = ParsedHandle::parse(handle) else { return };
    let command = match action {
        UndeliveredAction::ChangeInvisible { ms } => change_invisible_command(group, topic, &handle, ms),
        UndeliveredAction::Exclude => change_invisible_command(group, topic, &handle, 0)
            .with_ext(SUSPEND_FIELD, "true")
            .with_ext(UNDELIVERED_FIELD, UNDELIVERED_TOO_LARGE),
    };
    client.spawn_call(handle.receipt.broker, command);
}
