//! Keeps a node from mistaking a slow sync for a dead leader (docs/design/replication.md#the-election).
//!
//! An election waits for the syncs of a candidate and then of a voter, and each heartbeat waits for the previous
//! response. On slow disks each of these outlasts an election timeout. So a node neither requests nor grants pre-votes
//! while others wait for its disk, nor in a grace period afterwards, in which their next message arrives.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use runtime::Runtime;

/// Caps the grace period, which is otherwise as long as the wait, so that a fast disk delays no election.
const GRACE_MAX: Duration = Duration::from_millis(300);

/// The waits of other members for this node's disk.
#[derive(Debug)]
pub(crate) struct DiskWaits {
    runtime: Runtime,
    state: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    active: usize,
    deferred_until: Instant,
    /// The last term of `defer_once_per_term`.
    deferred_term: u64,
}

#[derive(Debug)]
pub(crate) struct DiskWait<'a> {
    waits: &'a DiskWaits,
    started_at: Instant,
}

impl DiskWaits {
    pub(crate) fn new(runtime: Runtime) -> Self {
        let state = Inner { active: 0, deferred_until: runtime.now(), deferred_term: 0 };
        Self { runtime, state: Mutex::new(state) }
    }

    pub(crate) fn start(&self) -> DiskWait<'_> {
        self.state.lock().active += 1;
        DiskWait { waits: self, started_at: self.runtime.now() }
    }

    /// Defers pre-votes for `time`, at most once per term: otherwise a leader that retries a failed leadership transfer would
    /// prevent every election.
    pub(crate) fn defer_once_per_term(&self, term: u64, time: Duration) {
        let deferred_term = std::mem::replace(&mut self.state.lock().deferred_term, term);
        if deferred_term != term {
            self.defer_for(time);
        }
    }

    fn defer_for(&self, time: Duration) {
        let mut state = self.state.lock();
        state.deferred_until = state.deferred_until.max(self.runtime.now() + time);
    }

    pub(crate) fn defers_pre_votes(&self) -> bool {
        let state = self.state.lock();
        state.active > 0 || self.runtime.now() < state.deferred_until
    }
}

impl Drop for DiskWait<'_> {
    fn drop(&mut self) {
        self.waits.defer_for((self.waits.runtime.now() - self.started_at).min(GRACE_MAX));
        self.waits.state.lock().active -= 1;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_quick_sync_delays_no_election_and_a_slow_one_is_followed_by_a_grace_period() {
        let waits = DiskWaits::new(Runtime::simulated(1, 0));
        for (sync_ms, grace_ms) in [(2, 2), (2_000, 300)] {
            let wait = waits.start();
            sleep(Duration::from_millis(sync_ms)).await;
            assert!(waits.defers_pre_votes());
            drop(wait);
            sleep(Duration::from_millis(grace_ms - 1)).await;
            assert!(waits.defers_pre_votes());
            sleep(Duration::from_millis(1)).await;
            assert!(!waits.defers_pre_votes());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_repeated_transfer_holds_pre_votes_back_only_once_in_a_term() {
        let waits = DiskWaits::new(Runtime::simulated(1, 0));
        for (term, is_deferred) in [(3, true), (3, false), (4, true)] {
            waits.defer_once_per_term(term, Duration::from_secs(1));
            assert_eq!(waits.defers_pre_votes(), is_deferred);
            sleep(Duration::from_secs(1)).await;
        }
    }
}
