//! openraft's async runtime: tokio. In a simulation, random numbers come from the seed and tasks end with their log; in
//! production they end with the log's runtime.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft_rt::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::{TokioInstant, TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime};
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use runtime::{Runtime, abort_on_panic, inherit_simulated_process};
use tokio::task::{AbortHandle, JoinHandle};

use crate::consensus::ordered_watch::OrderedWatch;

tokio::task_local! {
    /// The simulated log that a task belongs to.
    static SIMULATED_TASKS: SimulatedTasks;
}

/// The tasks of one log in a simulation, where all logs share one thread.
#[derive(Debug, Clone)]
pub(crate) struct SimulatedTasks {
    runtime: Runtime,
    tasks: Arc<Mutex<Vec<AbortHandle>>>,
}

impl SimulatedTasks {
    pub(crate) fn new(runtime: Runtime) -> Self {
        Self { runtime, tasks: Arc::default() }
    }

    /// Runs a future as part of the log, with every task that it spawns.
    pub(crate) async fn run<T>(&self, work: impl Future<Output = T>) -> T {
        SIMULATED_TASKS.scope(self.clone(), work).await
    }

    pub(crate) fn spawn<T: Send + 'static>(&self, task: BoxFuture<'static, T>) -> JoinHandle<T> {
        let handle = tokio::spawn(inherit_simulated_process(SIMULATED_TASKS.scope(self.clone(), task)));
        let mut tasks = self.tasks.lock();
        tasks.retain(|task| !task.is_finished());
        tasks.push(handle.abort_handle());
        handle
    }

    /// Ends all tasks of the log, as the end of its process would.
    pub(crate) fn abort(&self) {
        let tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.iter().for_each(AbortHandle::abort);
    }
}

/// Starts a task that ends with the log at the latest. Call it from another task of the log. Its panic ends the process.
///
/// The task is boxed to save compile time: tokio's task code is instantiated for each future type.
pub(crate) fn spawn<T>(task: T) -> JoinHandle<T::Output>
where
    T: Future + Send + 'static,
    T::Output: Send + 'static,
{
    spawn_unsupervised(Box::pin(abort_on_panic("a task of the replicated log", task)))
}

/// Like `spawn`, for a connection's task: its panic only closes that connection.
pub(crate) fn spawn_unsupervised<T: Send + 'static>(task: BoxFuture<'static, T>) -> JoinHandle<T> {
    match SIMULATED_TASKS.try_with(Clone::clone) {
        Ok(simulated) => simulated.spawn(task),
        Err(_) => tokio::spawn(task),
    }
}

#[derive(Debug)]
pub(crate) struct RaftRuntime(TokioRuntime);

impl AsyncRuntime for RaftRuntime {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = TokioInstant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = TokioMpsc;
    type Watch = OrderedWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: TokioInstant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: TokioInstant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        error.is_panic()
    }

    /// openraft calls this when it draws an election timeout, not more often.
    fn thread_rng() -> SmallRng {
        let seed = SIMULATED_TASKS.try_with(|simulated| simulated.runtime.random());
        SmallRng::seed_from_u64(seed.unwrap_or_else(|_| Runtime::system().random()))
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use runtime::SimulatedProcess;

    use super::*;

    #[test]
    fn openrafts_own_suite_passes() {
        openraft_rt::testing::Suite::<RaftRuntime>::test_all();
    }

    #[tokio::test]
    async fn a_panic_in_a_task_of_the_log_ends_the_process() {
        let (process, tasks) = (SimulatedProcess::new("n0", |_| {}), SimulatedTasks::new(Runtime::system()));
        let start = async { spawn(async { panic!("slipped") }).await.is_err() };
        let _ = process.spawn(async move { tasks.run(start).await }).await;
        assert!(process.is_ended());
    }
}
