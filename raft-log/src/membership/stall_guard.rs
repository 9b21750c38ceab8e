//! Keeps a stalled node from mistaking its own pause for a dead leader.
//!
//! On an overloaded machine a process may be descheduled for hundreds of milliseconds. The election timeout then passes while the
//! leader's RPCs wait unread. So after a stall a node first waits for them. If none comes for `LEADER_IDLE_MAX`, elections
//! proceed despite stalls.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// How often a node without heartbeats checks for a stall.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// A check that is this much late shows that the node was stalled.
const STALL_MIN: Duration = Duration::from_millis(60);
/// How long a node waits for the leader after a stall: a few heartbeats.
const GRACE_PERIOD: Duration = Duration::from_millis(200);
/// No election completes during a shorter pause, so the requests that arrived meanwhile are not stale.
const STALE_PAUSE_MIN: Duration = Duration::from_millis(400);
/// After this time without an RPC, the leader counts as gone.
const LEADER_IDLE_MAX: Duration = Duration::from_secs(3);

/// Times are kept as milliseconds since the start.
#[derive(Debug)]
pub(crate) struct StallGuard {
    started_at: Instant,
    checked_at: AtomicU64,
    /// When the heartbeat loop is due next.
    due: AtomicU64,
    grace_until: AtomicU64,
    /// Until when the node may read requests that arrived during a pause: reading them may take as long as the pause.
    stale_until: AtomicU64,
    last_leader_contact: AtomicU64,
}

impl StallGuard {
    pub(crate) fn new(started_at: Instant) -> Self {
        let [checked_at, due, grace_until, stale_until, last_leader_contact] = [0; 5].map(AtomicU64::new);
        Self { started_at, checked_at, due, grace_until, stale_until, last_leader_contact }
    }

    fn since_start(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.started_at).as_millis() as u64
    }

    pub(crate) fn record_heartbeat_loop_run(&self, now: Instant, due: Instant) {
        self.check(now);
        self.due.store(self.since_start(due), Ordering::Relaxed);
    }

    /// How long the heartbeat loop is overdue, for instance because a disk hangs.
    pub(crate) fn stall_duration(&self, now: Instant) -> Duration {
        Duration::from_millis(self.since_start(now).saturating_sub(self.due.load(Ordering::Relaxed)))
    }

    fn check(&self, now: Instant) {
        let is_late = self.stall_duration(now) > STALL_MIN;
        let now = self.since_start(now);
        let pause = now.saturating_sub(self.checked_at.swap(now, Ordering::Relaxed));
        if is_late && pause > (CHECK_INTERVAL + STALL_MIN).as_millis() as u64 {
            let grace_until = now + GRACE_PERIOD.as_millis() as u64;
            self.grace_until.store(grace_until, Ordering::Relaxed);
            if pause >= STALE_PAUSE_MIN.as_millis() as u64 {
                self.stale_until.fetch_max(grace_until + pause, Ordering::Relaxed);
            }
        }
    }

    /// Records that the leader's process is dead, so no past stall has hidden its RPCs.
    pub(crate) fn record_leader_dead(&self, now: Instant) {
        self.check(now);
        self.grace_until.store(0, Ordering::Relaxed);
    }

    pub(crate) fn record_leader(&self, now: Instant) {
        self.last_leader_contact.store(self.since_start(now), Ordering::Relaxed);
    }

    /// When the leader's last RPC arrived, in milliseconds since the start.
    pub(crate) fn last_leader_contact(&self) -> u64 {
        self.last_leader_contact.load(Ordering::Relaxed)
    }

    pub(crate) fn leader_idle_time(&self, now: Instant) -> Duration {
        Duration::from_millis(self.since_start(now).saturating_sub(self.last_leader_contact()))
    }

    /// Whether this node was stalled, and may be reading requests that arrived meanwhile.
    pub(crate) fn is_recovering_from_stall(&self, now: Instant) -> bool {
        self.check(now);
        self.since_start(now) < self.stale_until.load(Ordering::Relaxed)
    }

    /// Whether this node was stalled, and may not have read a leader's RPCs yet.
    pub(crate) fn may_have_missed_leader(&self, now: Instant) -> bool {
        self.check(now);
        let now = self.since_start(now);
        let idle_time = now.saturating_sub(self.last_leader_contact.load(Ordering::Relaxed));
        now < self.grace_until.load(Ordering::Relaxed) && idle_time < LEADER_IDLE_MAX.as_millis() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_was_stalled_waits_for_the_leader_but_not_for_ever() {
        let started_at = Instant::now();
        let at = |ms| started_at + Duration::from_millis(ms);
        let guard = StallGuard::new(started_at);
        (0..50).for_each(|tick| guard.check(at(tick * 20)));
        guard.record_leader(at(980));
        assert!(!guard.may_have_missed_leader(at(1000)));
        // The node gets no core for 500 ms, and is asked before its own check has run.
        assert!(guard.may_have_missed_leader(at(1500)) && guard.is_recovering_from_stall(at(1500)));
        (0..15).for_each(|tick| guard.check(at(1500 + tick * 20)));
        assert!(!guard.may_have_missed_leader(at(1790)), "the leader had time to be heard");
        (1..40).for_each(|tick| guard.check(at(1790 + tick * 100)));
        assert!(!guard.may_have_missed_leader(at(5700)), "stalled all the time, but there is no leader");
        assert!(!guard.is_recovering_from_stall(at(5700)), "only short pauses for a long time");
    }

    #[test]
    fn a_planned_sleep_is_no_stall() {
        let started_at = Instant::now();
        let at = |ms| started_at + Duration::from_millis(ms);
        let guard = StallGuard::new(started_at);
        guard.record_heartbeat_loop_run(at(0), at(120));
        assert_eq!(guard.stall_duration(at(120)), Duration::ZERO);
        guard.record_heartbeat_loop_run(at(125), at(245));
        assert!(!guard.may_have_missed_leader(at(130)));
        assert!(guard.may_have_missed_leader(at(320)));
    }

    #[test]
    fn a_stalled_node_does_not_wait_for_a_leader_that_it_found_dead() {
        let started_at = Instant::now();
        let at = |ms| started_at + Duration::from_millis(ms);
        let guard = StallGuard::new(started_at);
        guard.record_leader_dead(at(500));
        assert!(!guard.may_have_missed_leader(at(501)));
        assert!(guard.may_have_missed_leader(at(900)), "stalled again");
    }
}
