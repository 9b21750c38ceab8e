//! Runs requests concurrently, so that a long list costs few round trips.
//!
//! Invariants: results keep the order of their items, and a session has at most `IN_FLIGHT_MAX` requests in flight per
//! server.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use protocol::{RemotingCommand, ResponseCode};
use remoting::RemotingError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::session::Session;

/// The concurrency of [`call_all`]. It is low, because a response may contain messages.
const CALL_CONCURRENCY: usize = 16;
const BATCH_MIN: usize = 32;
const BATCH_MAX: usize = 512;
/// A batch that takes longer has queued at a server. In RocketMQ, that also delays queue locks.
const FAST_BATCH_DURATION_MAX: Duration = Duration::from_millis(400);
/// Per server. A Trireme broker queues 2,500 requests of one connection, and RocketMQ's broker 10,000 of all tools.
const IN_FLIGHT_MAX: usize = 1_024;

/// Runs `call` for each item, with bounded concurrency.
pub async fn call_all<T, F: Future>(
    items: impl IntoIterator<Item = T>,
    call: impl Fn(T) -> F,
) -> Vec<F::Output> {
    // Collect first: a lazy iterator would become part of the future, and make it `!Send`.
    let calls: Vec<F> = items.into_iter().map(call).collect();
    stream::iter(calls).buffered(CALL_CONCURRENCY).collect().await
}

/// Looks up many topics, groups or queues in concurrent batches. The requests must be read-only, and must not be
/// relayed to clients: each relayed request blocks one of the 16 threads that RocketMQ has for admin and lock requests.
///
/// Batches grow while they are fast. Commands skip a failed lookup or count it as zero, so after a sign of overload the
/// batch is retried: at the minimum size, then one item at a time.
///
/// No request is in flight while the caller handles a result, so blocked output causes no timeout.
pub(crate) struct BatchedLookups<'a, T, A, R> {
    session: &'a Session,
    lookup: A,
    pending: VecDeque<T>,
    /// The results for the front of `pending`; `None` for an item to retry alone.
    batch: VecDeque<Option<R>>,
    /// The size of the next batch, and its upper bound.
    size: usize,
    size_max: usize,
}

impl<'a, T: Copy, A: Fn(T) -> F, F: Future<Output = R>, R> BatchedLookups<'a, T, A, R> {
    /// `lookup` must make its requests through `session`.
    pub fn new(session: &'a Session, items: impl IntoIterator<Item = T>, lookup: A) -> Self {
        let pending = items.into_iter().collect();
        Self { session, lookup, pending, batch: VecDeque::new(), size: BATCH_MIN, size_max: BATCH_MAX }
    }

    pub async fn next(&mut self) -> Option<(T, R)> {
        while self.batch.is_empty() && self.pending.len() > 1 {
            self.run_batch().await;
        }
        let item = self.pending.pop_front()?;
        let result = match self.batch.pop_front().flatten() {
            Some(result) => result,
            None => (self.lookup)(item).await,
        };
        Some((item, result))
    }

    async fn run_batch(&mut self) {
        let (overloads, started_at) = (self.session.overloads.count(), Instant::now());
        let calls = Vec::from_iter(self.pending.iter().copied().take(self.size).map(&self.lookup));
        let results = join_all(calls).await;
        // A lookup may swallow its error, so any overload invalidates the whole batch.
        let is_valid = self.session.overloads.count() == overloads;
        // An invalid large batch is dropped and rerun smaller. A small one is retried item by item.
        if is_valid || results.len() <= BATCH_MIN {
            self.batch = results.into_iter().map(|result| is_valid.then_some(result)).collect();
        }
        if !is_valid {
            self.size_max = BATCH_MIN;
        }
        let size = if started_at.elapsed() < FAST_BATCH_DURATION_MAX { self.size * 2 } else { self.size / 2 };
        self.size = size.clamp(BATCH_MIN, self.size_max);
    }
}

impl<T: Copy, A: Fn(T) -> F, F: Future<Output = Result<V, E>>, V, E> BatchedLookups<'_, T, A, Result<V, E>> {
    pub async fn try_collect(mut self) -> Result<Vec<(T, V)>, E> {
        let mut all = Vec::new();
        while let Some((item, result)) = self.next().await {
            all.push((item, result?));
        }
        Ok(all)
    }
}

#[derive(Debug, Default)]
pub(crate) struct InFlightLimiter(Mutex<BTreeMap<String, Arc<Semaphore>>>);

impl InFlightLimiter {
    /// Waits for a permit for one request to this server. Hold it until the request completes.
    pub async fn acquire(&self, address: &str) -> Option<OwnedSemaphorePermit> {
        let semaphore = {
            let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::clone(
                all.entry(address.to_owned()).or_insert_with(|| Arc::new(Semaphore::new(IN_FLIGHT_MAX))),
            )
        };
        semaphore.acquire_owned().await.ok()
    }
}

/// Counts failures that suggest overload: the request may succeed if sent alone.
#[derive(Debug, Default)]
pub(crate) struct OverloadCounter {
    count: AtomicU64,
    /// By address: the time of the last response.
    last_responses: Mutex<BTreeMap<String, Instant>>,
}

impl OverloadCounter {
    pub fn record(
        &self,
        address: &str,
        started_at: Instant,
        outcome: &Result<RemotingCommand, RemotingError>,
    ) {
        let mut last_responses = self.last_responses.lock().unwrap_or_else(PoisonError::into_inner);
        let is_overload = match outcome {
            Ok(response) => {
                last_responses.insert(address.to_owned(), Instant::now());
                ResponseCode::SystemBusy == response.code
            }
            // A server that responded to nothing meanwhile is hung, and a retry would time out too.
            Err(RemotingError::Timeout { .. }) => {
                last_responses.get(address).is_some_and(|at| *at > started_at)
            }
            Err(error) => !error.is_unsent(),
        };
        self.count.fetch_add(is_overload.into(), Relaxed);
    }

    fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt;

    use super::*;

    /// Counts the requests of a test.
    #[derive(Default)]
    struct RequestCounter {
        started: Cell<usize>,
        in_flight: Cell<usize>,
        in_flight_max: Cell<usize>,
    }

    impl RequestCounter {
        async fn lookup(&self, item: usize) -> Result<usize, usize> {
            self.started.set(self.started.get() + 1);
            self.in_flight.set(self.in_flight.get() + 1);
            self.in_flight_max.set(self.in_flight_max.get().max(self.in_flight.get()));
            // Later items end first.
            for _ in item..100 {
                tokio::task::yield_now().await;
            }
            self.in_flight.set(self.in_flight.get() - 1);
            if item < 70 { Ok(item) } else { Err(item) }
        }
    }

    #[tokio::test]
    async fn lookups_overlap_and_none_is_in_flight_while_the_caller_has_a_result() {
        let (session, requests) = (Session::start(Some(""), None, None), RequestCounter::default());
        let mut lookups = BatchedLookups::new(&session, 0..65, |item| requests.lookup(item));
        for item in 0..65 {
            assert_eq!(lookups.next().await, Some((item, Ok(item))));
            assert_eq!(requests.in_flight.get(), 0);
        }
        assert_eq!(lookups.next().await, None);
        assert_eq!(requests.started.get(), 65);
        assert!(requests.in_flight_max.get() >= BATCH_MIN);
    }

    #[tokio::test]
    async fn a_large_batch_that_overloads_a_server_is_retried_in_the_smallest_batches() {
        let (session, requests) = (Session::start(Some(""), None, None), RequestCounter::default());
        let busy = Ok(RemotingCommand::response(ResponseCode::SystemBusy));
        let mut lookups = BatchedLookups::new(&session, 0..70, async |item| {
            let in_flight = requests.in_flight.get();
            if in_flight >= BATCH_MIN {
                session.overloads.record("a", Instant::now(), &busy);
            }
            requests.lookup(item).await.map(|item| (item, in_flight < BATCH_MIN))
        });
        lookups.size = BATCH_MAX;
        let expected = Vec::from_iter((0..70).map(|item| (item, (item, true))));
        assert_eq!(lookups.try_collect().await, Ok(expected));
        assert_eq!(requests.started.get(), 2 * 70);
    }

    #[test]
    fn a_server_at_its_in_flight_limit_blocks_no_other() {
        let in_flight = InFlightLimiter::default();
        let acquire = |address| in_flight.acquire(address).now_or_never();
        let mut permits = Vec::from_iter((0..IN_FLIGHT_MAX).map(|_| acquire("a").unwrap()));
        assert!(acquire("a").is_none() && acquire("b").is_some());
        permits.pop();
        assert!(acquire("a").is_some());
    }

    #[test]
    fn a_timeout_is_an_overload_only_if_its_server_has_responded_meanwhile() {
        let (overloads, second) = (OverloadCounter::default(), Duration::from_secs(1));
        let timeout = Err(RemotingError::Timeout { peer: ([127, 0, 0, 1], 1).into() });
        let before = Instant::now().checked_sub(second).unwrap();
        overloads.record("a", before, &Ok(RemotingCommand::response(ResponseCode::Success)));
        overloads.record("b", before, &timeout);
        overloads.record("a", Instant::now() + second, &timeout);
        assert_eq!(overloads.count(), 0);
        overloads.record("a", before, &timeout);
        assert_eq!(overloads.count(), 1);
    }

    #[tokio::test]
    async fn the_error_of_the_first_item_that_fails_ends_the_lookups() {
        let (session, requests) = (Session::start(Some(""), None, None), RequestCounter::default());
        assert_eq!(
            BatchedLookups::new(&session, 0..1000, |item| requests.lookup(item)).try_collect().await,
            Err(70)
        );
        assert!(requests.started.get() < 1000);
    }
}
