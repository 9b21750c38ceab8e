//! What counts as beginning for a consumer that pops (docs/adr/0100-first-offsets.md): its first pop that takes messages.
//!
//! Always true: a pop passes messages only after its group's first offsets are durable.

use std::sync::Arc;

use runtime::of_process;

use super::popper::{Pop, Popper};
use crate::beginning::Place;
use crate::log::LogError;
use crate::request::unsigned;

/// Where a pop wants a group without offsets to begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Begin {
    /// At the first message.
    First,
    /// At the last message, once this broker has asked the other names.
    Last,
    /// At the last message. The other names were asked.
    Marked,
}

impl Begin {
    pub(super) fn of(init_mode: i32) -> Self {
        if init_mode == 0 { Self::First } else { Self::Last }
    }

    fn place(self) -> Place {
        if self == Self::First { Place::First } else { Place::Last }
    }
}

impl Popper {
    /// Returns the pop, unless its group is about to begin here, and has to wait for that.
    pub(super) fn prepare_beginning(self: &Arc<Self>, mut pop: Pop) -> Option<Pop> {
        let (parts, group, topic) = (&self.parts, pop.group_name(), pop.topic.name());
        if pop.begin == Begin::First
            || parts.table.is_popped(group, topic)
            || !parts.offsets.of(group, topic).is_empty()
        {
            return Some(pop);
        }
        if pop.begin == Begin::Marked || !parts.beginnings.is_undecided(group, topic) {
            return self.save_beginning(pop);
        }
        pop.begin = Begin::Marked;
        let there = Arc::clone(self);
        parts.tasks.spawn(of_process(async move {
            there.parts.beginnings.decide(pop.group_name(), pop.topic.name()).await;
            there.start(pop);
        }));
        None
    }

    /// Returns the pop, unless its group may pass messages. Then the pop runs again once the group's first offsets are durable: after a
    /// crash the group would begin at a later end, and skip what was sent since the response.
    fn save_beginning(self: &Arc<Self>, mut pop: Pop) -> Option<Pop> {
        let (beginnings, topic) = (&self.parts.beginnings, &pop.topic);
        if (0..topic.read_queues()).all(|queue| beginnings.begins_at_first(Place::Last, topic.name(), queue))
        {
            return Some(pop);
        }
        beginnings.begin(pop.group_name(), topic, Place::Last);
        // The decision is made. If the log drops it, the group passes nothing.
        pop.begin = Begin::First;
        let there = Arc::clone(self);
        self.parts.tasks.spawn(of_process(async move {
            match there.parts.beginnings.persist(Vec::new()).await {
                // Consumers continue on a full disk.
                Ok(()) | Err(LogError::DiskFull | LogError::File(_)) => there.start(pop),
                Err(error) => pop.reply.answer(Err(error.into())),
            }
        }));
        None
    }

    /// The first offset of a group that has never popped this queue.
    pub(super) fn begin(&self, pop: &Pop, queue: u32) -> u64 {
        let (group, topic) = (pop.group_name(), pop.topic.name());
        // The log may not have the decision yet.
        let decided = || self.parts.offsets.newest(group, topic, queue).map(unsigned);
        if decided().is_none() {
            self.parts.beginnings.begin(group, &pop.topic, pop.begin.place());
        }
        decided().unwrap_or_else(|| self.parts.store.min_offset(topic, queue))
    }
}
