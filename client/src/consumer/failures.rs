//! The current failures of a consumer's background tasks, which `PullConsumer::try_poll` reports to the application.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use protocol::body::MessageQueue;
use tokio::sync::Notify;

use crate::error::ClientError;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BackgroundTask {
    /// A heartbeat to this address. Sorts first, because a refused heartbeat makes the other tasks fail.
    Heartbeat(String),
    Pull(MessageQueue),
    Rebalance,
}

#[derive(Debug)]
struct TaskFailure {
    error: ClientError,
    is_urgent: bool,
}

/// The last failure of each task, until it is retried.
#[derive(Debug, Default)]
pub(crate) struct BackgroundFailures {
    by_task: Mutex<BTreeMap<BackgroundTask, TaskFailure>>,
    urgent: Notify,
}

impl BackgroundFailures {
    /// `is_urgent` is for permanent failures: each is reported once, even while messages arrive.
    pub(crate) fn record(&self, task: BackgroundTask, error: ClientError, is_urgent: bool) {
        self.by_task.lock().insert(task, TaskFailure { error, is_urgent });
        if is_urgent {
            self.urgent.notify_one();
        }
    }

    pub(crate) fn clear(&self, task: &BackgroundTask) {
        self.by_task.lock().remove(task);
    }

    /// The first current failure, in the order of [`BackgroundTask`].
    pub(crate) fn first_failure(&self) -> Option<ClientError> {
        self.by_task.lock().values().next().map(|failure| failure.error.clone())
    }

    /// Waits for an urgent failure that was not reported yet.
    pub(crate) async fn next_permanent_failure(&self) -> ClientError {
        loop {
            if let Some(failure) = self.by_task.lock().values_mut().find(|failure| failure.is_urgent) {
                failure.is_urgent = false;
                return failure.error.clone();
            }
            self.urgent.notified().await;
        }
    }
}
