//! Moves unacked messages out of the oldest segments when the disk needs their space
//! (docs/design/retention.md#what-pins-the-log).
//!
//! A message stays unacked, and a copy is appended to the log. A message that cannot move is dead-lettered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{TryStreamExt, stream};
use progress::{AckAction, Delivery, DeliveryId, GroupQueue};
use protocol::message::patch_queue_position;
use protocol::topic::POPPED_MESSAGE_COPIES;
use store::{DiskAdmissionClass, MessageStore, StoreError};

use super::PopFeature;
use crate::config::LiveConfig;
use crate::consume::pop::ack_requests::ack_and_wait;
use crate::consume::pop::claimed::with_reconsume_times;
use crate::consume::pop::delivery_owner::DeliveredMessage;
use crate::consume::pop::in_progress::is_held_by_consumer;
use crate::consume::pop::queue::RetentionPause;
use crate::consume::pop::service::{PopParts, PopService};
use crate::consume::pop::table::retention_pin::{PendingRetry, has_failed, pinned_until_ms};
use crate::error::BrokerError;
use crate::log::{LogError, await_append};
use crate::produce::dead_letter_topic;
use crate::request::{signed_id, unsigned};

/// The most concurrent appends of copies or dead letters.
const IN_FLIGHT_MAX: usize = 32;
/// A first delivery is not dead-lettered for this long: its consumer is probably about to ack it.
const PROCESSING_GRACE_MS: i64 = 30_000;
/// A queue pauses for at most this many retention checks, plus the time to replicate its state.
const PAUSED_CHECKS: u32 = 3;
const REPLICATION_DELAY: Duration = Duration::from_secs(2);

impl PopFeature {
    /// Calls `visit` with the position and size of each unacked message that pins the log before position `before`.
    pub(crate) fn for_each_pending_before(
        &self,
        store: &MessageStore,
        before: u64,
        visit: &mut dyn FnMut(u64, u32),
    ) -> Result<(), StoreError> {
        let retries =
            self.table.retries_before(store.queue_positions(), before, usize::MAX, self.runtime.unix_ms());
        let mut seen = BTreeSet::new();
        for PendingRetry { name, offset, copy, position, .. } in retries {
            let (topic, id) =
                if copy.is_some() { (POPPED_MESSAGE_COPIES, 0) } else { (&*name.topic, name.queue) };
            if seen.insert(position)
                && let Some(queue) = store.find_queue(topic, id)
                && let Some(unit) = queue.unit(copy.unwrap_or(offset))?
            {
                visit(position, unit.bytes);
            }
        }
        Ok(())
    }

    /// Moves the unacked messages that pin the log before position `before`. If such messages fill most of it
    /// (`is_mostly_pending`), moving would free no space, so they are dead-lettered.
    ///
    /// Retention now deletes only the log before position `needed`. Beyond it, no group is paused and nothing is dead-lettered.
    pub(crate) async fn move_before(
        &self,
        before: u64,
        needed: u64,
        is_mostly_pending: bool,
    ) -> Result<(), BrokerError> {
        let pop_service = self.pending_pops.pop_service().ok_or(LogError::Busy)?;
        let (task_service, now_ms) = (Arc::clone(&pop_service), self.runtime.unix_ms());
        let find = move || {
            let PopParts { table, store, .. } = &task_service.parts;
            let retries = table.retries_before(store.queue_positions(), before, usize::MAX, now_ms);
            if needed > 0 {
                pause_queues(&task_service, &retries, needed)?;
            }
            Ok::<_, StoreError>(retries)
        };
        let (mut moving, mut dead) = (BTreeMap::new(), BTreeMap::<_, Vec<PendingRetry>>::new());
        for retry in self.runtime.run_blocking(find).await? {
            let reason = if retry.is_ordered {
                "the group consumes in order, and the messages after them are being deleted"
            } else if pop_service.is_light(&retry.name.topic, retry.name.queue) {
                "they are in a light queue"
            } else if is_mostly_pending {
                "most of the log is pending, so moving would free no space"
            } else {
                moving.insert(retry.position, retry);
                continue;
            };
            if retry.position < needed && may_dead_letter(&retry.last, &pop_service.parts.store, now_ms) {
                dead.entry((Arc::clone(&retry.name), reason)).or_default().push(retry);
            }
        }
        for_each_concurrent(moving.into_values().collect(), |retry| copy_forward(&pop_service, retry))
            .await?;
        for ((name, reason), retries) in dead {
            report_dead_letters(&name, retries.len(), reason);
            pause_while_with_consumer(&pop_service, &name, &retries, now_ms);
            for_each_concurrent(retries, |retry| dead_letter(&pop_service, retry)).await?;
        }
        Ok(())
    }
}

/// Whether to dead-letter an unmovable message now. A first delivery gets a grace period, unless sends are being
/// refused.
pub(crate) fn may_dead_letter(last: &Delivery, store: &MessageStore, now_ms: i64) -> bool {
    has_failed(last)
        || now_ms - last.popped_ms >= PROCESSING_GRACE_MS
        || !store.admits(DiskAdmissionClass::Send)
}

pub(crate) fn report_dead_letters(name: &GroupQueue, count: usize, reason: &str) {
    tracing::error!(
        group = &*name.group,
        topic = &*name.topic,
        queue_id = name.queue,
        count,
        "the disk is nearly full, and messages that wait for a retry cannot move out of the oldest segments: {reason}. \
         Dead-lettering them; resend them from {}, and grow the disk",
        dead_letter_topic(&name.group)
    );
}

/// The longest pause of a group's deliveries from the segments that retention is about to delete.
pub(crate) fn retention_pause_max(config: &LiveConfig) -> Duration {
    config.get().store.clean_interval.duration() * PAUSED_CHECKS + REPLICATION_DELAY
}

/// Runs `store` for up to [`IN_FLIGHT_MAX`] retries at a time.
pub(crate) async fn for_each_concurrent<T, F>(
    retries: Vec<T>,
    store: impl FnMut(T) -> F,
) -> Result<(), BrokerError>
where
    F: Future<Output = Result<(), BrokerError>>,
{
    stream::iter(retries.into_iter().map(Ok)).try_for_each_concurrent(IN_FLIGHT_MAX, store).await
}

/// Pauses deliveries from these retries' queues before log position `before`. Otherwise each retention check could find a new
/// retry there.
fn pause_queues(service: &PopService, retries: &[PendingRetry], before: u64) -> Result<(), StoreError> {
    let PopParts { table, store, config, runtime, .. } = &service.parts;
    let until = runtime.now() + retention_pause_max(config);
    for name in retries.iter().map(|retry| &retry.name).collect::<BTreeSet<_>>() {
        if let Some(queue) = table.find(&name.group, &name.topic, name.queue) {
            let before_offset = store.queue_end_at(&name.topic, name.queue, before)?;
            queue.lock().pause = Some(RetentionPause { before_offset, until });
        }
    }
    Ok(())
}

/// Keeps the next messages of an ordered group from overtaking dead letters that its consumer may still process.
fn pause_while_with_consumer(service: &PopService, name: &GroupQueue, dead: &[PendingRetry], now_ms: i64) {
    let in_use = dead.iter().filter(|retry| retry.is_ordered && is_held_by_consumer(&retry.last, now_ms));
    if let Some(until_ms) = in_use.map(|retry| pinned_until_ms(&retry.last)).max()
        && let Some(queue) = service.parts.table.find(&name.group, &name.topic, name.queue)
    {
        let remaining = Duration::from_millis(unsigned(until_ms - now_ms))
            .max(retention_pause_max(&service.parts.config));
        queue.lock().pause =
            Some(RetentionPause { before_offset: u64::MAX, until: service.parts.runtime.now() + remaining });
    }
}

async fn read_retry_record(
    service: &Arc<PopService>,
    retry: &PendingRetry,
) -> Result<Option<Bytes>, BrokerError> {
    let (task_service, name, offset) = (Arc::clone(service), Arc::clone(&retry.name), retry.offset);
    service.parts.runtime.run_blocking(move || task_service.message(&name.topic, name.queue, offset)).await
}

async fn copy_forward(service: &Arc<PopService>, retry: PendingRetry) -> Result<(), BrokerError> {
    let Some(record) = read_retry_record(service, &retry).await? else {
        return ack_retry(service, &retry).await;
    };
    // A record that RocketMQ wrote may have a stored offset that differs from its logical one.
    let mut record = BytesMut::from(&record[..]);
    patch_queue_position(&mut record, signed_id(retry.name.queue), retry.offset);
    let writer = &service.parts.dead_letters.writer;
    let copy = writer.fields(POPPED_MESSAGE_COPIES, 0, &record, writer.store_host());
    await_append(|done| writer.append_with_admission(DiskAdmissionClass::Move, &copy, false, done)).await?;
    Ok(())
}

async fn dead_letter(service: &Arc<PopService>, retry: PendingRetry) -> Result<(), BrokerError> {
    if let Some(record) = read_retry_record(service, &retry).await?
        && let Some(group) = service.parts.groups.find(&retry.name.group)
    {
        let record = with_reconsume_times(&record, retry.last.attempts().saturating_sub(1));
        service
            .parts
            .dead_letters
            .store_in_dead_letter_queue(&group, &record, DiskAdmissionClass::Move)
            .await?;
    }
    ack_retry(service, &retry).await
}

/// Acks a message that was dead-lettered, or whose only record is lost.
async fn ack_retry(service: &Arc<PopService>, retry: &PendingRetry) -> Result<(), BrokerError> {
    let (GroupQueue { group, topic, queue }, PendingRetry { is_ordered, offset, last, .. }) =
        (&*retry.name, retry);
    let id =
        DeliveryId { popped_ms: last.popped_ms, is_ordered: *is_ordered, queue: *queue, offset: *offset };
    let message = DeliveredMessage { topic: (&**topic).into(), lite_topic: Box::default(), id };
    ack_and_wait(service, message.to_ack_target(&(&**group).into()), AckAction::Done).await.map(drop)
}
