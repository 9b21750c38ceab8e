//! The queue of append requests, bounded in count and bytes. A thread takes all queued requests at once, together with
//! the lock on the appender (the commit log's writer).
//!
//! Invariant: the thread that holds this lock appends, and on unlocking either finds the queue empty or wakes the append
//! thread. So a thread that finds the appender locked can leave its request queued and return.

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use runtime::Wake;
use std::time::Instant;

use super::put::{Put, PutSource};
use crate::error::StoreError;

/// Called with the log's end after a slave has stored its master's bytes.
pub(crate) type RawCallback = Box<dyn FnOnce(Result<u64, StoreError>) + Send>;

pub(crate) enum AppendRequest {
    /// Messages to store (RocketMQ's `putMessage`), whose offsets the appender assigns.
    Put { put: Put, source: PutSource, started_at: Instant },
    /// A master's log bytes, whose position is already fixed.
    Raw { position: u64, parts: Vec<Bytes>, done: RawCallback },
    /// Makes the appender recheck the sends that flow control (`AppendWindow`) holds back.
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

    pub(crate) fn reject(self, error: StoreError) {
        match self {
            Self::Put { put, .. } => put.done.on_complete(Err(error)),
            Self::Raw { done, .. } => done(Err(error)),
            Self::Resume => {}
        }
    }
}

/// Which thread appends what was pushed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AppendedBy {
    /// The append thread, which is woken.
    AppendThread,
    /// The pushing thread, after its last push.
    Caller,
}

pub(crate) struct AppendQueue<P> {
    inner: Mutex<Inner>,
    /// Held by the appending thread. Locked and unlocked under `inner`, so that no request is stranded between two
    /// appending threads. Only `close` blocks on it.
    appender: Mutex<P>,
    wake: Wake,
    count_max: usize,
    bytes_max: usize,
}

#[derive(Default)]
struct Inner {
    requests: Vec<AppendRequest>,
    bytes: usize,
    is_closed: bool,
    is_thread_asleep: bool,
    /// An empty vector whose allocation is reused.
    spare: Vec<AppendRequest>,
}

/// Requests, and the appender that has to append them.
pub(crate) struct AppendGuard<'a, P> {
    pub(crate) appender: MutexGuard<'a, P>,
    pub(crate) requests: Vec<AppendRequest>,
}

impl<P> AppendQueue<P> {
    pub(crate) fn new(appender: P, count_max: usize, bytes_max: usize) -> Self {
        Self {
            inner: Mutex::default(),
            appender: Mutex::new(appender),
            wake: Wake::default(),
            count_max,
            bytes_max,
        }
    }

    pub(crate) fn waker(&self) -> &Wake {
        &self.wake
    }

    /// Queues a request, or returns it with the error.
    pub(crate) fn push(
        &self,
        request: AppendRequest,
        appended_by: AppendedBy,
    ) -> Result<(), (StoreError, AppendRequest)> {
        let mut inner = self.inner.lock();
        if inner.is_closed {
            return Err((StoreError::ShuttingDown, request));
        }
        let (count, bytes) = (inner.requests.len(), inner.bytes);
        // An empty queue accepts a request of any size.
        if count >= self.count_max || (count > 0 && bytes + request.bytes() > self.bytes_max) {
            return Err((StoreError::Busy { puts: count, bytes }, request));
        }
        inner.bytes += request.bytes();
        inner.requests.push(request);
        if appended_by == AppendedBy::AppendThread {
            self.wake(inner);
        }
        Ok(())
    }

    /// Takes all requests, unless another thread is appending: that thread rechecks the queue before it stops.
    pub(crate) fn try_take(&self) -> Option<AppendGuard<'_, P>> {
        self.take(&mut self.inner.lock())
    }

    /// Like `try_take`, but marks the append thread as asleep if it gets nothing.
    pub(crate) fn take_or_sleep(&self) -> Option<AppendGuard<'_, P>> {
        let mut inner = self.inner.lock();
        let guard = self.take(&mut inner);
        inner.is_thread_asleep = guard.is_none();
        guard
    }

    /// Unlocks the appender and leaves newly queued requests to the append thread. With `take_more`, keeps the lock and
    /// returns those requests instead.
    pub(crate) fn release<'a>(
        &'a self,
        mut guard: AppendGuard<'a, P>,
        take_more: bool,
    ) -> Option<AppendGuard<'a, P>> {
        guard.requests.clear();
        let mut inner = self.inner.lock();
        inner.spare = guard.requests;
        if take_more && !inner.requests.is_empty() {
            return Some(AppendGuard { appender: guard.appender, requests: inner.take_requests() });
        }
        drop(guard.appender);
        if !inner.requests.is_empty() {
            self.wake(inner);
        }
        None
    }

    /// Wakes the append thread for requests that wait while no thread appends.
    pub(crate) fn wake_if_pending(&self) {
        let inner = self.inner.lock();
        if !inner.requests.is_empty() {
            self.wake(inner);
        }
    }

    /// Rejects new requests, waits for the appending thread, and returns the remaining requests.
    pub(crate) fn close(&self) -> AppendGuard<'_, P> {
        self.inner.lock().is_closed = true;
        let appender = self.appender.lock();
        let requests = self.inner.lock().take_requests();
        AppendGuard { appender, requests }
    }

    /// Rejects new requests and returns the queued ones.
    pub(crate) fn abandon(&self) -> Vec<AppendRequest> {
        let mut inner = self.inner.lock();
        inner.is_closed = true;
        inner.take_requests()
    }

    pub(crate) fn len(&self) -> usize {
        self.inner.lock().requests.len()
    }

    fn take(&self, inner: &mut Inner) -> Option<AppendGuard<'_, P>> {
        if inner.requests.is_empty() {
            return None;
        }
        let appender = self.appender.try_lock()?;
        Some(AppendGuard { appender, requests: inner.take_requests() })
    }

    /// Wakes the append thread, if it sleeps and no other thread appends.
    fn wake(&self, mut inner: MutexGuard<'_, Inner>) {
        if !self.appender.is_locked() && std::mem::take(&mut inner.is_thread_asleep) {
            drop(inner);
            self.wake.wake();
        }
    }
}

impl Inner {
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

    fn positions(guard: &AppendGuard<'_, ()>) -> Vec<u64> {
        let position = |request: &AppendRequest| match request {
            AppendRequest::Raw { position, .. } => *position,
            AppendRequest::Put { .. } | AppendRequest::Resume => unreachable!("the test puts nothing"),
        };
        guard.requests.iter().map(position).collect()
    }

    fn queue() -> AppendQueue<()> {
        AppendQueue::new((), 100, 100)
    }

    #[test]
    fn the_appending_thread_takes_requests_pushed_meanwhile() {
        let queue = queue();
        assert!(queue.try_take().is_none(), "nothing waits");
        assert!(queue.push(request(1), AppendedBy::Caller).is_ok());
        let first = queue.try_take().expect("requests to append");
        assert!(queue.push(request(2), AppendedBy::Caller).is_ok());
        assert!(queue.push(request(3), AppendedBy::AppendThread).is_ok());
        assert!(queue.try_take().is_none(), "another thread appends");
        let second = queue.release(first, true).expect("what came meanwhile");
        assert_eq!(positions(&second), [2, 3]);
        assert!(queue.release(second, true).is_none());
        assert_eq!(queue.len(), 0);
    }

    #[test]
    fn the_append_thread_is_woken_only_when_it_sleeps_and_no_other_thread_appends() {
        let queue = queue();
        let is_woken = || queue.wake.is_woken();
        assert!(queue.push(request(1), AppendedBy::AppendThread).is_ok());
        assert!(!is_woken(), "the append thread is awake and will check the queue");
        let first = queue.take_or_sleep().expect("requests to append");
        assert!(queue.push(request(2), AppendedBy::AppendThread).is_ok());
        assert!(queue.take_or_sleep().is_none(), "another thread appends: it sleeps");
        assert!(queue.push(request(3), AppendedBy::AppendThread).is_ok());
        assert!(!is_woken(), "the appending thread will check the queue");
        assert!(queue.release(first, false).is_none());
        assert!(is_woken(), "the requests were left to the append thread");
        assert_eq!(positions(&queue.take_or_sleep().expect("what was left")), [2, 3]);
    }

    #[test]
    fn a_close_waits_for_the_appending_thread_and_gets_the_remaining_requests() {
        let queue = queue();
        assert!(queue.push(request(1), AppendedBy::Caller).is_ok());
        let guard = queue.try_take().expect("requests to append");
        assert!(queue.push(request(2), AppendedBy::Caller).is_ok());
        std::thread::scope(|scope| {
            let closer = scope.spawn(|| positions(&queue.close()));
            while queue.push(request(3), AppendedBy::Caller).is_ok() {
                std::thread::yield_now();
            }
            assert!(queue.release(guard, false).is_none());
            assert_eq!(closer.join().unwrap()[0], 2);
        });
        assert!(matches!(
            queue.push(request(4), AppendedBy::Caller),
            Err((StoreError::ShuttingDown, AppendRequest::Raw { position: 4, .. }))
        ));
    }

    #[test]
    fn requests_left_by_their_caller_wake_the_append_thread() {
        let queue = queue();
        assert!(queue.take_or_sleep().is_none());
        assert!(queue.push(request(1), AppendedBy::Caller).is_ok());
        assert!(!queue.wake.is_woken());
        queue.wake_if_pending();
        assert!(queue.wake.is_woken());
    }
}
