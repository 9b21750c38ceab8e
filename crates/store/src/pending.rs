//! The interface to pending messages (delayed, awaiting redelivery, or half), which pin the log: retention deletes
//! nothing from the first one on.
//!
//! Only the broker knows which messages are pending and how to move them.

use std::ops::Range;

use bytes::Bytes;

use crate::error::StoreError;

/// The messages that wait for a delay level, a delivery time, a redelivery or the end of their transaction.
pub trait PendingMessages: Send + Sync + 'static {
    /// The position of the first one; `u64::MAX` without any, and 0 while that is not known.
    fn first_position(&self, queues: &dyn QueuePositions) -> u64;

    /// Requests that the pending messages be moved to the end of the log. Does not block.
    fn move_to_log_end(&self, pinned: PinnedSegments);
}

/// Finds the messages of queues in the log.
pub trait QueuePositions {
    /// The position from which the log must be retained for a queue's messages from this offset on. `u64::MAX` if there
    /// are none, or if tiered storage preserves them; 0 if the queue cannot be read now.
    fn needed_from(&self, topic: &str, queue_id: u32, queue_offset: u64) -> u64;

    /// The offsets of a queue's messages in this log.
    fn offsets(&self, topic: &str, queue_id: u32) -> Range<u64>;

    /// Reads a message of this log.
    fn message(&self, topic: &str, queue_id: u32, queue_offset: u64) -> Result<Option<Bytes>, StoreError>;

    /// Where the segment with this position begins.
    fn segment_start(&self, position: u64) -> u64;

    /// Whether segments are deleted only after their upload to tiered storage.
    fn is_tiered(&self) -> bool;
}

/// Segments that retention wants to delete, and that pending messages pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PinnedSegments {
    /// Retention wants to delete everything before this position now.
    pub before: u64,
    /// Later passes may delete up to here: these segments have expired too, or the disk is short of space.
    pub horizon: u64,
    /// Whether a disk is short of space, so that sends are rejected unless these segments are deleted.
    pub is_low_on_space: bool,
}

/// How full the disk may be for an append. Pending messages must be delivered or moved before their segments can be
/// freed, so they may use the space above `diskSpaceWarningLevelRatio`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskAdmissionClass {
    /// A new message: up to `diskSpaceWarningLevelRatio`.
    Send,
    /// A pending message's delivery, a retry or a dead letter: up to half of the space above the limit for sends.
    Delivery,
    /// A moved pending message, or a progress record about such messages: until the disk is full.
    Move,
}

impl DiskAdmissionClass {
    /// The log space that this class must leave to the later classes and to metadata changes.
    pub fn reserved_bytes(self, segment_bytes: u64) -> u64 {
        match self {
            Self::Send => segment_bytes / 2,
            Self::Delivery => segment_bytes / 4,
            Self::Move => 0,
        }
    }
}
