//! Handles the requests that brokers send to clients: rebalance notifications, offset resets, status queries, direct
//! consumption, transaction checks and replies.

use std::sync::Arc;

use protocol::body::{
    Body, CMResult, ConsumeMessageDirectlyResult, GetConsumerStatusBody, MessageQueue, ResetOffsetBody,
};
use protocol::header::{
    CheckTransactionStateRequestHeader, ConsumeMessageDirectlyResultRequestHeader,
    GetConsumerRunningInfoRequestHeader, GetConsumerStatusRequestHeader,
    NotifyConsumerIdsChangedRequestHeader, ReplyMessageRequestHeader, ResetOffsetRequestHeader,
};
use protocol::message::MessageExt;
use protocol::{Header, RemotingCommand, RequestCode, ResponseCode, properties};
use remoting::{Connection, Handler};
use runtime::Runtime;

use crate::client::GroupRegistry;
use crate::consumer::concurrent::{call_listener, restore_original_topics};
use crate::consumer::listener::{ConsumeOutcome, Delivery};
use crate::consumer::{Consumer, ConsumerKind};
use crate::error::ClientError;

/// The handler of all connections that a client makes.
#[derive(Debug)]
pub(crate) struct InboundHandler {
    groups: Arc<GroupRegistry>,
    runtime: Runtime,
}

impl InboundHandler {
    pub(crate) fn new(groups: Arc<GroupRegistry>, runtime: Runtime) -> Self {
        Self { groups, runtime }
    }

    /// Handles a request and returns its response; `None` if a task sends the response later.
    fn respond(&self, connection: &Arc<Connection>, request: &RemotingCommand) -> Option<RemotingCommand> {
        match request.request_code() {
            Some(RequestCode::NotifyConsumerIdsChanged) => Some(self.ids_changed(request)),
            Some(RequestCode::ResetConsumerClientOffset) => Some(self.reset(request)),
            Some(RequestCode::GetConsumerStatusFromClient) => Some(self.status(request)),
            Some(RequestCode::GetConsumerRunningInfo) => Some(self.running_info(request)),
            Some(RequestCode::ConsumeMessageDirectly) => self.consume_directly(connection, request),
            Some(RequestCode::CheckTransactionState) => {
                Some(status_response(request, self.check_transaction(connection, request)))
            }
            Some(RequestCode::PushReplyMessageToClient) => {
                Some(status_response(request, self.receive_reply(connection, request)))
            }
            _ => Some(
                RemotingCommand::response(ResponseCode::RequestCodeNotSupported)
                    .with_remark(format!(" request type {} not supported", request.code)),
            ),
        }
    }

    fn check_transaction(
        &self,
        connection: &Arc<Connection>,
        request: &RemotingCommand,
    ) -> Result<(), ClientError> {
        let header: CheckTransactionStateRequestHeader = decode_header(connection, request)?;
        let half = MessageExt::decode(&request.body)?;
        let group = half.properties.get(properties::PRODUCER_GROUP).unwrap_or_default().to_owned();
        match self.groups.checker(&group) {
            Some(checker) => checker.check(connection, &group, &header, half),
            None => tracing::warn!(
                group,
                "received a transaction check, but this client has no transaction producer of the group"
            ),
        }
        Ok(())
    }

    fn receive_reply(&self, connection: &Connection, request: &RemotingCommand) -> Result<(), ClientError> {
        let header: ReplyMessageRequestHeader = decode_header(connection, request)?;
        Ok(self.groups.replies.receive(&header, &request.body, connection.peer())?)
    }

    fn ids_changed(&self, request: &RemotingCommand) -> RemotingCommand {
        self.with_consumer(
            request,
            |header: &NotifyConsumerIdsChangedRequestHeader| &header.consumer_group,
            |_, consumer| {
                consumer.rebalance_needed.notify_one();
                RemotingCommand::response(ResponseCode::Success)
            },
        )
    }

    fn reset(&self, request: &RemotingCommand) -> RemotingCommand {
        self.with_consumer(
            request,
            |header: &ResetOffsetRequestHeader| &header.group,
            |header, consumer| match ResetOffsetBody::decode(&request.body) {
                Ok(body) => {
                    let topic_queues =
                        body.offset_table.into_iter().filter(|(queue, _)| *queue.topic == *header.topic);
                    let offsets = topic_queues
                        .filter_map(|(queue, offset)| Some((queue, u64::try_from(offset).ok()?)))
                        .collect();
                    tracing::info!(group = consumer.group(), ?offsets, "resetting offsets on request");
                    consumer.reset(&offsets);
                    RemotingCommand::response(ResponseCode::Success)
                }
                Err(error) => error_response(error.to_string()),
            },
        )
    }

    fn status(&self, request: &RemotingCommand) -> RemotingCommand {
        self.with_consumer(
            request,
            |header: &GetConsumerStatusRequestHeader| &header.group,
            |header, consumer| {
                let mut offsets = consumer.offsets.lock().all();
                offsets.retain(|queue, _| *queue.topic == *header.topic);
                let body = GetConsumerStatusBody {
                    message_queue_table: offsets,
                    ..GetConsumerStatusBody::default()
                };
                RemotingCommand::response(ResponseCode::Success).with_body(body.encode())
            },
        )
    }

    fn running_info(&self, request: &RemotingCommand) -> RemotingCommand {
        self.with_consumer(
            request,
            |header: &GetConsumerRunningInfoRequestHeader| &header.consumer_group,
            |_, consumer| {
                RemotingCommand::response(ResponseCode::Success).with_body(consumer.running_info().encode())
            },
        )
    }

    fn consume_directly(
        &self,
        connection: &Arc<Connection>,
        request: &RemotingCommand,
    ) -> Option<RemotingCommand> {
        let header: ConsumeMessageDirectlyResultRequestHeader = match request.header() {
            Ok(header) => header,
            Err(error) => return Some(error_response(error.to_string())),
        };
        let message = match MessageExt::decode(&request.body) {
            Ok(message) => message,
            Err(error) => return Some(error_response(error.to_string())),
        };
        let Some(consumer) =
            self.groups.consumer(&header.consumer_group).filter(|consumer| consumer.listener.is_some())
        else {
            return Some(unknown_group_response(&header.consumer_group));
        };
        let broker = header.broker_name.as_ref().map_or("", |name| name.as_str());
        let queue = MessageQueue::new(&message.topic, broker, message.queue_id);
        let request_head = RemotingCommand { body: bytes::Bytes::new(), ..request.clone() };
        let (connection, task_consumer, runtime) =
            (connection.clone(), consumer.clone(), self.runtime.clone());
        consumer.spawn_worker(async move {
            let result = consume_one(&task_consumer, message, queue, &runtime).await;
            let response = RemotingCommand::response(ResponseCode::Success).with_body(result.encode());
            connection.send(response.answers(&request_head));
        });
        None
    }

    fn with_consumer<H: Header>(
        &self,
        request: &RemotingCommand,
        group: impl Fn(&H) -> &protocol::Text,
        handle: impl FnOnce(&H, Arc<Consumer>) -> RemotingCommand,
    ) -> RemotingCommand {
        match request.header::<H>() {
            Ok(header) => match self.groups.consumer(group(&header)) {
                Some(consumer) => handle(&header, consumer),
                None => unknown_group_response(group(&header)),
            },
            Err(error) => error_response(error.to_string()),
        }
    }
}

impl Handler for InboundHandler {
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        for request in requests.drain(..) {
            if let Some(response) = self.respond(connection, &request)
                && !request.is_oneway()
            {
                connection.send(response.answers(&request));
            }
        }
    }
}

async fn consume_one(
    consumer: &Consumer,
    message: MessageExt,
    queue: MessageQueue,
    runtime: &Runtime,
) -> ConsumeMessageDirectlyResult {
    let started = runtime.now();
    let listener = consumer.listener.as_ref().expect("the caller checked that there is a listener");
    let delivery = Delivery::new(restore_original_topics(vec![message]), Arc::new(queue));
    let outcome = call_listener(consumer, listener, delivery).await;
    ConsumeMessageDirectlyResult {
        consume_result: Some(match outcome {
            ConsumeOutcome::Success => CMResult::CrSuccess,
            ConsumeOutcome::Later { .. } => CMResult::CrLater,
        }),
        order: consumer.kind == ConsumerKind::Orderly,
        spent_time_mills: i64::try_from((runtime.now() - started).as_millis()).unwrap_or(i64::MAX),
        ..ConsumeMessageDirectlyResult::default()
    }
}

fn decode_header<H: Header>(connection: &Connection, request: &RemotingCommand) -> Result<H, ClientError> {
    request.header().map_err(|source| ClientError::Header { peer: connection.peer().to_string(), source })
}

/// The response to a request that has no result. A failure is logged, because the request may be one-way.
fn status_response(request: &RemotingCommand, outcome: Result<(), ClientError>) -> RemotingCommand {
    match outcome {
        Ok(()) => RemotingCommand::response(ResponseCode::Success),
        Err(error) => {
            tracing::warn!(code = request.code, %error, "failed to decode a request from a broker");
            error_response(error.to_string())
        }
    }
}

fn error_response(remark: String) -> RemotingCommand {
    RemotingCommand::response(ResponseCode::SystemError).with_remark(remark)
}

fn unknown_group_response(group: &str) -> RemotingCommand {
    error_response(format!("this client has no consumer of group {group}"))
}
