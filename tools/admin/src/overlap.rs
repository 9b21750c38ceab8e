//! Overlaps requests, so that a long list costs few round trips.
//!
//! Always true: results have the order of their items. A session has at most `IN_FLIGHT_MAX` requests in flight to a server.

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

/// Few, because a response may hold messages.
const ASKED_AT_ONCE: usize = 16;
/// The least and the most items in one batch of [`Lookups`].
const BATCH_MIN: usize = 32;
const BATCH_MAX: usize = 512;
/// A batch that takes longer has waited for a server, and not only for its round trips. In RocketMQ, locks wait with it.
const QUICK: Duration = Duration::from_millis(400);
/// A Trireme broker queues 2,500 requests of one connection, and RocketMQ's broker 10,000 of all tools.
const IN_FLIGHT_MAX: usize = 1_024;

/// Calls `ask` for each item, some at a time.
pub async fn ask_all<T, F: Future>(
    items: impl IntoIterator<Item = T>,
    ask: impl Fn(T) -> F,
) -> Vec<F::Output> {
    // Collected first: a lazy iterator would be part of the future, and bind it to one thread.
    let asked: Vec<F> = items.into_iter().map(ask).collect();
    stream::iter(asked).buffered(ASKED_AT_ONCE).collect().await
}

/// Replaces a loop that asks the same servers about many topics, groups or queues. Its requests must change nothing, and must
/// not be for clients: RocketMQ's broker blocks one of its 16 threads for tools and locks while it asks a client.
///
/// It asks about a batch of items at once, and batches grow while they are quick. A server may be too slow for one, and commands count a
/// failed request as zero or skip it. So after a sign of overload it asks about those items again: in the least batches, and then alone.
///
/// No request is in flight while the caller has a result, so a reader that blocks the output causes no timeout.
pub(crate) struct Lookups<'a, T, A, R> {
    session: &'a Session,
    ask: A,
    waiting: VecDeque<T>,
    /// The results for the first waiting items; `None` for one that must be asked about alone.
    batch: VecDeque<Option<R>>,
    /// The size of the next batch, and the most that it may grow to.
    size: usize,
    size_max: usize,
}

impl<'a, T: Copy, A: Fn(T) -> F, F: Future<Output = R>, R> Lookups<'a, T, A, R> {
    /// `ask` must make its requests through `session`.
    pub fn new(session: &'a Session, items: impl IntoIterator<Item = T>, ask: A) -> Self {
        let waiting = items.into_iter().collect();
        Self { session, ask, waiting, batch: VecDeque::new(), size: BATCH_MIN, size_max: BATCH_MAX }
    }

    /// The next item with its result.
    pub async fn next(&mut self) -> Option<(T, R)> {
        while self.batch.is_empty() && self.waiting.len() > 1 {
            self.ask_batch().await;
        }
        let item = self.waiting.pop_front()?;
        let result = match self.batch.pop_front().flatten() {
            Some(result) => result,
            None => (self.ask)(item).await,
        };
        Some((item, result))
    }

    async fn ask_batch(&mut self) {
        let (overloads, began) = (self.session.overloads.count(), Instant::now());
        let asked = Vec::from_iter(self.waiting.iter().copied().take(self.size).map(&self.ask));
        let results = join_all(asked).await;
        let is_valid = self.session.overloads.count() == overloads;
        if is_valid || results.len() <= BATCH_MIN {
            self.batch = results.into_iter().map(|result| is_valid.then_some(result)).collect();
        }
        if !is_valid {
            self.size_max = BATCH_MIN;
        }
        let size = if began.elapsed() < QUICK { self.size * 2 } else { self.size / 2 };
        self.size = size.clamp(BATCH_MIN, self.size_max);
    }
}

impl<T: Copy, A: Fn(T) -> F, F: Future<Output = Result<V, E>>, V, E> Lookups<'_, T, A, Result<V, E>> {
    /// All items with their values, or the first error.
    pub async fn all(mut self) -> Result<Vec<(T, V)>, E> {
        let mut all = Vec::new();
        while let Some((item, result)) = self.next().await {
            all.push((item, result?));
        }
        Ok(all)
    }
}

/// Limits the requests in flight to each server.
#[derive(Debug, Default)]
pub(crate) struct InFlight(Mutex<BTreeMap<String, Arc<Semaphore>>>);

impl InFlight {
    /// Waits until one more request may go to this server. The request keeps the result until it has ended.
    pub async fn admit(&self, address: &str) -> Option<OwnedSemaphorePermit> {
        let places = {
            let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::clone(
                all.entry(address.to_owned()).or_insert_with(|| Arc::new(Semaphore::new(IN_FLIGHT_MAX))),
            )
        };
        places.acquire_owned().await.ok()
    }
}

/// Counts the failed requests that may succeed when they are made alone.
#[derive(Debug, Default)]
pub(crate) struct Overloads {
    count: AtomicU64,
    /// By address: the time of the last response.
    responded: Mutex<BTreeMap<String, Instant>>,
}

impl Overloads {
    /// Notes the outcome of a request that was made at `began`.
    pub fn note(&self, address: &str, began: Instant, outcome: &Result<RemotingCommand, RemotingError>) {
        let mut responded = self.responded.lock().unwrap_or_else(PoisonError::into_inner);
        let is_overload = match outcome {
            Ok(response) => {
                responded.insert(address.to_owned(), Instant::now());
                ResponseCode::SystemBusy == response.code
            }
            // A server that has responded to nothing meanwhile hangs, and a second request would wait as long.
            Err(RemotingError::Timeout { .. }) => responded.get(address).is_some_and(|at| *at > began),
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
    struct Requests {
        begun: Cell<usize>,
        in_flight: Cell<usize>,
        in_flight_max: Cell<usize>,
    }

    impl Requests {
        async fn ask(&self, item: usize) -> Result<usize, usize> {
            self.begun.set(self.begun.get() + 1);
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
        let (session, requests) = (Session::start(Some(""), None, None), Requests::default());
        let mut lookups = Lookups::new(&session, 0..65, |item| requests.ask(item));
        for item in 0..65 {
            assert_eq!(lookups.next().await, Some((item, Ok(item))));
            assert_eq!(requests.in_flight.get(), 0);
        }
        assert_eq!(lookups.next().await, None);
        assert_eq!(requests.begun.get(), 65);
        assert!(requests.in_flight_max.get() >= BATCH_MIN);
    }

    #[tokio::test]
    async fn a_large_batch_that_overloads_a_server_is_asked_again_in_the_least_ones() {
        let (session, requests) = (Session::start(Some(""), None, None), Requests::default());
        let busy = Ok(RemotingCommand::response(ResponseCode::SystemBusy));
        let mut lookups = Lookups::new(&session, 0..70, async |item| {
            let in_flight = requests.in_flight.get();
            if in_flight >= BATCH_MIN {
                session.overloads.note("a", Instant::now(), &busy);
            }
            requests.ask(item).await.map(|item| (item, in_flight < BATCH_MIN))
        });
        lookups.size = BATCH_MAX;
        let expected = Vec::from_iter((0..70).map(|item| (item, (item, true))));
        assert_eq!(lookups.all().await, Ok(expected));
        assert_eq!(requests.begun.get(), 2 * 70);
    }

    #[test]
    fn a_server_with_the_most_requests_in_flight_holds_up_no_other() {
        let in_flight = InFlight::default();
        let admit = |address| in_flight.admit(address).now_or_never();
        let mut places = Vec::from_iter((0..IN_FLIGHT_MAX).map(|_| admit("a").unwrap()));
        assert!(admit("a").is_none() && admit("b").is_some());
        places.pop();
        assert!(admit("a").is_some());
    }

    #[test]
    fn a_timeout_is_an_overload_only_if_its_server_has_responded_meanwhile() {
        let (overloads, second) = (Overloads::default(), Duration::from_secs(1));
        let timeout = Err(RemotingError::Timeout { peer: ([127, 0, 0, 1], 1).into() });
        let before = Instant::now().checked_sub(second).unwrap();
        overloads.note("a", before, &Ok(RemotingCommand::response(ResponseCode::Success)));
        overloads.note("b", before, &timeout);
        overloads.note("a", Instant::now() + second, &timeout);
        assert_eq!(overloads.count(), 0);
        overloads.note("a", before, &timeout);
        assert_eq!(overloads.count(), 1);
    }

    #[tokio::test]
    async fn the_error_of_the_first_item_that_fails_ends_the_lookups() {
        let (session, requests) = (Session::start(Some(""), None, None), Requests::default());
        assert_eq!(Lookups::new(&session, 0..1000, |item| requests.ask(item)).all().await, Err(70));
        assert!(requests.begun.get() < 1000);
    }
}
