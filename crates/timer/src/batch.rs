//! What is due: the runs and the table read together, from their beginnings, in the order of due times.

use bytes::Bytes;

use crate::mem_table::MemTable;
use crate::recalls::{Fingerprint, RecallFilter};
use crate::record::{RecordKind, SortKey, TimerRecord};
use crate::run::{MergeIter, SortedRun};

/// A message whose time has come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timer {
    /// When it was due.
    pub due_ms: i64,
    /// The log's position that it was added with.
    pub position: u64,
    /// Its key.
    pub key: Bytes,
    /// What was to be kept.
    pub message: Bytes,
}

/// Some timers that are due.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DueBatch {
    /// In the order of their due times. Empty when all that was due had been cancelled: forget that, and go on.
    pub timers: Vec<Timer>,
    /// The argument for [`TimerStore::remove_delivered`](crate::TimerStore::remove_delivered) once they are delivered.
    pub delivered: DeliveredRange,
    /// So many bytes of timers, in this batch or before it, were damaged on disk and are missing. The owner should
    /// [`clear`](crate::TimerStore::clear) the store and read its log again before it delivers.
    pub corrupt_bytes: u64,
}

/// A set of timers: all that are due up to a time and were added up to a position of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeliveredRange {
    /// The due time of the last one.
    pub due_ms: i64,
    /// Its position; `u64::MAX` when all of that due time belong to the set.
    pub position: u64,
    /// Timers that were added behind this position do not belong to it.
    pub added_through: u64,
}

/// When a batch is full.
#[derive(Debug, Clone, Copy)]
pub struct BatchLimit {
    /// The most timers.
    pub count: usize,
    /// No timer is added once the messages have so many bytes.
    pub bytes: usize,
}

impl Timer {
    pub(crate) fn from_record(sort_key: SortKey, record: &TimerRecord) -> Self {
        Self {
            due_ms: sort_key.due_ms,
            position: sort_key.position,
            key: record.key(),
            message: record.body(),
        }
    }
}

/// The sorted positions of the recalls that a batch has used up. In the next batch of the same due time, each would cancel a second
/// timer.
pub(crate) fn spent_recalls(
    runs: &[SortedRun],
    table: &MemTable,
    delivered: DeliveredRange,
    fingerprint: Fingerprint,
) -> Vec<u64> {
    let DeliveredRange { due_ms, position, added_through } = delivered;
    let through = SortKey { due_ms, kind: RecordKind::Timer, position };
    let mut records = MergeIter::new(runs.to_vec(), table.skipping_recalls());
    let mut recalls = RecallFilter::new(fingerprint, added_through);
    while position != u64::MAX
        && let Some((sort_key, record)) =
            records.next_due(due_ms).filter(|(sort_key, _)| *sort_key <= through)
    {
        if sort_key.due_ms == due_ms && sort_key.position <= added_through {
            recalls.admit(sort_key, &record, table.recalls());
        }
    }
    recalls.into_spent()
}

/// Collects the first timers that are due. `seen` is the position of the newest timer.
pub(crate) fn first_due(
    runs: &[SortedRun],
    table: &MemTable,
    added_through: u64,
    now_ms: i64,
    limit: BatchLimit,
    fingerprint: Fingerprint,
) -> Option<DueBatch> {
    let mut records = MergeIter::new(runs.to_vec(), table.skipping_recalls());
    let mut recalls = RecallFilter::new(fingerprint, added_through);
    let mut timers = Vec::new();
    let (mut count, mut bytes) = (0, 0);
    let mut last: Option<SortKey> = None;
    let mut is_full = false;
    while !is_full && let Some((sort_key, record)) = records.next_due(now_ms) {
        last = Some(sort_key);
        if recalls.admit(sort_key, &record, table.recalls()) {
            let timer = Timer::from_record(sort_key, &record);
            bytes += timer.message.len();
            timers.push(timer);
        }
        count += usize::from(sort_key.kind == RecordKind::Timer);
        is_full = count >= limit.count || bytes >= limit.bytes;
    }
    let last = last?;
    let position = if is_full { last.position } else { u64::MAX };
    let delivered = DeliveredRange { due_ms: last.due_ms, position, added_through };
    Some(DueBatch { timers, delivered, corrupt_bytes: records.corrupt_bytes() })
}
