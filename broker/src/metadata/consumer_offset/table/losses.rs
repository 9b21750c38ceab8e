//! The offset table's loss epochs. An epoch starts when the log loses its tail, so that queue offsets are assigned again.
//! During it, consumers' offsets beyond the surviving messages are distrusted
//! (docs/design/consumers.md#when-the-log-loses-its-end).
//!
//! Invariant: early releases read these changes as empty commits. A replica that runs one drops the epochs, so they are
//! excluded from the digest that replicas compare.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use progress::{LossChange, LossEpochs};
use store::{MessageStore, StoreError};

use super::{OffsetChange, OffsetTable};
use crate::state::Change;

/// The position recorded for a loss of all messages; 0 means no loss.
const EMPTY_LOG: u64 = 1;

pub(super) fn loss_change(change: LossChange) -> Change {
    OffsetChange::Commit { commits: Vec::new(), loss: Some(change), starts: Vec::new() }.into()
}

#[derive(Debug, Default)]
pub(super) struct SharedLossEpochs {
    state: RwLock<LossEpochs>,
    /// The log position at which the last epoch started, or 0. A lock-free copy for the pull path.
    loss_epoch_position: AtomicU64,
}

impl SharedLossEpochs {
    pub(super) fn first_loss_since_verified(
        &self,
        consumer: Option<&str>,
        topic: &str,
        queue: u32,
        log_start: u64,
    ) -> Option<u64> {
        self.state.read().first_loss_since_verified(consumer, topic, queue, log_start)
    }

    /// Whether consumers may hold offsets from another Raft group's or master's log.
    pub(super) fn has_foreign_offsets(&self, log_start: u64) -> bool {
        self.state.read().has_foreign_offsets(log_start)
    }

    pub(super) fn snapshot(&self) -> LossEpochs {
        self.state.read().clone()
    }

    pub(super) fn restore(&self, snapshot: LossEpochs) {
        self.change(|state| *state = snapshot);
    }

    fn change(&self, change: impl FnOnce(&mut LossEpochs)) {
        let mut state = self.state.write();
        change(&mut state);
        self.loss_epoch_position.store(state.epoch_start_position(), Ordering::Release);
    }
}

/// The end offset of a queue at the loss at `position`.
pub(super) fn end_at_loss(
    store: &MessageStore,
    topic: &str,
    queue: u32,
    position: u64,
) -> Result<u64, StoreError> {
    store.queue_end_at(topic, queue, if position == EMPTY_LOG { 0 } else { position })
}

impl OffsetTable {
    /// The change that starts a loss epoch: offsets beyond the store's current end will be reused.
    pub(crate) fn start_loss_epoch(store: &MessageStore) -> Change {
        loss_change(LossChange::Restore { position: store.applied().max(EMPTY_LOG), is_foreign: false })
    }

    /// Like [`Self::start_loss_epoch`] at `position`, for consumers that may come from an unrelated log. No offset beyond
    /// the committed one is then trusted.
    pub(crate) fn start_epoch_for_unrelated_log(position: u64) -> Change {
        loss_change(LossChange::Restore { position: position.max(EMPTY_LOG), is_foreign: true })
    }

    /// After a power cut, makes each queue skip the offsets that consumers may have seen. Returns the change that records this.
    pub(crate) fn skip_offsets_after_power_cut(store: &MessageStore) -> Change {
        let position = store.applied();
        store.resume_after_power_cut(position);
        loss_change(LossChange::PowerCut { position })
    }

    /// Where the log ended after the last power cut that left offset gaps; 0 for none.
    pub(crate) fn power_cut_at(&self) -> u64 {
        self.losses.state.read().power_cut_at()
    }

    /// The log position at which the current loss epoch started. `None` without one, or once retention has passed that position.
    pub(crate) fn loss_epoch_position(&self, store: &MessageStore) -> Option<u64> {
        let position = self.losses.loss_epoch_position.load(Ordering::Acquire);
        (position > 0 && position >= store.commit_log_min()).then_some(position)
    }

    /// Like [`Self::loss_epoch_position`], but `None` if no message survived the loss.
    pub(crate) fn surviving_log_end(&self, store: &MessageStore) -> Option<u64> {
        self.loss_epoch_position(store).filter(|position| *position != EMPTY_LOG)
    }

    /// The offset of a queue's first message after the earliest retained loss; 0 if the queue cannot be read.
    pub(crate) fn first_offset_since_loss(
        &self,
        store: &MessageStore,
        topic: &str,
        queue: u32,
    ) -> Option<u64> {
        self.loss_epoch_position(store)?;
        let position = self.losses.first_loss_since_verified(None, topic, queue, store.commit_log_min())?;
        Some(end_at_loss(store, topic, queue, position).unwrap_or(0))
    }

    pub(super) fn apply_loss(&self, change: LossChange) {
        self.losses.change(|state| state.apply(change));
        self.request_full_save();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Table;

    #[test]
    fn a_release_without_group_versions_reads_a_change_as_a_commit_of_nothing() {
        #[derive(Debug, PartialEq, serde::Deserialize)]
        enum Earlier {
            Commit { commits: Vec<()> },
        }
        let read: Earlier = serde_json::from_slice(
            &loss_change(LossChange::Restore { position: 9, is_foreign: false }).bytes,
        )
        .unwrap();
        assert_eq!(read, Earlier::Commit { commits: Vec::new() });
    }

    #[test]
    fn an_epoch_that_release_0_11_0_has_dated_is_read_from_the_log_and_from_the_tables() {
        let offsets = OffsetTable::new(1);
        let change = br#"{"Commit":{"commits":[],"loss":{"Restore":{"position":9}},"epoch_ms":5}}"#;
        offsets.apply(change).unwrap();
        let saved = r#"{"power_cut_at":0,"restored_at":9,"began_ms":5,"verified":{},"verified_count":0,"earlier":[]}"#;
        assert_eq!(offsets.losses.snapshot(), serde_json::from_str(saved).unwrap());
        assert_eq!(offsets.losses.first_loss_since_verified(None, "T", 0, 0), Some(9));
    }
}
