//! The lock renewals that a Raft leader has acknowledged from memory (docs/design/consumers.md#locks).
//!
//! The next lock or unlock that needs the log carries them along, as a checkpoint. So clients that renew every 20 s cause one
//! entry in about 20 s together, instead of one each.
//!
//! Invariants:
//! - A renewal is buffered only if the replicated lock outlives the client's trust in that renewal. So the buffer may be lost
//!   at any time, whatever the successor's release.
//! - No renewal is buffered while an unlock is in flight, because the table does not show that unlock yet.
//! - The caller proposes the changes of [`RenewalBuffer::prepare`] before it calls that again. A renewal that reached the log
//!   after its client's unlock would lock the queue anew.

use std::collections::BTreeMap;
use std::slice;

use super::order_locks::{LockChange, LockQueue, OrderLocks};
use crate::state::Change;

/// Limits the buffer, and so the size of a checkpoint. A renewal that does not fit goes through the log, which empties the buffer.
const BUFFERED_BYTES_MAX: usize = 128 << 10;
/// About what JSON adds to the names of a change, and to those of each of its queues.
const JSON_OVERHEAD_BYTES: usize = 64;

/// The queues of one lock or unlock request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LockBatch {
    pub(super) group: String,
    pub(super) client: String,
    pub(super) queues: Vec<LockQueue>,
}

impl LockBatch {
    pub(super) fn into_lock(self, at_ms: i64) -> LockChange {
        LockChange::Lock { group: self.group, client: self.client, queues: self.queues, at_ms }
    }

    pub(super) fn into_unlock(self) -> LockChange {
        LockChange::Unlock { group: self.group, client: self.client, queues: self.queues }
    }

    fn estimated_bytes(&self) -> usize {
        let queue_bytes = |queue: &LockQueue| queue.topic.len() + queue.broker.len() + JSON_OVERHEAD_BYTES;
        let queues: usize = self.queues.iter().map(queue_bytes).sum();
        self.group.len() + self.client.len() + JSON_OVERHEAD_BYTES + queues
    }
}

/// Numbers this broker's lock proposals in the order of the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ProposalId(u64);

#[derive(Debug, Default)]
pub(super) struct RenewalBuffer {
    /// The time of each batch's last renewal.
    renewed_ms: BTreeMap<LockBatch, i64>,
    bytes: usize,
    last_proposed: ProposalId,
    last_unlock: ProposalId,
    last_applied: ProposalId,
    /// When a proposal last failed, and may have lost the renewals that it carried.
    pub(super) failed_ms: i64,
}

impl RenewalBuffer {
    /// Buffers a request that only renews locks. Returns false if the request must go through the log.
    pub(super) fn try_renew(&mut self, locks: &OrderLocks, batch: &LockBatch, now_ms: i64) -> bool {
        let is_unlock_in_flight = self.last_applied < self.last_unlock;
        if is_unlock_in_flight || !locks.covers_renewal(&batch.group, &batch.queues, &batch.client, now_ms) {
            return false;
        }
        if let Some(renewed_ms) = self.renewed_ms.get_mut(batch) {
            *renewed_ms = now_ms;
            return true;
        }
        let bytes = self.bytes + batch.estimated_bytes();
        if bytes > BUFFERED_BYTES_MAX {
            return false;
        }
        self.bytes = bytes;
        self.renewed_ms.insert(batch.clone(), now_ms);
        true
    }

    /// Empties the buffer into a proposal that ends with `change`. The renewals come first, so that a contender finds the
    /// owner's last one.
    pub(super) fn prepare(&mut self, locks: &OrderLocks, change: LockChange) -> (ProposalId, Vec<Change>) {
        self.last_proposed.0 += 1;
        if matches!(change, LockChange::Unlock { .. }) {
            self.last_unlock = self.last_proposed;
        }
        let mut changes = self.take_renewals(locks);
        changes.push(change.into());
        (self.last_proposed, changes)
    }

    /// Records that a proposal is applied. Every earlier one is then applied too, or never will be.
    pub(super) fn record_applied(&mut self, proposal: ProposalId) {
        self.last_applied = self.last_applied.max(proposal);
    }

    fn take_renewals(&mut self, locks: &OrderLocks) -> Vec<Change> {
        self.bytes = 0;
        let mut renewals = Vec::from_iter(std::mem::take(&mut self.renewed_ms));
        // Several batches can name one queue, and the table keeps the time that it applies last.
        renewals.sort_by_key(|(_, at_ms)| *at_ms);
        let mut changes = Vec::with_capacity(renewals.len() + 1);
        for (mut batch, at_ms) in renewals {
            // Meanwhile a deletion may have removed the lock, or another leader may have changed it.
            let LockBatch { group, client, queues } = &mut batch;
            queues.retain(|queue| locks.covers_renewal(group, slice::from_ref(queue), client, at_ms));
            if !queues.is_empty() {
                changes.push(batch.into_lock(at_ms).into());
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::state::{DeletedObject, Table};

    fn batch(client: &str, ids: Range<i32>) -> LockBatch {
        let queues = ids.map(|queue| LockQueue { topic: "T".into(), broker: "broker-a".into(), queue });
        LockBatch { group: "G".into(), client: client.into(), queues: queues.collect() }
    }

    struct Leader {
        locks: OrderLocks,
        buffer: RenewalBuffer,
        entries: usize,
    }

    impl Leader {
        fn new() -> Self {
            Self { locks: OrderLocks::new(100_000), buffer: RenewalBuffer::default(), entries: 0 }
        }

        fn commit(&mut self, change: LockChange) {
            let (proposal, changes) = self.buffer.prepare(&self.locks, change);
            for change in changes {
                self.locks.apply(&change.bytes).unwrap();
            }
            self.buffer.record_applied(proposal);
            self.entries += 1;
        }

        /// Returns whether the client then owns the first of the queues.
        fn lock(&mut self, client: &str, ids: Range<i32>, at_ms: i64) -> bool {
            let batch = batch(client, ids);
            if !self.buffer.try_renew(&self.locks, &batch, at_ms) {
                self.commit(batch.clone().into_lock(at_ms));
            }
            self.locks.is_owner("G", &batch.queues[0], client, at_ms)
        }
    }

    #[test]
    fn clients_share_one_entry_per_renewal_interval_and_the_table_outlives_their_trust() {
        let mut leader = Leader::new();
        for round in 0..10 {
            for id in 0..100 {
                let (client, at_ms) = (id.to_string(), i64::from(round * 20_000 + id * 200));
                assert!(leader.lock(&client, id..id + 1, at_ms));
                let queue = &batch(&client, id..id + 1).queues[0];
                assert!(leader.locks.is_owner("G", queue, &client, at_ms + 35_000));
            }
        }
        assert_eq!(leader.entries, 100 + 8, "the grants, and a checkpoint from the third round on");
    }

    #[test]
    fn a_lock_expires_a_minute_after_its_last_buffered_renewal() {
        let mut leader = Leader::new();
        assert!(
            leader.lock("a", 0..2, 0) && leader.lock("a", 0..2, 10_000) && leader.lock("a", 0..1, 20_000)
        );
        assert_eq!(leader.entries, 1);
        assert!(!leader.lock("b", 0..1, 80_000) && leader.lock("b", 1..2, 80_000));
        assert!(leader.lock("b", 0..1, 80_001));
    }

    #[test]
    fn after_an_unlock_of_unknown_outcome_renewals_need_the_log_until_an_entry_is_applied() {
        let mut leader = Leader::new();
        assert!(leader.lock("a", 0..1, 0));
        leader.buffer.prepare(&leader.locks, batch("a", 0..1).into_unlock());
        assert!(leader.lock("a", 0..1, 1));
        assert_eq!(leader.entries, 2);
        assert!(leader.lock("a", 0..1, 2));
        assert_eq!(leader.entries, 2);
    }

    #[test]
    fn a_buffered_renewal_does_not_undo_an_unlock_or_a_deletion() {
        let mut leader = Leader::new();
        assert!(leader.lock("a", 0..1, 0) && leader.lock("a", 0..1, 1));
        leader.commit(batch("a", 0..1).into_unlock());
        assert!(leader.lock("b", 0..1, 2) && leader.lock("b", 0..1, 3));
        leader.locks.remove_deleted(DeletedObject::Topic("T"));
        assert!(leader.lock("c", 0..1, 4));
    }

    #[test]
    fn a_renewal_from_an_earlier_term_does_not_undo_what_another_leader_did() {
        for owner in ["a", "b"] {
            let mut leader = Leader::new();
            assert!(leader.lock("a", 0..1, 0) && leader.lock("a", 0..1, 20_000));
            leader.locks.apply(&Change::from(batch(owner, 0..1).into_lock(100_000)).bytes).unwrap();
            assert!(!leader.lock("c", 0..1, 100_001), "{owner}");
        }
    }

    #[test]
    fn a_full_buffer_goes_to_the_log() {
        let mut leader = Leader::new();
        assert!(leader.lock("a", 0..2_000, 0));
        for id in 0..2_000 {
            assert!(leader.lock("a", id..id + 1, 1));
            assert!(leader.buffer.bytes <= BUFFERED_BYTES_MAX);
        }
        assert_eq!(leader.entries, 3);
    }
}
