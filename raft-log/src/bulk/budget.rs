//! Schedules bulk reads (backlogs, catch-up, backups) at the current rate limit.
//!
//! Invariant: a read is never refused, and waits no longer than its caller allows. Waiting readers get equal shares of
//! the bytes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::rate::{BulkRateController, CommitSample};

/// The largest chunk in which a replica copies the log. Each occupies the consensus thread for under a millisecond.
pub(crate) const COPY_BYTES_MAX: usize = 256 * 1024;
/// The minimum catch-up rate, in bytes per second: until a replica has caught up, its group tolerates one failure less.
const COPY_RATE_MIN: f64 = 8e6;
/// How much unused time carries over, so that late timers cost no throughput.
const CARRY_OVER_MAX: Duration = Duration::from_millis(3);
/// With this many reads waiting, further reads are served at once: each holds its response in memory.
const WAITING_MAX: usize = 4_096;
/// How often the first waiter rechecks the rate.
const RECHECK_INTERVAL: Duration = Duration::from_millis(20);

/// What sets the rate of bulk reads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum BulkLimit {
    /// The highest rate that does not slow the producers' commits.
    #[default]
    FollowsCommitLatency,
    /// A configured rate, in bytes per second.
    Fixed(u64),
    /// No limit.
    Off,
}

/// The budget that all logs of a process share.
#[derive(Debug, Default)]
pub struct BulkBudget(Mutex<BudgetState>);

/// A waiter's queue position: the `BudgetState::share_bytes` at which it is due, and a unique number.
type WaiterKey = (usize, u64);

#[derive(Debug, Default)]
struct BudgetState {
    limit: BulkLimit,
    rate: BulkRateController,
    /// The bytes read ahead of the rate. The next read waits until this is zero.
    debt_bytes: f64,
    debt_updated_at: Option<Instant>,
    waiters: BTreeMap<WaiterKey, Arc<Notify>>,
    /// Fair queuing's virtual time: the bytes granted so far to a reader that is always waiting.
    share_bytes: usize,
    arrivals: u64,
}

/// tokio's clock, which a simulation controls too. No `Runtime` is used, because each broker in a process may have its own.
fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

impl BulkBudget {
    /// Applies the operator's setting.
    pub fn set_limit(&self, limit: BulkLimit) {
        self.0.lock().limit = limit;
    }

    /// Whether the rate follows the commit latency.
    pub fn follows_commit_latency(&self) -> bool {
        self.0.lock().limit == BulkLimit::FollowsCommitLatency
    }

    /// The current rate; `None` if unlimited.
    pub fn bytes_per_second(&self) -> Option<f64> {
        self.0.lock().bytes_per_second(now())
    }

    /// Takes these bytes from the budget if that needs no wait.
    pub fn try_acquire(&self, bytes: usize) -> bool {
        let mut state = self.0.lock();
        let is_granted = (state.waiters.is_empty() && state.next_delay(now()).is_none())
            || state.waiters.len() >= WAITING_MAX;
        if is_granted {
            state.charge(now(), bytes);
        }
        is_granted
    }

    /// Waits for the turn of a read, at most for `wait_max`, and takes its bytes from the budget.
    pub async fn acquire(&self, bytes: usize, wait_max: Duration) {
        if bytes == 0 || self.try_acquire(bytes) {
            return;
        }
        let waiter = Waiter::join(self, bytes);
        let _ = tokio::time::timeout(wait_max, waiter.wait_for_turn()).await;
        self.0.lock().charge(now(), bytes);
    }

    /// Like `acquire`, for a chunk that another replica copies.
    pub(crate) async fn acquire_for_copy(&self, bytes: usize) {
        self.acquire(bytes, Duration::from_secs_f64(bytes as f64 / COPY_RATE_MIN)).await;
    }

    /// Records that the leader acknowledged a send that this process forwarded. The round trip is a follower's commit
    /// latency.
    pub fn record_forwarded_send(&self, round_trip: Duration, bytes: usize) {
        self.record_commit(CommitSample { latency: round_trip, sends: 1, bytes });
    }

    pub(crate) fn record_commit(&self, commit: CommitSample) {
        self.0.lock().rate.record_commit(now(), commit);
    }
}

impl BudgetState {
    fn bytes_per_second(&self, now: Instant) -> Option<f64> {
        match self.limit {
            BulkLimit::FollowsCommitLatency => self.rate.limit(now),
            BulkLimit::Fixed(bytes) => Some(bytes.max(1) as f64),
            BulkLimit::Off => None,
        }
    }

    /// Brings the debt up to date, and returns how long it lasts at the current rate.
    fn next_delay(&mut self, now: Instant) -> Option<Duration> {
        let elapsed = now - self.debt_updated_at.replace(now).unwrap_or(now);
        let rate = self.bytes_per_second(now);
        let left = |rate: f64| {
            (self.debt_bytes - rate * elapsed.as_secs_f64()).max(-rate * CARRY_OVER_MAX.as_secs_f64())
        };
        self.debt_bytes = rate.map_or(0.0, left);
        rate.filter(|_| self.debt_bytes >= 1.0).map(|rate| Duration::from_secs_f64(self.debt_bytes / rate))
    }

    fn charge(&mut self, now: Instant, bytes: usize) {
        // Cap the debt of timed-out reads at one second's worth.
        self.debt_bytes = self.debt_bytes.min(self.bytes_per_second(now).unwrap_or(0.0)) + bytes as f64;
        self.share_bytes += bytes.div_ceil(self.waiters.len().max(1));
        self.rate.record_read(now, bytes);
    }
}

/// A read in the queue. Only the first waiter has a timer, and it wakes the next when it leaves.
struct Waiter<'a> {
    budget: &'a BulkBudget,
    key: WaiterKey,
    is_first: Arc<Notify>,
}

impl<'a> Waiter<'a> {
    fn join(budget: &'a BulkBudget, bytes: usize) -> Self {
        let mut state = budget.0.lock();
        state.arrivals += 1;
        let key = (state.share_bytes + bytes, state.arrivals);
        Self { budget, key, is_first: Arc::clone(state.waiters.entry(key).or_default()) }
    }

    async fn wait_for_turn(&self) {
        loop {
            if self.budget.0.lock().waiters.keys().next() != Some(&self.key) {
                self.is_first.notified().await;
                continue;
            }
            let Some(pause) = self.budget.0.lock().next_delay(now()) else { return };
            tokio::time::sleep(pause.clamp(Duration::from_micros(1), RECHECK_INTERVAL)).await;
        }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut state = self.budget.0.lock();
        debug_assert!(state.waiters.contains_key(&self.key), "a waiter stays queued until it is dropped");
        state.waiters.remove(&self.key);
        if let Some(next) = state.waiters.values().next() {
            next.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::time::{sleep, timeout};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn fixed(bytes_per_second: u64) -> BulkBudget {
        BulkBudget(Mutex::new(BudgetState {
            limit: BulkLimit::Fixed(bytes_per_second),
            ..BudgetState::default()
        }))
    }

    #[tokio::test(start_paused = true)]
    async fn readers_share_the_rate_by_bytes_whatever_the_size_of_their_reads() {
        let budget = fixed(3_000_000);
        let end = now() + SECOND * 20;
        let reader = async |bytes: usize| {
            let mut total: usize = 0;
            while now() < end {
                budget.acquire(bytes, SECOND).await;
                total += bytes;
            }
            total / 20
        };
        let rates = join_all([reader(250_000), reader(250_000), reader(10_000)]).await;
        assert!(rates.iter().sum::<usize>().abs_diff(3_000_000) < 100_000, "{rates:?}");
        assert!(rates.iter().all(|rate| *rate > 600_000), "{rates:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_at_its_limit_or_with_the_budget_also_after_a_reader_has_left() {
        let budget = fixed(1);
        let started_at = now();
        assert!(budget.try_acquire(1000) && !budget.try_acquire(1000));
        budget.acquire(1000, SECOND).await;
        assert_eq!(now() - started_at, SECOND);
        let turn_off = async {
            sleep(SECOND * 2).await;
            budget.set_limit(BulkLimit::Off);
        };
        let _ = tokio::join!(
            timeout(SECOND, budget.acquire(1, SECOND * 60)),
            budget.acquire(2, SECOND * 60),
            turn_off
        );
        assert_eq!((now() - started_at).as_secs(), 3);
    }
}
