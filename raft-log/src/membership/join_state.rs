//! Tracks this replica's store (its data on disk) while the Raft membership does not list it, as after a disk replacement.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::status::Exclusion;

/// A group with a quorum admits a replacement store within this time.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct JoinState {
    /// Why the store is excluded, and since when.
    excluded: Mutex<Option<(Exclusion, Instant)>>,
    is_in_progress: AtomicBool,
}

impl JoinState {
    /// Records why the group does not treat this store as a member. Returns whether the reason is new.
    pub(crate) fn exclude(&self, reason: Exclusion, now: Instant) -> bool {
        let mut excluded = self.excluded.lock();
        let is_new = match (excluded.map(|(known, _)| known), reason) {
            // Keep the more specific reason.
            (Some(Exclusion::StoreReplaced), Exclusion::NotAMember)
            | (Some(Exclusion::HoldsRecords), Exclusion::StoreReplaced) => false,
            (known, _) => known != Some(reason),
        };
        if is_new {
            *excluded = Some((reason, now));
        }
        is_new
    }

    /// The exclusion, if an operator has to act. Cleared once the store is admitted.
    pub(crate) fn exclusion(&self, is_admitted: impl FnOnce() -> bool, now: Instant) -> Option<Exclusion> {
        let mut excluded = self.excluded.lock();
        excluded.take_if(|_| is_admitted());
        let (reason, since) = (*excluded)?;
        (reason != Exclusion::StoreReplaced || now >= since + ADMISSION_TIMEOUT).then_some(reason)
    }

    /// `is_formed` says whether a group is known to exist.
    pub(crate) fn record_not_in_membership(&self, is_formed: bool) {
        self.is_in_progress.store(is_formed || self.excluded.lock().is_some(), Relaxed);
    }

    /// Records that this store has applied a membership that lists it.
    pub(crate) fn record_joined(&self) {
        self.is_in_progress.store(false, Relaxed);
    }

    pub(crate) fn is_in_progress(&self) -> bool {
        self.is_in_progress.load(Relaxed)
    }
}
