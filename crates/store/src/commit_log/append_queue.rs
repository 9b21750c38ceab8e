//! The queue of requests to append: bounded in count and bytes. A thread that takes requests takes all of them, and the lock
//! on the appender with them.
//!
//! Always true: the thread that has locked the appender appends. It unlocks the appender only when the queue is empty, or
//! wakes the append thread. So a thread that finds the appender locked may leave its request in the queue and go on.

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use runtime::Wake;
use std::time::Instant;

use super::put::{Put, Requester};
use crate::error::StoreError;

/// Called with the log's end after raw bytes were stored.
pub(crate) type RawDone = Box<dyn FnOnce(Result<u64, StoreError>) + Send>;

/// Something to append.
pub(crate) enum AppendRequest {
    /// Messages that get their places here.
    Put { put: Put, requester: Requester, began: Instant },
    /// Bytes that have their place already.
    Raw { position: u64, parts: Vec<Bytes>, done: RawDone },
    /// Nothing new: the appender looks at the sends that wait for room.
    Resume,
}

impl AppendRequest {
    fn bytes(&self) -> usize {
        match self {
            Self::Put { put, .. } => put.records.len(),
            Self::Raw { parts, .. } => parts.iter().map(Bytes::len).sum(),
            Self::Resume => 0,
        }
    }

    /// Answers it with an error.
    pub(crate) fn refuse(self, error: StoreError) {
        match self {
            Self::Put { put, .. } => put.done.done(Err(error)),
            Self::Raw { done, .. } => done(Err(error)),
            Self::Resume => {}
        }
    }
}

/// Which thread appends what was pushed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fetched {
    /// The append thread, which is woken.
    ByThread,
    /// The thread that pushed it, as soon as it has pushed all that it has.
    ByPusher,
}

/// The queue of an appender.
pub(crate) struct AppendQueue<P> {
    waiting: Mutex<Waiting>,
    /// Locked by the thread that appends. It is locked and unlocked with `waiting` locked, so that no request is left behind
    /// when one thread stops appending and before another begins; only a close waits for this lock.
    appender: Mutex<P>,
    /// Wakes the append thread.
    wake: Wake,
    count_max: usize,
    bytes_max: usize,
}

#[derive(Default)]
struct Waiting {
    requests: Vec<AppendRequest>,
    bytes: usize,
    is_closed: bool,
    is_thread_asleep: bool,
    /// The memory of earlier requests, used again.
    spare: Vec<AppendRequest>,
}

/// Requests, and the appender that has to append them.
pub(crate) struct Taken<'a, P> {
    pub(crate) appender: MutexGuard<'a, P>,
    pub(crate) requests: Vec<AppendRequest>,
}

impl<P> AppendQueue<P> {
    pub(crate) fn new(appender: P, count_max: usize, bytes_max: usize) -> Self {
        Self {
            waiting: Mutex::default(),
            appender: Mutex::new(appender),
            wake: Wake::default(),
            count_max,
            bytes_max,
        }
    }

    /// What wakes the append thread.
    pub(crate) fn waker(&self) -> &Wake {
        &self.wake
    }

    /// Queues a request, or gives it back with the reason.
    pub(crate) fn push(
        &self,
        request: AppendRequest,
        fetched: Fetched,
    ) -> Result<(), (StoreError, AppendRequest)> {
        let mut waiting = self.waiting.lock();
        if waiting.is_closed {
            return Err((StoreError::ShuttingDown, request));
        }
        let (count, bytes) = (waiting.requests.len(), waiting.bytes);
        // Whatever its size, a request that finds the queue empty is taken.
        if count >= self.count_max || (count > 0 && bytes + request.bytes() > self.bytes_max) {
            return Err((StoreError::Busy { puts: count, bytes }, request));
        }
        waiting.bytes += request.bytes();
        waiting.requests.push(request);
        if fetched == Fetched::ByThread {
            self.wake(waiting);
        }
        Ok(())
    }

    /// Takes all requests, unless another thread appends: that one looks again before it stops.
    pub(crate) fn try_take(&self) -> Option<Taken<'_, P>> {
        self.take(&mut self.waiting.lock())
    }

    /// The same for the append thread, which sleeps when there is nothing to take.
    pub(crate) fn take_or_sleep(&self) -> Option<Taken<'_, P>> {
        let mut waiting = self.waiting.lock();
        let taken = self.take(&mut waiting);
        waiting.is_thread_asleep = taken.is_none();
        taken
    }

    /// Unlocks the appender after the requests were appended. With `goes_on`, takes the requests that came meanwhile instead;
    /// without, the append thread takes them.
    pub(crate) fn give_back<'a>(&'a self, mut done: Taken<'a, P>, goes_on: bool) -> Option<Taken<'a, P>> {
        done.requests.clear();
        let mut waiting = self.waiting.lock();
        waiting.spare = done.requests;
        if goes_on && !waiting.requests.is_empty() {
            return Some(Taken { appender: done.appender, requests: waiting.take_requests() });
        }
        drop(done.appender);
        if !waiting.requests.is_empty() {
            self.wake(waiting);
        }
        None
    }

    /// Wakes the append thread for requests that wait while no thread appends.
    pub(crate) fn rouse(&self) {
        let waiting = self.waiting.lock();
        if !waiting.requests.is_empty() {
            self.wake(waiting);
        }
    }

    /// Refuses new requests, waits for the thread that appends, and returns the requests that are left.
    pub(crate) fn close(&self) -> Taken<'_, P> {
        self.waiting.lock().is_closed = true;
        let appender = self.appender.lock();
        let requests = self.waiting.lock().take_requests();
        Taken { appender, requests }
    }

    /// Refuses new requests and gives back what waits.
    pub(crate) fn abandon(&self) -> Vec<AppendRequest> {
        let mut waiting = self.waiting.lock();
        waiting.is_closed = true;
        waiting.take_requests()
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.lock().requests.len()
    }

    fn take(&self, waiting: &mut Waiting) -> Option<Taken<'_, P>> {
        if waiting.requests.is_empty() {
            return None;
        }
        let appender = self.appender.try_lock()?;
        Some(Taken { appender, requests: waiting.take_requests() })
    }

    /// Wakes the append thread, if it sleeps and no other thread appends.
    fn wake(&self, mut waiting: MutexGuard<'_, Waiting>) {
        if !self.appender.is_locked() && std::mem::take(&mut waiting.is_thread_asleep) {
            drop(waiting);
            self.wake.wake();
        }
    }
}

impl Waiting {
    fn take_requests(&mut self) -> Vec<AppendRequest> {
        self.bytes = 0;
        std::mem::replace(&mut self.requests, std::mem::take(&mut self.spare))
    }
}

impl<P> std::fmt::Debug for AppendQueue<P> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("AppendQueue")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(number: u64) -> AppendRequest {
        AppendRequest::Raw { position: number, parts: vec![Bytes::from_static(b"x")], done: Box::new(|_| {}) }
    }

    fn positions(taken: &Taken<'_, ()>) -> Vec<u64> {
        let position = |request: &AppendRequest| match request {
            AppendRequest::Raw { position, .. } => *position,
            AppendRequest::Put { .. } | AppendRequest::Resume => unreachable!("the test puts nothing"),
        };
        taken.requests.iter().map(position).collect()
    }

    fn queue() -> AppendQueue<()> {
        AppendQueue::new((), 100, 100)
    }

    #[test]
    fn who_appends_finds_what_came_meanwhile() {
        let queue = queue();
        assert!(queue.try_take().is_none(), "nothing waits");
        assert!(queue.push(request(1), Fetched::ByPusher).is_ok());
        let first = queue.try_take().expect("requests to append");
        assert!(queue.push(request(2), Fetched::ByPusher).is_ok());
        assert!(queue.push(request(3), Fetched::ByThread).is_ok());
        assert!(queue.try_take().is_none(), "another thread appends");
        let second = queue.give_back(first, true).expect("what came meanwhile");
        assert_eq!(positions(&second), [2, 3]);
        assert!(queue.give_back(second, true).is_none());
        assert_eq!(queue.len(), 0);
    }

    #[test]
    fn the_append_thread_is_woken_only_when_it_sleeps_and_no_other_thread_appends() {
        let queue = queue();
        let is_woken = || queue.wake.is_woken();
        assert!(queue.push(request(1), Fetched::ByThread).is_ok());
        assert!(!is_woken(), "it is awake and will look");
        let first = queue.take_or_sleep().expect("requests to append");
        assert!(queue.push(request(2), Fetched::ByThread).is_ok());
        assert!(queue.take_or_sleep().is_none(), "another thread appends: it sleeps");
        assert!(queue.push(request(3), Fetched::ByThread).is_ok());
        assert!(!is_woken(), "who appends will look");
        assert!(queue.give_back(first, false).is_none());
        assert!(is_woken(), "he did not, and left it to the thread");
        assert_eq!(positions(&queue.take_or_sleep().expect("what was left")), [2, 3]);
    }

    #[test]
    fn a_close_waits_for_who_appends_and_gets_what_is_left() {
        let queue = queue();
        assert!(queue.push(request(1), Fetched::ByPusher).is_ok());
        let held = queue.try_take().expect("requests to append");
        assert!(queue.push(request(2), Fetched::ByPusher).is_ok());
        std::thread::scope(|scope| {
            let closer = scope.spawn(|| positions(&queue.close()));
            while queue.push(request(3), Fetched::ByPusher).is_ok() {
                std::thread::yield_now();
            }
            assert!(queue.give_back(held, false).is_none());
            assert_eq!(closer.join().unwrap()[0], 2);
        });
        assert!(matches!(
            queue.push(request(4), Fetched::ByPusher),
            Err((StoreError::ShuttingDown, AppendRequest::Raw { position: 4, .. }))
        ));
    }

    #[test]
    fn requests_that_their_pusher_forgot_are_found() {
        let queue = queue();
        assert!(queue.take_or_sleep().is_none());
        assert!(queue.push(request(1), Fetched::ByPusher).is_ok());
        assert!(!queue.wake.is_woken());
        queue.rouse();
        assert!(queue.wake.is_woken());
    }
}
