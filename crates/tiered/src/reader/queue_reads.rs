//! Reads one queue from the uploaded objects. Each object has a *directory* with a [`QueueSummary`] for every queue in it.
//! A *gap* is a range of objects without the queue.

use std::ops::Range;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::join_all;
use store::{PendingDownload, PositionHint, RemoteMessage, RemoteQueue, StoreError, StoredRecord};
use tokio::sync::oneshot;

use super::TieredReader;
use super::gaps::{QueueGaps, SummaryKey};
use super::index::ObjectIndex;
use crate::block::Block;
use crate::catalog::SegmentObject;
use crate::layout::{
    QUEUE_NUMBER_BYTES, QueueSummary, Section, light_store_time_ms, message_address, offset_of, summary_key,
};
use crate::object_list::ObjectList;
use crate::read_ahead::ReadCursor;

/// The limit on objects that one read-ahead visits.
const AHEAD_OBJECTS_MAX: usize = 64;
/// How many unreadable objects a search skips before it fails.
const UNREADABLE_MAX: usize = 8;
/// The most messages of a light queue (RocketMQ's LMQ) in one read: each may lie in a block of its own.
const LIGHT_BATCH_MAX: usize = 32;
/// The most directories that a search reads at a time.
const DIRECTORY_CONCURRENCY: u64 = 32;
/// A search prefetches one directory per this many bytes of cache.
const CACHE_BYTES_PER_DIRECTORY: u64 = 256 << 10;
/// Reading a summary needs the footer, the pointer block and a directory block.
const DOWNLOADS_PER_SUMMARY: usize = 3;
/// A search scans from the low end of its range and from the middle. For each object without the queue that the middle
/// scan skips, the low scan skips this many, or one with the queue.
const LOW_SIDE_WEIGHT: u64 = 4;

/// Reads one queue, as of one snapshot of the catalog.
pub(super) struct RemoteQueueReader<'a> {
    reader: &'a TieredReader,
    index: ObjectIndex<'a>,
    name: RemoteQueue<'a>,
    objects: ObjectList,
    /// The log positions whose objects may have the queue's messages.
    range: Range<u64>,
    /// The queue's offsets in those objects, as far as the catalog knows.
    offsets: Range<u64>,
    /// Guesses the log position of the message at an offset; may be wrong.
    position_hint: PositionHint<'a>,
    summary_key: SummaryKey,
    /// The section with the queue's entries.
    entries: Section,
    gaps: Arc<QueueGaps>,
}

impl TieredReader {
    pub(super) fn queue<'a>(
        &'a self,
        name: RemoteQueue<'a>,
        position_hint: PositionHint<'a>,
    ) -> Result<RemoteQueueReader<'a>, StoreError> {
        let catalog = self.catalog();
        let (range, offsets, key, (directory, entries)) = match name {
            RemoteQueue::Consume { topic, queue_id } => {
                let span = catalog.span_of(topic, queue_id);
                let (since, offsets) = span.map_or((u64::MAX, 0..0), |span| (span.since, span.min..span.end));
                (
                    since..catalog.end,
                    offsets,
                    summary_key(topic, queue_id),
                    (Section::Queues, Section::Messages),
                )
            }
            RemoteQueue::Light { name, queue } => {
                let range = queue.first_position..catalog.end.min(queue.last_position + 1);
                (range, queue.first..queue.end, summary_key(name, 0), (Section::LightQueues, Section::Light))
            }
        };
        Ok(RemoteQueueReader {
            reader: self,
            index: self.index()?,
            name,
            objects: catalog.objects.clone(),
            range,
            offsets,
            position_hint,
            summary_key: SummaryKey { directory, key: key.into() },
            entries,
            gaps: Arc::clone(&self.gaps.lock()),
        })
    }
}

impl RemoteQueueReader<'_> {
    pub(super) fn read(
        &self,
        from: u64,
        count: usize,
        tag_filter: Option<&dyn Fn(i64) -> bool>,
        take: &mut dyn FnMut(RemoteMessage) -> bool,
    ) -> Result<(), StoreError> {
        let previous = self.reader.cursors.lock().take(&self.summary_key, from);
        let found = match previous {
            Some(cursor) => self.find_next_summary(cursor.segment, from),
            None => self.find_summary(from),
        };
        let Some((object, summary)) = found? else { return Ok(()) };
        let (mut next, mut cursor) =
            (from, ReadCursor { segment: object.segment, ..previous.unwrap_or_default() });
        let mut take = |message: RemoteMessage| {
            let (offset, bytes) =
                (message.offset, message.record.as_ref().map_or(0, |record| record.len() as u64));
            let is_taken = take(message);
            if is_taken {
                (next, cursor.read_bytes) = (offset + 1, cursor.read_bytes + bytes);
            }
            is_taken
        };
        let read = if tag_filter.is_some_and(|tag_filter| !summary.may_have_tags(tag_filter)) {
            take(RemoteMessage { offset: summary.end - 1, record: None });
            Ok(())
        } else if self.entries == Section::Light {
            self.read_light(&object, &summary, from, count, &mut take)
        } else {
            self.read_messages(&object, &summary, from, &mut take)
        };
        let has_waited = next == from && matches!(read, Err(StoreError::Downloading(_)));
        // Read ahead only for sequential reads, not for a single lookup.
        if previous.is_some() && self.entries == Section::Messages && (next > from || has_waited) {
            let (window_max, budget) = (self.reader.config.read_ahead_bytes, self.index.0.budget / 3);
            let window = self.reader.cursors.lock().window(cursor, has_waited, window_max, budget);
            if window > cursor.window || cursor.read_bytes >= window / 4 {
                cursor.read_bytes = 0;
                let _found_by_the_next_read = self.read_ahead(object, summary, next, window, tag_filter);
            }
            cursor.window = window;
        }
        if previous.is_some() || next > from {
            self.reader.cursors.lock().put(&self.summary_key, next, cursor, self.reader.runtime.now());
        }
        // After a partial read, leave the error to the next read.
        if next > from { Ok(()) } else { read }
    }

    pub(super) fn offset_by_time(&self, is_before: &dyn Fn(i64) -> bool) -> Result<Option<u64>, StoreError> {
        let is_ruled_out = |object: &SegmentObject, found: Option<&QueueSummary>| {
            is_before(found.map_or(object.last_ms, |summary| summary.first_ms.min(object.last_ms)))
        };
        let Some((object, summary)) =
            self.search(self.offsets.clone(), &|summary| is_before(summary.last_ms), &is_ruled_out)?
        else {
            return Ok(None);
        };
        if !is_before(summary.first_ms) {
            return Ok(Some(summary.first));
        }
        let (from, _) = self.last_block(&object, &summary, &|_, stored_ms| is_before(stored_ms))?;
        let mut found = summary.end;
        self.index.scan(
            &object,
            self.entries,
            &message_address(summary.number, from),
            QUEUE_NUMBER_BYTES,
            &mut |block, nth| {
                let is_before = is_before(self.time_of(block, nth));
                if !is_before {
                    found = offset_of(block.key(nth));
                }
                is_before
            },
        )?;
        Ok(Some(found))
    }

    pub(super) fn store_time(&self, offset: u64) -> Result<Option<i64>, StoreError> {
        match self.find_summary(offset)? {
            Some((_, summary)) if offset + 1 == summary.end => Ok(Some(summary.last_ms)),
            Some((object, summary)) if summary.first <= offset => {
                Ok(Some(self.last_block(&object, &summary, &|first, _| first <= offset)?.1))
            }
            _ => Ok(None),
        }
    }

    fn read_messages(
        &self,
        object: &SegmentObject,
        summary: &QueueSummary,
        from: u64,
        take: &mut dyn FnMut(RemoteMessage) -> bool,
    ) -> Result<(), StoreError> {
        let from = from.max(summary.first);
        let (has_holes, mut is_found) = (summary.count < summary.end - summary.first, false);
        self.index.scan(
            object,
            Section::Messages,
            &message_address(summary.number, from),
            QUEUE_NUMBER_BYTES,
            &mut |block, nth| {
                let offset = offset_of(block.key(nth));
                is_found = is_found || has_holes || offset == from;
                is_found && take(RemoteMessage { offset, record: Some(block.shared_value(nth)) })
            },
        )?;
        if is_found { Ok(()) } else { Err(self.index.inconsistent(object)) }
    }

    fn read_light(
        &self,
        object: &SegmentObject,
        summary: &QueueSummary,
        from: u64,
        count: usize,
        take: &mut dyn FnMut(RemoteMessage) -> bool,
    ) -> Result<(), StoreError> {
        let (mut offsets, mut addresses) = (Vec::new(), Vec::new());
        let from = message_address(summary.number, from.max(summary.first));
        let scanned =
            self.index.scan(object, Section::Light, &from, QUEUE_NUMBER_BYTES, &mut |block, nth| {
                offsets.push(offset_of(block.key(nth)));
                addresses.push(block.shared_value(nth));
                addresses.len() < count.min(LIGHT_BATCH_MAX)
            });
        if addresses.is_empty() {
            // The messages were in a topic that has expired, and the object was rewritten.
            scanned?;
            take(RemoteMessage { offset: summary.end - 1, record: None });
            return Ok(());
        }
        self.index.prefetch_messages(object, &addresses)?;
        for (offset, address) in offsets.into_iter().zip(addresses) {
            if !take(RemoteMessage { offset, record: self.reader.live_message(object, &address)? }) {
                break;
            }
        }
        Ok(())
    }

    /// Starts the downloads of the next `window` bytes from an offset on.
    fn read_ahead(
        &self,
        first: SegmentObject,
        summary: QueueSummary,
        from: u64,
        window: u64,
        tag_filter: Option<&dyn Fn(i64) -> bool>,
    ) -> Result<(), StoreError> {
        if from == self.offsets.end {
            return Ok(());
        }
        let (mut summary, mut bytes, mut position) = (Some(summary), 0, first.segment);
        for _ in 0..AHEAD_OBJECTS_MAX {
            let Some(object) = &self.next_object(position)? else { break };
            (summary, position) = if summary.is_some() {
                (summary, object.end)
            } else {
                self.summary_or_gap(position, object)?
            };
            let Some(summary) = summary.take() else { continue };
            if summary.end <= from || tag_filter.is_some_and(|tag_filter| !summary.may_have_tags(tag_filter))
            {
                continue;
            }
            let from = message_address(summary.number, from.max(summary.first));
            for pointers in self.index.pointers(object, Section::Messages)? {
                let handles =
                    ObjectIndex::blocks(&pointers, &from, QUEUE_NUMBER_BYTES).map(|(_, handle, _)| handle);
                let handles: Vec<_> = handles
                    .take_while(|handle| {
                        let is_inside = bytes < window;
                        bytes += u64::from(handle.raw_bytes);
                        is_inside
                    })
                    .collect();
                self.index.0.prefetch(object, handles);
            }
            if bytes >= window || summary.end == self.offsets.end {
                break;
            }
        }
        Ok(())
    }

    /// The offset and store time of the first message of the last block that satisfies `predicate`, or else of the
    /// summary's first message.
    fn last_block(
        &self,
        object: &SegmentObject,
        summary: &QueueSummary,
        predicate: &dyn Fn(u64, i64) -> bool,
    ) -> Result<(u64, i64), StoreError> {
        let (from, mut last) =
            (message_address(summary.number, summary.first), (summary.first, summary.first_ms));
        for pointers in self.index.pointers(object, self.entries)? {
            let later = ObjectIndex::blocks(&pointers, &from, QUEUE_NUMBER_BYTES)
                .filter(|(key, ..)| *key > &from[..]);
            let later = later.map(|(key, _, stored_ms)| (offset_of(key), stored_ms));
            last =
                later.take_while(|(offset, stored_ms)| predicate(*offset, *stored_ms)).last().unwrap_or(last);
        }
        Ok(last)
    }

    fn time_of(&self, block: &Block, nth: usize) -> i64 {
        match self.name {
            RemoteQueue::Consume { .. } => {
                StoredRecord::parse(block.value(nth)).map_or(0, |record| record.store_timestamp)
            }
            RemoteQueue::Light { .. } => light_store_time_ms(block.value(nth)),
        }
    }

    /// The first summary that ends after `offset`, and its object.
    fn find_summary(&self, offset: u64) -> Result<Option<(SegmentObject, QueueSummary)>, StoreError> {
        self.search(offset..offset + 1, &|summary| summary.end <= offset, &|_, found| {
            found.is_some_and(|summary| summary.first <= offset)
        })
    }

    /// Bisects the objects for the first summary for which `is_before` is false, and stops early once no candidate in
    /// `offsets` is left. An unreadable object fails the search, unless `is_ruled_out`, given the summary that was
    /// found, shows that the object cannot hold the result.
    fn search(
        &self,
        mut offsets: Range<u64>,
        is_before: &dyn Fn(&QueueSummary) -> bool,
        is_ruled_out: &dyn Fn(&SegmentObject, Option<&QueueSummary>) -> bool,
    ) -> Result<Option<(SegmentObject, QueueSummary)>, StoreError> {
        let (Range { start: mut low, end: mut high }, mut found) = (self.range.clone(), None);
        let mut unreadable: Vec<(SegmentObject, StoreError)> = Vec::new();
        // `gap` is a range of objects without the queue, from the middle on. The queue may have ended long before it,
        // so the search alternates between the object after the gap and the object at `low`.
        let (mut gap, mut is_low_turn) = (low..low, true);
        // The turns depend on each side's progress, so that a retried search advances on both.
        let (mut low_bytes, mut middle_bytes) = (0, 0);
        // The end of the last object whose summary `is_before`.
        let mut ruled_out_end = low;
        let mut hint = (self.position_hint)(offsets.start);
        while low < high {
            let hinted = hint.take().filter(|position| (low..high).contains(position));
            let position = hinted.unwrap_or(if is_low_turn { low } else { gap.end });
            let Some(object) = self.next_object(position)?.filter(|object| object.segment < high) else {
                high = if position == gap.end { gap.start } else { position };
                gap = low.midpoint(high)..low.midpoint(high);
                continue;
            };
            let (summary, end) = match self.summary_or_gap(position, &object) {
                Err(StoreError::Downloading(download)) if middle_bytes > 0 && hinted.is_none() => {
                    let (scanned_bytes, count) = if is_low_turn {
                        (low_bytes, DIRECTORY_CONCURRENCY)
                    } else {
                        (gap.end - gap.start, DIRECTORY_CONCURRENCY / 2)
                    };
                    // Keep speculative reads proportional to the necessary ones.
                    let ahead = position..high.min(object.end.max(object.segment + 3 * scanned_bytes));
                    return Err(StoreError::Downloading(
                        self.prefetch_directories(ahead, count).unwrap_or(download),
                    ));
                }
                Err(error @ StoreError::Remote { .. }) if unreadable.len() < UNREADABLE_MAX => {
                    unreadable.push((object, error));
                    (None, object.end)
                }
                summary => summary?,
            };
            let start = object.segment.min(if position == gap.end { gap.start } else { position });
            let has_queue = summary.is_some();
            if position == low {
                low_bytes += (end - object.segment) * if has_queue { LOW_SIDE_WEIGHT } else { 1 };
            } else if position == gap.end && !has_queue {
                middle_bytes += end - object.segment;
            }
            match summary {
                Some(summary) if is_before(&summary) => {
                    (low, ruled_out_end, offsets.start) =
                        (object.end, object.end, offsets.start.max(summary.end))
                }
                Some(summary) => {
                    (high, offsets.end, found) =
                        (start, offsets.end.min(summary.first), Some((object, summary)))
                }
                None if position == low => low = end,
                None if position == gap.end => gap = start..end,
                None => {}
            }
            if has_queue {
                if offsets.is_empty() && (found.is_some() || offsets.start == self.offsets.end) {
                    return Ok(found);
                }
                hint = (self.position_hint)(offsets.start.midpoint(offsets.end));
            }
            if gap.start <= low {
                low = low.max(gap.end);
            }
            if gap.start <= low || high <= gap.start || gap.is_empty() {
                gap = low.midpoint(high)..low.midpoint(high);
            }
            is_low_turn = low_bytes < LOW_SIDE_WEIGHT * middle_bytes;
        }
        let (end, summary) =
            found.as_ref().map_or((u64::MAX, None), |(object, summary)| (object.segment, Some(summary)));
        unreadable.retain(|(object, _)| {
            ruled_out_end < object.end && object.segment < end && !is_ruled_out(object, summary)
        });
        unreadable.pop().map_or(Ok(found), |(_, error)| Err(error))
    }

    /// Like `find_summary`, for a consumer whose last message was in this segment.
    fn find_next_summary(
        &self,
        segment: u64,
        offset: u64,
    ) -> Result<Option<(SegmentObject, QueueSummary)>, StoreError> {
        let mut position = segment.max(self.range.start);
        while let Some(object) = self.next_object(position)? {
            match self.summary_or_gap(position, &object) {
                Ok((Some(summary), _)) if offset < summary.end => return Ok(Some((object, summary))),
                Ok((None, _)) if (self.position_hint)(offset).is_some() => return self.find_summary(offset),
                Ok((_, end)) => position = end,
                Err(_) => return self.find_summary(offset),
            }
        }
        Ok(None)
    }

    /// The queue's summary in `object`, if any, and the position from which to look for the next.
    fn summary_or_gap(
        &self,
        position: u64,
        object: &SegmentObject,
    ) -> Result<(Option<QueueSummary>, u64), StoreError> {
        if let Some(end) = self.gaps.gap_end(&self.summary_key, object.segment) {
            return Ok((None, end));
        }
        let summary = look_up_summary(self.index, &self.gaps, &self.summary_key, position, object)?;
        let summary = summary.filter(|summary| match self.name {
            RemoteQueue::Consume { .. } => true,
            RemoteQueue::Light { queue, .. } => summary.last_position >= queue.first_position,
        });
        Ok((summary, object.end))
    }

    /// Starts to read the directories of up to `count` objects concurrently, as far as the next known gap. `None` if
    /// too many searches do that.
    fn prefetch_directories(&self, mut positions: Range<u64>, count: u64) -> Option<PendingDownload> {
        let permit = Arc::clone(&self.reader.directory_scans).try_acquire_owned().ok()?;
        let (count, mut reads) =
            ((self.index.0.budget / CACHE_BYTES_PER_DIRECTORY).clamp(1, count), Vec::new());
        while (reads.len() as u64) < count
            && let Ok(Some(object)) = self.next_object(positions.start)
            && object.segment < positions.end
            && self.gaps.gap_end(&self.summary_key, object.segment).is_none()
        {
            let position = std::mem::replace(&mut positions.start, object.end);
            let (cache, gaps, name) =
                (Arc::clone(self.index.0), Arc::clone(&self.gaps), self.summary_key.clone());
            reads.push(async move {
                for _ in 0..=DOWNLOADS_PER_SUMMARY {
                    // Other errors are left for the search to hit.
                    let Err(StoreError::Downloading(download)) =
                        look_up_summary(ObjectIndex(&cache), &gaps, &name, position, &object)
                    else {
                        break;
                    };
                    download.wait().await;
                }
            });
        }
        let (end, ended) = oneshot::channel::<()>();
        self.index.0.executor.spawn(async move {
            join_all(reads).await;
            drop((permit, end));
        });
        Some(PendingDownload::new(ended.map(drop).shared()))
    }

    fn next_object(&self, position: u64) -> Result<Option<SegmentObject>, StoreError> {
        self.index.next_object(&self.objects, position)
    }
}

/// The queue's summary in `object`, the first object from `position` on. Records a gap if there is none.
fn look_up_summary(
    index: ObjectIndex<'_>,
    gaps: &QueueGaps,
    name: &SummaryKey,
    position: u64,
    object: &SegmentObject,
) -> Result<Option<QueueSummary>, StoreError> {
    let value = index.get(object, name.directory, &name.key)?;
    if value.is_none() {
        gaps.add(name, position.min(object.segment)..object.end);
    }
    Ok(value.map(|value| QueueSummary::decode(&value)))
}
