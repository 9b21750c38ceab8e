//! The threads of tiered storage: downloads, compression and TLS never run on a thread that serves connections.

use std::io;
use std::panic::resume_unwind;

use runtime::{Runtime, inherit_simulated_process};
use tokio::runtime::{Builder, Handle};
use tokio::task::JoinHandle;

/// An upload may keep one thread busy.
const THREADS: usize = 2;

/// A dedicated tokio runtime; in a simulation, the caller's.
#[derive(Debug)]
pub struct TieredExecutor {
    handle: Handle,
    owned_runtime: Option<tokio::runtime::Runtime>,
}

/// Aborts a task when dropped.
struct AbortOnDrop<T>(JoinHandle<T>);

impl TieredExecutor {
    /// Starts the threads.
    pub fn start(runtime: &Runtime) -> io::Result<Self> {
        if runtime.is_simulated() {
            return Ok(Self { handle: Handle::current(), owned_runtime: None });
        }
        let owned_runtime =
            Builder::new_multi_thread().worker_threads(THREADS).thread_name("tiered").enable_all().build()?;
        Ok(Self { handle: owned_runtime.handle().clone(), owned_runtime: Some(owned_runtime) })
    }

    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.handle.spawn(inherit_simulated_process(work));
    }

    /// Spawns `work` at once, and returns a future of its result. Dropping the future aborts the work.
    pub fn run<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        work: F,
    ) -> impl Future<Output = T> + Send + use<T, F> {
        let mut task = AbortOnDrop(self.handle.spawn(inherit_simulated_process(work)));
        async move {
            match (&mut task.0).await.map_err(tokio::task::JoinError::try_into_panic) {
                Ok(result) => result,
                Err(Ok(panic)) => resume_unwind(panic),
                // The executor is shutting down, and its owner with it.
                Err(Err(_)) => std::future::pending().await,
            }
        }
    }
}

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Drop for TieredExecutor {
    fn drop(&mut self) {
        self.owned_runtime.take().into_iter().for_each(tokio::runtime::Runtime::shutdown_background);
    }
}
