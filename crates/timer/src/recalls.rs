//! Decides which timers are cancelled. A *recall* is a record that cancels earlier timers with its due time and key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::record::{RecordKind, SortKey, TimerRecord};

/// Computes a few bytes that identify a message. The result is never empty.
pub type Fingerprint = fn(&[u8]) -> Vec<u8>;

/// The timers that a recall names.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct RecallTarget {
    due_ms: i64,
    key: Bytes,
    /// Empty if the recall cancels all timers with the key. Otherwise it cancels one timer.
    fingerprint: Bytes,
}

/// The log positions of recalls, by their targets.
#[derive(Debug, Default)]
pub(crate) struct RecallIndex(BTreeSet<(RecallTarget, u64)>);

/// Applies recalls to records that are read in the order of delivery.
#[derive(Debug)]
pub(crate) struct RecallFilter {
    /// The due time of the last record. The next two fields are about this time only.
    due_ms: i64,
    /// The recalls read so far.
    read: RecallIndex,
    /// The ascending positions of the recalls that have cancelled their one timer.
    spent: BTreeMap<RecallTarget, Vec<u64>>,
    /// Recalls after this position do not count.
    added_up_to_position: u64,
    fingerprint: Fingerprint,
}

impl RecallTarget {
    fn from_recall(sort_key: SortKey, recall: &TimerRecord) -> Self {
        Self { due_ms: sort_key.due_ms, key: recall.key(), fingerprint: recall.body() }
    }
}

impl RecallIndex {
    pub(crate) fn insert(&mut self, sort_key: SortKey, recall: &TimerRecord) {
        self.0.insert((RecallTarget::from_recall(sort_key, recall), sort_key.position));
    }

    pub(crate) fn remove(&mut self, sort_key: SortKey, recall: &TimerRecord) {
        self.0.remove(&(RecallTarget::from_recall(sort_key, recall), sort_key.position));
    }

    /// The position of the target's first recall after `position`.
    fn first_after(&self, target: &RecallTarget, position: u64) -> Option<u64> {
        let (found, position) = self.0.range((target.clone(), position.checked_add(1)?)..).next()?;
        (found == target).then_some(*position)
    }

    /// Whether a recall with a fingerprint has the due time and key of `key_only`.
    fn has_fingerprints(&self, key_only: &RecallTarget) -> bool {
        let next = self.0.range((key_only.clone(), u64::MAX)..).next();
        next.is_some_and(|(found, _)| found.due_ms == key_only.due_ms && found.key == key_only.key)
    }
}

impl RecallFilter {
    pub(crate) fn new(fingerprint: Fingerprint, added_up_to_position: u64) -> Self {
        Self {
            due_ms: 0,
            read: RecallIndex::default(),
            spent: BTreeMap::new(),
            added_up_to_position,
            fingerprint,
        }
    }

    /// Processes the next record, and returns whether it is a timer that no recall cancels. `skipped` has the recalls
    /// that the record stream leaves out.
    pub(crate) fn admit(&mut self, sort_key: SortKey, record: &TimerRecord, skipped: &RecallIndex) -> bool {
        count_visit_for_tests();
        if self.due_ms != sort_key.due_ms {
            *self =
                Self { due_ms: sort_key.due_ms, ..Self::new(self.fingerprint, self.added_up_to_position) };
        }
        if sort_key.kind == RecordKind::Cancel {
            self.read.insert(sort_key, record);
            return false;
        }
        let indexes = [&self.read, skipped];
        if indexes.iter().all(|index| index.0.is_empty()) {
            return true;
        }
        let added_up_to_position = self.added_up_to_position;
        let first_after = |target: &RecallTarget, position: u64| {
            let first = indexes.iter().filter_map(|index| index.first_after(target, position)).min();
            first.filter(|recall| *recall <= added_up_to_position)
        };
        let key_only = RecallTarget { due_ms: sort_key.due_ms, key: record.key(), fingerprint: Bytes::new() };
        if indexes.iter().any(|index| index.has_fingerprints(&key_only)) {
            let target =
                RecallTarget { fingerprint: (self.fingerprint)(&record.body()).into(), ..key_only.clone() };
            let last_spent = self.spent.get(&target).and_then(|spent| spent.last().copied()).unwrap_or(0);
            if let Some(recall) = first_after(&target, sort_key.position.max(last_spent)) {
                self.spent.entry(target).or_default().push(recall);
                return false;
            }
        }
        first_after(&key_only, sort_key.position).is_none()
    }

    /// The sorted positions of the recalls of the last due time that have cancelled their one timer.
    pub(crate) fn into_spent(self) -> Vec<u64> {
        let mut spent: Vec<u64> = self.spent.into_values().flatten().collect();
        spent.sort_unstable();
        spent
    }
}

pub(crate) fn count_visit_for_tests() {
    #[cfg(test)]
    VISITS.set(VISITS.get() + 1);
}

#[cfg(test)]
thread_local! {
    pub(crate) static VISITS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}
