//! The present failures of a consumer's background work, for an application that polls.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use protocol::body::MessageQueue;
use tokio::sync::Notify;

use crate::error::ClientError;

/// The work that has failed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BackgroundTask {
    /// A heartbeat to this address. It is reported first, because its refusal makes the other work fail.
    Heartbeat(String),
    Pull(MessageQueue),
    Rebalance,
}

#[derive(Debug)]
struct TaskFailure {
    error: ClientError,
    is_urgent: bool,
}

/// The last failure of each work, until it is tried again.
#[derive(Debug, Default)]
pub(crate) struct BackgroundFailures {
    by_task: Mutex<BTreeMap<BackgroundTask, TaskFailure>>,
    urgent: Notify,
}

impl BackgroundFailures {
    /// Notes a failure. An urgent one does not pass by itself, and is reported once even while messages arrive.
    pub(crate) fn record(&self, task: BackgroundTask, error: ClientError, is_urgent: bool) {
        self.by_task.lock().insert(task, TaskFailure { error, is_urgent });
        if is_urgent {
            self.urgent.notify_one();
        }
    }

    pub(crate) fn clear(&self, task: &BackgroundTask) {
        self.by_task.lock().remove(task);
    }

    /// One of the present failures.
    pub(crate) fn any(&self) -> Option<ClientError> {
        self.by_task.lock().values().next().map(|failure| failure.error.clone())
    }

    /// Waits for an urgent failure that was not reported yet.
    pub(crate) async fn next_urgent(&self) -> ClientError {
        loop {
            if let Some(failure) = self.by_task.lock().values_mut().find(|failure| failure.is_urgent) {
                failure.is_urgent = false;
                return failure.error.clone();
            }
            self.urgent.notified().await;
        }
    }
}
