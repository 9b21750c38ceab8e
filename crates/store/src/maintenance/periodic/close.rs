//! The last steps of closing a store.
//!
//! A complete close writes every unit (consume queue entry) to its queue's files, where RocketMQ and old releases expect it.
//! A fast close stores the few unwritten units of each queue in the checkpoint instead (docs/design/storage.md#consume-queues).
//! Invariant: a checkpoint is marked closed only if no queue file has *stale* units, which a crash left past its end.

use std::collections::HashSet;
use std::sync::atomic::Ordering;

use super::{CHECK_BATCH_QUEUES, CheckpointKind, INDIVIDUAL_SYNCS_MAX, Maintenance};
use crate::error::StoreError;

/// A close is always complete for up to this multiple of `checkpoint_queues`: by default 4,096 queues, in about a
/// second.
const COMPLETE_CLOSE_FACTOR: usize = 16;

impl Maintenance {
    /// Makes the coming close a fast one, unless a complete close is quick too.
    pub(crate) fn request_fast_close(&self) {
        let queues = self.state.queues.list();
        let mut incomplete =
            queues.iter().filter(|queue| queue.in_memory_units() > 0 || !queue.are_files_verified());
        let complete_max = self.state.config.checkpoint_queues.saturating_mul(COMPLETE_CLOSE_FACTOR);
        if incomplete.nth(complete_max).is_some() {
            self.is_fast_close.store(true, Ordering::Release);
        }
    }

    /// Whether a fast close is pending. Long-running work on queue files then stops early.
    pub(crate) fn is_fast_close(&self) -> bool {
        self.is_fast_close.load(Ordering::Acquire)
    }

    /// Stores the last checkpoint. The background work must have ended.
    pub(crate) fn close(&self) -> Result<(), StoreError> {
        let queues = &self.state.queues;
        // Everything is synced, so no offset that consumers have seen can be lost any more.
        self.state.exposed.iter().try_for_each(|exposed| exposed.close(queues))?;
        let kind = if self.is_fast_close() {
            CheckpointKind::FastClose {
                has_no_stale_units: !queues.list().iter().any(|queue| queue.has_stale_units()),
            }
        } else {
            self.write_out()?;
            while self.check_queue_batch(CHECK_BATCH_QUEUES) {}
            CheckpointKind::CompleteClose
        };
        if kind.is_closed() {
            self.sync_zeroed_units()?;
        }
        self.state.light.persist_at_next_checkpoint();
        self.store_checkpoint(&HashSet::new(), kind)
    }

    /// Syncs the zeroing of stale units, which RocketMQ would otherwise read after a clean stop.
    fn sync_zeroed_units(&self) -> Result<(), StoreError> {
        let zeroed = self.state.queues.filter(|queue| queue.has_unsynced_zeroing());
        if zeroed.len() > INDIVIDUAL_SYNCS_MAX {
            return self.sync_file_system(&zeroed);
        }
        zeroed.iter().try_for_each(|queue| queue.sync_zeroed_units())
    }
}
