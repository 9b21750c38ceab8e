//! What waiting and unread messages keep from retention, and the space that waiting ones may use to get out of its way.

use std::sync::atomic::Ordering;

use crate::error::StoreError;
use crate::maintenance::disk_usage::DiskUsage;
use crate::state::OnCrowded;
use crate::store::MessageStore;
use crate::unread::LocalQueues;
use crate::waiting::{Admission, PinnedSegments, QueuePositions};

impl MessageStore {
    /// The position of the first message that still waits: for a delay level, a delivery time, a redelivery or the end of its
    /// transaction. `u64::MAX` without any. It may block briefly, and works on followers and slaves too.
    pub fn waiting_from(&self) -> u64 {
        self.state.waiting_from()
    }

    /// Notes that retention wants to delete everything before `position`, and that waiting messages pin it. Returns at once:
    /// the leader or master moves them forward in the background.
    pub fn move_waiting_before(&self, position: u64) {
        self.move_waiting(PinnedSegments { before: position, reach: position, is_short: false });
    }

    /// The same for a deletion that the disks of other replicas may need.
    pub fn move_waiting(&self, pinned: PinnedSegments) {
        self.state.move_waiting(pinned);
    }

    /// Notes that waiting messages have moved, so that a crowded disk gets their segments at once.
    pub fn waiting_moved(&self) {
        self.state.call_for_check();
    }

    /// The position before which the last check of this disk would have deleted the log, if waiting messages kept it from that.
    pub fn pinned_before(&self) -> Option<u64> {
        self.state.pinned_before()
    }

    /// The positions of the queues' messages.
    pub fn queue_positions(&self) -> &dyn QueuePositions {
        &*self.state
    }

    /// The positions of the queues' messages on this disk.
    pub fn local_queues(&self) -> &dyn LocalQueues {
        &*self.state
    }

    /// The first segment with an unread message; `u64::MAX` without any. It visits all consumer offsets.
    pub fn unconsumed_from(&self) -> u64 {
        self.state.unconsumed_from()
    }

    /// Reports the unread messages that a deletion for a crowded disk is about to take (Raft mode). It visits all consumer offsets.
    pub fn tell_unconsumed_before(&self, position: u64) {
        self.state.tell_unconsumed_before(position);
    }

    /// The bytes of expired segments that may stay for unread messages, as of the last check. They go when the disk is crowded.
    pub fn spared_bytes(&self) -> u64 {
        self.state.spared_before.load(Ordering::Relaxed).saturating_sub(self.state.segments.start())
    }

    /// Whether unread messages expire soon, on a disk that will soon need their space.
    pub fn is_unread_at_risk(&self) -> bool {
        self.state.is_unread_at_risk.load(Ordering::Relaxed)
    }

    /// Calls `crowded` whenever a check finds that this disk needs the space of expired or uploaded segments (Raft mode). The call
    /// must return at once. Only the first caller's function is kept.
    pub fn on_crowded(&self, crowded: impl Fn() + Send + Sync + 'static) {
        self.state.crowded.get_or_init(|| OnCrowded(Box::new(crowded)));
    }

    /// Tiered storage has all that is still needed of the segments before this position; 0 without it.
    pub fn uploaded_before(&self) -> u64 {
        self.state.uploaded_before()
    }

    /// Keeps the uploaded segments from this position on for a slave, until sends would be refused.
    pub fn keep_for_slaves(&self, position: u64) {
        self.state.slaves_need_from.store(position, Ordering::Relaxed);
    }

    /// Nothing may expire in tiered storage from this position on. That is the start of the log, unless unread messages have left
    /// the disk early: they stay as far as the disk could hold them now. It visits all consumer offsets.
    pub fn unexpiring_from(&self) -> Result<u64, StoreError> {
        let (start, keeps_unread) = (self.state.segments.start(), self.state.retention.read().keeps_unread);
        if !keeps_unread || start == 0 || self.unconsumed_from() >= start {
            return Ok(start);
        }
        let room = self.disk_usage()?.uncrowded_bytes;
        Ok(start.saturating_sub(room - room % self.segment_bytes()))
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
        self.disk_usage().is_ok_and(|usage| usage.takes_deliveries)
    }

    /// Measures how full the disk is.
    pub fn disk_usage(&self) -> Result<DiskUsage, StoreError> {
        self.maintenance.disk_usage()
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
