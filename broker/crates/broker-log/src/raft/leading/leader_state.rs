//! Decides whether a request is served by this replica, and if not, by which one.
//!
//! Every request reads this state, so the common check uses only atomics. `role_watcher` changes the state, and a
//! leadership transfer pauses it.
//!
//! Invariants:
//! - After `pause` and then `drain_requests` return, every admitted request has reached the log, and none is admitted
//!   until the pause ends.
//! - Pauses can overlap, and requests wait for all to end. A leadership change ends them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use runtime::{Activity, watch};

use crate::Leadership;

/// How often a leadership transfer checks whether all admitted requests have reached the log, which takes microseconds.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_micros(500);

#[derive(Debug)]
pub(in crate::raft) struct LeaderState {
    is_leader: AtomicBool,
    leadership: watch::Sender<Leadership>,
    /// Whether any pause is active, as before a leadership transfer.
    is_paused: AtomicBool,
    pauses: Mutex<Pauses>,
    /// Whether a new leader is still committing what it needs to serve. Until then no client is routed to it.
    is_starting_term: AtomicBool,
    /// The number of requests between `is_serving` and the log. `epoch` selects the counter for new requests, so that a
    /// transfer can drain the other one without waiting for them.
    admitted: [AtomicUsize; 2],
    epoch: AtomicUsize,
    /// Since when, without interruption, another replica is known to lead.
    follower_since: Mutex<Option<Instant>>,
    /// Signalled by requests and new entries. Health checks run more often during activity.
    pub(in crate::raft) activity: Activity,
}

#[derive(Debug, Default)]
struct Pauses {
    count: usize,
    /// Counts leadership changes. A `PauseGuard` with an earlier count has no effect.
    leadership: u64,
}

/// Keeps a leader from admitting requests, until dropped or until leadership changes.
#[derive(Debug)]
pub(in crate::raft) struct PauseGuard {
    state: Arc<LeaderState>,
    leadership: u64,
    is_detached: bool,
}

impl PauseGuard {
    /// Keeps the pause until leadership changes. For a leader that has transferred leadership but not yet seen the
    /// change.
    pub(in crate::raft) fn detach(mut self) {
        self.is_detached = true;
    }
}

impl Drop for PauseGuard {
    fn drop(&mut self) {
        if !self.is_detached {
            self.state.end_pause(self.leadership);
        }
    }
}

/// Held by an admitted request until it reaches the log. A leadership transfer waits for it.
#[derive(Debug)]
pub struct RequestGuard<'a> {
    count: &'a AtomicUsize,
}

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        self.count.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Like [`RequestGuard`], for work that outlives the call, such as appending messages and then recording their
/// delivery.
#[derive(Debug)]
pub struct TransferGuard {
    state: Arc<LeaderState>,
    epoch: usize,
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        self.state.admitted[self.epoch].fetch_sub(1, Ordering::SeqCst);
    }
}

impl LeaderState {
    pub(in crate::raft) fn new() -> Self {
        Self {
            is_leader: AtomicBool::new(false),
            leadership: watch::Sender::new(Leadership::Leaderless { term: 0 }),
            is_paused: AtomicBool::new(false),
            pauses: Mutex::default(),
            is_starting_term: AtomicBool::new(false),
            admitted: Default::default(),
            epoch: AtomicUsize::new(0),
            follower_since: Mutex::default(),
            activity: Activity::default(),
        }
    }

    pub(in crate::raft) fn is_serving(&self) -> bool {
        self.is_leader.load(Ordering::SeqCst) && !self.is_paused.load(Ordering::SeqCst)
    }

    pub(in crate::raft) fn current(&self) -> Leadership {
        self.leadership.borrow().clone()
    }

    pub(in crate::raft) fn subscribe(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    /// Since when another replica is known to lead; `None` while this one leads or no leader is known.
    pub(in crate::raft) fn follower_since(&self) -> Option<Instant> {
        *self.follower_since.lock()
    }

    /// Sets the leadership, and ends a pause of the previous one. Returns false if nothing changed.
    pub(super) fn set(&self, leadership: Leadership, now: Instant) -> bool {
        self.change(leadership, false, now)
    }

    pub(super) fn set_paused(&self, leadership: Leadership, now: Instant) -> bool {
        self.change(leadership, true, now)
    }

    fn change(&self, next: Leadership, is_paused: bool, now: Instant) -> bool {
        self.leadership.send_if_modified(|current| {
            if *current == next {
                return false;
            }
            self.is_starting_term.store(is_paused, Ordering::SeqCst);
            let mut pauses = self.pauses.lock();
            *pauses = Pauses { count: usize::from(is_paused), leadership: pauses.leadership + 1 };
            // The order matters: a leader that begins paused admits no request in between.
            if is_paused {
                self.is_paused.store(true, Ordering::SeqCst);
            }
            self.is_leader.store(matches!(next, Leadership::Leader { .. }), Ordering::SeqCst);
            if !is_paused {
                self.is_paused.store(false, Ordering::SeqCst);
            }
            let mut follower_since = self.follower_since.lock();
            match &next {
                Leadership::Follower { .. } => drop(follower_since.get_or_insert(now)),
                Leadership::Leader { .. } | Leadership::Leaderless { .. } | Leadership::Slave => {
                    *follower_since = None;
                }
            }
            *current = next;
            true
        })
    }

    /// Admits a request. A transfer waits for the guard, so the result of `is_serving` stays valid until it is dropped.
    pub(in crate::raft) fn delay_leader_transfer(&self) -> RequestGuard<'_> {
        self.activity.signal();
        let count = &self.admitted[self.epoch.load(Ordering::SeqCst) & 1];
        count.fetch_add(1, Ordering::SeqCst);
        RequestGuard { count }
    }

    /// Like `delay_leader_transfer`, for work that outlives the call.
    pub(in crate::raft) fn defer_leader_transfer(self: &Arc<Self>) -> TransferGuard {
        self.activity.signal();
        let epoch = self.epoch.load(Ordering::SeqCst) & 1;
        self.admitted[epoch].fetch_add(1, Ordering::SeqCst);
        TransferGuard { state: Arc::clone(self), epoch }
    }

    /// Admits no further requests until the guard is dropped.
    pub(super) fn pause(self: &Arc<Self>) -> PauseGuard {
        let mut pauses = self.pauses.lock();
        pauses.count += 1;
        self.is_paused.store(true, Ordering::SeqCst);
        PauseGuard { state: Arc::clone(self), leadership: pauses.leadership, is_detached: false }
    }

    fn end_pause(&self, leadership: u64) {
        let mut pauses = self.pauses.lock();
        if pauses.leadership == leadership {
            debug_assert!(pauses.count > 0, "each pause ends at most once");
            pauses.count -= 1;
            self.is_paused.store(pauses.count > 0, Ordering::SeqCst);
        }
    }

    /// Ends the initial pause of this term. Checks the term, so that a late call cannot resume a later one.
    pub(super) fn end_term_start_pause(&self, term: u64) {
        let leadership = self.leadership.borrow();
        if *leadership == (Leadership::Leader { term }) && self.is_starting_term.swap(false, Ordering::SeqCst)
        {
            let current = self.pauses.lock().leadership;
            self.end_pause(current);
        }
    }

    /// Whether it is too early to announce this replica to clients as the leader.
    pub(in crate::raft) fn is_starting_term(&self) -> bool {
        self.is_starting_term.load(Ordering::SeqCst)
    }

    /// Waits until all requests that were admitted before this call have reached the log.
    pub(super) async fn drain_requests(&self) {
        let count = &self.admitted[self.epoch.fetch_add(1, Ordering::SeqCst) & 1];
        while count.load(Ordering::SeqCst) > 0 {
            tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader() -> Arc<LeaderState> {
        let state = Arc::new(LeaderState::new());
        assert!(state.set(Leadership::Leader { term: 1 }, Instant::now()));
        state
    }

    #[test]
    fn a_paused_leader_serves_no_request_until_it_resumes_or_the_leadership_changes() {
        let state = leader();
        let (first, second) = (state.pause(), state.pause());
        drop(first);
        assert!(!state.is_serving());
        drop(second);
        assert!(state.is_serving());
        state.pause().detach();
        let old = state.pause();
        assert!(!state.is_serving());
        let now = Instant::now();
        assert!(state.set(Leadership::Leaderless { term: 2 }, now));
        assert!(state.set(Leadership::Leader { term: 3 }, now));
        assert!(state.is_serving(), "a new term is not paused");
        let _new = state.pause();
        drop(old);
        assert!(!state.is_serving(), "the end of a pause counts in its own term");
    }

    #[test]
    fn a_leader_that_starts_paused_is_resumed_only_by_its_own_term() {
        let state = Arc::new(LeaderState::new());
        assert!(state.set_paused(Leadership::Leader { term: 5 }, Instant::now()));
        assert!(!state.is_serving());
        state.end_term_start_pause(3);
        assert!(!state.is_serving() && state.is_starting_term());
        state.end_term_start_pause(5);
        assert!(state.is_serving() && !state.is_starting_term());
        let transfer = state.pause();
        state.end_term_start_pause(5);
        assert!(!state.is_serving(), "a transfer pauses it");
        drop(transfer);
        state.set_paused(Leadership::Follower { term: 6, leader: None }, Instant::now());
        state.set(Leadership::Leader { term: 7 }, Instant::now());
        assert!(state.is_serving());
    }

    #[tokio::test]
    async fn a_transfer_waits_for_running_requests_and_not_for_later_ones() {
        let state = leader();
        let early = state.delay_leader_transfer();
        let _pause = state.pause();
        let drained = async {
            state.drain_requests().await;
            assert!(!state.is_serving());
        };
        let released = async {
            tokio::task::yield_now().await;
            let late = state.delay_leader_transfer();
            assert!(!state.is_serving(), "who comes later is not served");
            drop(early);
            late
        };
        let (late, ()) = tokio::join!(released, drained);
        drop(late);
    }

    #[tokio::test]
    async fn a_transfer_waits_for_every_running_request() {
        let state = leader();
        let guard = state.defer_leader_transfer();
        let _pause = state.pause();
        let mut waiting = std::pin::pin!(state.drain_requests());
        let soon = std::time::Duration::from_millis(5);
        assert!(tokio::time::timeout(soon, &mut waiting).await.is_err());
        drop(guard);
        waiting.await;
    }

    #[test]
    fn following_is_counted_from_the_first_leader_after_a_leaderless_period() {
        let state = leader();
        assert_eq!(state.follower_since(), None);
        let start = Instant::now();
        let later = start + Duration::from_secs(1);
        state.set(Leadership::Follower { term: 2, leader: None }, start);
        state.set(Leadership::Follower { term: 2, leader: Some("a:1".to_owned()) }, later);
        assert_eq!(state.follower_since(), Some(start));
        state.set(Leadership::Leaderless { term: 2 }, later);
        assert_eq!(state.follower_since(), None);
        state.set(Leadership::Follower { term: 3, leader: None }, later);
        assert_eq!(state.follower_since(), Some(later));
    }
}
