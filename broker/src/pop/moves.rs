//! Clears the oldest segments of popped messages when a disk needs their space (docs/adr/0056).
//!
//! A message stays open, and a copy of it goes to the end of the log. One that cannot move becomes a dead letter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{TryStreamExt, stream};
use progress::{Answer, Delivery, DeliveryId, QueueName};
use protocol::message::patch_place;
use protocol::topic::POP_COPIES;
use store::{Admission, MessageStore, StoreError};

use super::answer_requests::answered;
use super::claimed::delivered_again;
use super::feature::PopFeature;
use super::floor::{Retry, has_failed, kept_until_ms};
use super::in_progress::is_with_consumer;
use super::owner::DeliveredMessage;
use super::popper::{Popper, PopperParts};
use super::queue::Pause;
use crate::config::LiveConfig;
use crate::error::BrokerError;
use crate::log::{LogError, outcome_of};
use crate::message::dead_letter_topic;
use crate::request::{signed_id, unsigned};

/// The most copies that are in flight.
const IN_FLIGHT_MAX: usize = 32;
/// A first delivery becomes no dead letter for so long: its consumer is probably about to acknowledge it.
const PROCESSED_WITHIN_MS: i64 = 30_000;
/// A queue pauses for at most so many checks of retention, and the time in which followers learn of its state.
const PAUSED_CHECKS: u32 = 3;
const LOGGED_WITHIN: Duration = Duration::from_secs(2);

impl PopFeature {
    /// Calls `found` with the position and the size of each waiting message before a position.
    pub(crate) fn each_before(
        &self,
        store: &MessageStore,
        before: u64,
        found: &mut dyn FnMut(u64, u32),
    ) -> Result<(), StoreError> {
        let retries =
            self.table.retries_before(store.queue_positions(), before, usize::MAX, self.runtime.unix_ms());
        let mut seen = BTreeSet::new();
        for Retry { name, offset, copy, position, .. } in retries {
            let (topic, id) = if copy.is_some() { (POP_COPIES, 0) } else { (&*name.topic, name.queue) };
            if seen.insert(position)
                && let Some(queue) = store.find_queue(topic, id)
                && let Some(unit) = queue.unit(copy.unwrap_or(offset))?
            {
                found(position, unit.bytes);
            }
        }
        Ok(())
    }

    /// Moves the waiting messages before a position. `is_crowded` says that the log has too many of them for a move to free space.
    ///
    /// Only the part before `needed` is deleted now. Behind it no group pauses, and a message that cannot move keeps waiting.
    pub(crate) async fn move_before(
        &self,
        before: u64,
        needed: u64,
        is_crowded: bool,
    ) -> Result<(), BrokerError> {
        let popper = self.waiting.popper().ok_or(LogError::Busy)?;
        let (there, now_ms) = (Arc::clone(&popper), self.runtime.unix_ms());
        let find = move || {
            let PopperParts { table, store, .. } = &there.parts;
            let retries = table.retries_before(store.queue_positions(), before, usize::MAX, now_ms);
            if needed > 0 {
                there.pause_queues(&retries, needed)?;
            }
            Ok::<_, StoreError>(retries)
        };
        let (mut moving, mut dead) = (BTreeMap::new(), BTreeMap::<_, Vec<Retry>>::new());
        for retry in self.runtime.blocking(find).await? {
            let reason = if retry.is_ordered {
                "the group consumes in order, and the messages after them are being deleted"
            } else if popper.is_light(&retry.name.topic, retry.name.queue) {
                "they are in a light queue"
            } else if is_crowded {
                "most of the log waits for a retry"
            } else {
                moving.insert(retry.position, retry);
                continue;
            };
            if retry.position < needed && may_dead_letter(&retry.last, &popper.parts.store, now_ms) {
                dead.entry((Arc::clone(&retry.name), reason)).or_default().push(retry);
            }
        }
        for_each(moving.into_values().collect(), |retry| popper.copy_forward(retry)).await?;
        for ((name, reason), retries) in dead {
            report_dead_letters(&name, retries.len(), reason);
            popper.pause_while_with_consumer(&name, &retries, now_ms);
            for_each(retries, |retry| popper.dead_letter(retry)).await?;
        }
        Ok(())
    }
}

/// Whether a message that cannot move out of a needed segment becomes a dead letter now. No refused send waits for its consumer.
pub(crate) fn may_dead_letter(last: &Delivery, store: &MessageStore, now_ms: i64) -> bool {
    has_failed(last) || now_ms - last.popped_ms >= PROCESSED_WITHIN_MS || !store.admits(Admission::Send)
}

/// Logs that waiting messages become dead letters, and why they cannot move.
pub(crate) fn report_dead_letters(name: &QueueName, count: usize, reason: &str) {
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

/// How long a group gets nothing from the segments that retention is about to delete.
pub(crate) fn pause_max(config: &LiveConfig) -> Duration {
    config.get().store.clean_interval.duration() * PAUSED_CHECKS + LOGGED_WITHIN
}

/// Stores the copies or dead letters of several retries at a time.
pub(crate) async fn for_each<T, F>(retries: Vec<T>, store: impl FnMut(T) -> F) -> Result<(), BrokerError>
where
    F: Future<Output = Result<(), BrokerError>>,
{
    stream::iter(retries.into_iter().map(Ok)).try_for_each_concurrent(IN_FLIGHT_MAX, store).await
}

impl Popper {
    /// Gives the groups of these retries no more of the log before a position. Otherwise a group that reads
    /// there could have a new retry at each check of retention.
    fn pause_queues(&self, retries: &[Retry], before: u64) -> Result<(), StoreError> {
        let PopperParts { table, store, config, runtime, .. } = &self.parts;
        let until = runtime.now() + pause_max(config);
        for name in retries.iter().map(|retry| &retry.name).collect::<BTreeSet<_>>() {
            if let Some(queue) = table.find(&name.group, &name.topic, name.queue) {
                let before_offset = store.queue_end_at(&name.topic, name.queue, before)?;
                queue.lock().pause = Some(Pause { before_offset, until });
            }
        }
        Ok(())
    }

    /// Keeps the next messages of an ordered group from overtaking dead letters that its consumer may still process.
    fn pause_while_with_consumer(&self, name: &QueueName, dead: &[Retry], now_ms: i64) {
        let in_use = dead.iter().filter(|retry| retry.is_ordered && is_with_consumer(&retry.last, now_ms));
        if let Some(until_ms) = in_use.map(|retry| kept_until_ms(&retry.last)).max()
            && let Some(queue) = self.parts.table.find(&name.group, &name.topic, name.queue)
        {
            let left = Duration::from_millis(unsigned(until_ms - now_ms)).max(pause_max(&self.parts.config));
            queue.lock().pause =
                Some(Pause { before_offset: u64::MAX, until: self.parts.runtime.now() + left });
        }
    }

    async fn record_of(self: &Arc<Self>, retry: &Retry) -> Result<Option<Bytes>, BrokerError> {
        let (there, name, offset) = (Arc::clone(self), Arc::clone(&retry.name), retry.offset);
        self.parts.runtime.blocking(move || there.message(&name.topic, name.queue, offset)).await
    }

    async fn copy_forward(self: &Arc<Self>, retry: Retry) -> Result<(), BrokerError> {
        let Some(record) = self.record_of(&retry).await? else { return self.end_retry(&retry).await };
        // A record that RocketMQ wrote may bear another offset than its queue gives it.
        let mut record = BytesMut::from(&record[..]);
        patch_place(&mut record, signed_id(retry.name.queue), retry.offset);
        let writer = &self.parts.dead_letters.writer;
        let copy = writer.fields(POP_COPIES, 0, &record, writer.store_host());
        outcome_of(|done| writer.append_as(Admission::Move, &copy, false, done)).await?;
        Ok(())
    }

    async fn dead_letter(self: &Arc<Self>, retry: Retry) -> Result<(), BrokerError> {
        if let Some(record) = self.record_of(&retry).await?
            && let Some(group) = self.parts.groups.find(&retry.name.group)
        {
            let record = delivered_again(&record, retry.last.attempts().saturating_sub(1));
            self.parts.dead_letters.to_dead_letter_queue(&group, &record, Admission::Move).await?;
        }
        self.end_retry(&retry).await
    }

    /// Marks a message as done that is a dead letter now, or whose only record is destroyed.
    async fn end_retry(self: &Arc<Self>, retry: &Retry) -> Result<(), BrokerError> {
        let (QueueName { group, topic, queue }, Retry { is_ordered, offset, last, .. }) =
            (&*retry.name, retry);
        let id =
            DeliveryId { popped_ms: last.popped_ms, is_ordered: *is_ordered, queue: *queue, offset: *offset };
        let message = DeliveredMessage { topic: (&**topic).into(), lite_topic: Box::default(), id };
        answered(self, message.in_group(&(&**group).into()), Answer::Done).await.map(drop)
    }
}
