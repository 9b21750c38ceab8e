//! How the broker patches records while the leader appends them.

use crate::storage::batch::ProposalBatch;

/// Patches records while the leader appends them: queue offsets, physical offsets, store timestamps.
pub trait OffsetStamper: Send + 'static {
    /// Patches every record of the batch. The first record will lie at `position`, the others follow it back to back,
    /// proposal after proposal. Called on the thread of the log, inside the append: it must not wait for anything.
    ///
    /// It may shorten records, except in the first entry of a segment, which might then fit into the segment before.
    fn stamp(&mut self, term: u64, position: u64, timestamp: u64, batch: &mut ProposalBatch);

    /// By how much the leader's clock may be behind. Added to the entry header's timestamp, so that the entry cannot
    /// expire early.
    fn clock_uncertainty_ms(&self) -> u64 {
        0
    }
    /// Discards cached queue offsets: another leader appended, or this node leads a new term. At the next `stamp`,
    /// everything before the batch is applied.
    fn reset(&mut self);
}
