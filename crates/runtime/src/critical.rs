//! Aborts the process on a panic in a critical section or in a long-lived task.

use std::future::poll_fn;

use crate::process::SimulatedProcess;

/// Runs `work`, and aborts the process if it panics. Use it for changes to the log, the store or the replicated state: a panic
/// leaves them undefined, so nothing may be acknowledged after it. Other panics in a request only close its connection.
pub fn critical<T>(what: &str, work: impl FnOnce() -> T) -> T {
    struct AbortGuard<'a>(&'a str);
    impl Drop for AbortGuard<'_> {
        fn drop(&mut self) {
            // Reached only while a panic unwinds: otherwise `mem::forget` skips this.
            // A simulation runs many servers in one OS process, so only the panicking one ends.
            if let Some(simulated) = SimulatedProcess::current() {
                simulated.end(&format!("panic in a critical section: {}", self.0));
                return;
            }
            tracing::error!(what = self.0, "fatal: panic in a critical section; aborting");
            std::process::abort();
        }
    }
    let guard = AbortGuard(what);
    let result = work();
    std::mem::forget(guard);
    result
}

/// Wraps a long-lived task, so that its panic aborts the process. Without the task, the server would look healthy and not work.
pub fn abort_on_panic<F: Future>(name: &'static str, task: F) -> impl Future<Output = F::Output> {
    let mut task = Box::pin(task);
    poll_fn(move |cx| critical(name, || task.as_mut().poll(cx)))
}
