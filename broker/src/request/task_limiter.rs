//! Limits the requests that wait for the log, a name server or a client, so that no connection takes all permits.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// The most waiting requests, of all connections together.
const TASKS_MAX: usize = 20_000;
/// The most waiting requests of one connection. Beyond that only this connection is refused.
const CONNECTION_TASKS_MAX: usize = TASKS_MAX / 4;

#[derive(Debug, Default)]
pub(super) struct TaskLimiter {
    counts: Mutex<TaskCounts>,
}

#[derive(Debug, Default)]
struct TaskCounts {
    total: usize,
    by_connection: HashMap<u64, usize>,
}

/// The permit of a waiting request. It is released on drop, even if the handler panicked.
#[derive(Debug)]
pub(super) struct TaskPermit {
    limiter: Arc<TaskLimiter>,
    connection: u64,
}

impl TaskLimiter {
    pub(super) fn try_acquire(self: &Arc<Self>, connection: u64) -> Option<TaskPermit> {
        let mut counts = self.counts.lock();
        let own = counts.by_connection.get(&connection).copied().unwrap_or(0);
        if counts.total >= TASKS_MAX || own >= CONNECTION_TASKS_MAX {
            return None;
        }
        counts.total += 1;
        counts.by_connection.insert(connection, own + 1);
        Some(TaskPermit { limiter: Arc::clone(self), connection })
    }
}

impl Drop for TaskPermit {
    fn drop(&mut self) {
        let mut counts = self.limiter.counts.lock();
        counts.total -= 1;
        if let Some(own) = counts.by_connection.get_mut(&self.connection) {
            *own -= 1;
            if *own == 0 {
                counts.by_connection.remove(&self.connection);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_connection_leaves_permits_for_the_others() {
        let limiter = Arc::new(TaskLimiter::default());
        let own: Vec<TaskPermit> = std::iter::from_fn(|| limiter.try_acquire(1)).collect();
        assert_eq!(own.len(), CONNECTION_TASKS_MAX);
        let other = limiter.try_acquire(2);
        assert!(other.is_some());
        drop(own);
        assert!(limiter.try_acquire(1).is_some());
        drop(other);
        assert_eq!(limiter.counts.lock().total, 0);
        assert!(limiter.counts.lock().by_connection.is_empty());
    }
}
