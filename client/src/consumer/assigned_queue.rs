//! One queue that is assigned to this consumer: its cached messages and its next pull offset.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use protocol::body::{MessageQueue, ProcessQueueInfo};
use tokio::sync::{Notify, Semaphore};
use tokio::task::AbortHandle;

use crate::process_queue::ProcessQueue;
use crate::route::MASTER_ID;

/// How long an orderly consumer trusts a queue lock after it was granted; the broker holds it for 60 s. Source: RocketMQ 5.3.3
/// `ProcessQueue.REBALANCE_LOCK_MAX_LIVE_TIME`.
const LOCK_TTL: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct AssignedQueue {
    pub(crate) queue: Arc<MessageQueue>,
    pub(crate) state: Mutex<AssignedQueueState>,
    /// Wakes the pull task when the cache may have space again.
    pub(crate) pull_wakeup: Notify,
    /// Wakes the task that consumes this queue in order, if there is one.
    pub(crate) worker_wakeup: Notify,
    dropped: AtomicBool,
    pull_task: Mutex<Option<AbortHandle>>,
}

#[derive(Debug)]
pub(crate) struct AssignedQueueState {
    pub(crate) process_queue: ProcessQueue,
    pub(crate) next_pull_offset: u64,
    /// Incremented by each offset reset, so that responses to older pulls are ignored.
    pub(crate) reset_count: u64,
    /// The replica that the broker suggests to read from.
    pub(crate) suggested_broker_id: i64,
    pub(crate) locked_at: Option<Instant>,
    pub(crate) last_pull_ms: i64,
    pub(crate) last_consume_ms: i64,
}

impl AssignedQueue {
    pub(crate) fn new(queue: MessageQueue, next_pull_offset: u64) -> Self {
        Self {
            queue: Arc::new(queue),
            state: Mutex::new(AssignedQueueState {
                process_queue: ProcessQueue::default(),
                next_pull_offset,
                reset_count: 0,
                suggested_broker_id: MASTER_ID,
                locked_at: None,
                last_pull_ms: 0,
                last_consume_ms: 0,
            }),
            pull_wakeup: Notify::new(),
            worker_wakeup: Notify::new(),
            dropped: AtomicBool::new(false),
            pull_task: Mutex::new(None),
        }
    }

    /// Whether the queue has been revoked from this consumer. RocketMQ calls that "dropped".
    pub(crate) fn is_dropped(&self) -> bool {
        self.dropped.load(Ordering::Acquire)
    }

    /// Revokes the queue: pulling stops, and messages in flight no longer advance the offset.
    pub(crate) fn mark_dropped(&self) {
        self.dropped.store(true, Ordering::Release);
        if let Some(pull_task) = self.pull_task.lock().take() {
            pull_task.abort();
        }
        self.worker_wakeup.notify_one();
    }

    /// Sets the pull task, and aborts the previous one.
    pub(crate) fn set_pull_task(&self, task: AbortHandle) {
        if let Some(previous) = self.pull_task.lock().replace(task) {
            previous.abort();
        }
    }

    /// Drops the cached messages, and resumes at `offset`.
    pub(crate) fn reset(&self, offset: u64) {
        let mut state = self.state.lock();
        state.process_queue.reset(offset);
        state.next_pull_offset = offset;
        state.reset_count += 1;
    }

    pub(crate) fn set_locked(&self, at: Option<Instant>) {
        self.state.lock().locked_at = at;
        self.worker_wakeup.notify_one();
        self.pull_wakeup.notify_one();
    }

    /// Whether this consumer holds the broker's lock on the queue, and can still trust it.
    pub(crate) fn is_locked(&self, now: Instant) -> bool {
        self.state.lock().locked_at.is_some_and(|at| now.saturating_duration_since(at) < LOCK_TTL)
    }

    /// The queue's state, as `mqadmin consumerStatus` shows it.
    pub(crate) fn info(&self, committed: Option<u64>, now: Instant) -> ProcessQueueInfo {
        let locked = self.is_locked(now);
        let state = self.state.lock();
        let (first, last) = state.process_queue.range().unwrap_or_default();
        ProcessQueueInfo {
            cached_msg_count: i32::try_from(state.process_queue.len()).unwrap_or(i32::MAX),
            cached_msg_min_offset: signed_offset(first),
            cached_msg_max_offset: signed_offset(last),
            cached_msg_size_in_mi_b: i32::try_from(state.process_queue.bytes() >> 20).unwrap_or(i32::MAX),
            commit_offset: signed_offset(committed.unwrap_or_default()),
            droped: self.is_dropped(),
            locked,
            last_pull_timestamp: state.last_pull_ms,
            last_consume_timestamp: state.last_consume_ms,
            ..ProcessQueueInfo::default()
        }
    }
}

/// Converts an offset to the protocol's signed type. No real offset comes near `i64::MAX`.
pub(crate) fn signed_offset(offset: u64) -> i64 {
    i64::try_from(offset).unwrap_or(i64::MAX)
}

/// The queues whose cached messages wait to be consumed, with one entry per batch. Bounded by the number of cached messages.
#[derive(Debug)]
pub(crate) struct ReadyQueues {
    queues: Mutex<VecDeque<Arc<AssignedQueue>>>,
    permits: Semaphore,
}

impl Default for ReadyQueues {
    fn default() -> Self {
        Self { queues: Mutex::default(), permits: Semaphore::new(0) }
    }
}

impl ReadyQueues {
    pub(crate) fn push(&self, assigned: &Arc<AssignedQueue>, batches: usize) {
        self.queues.lock().extend(std::iter::repeat_n(assigned, batches).cloned());
        self.permits.add_permits(batches);
    }

    /// The next queue that has a batch; `None` once closed.
    pub(crate) async fn next(&self) -> Option<Arc<AssignedQueue>> {
        self.permits.acquire().await.ok()?.forget();
        self.queues.lock().pop_front()
    }

    /// Wakes all waiters, and hands out no more queues.
    pub(crate) fn close(&self) {
        self.permits.close();
        self.queues.lock().clear();
    }
}
