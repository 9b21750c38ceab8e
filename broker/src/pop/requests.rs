//! The requests of POP consumers.

use std::sync::Arc;

use parking_lot::Mutex;
use progress::{Answer, DeliveryId, ORDERED};
use protocol::body::{BatchAck, SubscriptionData};
use protocol::header::{
    NotificationRequestHeader, PollingInfoRequestHeader, PollingInfoResponseHeader, PopMessageRequestHeader,
    PopMessageResponseHeader,
};
use protocol::message::MessageView;
use protocol::{RemotingCommand, RequestCode, Text};

use super::answer_requests::{acknowledge, forward_to_dead_letters, hide};
use super::batch_ack;
use super::first_pop::Begin;
use super::leases::held_messages;
use super::owner::{DeliveredMessage, DeliveryOwner, Target};
use super::popper::Popper;
use super::proxied::ProxiedReceive;
use super::reply::{answer_notification, answer_pop, responder};
use crate::beginning::BEGIN;
use crate::client::relay;
use crate::log::LogError;
use crate::request::{self, Access, Reply, Request, Row, Run, success};

/// A longer batch of acknowledgements runs on a worker thread.
const BATCH_HERE_MAX: usize = 16 << 10;

pub(super) fn rows(popper: &Arc<Popper>) -> Vec<Row> {
    let (change, hold) = (Access::Change, "pollTime");
    vec![
        Row::new(RequestCode::PopMessage, change, Run::replies(popper, pop))
            .addressed()
            .held(hold)
            .taken_back(take_back),
        Row::new(RequestCode::AckMessage, change, Run::replies(popper, acknowledge)).addressed(),
        Row::new(RequestCode::BatchAckMessage, change, Run::replies(popper, acknowledge_batch))
            .addressed_by(batch_ack::other_broker),
        Row::new(RequestCode::ChangeMessageInvisibleTime, change, Run::replies(popper, hide)).addressed(),
        Row::new(RequestCode::ForwardToDeadLetters, change, Run::waits(popper, forward_to_dead_letters)),
        Row::new(RequestCode::Notification, Access::Read, Run::replies(popper, notify)).held(hold).unfenced(),
        Row::new(RequestCode::HeldMessages, Access::Read, Run::worker(popper, held_messages)).unfenced(),
        Row::new(RequestCode::PollingInfo, Access::Read, Run::here(popper, polling_info)).unfenced(),
    ]
}

fn pop(popper: &Arc<Popper>, request: Request, reply: Reply) {
    match request.header::<PopMessageRequestHeader>() {
        Ok(header) => {
            if let Err(error) = popper.parts.clients.check_namespace(&header.consumer_group, &request.command)
            {
                return reply.answer(Err(error));
            }
            if header.max_msg_nums > 0 {
                note_filter(popper, &request, &header);
            }
            let begin = Begin::of(header.init_mode);
            let receive = header.held_by.as_deref().and_then(|client| {
                let names = (header.consumer_group.as_str(), header.topic.as_str(), client);
                ProxiedReceive::note(
                    &popper.parts.in_flight,
                    &request.command,
                    names,
                    popper.parts.runtime.now(),
                )
            });
            let encode = move |reply, outcome| answer_pop(reply, outcome, receive.as_ref());
            popper.pop(header, begin, responder(request, reply, encode));
        }
        Err(error) => reply.answer(Err(error.into())),
    }
}

/// A pop or a notification shows that its filter is in use, whatever the broker knows of its connection.
fn note_filter(popper: &Popper, request: &Request, header: &PopMessageRequestHeader) {
    let data = || SubscriptionData {
        topic: header.topic.to_string(),
        sub_string: header.exp.as_deref().unwrap_or_default().to_owned(),
        expression_type: header.exp_type.as_deref().map(str::to_owned),
        ..SubscriptionData::default()
    };
    if popper.parts.topics.get(&header.topic).is_some() {
        let client = request.command.ext_fields.get(relay::CLIENT);
        popper.parts.clients.note_receive(&header.consumer_group, client, data);
    }
}

/// Makes the messages of an answer that reached no client visible at once, without counting an attempt. A pop for no
/// messages only shows those of another pop with its attempt id, which may have reached the client.
pub(crate) fn take_back(request: &Request, answer: &RemotingCommand) -> Vec<RemotingCommand> {
    let asked = request.header::<PopMessageRequestHeader>().ok().filter(|asked| asked.max_msg_nums > 0);
    let (Some(asked), Ok(popped)) = (asked, answer.header::<PopMessageResponseHeader>()) else {
        return Vec::new();
    };
    let again = |message: MessageView<'_>| {
        let (popped_ms, is_ordered) = (popped.pop_time, popped.revive_qid == ORDERED);
        let id = DeliveryId {
            popped_ms,
            is_ordered,
            queue: message.queue_id.unsigned_abs(),
            offset: message.queue_offset,
        };
        DeliveredMessage { topic: asked.topic.clone(), lite_topic: Box::default(), id }
            .return_request(&asked.consumer_group)
    };
    MessageView::iter(&answer.body).filter_map(Result::ok).map(again).collect()
}

/// NOTIFICATION: a pop that takes nothing.
fn notify(popper: &Arc<Popper>, request: Request, reply: Reply) {
    let header: NotificationRequestHeader = match request.header() {
        Ok(header) => header,
        Err(error) => return reply.answer(Err(error.into())),
    };
    if request.command.ext_fields.contains(BEGIN) {
        return reply.answer(popper.parts.beginnings.respond(
            &request.command,
            &header.consumer_group,
            &header.topic,
        ));
    }
    let asked = PopMessageRequestHeader {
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
    // A consumer that is too busy to pop keeps its filter in force this way. Source of the fields: RocketMQ 5.5.1
    // `NotificationRequestHeader`.
    let field = |name| request.command.ext_fields.get(name).map(Into::into);
    if let Some(exp) = field("exp")
        && popper.parts.clients.check_namespace(&asked.consumer_group, &request.command).is_ok()
    {
        let filtered =
            PopMessageRequestHeader { exp: Some(exp), exp_type: field("expType"), ..asked.clone() };
        note_filter(popper, &request, &filtered);
    }
    popper.pop(asked, Begin::First, responder(request, reply, answer_notification));
}

/// POLLING_INFO: the number of waiting pops of a group.
fn polling_info(popper: &Arc<Popper>, request: &Request) -> request::Answer {
    let header: PollingInfoRequestHeader = request.header()?;
    let queue = u32::try_from(header.queue_id).ok();
    let waiting = popper.parts.waiting.waiting(&header.topic, &header.consumer_group, queue);
    let polling_num = i32::try_from(waiting).unwrap_or(i32::MAX);
    Ok(success().with_header(&PollingInfoResponseHeader { polling_num }))
}

/// BATCH_ACK_MESSAGE: entries that cannot be read are ignored, as in RocketMQ.
fn acknowledge_batch(popper: &Arc<Popper>, request: Request, reply: Reply) {
    let acks = match popper.check_lease().and_then(|()| batch_ack::parse(request.body())) {
        Ok(acks) => acks,
        Err(error) => return reply.answer(Err(error)),
    };
    if request.body().len() <= BATCH_HERE_MAX {
        return answer_batch(popper, &acks, reply);
    }
    let (there, owner) = (Arc::clone(popper), request.caller.number());
    let work = move |(acks, reply): (Vec<BatchAck>, Reply)| answer_batch(&there, &acks, reply);
    if let Err((_, reply)) = popper.parts.workers.try_do(owner, request.body().len(), (acks, reply), work) {
        reply.answer(Err(LogError::Busy.into()));
    }
}

/// A batch of acknowledgements. The client gets its answer after the last of them.
struct Batch(Mutex<Option<Reply>>);

impl Drop for Batch {
    fn drop(&mut self) {
        if let Some(reply) = self.0.get_mut().take() {
            reply.answer(Ok(success()));
        }
    }
}

fn answer_batch(popper: &Arc<Popper>, acks: &[BatchAck], reply: Reply) {
    let batch = Arc::new(Batch(Mutex::new(Some(reply))));
    for ack in acks {
        let (group, topic) = (&Text::from(ack.consumer_group.as_str()), &Text::from(ack.topic.as_str()));
        for id in batch_ack::receipts(ack) {
            let (target, batch) =
                (Target { group, topic, lite_topic: "", id, expires: false }, Arc::clone(&batch));
            popper.answer(target, Answer::Done, move |answered| {
                if let Err(error) = answered {
                    tracing::debug!(?id, %error, "a message of a batch stays open");
                }
                drop(batch);
            });
        }
    }
}
