//! Remembers which objects lack a queue, so that searches read their directories once.
//!
//! Always true: gaps belong to a list of objects that has only grown since they were found. Any other change may put a queue's
//! messages into one, so the reader then forgets them all.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::layout::Section;

/// With more gaps, all are forgotten.
const GAPS_MAX: usize = 1 << 16;

/// Where an object has the row of a queue.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SummaryKey {
    pub(super) directory: Section,
    pub(super) key: Arc<[u8]>,
}

/// The end of each gap, by its queue and its start. The gaps of a queue do not touch.
#[derive(Debug, Default)]
pub(super) struct QueueGaps(Mutex<BTreeMap<(SummaryKey, u64), u64>>);

impl QueueGaps {
    /// The end of the gap that has a position.
    pub(super) fn end_at(&self, summary: &SummaryKey, position: u64) -> Option<u64> {
        let gaps = self.0.lock();
        let (_, end) = gaps.range((summary.clone(), 0)..=(summary.clone(), position)).next_back()?;
        (position < *end).then_some(*end)
    }

    /// Notes that no object of these positions has the row.
    pub(super) fn add(&self, summary: &SummaryKey, mut gap: Range<u64>) {
        let mut gaps = self.0.lock();
        while let Some((&(_, start), &end)) =
            gaps.range((summary.clone(), 0)..=(summary.clone(), gap.end)).next_back()
            && gap.start <= end
        {
            gaps.remove(&(summary.clone(), start));
            gap = gap.start.min(start)..gap.end.max(end);
        }
        if gaps.len() == GAPS_MAX {
            gaps.clear();
        }
        gaps.insert((summary.clone(), gap.start), gap.end);
    }
}
