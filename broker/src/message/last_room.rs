//! The last free space of a disk, which waiting messages need to leave the log.
//!
//! Retention cannot free a disk behind a waiting message, and the message cannot move or be delivered without a new segment. The
//! store checks its disk only every `cleanResourceInterval`, and producers can fill it in less.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use protocol::topic;
use store::{Admission, MessageStore};

/// The disk is measured each time that the log has grown by this fraction (1/8) of a segment.
const PART_OF_SEGMENT: u64 = 8;

/// Decides which appends may use the last free space.
#[derive(Debug, Default)]
pub(crate) struct LastRoom {
    /// Sends and deliveries need no measurement until the log ends here.
    measured_until: AtomicU64,
    /// Until the log ends here, deliveries may use the space that is kept for moves: no move could free any.
    pub(crate) delivers_until: AtomicU64,
    /// The end of the log when a delivery last got in on a nearly full disk.
    pub(crate) delivered_at: AtomicU64,
}

impl LastRoom {
    /// The admission with which an append goes to the log; `None` if it is refused.
    pub(super) fn admit(&self, store: &MessageStore, admission: Admission) -> Option<Admission> {
        let end = store.commit_log_max();
        let is_full = store.is_disk_full();
        if admission == Admission::Move || (!is_full && end < self.measured_until.load(Relaxed)) {
            return Some(admission);
        }
        if !is_full && !is_needed(store) {
            self.measured_until.store(end + store.segment_bytes() / PART_OF_SEGMENT, Relaxed);
            return Some(admission);
        }
        match admission {
            Admission::Delivery
                if end < self.delivers_until.load(Relaxed) || store.has_room_for_deliveries() =>
            {
                self.delivered_at.store(end, Relaxed);
                Some(Admission::Move)
            }
            // The log refuses appends itself once the store has found the disk full.
            _ if is_full => Some(admission),
            _ => {
                store.count_refused();
                None
            }
        }
    }
}

/// Whether waiting messages may need all that is left.
fn is_needed(store: &MessageStore) -> bool {
    let may_wait =
        [topic::SCHEDULE, topic::TIMER, topic::TRANSACTION_HALF].iter().any(|name| store.has_topic(name));
    (may_wait || store.pinned_before().is_some())
        && store.disk_usage().is_ok_and(|usage| !usage.takes_sends_beside_waiting)
}
