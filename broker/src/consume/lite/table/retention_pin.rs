//! Finds the unacked messages of lite groups that *pin* the log: retention must keep them for redelivery
//! (docs/design/retention.md#what-pins-the-log).
//!
//! They are consumed in order, so they cannot be moved. When the disk needs their segments, they are dead-lettered.

use std::sync::Arc;

use progress::Delivery;
use protocol::{Text, light_queue};
use store::QueuePositions;

use super::{LiteGroupEntry, LiteTable};
use crate::consume::lite::change::BoundGroup;
use crate::consume::pop;

/// A message that is redelivered to one group unless it is acked.
pub(in crate::consume::lite) struct PendingRetry {
    pub(in crate::consume::lite) parent: Text,
    pub(in crate::consume::lite) group: Text,
    pub(in crate::consume::lite) lite_topic: Arc<str>,
    pub(in crate::consume::lite) offset: u64,
    pub(in crate::consume::lite) position: u64,
    /// Its latest delivery.
    pub(in crate::consume::lite) last: Delivery,
    pub(in crate::consume::lite) is_held_by_consumer: bool,
}

impl PendingRetry {
    /// The lite topic may have expired, and the message may be deleted or in tiered storage.
    fn is_in_log(&self, queues: &dyn QueuePositions) -> bool {
        queues.needed_from(&light_queue::queue_of(&self.parent, &self.lite_topic), 0, self.offset)
            <= self.position
    }
}

impl LiteTable {
    /// The log position of the first retry; `u64::MAX` without any.
    pub(in crate::consume::lite) fn first_pending_position(&self, queues: &dyn QueuePositions) -> u64 {
        let mut lowest = u64::MAX;
        let is_lowest = |position: u64| {
            lowest = lowest.min(position);
            position == lowest
        };
        // Collect all retries only if the first one is no longer in the log.
        let first = match self.retries(is_lowest).pop() {
            Some(first) if !first.is_in_log(queues) => self.retries_before(queues, u64::MAX).next(),
            first => first,
        };
        first.map_or(u64::MAX, |retry| retry.position)
    }

    /// The retries before a position, in the order of the log. Each step may read the disk.
    pub(in crate::consume::lite) fn retries_before(
        &self,
        queues: &dyn QueuePositions,
        before: u64,
    ) -> impl Iterator<Item = PendingRetry> {
        let mut retries = self.retries(|position| position < before);
        retries.sort_by_key(|retry| retry.position);
        retries.into_iter().filter(move |retry| retry.is_in_log(queues))
    }

    fn retries(&self, mut is_selected: impl FnMut(u64) -> bool) -> Vec<PendingRetry> {
        let (groups, now, mut retries) = (self.lock(), self.now(), Vec::new());
        for (bound, LiteGroupEntry { state, dispatch }) in groups.all() {
            let (parent, group) = (Text::from(bound.parent), Text::from(bound.group));
            for (name, delivery) in state.deliveries() {
                if pop::is_first_attempt_in_progress(delivery.deliveries().map(|(_, last)| last), now.ms) {
                    continue;
                }
                let visible_ms = dispatch.invisible_until_ms(name, delivery, groups.leader_since, now);
                for (message, stored) in delivery.deliveries() {
                    // The log has no visibility time for a message that was returned or released.
                    let last = Delivery { visible_ms: visible_ms.max(stored.popped_ms), ..stored };
                    if pop::is_pinned(&last, now.ms) && is_selected(message.position) {
                        retries.push(PendingRetry {
                            parent: parent.clone(),
                            group: group.clone(),
                            lite_topic: Arc::clone(name),
                            offset: message.offset,
                            position: message.position,
                            is_held_by_consumer: pop::is_held_by_consumer(&stored, now.ms),
                            last,
                        });
                    }
                }
            }
        }
        retries
    }

    pub(in crate::consume::lite) fn is_paused_by_retention(
        &self,
        bound: BoundGroup<'_>,
        position: u64,
    ) -> bool {
        let pause = self.lock().get(bound).and_then(|entry| entry.dispatch.pause);
        pause.is_some_and(|pause| position < pause.before && self.now().at < pause.until)
    }
}
