//! Overlaps requests, so that a long list costs few round trips.
//!
//! Always true: results have the order of their items. Two levels of either kind have at most 1,024 requests in flight to a server.
//! A Trireme broker queues 2,500 of one connection, and RocketMQ's broker 10,000 of all tools.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use protocol::{RemotingCommand, ResponseCode};
use remoting::RemotingError;

use crate::session::Session;

/// Few, because a response may hold messages.
const ASKED_AT_ONCE: usize = 16;
/// The items in one batch of [`Lookups`].
const LOOKUPS_AT_ONCE: usize = 32;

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
/// It asks about a batch of items at once. A server may be too slow for that, and commands count a failed request as zero or skip it.
/// So after a sign of overload it asks about each item of that batch again, alone.
///
/// No request is in flight while the caller has a result, so a reader that blocks the output causes no timeout.
pub(crate) struct Lookups<'a, T, A, R> {
    session: &'a Session,
    ask: A,
    waiting: VecDeque<T>,
    /// The results for the first waiting items; `None` for one that must be asked about alone.
    batch: VecDeque<Option<R>>,
}

impl<'a, T: Copy, A: Fn(T) -> F, F: Future<Output = R>, R> Lookups<'a, T, A, R> {
    /// `ask` must make its requests through `session`.
    pub fn new(session: &'a Session, items: impl IntoIterator<Item = T>, ask: A) -> Self {
        Self { session, ask, waiting: items.into_iter().collect(), batch: VecDeque::new() }
    }

    /// The next item with its result.
    pub async fn next(&mut self) -> Option<(T, R)> {
        if self.batch.is_empty() && self.waiting.len() > 1 {
            let overloads = self.session.overloads.count();
            let asked = Vec::from_iter(self.waiting.iter().copied().take(LOOKUPS_AT_ONCE).map(&self.ask));
            let results = join_all(asked).await;
            let is_valid = self.session.overloads.count() == overloads;
            self.batch = results.into_iter().map(|result| is_valid.then_some(result)).collect();
        }
        let item = self.waiting.pop_front()?;
        let result = match self.batch.pop_front().flatten() {
            Some(result) => result,
            None => (self.ask)(item).await,
        };
        Some((item, result))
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
    use std::time::Duration;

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
        assert_eq!((requests.begun.get(), requests.in_flight_max.get()), (65, LOOKUPS_AT_ONCE));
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
        assert_eq!(requests.begun.get(), 3 * LOOKUPS_AT_ONCE);
    }
}
