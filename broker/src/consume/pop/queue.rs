//! The leader's in-memory state of one queue of a POP group.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use progress::{GroupQueue, PopQueueState};

use super::table::budget::BudgetCharge;
use crate::clients::SubscriptionFilter;

#[derive(Debug)]
pub(super) struct LiveQueueState {
    pub(super) pop_state: PopQueueState,
    /// Deliveries up to this time were made by an earlier leader, or before a restart.
    pub(super) inherited_until_ms: i64,
    /// Whether this state is obsolete, as after a deletion, a reset or a leader change. Changes to it then have no effect.
    pub(super) is_obsolete: bool,
    /// Whether pops may not claim messages: one is reading an ordered group's next messages, or the offset is being reset.
    pub(super) is_claimed: bool,
    /// Whether a reset of the group's offset is in flight.
    pub(super) is_resetting: bool,
    /// When `PopTable` next checks the queue for messages that have become visible.
    pub(super) alarm_ms: i64,
    /// The time of the last pop.
    pub(super) last_used_ms: i64,
    /// Whether the queue is in `PopTable::dirty`: its consumer offset may have changed.
    pub(super) is_dirty: bool,
    /// Whether the queue is in `PopTable::awaiting_log`: it has changes that the log may still need.
    pub(super) is_awaiting_log: bool,
    /// The consumer offset before an operator's redelivery moved it back. Commits up to this offset are stale.
    pub(super) offset_before_rewind: u64,
    /// Whether a consumer has popped. An operator's redelivery also creates this state.
    pub(super) has_consumer: bool,
    /// The filter of the last pop, for tools.
    pub(super) filter: Option<Arc<SubscriptionFilter>>,
    pub(super) pause: Option<RetentionPause>,
    /// This queue's share of the unacked message budget, once counted.
    pub(super) charge: Option<BudgetCharge>,
}

/// Retention is about to delete the messages before an offset. A group that has not consumed them gets nothing
/// meanwhile.
#[derive(Debug, Clone, Copy)]
pub(super) struct RetentionPause {
    pub(super) before_offset: u64,
    pub(super) until: Instant,
}

/// A group's queue, shared by pops, acks and the table.
#[derive(Debug)]
pub(super) struct PopQueue {
    pub(super) name: GroupQueue,
    state: Mutex<LiveQueueState>,
}

impl PopQueue {
    pub(super) fn new(name: GroupQueue, pop_state: PopQueueState, now_ms: i64) -> Self {
        let state = LiveQueueState {
            inherited_until_ms: pop_state.all_unacked().map(|(_, last)| last.popped_ms).max().unwrap_or(0),
            pop_state,
            is_obsolete: false,
            is_claimed: false,
            is_resetting: false,
            alarm_ms: i64::MAX,
            last_used_ms: now_ms,
            is_dirty: false,
            is_awaiting_log: false,
            offset_before_rewind: 0,
            has_consumer: false,
            filter: None,
            pause: None,
            charge: None,
        };
        Self { name, state: Mutex::new(state) }
    }

    /// The lock must not be held during I/O.
    pub(super) fn lock(&self) -> MutexGuard<'_, LiveQueueState> {
        self.state.lock()
    }
}
