//! What only the leader knows of a lite group: which sessions may have messages for which client, and the leases.
//!
//! All of it is derived, so a new leader begins with nothing. Always true: a session with deliverable messages is in the ready queue of each
//! client that may get them, or waits to be scanned for it, or is claimed, is being hidden, or has a timer. A ready queue may
//! hold others too.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use progress::RENEW_MS_MAX;
use tokio::sync::Notify;

use super::session::{LiteDelivery, LiteSession};

/// The ready queue that all clients of a wildcard group share. No client has this id.
pub(super) const WILDCARD_CLIENT: &str = "";
/// How long a new leader leaves push consumers the messages that its predecessor may have renewed.
const INHERITED_LEASE_TTL: Duration = Duration::from_secs(60);

/// The sessions that may have messages for one client.
#[derive(Debug, Default)]
pub(super) struct ReadyQueue {
    /// In the order in which they get their turn.
    order: VecDeque<Arc<str>>,
    members: HashSet<Arc<str>>,
    /// Sessions that were not looked at since the ready queue began.
    pub(super) unscanned: VecDeque<Arc<str>>,
    /// For a wildcard group, the shards of the light queues that were not scanned.
    pub(super) unscanned_shards: std::ops::Range<usize>,
    /// Wakes the receives that wait.
    pub(super) wakeup: Arc<Notify>,
}

impl ReadyQueue {
    /// Adds a session at the end, unless it is there. Returns whether it was added.
    pub(super) fn push(&mut self, name: &Arc<str>) -> bool {
        let is_new = self.members.insert(Arc::clone(name));
        self.order.extend(is_new.then(|| Arc::clone(name)));
        is_new
    }

    pub(super) fn first(&self) -> Option<&Arc<str>> {
        self.order.front()
    }

    pub(super) fn remove_first(&mut self) {
        self.order.pop_front().inspect(|name| _ = self.members.remove(name));
        if self.order.is_empty() && self.members.capacity() > 1024 {
            (self.order, self.members) = Default::default();
        }
    }

    pub(super) fn len(&self) -> usize {
        self.order.len()
    }

    /// Whether a receive has anything to look at.
    pub(super) fn has_work(&self) -> bool {
        !(self.order.is_empty() && self.unscanned.is_empty() && self.unscanned_shards.is_empty())
    }
}

/// A client that this leader has heard from.
#[derive(Debug)]
pub(super) struct ConsumerActivity {
    pub(super) last_seen_at: Instant,
    pub(super) last_access_ms: i64,
    pub(super) last_consume_ms: i64,
}

/// The two clocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClockReading {
    pub(super) at: Instant,
    pub(super) ms: i64,
}

/// Retention is about to delete the log before a position. The group gets no message from there meanwhile.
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
    /// Sessions whose messages a receive reads, or whose delivery is on its way to the log.
    pub(super) claimed: HashSet<Arc<str>>,
    /// Sessions for which acknowledgements or changes of an invisible time are on their way to the log, with the number of these.
    pub(super) pending_acks: HashMap<Arc<str>, u32>,
    pub(super) pause: Option<RetentionPause>,
    /// Sessions whose consumer may still process messages that retention has dead-lettered. The next ones must not overtake them.
    pub(super) blocked_until_ms: BTreeMap<Arc<str>, i64>,
    /// The deliveries that were renewed: the time of each, and the end of its lease.
    leases: HashMap<Arc<str>, (i64, Instant)>,
    /// When sessions with a delivery are looked at again.
    timers: BTreeSet<(i64, Arc<str>)>,
    timer_by_session: BTreeMap<Arc<str>, i64>,
}

impl GroupDispatch {
    /// Notes that a session has changed, or is no longer claimed.
    pub(super) fn offer(&mut self, name: &Arc<str>, session: &LiteSession) {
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

    /// Takes a session whose timer is due.
    pub(super) fn take_due(&mut self, now_ms: i64) -> Option<Arc<str>> {
        let (_, name) = self.timers.first().filter(|(at_ms, _)| *at_ms <= now_ms)?.clone();
        self.set_timer(&name, None);
        Some(name)
    }

    /// Lets the lease of a session's delivery last until this time at least.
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

    /// Until when a delivery keeps others from its session, at a leader that began at `began`.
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

    /// Forgets the ready queues, which are scanned again, and wakes their receives.
    pub(super) fn rescan(&mut self) {
        std::mem::take(&mut self.ready_queues).values().for_each(|ready| ready.wakeup.notify_waiters());
    }
}

impl Drop for GroupDispatch {
    fn drop(&mut self) {
        self.rescan();
    }
}
