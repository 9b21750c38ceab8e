//! Wakes held pulls (long polls) when the store makes new messages visible.
//!
//! Invariant: a pull that is woken, times out or is removed by `take` runs exactly once more. The store's threads run the first
//! few woken pulls inline, because a thread switch costs more than the read. The rest run on the reader threads.

use std::sync::atomic::{Ordering::SeqCst, fence};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use daemon::Tasks;
use parking_lot::Mutex;
use remoting::write_batching;
use runtime::{Activity, Runtime};
use store::{Arrival, ArrivalListener, LightArrival};

use super::{PullRequest, PullService};
use crate::consume::held;
use crate::consume::held::{HeldId, HeldRequests, NewMessage, WakeInterest};
use crate::feature::Feature;
use crate::request::unsigned;

const RUN_INLINE_MAX: usize = 16;

#[derive(Debug)]
pub(crate) struct LongPolling {
    /// By topic and queue.
    held: HeldRequests<u32, PullRequest>,
    woken: Mutex<Vec<PullRequest>>,
    puller: OnceLock<Weak<PullService>>,
}

impl LongPolling {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            held: HeldRequests::new(limit, Activity::default()),
            woken: Mutex::default(),
            puller: OnceLock::new(),
        }
    }

    /// Sets the `PullService` that runs woken pulls. The store is opened before the `PullService` exists, so `new` cannot take
    /// it.
    pub(crate) fn attach(&self, puller: &Arc<PullService>) {
        let is_first = self.puller.set(Arc::downgrade(puller)).is_ok();
        assert!(is_first, "the pull service is attached only once");
    }

    pub(crate) fn start(self: &Arc<Self>, tasks: &Tasks, runtime: &Runtime) {
        held::spawn_expiry_tasks(
            self,
            "pulls",
            tasks,
            runtime,
            self.held.activity(),
            Self::expire,
            Self::discard_closed,
        );
    }

    pub(crate) fn len(&self) -> usize {
        self.held.len()
    }

    /// Holds a pull. Returns it as the error if too many pulls wait, or the broker is stopping.
    pub(crate) fn hold(&self, until: Instant, pull: PullRequest) -> Result<HeldId, Box<PullRequest>> {
        let (topic, queue) = (Arc::clone(&pull.topic), pull.queue);
        self.held.hold(topic.name(), queue, Arc::clone(&pull.filter), until, pull).map_err(Box::new)
    }

    /// Removes a pull, if it is still held.
    pub(crate) fn take(&self, topic: &str, queue: u32, id: HeldId) -> Option<PullRequest> {
        self.held.take(topic, &queue, id)
    }

    /// Runs the pulls whose deadline has passed. Returns the time until the next deadline.
    fn expire(&self, now: Instant) -> Option<Duration> {
        self.run(self.held.change(|held| held.take_due(now)));
        self.held.due_in(now)
    }

    fn discard_closed(&self) {
        self.held.change(|held| held.discard(PullRequest::is_cancelled));
    }

    fn run(&self, pulls: Vec<PullRequest>) {
        let Some(puller) = self.puller.get().and_then(Weak::upgrade) else { return };
        for (index, pull) in pulls.into_iter().enumerate() {
            // A read of a light queue may wait for the disk.
            if index < RUN_INLINE_MAX && !pull.topic.is_light() {
                puller.run_woken(pull);
            } else {
                puller.run_on_reader(pull, PullService::run_woken);
            }
        }
    }
}

impl Feature for LongPolling {
    fn leadership_changed(&self) {
        self.run(self.held.change(|held| held.take_all()));
    }

    fn wake_topic(&self, topic: &str) {
        let mut woken = Vec::new();
        self.held.change(|held| held.wake_topic(topic, &mut woken));
        self.run(woken);
    }

    fn close(&self) {
        self.run(self.held.close());
    }
}

/// Called by `Arrivals` before the listeners of other features.
impl ArrivalListener for LongPolling {
    fn on_arrival(&self, arrival: &Arrival<'_>) {
        // This thread sends the responses for the whole batch, without waking each connection's task.
        write_batching::begin();
        // The queue's new end is visible before this fence, and a pull checks that end once more after it is held. So no pull is
        // missed if none is held now.
        fence(SeqCst);
        if self.held.len() == 0 {
            return;
        }
        let store = || Some(Arc::clone(&self.puller.get()?.upgrade()?.parts.store));
        let message = NewMessage::new(arrival, || store()?.message_at(arrival.physical_offset).ok()?);
        let interest = |pull: &PullRequest| {
            let is_reached = unsigned(pull.offset) <= arrival.queue_offset;
            if is_reached && !pull.is_blocked_by_other_filter {
                WakeInterest::Read
            } else {
                WakeInterest::Ignore
            }
        };
        let (topic, queue) = (arrival.queue.topic(), arrival.queue.queue_id());
        let mut woken = self.woken.lock();
        self.held
            .change(|held| held.wake(topic, &queue, |filter| message.matches(filter), interest, &mut woken));
    }

    fn on_light_arrival(&self, arrival: &LightArrival<'_>) {
        write_batching::begin();
        fence(SeqCst);
        if self.held.len() == 0 {
            return;
        }
        let interest = |pull: &PullRequest| {
            let is_reached = unsigned(pull.offset) <= arrival.queue_offset;
            let was_recreated = !is_reached && arrival.queue_offset == 0;
            let is_match = is_reached && pull.filter.matches_tags(arrival.tags_code);
            if is_match || was_recreated { WakeInterest::Read } else { WakeInterest::Ignore }
        };
        let mut woken = self.woken.lock();
        self.held.change(|held| held.wake(arrival.queue, &0, |_| true, interest, &mut woken));
    }

    fn on_batch_end(&self) {
        let woken = std::mem::take(&mut *self.woken.lock());
        if !woken.is_empty() {
            self.run(woken);
        }
        write_batching::end();
    }
}
