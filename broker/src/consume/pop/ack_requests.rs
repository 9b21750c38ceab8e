//! Handlers that ack a message, change its invisible time or dead-letter it, for POP and lite groups.
//!
//! Invariant: an ack of an earlier delivery of the message has no effect, and is not an error.

use std::sync::Arc;

use progress::{AckAction, AckResult, DeliveryId, revive_queue};
use protocol::header::{AckMessageRequestHeader, ChangeInvisibleTimeResponseHeader};
use protocol::{light_queue, trireme_fields};
use store::DiskAdmissionClass;
use tokio::sync::oneshot;

use super::claimed::with_reconsume_times;
use super::delivery_owner::{AckTarget, DeliveredMessage, DeliveryTracker};
use crate::error::BrokerError;
use crate::log::{LogError, UnknownCause};
use crate::metadata::consumer_group::Group;
use crate::produce::SendBackService;
use crate::request::{self, Reply, Request, read_in_pool, signed, success};

/// A field of CHANGE_MESSAGE_INVISIBLETIME. If `true`, the delivery does not count as an attempt. Source: RocketMQ 5.5.0
/// `ChangeInvisibleTimeRequestHeader`.
pub(crate) const SUSPEND_FIELD: &str = "suspend";
/// A field next to [`SUSPEND_FIELD`]: this message never reached the consumer, and only it becomes visible again.
pub(crate) const UNDELIVERED_FIELD: &str = "unwritten";
/// A value of [`UNDELIVERED_FIELD`]: the message does not fit into the response, even if the receive is retried.
pub(crate) const UNDELIVERED_TOO_LARGE: &str = "leftOut";
/// How long a message stays invisible while its dead letter is stored. If that fails, it is redelivered afterwards.
const DEAD_LETTER_TIMEOUT_MS: i64 = 30_000;

/// Empty if the request names none.
pub(crate) fn lite_topic_of(request: &Request) -> &str {
    request.command.ext_fields.get(light_queue::LITE_TOPIC_FIELD).unwrap_or_default()
}

fn ack_target<'a>(
    request: &'a Request,
    header: &'a AckMessageRequestHeader,
    id: DeliveryId,
) -> AckTarget<'a> {
    let (lite_topic, ignore_if_expired) =
        (lite_topic_of(request), request.command.ext_fields.contains(trireme_fields::IGNORE_IF_EXPIRED));
    AckTarget { group: &header.consumer_group, topic: &header.topic, lite_topic, id, ignore_if_expired }
}

fn parse_request(
    tracker: &impl DeliveryTracker,
    request: &Request,
) -> Result<(AckMessageRequestHeader, DeliveryId), BrokerError> {
    let header: AckMessageRequestHeader = request.header()?;
    let id = tracker.check(request, &header)?;
    Ok((header, id))
}

pub(crate) fn acknowledge<O: DeliveryTracker>(tracker: &Arc<O>, request: Request, reply: Reply) {
    match parse_request(&**tracker, &request) {
        Ok((header, id)) => {
            tracker.apply_ack(ack_target(&request, &header, id), AckAction::Done, move |ack_result| {
                reply.respond(ack_result.and_then(|ack_result| to_response(ack_result, id)));
            })
        }
        Err(error) => reply.respond(Err(error)),
    }
}

/// CHANGE_MESSAGE_INVISIBLETIME. The delivery keeps its receipt handle.
pub(crate) fn change_invisible<O: DeliveryTracker>(tracker: &Arc<O>, request: Request, reply: Reply) {
    let parsed = parse_request(&**tracker, &request)
        .and_then(|parsed| Ok((parsed, request.field::<i64>("invisibleTime")?)));
    let ((header, id), ms) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => return reply.respond(Err(error)),
    };
    let fields = &request.command.ext_fields;
    let action = match fields.get(SUSPEND_FIELD) {
        Some("true") if fields.contains(UNDELIVERED_FIELD) => AckAction::Return,
        Some("true") => AckAction::Suspend(ms),
        _ => AckAction::RetryAfter(ms),
    };
    let respond = move |ack_result: Result<AckResult, BrokerError>| {
        let (pop_time, revive_qid) = (id.popped_ms, revive_queue(id.is_ordered));
        let header = ChangeInvisibleTimeResponseHeader { pop_time, invisible_time: ms, revive_qid };
        let result = ack_result.and_then(|ack_result| to_response(ack_result, id));
        reply.respond(result.map(|response| response.with_header(&header)));
    };
    // A repeated receive may have brought the message to the consumer after all.
    if action == AckAction::Return
        && fields.get(UNDELIVERED_FIELD) != Some(UNDELIVERED_TOO_LARGE)
        && tracker.in_flight().attempts.lock().was_replayed(&header.consumer_group, id.popped_ms)
    {
        return respond(Ok(AckResult::Expired));
    }
    tracker.apply_ack(ack_target(&request, &header, id), action, respond);
}

/// FORWARD_TO_DEAD_LETTERS: a consumer gives up on a message. The dead letter is stored before the message is acked.
pub(crate) async fn forward_to_dead_letters<O: DeliveryTracker>(
    tracker: Arc<O>,
    request: Request,
) -> request::HandlerResult {
    let dead_letters = tracker.dead_letters();
    // A leadership transfer between the dead letter and the ack would duplicate the dead letter.
    let _guard = dead_letters.writer.log.defer_leader_transfer();
    let (header, id) = parse_request(&*tracker, &request)?;
    let target = AckTarget { ignore_if_expired: false, ..ack_target(&request, &header, id) };
    let leadership = dead_letters.writer.log.leadership();
    let initial_leadership = leadership.borrow().clone();
    let _forward_guard = tracker.in_flight().forwards.lock(target).await;
    let extended = ack_and_wait(&tracker, target, AckAction::RetryAfter(DEAD_LETTER_TIMEOUT_MS)).await?;
    let (AckResult::Accepted, Some(group)) = (extended, tracker.find_group(target.group)) else {
        return to_response(extended, id);
    };
    let (task_tracker, name) = (Arc::clone(&tracker), target.group.clone());
    let message = DeliveredMessage { topic: target.topic.clone(), lite_topic: target.lite_topic.into(), id };
    let unacked = read_in_pool(&dead_letters.workers, 0, move || {
        task_tracker.read_unacked(message.to_ack_target(&name))
    })
    .await?;
    let Some((record, attempts)) = unacked else {
        // The message is done, unless a leader change has dropped the deliveries meanwhile.
        let is_done = *leadership.borrow() == initial_leadership;
        return if is_done {
            to_response(extended, id)
        } else {
            Err(LogError::NotLeader { leader: None }.into())
        };
    };
    if let Some(record) = record {
        store_dead_letter(dead_letters, &group, &record, attempts).await?;
    }
    to_response(ack_and_wait(&tracker, target, AckAction::Done).await?, id)
}

/// Copies a message to its group's dead letter queue, after `attempts` deliveries.
pub(crate) async fn store_dead_letter(
    dead_letters: &SendBackService,
    group: &Group,
    record: &[u8],
    attempts: u32,
) -> Result<(), BrokerError> {
    let record = with_reconsume_times(record, attempts.saturating_sub(1));
    dead_letters.store_in_dead_letter_queue(group, &record, DiskAdmissionClass::Delivery).await
}

pub(crate) async fn ack_and_wait<O: DeliveryTracker>(
    tracker: &Arc<O>,
    target: AckTarget<'_>,
    action: AckAction,
) -> Result<AckResult, BrokerError> {
    let (sender, receiver) = oneshot::channel();
    tracker.apply_ack(target, action, |ack_result| drop(sender.send(ack_result)));
    receiver.await.unwrap_or_else(|_| Err(LogError::Unknown(UnknownCause::Interrupted).into()))
}

/// As in RocketMQ, only an ordered group gets an error for an unknown delivery. Endpoints of other protocols learn of
/// an ineffective ack from a field that RocketMQ's clients ignore.
fn to_response(ack_result: AckResult, id: DeliveryId) -> request::HandlerResult {
    match ack_result {
        AckResult::UnknownDelivery if id.is_ordered => {
            Err(BrokerError::PopOffsetUnknown { offset: signed(id.offset) })
        }
        AckResult::Accepted => Ok(success()),
        AckResult::Expired | AckResult::UnknownDelivery => {
            Ok(success().with_ext(trireme_fields::WITHOUT_EFFECT, "true"))
        }
    }
}
