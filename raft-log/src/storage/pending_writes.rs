//! The appends that have their positions, and that the write thread has not added to the log yet.
//!
//! Invariant: whatever needs these entries waits for them here: a read, a commit index that covers them, and every other
//! change of the log. To all other code, they have not arrived yet.

use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

use runtime::watch;

use crate::storage::recovery::ScanCursor;

#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingWrite {
    /// The index of its first entry.
    pub(crate) first_index: u64,
    /// Where the log ends after it.
    pub(crate) end: ScanCursor,
    pub(crate) queued_at: Instant,
}

#[derive(Debug, Default)]
struct WriteQueue {
    /// Oldest first.
    writes: VecDeque<PendingWrite>,
    has_failed: bool,
}

impl WriteQueue {
    fn is_written(&self, index: u64) -> bool {
        self.writes.front().is_none_or(|oldest| index < oldest.first_index)
    }
}

/// openraft's task adds writes, the write thread completes them in the same order, and any task may wait.
#[derive(Debug)]
pub(crate) struct PendingWrites(watch::Sender<WriteQueue>);

impl Default for PendingWrites {
    fn default() -> Self {
        Self(watch::Sender::new(WriteQueue::default()))
    }
}

impl PendingWrites {
    pub(crate) fn push(&self, write: PendingWrite) {
        self.0.send_if_modified(|queue| {
            queue.writes.push_back(write);
            // No waiter can continue because of this.
            false
        });
    }

    /// Records that the oldest write is part of the log.
    pub(crate) fn complete_oldest(&self) {
        self.0.send_if_modified(|queue| queue.writes.pop_front().is_some());
    }

    /// Records that no pending write will complete.
    pub(crate) fn fail(&self) {
        self.0.send_if_modified(|queue| !std::mem::replace(&mut queue.has_failed, true));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.borrow().writes.is_empty()
    }

    /// Where the log will end after the pending writes, if there are any.
    pub(crate) fn end(&self) -> Option<ScanCursor> {
        self.0.borrow().writes.back().map(|newest| newest.end)
    }

    /// How long the oldest write has been pending.
    pub(crate) fn age(&self, now: Instant) -> Duration {
        let queue = self.0.borrow();
        queue.writes.front().map_or(Duration::ZERO, |oldest| now.saturating_duration_since(oldest.queued_at))
    }

    /// Waits until no entry up to `index` is pending.
    pub(crate) async fn wait_for(&self, index: u64) -> io::Result<()> {
        let mut changes = self.0.subscribe();
        let queue = changes.wait_for(|queue| queue.is_written(index) || queue.has_failed).await;
        if queue.is_ok_and(|queue| queue.is_written(index)) {
            Ok(())
        } else {
            Err(io::Error::other("an earlier write to the log has failed"))
        }
    }

    pub(crate) async fn wait_for_all(&self) -> io::Result<()> {
        self.wait_for(u64::MAX).await
    }
}
