//! The interface between the broker and its features, such as POP, transactions and timers.
//!
//! `parts.rs` has the list of features, and the broker calls them in that order when something happens that may concern them.
//! A new feature implements what it needs of [`Feature`] in its own folder, and adds a line to the list.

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

/// The features of one broker.
pub(crate) type Features = Arc<[Arc<dyn Feature>]>;

/// Receives a message that became visible, on the thread that makes it visible.
pub(crate) type OnArrival = Box<dyn Fn(&Arrival<'_>) + Send + Sync>;

/// Notes each message of this topic for the service that reads it.
pub(crate) fn notify_on_arrival(topic: &'static str, activity: &Activity) -> OnArrival {
    let activity = activity.clone();
    Box::new(move |arrival| {
        if &**arrival.queue.topic() == topic {
            activity.signal();
        }
    })
}

/// A feature of the broker. By default it has nothing and does nothing.
///
/// A feature is created before the log is opened. Its request handlers and background services need the log: `lifecycle` creates
/// them later, and gives each the parts that it uses.
pub(crate) trait Feature: Debug + Send + Sync {
    /// Its tables. The log replicates and stores them.
    fn tables(&self) -> Vec<Arc<dyn Table>> {
        Vec::new()
    }

    /// The function that receives every visible message, if this feature follows the log. Plain messages pass there too, so it
    /// returns at once for a message that does not concern it.
    fn arrival_listener(&self) -> Option<OnArrival> {
        None
    }

    /// A message became visible in a light queue. Called on the thread that makes it visible.
    fn light_arrived(&self, _arrival: &LightArrival<'_>) {}

    /// The store is open and the tables are loaded; neither receives anything before this returns.
    fn store_opened(&self, _store: &Arc<MessageStore>, _origin: StoreKind) -> Result<(), OperationError> {
        Ok(())
    }

    /// The position of its first message that waits, from which on retention keeps the log; `u64::MAX` without any. Followers and
    /// slaves answer too.
    fn first_pending_position(&self, _queues: &dyn QueuePositions) -> u64 {
        u64::MAX
    }

    /// The changes that a new leader proposes before it serves requests. Entries that the tables have stay as they are.
    fn bootstrap_changes(&self) -> Vec<Change> {
        Vec::new()
    }

    /// The changes that bring its tables back to the ends of the queues, after a crash took the end of the log. `end` returns the
    /// end of a topic's queue. A slave applies those of the tables that it does not copy.
    fn corrections(&self, _store: &MessageStore, _end: &dyn Fn(&str, u32) -> i64) -> Vec<Change> {
        Vec::new()
    }

    /// The changes that go with the reset of a group's offsets in these queues.
    fn reset_changes(&self, _group: &str, _topic: &str, _offsets: &QueueOffsets) -> Vec<Change> {
        Vec::new()
    }

    /// The changes that remove what is left of deleted groups. A leader that died during a deletion may have logged more after it.
    fn deleted_group_cleanup(&self, _is_missing: &dyn Fn(&str) -> bool) -> Vec<Change> {
        Vec::new()
    }

    /// The changes that the leader noted since the last call, of limited size. The consumer offsets that this call notes reach the
    /// log together with these changes.
    fn take_buffered_changes(&self) -> Vec<Change> {
        Vec::new()
    }

    /// This leader is about to transfer the leadership: the next noted changes hold nothing back.
    fn before_leader_transfer(&self) {}

    /// This broker became the leader, or stopped leading: drops the state that only a leader has, and answers waiting requests.
    fn leadership_changed(&self) {}

    /// This broker becomes the leader, and has not served a request yet. Its predecessor may not have answered the messages from
    /// the position `answered` on.
    fn before_leading(&self, _store: &MessageStore, _acknowledged: u64) {}

    /// A topic was deleted, or its consumer offsets were reset: requests that wait for its messages run again.
    fn wake_topic(&self, _topic: &str) {}

    /// The broker begins to stop. It still serves requests, and a replica still has to transfer its leadership.
    fn before_stop(&self) {}

    /// Answers all waiting requests, and lets none wait from now on: the broker closes its connections next.
    fn close(&self) {}
}

/// A running service of a feature.
pub(crate) trait BackgroundService: Debug + Send + Sync {
    /// Ends when the service has done everything that is due now.
    fn catch_up(&self) -> BoxFuture<'static, ()>;

    /// Stops the service. The connections are closed, and the log still accepts messages.
    fn stop(self: Box<Self>) -> BoxFuture<'static, ()>;
}
