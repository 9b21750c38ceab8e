//! The last free space of a disk, which waiting messages need to leave the log.
//!
//! Retention cannot free a disk behind a waiting message, and the message cannot move or be delivered without a new segment. The
//! store checks its disk only every `cleanResourceInterval`, and producers can fill it in less.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use protocol::topic;
use store::{Admission, MessageStore};

use crate::config::LiveConfig;

/// Sends leave so many segments free, unless the disk is so small that `diskSpaceWarningLevelRatio` leaves less.
const SEGMENTS_KEPT: u64 = 4;
/// The disk is measured each time that the log has grown by this fraction (1/8) of a segment.
const PART_OF_SEGMENT: u64 = 8;

/// Decides which appends may use the last free space.
#[derive(Debug)]
pub(crate) struct LastRoom {
    config: Arc<LiveConfig>,
    /// Sends and deliveries need no measurement until the log ends here.
    measured_until: AtomicU64,
    /// Until the log ends here, deliveries may use the space that is kept for moves: no move could free any.
    pub(crate) delivers_until: AtomicU64,
}

impl LastRoom {
    pub(crate) fn new(config: Arc<LiveConfig>) -> Self {
        Self { config, measured_until: AtomicU64::new(0), delivers_until: AtomicU64::new(0) }
    }

    /// The admission with which an append goes to the log; `None` if it is refused.
    pub(super) fn admit(&self, store: &MessageStore, admission: Admission) -> Option<Admission> {
        let end = store.commit_log_max();
        let warning = || f64::from(self.config.get().store.disk_warning);
        match admission {
            Admission::Delivery if end < self.delivers_until.load(Relaxed) => Some(Admission::Move),
            // The log refuses appends itself once the store has found the disk full.
            _ if end < self.measured_until.load(Relaxed) || store.is_disk_full() => Some(admission),
            Admission::Move => Some(admission),
            Admission::Send | Admission::Delivery if !is_above(store, warning()) => {
                self.measured_until.store(end + store.segment_bytes() / PART_OF_SEGMENT, Relaxed);
                Some(admission)
            }
            Admission::Delivery if !is_above(store, warning().midpoint(100.0)) => Some(admission),
            Admission::Send | Admission::Delivery => {
                store.count_refused();
                None
            }
        }
    }
}

/// Whether the disk is fuller than this percentage or takes no further segment, and waiting messages may need what is left.
fn is_above(store: &MessageStore, percent: f64) -> bool {
    let may_wait =
        [topic::SCHEDULE, topic::TIMER, topic::TRANSACTION_HALF].iter().any(|name| store.has_topic(name));
    if store.is_running_out() {
        return may_wait || store.held_back().is_some();
    }
    may_wait
        && store.figures().is_ok_and(|figures| {
            figures.commit_log_disk_ratio * 100.0 > percent
                && figures.disk_available < SEGMENTS_KEPT * store.segment_bytes()
        })
}
