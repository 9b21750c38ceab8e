//! The store's API for retention: pending and unread messages, disk pressure (the disk needs space) and admission.

use std::sync::atomic::Ordering;

use crate::error::StoreError;
use crate::maintenance::periodic::disk_usage::DiskUsage;
use crate::pending::{DiskAdmissionClass, PinnedSegments, QueuePositions};
use crate::state::OnDiskPressure;
use crate::store::MessageStore;
use crate::unread::LocalQueues;

impl MessageStore {
    /// The position of the first pending message (delayed, awaiting redelivery, or half); `u64::MAX` without any. May
    /// block briefly. Works on followers and slaves too.
    pub fn first_pending_position(&self) -> u64 {
        self.state.first_pending_position()
    }

    /// Requests that pending messages before `position` be moved to the log's end, so that retention can delete there. The
    /// leader or master does so in the background.
    pub fn move_pending_before(&self, position: u64) {
        self.move_pending(PinnedSegments { before: position, horizon: position, is_low_on_space: false });
    }

    /// Like [`Self::move_pending_before`], for a deletion that other replicas' disks may need.
    pub fn move_pending(&self, pinned: PinnedSegments) {
        self.state.move_pending(pinned);
    }

    /// Triggers a retention check after pending messages have moved, to free their segments at once.
    pub fn on_pending_messages_moved(&self) {
        self.state.request_retention_check();
    }

    /// The position up to which the last retention check wanted to delete, if pending messages prevented that.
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
    pub fn first_unread_segment(&self) -> u64 {
        self.state.first_unread_segment()
    }

    /// Reports the unread messages that disk pressure is about to delete (Raft mode). Visits all consumer offsets.
    pub fn report_unread_deletion(&self, position: u64) {
        self.state.report_unread_deletion(position);
    }

    /// The bytes of expired segments that may stay for unread messages until there is disk pressure, as of the last
    /// check.
    pub fn retained_expired_bytes(&self) -> u64 {
        self.state.retained_expired_end.load(Ordering::Relaxed).saturating_sub(self.state.segments.start())
    }

    /// Whether unread messages expire soon, on a disk that will soon need their space.
    pub fn is_unread_at_risk(&self) -> bool {
        self.state.is_unread_at_risk.load(Ordering::Relaxed)
    }

    /// Registers a non-blocking callback for when this disk needs the space of expired or uploaded segments (Raft
    /// mode). Only the first registration counts.
    pub fn on_disk_pressure(&self, callback: impl Fn() + Send + Sync + 'static) {
        self.state.on_disk_pressure.get_or_init(|| OnDiskPressure(Box::new(callback)));
    }

    /// The segments before this position are uploaded to tiered storage, and no slave needs them; 0 without tiered storage.
    pub fn uploaded_before(&self) -> u64 {
        self.state.uploaded_before()
    }

    /// Retains the uploaded segments from this position on for a slave, until sends would be rejected.
    pub fn retain_for_slaves(&self, position: u64) {
        self.state.slaves_need_from.store(position, Ordering::Relaxed);
    }

    /// Nothing may expire in tiered storage from this position on. That is the start of the log, unless unread messages are only
    /// in tiered storage: those are retained as far as the disk could hold them now. It visits all consumer offsets.
    pub fn tiered_retain_from(&self) -> Result<u64, StoreError> {
        let (start, keeps_unread) = (self.state.segments.start(), self.state.retention.read().retains_unread);
        if !keeps_unread || start == 0 || self.first_unread_segment() >= start {
            return Ok(start);
        }
        let headroom = self.disk_usage()?.headroom_bytes;
        Ok(start.saturating_sub(headroom - headroom % self.segment_bytes()))
    }

    /// Whether the disk has space for an append of this class.
    #[inline]
    pub fn admits(&self, admission: DiskAdmissionClass) -> bool {
        !self.is_disk_full()
            || match admission {
                DiskAdmissionClass::Send => false,
                DiskAdmissionClass::Delivery => self.has_space_for_deliveries(),
                DiskAdmissionClass::Move => true,
            }
    }

    /// Whether deliveries fit. Measures afresh, because they can fill the disk between two periodic checks.
    pub fn has_space_for_deliveries(&self) -> bool {
        self.disk_usage().is_ok_and(|usage| usage.accepts_deliveries)
    }

    /// Measures how full the disk is.
    pub fn disk_usage(&self) -> Result<DiskUsage, StoreError> {
        self.maintenance.disk_usage()
    }

    /// The error for an append of this class, if it must be rejected.
    pub(super) fn rejection_error(&self, admission: DiskAdmissionClass) -> Option<StoreError> {
        if self.state.is_failed() {
            return Some(StoreError::ShuttingDown);
        }
        let used_percent = self.state.disk_full_percent.load(Ordering::Acquire);
        (used_percent > 0 && !self.admits(admission)).then_some(StoreError::DiskFull { used_percent })
    }

    /// Reports a corrupt message. Fails with [`StoreError::RepairPending`] if another replica can repair it; the reader
    /// must not skip it then.
    pub fn report_corruption(&self, position: u64) -> Result<(), StoreError> {
        if self.state.segments.request_repair(position) {
            return Err(StoreError::RepairPending { position });
        }
        Ok(())
    }
}
