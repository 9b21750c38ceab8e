//! Runs a Raft log's tasks. In production the log and each of its stages has a thread and tokio runtime, so that client load
//! elsewhere in the process cannot delay an election. In a simulation the tasks share the simulator's runtime.

use std::io;
use std::sync::Once;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use runtime::Runtime;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::consensus::async_runtime::SimulatedTasks;
use crate::error::{GroupError, LogError};

/// How long the thread waits for disk work when it ends.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The nice value of the log's threads.
const NICE: i32 = -10;

#[derive(Debug)]
pub(crate) enum LogExecutor {
    Thread { runtime: Handle, thread: Mutex<Option<LogThread>> },
    Simulated(SimulatedTasks),
}

#[derive(Debug)]
pub(crate) struct LogThread {
    stop: oneshot::Sender<()>,
    handle: std::thread::JoinHandle<()>,
}

/// Raises the priority of the calling thread. On an overloaded machine a leader otherwise cannot send its heartbeats in time, and
/// leadership flaps (docs/design/replication.md#the-election).
fn raise_priority() {
    static LOGGED: Once = Once::new();
    let Err(error) = rustix::process::nice(NICE) else { return };
    LOGGED.call_once(|| {
        tracing::info!(
            %error,
            "the log's thread runs with normal priority: the group may change its leader when this machine is overloaded. To \
             avoid that, allow the process a nice value of {NICE} (LimitNICE, or CAP_SYS_NICE)"
        );
    });
}

impl LogExecutor {
    /// Runs `start` on a new thread with this name, and returns what it started.
    pub(crate) async fn start<T: Send + 'static>(
        runtime: &Runtime,
        name: &'static str,
        has_high_priority: bool,
        start: BoxFuture<'static, Result<T, LogError>>,
    ) -> Result<(Self, T), LogError> {
        if runtime.is_simulated() {
            let tasks = SimulatedTasks::new(runtime.clone());
            let started = tasks.run(start).await;
            if started.is_err() {
                tasks.abort();
            }
            return Ok((Self::Simulated(tasks), started?));
        }
        let spawn_error = |source: io::Error| LogError::Network { action: "start a thread", source };
        let (sender, receiver) = oneshot::channel();
        let (stop, stopped) = oneshot::channel();
        let run = move || {
            let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime,
                Err(source) => {
                    let _ = sender.send(Err(LogError::Network { action: "start a runtime", source }));
                    return;
                }
            };
            let handle = runtime.handle().clone();
            runtime.block_on(async move {
                let started = start.await;
                // Not earlier: threads that `start` creates would inherit the priority.
                if has_high_priority {
                    raise_priority();
                }
                let is_started = started.is_ok();
                let is_received = sender.send(started.map(|started| (handle, started))).is_ok();
                if is_started && is_received {
                    let _ = stopped.await;
                }
            });
            runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
        };
        let handle = std::thread::Builder::new().name(name.to_owned()).spawn(run).map_err(spawn_error)?;
        let started = receiver.await;
        let (runtime, started) =
            started.map_err(|_| LogError::Raft("the thread died while starting".to_owned()))??;
        Ok((Self::Thread { runtime, thread: Mutex::new(Some(LogThread { stop, handle })) }, started))
    }

    /// Runs a future on the executor's thread, whatever runtime the caller is on.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, GroupError> {
        self.spawn(Box::pin(work)).await.map_err(|_| GroupError::Stopped)
    }

    pub(super) fn spawn<T: Send + 'static>(&self, work: BoxFuture<'static, T>) -> JoinHandle<T> {
        match self {
            Self::Thread { runtime, .. } => runtime.spawn(work),
            Self::Simulated(tasks) => tasks.spawn(work),
        }
    }

    /// Stops all of the executor's tasks. They are gone on return, or in a simulation after the next await.
    pub(crate) fn stop(&self) {
        match self {
            Self::Thread { thread, .. } => {
                if let Some(LogThread { stop, handle }) = thread.lock().take() {
                    let _ = stop.send(());
                    if handle.thread().id() != std::thread::current().id() {
                        let _ = handle.join();
                    }
                }
            }
            Self::Simulated(tasks) => tasks.abort(),
        }
    }
}

impl Drop for LogExecutor {
    fn drop(&mut self) {
        self.stop();
    }
}
