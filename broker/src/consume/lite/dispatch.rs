//! A lite group's leader-only state: the push consumers' leases, and which sessions (a group's state in one lite topic) may have
//! messages for which client.
//!
//! All of it is derived, so a new leader starts empty.
//!
//! Invariant: a session with deliverable messages is in the [`ReadyQueue`] of each eligible client, possibly unscanned. Otherwise
//! it is claimed by a receive, has a pending ack, or has a timer. A ready queue may also contain other sessions.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use progress::RENEW_MS_MAX;
use tokio::sync::Notify;

use super::session::{LiteDelivery, LiteSession};

/// The key of the ready queue that is shared by a wildcard group, which reads all lite topics. No client has this id.
pub(super) const WILDCARD_CLIENT: &str = "";
/// How long a new leader honours push consumers' leases, which its predecessor may have renewed.
const INHERITED_LEASE_TTL: Duration = Duration::from_secs(60);

/// The sessions that may have messages for one client.
#[derive(Debug, Default)]
pub(super) struct ReadyQueue {
    /// In the order in which they are served.
    order: VecDeque<Arc<str>>,
    members: HashSet<Arc<str>>,
    /// Sessions not checked since the ready queue was created.
    pub(super) unscanned: VecDeque<Arc<str>>,
    /// For a wildcard group, the unscanned shards of the store's map of lite topics.
    pub(super) unscanned_shards: std::ops::Range<usize>,
    /// Wakes the receives that wait.
    pub(super) wakeup: Arc<Notify>,
}

impl ReadyQueue {
    /// Appends a session; returns false if it is already queued.
    pub(super) fn push(&mut self, name: &Arc<str>) -> bool {
        let is_new = self.members.insert(Arc::clone(name));
        self.order.extend(is_new.then(|| Arc::clone(name)));
        is_new
    }

    pub(super) fn first(&self) -> Option<&Arc<str>> {
        self.order.front()
    }

    pub(super) fn remove_first(&mut self) {
        debug_assert_eq!(self.order.len(), self.members.len(), "a session is queued at most once");
        self.order.pop_front().inspect(|name| _ = self.members.remove(name));
        if self.order.is_empty() && self.members.capacity() > 1024 {
            (self.order, self.members) = Default::default();
        }
    }

    pub(super) fn len(&self) -> usize {
        self.order.len()
    }

    pub(super) fn has_work(&self) -> bool {
        !(self.order.is_empty() && self.unscanned.is_empty() && self.unscanned_shards.is_empty())
    }
}

/// When this leader last saw a client.
#[derive(Debug)]
pub(super) struct ConsumerActivity {
    pub(super) last_seen_at: Instant,
    pub(super) last_access_ms: i64,
    pub(super) last_consume_ms: i64,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct ClockReading {
    pub(super) at: Instant,
    pub(super) ms: i64,
}

/// Pauses deliveries of messages before log position `before`, which retention is about to delete.
#[derive(Debug, Clone, Copy)]
pub(super) struct RetentionPause {
    pub(super) before: u64,
    pub(super) until: Instant,
}

/// The leader's view of one group.
#[derive(Debug, Default)]
pub(super) struct GroupDispatch {
    /// By client id, from its first receive on.
    pub(super) ready_queues: BTreeMap<Box<str>, ReadyQueue>,
    pub(super) consumers: BTreeMap<Box<str>, ConsumerActivity>,
    /// Sessions that a receive is reading, or whose delivery is not yet committed.
    pub(super) claimed: HashSet<Arc<str>>,
    /// The number of in-flight acks and invisible time changes, by session.
    pub(super) pending_acks: HashMap<Arc<str>, u32>,
    pub(super) pause: Option<RetentionPause>,
    /// Sessions whose consumer may still be processing messages that retention has dead-lettered. Later messages wait.
    pub(super) blocked_until_ms: BTreeMap<Arc<str>, i64>,
    /// Renewed deliveries by session: the pop time and the end of the lease.
    leases: HashMap<Arc<str>, (i64, Instant)>,
    /// When to recheck sessions that have a delivery.
    timers: BTreeSet<(i64, Arc<str>)>,
    timer_by_session: BTreeMap<Arc<str>, i64>,
}

impl GroupDispatch {
    /// Reschedules a session that has changed or is no longer claimed.
    pub(super) fn reschedule(&mut self, name: &Arc<str>, session: &LiteSession) {
        if session.delivery.is_none() && !self.leases.is_empty() {
            self.leases.remove(name);
        }
        if self.ready_queues.is_empty() {
            return self.set_timer(name, None);
        }
        self.set_timer(name, session.delivery.as_deref().map(LiteDelivery::visible_ms));
        if session.delivery.is_none() {
            self.push(name, session);
        }
    }

    /// Puts a session into the ready queues of its clients.
    pub(super) fn push(&mut self, name: &Arc<str>, session: &LiteSession) {
        for client in session.subscribers().iter().map(|client| &**client).chain([WILDCARD_CLIENT]) {
            if let Some(ready) = self.ready_queues.get_mut(client)
                && ready.push(name)
            {
                ready.wakeup.notify_one();
            }
        }
    }

    pub(super) fn set_timer(&mut self, name: &Arc<str>, at_ms: Option<i64>) {
        debug_assert_eq!(self.timers.len(), self.timer_by_session.len(), "a session has at most one timer");
        if self.timer_by_session.get(name).copied() == at_ms {
            return;
        }
        if let Some(before) = self.timer_by_session.remove(name) {
            self.timers.remove(&(before, Arc::clone(name)));
        }
        if let Some(at_ms) = at_ms {
            self.timer_by_session.insert(Arc::clone(name), at_ms);
            self.timers.insert((at_ms, Arc::clone(name)));
        }
    }

    pub(super) fn has_timer(&self, name: &str) -> bool {
        self.timer_by_session.contains_key(name)
    }

    pub(super) fn next_timer_ms(&self) -> Option<i64> {
        self.timers.first().map(|(at_ms, _)| *at_ms)
    }

    pub(super) fn take_due(&mut self, now_ms: i64) -> Option<Arc<str>> {
        let (_, name) = self.timers.first().filter(|(at_ms, _)| *at_ms <= now_ms)?.clone();
        self.set_timer(&name, None);
        Some(name)
    }

    /// Extends the lease of a session's delivery to at least `until`.
    pub(super) fn renew(&mut self, name: &Arc<str>, popped_ms: i64, until: Instant) {
        let before = self.lease(name, popped_ms).unwrap_or(until);
        self.leases.insert(Arc::clone(name), (popped_ms, until.max(before)));
    }

    fn lease(&self, name: &str, popped_ms: i64) -> Option<Instant> {
        self.leases
            .get(name)
            .filter(|(lease_popped_ms, _)| *lease_popped_ms == popped_ms)
            .map(|(_, until)| *until)
    }

    /// Until when a delivery locks its session, including leases.
    pub(super) fn invisible_until_ms(
        &self,
        name: &str,
        delivery: &LiteDelivery,
        leader_since: ClockReading,
        now: ClockReading,
    ) -> i64 {
        let lease = self.lease(name, delivery.popped_ms);
        let inherited =
            (delivery.popped_ms <= leader_since.ms).then(|| leader_since.at + INHERITED_LEASE_TTL);
        let active_until = lease.max(inherited).filter(|until| delivery.is_leased() && *until > now.at);
        let leased_ms = active_until.map_or(0, |until| now.ms + (until - now.at).as_millis() as i64 + 1);
        delivery.visible_ms().max(leased_ms.min(delivery.popped_ms.saturating_add(RENEW_MS_MAX)))
    }

    /// Drops the ready queues, forcing a rescan, and wakes their receives.
    pub(super) fn rescan(&mut self) {
        std::mem::take(&mut self.ready_queues).values().for_each(|ready| ready.wakeup.notify_waiters());
    }
}

impl Drop for GroupDispatch {
    fn drop(&mut self) {
        self.rescan();
    }
}
