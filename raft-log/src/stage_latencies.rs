//! How long entries stay in each stage of the log. The stages show where the slowest sends wait.

use runtime::{Histogram, HistogramSnapshot};

const BOUNDS_US: &[u64] =
    &[50, 100, 250, 500, 1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 64_000, 128_000, 512_000, 2_048_000];

/// The latencies of one log. At the leader a message passes `queue`, `commit` and `apply`, one after the other.
#[derive(Debug)]
pub(crate) struct StageLatencies {
    /// At the leader: how long the first proposal of an entry has waited for the entry to be submitted.
    pub(crate) queue: Histogram,
    /// At the leader: from there until a majority has the entry. This includes the next two stages, at that majority.
    pub(crate) commit: Histogram,
    /// One write of entries to the page cache.
    pub(crate) write: Histogram,
    /// One sync of the log.
    pub(crate) sync: Histogram,
    /// Making a committed entry visible. At the leader this includes the responses to producers and to waiting consumers.
    pub(crate) apply: Histogram,
}

impl Default for StageLatencies {
    fn default() -> Self {
        let [queue, commit, write, sync, apply] = [BOUNDS_US; 5].map(Histogram::new);
        Self { queue, commit, write, sync, apply }
    }
}

impl StageLatencies {
    pub(crate) fn read(&self) -> [(&'static str, HistogramSnapshot); 5] {
        let Self { queue, commit, write, sync, apply } = self;
        [("queue", queue), ("commit", commit), ("write", write), ("sync", sync), ("apply", apply)]
            .map(|(name, stage)| (name, stage.snapshot()))
    }
}
