//! The interface between the broker and its features, such as POP, transactions and timers.
//!
//! The broker calls each [`Feature`]'s hooks in the order of the list in `parts/base.rs`. A new feature implements the
//! hooks that it needs in its own folder, and adds itself to that list.

pub(crate) mod catch_up;
pub(crate) mod clock_advance;

use std::fmt::Debug;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use runtime::Activity;
use store::{Arrival, LightArrival, MessageStore, QueuePositions};

use crate::log::{OperationError, StoreKind};
use crate::metadata::consumer_offset::QueueOffsets;
use crate::state::{Change, Table};

pub(crate) type Features = Arc<[Arc<dyn Feature>]>;

/// Receives a message that became visible, on the thread that makes it visible.
pub(crate) type OnArrival = Box<dyn Fn(&Arrival<'_>) + Send + Sync>;

/// A listener that wakes a background loop, through its `activity`, for each message of `topic`.
pub(crate) fn notify_on_arrival(topic: &'static str, activity: &Activity) -> OnArrival {
    let activity = activity.clone();
    Box::new(move |arrival| {
        if &**arrival.queue.topic() == topic {
            activity.signal();
        }
    })
}

/// A feature of the broker. Every hook defaults to doing nothing.
///
/// A feature is created before the log is opened. Its request handlers and background services need the log: `lifecycle` creates
/// them later, and gives each the parts that it uses.
pub(crate) trait Feature: Debug + Send + Sync {
    /// The feature's tables: state machines whose changes the log replicates and persists.
    fn tables(&self) -> Vec<Arc<dyn Table>> {
        Vec::new()
    }

    /// An optional listener for every visible message. It is on the hot path, so it must return at once for irrelevant
    /// messages.
    fn arrival_listener(&self) -> Option<OnArrival> {
        None
    }

    /// A message became visible in a light queue (RocketMQ's LMQ). Called on the thread that makes it visible.
    fn on_light_queue_arrival(&self, _arrival: &LightArrival<'_>) {}

    /// The store is open and the tables are loaded; neither receives anything before this returns. `origin` tells whether a Raft
    /// group wrote the store.
    fn store_opened(&self, _store: &Arc<MessageStore>, _origin: StoreKind) -> Result<(), OperationError> {
        Ok(())
    }

    /// The log position of the feature's first pending message, which retention must not delete; `u64::MAX` if none. Also
    /// called on followers and slaves.
    fn first_pending_position(&self, _queues: &dyn QueuePositions) -> u64 {
        u64::MAX
    }

    /// The changes that a new leader proposes before it serves requests. They must leave existing entries unchanged.
    fn bootstrap_changes(&self) -> Vec<Change> {
        Vec::new()
    }

    /// The changes that roll the feature's tables back to the queue ends after a crash truncated the log. `end` returns
    /// a queue's max offset. A slave applies them only to tables that it does not fetch from its master.
    fn truncation_corrections(&self, _store: &MessageStore, _end: &dyn Fn(&str, u32) -> i64) -> Vec<Change> {
        Vec::new()
    }

    /// The changes that go with the reset of a group's offsets in these queues.
    fn reset_changes(&self, _group: &str, _topic: &str, _offsets: &QueueOffsets) -> Vec<Change> {
        Vec::new()
    }

    /// The changes that remove what a leader that crashed during a deletion has left of deleted consumer groups.
    fn deleted_group_cleanup(&self, _is_missing: &dyn Fn(&str) -> bool) -> Vec<Change> {
        Vec::new()
    }

    /// Takes a bounded batch of the changes that the leader has buffered. Consumer offsets that this call buffers are proposed
    /// together with them.
    fn take_buffered_changes(&self) -> Vec<Change> {
        Vec::new()
    }

    /// A leadership transfer is imminent: the next [`Self::take_buffered_changes`] must withhold nothing.
    fn before_leader_transfer(&self) {}

    /// This broker gained or lost leadership: drops leader-only state, and responds to waiting requests.
    fn leadership_changed(&self) {}

    /// Called before a new leader serves requests. The previous leader may not have acknowledged the messages from log position
    /// `acknowledged` on.
    fn before_leading(&self, _store: &MessageStore, _acknowledged: u64) {}

    /// A topic was deleted, or its consumer offsets were reset: requests that wait for its messages run again.
    fn wake_topic(&self, _topic: &str) {}

    /// The broker is about to stop. It still serves requests, and a replica has yet to transfer its leadership.
    fn before_stop(&self) {}

    /// Responds to all waiting requests, and holds no new ones: the broker closes its connections next.
    fn close(&self) {}
}

/// A running service of a feature.
pub(crate) trait BackgroundService: Debug + Send + Sync {
    /// Completes when the service has done everything that is due now.
    fn catch_up(&self) -> BoxFuture<'static, ()>;

    /// Stops the service. The connections are closed, and the log still accepts messages.
    fn stop(self: Box<Self>) -> BoxFuture<'static, ()>;
}
