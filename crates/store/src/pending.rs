//! Messages that wait in the log, as the store sees them: retention deletes nothing from the first one on.
//!
//! The store does not know which messages wait, nor how to move them. Its owner does.

use std::ops::Range;

use bytes::Bytes;

use crate::error::StoreError;

/// The messages that wait for a delay level, a delivery time, a redelivery or the end of their transaction.
pub trait PendingMessages: Send + Sync + 'static {
    /// The position of the first one; `u64::MAX` without any, and 0 while that is not known.
    fn first_position(&self, queues: &dyn QueuePositions) -> u64;

    /// Asks for them to be moved to the end of the log. Returns at once.
    fn move_forward(&self, pinned: PinnedSegments);
}

/// Finds the messages of queues in the log.
pub trait QueuePositions {
    /// From where the log has to be kept for the messages of a queue from this offset on. `u64::MAX` if there are none, or if
    /// tiered storage keeps them; 0 if the queue cannot be read now.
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

/// Segments that retention wants to delete, and that waiting messages pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PinnedSegments {
    /// Retention wants to delete everything before this position now.
    pub before: u64,
    /// Later passes may delete up to here: these segments have expired too, or the disk is short of space.
    pub horizon: u64,
    /// Whether a disk is short of space, so that sends are refused unless these segments go.
    pub is_low_on_space: bool,
}

/// How full the disk may be for an append. Waiting messages can only free the log if they can leave it, so they may use the space
/// that `diskSpaceWarningLevelRatio` keeps from producers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdmissionClass {
    /// A new message: up to that ratio.
    Send,
    /// The end of a wait, or a consumer's retry or dead letter: up to half of the space above that ratio.
    Delivery,
    /// A waiting message that moves, or a note about waiting messages: while the disk takes it.
    Move,
}

impl AdmissionClass {
    /// How much of the log's room an append of this kind leaves to the later kinds, and to changes of tables.
    pub fn reserved_bytes(self, segment_bytes: u64) -> u64 {
        match self {
            Self::Send => segment_bytes / 2,
            Self::Delivery => segment_bytes / 4,
            Self::Move => 0,
        }
    }
}
