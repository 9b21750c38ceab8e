//! Applies an administrator's offset reset at the group's next pop. A reset that keeps unacked messages does not wait
//! for a pop: see `table/position.rs`.

use std::sync::Arc;

use progress::{Deliveries, GroupQueue, PersistedDeliveries, PersistedQueue, PopChange, PopQueueState};

use super::{PopRequest, PopService, requested_queues};
use crate::consume::pop::queue::PopQueue;
use crate::consume::pop::table::encode_pop_change;
use crate::log::LogError;
use crate::metadata::consumer_offset::OffsetChange;
use crate::request::unsigned;
use crate::state::Change;

impl PopService {
    /// Returns the pop if its group has no reset. Otherwise the pop runs again once the log has the new offsets.
    pub(super) fn apply_resets(self: &Arc<Self>, pop: PopRequest, now_ms: i64) -> Option<PopRequest> {
        let (group, topic) = (pop.group_name(), pop.topic.name());
        let offsets = &self.parts.offsets;
        let reset = |queue| Some((queue, unsigned(offsets.pending_reset(group, topic, queue)?)));
        let resets: Vec<(u32, u64)> = requested_queues(&pop.topic, pop.queue).filter_map(reset).collect();
        if resets.is_empty() {
            return Some(pop);
        }
        let (mut changes, mut persisted) = (Vec::<Change>::new(), Vec::new());
        let mut restarted: Vec<Arc<PopQueue>> = Vec::new();
        for (queue, offset) in resets {
            let name = GroupQueue { group: group.into(), topic: topic.into(), queue };
            // The new state invalidates earlier receipt handles, and the reads of other pops.
            let pop_state = PopQueueState::Ordinary(Deliveries::new(offset, now_ms));
            let Some(queue) = self.parts.table.replace_for_reset(name.clone(), pop_state, now_ms) else {
                continue;
            };
            let end_reset =
                OffsetChange::TakeReset { group: group.into(), topic: topic.into(), queue: name.queue };
            changes.push(end_reset.into());
            let initial =
                PersistedDeliveries { next: offset, since_ms: now_ms, ..PersistedDeliveries::default() };
            persisted.push((name, Some(PersistedQueue::Ordinary(initial))));
            restarted.push(queue);
        }
        if restarted.is_empty() {
            // Another pop is applying the resets.
            return Some(pop);
        }
        // `Keep` replaces the replicated state of these queues.
        changes.push(encode_pop_change(&PopChange::Keep { queues: persisted }));
        let this = Arc::clone(self);
        let done = Box::new(move |result: Result<(), LogError>| {
            for queue in restarted {
                let mut state = queue.lock();
                debug_assert!(state.is_resetting, "only the pop that started a reset ends it");
                (state.is_claimed, state.is_resetting) = (false, false);
            }
            this.parts.pending_pops.wake_group(pop.topic.name(), pop.group_name());
            match result {
                Ok(()) => this.submit(pop),
                Err(error) => pop.reply.respond(Err(error.into())),
            }
        });
        self.parts.log.propose(&changes, done);
        None
    }
}
