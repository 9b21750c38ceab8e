//! Reserves the last free disk space for moving and delivering pending (delayed, half or redelivered) messages.
//!
//! Retention cannot delete segments past a pending message. Delivering it, or *moving* it (copying it to the log's end), needs a
//! new segment. The store checks its disk only every `cleanResourceInterval`, and producers can fill it faster.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use protocol::topic;
use store::{DiskAdmissionClass, MessageStore};

/// The disk is measured each time that the log has grown by this fraction (1/8) of a segment.
const CHECKS_PER_SEGMENT: u64 = 8;

/// Decides which appends may use the last free space.
#[derive(Debug, Default)]
pub(crate) struct SpaceReserve {
    /// The log position at which free space is next measured.
    next_check_at: AtomicU64,
    /// Until the log ends here, deliveries may use the space reserved for moves, because no move could free any.
    pub(crate) admit_deliveries_until: AtomicU64,
    /// The end of the log when a delivery was last admitted on a nearly full disk.
    pub(crate) last_delivery_position: AtomicU64,
}

impl SpaceReserve {
    /// The class, which says how full the disk may be, with which an append goes to the log; `None` if it is refused.
    pub(super) fn admit(
        &self,
        store: &MessageStore,
        admission: DiskAdmissionClass,
    ) -> Option<DiskAdmissionClass> {
        let end = store.commit_log_max();
        let is_full = store.is_disk_full();
        if admission == DiskAdmissionClass::Move || (!is_full && end < self.next_check_at.load(Relaxed)) {
            return Some(admission);
        }
        if !is_full && !is_reserve_needed(store) {
            self.next_check_at.store(end + store.segment_bytes() / CHECKS_PER_SEGMENT, Relaxed);
            return Some(admission);
        }
        match admission {
            DiskAdmissionClass::Delivery
                if end < self.admit_deliveries_until.load(Relaxed) || store.has_space_for_deliveries() =>
            {
                self.last_delivery_position.store(end, Relaxed);
                Some(DiskAdmissionClass::Move)
            }
            // The log refuses appends itself once the store has found the disk full.
            _ if is_full => Some(admission),
            _ => {
                store.count_rejected();
                None
            }
        }
    }
}

/// Whether pending messages may need all the remaining space.
fn is_reserve_needed(store: &MessageStore) -> bool {
    let may_have_pending =
        [topic::SCHEDULE, topic::TIMER, topic::TRANSACTION_HALF].iter().any(|name| store.has_topic(name));
    (may_have_pending || store.pinned_before().is_some())
        && store.disk_usage().is_ok_and(|usage| !usage.has_reserve_for_pending)
}
