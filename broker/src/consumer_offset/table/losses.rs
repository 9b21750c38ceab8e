//! The loss epochs as a part of the offset table (docs/adr/0069-loss-epochs.md).
//!
//! Always true: a release without group versions reads these changes as commits without offsets. A replica forgets the losses while it
//! runs such a release, so they are no part of the digest.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use parking_lot::RwLock;
use progress::{Epochs, Horizon, LossChange};
use store::{MessageStore, StoreError};

use super::{OffsetChange, OffsetTable};
use crate::state::Change;

/// The position of a loss that has left no message: 0 stands for no loss.
const EMPTY_LOG: u64 = 1;

pub(super) fn loss_change(change: LossChange) -> Change {
    OffsetChange::Commit { commits: Vec::new(), loss: Some(change), epoch_ms: None }.into()
}

fn epoch_change(store: &MessageStore, position: u64, is_foreign: bool) -> Change {
    let loss = Some(LossChange::Restore { position: position.max(EMPTY_LOG), is_foreign });
    OffsetChange::Commit { commits: Vec::new(), loss, epoch_ms: Some(store.unix_ms()) }.into()
}

fn horizon(store: &MessageStore) -> Horizon {
    Horizon { log_start: store.commit_log_min(), now_ms: store.unix_ms() }
}

/// The epochs, shared.
#[derive(Debug, Default)]
pub(super) struct Losses {
    state: RwLock<Epochs>,
    /// Copies for pulls, which as a rule need no lock.
    restored_at: AtomicU64,
    ends_ms: AtomicI64,
}

impl Losses {
    /// The position of the first loss since a consumer was last verified, however long ago that was.
    pub(super) fn first_missed(
        &self,
        consumer: Option<&str>,
        topic: &str,
        queue: u32,
        store: &MessageStore,
    ) -> Option<u64> {
        self.state.read().first_missed(consumer, topic, queue, Horizon { now_ms: i64::MIN, ..horizon(store) })
    }

    pub(super) fn has_foreign_offsets(&self, store: &MessageStore) -> bool {
        self.state.read().has_foreign_offsets(store.commit_log_min())
    }

    pub(super) fn snapshot(&self) -> Epochs {
        self.state.read().clone()
    }

    pub(super) fn restore(&self, snapshot: Epochs) {
        self.change(|state| *state = snapshot);
    }

    fn change(&self, change: impl FnOnce(&mut Epochs)) {
        let mut state = self.state.write();
        change(&mut state);
        self.ends_ms.store(state.ends_ms(), Ordering::Release);
        self.restored_at.store(state.began_at(), Ordering::Release);
    }
}

/// The end that a queue had at a loss.
pub(super) fn end_at_loss(
    store: &MessageStore,
    topic: &str,
    queue: u32,
    position: u64,
) -> Result<u64, StoreError> {
    store.queue_end_at(topic, queue, if position == EMPTY_LOG { 0 } else { position })
}

impl OffsetTable {
    /// The change after which the offsets beyond the store's present end are assigned again.
    pub(crate) fn begin_epoch(store: &MessageStore) -> Change {
        epoch_change(store, store.applied(), false)
    }

    /// The same when consumers may come from an unrelated log, and this one ended at `position`. Then no offset beyond a stored one counts.
    pub(crate) fn begin_foreign_epoch(store: &MessageStore, position: u64) -> Change {
        epoch_change(store, position, true)
    }

    /// The change that lets an epoch of an earlier release end a day from now, if there is one.
    pub(crate) fn date_epoch(&self, now_ms: i64) -> Option<Change> {
        let change = OffsetChange::Commit { commits: Vec::new(), loss: None, epoch_ms: Some(now_ms) };
        self.losses.state.read().lacks_date().then(|| change.into())
    }

    /// Has each queue leave a gap before its next message. Returns the change that tells later leaders.
    pub(crate) fn leave_gaps(store: &MessageStore) -> Change {
        let position = store.applied();
        store.continue_after_power_cut(position);
        loss_change(LossChange::PowerCut { position })
    }

    /// Where the log ended after the last power cut that leaves gaps; 0 for none.
    pub(crate) fn power_cut_at(&self) -> u64 {
        self.losses.state.read().power_cut_at()
    }

    /// Where the log ended after the last loss whose offsets are assigned again, until the messages stored since then begin to expire.
    pub(super) fn lost_at(&self, store: &MessageStore) -> Option<u64> {
        let position = self.losses.restored_at.load(Ordering::Acquire);
        (position > 0 && position >= store.commit_log_min()).then_some(position)
    }

    /// That position while its epoch lasts, which is for a day at most.
    pub(crate) fn restored_at(&self, store: &MessageStore) -> Option<u64> {
        self.lost_at(store).filter(|_| store.unix_ms() < self.losses.ends_ms.load(Ordering::Acquire))
    }

    /// That position also after the day, unless no message has survived the loss.
    pub(crate) fn restored_up_to(&self, store: &MessageStore) -> Option<u64> {
        self.lost_at(store).filter(|position| *position != EMPTY_LOG)
    }

    /// The offset of a queue's first message after the earliest loss of the last day; 0 if the queue cannot be read.
    pub(crate) fn first_since_restore(&self, store: &MessageStore, topic: &str, queue: u32) -> Option<u64> {
        self.restored_at(store)?;
        let position = self.losses.state.read().first_missed(None, topic, queue, horizon(store))?;
        Some(end_at_loss(store, topic, queue, position).unwrap_or(0))
    }

    pub(super) fn apply_loss(&self, change: LossChange) {
        self.losses.change(|state| state.apply(change));
        self.save_whole();
    }

    pub(super) fn apply_date(&self, began_ms: i64) {
        self.losses.change(|state| state.date(began_ms));
        self.save_whole();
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
        let loss = Some(LossChange::Restore { position: 9, is_foreign: false });
        let change = Change::from(OffsetChange::Commit { commits: Vec::new(), loss, epoch_ms: Some(7) });
        let read: Earlier = serde_json::from_slice(&change.bytes).unwrap();
        assert_eq!(read, Earlier::Commit { commits: Vec::new() });
    }

    #[test]
    fn an_epoch_of_release_0_11_0_keeps_its_date_in_the_log_and_in_the_tables() {
        let offsets = OffsetTable::new(1);
        offsets
            .apply(br#"{"Commit":{"commits":[],"loss":{"Restore":{"position":9}},"epoch_ms":5}}"#)
            .unwrap();
        let saved = r#"{"power_cut_at":0,"restored_at":9,"began_ms":5,"verified":{},"verified_count":0,"earlier":[]}"#;
        assert_eq!(offsets.losses.snapshot(), serde_json::from_str(saved).unwrap());
        assert_eq!(offsets.losses.ends_ms.load(Ordering::Acquire), 5 + 24 * 3_600_000);
    }

    #[test]
    fn an_epoch_of_release_0_10_0_gets_its_date_once() {
        let offsets = OffsetTable::new(1);
        assert_eq!(offsets.date_epoch(5), None);
        offsets.apply(br#"{"Commit":{"commits":[],"loss":{"Restore":{"position":9}}}}"#).unwrap();
        offsets.apply(&offsets.date_epoch(5).unwrap().bytes).unwrap();
        let restarted = OffsetTable::new(1);
        restarted.restore(&offsets.snapshot()).unwrap();
        assert_eq!(restarted.date_epoch(6), None);
        assert_eq!(restarted.losses.ends_ms.load(Ordering::Acquire), 5 + 24 * 3_600_000);
    }
}
