//! Lets a caller wait until a background service has done everything that is due.

use std::sync::Arc;
use std::time::Instant;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use runtime::{NextStep, Work, Worker};
use tokio::sync::oneshot;

/// Background work, which a worker thread runs in steps, that can tell whether anything is due.
pub(crate) trait DueWork: Work {
    /// Makes the next step discard times cached by earlier steps.
    fn discard_cached_times(&mut self, _now: Instant) {}

    /// Whether the step at `now` has left nothing that is due or in progress.
    fn has_caught_up(&self, now: Instant) -> bool;
}

/// The callers that wait for one worker to catch up. Dropping a sender releases its caller.
#[derive(Debug, Clone, Default)]
pub(crate) struct CatchUpWaiters(Arc<Mutex<Vec<oneshot::Sender<()>>>>);

impl CatchUpWaiters {
    /// Wraps `work` so that it releases the waiters. Spawn the result instead of `work`.
    pub(crate) fn watch(&self, work: impl DueWork) -> impl Work {
        WatchedWork { work, new_waiters: self.clone(), waiters: Vec::new() }
    }

    /// Completes when a step that starts after this call has caught up.
    pub(crate) fn wait(&self, worker: &Worker) -> BoxFuture<'static, ()> {
        let (sender, receiver) = oneshot::channel();
        self.0.lock().push(sender);
        worker.wake();
        Box::pin(async move { drop(receiver.await) })
    }
}

struct WatchedWork<W> {
    work: W,
    new_waiters: CatchUpWaiters,
    waiters: Vec<oneshot::Sender<()>>,
}

impl<W: DueWork> Work for WatchedWork<W> {
    fn step(&mut self, now: Instant) -> NextStep {
        self.waiters.append(&mut self.new_waiters.0.lock());
        if self.waiters.is_empty() {
            return self.work.step(now);
        }
        self.work.discard_cached_times(now);
        let next = self.work.step(now);
        if self.work.has_caught_up(now) {
            self.waiters.clear();
        }
        self.waiters.retain(|sender| !sender.is_closed());
        next
    }
}
