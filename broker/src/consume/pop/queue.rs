//! The leader's state of one queue of a group.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use progress::{GroupQueue, PopQueueState};

use super::table::budget::BudgetCharge;
use crate::clients::SubscriptionFilter;

/// The leader's state of a queue.
#[derive(Debug)]
pub(super) struct LiveQueueState {
    pub(super) pop_state: PopQueueState,
    /// Deliveries up to this time were made by an earlier leader, or before a restart.
    pub(super) inherited_ms: i64,
    /// Whether topic or group were deleted, or this broker no longer leads. Changes of this state then have no effect.
    pub(super) is_detached: bool,
    /// Whether a pop reads the next messages of an ordered group, or the group's offset is being reset.
    pub(super) is_claimed: bool,
    /// Whether a reset of the group's offset is in flight.
    pub(super) is_resetting: bool,
    /// When the table checks the queue for a message that becomes visible.
    pub(super) alarm_ms: i64,
    /// The time of the last pop.
    pub(super) used_ms: i64,
    /// Whether it is in the table's list of queues whose offset may have changed.
    pub(super) is_dirty: bool,
    /// Whether it is in the table's list of queues with changes that the log may still need.
    pub(super) is_watched: bool,
    /// The consumer offset before a redelivery moved it back. A committed offset up to this one is outdated.
    pub(super) rewound_from: u64,
    /// Whether a consumer has popped. A redelivery creates this state too.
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
            inherited_ms: pop_state.all_unacked().map(|(_, last)| last.popped_ms).max().unwrap_or(0),
            pop_state,
            is_detached: false,
            is_claimed: false,
            is_resetting: false,
            alarm_ms: i64::MAX,
            used_ms: now_ms,
            is_dirty: false,
            is_watched: false,
            rewound_from: 0,
            has_consumer: false,
            filter: None,
            pause: None,
            charge: None,
        };
        Self { name, state: Mutex::new(state) }
    }

    /// Held only for work in memory.
    pub(super) fn lock(&self) -> MutexGuard<'_, LiveQueueState> {
        self.state.lock()
    }
}
