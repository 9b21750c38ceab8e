//! REDELIVER_MESSAGE: an operator has one message delivered again to one group that pops.
//!
//! Such a group reads no retry topic. The message becomes open again where it is stored, and the group's consumer offset moves back
//! to it, as if it had never been acknowledged. The messages after it stay done. A dead letter can stand in for a deleted message.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use progress::{ChangeBatch, Consumption, QueueName};

use super::popper::Popper;
use super::queue::PopQueue;
use super::stand_in::StandIn;
use super::table::changes_of;
use crate::consumer_offset::OffsetChange;
use crate::error::{BrokerError, RedeliveryReason};
use crate::log::{LogError, UnknownCause, change};
use crate::request::{Access, Answer, Request, Row, Run, header_fields, read_in, signed, success};
use crate::state::Change;

/// In this request and in GET_MESSAGE_STATES for a dead letter: the topic of the deleted original, for which it stands in.
pub(crate) const ORIGIN_TOPIC: &str = "originTopic";
/// The most redeliveries that are remembered.
const REMEMBERED_MAX: usize = 10_000;

/// A redelivery that the log has accepted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Redelivered {
    pub(crate) at_ms: i64,
    /// The end of the log just before it. It has resent the message's dead letters before this position.
    pub(crate) log_end: u64,
}

/// The latest redeliveries of this process, with queue and offset. They tell a dead letter that was consumed afterwards from one
/// that was not.
#[derive(Debug, Default)]
pub(crate) struct Redeliveries {
    latest: Mutex<VecDeque<(QueueName, u64, Redelivered)>>,
    /// Redeliveries take turns, so that no two dead letters borrow one offset.
    turn: tokio::sync::Mutex<()>,
}

impl Redeliveries {
    /// When a message was last redelivered.
    pub(crate) fn last(&self, queue: (&str, &str, u32), offset: u64) -> Option<Redelivered> {
        let all = self.latest.lock();
        let mut of_offset = all.iter().rev().filter(|(_, at, _)| *at == offset);
        of_offset.find(|(name, ..)| (&*name.group, &*name.topic, name.queue) == queue).map(|(.., last)| *last)
    }

    fn add(&self, queue: QueueName, offset: u64, redelivered: Redelivered) {
        let mut all = self.latest.lock();
        if all.len() >= REMEMBERED_MAX {
            all.pop_front();
        }
        all.push_back((queue, offset, redelivered));
    }
}

pub(super) fn row(popper: &Arc<Popper>) -> Row {
    Row::new(protocol::RequestCode::RedeliverMessage, Access::Change, Run::waits(popper, redeliver))
        .audited(header_fields)
}

async fn redeliver(popper: Arc<Popper>, request: Request) -> Answer {
    let (group, topic): (String, String) = (request.field("consumerGroup")?, request.field("topic")?);
    let named = QueueName { group: group.into(), topic: topic.into(), queue: request.field("queueId")? };
    let named_offset = request.field("queueOffset")?;
    let (parts, there) = (&popper.parts, Arc::clone(&popper));
    let redelivered = Redelivered { at_ms: parts.runtime.unix_ms(), log_end: parts.store.applied() };
    let turn = parts.redeliveries.turn.lock().await;
    let (name, offset, copy) = match request.command.ext_fields.get(ORIGIN_TOPIC) {
        Some(origin) => {
            let StandIn { queue, offset, record } =
                popper.store_stand_in(named.clone(), named_offset, origin.to_owned()).await?;
            (queue, offset, Some(record))
        }
        None => (named.clone(), named_offset, None),
    };
    // Building a queue's state may read the disk.
    let (queue, changes) =
        read_in(&parts.workers, 0, move || there.reopen(&name, offset, copy.as_ref())).await?;
    drop(turn);
    let outcome = change(&*parts.log, &changes).await;
    parts.table.note(&queue, &mut queue.lock());
    parts.waiting.wake(&queue.name.topic, &queue.name.group, queue.name.queue);
    // This leader delivers the message even if the log has refused the changes.
    outcome.map_err(|_| LogError::Unknown(UnknownCause::NotLogged))?;
    parts.redeliveries.add(named, named_offset, redelivered);
    Ok(success())
}

impl Popper {
    /// Makes a message that is done open again. Returns its queue, and the changes that tell the next leader. `copy` is
    /// what a deleted message must read as.
    fn reopen(
        &self,
        name: &QueueName,
        offset: u64,
        copy: Option<&Bytes>,
    ) -> Result<(Arc<PopQueue>, Vec<Change>), BrokerError> {
        let (group, topic, id) = (&*name.group, &*name.topic, name.queue);
        let refused = |reason| Err(BrokerError::RedeliveryRefused { group: group.to_owned(), reason });
        let (parts, now_ms) = (&self.parts, self.parts.runtime.unix_ms());
        let known = parts.groups.find(group);
        let known = known.ok_or_else(|| BrokerError::GroupUnknown { group: group.to_owned() })?;
        if copy.is_none() && parts.store.message_in_queue(topic, id, offset)?.is_none() {
            return refused(RedeliveryReason::Deleted);
        }
        // Another leader may have lent the offset meanwhile.
        if copy.is_some() && self.message(topic, id, offset)?.as_ref() != copy {
            return Err(LogError::Busy.into());
        }
        if parts.offsets.waiting_reset(group, topic, id).is_some() {
            return refused(RedeliveryReason::Resetting);
        }
        let Some(queue) = self.queue(group, topic, id, None, now_ms)? else {
            return refused(RedeliveryReason::NotDone);
        };
        let mut state = queue.lock();
        if state.is_gone || state.is_resetting {
            return Err(LogError::Busy.into());
        }
        parts.table.agree(&queue, &mut state);
        let first_open = state.consumption.first_open();
        let deliveries = match &mut state.consumption {
            Consumption::Ordinary(deliveries) if !known.config.consume_message_orderly => deliveries,
            Consumption::Ordinary(_) | Consumption::Ordered(_) => return refused(RedeliveryReason::Ordered),
        };
        if !deliveries.reopen(offset, now_ms) {
            return refused(RedeliveryReason::NotDone);
        }
        let mut batch = ChangeBatch::of(0);
        batch.of_deliveries(&queue.name, deliveries, parts.table.kept(&queue.name).as_ref(), now_ms);
        let mut changes = changes_of(batch);
        if offset < first_open {
            state.rewound_from = state.rewound_from.max(first_open);
            parts.offsets.note(group, topic, id, signed(offset));
            changes.push(OffsetChange::commit(group, topic, id, signed(offset)).into());
        }
        state.used_ms = now_ms;
        drop(state);
        Ok((queue, changes))
    }
}
