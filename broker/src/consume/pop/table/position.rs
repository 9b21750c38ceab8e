//! A POP group's position in one queue, and the operator's changes to it that keep unacked messages.
//!
//! The position is the first message never delivered. The consumer offset stays at the oldest unacked message, often
//! for hours.
//!
//! Invariant: these changes leave the consumer offset at the first unacked message. So a pull consumer, or a slave that
//! knows only that offset, repeats messages but loses none. The log gets deltas with a later `since_ms` (the time of the last
//! reset), which replace a queue's state on replicas of every release.

use progress::{Deliveries, Delivery, GroupQueue, LeaseOwner, PersistedQueue, PopChangeBatch, PopQueueState};

use super::retention_pin::is_pinned;
use super::{PopTable, encode_pop_batch};
use crate::log::LogError;
use crate::metadata::consumer_offset::OffsetChange;
use crate::request::{signed, unsigned};
use crate::state::Change;

/// A group's position in a queue with unacked messages. Tools get it as JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
pub(crate) struct PopPosition {
    pub(crate) is_ordered: bool,
    /// The oldest message that a consumer holds, or that waits for its retry.
    #[serde(rename = "first_open")]
    pub(crate) first_unacked: i64,
    /// The first message that was never delivered.
    pub(crate) next: i64,
    #[serde(rename = "open")]
    pub(crate) unacked: i64,
}

impl PopPosition {
    /// Whether any message after the first unacked one is acked.
    pub(crate) fn has_later_acks(&self) -> bool {
        self.first_unacked + self.unacked < self.next
    }
}

/// What a group has popped beyond its consumer offset, which stays at the first unacknowledged message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PopProgress {
    /// The offset after the last delivered message.
    pub(crate) delivered_end: i64,
    /// The number of messages between the consumer offset and `delivered_end` that are done.
    pub(crate) acknowledged: i64,
}

impl PopTable {
    /// How far a group that pops is beyond its consumer offset in a queue.
    pub(crate) fn progress(&self, group: &str, topic: &str, queue: u32) -> Option<PopProgress> {
        if self.offsets.pending_reset(group, topic, queue).is_some() {
            return None;
        }
        let committed = self.offsets.get(group, topic, queue).map(unsigned);
        self.with_queue(group, topic, queue, |_, end, unacked| {
            let delivered = committed.unwrap_or(end).min(end)..end;
            let unacked = unacked.filter(|(offset, _)| delivered.contains(offset)).count() as u64;
            PopProgress { delivered_end: signed(end), acknowledged: signed(end - delivered.start - unacked) }
        })
    }

    /// A group's position in a queue; `None` if no message is unacked, or a reset is pending.
    pub(crate) fn position(&self, group: &str, topic: &str, queue: u32) -> Option<PopPosition> {
        let committed = self.committed_unless_reset(group, topic, queue)?;
        self.with_queue(group, topic, queue, |is_ordered, next, unacked| {
            let mut unacked = unacked.filter(|(offset, _)| (committed..next).contains(offset));
            let first_unacked = signed(unacked.next()?.0);
            Some(PopPosition {
                is_ordered,
                first_unacked,
                next: signed(next),
                unacked: signed(1 + unacked.count() as u64),
            })
        })?
    }

    /// A group's position, if its oldest unacked message, or that message's copy, still pins the log.
    pub(crate) fn position_if_pinned(
        &self,
        group: &str,
        topic: &str,
        queue: u32,
        now_ms: i64,
    ) -> Option<i64> {
        let committed = self.committed_unless_reset(group, topic, queue)?;
        self.with_queue(group, topic, queue, |_, next, mut unacked| {
            let (_, last) = unacked.find(|(offset, _)| *offset >= committed)?;
            is_pinned(&last, now_ms).then_some(signed(next))
        })?
    }

    /// Rewinds an unordered group to an offset after its first unacked message. Unacked messages before that offset keep their
    /// attempts, times and receipt handles. Returns the changes to replicate; `None` if there is no such message.
    pub(crate) fn rewind(
        &self,
        name: &GroupQueue,
        offset: u64,
        now_ms: i64,
    ) -> Result<Option<Vec<Change>>, LogError> {
        let before = self.find(&name.group, &name.topic, name.queue);
        let mut state = before.as_ref().map(|queue| queue.lock());
        if state.as_ref().is_some_and(|state| state.is_obsolete || state.is_resetting) {
            return Err(LogError::Busy);
        }
        let persisted = self.persisted_queue(name);
        let mut since_ms = match &persisted {
            Some(PersistedQueue::Ordinary(persisted)) => now_ms.max(persisted.since_ms + 1),
            Some(PersistedQueue::Ordered(_)) | None => now_ms,
        };
        let mut unacked: Vec<(u64, Delivery)> = match state.as_ref().map(|state| &state.pop_state) {
            Some(PopQueueState::Ordinary(live)) => {
                since_ms = since_ms.max(live.since_ms() + 1);
                live.unacked_from(0).collect()
            }
            Some(PopQueueState::Ordered(_)) => return Err(LogError::Busy),
            None => {
                let committed = self.offsets.get(&name.group, &name.topic, name.queue).map_or(0, unsigned);
                persisted.iter().flat_map(|persisted| persisted.unacked_from(committed)).collect()
            }
        };
        unacked.retain(|(at, _)| *at < offset);
        if unacked.is_empty() {
            return Ok(None);
        }
        // Pops that are reading the old state deliver nothing.
        let carried = state.as_mut().map(|state| {
            state.is_obsolete = true;
            (state.offset_before_rewind, state.has_consumer, state.pause)
        });
        drop(state);
        let mut deliveries = Deliveries::from_persisted(offset, since_ms, unacked);
        let changes = replacement_changes(name, &mut deliveries, now_ms);
        let queue = self.replace_for_reset(name.clone(), PopQueueState::Ordinary(deliveries), now_ms);
        let queue = queue.ok_or(LogError::Busy)?;
        let mut state = queue.lock();
        (state.offset_before_rewind, state.has_consumer, state.pause) = carried.unwrap_or_default();
        (state.is_claimed, state.is_resetting) = (false, false);
        self.mark_dirty(&queue, &mut state);
        Ok(Some(changes))
    }

    /// For a target group that is being reset to the consumer offset of `source`: the changes that copy the source's position and
    /// unacked messages, and end the reset.
    pub(crate) fn copy_position(&self, source: &str, target: &GroupQueue, now_ms: i64) -> Vec<Change> {
        let GroupQueue { group, topic, queue } = target;
        let Some(from) = self.offsets.pending_reset(group, topic, *queue).map(unsigned) else {
            return Vec::new();
        };
        let copied = self.with_queue(source, topic, *queue, |_, next, unacked| {
            let unacked = unacked.filter(|(offset, _)| (from..next).contains(offset));
            // No consumer of the target holds a message.
            let without_lease = |(offset, last): (u64, Delivery)| {
                let owner = if last.held_by.is_client() { LeaseOwner::default() } else { last.held_by };
                (offset, Delivery { held_by: owner, ..last })
            };
            Deliveries::from_persisted(next, now_ms, unacked.map(without_lease))
        });
        let Some(mut deliveries) = copied.filter(|copied| copied.unacked_count() > 0) else {
            return Vec::new();
        };
        let mut changes = replacement_changes(target, &mut deliveries, now_ms);
        let ended =
            OffsetChange::TakeReset { group: group.to_string(), topic: topic.to_string(), queue: *queue };
        changes.push(ended.into());
        changes
    }

    /// Drops the leader's state of these queues: the next pop builds it from the log.
    pub(crate) fn reload(&self, names: &[GroupQueue]) {
        self.remove(|name| names.contains(name));
    }

    /// Drops the leader's state of a group in a topic. Returns the changes that remove the replicated state.
    pub(crate) fn removal_changes(&self, group: &str, topic: &str) -> Vec<Change> {
        let should_remove = |name: &GroupQueue| &*name.group == group && &*name.topic == topic;
        self.remove(should_remove);
        self.persisted_removal_changes(should_remove)
    }

    fn committed_unless_reset(&self, group: &str, topic: &str, queue: u32) -> Option<u64> {
        let is_reset = self.offsets.pending_reset(group, topic, queue).is_some();
        (!is_reset).then(|| self.offsets.get(group, topic, queue).map_or(0, unsigned))
    }
}

fn replacement_changes(name: &GroupQueue, deliveries: &mut Deliveries, now_ms: i64) -> Vec<Change> {
    let mut batch = PopChangeBatch::new(0);
    batch.add_deliveries(name, deliveries, None, now_ms);
    encode_pop_batch(batch)
}
