//! The timer store's memtable: timers and *recalls* (records that cancel timers), in delivery order.
//!
//! The recalls of a due time stay here until its last timer is delivered, which may take many batches. So a batch looks
//! recalls up in an index instead of scanning them.
//!
//! Invariant: the index has exactly the recalls among the records.

use std::collections::BTreeMap;
use std::ops::RangeBounds;

use crate::recalls::{RecallIndex, count_visit_for_tests};
use crate::record::{RecordKind, SortKey, TimerRecord};

/// The timers and recalls that are not pending in a sorted run on disk.
#[derive(Debug, Default)]
pub(crate) struct MemTable {
    records: BTreeMap<SortKey, TimerRecord>,
    recalls: RecallIndex,
    bytes: u64,
}

impl MemTable {
    pub(crate) fn records(&self) -> &BTreeMap<SortKey, TimerRecord> {
        &self.records
    }

    pub(crate) fn recalls(&self) -> &RecallIndex {
        &self.recalls
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// All timers, and only the first recall of each due time. That recall makes a time without timers due, so that its
    /// recalls get removed.
    pub(crate) fn delivery_records(&self) -> impl Iterator<Item = (SortKey, TimerRecord)> {
        let mut rest = self.records.range::<SortKey, _>(..);
        std::iter::from_fn(move || {
            let (sort_key, record) = rest.next()?;
            if sort_key.kind == RecordKind::Cancel {
                rest = self.records.range(SortKey { kind: RecordKind::Timer, position: 0, ..*sort_key }..);
            }
            Some((*sort_key, record.clone()))
        })
    }

    /// Adds a record. A timer replaces an earlier copy of itself.
    pub(crate) fn insert(&mut self, sort_key: SortKey, record: TimerRecord) {
        if sort_key.kind == RecordKind::Cancel {
            self.recalls.insert(sort_key, &record);
        }
        self.bytes += record.bytes().len() as u64;
        if let Some(same) = self.records.insert(sort_key, record) {
            self.bytes -= same.bytes().len() as u64;
        }
    }

    /// Removes the records in this range that were added up to the log position `added_up_to_position`.
    pub(crate) fn remove(&mut self, range: impl RangeBounds<SortKey>, added_up_to_position: u64) {
        let is_seen = |sort_key: &SortKey, _: &mut TimerRecord| {
            count_visit_for_tests();
            sort_key.position <= added_up_to_position
        };
        for (sort_key, record) in self.records.extract_if(range, is_seen) {
            self.bytes -= record.bytes().len() as u64;
            if sort_key.kind == RecordKind::Cancel {
                self.recalls.remove(sort_key, &record);
            }
        }
        debug_assert!(self.records.is_empty() == (self.bytes == 0), "`bytes` is the size of the records");
    }
}
