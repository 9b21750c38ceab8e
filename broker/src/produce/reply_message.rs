//! SEND_REPLY_MESSAGE: one client's reply to another's request message.
//!
//! Invariant: the reply is pushed to the requester, and the replier learns whether it arrived. With `storeReplyMessageEnable` it
//! is stored either way. An unresponsive requester costs a timer, not a thread. A requester connected only to a follower, as
//! through a load balancer, gets the reply from that follower.

use std::sync::Arc;
use std::time::Duration;

use protocol::header::{ReplyMessageRequestHeader, SendMessageRequestHeader};
use protocol::properties::{self, PUSH_REPLY_TIME, REPLY_TO_CLIENT};
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use remoting::RemotingError;
use runtime::inherit_simulated_process;
use tokio::sync::oneshot;

use super::send_requests::{SendRequests, send};
use crate::error::BrokerError;
use crate::request::{HandlerResult, Reply, Request, success};

/// How long the requester may take to accept the reply. Source: RocketMQ `Broker2Client.callClient`.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn push_and_store(sends: &Arc<SendRequests>, request: Request, reply: Reply) {
    let (client_id, push) = match prepare(sends, &request) {
        Ok(prepared) => prepared,
        Err(error) => return store_and_respond(sends, request, reply, Err(error)),
    };
    let (task_sends, client) = (Arc::clone(sends), sends.clients.read().producer(&client_id).cloned());
    if let Some(client) = client {
        let done = Box::new(move |outcome| {
            store_and_respond(&task_sends, request, reply, to_push_result(client_id, outcome))
        });
        return client.channel.call(push, RESPONSE_TIMEOUT, done);
    }
    sends.tasks.spawn(inherit_simulated_process(async move {
        let is_delivered = task_sends.replicas.call_any(push, RESPONSE_TIMEOUT).await.is_some();
        let offline = BrokerError::ReplyClientOffline { client: client_id };
        store_and_respond(&task_sends, request, reply, if is_delivered { Ok(()) } else { Err(offline) });
    }));
}

/// PUSH_REPLY_MESSAGE_TO_CLIENT, from a leader to which the client is not connected.
pub(super) async fn push(sends: Arc<SendRequests>, request: Request) -> HandlerResult {
    let header: ReplyMessageRequestHeader = request.header()?;
    let client_id = target_client_id(header.properties.as_deref())?;
    let client = sends.clients.read().producer(&client_id).cloned();
    let client = client.ok_or_else(|| BrokerError::ReplyClientOffline { client: client_id.clone() })?;
    // A new request, without the leader's signature.
    let push = RemotingCommand::request_with(RequestCode::PushReplyMessageToClient, &header);
    let (response_tx, response) = oneshot::channel();
    let done = Box::new(move |outcome| drop(response_tx.send(outcome)));
    client.channel.call(push.with_body(request.body().clone()), RESPONSE_TIMEOUT, done);
    to_push_result(client_id, response.await.unwrap_or(Err(RemotingError::Stopped))).map(|()| success())
}

fn target_client_id(text: Option<&str>) -> Result<String, BrokerError> {
    let client_id = properties::get(text.unwrap_or_default(), REPLY_TO_CLIENT);
    client_id.map(str::to_owned).ok_or(BrokerError::ReplyTargetMissing)
}

/// The id of the client that gets the reply, and the request that pushes it.
fn prepare(sends: &SendRequests, request: &Request) -> Result<(String, RemotingCommand), BrokerError> {
    let header: SendMessageRequestHeader = request.header()?;
    let text = header.properties.as_deref().unwrap_or_default();
    let client_id = target_client_id(Some(text))?;
    let writer = &sends.sender.writer;
    let now_ms = writer.runtime.unix_ms();
    let config = sends.sender.config.get();
    let mut sent =
        properties::without(text, &[PUSH_REPLY_TIME, properties::MSG_REGION, properties::TRACE_ON]);
    properties::append(&mut sent, PUSH_REPLY_TIME, &now_ms.to_string());
    properties::append(&mut sent, properties::MSG_REGION, &config.broker.region_id);
    properties::append(&mut sent, properties::TRACE_ON, &config.broker.trace_on.to_string());
    let push = ReplyMessageRequestHeader {
        producer_group: header.producer_group,
        topic: header.topic,
        default_topic: header.default_topic,
        default_topic_queue_nums: header.default_topic_queue_nums,
        queue_id: header.queue_id,
        sys_flag: header.sys_flag,
        born_timestamp: header.born_timestamp,
        flag: header.flag,
        properties: Some(sent.into()),
        reconsume_times: header.reconsume_times,
        unit_mode: header.unit_mode.unwrap_or_default(),
        // Only an address and a port: Java's client resolves anything else as a name.
        born_host: request.caller.address().to_string().into(),
        store_host: writer.store_host().to_string().into(),
        store_timestamp: now_ms,
    };
    let push = RemotingCommand::request_with(RequestCode::PushReplyMessageToClient, &push);
    Ok((client_id, push.with_body(request.body().clone())))
}

fn to_push_result(
    client: String,
    outcome: Result<RemotingCommand, RemotingError>,
) -> Result<(), BrokerError> {
    match outcome {
        Ok(response) if ResponseCode::Success == response.code => Ok(()),
        Ok(response) => Err(BrokerError::ReplyRefused { client, code: response.code }),
        Err(_) => Err(BrokerError::ReplyNoResponse { client }),
    }
}

fn store_and_respond(
    sends: &Arc<SendRequests>,
    mut request: Request,
    reply: Reply,
    push_result: Result<(), BrokerError>,
) {
    let is_stored = sends.sender.config.get().broker.store_replies;
    match push_result {
        Ok(()) if is_stored => send(sends, request, reply),
        Ok(()) => reply.respond(unstored_response(sends, &request)),
        Err(error) => {
            reply.respond(Err(error));
            if is_stored {
                // The sender already has its response, so the store's outcome is not reported.
                request.command.mark_oneway();
                let discarded_reply = Reply::discard(&request);
                send(sends, request, discarded_reply);
            }
        }
    }
}

/// The response for a reply that is not stored. Source: RocketMQ `ReplyMessageProcessor.handlePushReplyResult`.
fn unstored_response(sends: &SendRequests, request: &Request) -> HandlerResult {
    let header: SendMessageRequestHeader = request.header()?;
    let config = sends.sender.config.get();
    let mut response = success();
    response.ext_fields.insert("msgId", "0");
    response.ext_fields.insert_i64("queueId", i64::from(header.queue_id));
    response.ext_fields.insert_i64("queueOffset", 0);
    response.ext_fields.insert(properties::MSG_REGION, &config.broker.region_id);
    response.ext_fields.insert_bool(properties::TRACE_ON, config.broker.trace_on);
    Ok(response)
}
