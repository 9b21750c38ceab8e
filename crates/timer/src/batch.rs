//! Collects due timers by merging the sorted runs and the memtable in due-time order. A *recall* is a record that
//! cancels timers. It may name one timer by a *fingerprint*: a few bytes derived from that timer's message.

use bytes::Bytes;

use crate::mem_table::MemTable;
use crate::recalls::{Fingerprint, RecallFilter};
use crate::record::{RecordKind, SortKey, TimerRecord};
use crate::run::{MergeIter, SortedRun};

/// A delayed message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timer {
    /// When the message is due.
    pub due_ms: i64,
    /// The log position with which it was added.
    pub position: u64,
    /// The key by which it can be recalled.
    pub key: Bytes,
    /// The opaque message.
    pub message: Bytes,
}

/// A batch of timers that are due.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DueBatch {
    /// The timers, in due-time order. Empty if all were cancelled; the batch must still be removed.
    pub timers: Vec<Timer>,
    /// The argument for [`TimerStore::remove_delivered`](crate::TimerStore::remove_delivered) once they are delivered.
    pub delivered: DeliveredRange,
    /// How many bytes of timers, in this batch or before it, were lost to corruption. The caller should
    /// [`clear`](crate::TimerStore::clear) the store and replay its log before it delivers.
    pub corrupt_bytes: u64,
}

/// A set of timers: all that are due up to a time and were added up to a position of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeliveredRange {
    /// The due time of the last timer.
    pub due_ms: i64,
    /// The position of the last timer; `u64::MAX` if the set has all timers of that due time.
    pub position: u64,
    /// Timers that were added after this position are not in the set.
    pub added_up_to_position: u64,
}

/// When a batch is full.
#[derive(Debug, Clone, Copy)]
pub struct BatchLimit {
    /// The limit on timers.
    pub count: usize,
    /// No timer is added once the messages have this many bytes.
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

/// The sorted positions of the single-timer recalls that a batch has applied. They must be removed, or each would cancel
/// a second timer in the next batch of the same due time.
pub(crate) fn spent_recalls(
    runs: &[SortedRun],
    table: &MemTable,
    delivered: DeliveredRange,
    fingerprint: Fingerprint,
) -> Vec<u64> {
    let DeliveredRange { due_ms, position, added_up_to_position } = delivered;
    let through = SortKey { due_ms, kind: RecordKind::Timer, position };
    let mut records = MergeIter::new(runs.to_vec(), table.delivery_records());
    let mut recalls = RecallFilter::new(fingerprint, added_up_to_position);
    while position != u64::MAX
        && let Some((sort_key, record)) =
            records.next_due(due_ms).filter(|(sort_key, _)| *sort_key <= through)
    {
        if sort_key.due_ms == due_ms && sort_key.position <= added_up_to_position {
            recalls.admit(sort_key, &record, table.recalls());
        }
    }
    recalls.into_spent()
}

/// Collects the first timers that are due. `added_up_to_position` is the log position of the newest timer.
pub(crate) fn first_due(
    runs: &[SortedRun],
    table: &MemTable,
    added_up_to_position: u64,
    now_ms: i64,
    limit: BatchLimit,
    fingerprint: Fingerprint,
) -> Option<DueBatch> {
    let mut records = MergeIter::new(runs.to_vec(), table.delivery_records());
    let mut recalls = RecallFilter::new(fingerprint, added_up_to_position);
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
    let delivered = DeliveredRange { due_ms: last.due_ms, position, added_up_to_position };
    Some(DueBatch { timers, delivered, corrupt_bytes: records.corrupt_bytes() })
}
