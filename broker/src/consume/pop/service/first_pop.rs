//! Sets a POP group's initial offsets, at its first pop that takes messages (docs/design/consumers.md#initial-offsets).
//!
//! Invariant: a pop skips old messages only after its group's initial offsets are durable.

use std::sync::Arc;

use runtime::inherit_simulated_process;

use super::{PopRequest, PopService};
use crate::log::LogError;
use crate::metadata::initial_offset::StartFrom;
use crate::request::unsigned;

/// Where a pop starts a group that has no offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::consume::pop) enum InitMode {
    /// At the first message.
    First,
    /// At the end of the queues, after a query of the other broker names, on which the group may already have started.
    Last,
    /// At the end of the queues; the other broker names were already queried.
    LastAfterQuery,
}

impl InitMode {
    pub(in crate::consume::pop) fn from_header(init_mode: i32) -> Self {
        if init_mode == 0 { Self::First } else { Self::Last }
    }

    fn start_from(self) -> StartFrom {
        if self == Self::First { StartFrom::First } else { StartFrom::Last }
    }
}

impl PopService {
    /// Returns the pop, unless it must wait for its group's initial offsets.
    pub(super) fn prepare_group_start(self: &Arc<Self>, mut pop: PopRequest) -> Option<PopRequest> {
        let (parts, group, topic) = (&self.parts, pop.group_name(), pop.topic.name());
        if pop.init_mode == InitMode::First
            || parts.table.has_group_popped(group, topic)
            || !parts.offsets.queue_offsets(group, topic).is_empty()
        {
            return Some(pop);
        }
        if pop.init_mode == InitMode::LastAfterQuery
            || !parts.initial_offsets.is_start_undecided(group, topic)
        {
            return self.persist_group_start(pop);
        }
        pop.init_mode = InitMode::LastAfterQuery;
        let this = Arc::clone(self);
        parts.tasks.spawn(inherit_simulated_process(async move {
            this.parts.initial_offsets.decide_start(pop.group_name(), pop.topic.name()).await;
            this.submit(pop);
        }));
        None
    }

    /// Returns the pop if its group skips no messages. Otherwise reruns it once the initial offsets are durable: without them,
    /// after a crash the group would start at a later end and skip messages sent since.
    fn persist_group_start(self: &Arc<Self>, mut pop: PopRequest) -> Option<PopRequest> {
        let (initial_offsets, topic) = (&self.parts.initial_offsets, &pop.topic);
        if (0..topic.read_queues())
            .all(|queue| initial_offsets.starts_at_first_message(StartFrom::Last, topic.name(), queue))
        {
            return Some(pop);
        }
        initial_offsets.start_group(pop.group_name(), topic, StartFrom::Last);
        // If the log drops the initial offsets, the group starts at the first message.
        pop.init_mode = InitMode::First;
        let this = Arc::clone(self);
        self.parts.tasks.spawn(inherit_simulated_process(async move {
            match this.parts.initial_offsets.persist(Vec::new()).await {
                // Consumers continue on a full disk.
                Ok(()) | Err(LogError::DiskFull | LogError::File(_)) => this.submit(pop),
                Err(error) => pop.reply.respond(Err(error.into())),
            }
        }));
        None
    }

    /// The initial offset of a group that has never popped this queue.
    pub(super) fn initial_offset(&self, pop: &PopRequest, queue: u32) -> u64 {
        let (group, topic) = (pop.group_name(), pop.topic.name());
        // The initial offset may still be only buffered.
        let decided = || self.parts.offsets.newest_offset(group, topic, queue).map(unsigned);
        if decided().is_none() {
            self.parts.initial_offsets.start_group(group, &pop.topic, pop.init_mode.start_from());
        }
        decided().unwrap_or_else(|| self.parts.store.min_offset(topic, queue))
    }
}
