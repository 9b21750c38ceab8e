//! Named background tasks that stop together. Every server starts its tasks here.
//!
//! Invariant: after [`Tasks::stop`], a task ends by itself or is cancelled and logged at the timeout. A panic ends the
//! process, because the task's state may be inconsistent.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use runtime::{AlignedTimer, inherit_simulated_process};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::fatal::fatal;
use crate::shutdown::Shutdown;

type OnPanic = Arc<dyn Fn(&str, &str) + Send + Sync>;

/// The tasks of one owner. Clones share them.
#[derive(Clone)]
pub struct Tasks {
    shutdown: Shutdown,
    /// Ends the tasks that did not stop in time.
    cancelled: CancellationToken,
    tracker: TaskTracker,
    running: Arc<Mutex<RunningTasks>>,
    on_panic: OnPanic,
    aligned_timer: AlignedTimer,
}

#[derive(Default)]
struct RunningTasks {
    names: BTreeMap<u64, String>,
    next: u64,
}

impl Default for Tasks {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Tasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tasks").field("names", &self.names()).finish_non_exhaustive()
    }
}

impl Tasks {
    /// No tasks yet.
    pub fn new() -> Self {
        Self::with_panic_handler(|name, reason| fatal(format_args!("task {name} panicked: {reason}")))
    }

    /// Like [`Self::new`], but a panic calls `on_panic` with the task's name and the reason.
    pub fn with_panic_handler(on_panic: impl Fn(&str, &str) + Send + Sync + 'static) -> Self {
        Self {
            shutdown: Shutdown::new(),
            cancelled: CancellationToken::new(),
            tracker: TaskTracker::new(),
            running: Arc::default(),
            on_panic: Arc::new(on_panic),
            aligned_timer: AlignedTimer::new(Instant::now().into_std()),
        }
    }

    /// Like [`Self::new`], but periodic tasks share their wake-ups with other work on `aligned_timer`.
    pub fn with_aligned_timer(aligned_timer: AlignedTimer) -> Self {
        Self { aligned_timer, ..Self::new() }
    }

    /// The request to stop that the tasks wait for.
    pub fn shutdown(&self) -> &Shutdown {
        &self.shutdown
    }

    /// Starts a task. It should end soon after its [`Shutdown`] was requested.
    pub fn spawn<F>(&self, name: impl Into<String>, task: impl FnOnce(Shutdown) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn_boxed(name.into(), Box::pin(task(self.shutdown.clone())));
    }

    /// Boxed, so that tokio's part of a task is compiled once, and not for each type of future.
    fn spawn_boxed(&self, name: String, task: BoxFuture<'static, ()>) {
        let entry = TaskRegistration::new(&self.running, name);
        let task = AssertUnwindSafe(task).catch_unwind();
        let (cancelled, on_panic) = (self.cancelled.clone(), Arc::clone(&self.on_panic));
        self.tracker.spawn(inherit_simulated_process(async move {
            if let Some(Err(panic)) = cancelled.run_until_cancelled(task).await {
                on_panic(&entry.name(), panic_message(panic.as_ref()));
            }
        }));
    }

    /// Starts a task that is dropped at its current `await` when the stop is requested.
    pub fn spawn_until_stopped(
        &self,
        name: impl Into<String>,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        // Boxed here, so that the `select!` is compiled once, and not per task.
        self.spawn_boxed_until_stopped(name.into(), Box::pin(work));
    }

    fn spawn_boxed_until_stopped(&self, name: String, work: BoxFuture<'static, ()>) {
        self.spawn(name, |shutdown| async move {
            tokio::select! {
                biased;
                () = shutdown.requested() => {}
                () = work => {}
            }
        });
    }

    /// Runs `work` every `period`, first after one period, until stopped. Periods of whole seconds share wake-ups.
    pub fn spawn_periodic(
        &self,
        name: impl Into<String>,
        period: Duration,
        mut work: impl FnMut() + Send + 'static,
    ) {
        let aligned_timer = self.aligned_timer;
        self.spawn_until_stopped(name, async move {
            loop {
                aligned_timer.sleep(period).await;
                work();
            }
        });
    }

    /// The names of the tasks that still run.
    pub fn names(&self) -> Vec<String> {
        self.running.lock().names.values().cloned().collect()
    }

    /// Requests the stop, waits up to `timeout` for all tasks together, cancels the rest and waits for those too. Returns the
    /// names of the cancelled tasks. Tasks that are started later end at once.
    pub async fn stop(&self, timeout: Duration) -> Vec<String> {
        self.shutdown.request();
        self.tracker.close();
        let mut cancelled = Vec::new();
        if tokio::time::timeout(timeout, self.tracker.wait()).await.is_err() {
            cancelled = self.names();
            for name in &cancelled {
                tracing::warn!("task {name} did not stop within {timeout:?} and is cancelled");
            }
        }
        self.cancelled.cancel();
        self.tracker.wait().await;
        cancelled
    }
}

/// Removes a task's name however the task ends.
struct TaskRegistration {
    running: Arc<Mutex<RunningTasks>>,
    number: u64,
}

impl TaskRegistration {
    fn new(running: &Arc<Mutex<RunningTasks>>, name: String) -> Self {
        let mut inner = running.lock();
        let number = inner.next;
        inner.next += 1;
        inner.names.insert(number, name);
        Self { running: Arc::clone(running), number }
    }

    fn name(&self) -> String {
        self.running.lock().names.get(&self.number).cloned().unwrap_or_default()
    }
}

impl Drop for TaskRegistration {
    fn drop(&mut self) {
        self.running.lock().names.remove(&self.number);
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no panic message")
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn a_stop_lets_tasks_end_by_themselves_and_joins_them() {
        let tasks = Tasks::new();
        let (done, mut ended) = mpsc::channel(1);
        tasks.spawn("polite", |shutdown| async move {
            shutdown.requested().await;
            done.send(()).await.unwrap();
        });
        assert_eq!(tasks.names(), ["polite"]);
        assert!(tasks.stop(Duration::from_secs(60)).await.is_empty());
        assert!(ended.try_recv().is_ok());
        assert!(tasks.names().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_ignores_the_stop_is_cancelled_after_the_timeout() {
        let tasks = Tasks::new();
        let (held, mut dropped) = mpsc::channel::<()>(1);
        tasks.spawn("deaf", |_| async move {
            let _held = held;
            std::future::pending().await
        });
        assert_eq!(tasks.stop(Duration::from_secs(5)).await, ["deaf"]);
        assert_eq!(dropped.recv().await, None, "its future was dropped");
    }

    #[tokio::test]
    async fn a_panic_reaches_the_owner_with_name_and_reason() {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let tasks = Tasks::with_panic_handler(move |name, reason| {
            sender.send(format!("{name}: {reason}")).unwrap();
        });
        tasks.spawn("clumsy", |_| async { panic!("slipped on {}", 1) });
        assert_eq!(receiver.recv().await.unwrap(), "clumsy: slipped on 1");
    }

    #[tokio::test(start_paused = true)]
    async fn a_periodic_task_runs_until_it_is_stopped() {
        let tasks = Tasks::new();
        let (tick, mut ticked) = mpsc::unbounded_channel();
        tasks.spawn_periodic("clock", Duration::from_secs(5), move || tick.send(()).unwrap());
        ticked.recv().await.unwrap();
        ticked.recv().await.unwrap();
        assert!(tasks.stop(Duration::from_secs(1)).await.is_empty());
        while ticked.try_recv().is_ok() {}
        assert_eq!(ticked.recv().await, None);
    }

    #[tokio::test]
    async fn ended_tasks_leave_nothing_behind() {
        let tasks = Tasks::new();
        for _ in 0..1000 {
            tasks.spawn("short", |_| async {});
            tokio::task::yield_now().await;
        }
        tasks.tracker.close();
        tasks.tracker.wait().await;
        assert_eq!(tasks.names(), [""; 0]);
    }
}
