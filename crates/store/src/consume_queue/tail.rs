//! The end of a consume queue, which is in memory until the maintenance writes it out.

use std::collections::VecDeque;

use super::unit::ConsumeQueueUnit;

/// The units that are only in memory.
#[derive(Debug, Default)]
pub(super) struct Tail {
    pub(super) start: u64,
    pub(super) units: VecDeque<ConsumeQueueUnit>,
    /// Where in the log the last message before `start` ends.
    pub(super) log_end_before: u64,
    /// How many of the units stand for offsets that the log left out.
    pub(super) holes: usize,
    /// The log has given offsets out twice.
    pub(super) is_shifted: bool,
    /// The end was found by a search in the files, and units may be missing behind it.
    pub(super) is_end_inferred: bool,
    /// The last message that was read from the log, with the offset that it bears, while that offset does not follow the one
    /// before.
    pub(super) deferred: Option<(u64, ConsumeQueueUnit)>,
}

impl Tail {
    /// Without units; the next one will be at `start`.
    pub(super) fn new(start: u64, log_end_before: u64) -> Self {
        Self { start, log_end_before, ..Self::default() }
    }

    pub(super) fn end(&self) -> u64 {
        self.start + self.units.len() as u64
    }

    /// Where in the log the queue's last message ends.
    pub(super) fn log_end(&self) -> u64 {
        let last = self.units.iter().rev().find(|unit| unit.is_message());
        last.map_or(self.log_end_before, ConsumeQueueUnit::end)
    }
}
