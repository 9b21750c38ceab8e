//! Simulated processes. All machines of a simulation share one thread; this module tracks which process owns each task,
//! so that killing a process ends only its tasks.
//!
//! Invariant: a task spawned through [`inherit_simulated_process`] belongs to the spawning task's process, and no task of an
//! ended process is polled again. Outside a simulation, `inherit_simulated_process` has no effect.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::resume_unwind;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::task::JoinHandle;

thread_local! {
    /// The process whose task this thread is running.
    static CURRENT: RefCell<Option<SimulatedProcess>> = const { RefCell::new(None) };
}

/// A simulated process. Clones share their state.
#[derive(Clone)]
pub struct SimulatedProcess(Arc<Mutex<ProcessState>>);

/// Called with the reason when the process ends.
type OnEnd = Box<dyn FnOnce(&str) + Send>;

struct ProcessState {
    name: String,
    /// Why it ended, once it has.
    end: Option<String>,
    is_paused: bool,
    /// The wakers of its tasks, by task number.
    tasks: BTreeMap<u64, Waker>,
    next_task_number: u64,
    on_end: Option<OnEnd>,
}

/// The panic payload that unwinds a task of an ended process.
struct ProcessEnded;

impl fmt::Debug for SimulatedProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.0.lock();
        f.debug_struct("SimulatedProcess")
            .field("tasks", &state.tasks.len())
            .field("end", &state.end)
            .finish()
    }
}

impl SimulatedProcess {
    /// Creates a process without tasks; `name` appears in its logs. Whoever ends the process calls `on_end` with the reason.
    /// `on_end` should disconnect the process from its disk and its network.
    pub fn new(name: &str, on_end: impl FnOnce(&str) + Send + 'static) -> Self {
        Self(Arc::new(Mutex::new(ProcessState {
            name: name.to_owned(),
            end: None,
            is_paused: false,
            tasks: BTreeMap::new(),
            next_task_number: 0,
            on_end: Some(Box::new(on_end)),
        })))
    }

    /// The name of the process.
    pub fn name(&self) -> String {
        self.0.lock().name.clone()
    }

    /// The simulated process of the calling task, if any.
    pub fn current() -> Option<Self> {
        // An exiting thread may have dropped its thread-locals.
        CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
    }

    /// Starts a task of this process. Its handle returns an error when the process ends first.
    pub fn spawn<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        tokio::spawn(self.enter(|| inherit_simulated_process(work)))
    }

    /// Ends the process as a kill does: no task takes another step, and all are dropped soon. Only the first reason counts.
    pub fn end(&self, reason: &str) {
        let (wakers, on_end) = {
            let mut state = self.0.lock();
            if state.end.is_some() {
                return;
            }
            state.end = Some(reason.to_owned());
            (state.wakers(), state.on_end.take())
        };
        if let Some(on_end) = on_end {
            on_end(reason);
        }
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Ends the calling task's process, and unwinds the task. Returns only outside a simulation, or if the task is
    /// already unwinding.
    pub fn exit_simulated(reason: &str) {
        if let Some(process) = Self::current() {
            process.end(reason);
            if !std::thread::panicking() {
                resume_unwind(Box::new(ProcessEnded));
            }
        }
    }

    /// Why the process ended; `None` while it runs.
    pub fn end_reason(&self) -> Option<String> {
        self.0.lock().end.clone()
    }

    /// Whether the process has ended.
    pub fn is_ended(&self) -> bool {
        self.0.lock().end.is_some()
    }

    /// Pauses or resumes all tasks, like `SIGSTOP` and `SIGCONT`.
    pub fn pause(&self, is_paused: bool) {
        let wakers = {
            let mut state = self.0.lock();
            state.is_paused = is_paused;
            if is_paused { Vec::new() } else { state.wakers() }
        };
        wakers.into_iter().for_each(Waker::wake);
    }

    /// The number of tasks. An ended process's tasks are dropped when they are next scheduled.
    pub fn tasks(&self) -> usize {
        self.0.lock().tasks.len()
    }

    /// Runs `action` as this process.
    fn enter<T>(&self, action: impl FnOnce() -> T) -> T {
        struct RestoreGuard(Option<SimulatedProcess>);
        impl Drop for RestoreGuard {
            fn drop(&mut self) {
                CURRENT.set(self.0.take());
            }
        }
        let _guard = RestoreGuard(CURRENT.replace(Some(self.clone())));
        action()
    }

    fn decide_poll(&self, number: &mut Option<u64>, waker: &Waker) -> PollDecision {
        let mut state = self.0.lock();
        if state.end.is_some() {
            return PollDecision::Never;
        }
        if number.is_none() {
            // A task's waker never changes, so store it only once.
            let next = state.next_task_number;
            state.next_task_number += 1;
            state.tasks.insert(next, waker.clone());
            *number = Some(next);
        }
        if state.is_paused { PollDecision::Later } else { PollDecision::Now }
    }
}

impl ProcessState {
    fn wakers(&self) -> Vec<Waker> {
        self.tasks.values().cloned().collect()
    }
}

enum PollDecision {
    Now,
    Later,
    Never,
}

/// Ties a task to the caller's simulated process, so that it ends with that process. Wrap every task that a server spawns.
pub fn inherit_simulated_process<T>(work: impl Future<Output = T> + Send + 'static) -> ProcessTask<T> {
    ProcessTask { process: SimulatedProcess::current(), number: None, work: Some(Box::pin(work)) }
}

/// A task that ends with its process.
pub struct ProcessTask<T> {
    process: Option<SimulatedProcess>,
    /// The task's number in its process, assigned at the first poll.
    number: Option<u64>,
    /// Boxed, so that tokio's task harness is compiled once per output type, and not once per task.
    work: Option<Pin<Box<dyn Future<Output = T> + Send>>>,
}

impl<T> Drop for ProcessTask<T> {
    fn drop(&mut self) {
        if let Some(process) = self.process.take() {
            process.enter(|| self.work = None);
            if let Some(number) = &self.number {
                process.0.lock().tasks.remove(number);
            }
        }
    }
}

impl<T> Future for ProcessTask<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let Self { process, number, work } = self.get_mut();
        let Some(process) = process else {
            return work.as_mut().expect("polled after completion").as_mut().poll(cx);
        };
        match process.decide_poll(number, cx.waker()) {
            PollDecision::Now => {}
            PollDecision::Later => return Poll::Pending,
            PollDecision::Never => {
                process.enter(|| *work = None);
                // Unwind, because the task has no result to return.
                resume_unwind(Box::new(ProcessEnded));
            }
        }
        process.enter(|| work.as_mut().expect("polled after completion").as_mut().poll(cx))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use super::*;

    /// Counts seconds, in a task that a task of the process started.
    fn spawn_counter(process: &SimulatedProcess) -> Arc<AtomicU64> {
        let seconds = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&seconds);
        process.spawn(async move {
            tokio::spawn(inherit_simulated_process(async move {
                loop {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    counted.fetch_add(1, Ordering::SeqCst);
                }
            }));
        });
        seconds
    }

    #[tokio::test(start_paused = true)]
    async fn the_end_of_a_process_ends_all_its_tasks_and_no_others() {
        let [one, other] = ["one", "other"].map(|name| SimulatedProcess::new(name, |_| {}));
        let (ones, others) = (spawn_counter(&one), spawn_counter(&other));
        tokio::time::sleep(Duration::from_millis(5_500)).await;
        one.end("killed");
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!((ones.load(Ordering::SeqCst), others.load(Ordering::SeqCst)), (5, 10));
        assert_eq!((one.tasks(), other.tasks()), (0, 1));
        assert_eq!((one.end_reason().as_deref(), other.end_reason()), (Some("killed"), None));
        assert_eq!(Arc::strong_count(&ones), 1, "what its tasks held is free");
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_ends_its_process_does_nothing_more() {
        let ends = Arc::new(AtomicU64::new(0));
        let ended = Arc::clone(&ends);
        let process = SimulatedProcess::new("one", move |_| _ = ended.fetch_add(1, Ordering::SeqCst));
        let seconds = spawn_counter(&process);
        let outcome = process.spawn(async {
            SimulatedProcess::exit_simulated("the disk failed");
            unreachable!("the process has ended");
        });
        assert!(outcome.await.is_err());
        assert_eq!(
            (ends.load(Ordering::SeqCst), process.end_reason().as_deref()),
            (1, Some("the disk failed"))
        );
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(seconds.load(Ordering::SeqCst), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_in_critical_work_ends_the_process_alone() {
        let process = SimulatedProcess::new("one", |_| {});
        let work =
            process.spawn(async { crate::critical("an append", || resume_unwind(Box::new("slipped"))) });
        assert!(work.await.is_err());
        assert!(process.end_reason().is_some_and(|reason| reason.contains("an append")));
    }

    #[tokio::test(start_paused = true)]
    async fn a_paused_process_resumes_where_it_stopped() {
        let process = SimulatedProcess::new("one", |_| {});
        let seconds = spawn_counter(&process);
        tokio::time::sleep(Duration::from_millis(5_500)).await;
        process.pause(true);
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(seconds.load(Ordering::SeqCst), 5);
        process.pause(false);
        tokio::time::sleep(Duration::from_secs(3)).await;
        // The sleep that expired during the pause completes at once.
        assert_eq!(seconds.load(Ordering::SeqCst), 8);
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_panic_of_a_supervised_task_ends_the_process() {
        let process = SimulatedProcess::new("one", |_| {});
        assert_eq!(process.spawn(crate::abort_on_panic("done", async { 7 })).await.unwrap(), 7);
        let cancelled = process.spawn(crate::abort_on_panic("cancelled", std::future::pending::<()>()));
        tokio::task::yield_now().await;
        cancelled.abort();
        assert!(cancelled.await.is_err() && !process.is_ended());
        let panicking = process.spawn(crate::abort_on_panic("clumsy", async {
            tokio::task::yield_now().await;
            resume_unwind(Box::new("slipped"))
        }));
        assert!(panicking.await.is_err());
        assert!(process.end_reason().is_some_and(|reason| reason.contains("clumsy")));
    }
}
