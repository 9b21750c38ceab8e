//! Finds the unacked messages of POP groups that *pin* the log: retention must keep them for redelivery. Under disk pressure it
//! *moves* one: it appends a copy to `POPPED_MESSAGE_COPIES`, and deletes the original.

use std::collections::BTreeMap;
use std::sync::Arc;

use progress::{Delivery, GroupQueue, PersistedQueue, PopQueueState};
use protocol::topic::POPPED_MESSAGE_COPIES;
use store::QueuePositions;

use super::PopTable;
use crate::consume::pop::in_progress::is_first_attempt_in_progress;
use crate::consume::pop::queue::PopQueue;
use crate::request::unsigned;

/// How long a message stays pinned after its invisible time. Then it expires normally, as in a retry topic: its group
/// may have no consumer left.
const REDELIVERY_GRACE_MS: i64 = 60_000;
/// The longest pin after a delivery, whatever the invisible time.
const PIN_MAX_MS: i64 = 24 * 60 * 60 * 1_000;
/// The most unacked messages read under one lock. The consensus thread needs that lock to apply a change.
const PAGE_MAX: usize = 1_024;

/// A message that waits for its redelivery to one group.
#[derive(Debug)]
pub(in crate::consume::pop) struct PendingRetry {
    pub(in crate::consume::pop) name: Arc<GroupQueue>,
    pub(in crate::consume::pop) is_ordered: bool,
    pub(in crate::consume::pop) offset: u64,
    pub(in crate::consume::pop) last: Delivery,
    /// The offset in `POPPED_MESSAGE_COPIES`, if the message has moved.
    pub(in crate::consume::pop) copy: Option<u64>,
    pub(in crate::consume::pop) position: u64,
}

/// A group's queue that may have unacked messages.
struct UnackedQueue {
    is_ordered: bool,
    /// The leader's own state, which the log gets a second later.
    live: Option<Arc<PopQueue>>,
    /// The first message that was never delivered.
    next: u64,
}

pub(crate) fn is_pinned(last: &Delivery, now_ms: i64) -> bool {
    now_ms < pinned_until_ms(last).saturating_add(REDELIVERY_GRACE_MS)
}

/// The end of the invisible time, as far as retention respects it.
pub(in crate::consume::pop) fn pinned_until_ms(last: &Delivery) -> i64 {
    last.visible_ms.min(last.popped_ms.saturating_add(PIN_MAX_MS))
}

/// Whether a consumer has returned the message, or it was delivered more than once.
pub(in crate::consume::pop) fn has_failed(last: &Delivery) -> bool {
    last.is_back || last.count > 1
}

impl PopTable {
    /// The log position of the first message that waits for a redelivery; 0 if the log cannot be read now.
    pub(in crate::consume::pop) fn first_pending_position(
        &self,
        queues: &dyn QueuePositions,
        now_ms: i64,
    ) -> u64 {
        let firsts = self.retries_before(queues, u64::MAX, 1, now_ms);
        firsts.iter().map(|retry| retry.position).min().unwrap_or(u64::MAX)
    }

    /// The retries before a log position: per queue, the first `count_max` copies and as many originals.
    pub(in crate::consume::pop) fn retries_before(
        &self,
        queues: &dyn QueuePositions,
        before: u64,
        count_max: usize,
        now_ms: i64,
    ) -> Vec<PendingRetry> {
        let unreadable = self.copies.first_unreadable(queues).map(|(copy, _)| copy);
        let mut retries = Vec::new();
        for (name, UnackedQueue { is_ordered, live, next }) in self.unacked_queues() {
            let (min, name) = (queues.offsets(&name.topic, name.queue).start, Arc::new(name));
            let pending =
                || self.unacked_messages(&name, live.as_deref()).filter(|(_, last)| is_pinned(last, now_ms));
            if is_ordered && is_first_attempt_in_progress(pending().map(|(_, last)| last), now_ms) {
                continue;
            }
            let original_position = |offset| queues.needed_from(&name.topic, name.queue, offset);
            let copy_position = |copy| queues.needed_from(POPPED_MESSAGE_COPIES, 0, copy);
            let copies =
                self.copies.with_copies(queues, &name.topic, name.queue, |copies| Some(copies.clone()));
            let copies = copies.unwrap_or_default();
            let copy_of = |offset: u64| {
                // A copy that precedes its original belongs to a deleted topic of the same name.
                let copy = copies
                    .get(&offset)
                    .filter(|copy| offset < min || copy_position(**copy) > original_position(offset));
                copy.copied().or_else(|| unreadable.filter(|_| offset < min))
            };
            let copied_before = copies.keys().next_back().map_or(min, |last| min.max(last + 1));
            // Copies are not uploaded to tiered storage, so an unread one would pin all uploaded segments after it.
            // Treat it as pending, so that it moves.
            let is_local_only =
                |offset: &u64| queues.is_tiered() && *offset < min && copies.contains_key(offset);
            let moved = self
                .unacked_messages(&name, live.as_deref())
                .take_while(|(offset, _)| *offset < copied_before);
            let moved = moved.filter(|(offset, last)| is_pinned(last, now_ms) || is_local_only(offset));
            let moved: BTreeMap<_, _> =
                moved.filter_map(|unacked| Some((copy_of(unacked.0)?, unacked))).collect();
            // A first delivery pins the log only once the group has read past its segment. Otherwise a slow group would pin its
            // whole backlog, even with `cleanFileForciblyEnable`. An ordered group gets this far only after a failed delivery.
            let reached = queues.segment_start(original_position(next));
            let mut is_segment_passed = true;
            let originals = pending().filter(|(offset, _)| *offset >= min && copy_of(*offset).is_none());
            let originals = originals.filter(|(offset, last)| {
                is_segment_passed = is_segment_passed && original_position(*offset) < reached;
                is_segment_passed || is_ordered || has_failed(last)
            });
            let retry = |(offset, last), copy: Option<u64>| {
                let position = copy.map_or_else(|| original_position(offset), copy_position);
                (position < before).then(|| PendingRetry {
                    name: Arc::clone(&name),
                    is_ordered,
                    offset,
                    last,
                    copy,
                    position,
                })
            };
            retries.extend(originals.map_while(|unacked| retry(unacked, None)).take(count_max));
            retries.extend(
                moved.into_iter().map_while(|(copy, unacked)| retry(unacked, Some(copy))).take(count_max),
            );
        }
        retries
    }

    /// The queues with an unacked message that survives only as a copy, each with the first such copy's position. Once
    /// unpinned, that message counts as unread, although its group's offset points to nothing in the log.
    pub(crate) fn first_copy_positions(&self, queues: &dyn QueuePositions) -> Vec<(GroupQueue, u64)> {
        let mut firsts = Vec::new();
        for (name, UnackedQueue { live, .. }) in self.unacked_queues() {
            let copies =
                self.copies.with_copies(queues, &name.topic, name.queue, |copies| Some(copies.clone()));
            let Some(copies) = copies else { continue };
            let min = queues.offsets(&name.topic, name.queue).start;
            let deleted =
                self.unacked_messages(&name, live.as_deref()).take_while(|(offset, _)| *offset < min);
            if let Some(copy) = deleted.filter_map(|(offset, _)| copies.get(&offset).copied()).min() {
                firsts.push((name.clone(), queues.needed_from(POPPED_MESSAGE_COPIES, 0, copy)));
            }
        }
        firsts
    }

    fn unacked_queues(&self) -> BTreeMap<GroupQueue, UnackedQueue> {
        let mut all = BTreeMap::new();
        for (name, persisted) in
            self.persisted.lock().0.iter().filter(|(_, persisted)| persisted.unacked().next().is_some())
        {
            let is_ordered = matches!(persisted, PersistedQueue::Ordered(_));
            all.insert(
                name.clone(),
                UnackedQueue { is_ordered, live: None, next: persisted.delivered_end() },
            );
        }
        for queue in [&self.dirty, &self.awaiting_log].into_iter().flat_map(|changed| changed.lock().clone())
        {
            let state = queue.lock();
            if !state.is_obsolete {
                let is_ordered = matches!(state.pop_state, PopQueueState::Ordered(_));
                let next = state.pop_state.delivered_end();
                all.insert(
                    queue.name.clone(),
                    UnackedQueue { is_ordered, live: Some(Arc::clone(&queue)), next },
                );
            }
        }
        all
    }

    /// A queue's unacked messages from its group's offset on, read lazily in pages.
    fn unacked_messages(
        &self,
        name: &GroupQueue,
        live: Option<&PopQueue>,
    ) -> impl Iterator<Item = (u64, Delivery)> {
        let mut from = self.offsets.get(&name.group, &name.topic, name.queue).map_or(0, unsigned);
        // Most callers need only the first message.
        let mut count = 1;
        let next_page = move || {
            let state = live.map(PopQueue::lock).filter(|state| !state.is_obsolete);
            let page: Vec<_> = match state {
                Some(state) => state.pop_state.unacked_from(from).take(count).collect(),
                None => self.persisted.lock().0.get(name)?.unacked_from(from).take(count).collect(),
            };
            from = page.last()?.0 + 1;
            count = (count * 4).min(PAGE_MAX);
            Some(page)
        };
        std::iter::from_fn(next_page).flatten()
    }
}
