//! What the faults of a run mean for lite topics.

use super::{Incidents, SECOND};
use crate::check::spans::{FaultEffect, FaultSpan};
use crate::history::FaultRecord;

/// How long after a fault its requests and their invisible times may still have an effect.
const GRACE_PERIOD: u64 = 12 * SECOND;
/// Like `GRACE_PERIOD`, for a clock that was ahead.
const CLOCK_GRACE_PERIOD: u64 = 37 * SECOND;
/// How long after a full disk a group may get no messages from the segments that retention wanted to delete
/// (docs/design/retention.md#what-pins-the-log).
const RETENTION_PAUSE: u64 = 33 * SECOND;

impl Incidents {
    /// The end times of the faults in `from..=to` in which a classic master may have lost its queues' max offsets. A
    /// Raft replica also has those in its snapshot.
    pub(in crate::check) fn queue_end_losses(&self, from: u64, to: u64) -> impl Iterator<Item = u64> {
        let is_loss = |span: &&FaultSpan| {
            !self.mode.is_raft()
                && span.nodes.contains(&0)
                && span.nemesis.starts_with(FaultRecord::QUEUE_FILES_LOST)
        };
        self.faults(&[FaultEffect::Crash], from, to).filter(is_loss).map(|span| span.to)
    }

    /// The earliest time at which a classic master may have rebuilt its light queues from lost or corrupt queue files.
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
