//! The memory budget for the unacked messages of all POP groups (docs/design/consumers.md#pop).
//!
//! A group's *share* is three times the free budget. So a single group gets three quarters, and each further group leaves some
//! for the next. Every group also gets an equal part of a reserve, even if the others exceed the budget.
//!
//! Invariant: the budget throttles only first deliveries to unordered groups.

use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use progress::{GroupQueue, PersistedQueue, PopQueueState};

use super::PopTable;
use crate::consume::pop::queue::{LiveQueueState, PopQueue};

/// The leader's memory for one unacked message, including its replicated state.
const MESSAGE_BYTES: u64 = 400;
/// The budget is the memory divided by this.
const MEMORY_DIVISOR: u64 = 2;
/// A group may hold this many times what is left of the budget.
const FREE_FACTOR: usize = 3;
/// The reserve is the budget divided by this.
const RESERVE_DIVISOR: usize = 16;
const UNLOADED_COUNT_INTERVAL_MS: u64 = 1_000;

#[derive(Debug)]
pub(in crate::consume::pop) struct UnackedBudget {
    messages_max: usize,
    /// The unacked messages of queues that the leader has loaded.
    live: Arc<AtomicUsize>,
    /// Each group's part of `live`.
    groups: Mutex<HashMap<Box<str>, Weak<AtomicUsize>>>,
    group_count: AtomicUsize,
    /// The unacked messages of queues that are only in the replicated state.
    unloaded: AtomicUsize,
    unloaded_counted_ms: AtomicI64,
}

/// One queue's unacked messages in the budget, released on drop.
#[derive(Debug)]
pub(in crate::consume::pop) struct BudgetCharge {
    messages: usize,
    group_total: Arc<AtomicUsize>,
    broker_total: Arc<AtomicUsize>,
}

impl BudgetCharge {
    fn set(&mut self, messages: usize) {
        let before = std::mem::replace(&mut self.messages, messages);
        if messages != before {
            // The addition wraps, so a smaller number subtracts.
            self.group_total.fetch_add(messages.wrapping_sub(before), Relaxed);
            self.broker_total.fetch_add(messages.wrapping_sub(before), Relaxed);
        }
    }
}

impl Drop for BudgetCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl UnackedBudget {
    pub(super) fn new(memory_bytes: u64) -> Self {
        Self {
            messages_max: usize::try_from(memory_bytes / MEMORY_DIVISOR / MESSAGE_BYTES)
                .unwrap_or(usize::MAX),
            live: Arc::default(),
            groups: Mutex::default(),
            group_count: AtomicUsize::new(0),
            unloaded: AtomicUsize::new(0),
            unloaded_counted_ms: AtomicI64::new(0),
        }
    }

    /// Updates a queue's count, and returns its group's total.
    pub(super) fn count(&self, queue: &PopQueue, state: &mut LiveQueueState) -> usize {
        let charge = state.charge.get_or_insert_with(|| self.new_charge(&queue.name.group));
        charge.set(match &state.pop_state {
            PopQueueState::Ordinary(deliveries) => deliveries.unacked_count(),
            PopQueueState::Ordered(fifo) => fifo.last.messages.len(),
        });
        charge.group_total.load(Relaxed)
    }

    pub(in crate::consume::pop) fn is_throttled(&self, queue: &PopQueue, state: &mut LiveQueueState) -> bool {
        matches!(state.pop_state, PopQueueState::Ordinary(_)) && self.count(queue, state) >= self.share()
    }

    /// The end of a queue as pops see it: without new messages while the group has used up its share.
    pub(in crate::consume::pop) fn end_within_budget(
        &self,
        queue: &PopQueue,
        state: &mut LiveQueueState,
        end: u64,
    ) -> u64 {
        if self.is_throttled(queue, state) { end.min(state.pop_state.delivered_end()) } else { end }
    }

    /// A group's unacked count, if it has used up its share.
    pub(in crate::consume::pop) fn unacked_if_exhausted(&self, group: &str) -> Option<usize> {
        let share = self.share();
        // Usually all groups together have less, and no lock is needed.
        if self.live.load(Relaxed) < share {
            return None;
        }
        let unacked = self.groups.lock().get(group)?.upgrade()?.load(Relaxed);
        (unacked >= share).then_some(unacked)
    }

    /// The number of unacked messages at which a group gets no new ones.
    fn share(&self) -> usize {
        let free = self.messages_max.saturating_sub(self.live.load(Relaxed) + self.unloaded.load(Relaxed));
        let reserved = self.messages_max / RESERVE_DIVISOR / self.group_count.load(Relaxed).max(1);
        free.saturating_mul(FREE_FACTOR).max(reserved).max(1)
    }

    fn new_charge(&self, group: &str) -> BudgetCharge {
        let mut groups = self.groups.lock();
        let group_total = groups.get(group).and_then(Weak::upgrade).unwrap_or_default();
        groups.insert(group.into(), Arc::downgrade(&group_total));
        self.group_count.store(groups.len(), Relaxed);
        BudgetCharge { messages: 0, group_total, broker_total: Arc::clone(&self.live) }
    }

    fn prune_groups(&self) {
        let mut groups = self.groups.lock();
        groups.retain(|_, unacked| unacked.strong_count() > 0);
        self.group_count.store(groups.len(), Relaxed);
    }
}

impl PopTable {
    /// Counts the unacked messages that an earlier leader left in queues not popped since. They take their full memory
    /// at the next pop.
    pub(in crate::consume::pop) fn count_unacked_of_unloaded_queues(&self, now_ms: i64) {
        let budget = &self.budget;
        if now_ms.abs_diff(budget.unloaded_counted_ms.load(Relaxed)) < UNLOADED_COUNT_INTERVAL_MS {
            return;
        }
        budget.unloaded_counted_ms.store(now_ms, Relaxed);
        budget.prune_groups();
        let unacked_count = |(name, persisted): (&GroupQueue, &PersistedQueue)| match persisted {
            PersistedQueue::Ordinary(persisted) if !persisted.open.is_empty() => {
                Some((name.clone(), persisted.open.len()))
            }
            PersistedQueue::Ordinary(_) | PersistedQueue::Ordered(_) => None,
        };
        // `persisted` comes last in the lock order, so release it before looking up the queues.
        let mut logged: Vec<(GroupQueue, usize)> =
            self.persisted.lock().0.iter().filter_map(unacked_count).collect();
        logged.retain(|(name, _)| self.find(&name.group, &name.topic, name.queue).is_none());
        budget.unloaded.store(logged.iter().map(|(_, count)| count).sum(), Relaxed);
    }
}
