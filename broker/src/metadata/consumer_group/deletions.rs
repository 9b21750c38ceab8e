//! Tracks consumer groups that were deleted with their offsets, because requests validated before the deletion may
//! still report offsets.
//!
//! Invariant: no offset of a group is proposed from the start of its deletion until the group exists again. So the
//! deletion's first log entry is final, even if the leader then crashes.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// At this many names, those of finished deletions are evicted.
const NAMES_MAX: usize = 1_024;

/// Group → the number of its deletions in flight.
#[derive(Debug, Default)]
pub(super) struct GroupDeletions(Mutex<BTreeMap<String, usize>>);

pub(super) struct DeletionGuard<'a> {
    deletions: &'a GroupDeletions,
    group: &'a str,
}

impl GroupDeletions {
    pub(super) fn start<'a>(&'a self, group: &'a str) -> DeletionGuard<'a> {
        let mut groups = self.0.lock();
        if groups.len() >= NAMES_MAX {
            groups.retain(|_, in_flight| *in_flight > 0);
        }
        *groups.entry(group.to_owned()).or_default() += 1;
        DeletionGuard { deletions: self, group }
    }

    /// The number of a group's deletions in flight; `None` if no deletion of it is known.
    pub(super) fn in_flight(&self, group: &str) -> Option<usize> {
        self.0.lock().get(group).copied()
    }
}

impl Drop for DeletionGuard<'_> {
    fn drop(&mut self) {
        if let Some(in_flight) = self.deletions.0.lock().get_mut(self.group) {
            *in_flight -= 1;
        }
    }
}
