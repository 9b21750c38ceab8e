//! Tracks the popped but unacked messages of one queue, for an unordered ("ordinary") consumer group.
//!
//! Invariant: every message before `next` is done (acked or skipped) or in `unacked`. So redelivering everything from
//! `first_unacked` loses nothing, and `unacked` avoids the duplicates that this would cause.
//!
//! A pop first claims messages, reads them without a lock on this table, and then delivers or releases them. Claimed
//! messages go to no other pop.

use std::collections::{BTreeMap, BTreeSet};

use disk::{Bug, planted};
use serde::{Deserialize, Serialize};

use crate::{AckAction, AckResult, LeaseOwner};

/// A group gets no new message from a queue while this many are unacked, whether held by a consumer or waiting for a
/// retry.
pub const UNACKED_MAX: usize = 1_000_000;
/// The limit on messages in [`Deliveries::acked_ahead`].
const ACKED_AHEAD_MAX: usize = 100_000;

/// The last delivery of an unacked message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// The time of the delivery, in milliseconds since 1970; together with the offset it identifies the delivery.
    pub popped_ms: i64,
    /// When the message becomes visible to other consumers.
    pub visible_ms: i64,
    /// The number of deliveries.
    pub count: u32,
    /// Whether the message is back with the broker: its consumer has changed the invisible time, to schedule a retry.
    #[serde(default)]
    pub is_back: bool,
    /// The push consumer that holds the message.
    #[serde(default)]
    pub held_by: LeaseOwner,
}

impl Delivery {
    /// The number of deliveries that count towards the group's retry limit.
    pub fn attempts(&self) -> u32 {
        self.count.saturating_sub(u32::from(self.held_by == LeaseOwner::SUSPENDED))
    }
}

/// The messages that a pop may read and deliver.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PopClaim {
    /// Messages whose invisible time is over, with their last delivery.
    pub redeliveries: Vec<(u64, Delivery)>,
    /// The offset from which this pop may read new messages. No other pop reads them meanwhile.
    pub first_new_offset: Option<u64>,
    /// Whether there are new messages, but another pop is reading them.
    pub is_busy: bool,
}

/// The effect of an ack, as far as it is known without reading the message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AckLookup {
    /// The effect is known.
    Resolved(AckResult),
    /// An earlier leader may have delivered the message: accept the ack if the message was stored before its pop time.
    AcceptIfStoredBeforePop,
}

/// The delivery state of one queue for an unordered consumer group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Deliveries {
    /// The first message that was never delivered.
    next: u64,
    unacked: BTreeMap<u64, Delivery>,
    /// Unacked messages that are still invisible, ordered by when they become visible.
    invisible: BTreeSet<(i64, u64)>,
    /// Unacked messages whose invisible time is over. A claimed message is in neither this set nor `invisible`.
    due: BTreeSet<(i64, u64)>,
    /// Messages from `next` on that are already acked, because an earlier leader delivered them.
    acked_ahead: BTreeSet<u64>,
    /// The offset after the highest message that was ever in `acked_ahead`.
    acked_ahead_end: u64,
    /// Whether a pop reads the messages from `next` on.
    is_reading: bool,
    /// Whether the next pop with an odd count takes one more redelivered message than new ones.
    redelivery_first: bool,
    /// Acks of deliveries up to this time are ignored: the group was created or reset then.
    since_ms: i64,
    /// The replicated log has the deliveries before this offset, except for the offsets in `unlogged`.
    logged_end: u64,
    unlogged: BTreeSet<u64>,
}

impl Deliveries {
    /// Starts the consumer group at `next`. Deliveries up to `since_ms` belong to a deleted group of the same name,
    /// or to the time before a reset.
    pub fn new(next: u64, since_ms: i64) -> Self {
        Self { next, since_ms, ..Self::default() }
    }

    /// Restores the state that an earlier leader wrote to the log.
    pub fn from_persisted(
        next: u64,
        since_ms: i64,
        unacked: impl IntoIterator<Item = (u64, Delivery)>,
    ) -> Self {
        Self { logged_end: next, since_ms, ..Self::with_unacked(next, unacked) }
    }

    /// A state with these unacked messages, as for a group that was ordered until now.
    pub fn with_unacked(next: u64, unacked: impl IntoIterator<Item = (u64, Delivery)>) -> Self {
        let mut deliveries = Self::new(next, 0);
        unacked.into_iter().for_each(|(offset, delivery)| deliveries.put(offset, delivery));
        deliveries
    }

    fn put(&mut self, offset: u64, delivery: Delivery) {
        self.take(offset);
        self.invisible.insert((delivery.visible_ms, offset));
        self.unacked.insert(offset, delivery);
    }

    fn take(&mut self, offset: u64) -> Option<Delivery> {
        if offset < self.logged_end {
            self.unlogged.insert(offset);
        }
        let delivery = self.unacked.remove(&offset)?;
        let key = (delivery.visible_ms, offset);
        if !self.invisible.remove(&key) {
            self.due.remove(&key);
        }
        Some(delivery)
    }

    /// The first message that was never delivered.
    pub fn next(&self) -> u64 {
        self.next
    }

    /// Acks of deliveries up to this time are ignored.
    pub fn since_ms(&self) -> i64 {
        self.since_ms
    }

    /// The first message that is not done: the group's consumer offset.
    pub fn first_unacked(&self) -> u64 {
        self.unacked.first_key_value().map_or(self.next, |(first, _)| self.next.min(*first))
    }

    /// The unacked messages from this offset on.
    pub fn unacked_from(&self, offset: u64) -> impl Iterator<Item = (u64, Delivery)> + '_ {
        self.unacked.range(offset..).map(|(offset, delivery)| (*offset, *delivery))
    }

    /// The number of unacked messages.
    pub fn unacked_count(&self) -> usize {
        self.unacked.len()
    }

    /// Whether no message is unacked or acked ahead, and no pop is reading.
    pub fn is_idle(&self) -> bool {
        self.unacked.is_empty() && self.acked_ahead.is_empty() && !self.is_reading
    }

    /// When the first invisible message becomes visible again, in milliseconds since 1970.
    pub fn next_due_ms(&self) -> Option<i64> {
        self.invisible.first().map(|(visible_ms, _)| *visible_ms)
    }

    /// How many messages a pop can get now, if the queue ends at `end`.
    pub fn available(&mut self, now_ms: i64, end: u64) -> u64 {
        self.expire_invisible(now_ms);
        let new = if !self.is_full() { end.saturating_sub(self.next) } else { 0 };
        self.due.len() as u64 + new
    }

    /// The messages whose invisible time is over, and which no pop has claimed.
    pub fn due(&mut self, now_ms: i64) -> impl ExactSizeIterator<Item = (u64, Delivery)> + '_ {
        self.expire_invisible(now_ms);
        // Each message in `due` is in `unacked`.
        self.due.iter().map(|(_, offset)| (*offset, self.unacked[offset]))
    }

    /// Whether a message from this offset on may have been acked before this leader reached it.
    pub fn has_acked_ahead_from(&self, offset: u64) -> bool {
        debug_assert!(
            self.acked_ahead.last().is_none_or(|last| *last < self.acked_ahead_end),
            "`acked_ahead_end` is after every message that is acked ahead"
        );
        offset < self.acked_ahead_end
    }

    /// Whether so many messages are unacked that consumers get no new ones.
    pub fn is_full(&self) -> bool {
        self.unacked.len() >= UNACKED_MAX
    }

    /// Makes messages visible whose invisible time is over: no consumer holds them any more.
    fn expire_invisible(&mut self, now_ms: i64) {
        while let Some(first) =
            self.invisible.first().copied().filter(|(visible_ms, _)| *visible_ms <= now_ms)
        {
            self.invisible.remove(&first);
            self.due.insert(first);
        }
    }

    /// Claims up to `count_max` messages for a pop. If both are available, half are redeliveries and half are new, so
    /// that neither starves.
    pub fn claim(&mut self, now_ms: i64, end: u64, count_max: usize) -> PopClaim {
        self.expire_invisible(now_ms);
        let has_new = self.next < end && !self.is_full();
        let mut redeliveries_max = count_max;
        if has_new && !self.is_reading {
            redeliveries_max = (count_max + usize::from(self.redelivery_first)) / 2;
            // Alternate who gets the odd slot, so that pops of a single message serve both kinds.
            self.redelivery_first = !self.redelivery_first;
        }
        let mut claim = PopClaim { is_busy: has_new && self.is_reading, ..PopClaim::default() };
        while claim.redeliveries.len() < redeliveries_max
            && let Some((_, offset)) = self.due.pop_first()
        {
            claim.redeliveries.extend(self.unacked.get(&offset).map(|delivery| (offset, *delivery)));
        }
        if planted(Bug::PopsShareMessages) && claim.redeliveries.is_empty() {
            // Also hand out the first unacked message, which another consumer holds.
            claim.redeliveries.extend(self.unacked_from(0).next());
        }
        if has_new && !self.is_reading && claim.redeliveries.len() < count_max {
            // Only one pop at a time reads from `next`; otherwise two would read the same messages.
            self.is_reading = true;
            claim.first_new_offset = Some(self.next);
        }
        claim
    }

    /// Delivers a message that was claimed for redelivery; false when it was acknowledged meanwhile.
    pub fn redeliver(&mut self, offset: u64, last: Delivery, popped_ms: i64, visible_ms: i64) -> bool {
        let is_unacked = self.unacked.get(&offset) == Some(&last);
        if is_unacked {
            let count = last.attempts().saturating_add(1);
            self.put(
                offset,
                Delivery { popped_ms, visible_ms, count, is_back: false, held_by: LeaseOwner::default() },
            );
        }
        is_unacked
    }

    /// Whether the message was never delivered, as far as this leader knows.
    fn is_new(&self, offset: u64) -> bool {
        debug_assert!(
            self.acked_ahead.first().is_none_or(|first| *first >= self.next),
            "only messages from `next` on are acked ahead"
        );
        offset >= self.next && !self.unacked.contains_key(&offset) && !self.acked_ahead.contains(&offset)
    }

    /// Delivers a new message; false when an earlier leader had delivered it.
    pub fn deliver(&mut self, offset: u64, popped_ms: i64, visible_ms: i64) -> bool {
        let is_new = self.is_new(offset);
        if is_new {
            self.put(
                offset,
                Delivery { popped_ms, visible_ms, count: 1, is_back: false, held_by: LeaseOwner::default() },
            );
        }
        is_new
    }

    /// Releases a message that was claimed for redelivery.
    pub fn release_claim(&mut self, offset: u64, last: Delivery) {
        if self.unacked.get(&offset) == Some(&last) {
            self.due.insert((last.visible_ms, offset));
        }
    }

    /// Ends the read of new messages: everything before this offset is handled.
    pub fn end_read(&mut self, next: u64) {
        self.is_reading = false;
        self.advance(next);
    }

    /// Skips the new messages before this offset. Unacked messages stay unacked.
    pub fn advance(&mut self, next: u64) {
        if next > self.next {
            self.next = next;
            self.acked_ahead = self.acked_ahead.split_off(&next);
        }
    }

    /// Marks everything before this offset as done: retention has deleted it, or a pull consumer has committed past it.
    pub fn ack_before(&mut self, offset: u64) {
        while let Some(first) =
            self.unacked.first_key_value().map(|(first, _)| *first).filter(|first| *first < offset)
        {
            self.take(first);
        }
        self.advance(offset);
    }

    /// The effect of an ack of the delivery at `popped_ms`.
    fn look_up_ack(&self, offset: u64, popped_ms: i64) -> AckLookup {
        match self.unacked.get(&offset) {
            // A delivery later than the last known one was made by an earlier leader.
            Some(last) if popped_ms >= last.popped_ms => AckLookup::Resolved(AckResult::Accepted),
            Some(_) => AckLookup::Resolved(AckResult::Expired),
            None if popped_ms <= self.since_ms => AckLookup::Resolved(AckResult::UnknownDelivery),
            None if offset < self.next || self.acked_ahead.contains(&offset) => {
                AckLookup::Resolved(AckResult::Accepted)
            }
            None => AckLookup::AcceptIfStoredBeforePop,
        }
    }

    /// Applies a consumer's action to the delivery at `popped_ms`.
    pub fn apply_ack(&mut self, offset: u64, popped_ms: i64, action: AckAction, now_ms: i64) -> AckLookup {
        match (action, action.next_visibility(now_ms)) {
            (_, None) => self.acknowledge(offset, popped_ms),
            (AckAction::Renew(..), Some((visible_ms, by))) => self.renew(offset, popped_ms, visible_ms, by),
            (_, Some((visible_ms, held_by))) => {
                let lookup = self.change_invisible(offset, popped_ms, visible_ms);
                if lookup == AckLookup::Resolved(AckResult::Accepted) {
                    self.set_owner(offset, held_by);
                }
                lookup
            }
        }
    }

    /// Applies an action after [`AckLookup::AcceptIfStoredBeforePop`], once the message is known to have been stored before
    /// `popped_ms`. The delivery gets no owner, so it is not renewed again.
    pub fn apply_ack_of_untracked_delivery(
        &mut self,
        offset: u64,
        popped_ms: i64,
        action: AckAction,
        now_ms: i64,
    ) {
        let Some((visible_ms, held_by)) = action.next_visibility(now_ms) else {
            return self.acknowledge_ahead(offset);
        };
        if self.is_new(offset) && self.unacked.len() < UNACKED_MAX {
            let held_by = if held_by.is_client() { LeaseOwner::default() } else { held_by };
            self.put(offset, Delivery { popped_ms, visible_ms, count: 1, is_back: true, held_by });
        }
    }

    /// Marks a message as done, unless it was redelivered after `popped_ms`.
    pub fn acknowledge(&mut self, offset: u64, popped_ms: i64) -> AckLookup {
        let lookup = self.look_up_ack(offset, popped_ms);
        if lookup == AckLookup::Resolved(AckResult::Accepted) && self.take(offset).is_some() {
            // If an earlier leader delivered it, it may lie beyond `next`, and must not count as new.
            self.acknowledge_ahead(offset);
        }
        lookup
    }

    /// Marks a message as done that an earlier leader had delivered.
    fn acknowledge_ahead(&mut self, offset: u64) {
        if offset >= self.next && self.acked_ahead.len() < ACKED_AHEAD_MAX {
            self.acked_ahead.insert(offset);
            self.acked_ahead_end = self.acked_ahead_end.max(offset + 1);
        }
    }

    /// Sets when the message of this delivery becomes visible again. The delivery keeps its identity.
    pub fn change_invisible(&mut self, offset: u64, popped_ms: i64, visible_ms: i64) -> AckLookup {
        let lookup = self.look_up_ack(offset, popped_ms);
        if lookup == AckLookup::Resolved(AckResult::Accepted)
            && let Some(last) = self.unacked.get(&offset).copied()
        {
            self.put(
                offset,
                Delivery { popped_ms, visible_ms, is_back: true, held_by: LeaseOwner::default(), ..last },
            );
        }
        lookup
    }

    /// Records who holds a message that was just delivered.
    pub fn set_owner(&mut self, offset: u64, held_by: LeaseOwner) {
        if let Some(last) = self.unacked.get_mut(&offset) {
            last.held_by = held_by;
        }
    }

    /// Extends the invisible time of a delivery, if this client still holds it.
    fn renew(&mut self, offset: u64, popped_ms: i64, visible_ms: i64, held_by: LeaseOwner) -> AckLookup {
        match self.unacked.get(&offset).copied() {
            Some(last) if (last.popped_ms, last.held_by) == (popped_ms, held_by) => {
                if visible_ms > last.visible_ms {
                    self.put(offset, Delivery { visible_ms, ..last });
                }
                AckLookup::Resolved(AckResult::Accepted)
            }
            Some(_) => AckLookup::Resolved(AckResult::Expired),
            None if self.look_up_ack(offset, popped_ms) == AckLookup::AcceptIfStoredBeforePop => {
                AckLookup::AcceptIfStoredBeforePop
            }
            None => AckLookup::Resolved(AckResult::UnknownDelivery),
        }
    }

    /// Makes a done message available again, with its attempt count reset; false if it is not done.
    pub fn reopen(&mut self, offset: u64, now_ms: i64) -> bool {
        let is_done = offset < self.next && !self.unacked.contains_key(&offset);
        if is_done {
            let held_by = LeaseOwner::default();
            self.put(
                offset,
                Delivery { popped_ms: now_ms, visible_ms: now_ms, count: 0, is_back: true, held_by },
            );
        }
        is_done
    }

    /// The offsets before `from` whose state differs from the log's. `is_logged` returns whether the log has this state
    /// for an offset, where `None` means done.
    pub fn unlogged(&mut self, from: u64, is_logged: impl Fn(u64, Option<Delivery>) -> bool) -> Vec<u64> {
        let (start, unacked) = (self.first_unacked(), &self.unacked);
        self.unlogged.retain(|offset| {
            let delivery = unacked.get(offset).copied();
            let is_planted_skip = match delivery {
                None => planted(Bug::AcksUnlogged),
                Some(delivery) => planted(Bug::InvisibleTimeUnreplicated) && delivery.is_back,
            };
            (start..from).contains(offset) && !is_logged(*offset, delivery) && !is_planted_skip
        });
        self.unlogged.iter().copied().collect()
    }

    /// Records that the log has everything before this offset.
    pub fn record_logged(&mut self, to: u64) {
        self.logged_end = to;
    }
}

#[cfg(test)]
#[path = "deliveries_tests.rs"]
mod tests;
