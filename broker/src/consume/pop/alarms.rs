//! Tracks when unacked messages become visible again, to wake a waiting pop then.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use runtime::Activity;

use super::queue::PopQueue;

/// Queues in which a message becomes visible, by that time and a tie-breaker.
#[derive(Debug, Default)]
pub(super) struct VisibilityAlarms {
    queues: Mutex<BTreeMap<(i64, u64), Weak<PopQueue>>>,
    next_number: AtomicU64,
    /// Signalled for each new alarm.
    pub(super) activity: Activity,
}

impl VisibilityAlarms {
    pub(super) fn set(&self, queue: &Arc<PopQueue>, due_ms: i64) {
        let number = self.next_number.fetch_add(1, Relaxed);
        self.queues.lock().insert((due_ms, number), Arc::downgrade(queue));
        self.activity.signal();
    }

    pub(super) fn take_due(&self, now_ms: i64) -> Vec<Arc<PopQueue>> {
        let (mut queues, mut due) = (self.queues.lock(), Vec::new());
        while let Some(first) = queues.first_entry().filter(|first| first.key().0 <= now_ms) {
            due.extend(first.remove().upgrade());
        }
        due
    }

    pub(super) fn due_in(&self, now_ms: i64) -> Option<Duration> {
        let (due_ms, _) = *self.queues.lock().first_key_value()?.0;
        Some(Duration::from_millis(u64::try_from(due_ms.saturating_sub(now_ms)).unwrap_or(0)))
    }

    pub(super) fn clear(&self) {
        self.queues.lock().clear();
    }
}
