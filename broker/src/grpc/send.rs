//! SendMessage and RecallMessage.
//!
//! Invariant: the endpoint chooses the broker name and the queue. Clients in different languages would choose
//! differently for the same message group, and break its order. Only the availability probe names its broker name.

use std::sync::Arc;

use futures_util::future::join_all;
use grpc::messages::{
    Code, Message, MessageType, PROBE_BROKER_PROPERTY, RecallMessageRequest, SendMessageRequest,
    SendMessageResponse, SendResultEntry, Status,
};
use protocol::RecallHandle;
use protocol::header::{RecallMessageRequestHeader, RecallMessageResponseHeader, SendMessageView};
use protocol::message_id::OffsetMessageId;
use protocol::topic::PROBE;
use protocol::{LanguageCode, RemotingCommand, RequestCode, trireme_fields};

use super::client::{GrpcClient, join_entries};
use super::cluster::{RouteEntry, TopicRoute};
use super::name_checks::check_topic;
use super::route::accepted_types;
use super::send_properties::{CheckedMessage, SendLimits, check};
use super::status::{CallResult, common_status, refused, response_header};
use super::transaction_id::TransactionId;
use crate::produce::ClientHash;
use crate::request::RECORD_BYTES_MAX;

/// SendMessage. The response has one entry per message.
pub(super) async fn send(
    client: &Arc<GrpcClient>,
    mut request: SendMessageRequest,
) -> CallResult<SendMessageResponse> {
    fn topic_of(message: &Message) -> Option<&str> {
        message.topic.as_ref().map(|topic| topic.name.as_str())
    }
    let topic = request.messages.first().and_then(topic_of).unwrap_or_default();
    if request.messages.iter().any(|message| topic_of(message) != Some(topic)) || topic.is_empty() {
        return refused(
            Code::MessageCorrupted,
            "a send must have at least one message, and all must have the same topic",
        );
    }
    check_topic(topic)?;
    let route = client.shared.cluster.route(topic).await?;
    let is_half = |message: &Message| {
        message
            .system_properties
            .as_ref()
            .is_some_and(|system| system.message_type == MessageType::Transaction as i32)
    };
    // Few sends are transactions. Without the box, the future of every send would be larger.
    let registered = if request.messages.iter().any(is_half) {
        Box::pin(client.register_producer(route.topic.name())).await
    } else {
        Ok(())
    };
    if request.messages.len() > 1 {
        Box::pin(join_all(route.entries.iter().map(|entry| entry.broker.wait_for_connection()))).await;
    }
    let call = (request.messages.len() > 1).then(remoting::next_connection_id);
    // Messages for the same broker name reach its log in this order.
    let sends = join_entries(
        request.messages.iter_mut().map(|message| send_one(client, &route, message, &registered, call)),
    );
    // Free the request while it is still in the CPU cache.
    drop(request);
    let entries = sends.await;
    Ok(SendMessageResponse { status: common_status(entries.iter().map(|entry| &entry.status)), entries })
}

/// Sends a message immediately; the future keeps only its id. `call` identifies a call with several messages.
fn send_one<'c>(
    client: &'c Arc<GrpcClient>,
    route: &'c TopicRoute,
    message: &mut Message,
    registered: &CallResult<()>,
    call: Option<u64>,
) -> impl Future<Output = SendResultEntry> + use<'c> {
    let sent = build_send_command(client, route, message).and_then(|(mut command, broker, kind)| {
        if has_id_per_send(client.language) {
            command.ext_fields.insert(trireme_fields::ID_PER_SEND, "1");
        }
        if let Some(call) = call {
            command.ext_fields.insert_i64(trireme_fields::SEND_CALL_ID, call as i64);
        }
        if kind == MessageType::Transaction {
            registered.clone()?;
            ClientHash::new(&client.id).add_to_request(&mut command);
        }
        Ok((client.call_checked(broker, command), broker, kind))
    });
    let system = message.system_properties.as_mut();
    let message_id = system.map(|system| std::mem::take(&mut system.message_id)).unwrap_or_default();
    async move {
        let entry = match sent {
            Ok((response, broker, kind)) => {
                response.await.and_then(|response| result_entry(&response, broker, kind, &message_id))
            }
            Err(status) => Err(status),
        };
        match entry {
            Ok(entry) => SendResultEntry { message_id, ..entry },
            Err(status) => SendResultEntry { status: Some(status), message_id, ..SendResultEntry::default() },
        }
    }
}

/// Whether this client generates a message id for each send, which the application cannot set or reuse. Source:
/// `PublishingMessage` in apache/rocketmq-clients; `docs/adr/0031-repeated-sends.md` has the other languages.
fn has_id_per_send(language: LanguageCode) -> bool {
    matches!(language, LanguageCode::Java | LanguageCode::Go | LanguageCode::Dotnet)
}

/// Validates a message and moves its body into a send request. Also returns the target broker name and the message
/// type.
fn build_send_command<'r>(
    client: &GrpcClient,
    route: &'r TopicRoute,
    message: &mut Message,
) -> CallResult<(RemotingCommand, &'r str, MessageType)> {
    let (topic, config) = (&route.topic, route.config.get());
    let limits = SendLimits {
        now_ms: client.shared.parts.runtime.unix_ms(),
        body_bytes_max: config.store.max_message_size.0.min(RECORD_BYTES_MAX as u64),
        delay_max_ms: i64::try_from(config.broker.grpc_delay_max.0).ok().filter(|ms| *ms > 0),
    };
    let CheckedMessage { properties, sys_flag, kind } = check(topic.name(), message, limits)?;
    let accepted = accepted_types(topic.message_type(), &config);
    if config.broker.check_message_type && !accepted.contains(&kind) {
        let reason = format!(
            "the topic accepts {accepted:?}, but the message type is {kind:?}; check the topic's attribute message.type"
        );
        return refused(Code::MessagePropertyConflictWithType, reason);
    }
    let system = message.system_properties.as_ref();
    let (broker, queue_id) = select_queue(route, message)?;
    let header = SendMessageView {
        producer_group: topic.name(),
        topic: topic.name(),
        queue_id,
        sys_flag,
        born_timestamp: system
            .and_then(|system| system.born_timestamp)
            .map_or(limits.now_ms, |time| time.ms()),
        properties: Some(&properties),
        reconsume_times: Some(0),
        ..SendMessageView::default()
    };
    let (mut ext_fields, body) = (header.to_fields(), std::mem::take(&mut message.body));
    if queue_id >= 0 {
        // `lo` (logical) is false: for a static topic, the endpoint knows only the physical queue ids.
        ext_fields.insert("lo", "false");
    }
    let command =
        RemotingCommand { ext_fields, body, ..RemotingCommand::request(RequestCode::SendMessageV2) };
    Ok((command, broker, kind))
}

/// Selects the broker name and the queue of a message.
fn select_queue<'r>(route: &'r TopicRoute, message: &Message) -> CallResult<(&'r str, i32)> {
    let topic = &route.topic;
    if topic.name() == PROBE
        && let Some(name) = message.user_properties.get(PROBE_BROKER_PROPERTY)
    {
        return match route.entries.iter().find(|entry| **entry.broker.name() == **name) {
            Some(entry) => Ok((entry.broker.name(), 0)),
            None => refused(Code::TopicNotFound, format!("{PROBE} does not exist on broker {name}")),
        };
    }
    let system = message.system_properties.as_ref();
    let group = system.and_then(|system| {
        system
            .message_group
            .as_deref()
            .or_else(|| system.lite_topic.as_deref().filter(|name| !name.is_empty()))
    });
    let Some((broker, queue_id)) = route.select_queue(group, system.map_or("", |system| &system.message_id))
    else {
        return refused(
            Code::Forbidden,
            format!("{} has no writable queue; check its permission", topic.name()),
        );
    };
    if route.is_down(broker) {
        let reason = format!(
            "broker {broker} has the queue of this message, and is down. If it is permanently gone, run mqadmin forgetBroker -b {broker}"
        );
        return refused(Code::InternalServerError, reason);
    }
    Ok((broker, queue_id))
}

/// The result entry for a successful send. Most responses have only the offset.
fn result_entry(
    response: &RemotingCommand,
    broker: &str,
    kind: MessageType,
    message_id: &str,
) -> CallResult<SendResultEntry> {
    let field = |name| response.ext_fields.get(name);
    let Some(offset) = field("queueOffset").and_then(|offset| offset.parse().ok()) else {
        return refused(Code::InternalServerError, "the broker's response has no queue offset");
    };
    let half = field("msgId")
        .filter(|_| kind == MessageType::Transaction)
        .and_then(|id| OffsetMessageId::parse(id).ok());
    Ok(SendResultEntry {
        status: Some(Status::ok()),
        message_id: String::new(),
        transaction_id: half.map_or_else(
            || message_id.to_owned(),
            |half| {
                let physical_offset = half.physical_offset as i64;
                TransactionId {
                    physical_offset,
                    queue_offset: offset,
                    broker,
                    message_id,
                    is_from_check: false,
                }
                .to_string()
            },
        ),
        offset,
        recall_handle: field("recallHandle").unwrap_or_default().to_owned(),
    })
}

pub(super) async fn recall(client: &Arc<GrpcClient>, request: RecallMessageRequest) -> CallResult<String> {
    let topic = request.topic.unwrap_or_default().name;
    check_topic(&topic)?;
    let route = client.shared.cluster.route(&topic).await?;
    let handle = RecallHandle::decode(&request.recall_handle);
    let is_named = |entry: &&RouteEntry| {
        handle.as_ref().is_some_and(|handle| *handle.broker_name == **entry.broker.name())
    };
    // If no broker name matches, any broker reports what is wrong with the handle.
    let broker = route.entries.iter().find(is_named).unwrap_or(&route.entries[0]).broker.name();
    let header = RecallMessageRequestHeader {
        producer_group: Some(topic.as_str().into()),
        topic: topic.as_str().into(),
        recall_handle: request.recall_handle.into(),
    };
    let response = client
        .call_checked(broker, RemotingCommand::request_with(RequestCode::RecallMessage, &header))
        .await?;
    let header: RecallMessageResponseHeader = response_header(&response)?;
    Ok(header.msg_id.as_str().to_owned())
}
