//! Tracks the last index that each other member's store (its data on disk) has acknowledged to this node.
//!
//! A disk can be rolled back, for instance by restoring an old machine image. Its store is then missing acknowledged entries, and
//! cannot tell. Its former leader can tell, and sends the index in every handshake. The index is kept only in memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

#[derive(Debug, Default)]
pub(crate) struct AckedIndex {
    /// By store id: the index plus one; 0 for none.
    next_index: Mutex<BTreeMap<u128, Arc<AtomicU64>>>,
    /// Whether this node leads. If so, no other leader can have truncated what was acknowledged to it.
    is_leader: AtomicU64,
    /// The committed index plus one, as far as this node knows.
    next_committed: AtomicU64,
}

#[derive(Debug, Clone)]
pub(crate) struct AckRecorder(Arc<AtomicU64>);

impl AckRecorder {
    pub(crate) fn record(&self, index: u64) {
        self.0.fetch_max(index + 1, Ordering::Relaxed);
    }
}

impl AckedIndex {
    pub(crate) fn record_progress(&self, is_leader: bool, committed: Option<u64>) {
        self.is_leader.store(is_leader.into(), Ordering::Relaxed);
        self.next_committed.fetch_max(committed.map_or(0, |index| index + 1), Ordering::Relaxed);
    }

    pub(crate) fn recorder(&self, store: u128) -> AckRecorder {
        AckRecorder(self.next_index.lock().entry(store).or_default().clone())
    }

    /// The last index that a store must hold, because it acknowledged it to this node. Capped at the commit index once
    /// this node has lost leadership: another leader may have truncated the rest.
    pub(crate) fn get(&self, store: u128) -> Option<u64> {
        let next = self.next_index.lock().get(&store)?.load(Ordering::Relaxed);
        let is_leader = self.is_leader.load(Ordering::Relaxed) != 0;
        let limit = if is_leader { u64::MAX } else { self.next_committed.load(Ordering::Relaxed) };
        next.min(limit).checked_sub(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_does_not_lead_counts_only_what_no_leader_can_have_truncated() {
        let acked = AckedIndex::default();
        assert_eq!(acked.get(7), None);
        let recorder = acked.recorder(7);
        assert_eq!(acked.get(7), None);
        acked.record_progress(true, Some(3));
        recorder.record(5);
        recorder.record(4);
        assert_eq!(acked.get(7), Some(5));
        acked.record_progress(false, Some(4));
        assert_eq!(acked.get(7), Some(4));
        acked.record_progress(false, Some(9));
        assert_eq!(acked.get(7), Some(5));
        assert_eq!(acked.get(8), None);
    }
}
