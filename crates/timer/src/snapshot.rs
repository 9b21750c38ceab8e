//! All timers of one moment, one after the other, while the store goes on.
//!
//! The owner copies them into its log again before the log forgets its beginning, so that a replica that reads it from there
//! finds every timer that waits.

use std::collections::{BTreeMap, btree_map};

use crate::batch::Timer;
use crate::recalls::{RecallFilter, RecallIndex};
use crate::record::{SortKey, TimerRecord};
use crate::run::{MergeIter, SortedRun};

/// The timers of a store as they were when it was taken, whatever the store does since.
#[derive(Debug)]
pub struct TimerSnapshot {
    records: MergeIter<btree_map::IntoIter<SortKey, TimerRecord>>,
    recalls: RecallFilter,
    position: u64,
}

impl TimerSnapshot {
    pub(crate) fn new(
        runs: Vec<SortedRun>,
        table: BTreeMap<SortKey, TimerRecord>,
        position: u64,
        recalls: RecallFilter,
    ) -> Self {
        Self { records: MergeIter::new(runs, table.into_iter()), recalls, position }
    }

    /// The log's position at that moment.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// How many bytes of timers were found damaged so far, and are missing.
    pub fn corrupt_bytes(&self) -> u64 {
        self.records.corrupt_bytes()
    }
}

impl Iterator for TimerSnapshot {
    type Item = Timer;

    /// The next timer that was not recalled, in the order of due times.
    fn next(&mut self) -> Option<Timer> {
        loop {
            let (sort_key, record) = self.records.next_due(i64::MAX)?;
            if self.recalls.admit(sort_key, &record, &RecallIndex::default()) {
                return Some(Timer::from_record(sort_key, &record));
            }
        }
    }
}
