//! GET_MESSAGE_STATES: the broker's in-memory state of one message. Tools combine it with consumer offsets and the
//! message's copies in retry and dead letter topics (`admin::message_history`).

use std::sync::Arc;

use protocol::body::MessageModel;
use protocol::message::MessageView;
use protocol::{RequestCode, topic};
use serde_json::{Value, json};

use super::diagnostics::parked_transactions;
use crate::consume::pop::ORIGIN_TOPIC_FIELD;
use crate::error::BrokerError;
use crate::parts::BrokerParts;
use crate::request::{Access, HandlerResult, HandlerSpec, Request, Runner, success, unsigned};

pub(super) fn handlers(parts: &Arc<BrokerParts>) -> Vec<HandlerSpec> {
    vec![HandlerSpec::new(RequestCode::GetMessageStates, Access::Read, Runner::worker(parts, states))]
}

/// The request names a message by topic, queue and offset. Unless it is a half message, it also names a consumer group.
/// For TRANS_CHECK_MAX_TIME_TOPIC, the response lists the parked transactions (undecided after their last check), starting
/// at that offset of the half queue.
fn states(parts: &Arc<BrokerParts>, request: &Request) -> HandlerResult {
    let topic: String = request.field("topic")?;
    let (queue, offset) = (request.field("queueId")?, request.field("queueOffset")?);
    let body = if topic == topic::TRANSACTION_HALF {
        transaction_state(parts, offset)
    } else if topic == topic::TRANSACTION_CHECK_MAX_TIME
        && !request.command.ext_fields.contains("consumerGroup")
    {
        json!(parked_transactions::list(parts, offset)?)
    } else {
        let group: String = request.field("consumerGroup")?;
        consumption_state(
            parts,
            &group,
            &topic,
            queue,
            offset,
            request.command.ext_fields.get(ORIGIN_TOPIC_FIELD),
        )?
    };
    Ok(success().with_body(body.to_string()))
}

fn transaction_state(parts: &BrokerParts, offset: u64) -> Value {
    let table = &parts.transaction.table;
    // An undecided transaction is open or parked.
    json!({ "is_open": table.is_open(offset), "is_undecided": table.is_undecided(offset) })
}

/// A group's state for one message. With `origin`, the message is a dead letter, and `origin` is the topic that it came from.
fn consumption_state(
    parts: &BrokerParts,
    group: &str,
    topic: &str,
    id: u32,
    offset: u64,
    origin: Option<&str>,
) -> Result<Value, BrokerError> {
    let now_ms = parts.runtime.unix_ms();
    let (last, last_retry_subscription) = {
        let registry = parts.clients.connected.read();
        (
            registry.last_subscription(group, origin.unwrap_or(topic)),
            registry.last_subscription(group, &topic::retry_topic(group)),
        )
    };
    let subscription = last.as_ref().and_then(|(_, subscription)| subscription.as_ref());
    let subscription = subscription
        .map(|entry| json!({ "is_sql": !entry.data.is_tag(), "expression": entry.data.sub_string }));

    let committed = parts.metadata.offsets.get(group, topic, id).map(unsigned);
    let is_reset = parts.metadata.offsets.pending_reset(group, topic, id).is_some();
    let popped = match origin {
        // For a dead letter, any queue shows whether and how the group pops the original topic.
        Some(origin) => (0..parts.metadata.topics.get(origin).map_or(0, |entry| entry.read_queues()))
            .find_map(|id| {
                parts.consume.pop.pop_message_state(group, origin, id, 0, None, &parts.clients.connected)
            }),
        None => parts
            .consume
            .pop
            .pop_message_state(group, topic, id, offset, committed, &parts.clients.connected)
            .filter(|_| !is_reset),
    };
    let record = parts.store.message_in_queue(topic, id, offset)?;
    let message = record.as_deref().map(MessageView::parse).transpose()?;
    let retries_max = parts.metadata.groups.get(group).map(|group| i64::from(group.retries_max()));
    let pop = popped.map(|popped| {
        let filter_matches = popped.filter.zip(message).map(|(filter, message)| {
            filter.matches_tags(message.tags_code()) && filter.matches_message(message.bytes)
        });
        let attempts = popped.delivery.as_ref().map(|delivery| i64::from(delivery.attempts));
        json!({
            "is_ordered": popped.is_ordered,
            "is_done": popped.is_done,
            "delivery": popped.delivery,
            "is_exhausted": attempts.zip(retries_max).is_some_and(|(attempts, max)| attempts > max),
            "filter_matches": filter_matches,
        })
    });
    let redelivered = parts.consume.pop.redeliveries.last(group, topic, id, offset);
    Ok(json!({
        "now_ms": now_ms,
        "subscription": subscription,
        "is_broadcasting": last.is_some_and(|(settings, _)| settings.message_model == MessageModel::Broadcasting),
        "reads_retry_topic": last_retry_subscription.map(|(_, subscription)| subscription.is_some()),
        "is_orderly": parts.consume.locks.has_live_locks(group, parts.env.queue_lock_runtime.unix_ms()),
        "redelivered_ms": redelivered.map(|last| last.at_ms),
        "redelivered_log_end": redelivered.map(|last| last.log_end),
        "pop": pop,
    }))
}
