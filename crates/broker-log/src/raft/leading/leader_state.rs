//! Whether this replica leads: it decides whether a request is served here, and if not, which replica can serve it.
//!
//! The state is read on every request, so the common question is one atomic load. The role task changes it, and a leadership
//! transfer pauses it.
//!
//! Always true:
//! - Once `pause` and then `until_served` have returned, no admitted request is still on its way to the log, and none is admitted
//!   before the pause ends.
//! - Several pauses can exist at the same time, and requests wait for the end of all. A change of the leadership ends them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use runtime::{Activity, watch};

use crate::Leadership;

/// How often a leadership transfer checks whether all admitted requests have reached the log, which takes microseconds.
const LEFT_YET: Duration = Duration::from_micros(500);

/// The leadership as this replica knows it. Shared.
#[derive(Debug)]
pub(in crate::raft) struct LeaderState {
    leads: AtomicBool,
    leadership: watch::Sender<Leadership>,
    /// Whether a leader admits no new requests because it is about to transfer the leadership: whether there are `pauses`.
    is_paused: AtomicBool,
    pauses: Mutex<Pauses>,
    /// Whether a new leader still creates what it needs before it can serve requests. Until then no client is sent to it.
    is_beginning: AtomicBool,
    /// The number of requests between the check of `leads` and the log. Of the two counters, new requests use the one of the
    /// current turn, so that a transfer that waits for the other to reach 0 does not wait for new requests.
    inside: [AtomicUsize; 2],
    turn: AtomicUsize,
    /// Since when, without interruption, another replica is known to lead.
    followed_since: Mutex<Option<Instant>>,
    /// Requests and new entries: while there are any, the machine is examined often.
    pub(in crate::raft) activity: Activity,
}

#[derive(Debug, Default)]
struct Pauses {
    count: usize,
    /// The number of the current leadership. A pause of an earlier one has ended.
    leadership: u64,
}

/// A leader that admits no further requests, until this is dropped or the leadership changes.
#[derive(Debug)]
pub(in crate::raft) struct Pause {
    state: Arc<LeaderState>,
    leadership: u64,
    is_kept: bool,
}

impl Pause {
    /// Lets only a change of the leadership end this pause. For a leader that has transferred the leadership and has not seen the
    /// change yet.
    pub(in crate::raft) fn keep(mut self) {
        self.is_kept = true;
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        if !self.is_kept {
            self.state.end_pause(self.leadership);
        }
    }
}

/// A request that was admitted and has not reached the log yet; ends when dropped.
#[derive(Debug)]
pub struct Inside<'a> {
    count: &'a AtomicUsize,
}

impl Drop for Inside<'_> {
    fn drop(&mut self) {
        self.count.fetch_sub(1, Ordering::SeqCst);
    }
}

/// The same for work that continues after the call: a batch of messages, and the note that they were delivered.
#[derive(Debug)]
pub struct TransferGuard {
    state: Arc<LeaderState>,
    turn: usize,
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        self.state.inside[self.turn].fetch_sub(1, Ordering::SeqCst);
    }
}

impl LeaderState {
    pub(in crate::raft) fn new() -> Self {
        Self {
            leads: AtomicBool::new(false),
            leadership: watch::Sender::new(Leadership::Leaderless { term: 0 }),
            is_paused: AtomicBool::new(false),
            pauses: Mutex::default(),
            is_beginning: AtomicBool::new(false),
            inside: Default::default(),
            turn: AtomicUsize::new(0),
            followed_since: Mutex::default(),
            activity: Activity::default(),
        }
    }

    /// Whether requests are served here.
    pub(in crate::raft) fn leads(&self) -> bool {
        self.leads.load(Ordering::SeqCst) && !self.is_paused.load(Ordering::SeqCst)
    }

    /// The current leadership.
    pub(in crate::raft) fn current(&self) -> Leadership {
        self.leadership.borrow().clone()
    }

    /// Watches the leadership.
    pub(in crate::raft) fn subscribe(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    /// Since when another replica is known to lead; `None` while this one leads or no leader is known.
    pub(in crate::raft) fn followed_since(&self) -> Option<Instant> {
        *self.followed_since.lock()
    }

    /// Sets the leadership, and ends a pause of the previous one. Returns false if nothing changed.
    pub(super) fn set(&self, leadership: Leadership, now: Instant) -> bool {
        self.change(leadership, false, now)
    }

    /// The same for a leader that begins paused.
    pub(super) fn set_paused(&self, leadership: Leadership, now: Instant) -> bool {
        self.change(leadership, true, now)
    }

    fn change(&self, next: Leadership, is_paused: bool, now: Instant) -> bool {
        self.leadership.send_if_modified(|current| {
            if *current == next {
                return false;
            }
            self.is_beginning.store(is_paused, Ordering::SeqCst);
            let mut pauses = self.pauses.lock();
            *pauses = Pauses { count: usize::from(is_paused), leadership: pauses.leadership + 1 };
            // The order matters: a leader that begins paused admits no request in between.
            if is_paused {
                self.is_paused.store(true, Ordering::SeqCst);
            }
            self.leads.store(matches!(next, Leadership::Leads { .. }), Ordering::SeqCst);
            if !is_paused {
                self.is_paused.store(false, Ordering::SeqCst);
            }
            let mut followed_since = self.followed_since.lock();
            match &next {
                Leadership::Follows { .. } => drop(followed_since.get_or_insert(now)),
                Leadership::Leads { .. } | Leadership::Leaderless { .. } | Leadership::Copies => {
                    *followed_since = None;
                }
            }
            *current = next;
            true
        })
    }

    /// Admits a request. The answer of `leads` stays valid for it until the guard is dropped.
    pub(in crate::raft) fn enter(&self) -> Inside<'_> {
        self.activity.note();
        let count = &self.inside[self.turn.load(Ordering::SeqCst) & 1];
        count.fetch_add(1, Ordering::SeqCst);
        Inside { count }
    }

    /// Admits work that takes longer than a call.
    pub(in crate::raft) fn defer_transfer(self: &Arc<Self>) -> TransferGuard {
        self.activity.note();
        let turn = self.turn.load(Ordering::SeqCst) & 1;
        self.inside[turn].fetch_add(1, Ordering::SeqCst);
        TransferGuard { state: Arc::clone(self), turn }
    }

    /// Admits no further requests as long as the pause exists.
    pub(super) fn pause(self: &Arc<Self>) -> Pause {
        let mut pauses = self.pauses.lock();
        pauses.count += 1;
        self.is_paused.store(true, Ordering::SeqCst);
        Pause { state: Arc::clone(self), leadership: pauses.leadership, is_kept: false }
    }

    fn end_pause(&self, leadership: u64) {
        let mut pauses = self.pauses.lock();
        if pauses.leadership == leadership {
            pauses.count -= 1;
            self.is_paused.store(pauses.count > 0, Ordering::SeqCst);
        }
    }

    /// Ends the pause with which a leader of this term began: a late call must not resume a later term.
    pub(super) fn resume_in(&self, term: u64) {
        let leadership = self.leadership.borrow();
        if *leadership == (Leadership::Leads { term }) && self.is_beginning.swap(false, Ordering::SeqCst) {
            let current = self.pauses.lock().leadership;
            self.end_pause(current);
        }
    }

    /// Whether it is too early to announce this replica to clients as the leader.
    pub(in crate::raft) fn is_beginning(&self) -> bool {
        self.is_beginning.load(Ordering::SeqCst)
    }

    /// Waits until all requests that were admitted before this call have reached the log.
    pub(super) async fn until_served(&self) {
        let count = &self.inside[self.turn.fetch_add(1, Ordering::SeqCst) & 1];
        while count.load(Ordering::SeqCst) > 0 {
            tokio::time::sleep(LEFT_YET).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader() -> Arc<LeaderState> {
        let state = Arc::new(LeaderState::new());
        assert!(state.set(Leadership::Leads { term: 1 }, Instant::now()));
        state
    }

    #[test]
    fn a_paused_leader_serves_no_request_until_it_resumes_or_the_leadership_changes() {
        let state = leader();
        let (first, second) = (state.pause(), state.pause());
        drop(first);
        assert!(!state.leads());
        drop(second);
        assert!(state.leads());
        state.pause().keep();
        let old = state.pause();
        assert!(!state.leads());
        let now = Instant::now();
        assert!(state.set(Leadership::Leaderless { term: 2 }, now));
        assert!(state.set(Leadership::Leads { term: 3 }, now));
        assert!(state.leads(), "a new term is not paused");
        let _new = state.pause();
        drop(old);
        assert!(!state.leads(), "the end of a pause counts in its own term");
    }

    #[test]
    fn a_leader_that_begins_paused_is_resumed_by_its_own_term_alone() {
        let state = Arc::new(LeaderState::new());
        assert!(state.set_paused(Leadership::Leads { term: 5 }, Instant::now()));
        assert!(!state.leads());
        state.resume_in(3);
        assert!(!state.leads() && state.is_beginning());
        state.resume_in(5);
        assert!(state.leads() && !state.is_beginning());
        let transfer = state.pause();
        state.resume_in(5);
        assert!(!state.leads(), "a transfer pauses it");
        drop(transfer);
        state.set_paused(Leadership::Follows { term: 6, leader: None }, Instant::now());
        state.set(Leadership::Leads { term: 7 }, Instant::now());
        assert!(state.leads());
    }

    #[tokio::test]
    async fn a_transfer_waits_for_running_requests_and_not_for_later_ones() {
        let state = leader();
        let early = state.enter();
        let _pause = state.pause();
        let waited = async {
            state.until_served().await;
            assert!(!state.leads());
        };
        let left = async {
            tokio::task::yield_now().await;
            let late = state.enter();
            assert!(!state.leads(), "who comes later is not served");
            drop(early);
            late
        };
        let (late, ()) = tokio::join!(left, waited);
        drop(late);
    }

    #[tokio::test]
    async fn a_transfer_waits_for_every_running_request() {
        let state = leader();
        let guard = state.defer_transfer();
        let _pause = state.pause();
        let mut waiting = std::pin::pin!(state.until_served());
        let soon = std::time::Duration::from_millis(5);
        assert!(tokio::time::timeout(soon, &mut waiting).await.is_err());
        drop(guard);
        waiting.await;
    }

    #[test]
    fn following_is_counted_from_the_first_leader_after_a_time_without() {
        let state = leader();
        assert_eq!(state.followed_since(), None);
        let start = Instant::now();
        let later = start + Duration::from_secs(1);
        state.set(Leadership::Follows { term: 2, leader: None }, start);
        state.set(Leadership::Follows { term: 2, leader: Some("a:1".to_owned()) }, later);
        assert_eq!(state.followed_since(), Some(start));
        state.set(Leadership::Leaderless { term: 2 }, later);
        assert_eq!(state.followed_since(), None);
        state.set(Leadership::Follows { term: 3, leader: None }, later);
        assert_eq!(state.followed_since(), Some(later));
    }
}
