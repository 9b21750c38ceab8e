//! REDELIVER_MESSAGE: an operator redelivers one message to one POP group.
//!
//! A POP group reads no retry topic. Instead the message is marked unacked where it is stored, and the consumer offset
//! moves back to it. Later messages stay acked. A dead letter can substitute for a deleted message.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use progress::{GroupQueue, PopChangeBatch, PopQueueState};

use super::PopService;
use super::substitute::SubstituteMessage;
use crate::consume::pop::queue::PopQueue;
use crate::consume::pop::table::encode_pop_batch;
use crate::error::{BrokerError, RedeliveryRejection};
use crate::log::{LogError, UnknownCause, commit_changes};
use crate::metadata::consumer_offset::OffsetChange;
use crate::request::{
    Access, HandlerResult, HandlerSpec, Request, Runner, header_fields, read_in_pool, signed, success,
};
use crate::state::Change;

/// The field of REDELIVER_MESSAGE and GET_MESSAGE_STATES that names the topic of a dead letter's deleted original.
pub(crate) const ORIGIN_TOPIC_FIELD: &str = "originTopic";
const HISTORY_MAX: usize = 10_000;

/// A redelivery that the log has accepted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RedeliveryRecord {
    pub(crate) at_ms: i64,
    /// The log's end just before the redelivery. The message's dead letters before this position count as resent.
    pub(crate) log_end: u64,
}

/// The latest redeliveries of this process, with queue and offset. They show which dead letters were resent.
#[derive(Debug, Default)]
pub(crate) struct RedeliveryHistory {
    latest: Mutex<VecDeque<(GroupQueue, u64, RedeliveryRecord)>>,
    /// Serializes redeliveries, so that no two dead letters substitute for the same deleted message.
    serializer: tokio::sync::Mutex<()>,
}

impl RedeliveryHistory {
    pub(crate) fn last(&self, group: &str, topic: &str, queue: u32, offset: u64) -> Option<RedeliveryRecord> {
        let all = self.latest.lock();
        let mut matching = all.iter().rev().filter(|(_, at, _)| *at == offset);
        matching
            .find(|(name, ..)| (&*name.group, &*name.topic, name.queue) == (group, topic, queue))
            .map(|(.., last)| *last)
    }

    fn add(&self, queue: GroupQueue, offset: u64, redelivered: RedeliveryRecord) {
        let mut all = self.latest.lock();
        if all.len() >= HISTORY_MAX {
            all.pop_front();
        }
        all.push_back((queue, offset, redelivered));
    }
}

pub(in crate::consume::pop) fn handler(pop_service: &Arc<PopService>) -> HandlerSpec {
    HandlerSpec::new(
        protocol::RequestCode::RedeliverMessage,
        Access::Change,
        Runner::task(pop_service, redeliver),
    )
    .audited(header_fields)
}

async fn redeliver(pop_service: Arc<PopService>, request: Request) -> HandlerResult {
    let (group, topic): (String, String) = (request.field("consumerGroup")?, request.field("topic")?);
    let requested = GroupQueue { group: group.into(), topic: topic.into(), queue: request.field("queueId")? };
    let requested_offset = request.field("queueOffset")?;
    let (parts, task_service) = (&pop_service.parts, Arc::clone(&pop_service));
    let redelivered = RedeliveryRecord { at_ms: parts.runtime.unix_ms(), log_end: parts.store.applied() };
    let guard = parts.redeliveries.serializer.lock().await;
    let (name, offset, copy) = match request.command.ext_fields.get(ORIGIN_TOPIC_FIELD) {
        Some(origin) => {
            let SubstituteMessage { queue, offset, record } =
                pop_service.store_substitute(requested.clone(), requested_offset, origin.to_owned()).await?;
            (queue, offset, Some(record))
        }
        None => (requested.clone(), requested_offset, None),
    };
    // Building a queue's state may read the disk.
    let (queue, changes) =
        read_in_pool(&parts.workers, 0, move || task_service.reopen(&name, offset, copy.as_ref())).await?;
    drop(guard);
    let result = commit_changes(&*parts.log, &changes).await;
    parts.table.mark_dirty(&queue, &mut queue.lock());
    parts.pending_pops.wake(&queue.name.topic, &queue.name.group, queue.name.queue);
    // This leader delivers the message even if the log has refused the changes.
    result.map_err(|_| LogError::Unknown(UnknownCause::NotLogged))?;
    parts.redeliveries.add(requested, requested_offset, redelivered);
    Ok(success())
}

impl PopService {
    /// Marks an acked message as unacked. Returns its queue and the changes to replicate. `copy` is the record that a
    /// deleted message must resolve to.
    fn reopen(
        &self,
        name: &GroupQueue,
        offset: u64,
        copy: Option<&Bytes>,
    ) -> Result<(Arc<PopQueue>, Vec<Change>), BrokerError> {
        let (group, topic, id) = (&*name.group, &*name.topic, name.queue);
        let refused = |reason| Err(BrokerError::RedeliveryRefused { group: group.to_owned(), reason });
        let (parts, now_ms) = (&self.parts, self.parts.runtime.unix_ms());
        let group_entry = parts.groups.find(group);
        let group_entry = group_entry.ok_or_else(|| BrokerError::GroupUnknown { group: group.to_owned() })?;
        if copy.is_none() && parts.store.message_in_queue(topic, id, offset)?.is_none() {
            return refused(RedeliveryRejection::Deleted);
        }
        // Another leader may have given the offset to another dead letter meanwhile.
        if copy.is_some() && self.message(topic, id, offset)?.as_ref() != copy {
            return Err(LogError::Busy.into());
        }
        if parts.offsets.pending_reset(group, topic, id).is_some() {
            return refused(RedeliveryRejection::Resetting);
        }
        let Some(queue) = self.load_queue(group, topic, id, None, now_ms)? else {
            return refused(RedeliveryRejection::Unacknowledged);
        };
        let mut state = queue.lock();
        if state.is_obsolete || state.is_resetting {
            return Err(LogError::Busy.into());
        }
        parts.table.reconcile_offset(&queue, &mut state);
        let first_unacked = state.pop_state.first_unacked();
        let deliveries = match &mut state.pop_state {
            PopQueueState::Ordinary(deliveries) if !group_entry.config.consume_message_orderly => deliveries,
            PopQueueState::Ordinary(_) | PopQueueState::Ordered(_) => {
                return refused(RedeliveryRejection::Ordered);
            }
        };
        if !deliveries.reopen(offset, now_ms) {
            return refused(RedeliveryRejection::Unacknowledged);
        }
        let mut batch = PopChangeBatch::new(0);
        batch.add_deliveries(
            &queue.name,
            deliveries,
            parts.table.persisted_queue(&queue.name).as_ref(),
            now_ms,
        );
        let mut changes = encode_pop_batch(batch);
        if offset < first_unacked {
            state.offset_before_rewind = state.offset_before_rewind.max(first_unacked);
            parts.offsets.buffer(group, topic, id, signed(offset));
            changes.push(OffsetChange::commit(group, topic, id, signed(offset)).into());
        }
        state.last_used_ms = now_ms;
        drop(state);
        Ok((queue, changes))
    }
}
