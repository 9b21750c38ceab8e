//! The in-memory tail of a consume queue: its newest units (entries), which maintenance later writes to the files.

use std::collections::VecDeque;

use super::unit::ConsumeQueueUnit;

#[derive(Debug, Default)]
pub(super) struct Tail {
    /// The queue offset of the first unit.
    pub(super) start: u64,
    pub(super) units: VecDeque<ConsumeQueueUnit>,
    /// Where in the log the last message before `start` ends.
    pub(super) log_end_before: u64,
    /// How many of the units are holes (offsets without a message).
    pub(super) holes: usize,
    /// Whether a duplicate offset was found and logged for this queue.
    pub(super) has_logged_duplicate: bool,
    /// The end was found by searching the files, so later units may be missing.
    pub(super) is_end_inferred: bool,
    /// During a replay: an out-of-sequence message and its stored offset, held until the next message.
    pub(super) deferred: Option<(u64, ConsumeQueueUnit)>,
}

impl Tail {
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
