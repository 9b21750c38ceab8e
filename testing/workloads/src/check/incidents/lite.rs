//! What the faults of a run mean for lite topics.

use super::{Incidents, SECOND};
use crate::check::spans::{FaultEffect, FaultSpan};
use crate::history::FaultRecord;

/// So long after a fault, its requests and their invisible times are over.
const GRACE_PERIOD: u64 = 12 * SECOND;
/// The same for a clock that was ahead.
const CLOCK_GRACE_PERIOD: u64 = 37 * SECOND;
/// So long after a disk was full, a group may get nothing from the segments that retention wanted to delete (docs/design/retention.md#what-pins-the-log).
const RETENTION_PAUSE: u64 = 33 * SECOND;

impl Incidents {
    /// The end of each fault between these two times in which a classic master may have lost the ends of its queues.
    /// A replica also has them in its snapshot.
    pub(in crate::check) fn queue_end_losses(&self, from: u64, to: u64) -> impl Iterator<Item = u64> {
        let is_loss = |span: &&FaultSpan| {
            !self.mode.is_raft()
                && span.nodes.contains(&0)
                && span.nemesis.starts_with(FaultRecord::QUEUE_FILES_LOST)
        };
        self.faults(&[FaultEffect::Crash], from, to).filter(is_loss).map(|span| span.to)
    }

    /// From when on a classic master may have rebuilt its light queues, because files of its queues were lost or damaged.
    pub(crate) fn light_queues_rebuilt(&self) -> Option<u64> {
        let master_faults = self.spans.iter().filter(|span| !self.mode.is_raft() && span.nodes.contains(&0));
        let corrupts_queues = |span: &&FaultSpan| {
            span.nemesis.starts_with(FaultRecord::QUEUE_FILES_LOST) || span.nemesis == "DamagedQueues"
        };
        master_faults.filter(corrupts_queues).map(|span| span.from).min()
    }

    /// Whether retention may have paused a group between these two times.
    pub(in crate::check) fn may_pause_groups(&self, from: u64, to: u64) -> bool {
        self.has_fault(&[FaultEffect::FullDisk], from.saturating_sub(RETENTION_PAUSE), to)
    }

    /// Whether no fault has an effect between these two times.
    pub(in crate::check) fn is_fault_free(&self, from: u64, to: u64) -> bool {
        !self.spans.iter().any(|span| span.overlaps(from.saturating_sub(GRACE_PERIOD), to))
            && !self.has_fault(&[FaultEffect::Clock], from.saturating_sub(CLOCK_GRACE_PERIOD), to)
    }
}
