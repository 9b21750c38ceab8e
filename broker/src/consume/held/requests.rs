//! A thread-safe [`HeldTable`]: the long polls that wait for a message.

use std::borrow::Borrow;
use std::cell::OnceCell;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst, fence};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use runtime::Activity;
use store::Arrival;

use super::table::{HeldId, HeldTable};
use crate::clients::SubscriptionFilter;

#[derive(Debug)]
pub(crate) struct HeldRequests<K, T> {
    table: Mutex<HeldTable<K, T>>,
    /// The number of held requests, so that a new message can skip the table when it is 0.
    count: AtomicUsize,
    /// Set when the broker stops: no request waits from then on.
    is_closed: AtomicBool,
    /// Signalled when a new request has the earliest deadline.
    activity: Activity,
}

impl<K: Clone + Eq + Hash, T> HeldRequests<K, T> {
    pub(crate) fn new(limit: usize, activity: Activity) -> Self {
        Self {
            table: Mutex::new(HeldTable::new(limit)),
            count: AtomicUsize::new(0),
            is_closed: AtomicBool::new(false),
            activity,
        }
    }

    /// Wakes the expiry task.
    pub(crate) fn activity(&self) -> &Activity {
        &self.activity
    }

    /// The time until the earliest deadline; `None` while no request waits.
    pub(crate) fn due_in(&self, now: Instant) -> Option<Duration> {
        self.table.lock().next_deadline().map(|deadline| deadline.saturating_duration_since(now))
    }

    pub(crate) fn len(&self) -> usize {
        self.count.load(SeqCst)
    }

    /// Holds a request. Returns it as the error if the table is full or closed.
    pub(crate) fn hold(
        &self,
        topic: &str,
        key: K,
        filter: Arc<SubscriptionFilter>,
        deadline: Instant,
        request: T,
    ) -> Result<HeldId, T> {
        let mut table = self.table.lock();
        if self.is_closed.load(SeqCst) {
            return Err(request);
        }
        let id = table.hold(topic, key, filter, deadline, request)?;
        self.count.store(table.len(), SeqCst);
        let is_earliest = table.next_deadline() == Some(deadline);
        drop(table);
        if is_earliest {
            self.activity.signal();
        }
        // Pairs with the fence in `LongPolling::on_arrival`: either that call sees this request, or the caller's recheck sees the
        // new message.
        fence(SeqCst);
        Ok(id)
    }

    /// Removes a request, if it is still held.
    pub(crate) fn take<Q>(&self, topic: &str, key: &Q, id: HeldId) -> Option<T>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        self.change(|table| table.take(topic, key, id))
    }

    /// Runs `change` under the table's lock.
    pub(crate) fn change<R>(&self, change: impl FnOnce(&mut HeldTable<K, T>) -> R) -> R {
        let mut table = self.table.lock();
        let result = change(&mut table);
        self.count.store(table.len(), SeqCst);
        result
    }

    /// Takes all requests and refuses new ones, for shutdown.
    pub(crate) fn close(&self) -> Vec<T> {
        self.change(|table| {
            self.is_closed.store(true, SeqCst);
            table.take_all()
        })
    }
}

/// A message that has just become visible.
pub(crate) struct NewMessage<'a, R> {
    arrival: &'a Arrival<'a>,
    /// Reads the message, for filters on its properties.
    read: R,
    record: OnceCell<Option<Bytes>>,
}

impl<'a, R: Fn() -> Option<Bytes>> NewMessage<'a, R> {
    pub(crate) fn new(arrival: &'a Arrival<'a>, read: R) -> Self {
        Self { arrival, read, record: OnceCell::new() }
    }

    /// Whether a filter matches the message. An unreadable message matches, so that the woken request reports the
    /// error.
    pub(crate) fn matches(&self, filter: &SubscriptionFilter) -> bool {
        let record = || self.record.get_or_init(&self.read).as_ref();
        filter.matches_tags(self.arrival.tags_code)
            && (!filter.needs_whole_message() || record().is_none_or(|record| filter.matches_message(record)))
    }
}
