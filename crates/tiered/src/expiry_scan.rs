//! Scans the uploaded objects for expired messages, and decides which objects to remove or rewrite. An object's *queue
//! directory* has a summary of each queue in it.
//!
//! Invariant: an object's age is that of the newest message in it or in any earlier object. So a queue always expires
//! from its start, even after a clock rollback.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use futures_util::{StreamExt, stream};

use crate::catalog::{Catalog, QueueSpan, QueueSpans, SegmentObject};
use crate::error::TieredError;
use crate::layout::QueueSummary;
use crate::object_list::PageOrTail;
use crate::object_store::{ObjectStore, READ_CONCURRENCY};

/// A rewrite costs a download and an upload. It pays if half of the bytes have expired, and the rest stays at least this long.
const REWRITE_MIN_LIFETIME_MS: i64 = 24 * 3_600_000;
/// The limit on queue directories that one step reads, so that uploads are not delayed for long.
const DIRECTORIES_PER_STEP: usize = 256;

/// The inputs of an [`ExpiryScan`].
#[derive(Debug, Clone, Default)]
pub struct ExpiryParams {
    /// The retention of each topic with messages. `i64::MAX` for an unknown topic, because the broker may have lost its
    /// topic configuration.
    pub retention_ms: HashMap<String, i64>,
    /// Grows with each deletion of a topic.
    pub deletions: u64,
    /// Nothing expires from this log position on.
    pub before: u64,
    /// The current time.
    pub now_ms: i64,
}

/// One pass over all objects, in steps. It reads an object's queue directory only if the outcome may have changed since
/// the previous scan.
#[derive(Debug)]
pub struct ExpiryScan {
    params: ExpiryParams,
    /// The values of `ExpiryParams::retention_ms`.
    retentions_ms: BTreeSet<i64>,
    /// What the previous scan covered: the log position that it reached, its time, and the positions that it deferred.
    previous_coverage: (u64, i64, Range<u64>),
    /// The positions of the objects that are deferred to the next scan.
    deferred_range: Range<u64>,
    /// Why a deferred object cannot be read.
    failure: Option<TieredError>,
    progress: ScanProgress,
}

#[derive(Debug, Clone, Copy, Default)]
struct ScanProgress {
    position: u64,
    /// The latest store time before `position`.
    newest_ms: i64,
}

/// What one step has found.
#[derive(Debug, Default)]
pub struct ExpiryBatch {
    /// The queues whose start advances: `since` is the new log position, and `min` the new first offset.
    pub queues: QueueSpans,
    /// The objects without live messages, in ascending order.
    pub removed: Vec<SegmentObject>,
    /// The objects that are worth rewriting.
    pub to_rewrite: Vec<SegmentObject>,
    /// The objects that are lost or corrupt, and stay as they are.
    unreadable: Vec<(SegmentObject, TieredError)>,
    progress: ScanProgress,
}

impl ExpiryScan {
    /// Starts a scan. It reuses the results of `previous`, unless a topic was deleted or a retention shortened since.
    pub fn new(params: ExpiryParams, previous: Option<&Self>) -> Self {
        let is_no_shorter = |(topic, ms): (&String, &i64)| {
            previous.and_then(|previous| previous.params.retention_ms.get(topic)).is_none_or(|was| was <= ms)
        };
        let is_still_valid = |previous: &&Self| {
            previous.params.deletions == params.deletions && params.retention_ms.iter().all(is_no_shorter)
        };
        let previous_coverage = previous.filter(is_still_valid).map(|previous| {
            let before = previous.params.before.min(previous.progress.position);
            (before, previous.params.now_ms, previous.deferred_range.clone())
        });
        Self {
            retentions_ms: params.retention_ms.values().copied().collect(),
            params,
            previous_coverage: previous_coverage.unwrap_or_default(),
            deferred_range: 0..0,
            failure: None,
            progress: ScanProgress::default(),
        }
    }

    /// Starts a scan of only the objects in which something has expired.
    pub fn for_expired_only(params: ExpiryParams) -> Self {
        Self { previous_coverage: (u64::MAX, i64::MIN, 0..0), ..Self::new(params, None) }
    }

    /// Whether the scan has covered all objects, or was stopped.
    pub fn is_finished(&self) -> bool {
        self.progress.position >= self.params.before
    }

    /// Leaves the remaining objects to the next scan.
    pub fn stop(&mut self) {
        self.params.before = self.params.before.min(self.progress.position);
    }

    /// Examines the next objects. Returns the same ones again until [`Self::advance`] is called.
    pub async fn step(&self, objects: &ObjectStore, catalog: &Catalog) -> Result<ExpiryBatch, TieredError> {
        let (due, progress) = self.next_due_objects(objects, catalog).await?;
        let reads = stream::iter(due).map(|(object, newest_ms)| async move {
            (object, newest_ms, objects.queue_summaries(&object).await)
        });
        let (mut reads, mut expiry) =
            (reads.buffered(READ_CONCURRENCY), ExpiryBatch { progress, ..ExpiryBatch::default() });
        while let Some((object, newest_ms, summaries)) = reads.next().await {
            let longest_ms =
                || catalog.queues.keys().map(|topic| self.retention_ms(topic)).max().unwrap_or(0);
            match summaries {
                Ok(summaries) => self.classify(catalog, object, newest_ms, summaries, &mut expiry),
                Err(error)
                    if error.is_missing() && newest_ms.saturating_add(longest_ms()) <= self.params.now_ms =>
                {
                    expiry.removed.push(object);
                }
                Err(error) if error.is_missing() || matches!(error, TieredError::Corrupt { .. }) => {
                    expiry.unreadable.push((object, error));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(expiry)
    }

    /// Moves past a step whose results have been applied.
    pub fn advance(&mut self, expiry: &ExpiryBatch) {
        self.progress = expiry.progress;
        for (object, error) in &expiry.unreadable {
            self.defer(object);
            self.failure = Some(error.clone());
        }
    }

    /// Why a scanned object could not be read.
    pub fn failure(&self) -> Option<TieredError> {
        self.failure.clone()
    }

    /// Makes the next scan examine an object again.
    pub fn defer(&mut self, object: &SegmentObject) {
        let Range { start, end } = self.deferred_range;
        let start = if start < end { start.min(object.segment) } else { object.segment };
        self.deferred_range = start..end.max(object.end);
    }

    /// The next objects to look at, each with the store time that gives its age.
    async fn next_due_objects(
        &self,
        objects: &ObjectStore,
        catalog: &Catalog,
    ) -> Result<(Vec<(SegmentObject, i64)>, ScanProgress), TieredError> {
        let (ScanProgress { position, mut newest_ms }, before) = (self.progress, self.params.before);
        let mut due = Vec::new();
        for part in catalog.objects.pages_and_tail(position..before) {
            // A page lists many older objects, and is downloaded only if one of them may be due.
            if let PageOrTail::Page(page) = &part
                && !self.is_due(page.segment..page.end, newest_ms, newest_ms.max(page.last_ms))
            {
                newest_ms = newest_ms.max(page.last_ms);
                continue;
            }
            let all = objects.load_listed_objects(&part).await?;
            for object in all.iter().filter(|object| position <= object.segment && object.end <= before) {
                newest_ms = newest_ms.max(object.last_ms);
                if self.is_due(object.segment..object.end, newest_ms, newest_ms) {
                    due.push((*object, newest_ms));
                }
                if due.len() == DIRECTORIES_PER_STEP {
                    return Ok((due, ScanProgress { position: object.end, newest_ms }));
                }
            }
        }
        Ok((due, ScanProgress { position: before, newest_ms }))
    }

    /// Whether objects at these positions, with store times in `from_ms..=to_ms`, need to be examined.
    fn is_due(&self, positions: Range<u64>, from_ms: i64, to_ms: i64) -> bool {
        let (before, at_ms, deferred) = &self.previous_coverage;
        // Of the retentions that may have elapsed, the longest elapses last. Check whether that was after the previous scan.
        let ended = self.retentions_ms.range(..=self.params.now_ms.saturating_sub(from_ms)).next_back();
        positions.end > *before
            || (deferred.start < positions.end && positions.start < deferred.end)
            || ended.is_some_and(|age_ms| to_ms.saturating_add(*age_ms) > *at_ms)
    }

    fn classify(
        &self,
        catalog: &Catalog,
        object: SegmentObject,
        newest_ms: i64,
        summaries: Vec<(String, u32, QueueSummary)>,
        expiry: &mut ExpiryBatch,
    ) {
        let (now_ms, mut live_bytes, mut dead_bytes, mut last_end_ms) = (self.params.now_ms, 0, 0, 0);
        for (topic, queue_id, summary) in summaries {
            let end_ms = newest_ms.saturating_add(self.retention_ms(&topic));
            let is_live = catalog.is_live(&topic, queue_id, &object);
            if is_live && now_ms < end_ms {
                (live_bytes, last_end_ms) = (live_bytes + summary.bytes, last_end_ms.max(end_ms));
                continue;
            }
            dead_bytes += summary.bytes;
            if is_live {
                let start = QueueSpan { since: object.end, min: summary.end, end: summary.end };
                expiry.queues.entry(topic).or_default().insert(queue_id, start);
            }
        }
        if live_bytes == 0 {
            expiry.removed.push(object);
        } else if dead_bytes >= live_bytes && last_end_ms - now_ms >= REWRITE_MIN_LIFETIME_MS {
            expiry.to_rewrite.push(object);
        }
    }

    fn retention_ms(&self, topic: &str) -> i64 {
        self.params.retention_ms.get(topic).copied().unwrap_or(i64::MAX)
    }
}
