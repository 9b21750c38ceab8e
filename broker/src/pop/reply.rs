//! The answers to POP_MESSAGE and NOTIFICATION.

use progress::revive_queue;
use protocol::header::{NotificationResponseHeader, PopMessageResponseHeader};
use protocol::{RemotingCommand, ResponseCode, Text, own_fields};

use super::popped::{Delivered, Popped};
use super::proxied::{ProxiedReceive, SUPERSEDED};
use super::receipt_fields::Receipts;
use crate::error::BrokerError;
use crate::log::LogError;
use crate::request::{Caller, Reply, Request, Responder, signed, success};

/// The way back to the client of a request. `encode` makes the answer for its code.
pub(super) fn responder(
    request: Request,
    mut reply: Reply,
    encode: impl FnOnce(Reply, Result<Popped, BrokerError>) + Send + 'static,
) -> Responder<Popped> {
    Responder::new(request.caller, move |caller: &Caller, popped| {
        if caller.is_held() {
            reply.note_held();
        }
        encode(reply, popped);
    })
}

/// Answers POP_MESSAGE.
pub(super) fn answer_pop(
    reply: Reply,
    outcome: Result<Popped, BrokerError>,
    receive: Option<&ProxiedReceive>,
) {
    let nothing = |code| Ok(RemotingCommand::response(code));
    match outcome {
        Ok(Popped::Messages(delivered)) => {
            let receipts = Receipts::of(&delivered);
            let Delivered { popped_ms, invisible_ms, is_ordered, rest, messages, bytes, .. } = delivered;
            let unless_empty = |text: String| (!text.is_empty()).then(|| Text::from(text));
            let header = PopMessageResponseHeader {
                pop_time: popped_ms,
                invisible_time: invisible_ms,
                revive_qid: revive_queue(is_ordered),
                rest_num: signed(rest),
                start_offset_info: unless_empty(receipts.start_offsets),
                msg_offset_info: unless_empty(receipts.offsets),
                order_count_info: unless_empty(receipts.order_counts),
            };
            let mut found = success().with_header(&header).with_remark("FOUND");
            if delivered.has_uncounted {
                found.ext_fields.insert(own_fields::REDELIVERED, "true");
            }
            if receive.is_some_and(ProxiedReceive::is_superseded) {
                found.ext_fields.insert(SUPERSEDED, "true");
            }
            reply.answer_slices(found, messages, bytes);
        }
        Ok(Popped::AttemptOver) => reply.answer(Ok(attempt_over())),
        Ok(Popped::Full) => reply.answer(nothing(ResponseCode::PollingFull)),
        Ok(Popped::None | Popped::There) => reply.answer(nothing(ResponseCode::PollingTimeout)),
        Err(error) => reply.answer(Err(error)),
    }
}

/// The answer to a late copy of a receive.
pub(crate) fn attempt_over() -> RemotingCommand {
    RemotingCommand::response(ResponseCode::PollingTimeout).with_ext(own_fields::ATTEMPT_OVER, "true")
}

/// Answers NOTIFICATION, which only asks whether a pop would find something.
pub(super) fn answer_notification(reply: Reply, outcome: Result<Popped, BrokerError>) {
    let header = match outcome {
        Ok(popped) => NotificationResponseHeader {
            has_msg: matches!(popped, Popped::Messages(_) | Popped::There),
            polling_full: matches!(popped, Popped::Full),
        },
        // The client asks again, and then reaches the current leader.
        Err(BrokerError::Log(LogError::NotLeader { .. } | LogError::FenceTimeout)) => {
            NotificationResponseHeader::default()
        }
        Err(error) => return reply.answer(Err(error)),
    };
    reply.answer(Ok(success().with_header(&header)));
}
