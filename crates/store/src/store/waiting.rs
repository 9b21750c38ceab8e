//! The floor that waiting messages set for retention, and the space that they may use to get out of its way.

use std::sync::atomic::Ordering;

use disk::Space;

use crate::error::StoreError;
use crate::store::MessageStore;
use crate::waiting::{Admission, HeldBack, QueuePositions};

impl MessageStore {
    /// The position of the first message that still waits: for a delay level, a delivery time, a redelivery or the end of its
    /// transaction. `u64::MAX` without any. It may block briefly, and works on followers and slaves too.
    pub fn waiting_from(&self) -> u64 {
        self.state.waiting_from()
    }

    /// Notes that retention wants to delete everything before `position`, and that waiting messages hold it back. Returns at once:
    /// the leader or master moves them forward in the background.
    pub fn move_waiting_before(&self, position: u64) {
        self.move_waiting(HeldBack { before: position, reach: position, is_short: false });
    }

    /// The same for a deletion that the disks of other replicas may need.
    pub fn move_waiting(&self, held: HeldBack) {
        self.state.move_waiting(held);
    }

    /// The position before which the last check of this disk would have deleted the log, if waiting messages kept it from that.
    pub fn held_back(&self) -> Option<u64> {
        self.state.held_back()
    }

    /// The positions of the queues' messages.
    pub fn queue_positions(&self) -> &dyn QueuePositions {
        &*self.state
    }

    /// Whether the disk has room for an append of this kind.
    #[inline]
    pub fn admits(&self, admission: Admission) -> bool {
        !self.is_disk_full()
            || match admission {
                Admission::Send => false,
                Admission::Delivery => self.has_room_for_deliveries(),
                Admission::Move => true,
            }
    }

    /// Measures the disk itself: deliveries can fill it between two checks of the maintenance.
    pub fn has_room_for_deliveries(&self) -> bool {
        let limit = f64::from(self.state.retention.read().used_percent_refused).midpoint(100.0);
        // The segment that a move has begun may alone exceed the limit of a small disk.
        let is_below = |space: Space| {
            let written = space.used.saturating_sub(self.unwritten_bytes());
            written as f64 * 100.0 <= (space.used + space.available) as f64 * limit
        };
        self.maintenance.fuller_space().is_ok_and(is_below) && self.leaves_room(Admission::Delivery)
    }

    /// The bytes that are left in the segment files.
    pub fn unwritten_bytes(&self) -> u64 {
        self.state.segments.end().saturating_sub(self.commit_log_max())
    }

    /// Whether an append of this kind leaves the log the room that waiting messages need to get out of its oldest segment.
    pub fn leaves_room(&self, admission: Admission) -> bool {
        self.maintenance.log_room().ok().flatten().is_none_or(|room| room.admits(admission))
    }

    /// Why no append of this kind is taken now.
    pub(super) fn refusal(&self, admission: Admission) -> Option<StoreError> {
        if self.state.is_failed() {
            return Some(StoreError::ShuttingDown);
        }
        let used_percent = self.state.disk_full.load(Ordering::Acquire);
        (used_percent > 0 && !self.admits(admission)).then_some(StoreError::DiskFull { used_percent })
    }

    /// Reports a message that a reader found damaged. Fails with [`StoreError::RepairPending`] if another replica can repair it:
    /// the reader must not skip it then.
    pub fn report_damage(&self, position: u64) -> Result<(), StoreError> {
        if self.state.segments.request_repair(position) {
            return Err(StoreError::RepairPending { position });
        }
        Ok(())
    }
}
