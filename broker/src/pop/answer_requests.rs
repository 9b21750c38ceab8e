//! The requests with which a consumer answers for one message, in every kind of group.
//!
//! Always true: an answer to an earlier delivery of the message has no effect, and is no error.

use std::sync::Arc;

use progress::{Answer, Answered, DeliveryId, Receipt, revive_queue};
use protocol::header::{
    AckMessageRequestHeader, ChangeInvisibleTimeRequestHeader, ChangeInvisibleTimeResponseHeader,
};
use protocol::{RemotingCommand, RequestCode, light, own_fields};
use store::Admission;
use tokio::sync::oneshot;

use super::claimed::delivered_again;
use super::owner::{DeliveredMessage, DeliveryOwner, Target};
use crate::consumer_group::Group;
use crate::error::BrokerError;
use crate::log::{LogError, UnknownCause};
use crate::message::SendBack;
use crate::request::{self, Reply, Request, read_in, signed, signed_id, success};

/// In CHANGE_MESSAGE_INVISIBLETIME, if `true`: the delivery does not count as an attempt. Source: RocketMQ 5.5.0
/// `ChangeInvisibleTimeRequestHeader`.
pub(crate) const SUSPEND: &str = "suspend";
/// With `suspend`: only this message is meant, and the consumer has not got it.
pub(crate) const UNWRITTEN: &str = "unwritten";
/// A value of that field: the message does not fit into the response, to any copy of the receive.
pub(crate) const LEFT_OUT: &str = "leftOut";
/// How long a message stays hidden while its dead letter is stored. If that fails, another consumer gets it then.
const STORED_WITHIN_MS: i64 = 30_000;

/// The lite topic that a request names; empty without one.
pub(crate) fn lite_topic_of(request: &Request) -> &str {
    request.command.ext_fields.get(light::LITE_TOPIC_FIELD).unwrap_or_default()
}

fn target<'a>(request: &'a Request, header: &'a AckMessageRequestHeader, id: DeliveryId) -> Target<'a> {
    let (lite_topic, expires) =
        (lite_topic_of(request), request.command.ext_fields.contains(own_fields::EXPIRES));
    Target { group: &header.consumer_group, topic: &header.topic, lite_topic, id, expires }
}

fn read(
    owner: &impl DeliveryOwner,
    request: &Request,
) -> Result<(AckMessageRequestHeader, DeliveryId), BrokerError> {
    let header: AckMessageRequestHeader = request.header()?;
    let id = owner.check(request, &header)?;
    Ok((header, id))
}

/// ACK_MESSAGE.
pub(crate) fn acknowledge<O: DeliveryOwner>(owner: &Arc<O>, request: Request, reply: Reply) {
    match read(&**owner, &request) {
        Ok((header, id)) => owner.answer(target(&request, &header, id), Answer::Done, move |answered| {
            reply.answer(answered.and_then(|answered| reported(answered, id)));
        }),
        Err(error) => reply.answer(Err(error)),
    }
}

/// CHANGE_MESSAGE_INVISIBLETIME. The delivery keeps its handle.
pub(crate) fn hide<O: DeliveryOwner>(owner: &Arc<O>, request: Request, reply: Reply) {
    let asked = read(&**owner, &request).and_then(|read| Ok((read, request.field::<i64>("invisibleTime")?)));
    let ((header, id), ms) = match asked {
        Ok(asked) => asked,
        Err(error) => return reply.answer(Err(error)),
    };
    let fields = &request.command.ext_fields;
    let answer = match fields.get(SUSPEND) {
        Some("true") if fields.contains(UNWRITTEN) => Answer::Return,
        Some("true") => Answer::Suspend(ms),
        _ => Answer::After(ms),
    };
    let respond = move |answered: Result<Answered, BrokerError>| {
        let (pop_time, revive_qid) = (id.popped_ms, revive_queue(id.is_ordered));
        let header = ChangeInvisibleTimeResponseHeader { pop_time, invisible_time: ms, revive_qid };
        let outcome = answered.and_then(|answered| reported(answered, id));
        reply.answer(outcome.map(|response| response.with_header(&header)));
    };
    if answer == Answer::Return
        && fields.get(UNWRITTEN) != Some(LEFT_OUT)
        && owner.in_flight().attempts.lock().is_repeated(&header.consumer_group, id.popped_ms)
    {
        return respond(Ok(Answered::TooLate));
    }
    owner.answer(target(&request, &header, id), answer, respond);
}

/// FORWARD_TO_DEAD_LETTERS: a consumer gives a message up. The copy is stored before the message counts as done.
pub(crate) async fn forward_to_dead_letters<O: DeliveryOwner>(
    owner: Arc<O>,
    request: Request,
) -> request::Answer {
    let dead_letters = owner.dead_letters();
    // Between the copy and the acknowledgement, a transfer would have the next leader store another copy.
    let _guard = dead_letters.writer.log.defer_transfer();
    let (header, id) = read(&*owner, &request)?;
    let target = Target { expires: false, ..target(&request, &header, id) };
    let leadership = dead_letters.writer.log.leadership();
    let began_in = leadership.borrow().clone();
    let _only_forward = owner.in_flight().forwards.lock(target).await;
    let hidden = answered(&owner, target, Answer::After(STORED_WITHIN_MS)).await?;
    let (Answered::Done, Some(group)) = (hidden, owner.find_group(target.group)) else {
        return reported(hidden, id);
    };
    let (there, name) = (Arc::clone(&owner), target.group.clone());
    let message = DeliveredMessage { topic: target.topic.clone(), lite_topic: target.lite_topic.into(), id };
    let open = read_in(&dead_letters.workers, 0, move || there.read_open(message.in_group(&name))).await?;
    let Some((record, attempts)) = open else {
        // The message is done, unless a change of the leadership has dropped the deliveries meanwhile.
        let is_done = *leadership.borrow() == began_in;
        return if is_done { reported(hidden, id) } else { Err(LogError::NotLeader { leader: None }.into()) };
    };
    if let Some(record) = record {
        store_dead_letter(dead_letters, &group, &record, attempts).await?;
    }
    reported(answered(&owner, target, Answer::Done).await?, id)
}

/// Copies a message that was delivered so often to the dead letter queue of its group.
pub(crate) async fn store_dead_letter(
    dead_letters: &SendBack,
    group: &Group,
    record: &[u8],
    attempts: u32,
) -> Result<(), BrokerError> {
    let record = delivered_again(record, attempts.saturating_sub(1));
    dead_letters.to_dead_letter_queue(group, &record, Admission::Delivery).await
}

/// Passes an answer on, and waits for its effect.
pub(crate) async fn answered<O: DeliveryOwner>(
    owner: &Arc<O>,
    target: Target<'_>,
    answer: Answer,
) -> Result<Answered, BrokerError> {
    let (sender, receiver) = oneshot::channel();
    owner.answer(target, answer, |answered| drop(sender.send(answered)));
    receiver.await.unwrap_or_else(|_| Err(LogError::Unknown(UnknownCause::Interrupted).into()))
}

/// The outcome as RocketMQ reports it: only an ordered group gets an error for a message that was not its own. Endpoints of other
/// protocols learn more from a field that RocketMQ's clients do not know.
fn reported(answered: Answered, id: DeliveryId) -> request::Answer {
    match answered {
        Answered::NotYours if id.is_ordered => {
            Err(BrokerError::PopOffsetUnknown { offset: signed(id.offset) })
        }
        Answered::Done => Ok(success()),
        Answered::TooLate | Answered::NotYours => Ok(success().with_ext(own_fields::WITHOUT_EFFECT, "true")),
    }
}

impl DeliveredMessage {
    /// The request that takes back this message, which has reached no client.
    pub(crate) fn return_request(&self, group: &str) -> RemotingCommand {
        let receipt = Receipt { id: self.id, broker: "-", ..Receipt::default() };
        let header = ChangeInvisibleTimeRequestHeader {
            consumer_group: group.into(),
            topic: self.topic.clone(),
            queue_id: signed_id(self.id.queue),
            extra_info: receipt.to_string().into(),
            offset: signed(self.id.offset),
            invisible_time: 0,
        };
        let request = RemotingCommand::request_with(RequestCode::ChangeMessageInvisibleTime, &header)
            .with_ext(SUSPEND, "true")
            .with_ext(UNWRITTEN, "true");
        if self.lite_topic.is_empty() {
            request
        } else {
            request.with_ext(light::LITE_TOPIC_FIELD, &self.lite_topic)
        }
    }
}
