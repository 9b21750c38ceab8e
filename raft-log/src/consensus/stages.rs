//! The threads that write, send and apply entries for a busy log (docs/design/replication.md#threads).
//!
//! A hand-off costs two wake-ups. So the log's thread does small work itself, and also large work while entries come one
//! at a time.

use std::sync::Arc;

use runtime::abort_on_panic;
use tokio::task::JoinHandle;

use crate::consensus::executor::LogExecutor;
use crate::error::LogError;
use crate::membership::replica::ReplicaState;

/// The least work that is handed off. Writes and sends cost by the byte, and applying by the record. Entries grow to this size
/// when the log's thread falls behind; handing off smaller ones costs a group up to a tenth more CPU time.
const ENTRY_BYTES_MIN: usize = 256 * 1024;
const ENTRY_RECORDS_MIN: usize = 256;

#[derive(Debug, Clone)]
pub(crate) struct Stages {
    pub(crate) write: Stage,
    pub(crate) send: Stage,
    pub(crate) apply: Stage,
}

impl Stages {
    pub(crate) async fn start(
        replica: &Arc<ReplicaState>,
        has_high_priority: bool,
    ) -> Result<Self, LogError> {
        let start = |name, work_min| Stage::start(replica.clone(), name, work_min, has_high_priority);
        Ok(Self {
            write: start("raft-write", ENTRY_BYTES_MIN).await?,
            send: start("raft-send", ENTRY_BYTES_MIN).await?,
            apply: start("raft-apply", ENTRY_RECORDS_MIN).await?,
        })
    }

    pub(crate) fn executors(&self) -> [&LogExecutor; 3] {
        [&self.write, &self.send, &self.apply].map(|stage| &*stage.executor)
    }

    /// Ends the threads, and discards the work that they have not started.
    pub(crate) fn stop(&self) {
        self.executors().into_iter().for_each(LogExecutor::stop);
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Stage {
    replica: Arc<ReplicaState>,
    executor: Arc<LogExecutor>,
    work_min: usize,
}

impl Stage {
    async fn start(
        replica: Arc<ReplicaState>,
        name: &'static str,
        work_min: usize,
        has_high_priority: bool,
    ) -> Result<Self, LogError> {
        let runtime = &replica.runtime;
        let (executor, ()) =
            LogExecutor::start(runtime, name, has_high_priority, Box::pin(async { Ok(()) })).await?;
        // A simulation has small entries, and must explore the hand-offs too.
        let work_min = if runtime.is_simulated() { 1 } else { work_min };
        Ok(Self { replica, executor: Arc::new(executor), work_min })
    }

    /// Whether this much work for the entry `index` goes to the stage's thread.
    pub(crate) fn should_hand_off(&self, index: u64, work: usize) -> bool {
        work >= self.work_min && self.replica.is_busy_at(index)
    }

    /// Starts a task on the stage's thread. Its panic ends the process.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.executor.spawn(Box::pin(abort_on_panic("a stage of the replicated log", work)))
    }

    /// Runs `work` on the stage's thread if `is_handed_off`, and otherwise here. Dropping the future cancels it.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        is_handed_off: bool,
        work: impl Future<Output = T> + Send + 'static,
    ) -> T {
        if !is_handed_off {
            return work.await;
        }
        let mut task = AbortOnDrop(self.spawn(work));
        match (&mut task.0).await {
            Ok(output) => output,
            // The log is stopping, and drops this task too.
            Err(_) => std::future::pending().await,
        }
    }
}

struct AbortOnDrop<T>(JoinHandle<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
