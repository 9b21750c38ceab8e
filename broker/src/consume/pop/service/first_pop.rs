//! What counts as beginning for a consumer that pops (docs/design/consumers.md#initial-offsets): its first pop that takes messages.
//!
//! Always true: a pop passes messages only after its group's first offsets are durable.

use std::sync::Arc;

use runtime::in_current_process;

use super::{PopRequest, PopService};
use crate::log::LogError;
use crate::metadata::initial_offset::StartFrom;
use crate::request::unsigned;

/// Where a pop wants a group without offsets to begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::consume::pop) enum InitMode {
    /// At the first message.
    First,
    /// At the last message, once this broker has asked the other names.
    Last,
    /// At the last message. The other names were asked.
    Marked,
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
    /// Returns the pop, unless its group is about to begin here, and has to wait for that.
    pub(super) fn prepare_group_start(self: &Arc<Self>, mut pop: PopRequest) -> Option<PopRequest> {
        let (parts, group, topic) = (&self.parts, pop.group_name(), pop.topic.name());
        if pop.init_mode == InitMode::First
            || parts.table.is_popped(group, topic)
            || !parts.offsets.queue_offsets(group, topic).is_empty()
        {
            return Some(pop);
        }
        if pop.init_mode == InitMode::Marked || !parts.initial_offsets.is_undecided(group, topic) {
            return self.persist_group_start(pop);
        }
        pop.init_mode = InitMode::Marked;
        let this = Arc::clone(self);
        parts.tasks.spawn(in_current_process(async move {
            this.parts.initial_offsets.decide(pop.group_name(), pop.topic.name()).await;
            this.submit(pop);
        }));
        None
    }

    /// Returns the pop, unless its group may pass messages. Then the pop runs again once the group's first offsets are durable: after a
    /// crash the group would begin at a later end, and skip what was sent since the response.
    fn persist_group_start(self: &Arc<Self>, mut pop: PopRequest) -> Option<PopRequest> {
        let (initial_offsets, topic) = (&self.parts.initial_offsets, &pop.topic);
        if (0..topic.read_queues())
            .all(|queue| initial_offsets.starts_at_first(StartFrom::Last, topic.name(), queue))
        {
            return Some(pop);
        }
        initial_offsets.start_group(pop.group_name(), topic, StartFrom::Last);
        // The decision is made. If the log drops it, the group passes nothing.
        pop.init_mode = InitMode::First;
        let this = Arc::clone(self);
        self.parts.tasks.spawn(in_current_process(async move {
            match this.parts.initial_offsets.persist(Vec::new()).await {
                // Consumers continue on a full disk.
                Ok(()) | Err(LogError::DiskFull | LogError::File(_)) => this.submit(pop),
                Err(error) => pop.reply.respond(Err(error.into())),
            }
        }));
        None
    }

    /// The first offset of a group that has never popped this queue.
    pub(super) fn initial_offset(&self, pop: &PopRequest, queue: u32) -> u64 {
        let (group, topic) = (pop.group_name(), pop.topic.name());
        // The log may not have the decision yet.
        let decided = || self.parts.offsets.newest(group, topic, queue).map(unsigned);
        if decided().is_none() {
            self.parts.initial_offsets.start_group(group, &pop.topic, pop.init_mode.start_from());
        }
        decided().unwrap_or_else(|| self.parts.store.min_offset(topic, queue))
    }
}
