//! The request handlers for POP consumers.

use std::sync::Arc;

use parking_lot::Mutex;
use progress::{AckAction, DeliveryId, ORDER_REVIVE_QUEUE};
use protocol::body::{BatchAck, SubscriptionData};
use protocol::header::{
    NotificationRequestHeader, PollingInfoRequestHeader, PollingInfoResponseHeader, PopMessageRequestHeader,
    PopMessageResponseHeader,
};
use protocol::message::MessageView;
use protocol::{RemotingCommand, RequestCode, Text};

use super::ack_requests::{acknowledge, change_invisible, forward_to_dead_letters};
use super::batch_ack;
use super::delivery_owner::{AckTarget, DeliveredMessage, DeliveryTracker};
use super::leases::held_messages;
use super::proxied::ProxiedReceive;
use super::reply::{respond_notification, respond_pop, responder};
use super::service::PopService;
use super::service::first_pop::InitMode;
use crate::clients::relay;
use crate::log::LogError;
use crate::metadata::initial_offset::GROUP_START_STEP;
use crate::request::{self, Access, HandlerSpec, Reply, Request, Runner, success};

/// A longer batch of acknowledgements runs on a worker thread.
const INLINE_BATCH_BYTES_MAX: usize = 16 << 10;

pub(super) fn handlers(pop_service: &Arc<PopService>) -> Vec<HandlerSpec> {
    let (change, long_poll_field) = (Access::Change, "pollTime");
    vec![
        HandlerSpec::new(RequestCode::PopMessage, change, Runner::deferred(pop_service, pop))
            .with_broker_name_check()
            .held(long_poll_field)
            .with_undo(undo),
        HandlerSpec::new(RequestCode::AckMessage, change, Runner::deferred(pop_service, acknowledge))
            .with_broker_name_check(),
        HandlerSpec::new(
            RequestCode::BatchAckMessage,
            change,
            Runner::deferred(pop_service, acknowledge_batch),
        )
        .with_custom_broker_name_check(batch_ack::foreign_broker_name),
        HandlerSpec::new(
            RequestCode::ChangeMessageInvisibleTime,
            change,
            Runner::deferred(pop_service, change_invisible),
        )
        .with_broker_name_check(),
        HandlerSpec::new(
            RequestCode::ForwardToDeadLetters,
            change,
            Runner::task(pop_service, forward_to_dead_letters),
        ),
        HandlerSpec::new(RequestCode::Notification, Access::Read, Runner::deferred(pop_service, notify))
            .held(long_poll_field)
            .without_read_barrier(),
        HandlerSpec::new(RequestCode::HeldMessages, Access::Read, Runner::worker(pop_service, held_messages))
            .without_read_barrier(),
        HandlerSpec::new(RequestCode::PollingInfo, Access::Read, Runner::inline(pop_service, polling_info))
            .without_read_barrier(),
    ]
}

fn pop(pop_service: &Arc<PopService>, request: Request, reply: Reply) {
    match request.header::<PopMessageRequestHeader>() {
        Ok(header) => {
            if let Err(error) =
                pop_service.parts.clients.check_namespace(&header.consumer_group, &request.command)
            {
                return reply.respond(Err(error));
            }
            if header.max_msg_nums > 0 {
                record_filter(pop_service, &request, &header);
            }
            let init_mode = InitMode::from_header(header.init_mode);
            let receive = header.held_by.as_deref().and_then(|client| {
                ProxiedReceive::register(
                    &pop_service.parts.in_flight,
                    &request.command,
                    &header.consumer_group,
                    &header.topic,
                    client,
                    pop_service.parts.runtime.now(),
                )
            });
            let encode = move |reply, result| respond_pop(reply, result, receive.as_ref());
            pop_service.pop(header, init_mode, responder(request, reply, encode));
        }
        Err(error) => reply.respond(Err(error.into())),
    }
}

/// Records that a member uses this filter, so that members with other filters do not skip its messages.
fn record_filter(pop_service: &PopService, request: &Request, header: &PopMessageRequestHeader) {
    let data = || SubscriptionData {
        topic: header.topic.to_string(),
        sub_string: header.exp.as_deref().unwrap_or_default().to_owned(),
        expression_type: header.exp_type.as_deref().map(str::to_owned),
        ..SubscriptionData::default()
    };
    if pop_service.parts.topics.get(&header.topic).is_some() {
        let client = request.command.ext_fields.get(relay::CLIENT);
        pop_service.parts.clients.record_receive(&header.consumer_group, client, data);
    }
}

/// The requests that make the messages of an undelivered response visible again, without counting an attempt. A pop for
/// 0 messages is exempt: it only replays another pop's delivery, which may have reached the client.
pub(crate) fn undo(request: &Request, response: &RemotingCommand) -> Vec<RemotingCommand> {
    let header = request.header::<PopMessageRequestHeader>().ok().filter(|header| header.max_msg_nums > 0);
    let (Some(header), Ok(popped)) = (header, response.header::<PopMessageResponseHeader>()) else {
        return Vec::new();
    };
    let to_return_request = |message: MessageView<'_>| {
        let (popped_ms, is_ordered) = (popped.pop_time, popped.revive_qid == ORDER_REVIVE_QUEUE);
        let id = DeliveryId {
            popped_ms,
            is_ordered,
            queue: message.queue_id.unsigned_abs(),
            offset: message.queue_offset,
        };
        DeliveredMessage { topic: header.topic.clone(), lite_topic: Box::default(), id }
            .return_request(&header.consumer_group)
    };
    MessageView::iter(&response.body).filter_map(Result::ok).map(to_return_request).collect()
}

/// NOTIFICATION: waits for messages without taking any.
fn notify(pop_service: &Arc<PopService>, request: Request, reply: Reply) {
    let header: NotificationRequestHeader = match request.header() {
        Ok(header) => header,
        Err(error) => return reply.respond(Err(error.into())),
    };
    // Brokers use this request code to agree on a new group's initial offsets.
    if request.command.ext_fields.contains(GROUP_START_STEP) {
        return reply.respond(pop_service.parts.initial_offsets.respond(
            &request.command,
            &header.consumer_group,
            &header.topic,
        ));
    }
    let pop_header = PopMessageRequestHeader {
        consumer_group: header.consumer_group,
        topic: header.topic,
        queue_id: header.queue_id,
        max_msg_nums: 0,
        poll_time: header.poll_time,
        born_time: header.born_time,
        order: header.order,
        attempt_id: header.attempt_id,
        ..PopMessageRequestHeader::default()
    };
    // Keep the filter in effect while its consumer is too busy to pop. Source of the fields: RocketMQ 5.5.1
    // `NotificationRequestHeader`.
    let field = |name| request.command.ext_fields.get(name).map(Into::into);
    if let Some(exp) = field("exp")
        && pop_service.parts.clients.check_namespace(&pop_header.consumer_group, &request.command).is_ok()
    {
        let filtered =
            PopMessageRequestHeader { exp: Some(exp), exp_type: field("expType"), ..pop_header.clone() };
        record_filter(pop_service, &request, &filtered);
    }
    pop_service.pop(pop_header, InitMode::First, responder(request, reply, respond_notification));
}

/// POLLING_INFO: the number of waiting pops of a group.
fn polling_info(pop_service: &Arc<PopService>, request: &Request) -> request::HandlerResult {
    let header: PollingInfoRequestHeader = request.header()?;
    let queue = u32::try_from(header.queue_id).ok();
    let held_count = pop_service.parts.pending_pops.count(&header.topic, &header.consumer_group, queue);
    let polling_num = i32::try_from(held_count).unwrap_or(i32::MAX);
    Ok(success().with_header(&PollingInfoResponseHeader { polling_num }))
}

/// BATCH_ACK_MESSAGE: entries that cannot be read are ignored, as in RocketMQ.
fn acknowledge_batch(pop_service: &Arc<PopService>, request: Request, reply: Reply) {
    let acks = match pop_service.check_leader_lease().and_then(|()| batch_ack::parse(request.body())) {
        Ok(acks) => acks,
        Err(error) => return reply.respond(Err(error)),
    };
    if request.body().len() <= INLINE_BATCH_BYTES_MAX {
        return apply_batch(pop_service, &acks, reply);
    }
    let (task_service, owner) = (Arc::clone(pop_service), request.caller.connection_id());
    let work = move |(acks, reply): (Vec<BatchAck>, Reply)| apply_batch(&task_service, &acks, reply);
    if let Err((_, reply)) =
        pop_service.parts.workers.try_submit(owner, request.body().len(), (acks, reply), work)
    {
        reply.respond(Err(LogError::Busy.into()));
    }
}

/// Responds to a batch of acks when dropped, after the last of them.
struct BatchReplyGuard(Mutex<Option<Reply>>);

impl Drop for BatchReplyGuard {
    fn drop(&mut self) {
        if let Some(reply) = self.0.get_mut().take() {
            reply.respond(Ok(success()));
        }
    }
}

fn apply_batch(pop_service: &Arc<PopService>, acks: &[BatchAck], reply: Reply) {
    let batch = Arc::new(BatchReplyGuard(Mutex::new(Some(reply))));
    for ack in acks {
        let (group, topic) = (&Text::from(ack.consumer_group.as_str()), &Text::from(ack.topic.as_str()));
        for id in batch_ack::delivery_ids(ack) {
            let (target, batch) = (
                AckTarget { group, topic, lite_topic: "", id, ignore_if_expired: false },
                Arc::clone(&batch),
            );
            pop_service.apply_ack(target, AckAction::Done, move |ack_result| {
                if let Err(error) = ack_result {
                    tracing::debug!(?id, %error, "failed to ack a message of a batch");
                }
                drop(batch);
            });
        }
    }
}
