//! The open messages of lite groups, which retention keeps for their redelivery (docs/adr/0056).
//!
//! They are consumed in order, so they cannot move. When a disk needs their segments, they become dead letters.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use progress::{AckAction, Delivery, GroupQueue};
use protocol::{Text, light_queue};
use store::{AdmissionClass, MessageStore, QueuePositions};

use super::acknowledge::delivered_message;
use super::change::BoundGroup;
use super::dispatch::RetentionPause;
use super::feature::LiteFeature;
use super::service::LiteService;
use super::table::{GroupEntry, LiteTable};
use crate::consume::pop;
use crate::consume::pop::DeliveryOwner;
use crate::error::BrokerError;
use crate::log::LogError;

/// A message that one group gets again unless it is acknowledged.
pub(super) struct PendingRetry {
    parent: Text,
    group: Text,
    lite_topic: Arc<str>,
    offset: u64,
    pub(super) position: u64,
    last: Delivery,
    is_with_consumer: bool,
}

impl PendingRetry {
    /// The lite topic may have expired, and the message may be deleted or in tiered storage.
    fn is_in_log(&self, queues: &dyn QueuePositions) -> bool {
        queues.needed_from(&light_queue::queue_of(&self.parent, &self.lite_topic), 0, self.offset)
            <= self.position
    }
}

impl LiteTable {
    /// The position of the first retry; `u64::MAX` without any.
    pub(super) fn first_pending_position(&self, queues: &dyn QueuePositions) -> u64 {
        let mut lowest = u64::MAX;
        let is_lowest = |position: u64| {
            lowest = lowest.min(position);
            position == lowest
        };
        // All retries are copied only if the first one is no longer in the log.
        let first = match self.retries(is_lowest).pop() {
            Some(first) if !first.is_in_log(queues) => self.retries_before(queues, u64::MAX).next(),
            first => first,
        };
        first.map_or(u64::MAX, |retry| retry.position)
    }

    /// The retries before a position, in the order of the log. Each step may read the disk.
    pub(super) fn retries_before(
        &self,
        queues: &dyn QueuePositions,
        before: u64,
    ) -> impl Iterator<Item = PendingRetry> {
        let mut retries = self.retries(|position| position < before);
        retries.sort_by_key(|retry| retry.position);
        retries.into_iter().filter(move |retry| retry.is_in_log(queues))
    }

    /// Copies the retries whose positions are wanted.
    fn retries(&self, mut is_selected: impl FnMut(u64) -> bool) -> Vec<PendingRetry> {
        let (groups, now, mut retries) = (self.lock(), self.now(), Vec::new());
        for (bound, GroupEntry { state, dispatch }) in groups.all() {
            let (parent, group) = (Text::from(bound.parent), Text::from(bound.group));
            for (name, delivery) in state.deliveries() {
                if pop::is_in_progress(delivery.deliveries().map(|(_, last)| last), now.ms) {
                    continue;
                }
                let visible_ms = dispatch.invisible_until_ms(name, delivery, groups.leader_since, now);
                for (message, stored) in delivery.deliveries() {
                    // The log has no time for a message that was returned or released.
                    let last = Delivery { visible_ms: visible_ms.max(stored.popped_ms), ..stored };
                    if pop::is_pinned(&last, now.ms) && is_selected(message.position) {
                        retries.push(PendingRetry {
                            parent: parent.clone(),
                            group: group.clone(),
                            lite_topic: Arc::clone(name),
                            offset: message.offset,
                            position: message.position,
                            is_with_consumer: pop::is_with_consumer(&stored, now.ms),
                            last,
                        });
                    }
                }
            }
        }
        retries
    }

    /// Whether a group has to leave the message at this position to retention.
    pub(super) fn is_paused(&self, bound: BoundGroup<'_>, position: u64) -> bool {
        let pause = self.lock().get(bound).and_then(|entry| entry.dispatch.pause);
        pause.is_some_and(|pause| position < pause.before && self.now().at < pause.until)
    }
}

impl LiteFeature {
    /// Calls `found` with the position and the size of each waiting message before a position.
    pub(crate) fn for_each_pending_before(
        &self,
        store: &MessageStore,
        before: u64,
        visit: &mut dyn FnMut(u64, u32),
    ) {
        for PendingRetry { position, .. } in self.table.retries_before(store.queue_positions(), before) {
            // Its dead letter reports the error of a message that cannot be read.
            if let Ok(Some(record)) = store.any_message_at(position) {
                visit(position, record.len() as u32);
            }
        }
    }

    /// Dead-letters the waiting messages before a position. Their groups get no more of that part of the log, or they could have a
    /// new retry there at each check of retention.
    pub(crate) async fn dead_letter_before(&self, before: u64) -> Result<(), BrokerError> {
        let service = self.service.get().and_then(Weak::upgrade).ok_or(LogError::Busy)?;
        let (table, writer) = (Arc::clone(&self.table), &service.parts.writer);
        let store = Arc::clone(&writer.store);
        let find = move || table.retries_before(store.queue_positions(), before).collect::<Vec<_>>();
        let retries = writer.runtime.run_blocking(find).await;
        let now = self.table.now();
        let pause = RetentionPause { before, until: now.at + pop::pause_max(&service.parts.config) };
        let mut to_dead_letter = BTreeMap::<GroupQueue, BTreeMap<Arc<str>, Vec<PendingRetry>>>::new();
        for retry in retries {
            let bound = BoundGroup { parent: &retry.parent, group: &retry.group };
            let is_dead = pop::may_dead_letter(&retry.last, &writer.store, now.ms);
            let mut groups = self.table.lock();
            let dispatch = &mut groups.get_or_add(bound).dispatch;
            if dispatch.pause.replace(pause).is_some_and(|earlier| earlier.until != pause.until) {
                dispatch.blocked_until_ms.retain(|_, until_ms| *until_ms > now.ms);
            }
            if is_dead {
                if retry.is_with_consumer {
                    dispatch.blocked_until_ms.insert(Arc::clone(&retry.lite_topic), retry.last.visible_ms);
                }
                let name = GroupQueue { group: bound.group.into(), topic: bound.parent.into(), queue: 0 };
                to_dead_letter
                    .entry(name)
                    .or_default()
                    .entry(Arc::clone(&retry.lite_topic))
                    .or_default()
                    .push(retry);
            }
        }
        for (name, sessions) in to_dead_letter {
            pop::report_dead_letters(&name, sessions.values().map(Vec::len).sum(), "they are in lite topics");
            pop::for_each_concurrent(sessions.into_values().collect(), |retries| {
                service.dead_letter(retries)
            })
            .await?;
        }
        Ok(())
    }
}

impl LiteService {
    /// Dead-letters messages of one session in their order. Each is done only when the log has its dead letter.
    async fn dead_letter(self: &Arc<Self>, retries: Vec<PendingRetry>) -> Result<(), BrokerError> {
        for PendingRetry { parent, group, lite_topic, offset, last, .. } in retries {
            let message = delivered_message(&parent, &lite_topic, last.popped_ms, offset);
            let (store, queue) =
                (Arc::clone(&self.parts.writer.store), light_queue::queue_of(&parent, &lite_topic));
            // A message that is damaged beyond repair has no record, and must not keep the disk full.
            let read = move || store.message_in_queue(&queue, 0, offset);
            if let Some(record) = self.parts.writer.runtime.run_blocking(read).await?
                && let Some(group) = self.find_group(&group)
            {
                let record = pop::with_reconsume_times(&record, last.attempts().saturating_sub(1));
                self.parts.dead_letters.to_dead_letter_queue(&group, &record, AdmissionClass::Move).await?;
            }
            pop::ack_and_wait(self, message.in_group(&group), AckAction::Done).await?;
        }
        Ok(())
    }
}
