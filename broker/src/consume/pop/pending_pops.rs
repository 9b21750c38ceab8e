//! Wakes *held* pops (long polls) when messages become visible.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use runtime::Activity;
use store::{Arrival, LightArrival};

use super::service::{PopRequest, PopService};
use crate::clients::SubscriptionFilter;
use crate::consume::held::{HeldId, HeldRequests, HeldTable, NewMessage, WakeInterest};

#[derive(Debug)]
pub(crate) struct PendingPops {
    /// By topic and group.
    held: HeldRequests<Box<str>, PopRequest>,
    /// Counts explicit wakeups, so that a pop can detect one that raced with its hold.
    wake_count: AtomicU64,
    pop_service: OnceLock<Weak<PopService>>,
}

impl PendingPops {
    pub(crate) fn new(limit: usize, activity: Activity) -> Self {
        Self {
            held: HeldRequests::new(limit, activity),
            wake_count: AtomicU64::new(0),
            pop_service: OnceLock::new(),
        }
    }

    pub(super) fn pop_service(&self) -> Option<Arc<PopService>> {
        self.pop_service.get()?.upgrade()
    }

    /// Sets the `PopService` that runs woken pops. The store is opened before the `PopService` exists, so `new` cannot take it.
    pub(super) fn attach(&self, pop_service: &Arc<PopService>) {
        let is_first = self.pop_service.set(Arc::downgrade(pop_service)).is_ok();
        assert!(is_first, "the pop service is attached only once");
    }

    pub(super) fn wake_count(&self) -> u64 {
        self.wake_count.load(SeqCst)
    }

    pub(super) fn count(&self, topic: &str, group: &str, queue: Option<u32>) -> usize {
        self.held.change(|held| held.count(topic, group, |pop| pop.queue == queue))
    }

    /// Holds a pop. Returns it as the error if too many pops wait, or the broker is stopping.
    pub(super) fn hold(
        &self,
        topic: &str,
        group: &str,
        until: Instant,
        pop: PopRequest,
    ) -> Result<HeldId, Box<PopRequest>> {
        self.held.hold(topic, group.into(), Arc::clone(&pop.filter), until, pop).map_err(Box::new)
    }

    pub(super) fn take(&self, topic: &str, group: &str, id: HeldId) -> Option<PopRequest> {
        self.held.take(topic, group, id)
    }

    /// Wakes pops for a new message; usually there are none. Called after `LongPolling::on_arrival`, whose memory fence suffices
    /// here too: the queue's new end is visible before it, and a pop rechecks that end after it is held.
    pub(crate) fn arrived(&self, arrival: &Arrival<'_>) {
        if self.held.len() == 0 {
            return;
        }
        let Some(pop_service) = self.pop_service() else { return };
        let read = || pop_service.parts.store.message_at(arrival.physical_offset).ok()?;
        let message = NewMessage::new(arrival, read);
        let queue = arrival.queue.queue_id();
        let selects = |filter: &SubscriptionFilter| message.matches(filter);
        let interest =
            |pop: &PopRequest| if pop.waits_for(queue) { wake_interest(pop) } else { WakeInterest::Ignore };
        let mut woken = Vec::new();
        self.held.change(|held| held.wake_each(arrival.queue.topic(), selects, interest, &mut woken));
        woken.into_iter().for_each(|pop| pop_service.submit(pop));
    }

    /// Like [`Self::arrived`], for a light queue. Only the tag is checked: a pop that finds nothing waits again.
    pub(crate) fn on_light_queue_arrival(&self, arrival: &LightArrival<'_>) {
        if self.held.len() == 0 {
            return;
        }
        let selects = |filter: &SubscriptionFilter| filter.matches_tags(arrival.tags_code);
        let interest = |pop: &PopRequest| match wake_interest(pop) {
            // Its filter may reject the message, so wake the next pop as well.
            WakeInterest::Take if pop.filter.needs_whole_message() => WakeInterest::Read,
            interest => interest,
        };
        let mut woken = Vec::new();
        self.held.change(|held| held.wake_each(arrival.queue, selects, interest, &mut woken));
        self.run(woken);
    }

    /// Wakes one of the group's pops, because a message in this queue has become visible.
    pub(super) fn wake(&self, topic: &str, group: &str, queue: u32) {
        let interest =
            |pop: &PopRequest| if pop.waits_for(queue) { wake_interest(pop) } else { WakeInterest::Ignore };
        self.wake_selected(|held, woken| held.wake(topic, group, |_| true, interest, woken));
    }

    /// Wakes a pop whose filter matches a message that `from` does not take. Does not increment `wake_count`, or `from` would spin.
    pub(super) fn wake_other_member(&self, from: &PopRequest, queue: u32, record: &[u8]) {
        let selects = |filter: &SubscriptionFilter| *filter != *from.filter && filter.matches_message(record);
        let interest = |pop: &PopRequest| {
            if pop.waits_for(queue) && pop.tags.matches(record) {
                wake_interest(pop)
            } else {
                WakeInterest::Ignore
            }
        };
        let mut woken = Vec::new();
        self.held
            .change(|held| held.wake(from.topic.name(), from.group_name(), selects, interest, &mut woken));
        self.run(woken);
    }

    /// Wakes all pops of a group, because the pop that was woken for a message cannot take it.
    pub(super) fn wake_group(&self, topic: &str, group: &str) {
        self.wake_selected(|held, woken| {
            held.wake(topic, group, |_| true, |_| WakeInterest::Read, woken);
            woken.retain(|pop| !pop.is_cancelled());
        });
    }

    /// Wakes all pops of a topic: it was deleted, or its offsets were reset.
    pub(crate) fn wake_topic(&self, topic: &str) {
        self.wake_selected(|held, woken| held.wake_topic(topic, woken));
    }

    fn wake_selected(&self, wake: impl FnOnce(&mut HeldTable<Box<str>, PopRequest>, &mut Vec<PopRequest>)) {
        // A pop compares this number before and after it is held.
        self.wake_count.fetch_add(1, SeqCst);
        if self.held.len() > 0 {
            let mut woken = Vec::new();
            self.held.change(|held| wake(held, &mut woken));
            self.run(woken);
        }
    }

    /// Runs the pops whose deadline has passed, and one waiting pop for each message that became visible again. Returns the time
    /// until the next check.
    pub(crate) fn expire(&self, now: Instant) -> Option<Duration> {
        if self.held.len() == 0 {
            return None;
        }
        let pop_service = self.pop_service()?;
        let (table, now_ms) = (&pop_service.parts.table, pop_service.parts.runtime.unix_ms());
        for queue in table.take_due(now_ms) {
            self.wake(&queue.name.topic, &queue.name.group, queue.name.queue);
        }
        self.run(self.held.change(|held| held.take_due(now)));
        self.held.due_in(now).into_iter().chain(table.alarms.due_in(now_ms)).min()
    }

    /// Runs all pops, after a leader change.
    pub(crate) fn wake_all(&self) {
        self.run(self.held.change(|held| held.take_all()));
    }

    /// Responds to all pops and refuses new ones, for shutdown.
    pub(crate) fn close(&self) {
        self.run(self.held.close());
    }

    pub(crate) fn discard_closed(&self) {
        self.held.change(|held| held.discard(PopRequest::is_cancelled));
    }

    fn run(&self, pops: Vec<PopRequest>) {
        let Some(pop_service) = self.pop_service() else { return };
        pops.into_iter().for_each(|pop| pop_service.submit(pop));
    }
}

/// What a pop does with a message that its filter matches.
fn wake_interest(pop: &PopRequest) -> WakeInterest {
    match (pop.is_cancelled(), pop.takes_messages()) {
        (true, _) => WakeInterest::Ignore,
        (false, true) => WakeInterest::Take,
        (false, false) => WakeInterest::Read,
    }
}
