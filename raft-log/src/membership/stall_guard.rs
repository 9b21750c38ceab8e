//! Keeps a node that was stalled from taking its own pause for the leader's silence.
//!
//! On an overloaded machine a process may get no core for some hundred milliseconds. The leader's messages have arrived meanwhile,
//! but are not read yet, while the election timeout has passed. So after a pause of its own a node first waits for the leader's
//! messages. If none comes for `SILENCE_MAX`, elections go on whatever stalls this node.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// How often a node without a leader's heartbeats checks whether it gets a core.
pub(crate) const INTERVAL: Duration = Duration::from_millis(20);
/// A check that is this much late shows that the node was stalled.
const STALL_MIN: Duration = Duration::from_millis(60);
/// How long the node then waits for the leader: a few heartbeats.
const GRACE: Duration = Duration::from_millis(200);
/// No other node is elected during a shorter pause, so that what arrived meanwhile is still the newest.
const LATE_MIN: Duration = Duration::from_millis(400);
/// After this time without a leader's message there is no leader.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// Times are kept as milliseconds since the start.
#[derive(Debug)]
pub(crate) struct StallGuard {
    began: Instant,
    looked: AtomicU64,
    /// When the log's own task wants to run next.
    due: AtomicU64,
    grace_until: AtomicU64,
    /// Until when the node may read messages that came during a pause: reading them may take as long as the pause.
    late_until: AtomicU64,
    leader_noted: AtomicU64,
}

impl StallGuard {
    pub(crate) fn new(began: Instant) -> Self {
        let [looked, due, grace_until, late_until, leader_noted] = [0; 5].map(AtomicU64::new);
        Self { began, looked, due, grace_until, late_until, leader_noted }
    }

    fn since_start(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.began).as_millis() as u64
    }

    /// Notes that the log's own task runs, and when it will run again at the latest.
    pub(crate) fn ran(&self, now: Instant, due: Instant) {
        self.look(now);
        self.due.store(self.since_start(due), Ordering::Relaxed);
    }

    /// How long the log's own tasks have not run: a disk that hangs stalls them.
    pub(crate) fn stalled_for(&self, now: Instant) -> Duration {
        Duration::from_millis(self.since_start(now).saturating_sub(self.due.load(Ordering::Relaxed)))
    }

    fn look(&self, now: Instant) {
        let is_late = self.stalled_for(now) > STALL_MIN;
        let now = self.since_start(now);
        let pause = now.saturating_sub(self.looked.swap(now, Ordering::Relaxed));
        if is_late && pause > (INTERVAL + STALL_MIN).as_millis() as u64 {
            let grace_until = now + GRACE.as_millis() as u64;
            self.grace_until.store(grace_until, Ordering::Relaxed);
            if pause >= LATE_MIN.as_millis() as u64 {
                self.late_until.fetch_max(grace_until + pause, Ordering::Relaxed);
            }
        }
    }

    /// Notes that the leader's process is gone, so no stall so far has hidden its messages.
    pub(crate) fn note_leader_dead(&self, now: Instant) {
        self.look(now);
        self.grace_until.store(0, Ordering::Relaxed);
    }

    /// Notes a leader's message.
    pub(crate) fn note_leader(&self, now: Instant) {
        self.leader_noted.store(self.since_start(now), Ordering::Relaxed);
    }

    /// When the leader's last message came, in milliseconds since the start.
    pub(crate) fn leader_noted(&self) -> u64 {
        self.leader_noted.load(Ordering::Relaxed)
    }

    /// How long ago the leader's last message came.
    pub(crate) fn silence(&self, now: Instant) -> Duration {
        Duration::from_millis(self.since_start(now).saturating_sub(self.leader_noted()))
    }

    /// Whether this node was stalled, and may be reading messages that came meanwhile.
    pub(crate) fn may_read_late(&self, now: Instant) -> bool {
        self.look(now);
        self.since_start(now) < self.late_until.load(Ordering::Relaxed)
    }

    /// Whether this node was stalled, and may not have read a leader's messages yet.
    pub(crate) fn may_have_missed_leader(&self, now: Instant) -> bool {
        self.look(now);
        let now = self.since_start(now);
        let silence = now.saturating_sub(self.leader_noted.load(Ordering::Relaxed));
        now < self.grace_until.load(Ordering::Relaxed) && silence < SILENCE_MAX.as_millis() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_was_stalled_waits_for_the_leader_but_not_for_ever() {
        let began = Instant::now();
        let at = |ms| began + Duration::from_millis(ms);
        let guard = StallGuard::new(began);
        (0..50).for_each(|tick| guard.look(at(tick * 20)));
        guard.note_leader(at(980));
        assert!(!guard.may_have_missed_leader(at(1000)));
        // The node gets no core for 500 ms, and is asked before its own check has run.
        assert!(guard.may_have_missed_leader(at(1500)) && guard.may_read_late(at(1500)));
        (0..15).for_each(|tick| guard.look(at(1500 + tick * 20)));
        assert!(!guard.may_have_missed_leader(at(1790)), "the leader had time to be heard");
        (1..40).for_each(|tick| guard.look(at(1790 + tick * 100)));
        assert!(!guard.may_have_missed_leader(at(5700)), "stalled all the time, but there is no leader");
        assert!(!guard.may_read_late(at(5700)), "only short pauses for a long time");
    }

    #[test]
    fn a_planned_sleep_is_no_stall() {
        let began = Instant::now();
        let at = |ms| began + Duration::from_millis(ms);
        let guard = StallGuard::new(began);
        guard.ran(at(0), at(120));
        assert_eq!(guard.stalled_for(at(120)), Duration::ZERO);
        guard.ran(at(125), at(245));
        assert!(!guard.may_have_missed_leader(at(130)));
        assert!(guard.may_have_missed_leader(at(320)));
    }

    #[test]
    fn a_stalled_node_does_not_wait_for_a_leader_that_it_found_dead() {
        let began = Instant::now();
        let at = |ms| began + Duration::from_millis(ms);
        let guard = StallGuard::new(began);
        guard.note_leader_dead(at(500));
        assert!(!guard.may_have_missed_leader(at(501)));
        assert!(guard.may_have_missed_leader(at(900)), "stalled again");
    }
}
