//! Reads one queue from the objects that have its messages.

use std::ops::Range;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::join_all;
use store::{Download, PositionHint, Record, RemoteMessage, RemoteQueue, StoreError};
use tokio::sync::oneshot;

use super::Reader;
use super::gaps::{Gaps, RowName};
use super::index::Index;
use crate::block::Block;
use crate::catalog::Object;
use crate::layout::{ROW_BYTES, Row, Section, light_time, offset_of, place, row_key};
use crate::list::ObjectList;
use crate::read_ahead::Cursor;

/// Read-ahead looks into so many objects at most.
const AHEAD_OBJECTS_MAX: usize = 64;
/// A search goes on behind so many objects that cannot be read.
const UNREADABLE_MAX: usize = 8;
/// The most messages of a light queue in one read: each may lie in a block of its own.
const LIGHT_TOGETHER: usize = 32;
/// The most directories that a search reads at a time.
const WALK_TOGETHER: u64 = 32;
/// It reads one for so many bytes of the cache.
const WALK_CACHE_BYTES: u64 = 256 << 10;
/// A row takes so many downloads: the footer, the pointers and a block of the directory.
const ROW_DOWNLOADS: usize = 3;
/// For each object without the queue in the middle, a search passes so many such objects at the start, or one with the queue.
const FIRST_SHARE: u64 = 4;

/// One queue at one moment.
pub(super) struct Queue<'a> {
    reader: &'a Reader,
    index: Index<'a>,
    name: RemoteQueue<'a>,
    objects: ObjectList,
    /// The positions whose objects may have its messages.
    range: Range<u64>,
    /// Its offsets in them, as far as the catalog knows.
    offsets: Range<u64>,
    position_of: PositionHint<'a>,
    row_name: RowName,
    /// The section with its entries.
    entries: Section,
    gaps: Arc<Gaps>,
}

impl Reader {
    pub(super) fn queue<'a>(
        &'a self,
        name: RemoteQueue<'a>,
        position_of: PositionHint<'a>,
    ) -> Result<Queue<'a>, StoreError> {
        let catalog = self.catalog();
        let (range, offsets, key, (directory, entries)) = match name {
            RemoteQueue::Of { topic, queue_id } => {
                let span = catalog.span_of(topic, queue_id);
                let (since, offsets) = span.map_or((u64::MAX, 0..0), |span| (span.since, span.min..span.end));
                (since..catalog.end, offsets, row_key(topic, queue_id), (Section::Queues, Section::Messages))
            }
            RemoteQueue::Light { name, queue } => {
                let range = queue.begins_at..catalog.end.min(queue.last_position + 1);
                (range, queue.first..queue.end, row_key(name, 0), (Section::LightQueues, Section::Light))
            }
        };
        Ok(Queue {
            reader: self,
            index: self.index()?,
            name,
            objects: catalog.objects.clone(),
            range,
            offsets,
            position_of,
            row_name: RowName { directory, key: key.into() },
            entries,
            gaps: Arc::clone(&self.gaps.lock()),
        })
    }
}

impl Queue<'_> {
    pub(super) fn read(
        &self,
        (from, count): (u64, usize),
        is_wanted: Option<&dyn Fn(i64) -> bool>,
        take: &mut dyn FnMut(RemoteMessage) -> bool,
    ) -> Result<(), StoreError> {
        let known = self.reader.cursors.lock().take(&self.row_name, from);
        let found = match known {
            Some(cursor) => self.row_behind(cursor.segment, from),
            None => self.row_from(from),
        };
        let Some((object, row)) = found? else { return Ok(()) };
        let (mut next, mut cursor) = (from, Cursor { segment: object.segment, ..known.unwrap_or_default() });
        let mut take = |message: RemoteMessage| {
            let (offset, bytes) =
                (message.offset, message.record.as_ref().map_or(0, |record| record.len() as u64));
            let is_taken = take(message);
            if is_taken {
                (next, cursor.read_bytes) = (offset + 1, cursor.read_bytes + bytes);
            }
            is_taken
        };
        let read = if is_wanted.is_some_and(|is_wanted| !row.may_have_tags(is_wanted)) {
            take(RemoteMessage { offset: row.end - 1, record: None });
            Ok(())
        } else if self.entries == Section::Light {
            self.read_light(&object, &row, (from, count), &mut take)
        } else {
            self.read_messages(&object, &row, from, &mut take)
        };
        let has_waited = next == from && matches!(read, Err(StoreError::Downloading(_)));
        // A look-up of one message reads nothing ahead: only a read that continues another does.
        if known.is_some() && self.entries == Section::Messages && (next > from || has_waited) {
            let (window_max, budget) = (self.reader.config.read_ahead_bytes, self.index.0.budget / 3);
            let window = self.reader.cursors.lock().window(cursor, has_waited, window_max, budget);
            if window > cursor.window || cursor.read_bytes >= window / 4 {
                cursor.read_bytes = 0;
                let _found_by_the_next_read = self.read_ahead((object, row), next, window, is_wanted);
            }
            cursor.window = window;
        }
        if known.is_some() || next > from {
            self.reader.cursors.lock().put(&self.row_name, next, cursor, self.reader.runtime.now());
        }
        // The next read meets the error again.
        if next > from { Ok(()) } else { read }
    }

    pub(super) fn offset_by_time(&self, is_before: &dyn Fn(i64) -> bool) -> Result<Option<u64>, StoreError> {
        let is_passed = |object: &Object, found: Option<&Row>| {
            is_before(found.map_or(object.last_ms, |row| row.first_ms.min(object.last_ms)))
        };
        let Some((object, row)) =
            self.search(self.offsets.clone(), &|row| is_before(row.last_ms), &is_passed)?
        else {
            return Ok(None);
        };
        if !is_before(row.first_ms) {
            return Ok(Some(row.first));
        }
        let (from, _) = self.last_block(&object, &row, &|_, stored_ms| is_before(stored_ms))?;
        let mut found = row.end;
        self.index.scan(
            (&object, self.entries),
            (&place(row.number, from), ROW_BYTES),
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
        match self.row_from(offset)? {
            Some((_, row)) if offset + 1 == row.end => Ok(Some(row.last_ms)),
            Some((object, row)) if row.first <= offset => {
                Ok(Some(self.last_block(&object, &row, &|first, _| first <= offset)?.1))
            }
            _ => Ok(None),
        }
    }

    fn read_messages(
        &self,
        object: &Object,
        row: &Row,
        from: u64,
        take: &mut dyn FnMut(RemoteMessage) -> bool,
    ) -> Result<(), StoreError> {
        let from = from.max(row.first);
        let (has_holes, mut is_found) = (row.count < row.end - row.first, false);
        self.index.scan(
            (object, Section::Messages),
            (&place(row.number, from), ROW_BYTES),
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
        object: &Object,
        row: &Row,
        (from, count): (u64, usize),
        take: &mut dyn FnMut(RemoteMessage) -> bool,
    ) -> Result<(), StoreError> {
        let (mut offsets, mut places) = (Vec::new(), Vec::new());
        let from = place(row.number, from.max(row.first));
        let scanned = self.index.scan((object, Section::Light), (&from, ROW_BYTES), &mut |block, nth| {
            offsets.push(offset_of(block.key(nth)));
            places.push(block.shared_value(nth));
            places.len() < count.min(LIGHT_TOGETHER)
        });
        if places.is_empty() {
            // They were in a topic that has expired, and the object was rewritten.
            scanned?;
            take(RemoteMessage { offset: row.end - 1, record: None });
            return Ok(());
        }
        self.index.prefetch_messages(object, &places)?;
        for (offset, place) in offsets.into_iter().zip(places) {
            if !take(RemoteMessage { offset, record: self.reader.live_message(object, &place)? }) {
                break;
            }
        }
        Ok(())
    }

    /// Starts the downloads of the next `window` bytes from an offset on.
    fn read_ahead(
        &self,
        (first, row): (Object, Row),
        from: u64,
        window: u64,
        is_wanted: Option<&dyn Fn(i64) -> bool>,
    ) -> Result<(), StoreError> {
        if from == self.offsets.end {
            return Ok(());
        }
        let (mut row, mut bytes, mut position) = (Some(row), 0, first.segment);
        for _ in 0..AHEAD_OBJECTS_MAX {
            let Some(object) = &self.object_from(position)? else { break };
            (row, position) =
                if row.is_some() { (row, object.end) } else { self.row_or_gap(position, object)? };
            let Some(row) = row.take() else { continue };
            if row.end <= from || is_wanted.is_some_and(|is_wanted| !row.may_have_tags(is_wanted)) {
                continue;
            }
            let from = place(row.number, from.max(row.first));
            for pointers in self.index.pointers(object, Section::Messages)? {
                let handles = Index::blocks(&pointers, (&from, ROW_BYTES)).map(|(_, handle, _)| handle);
                let handles: Vec<_> = handles
                    .take_while(|handle| {
                        let is_inside = bytes < window;
                        bytes += u64::from(handle.raw_bytes);
                        is_inside
                    })
                    .collect();
                self.index.0.prefetch(object, handles);
            }
            if bytes >= window || row.end == self.offsets.end {
                break;
            }
        }
        Ok(())
    }

    /// The offset and the store time of the last block's first message for which `holds` is true, or else those of the row's first.
    fn last_block(
        &self,
        object: &Object,
        row: &Row,
        holds: &dyn Fn(u64, i64) -> bool,
    ) -> Result<(u64, i64), StoreError> {
        let (from, mut last) = (place(row.number, row.first), (row.first, row.first_ms));
        for pointers in self.index.pointers(object, self.entries)? {
            let later = Index::blocks(&pointers, (&from, ROW_BYTES)).filter(|(key, ..)| *key > &from[..]);
            let later = later.map(|(key, _, stored_ms)| (offset_of(key), stored_ms));
            last = later.take_while(|(offset, stored_ms)| holds(*offset, *stored_ms)).last().unwrap_or(last);
        }
        Ok(last)
    }

    fn time_of(&self, block: &Block, nth: usize) -> i64 {
        match self.name {
            RemoteQueue::Of { .. } => {
                Record::parse(block.value(nth)).map_or(0, |record| record.store_timestamp)
            }
            RemoteQueue::Light { .. } => light_time(block.value(nth)),
        }
    }

    /// The first row that has an offset or a later one, and its object.
    fn row_from(&self, offset: u64) -> Result<Option<(Object, Row)>, StoreError> {
        self.search(offset..offset + 1, &|row| row.end <= offset, &|_, found| {
            found.is_some_and(|row| row.first <= offset)
        })
    }

    /// The first row that is not before something. `offsets` are those in question: the search ends when it has seen their rows. An
    /// object that cannot be read fails the search only if it may have that row: `is_passed` says from the object and the row that was
    /// found that it has not.
    fn search(
        &self,
        mut offsets: Range<u64>,
        is_before: &dyn Fn(&Row) -> bool,
        is_passed: &dyn Fn(&Object, Option<&Row>) -> bool,
    ) -> Result<Option<(Object, Row)>, StoreError> {
        let (Range { start: mut low, end: mut high }, mut found) = (self.range.clone(), None);
        let mut unreadable: Vec<(Object, StoreError)> = Vec::new();
        // The objects of these positions, from the middle on, lack the queue. It may have ended long before them, so the search takes
        // turns between the object behind them and the first one.
        let (mut lacking, mut is_turn_of_first) = (low..low, true);
        // The turns go by how far each side has come, so that a search which runs again continues on both.
        let (mut first_bytes, mut middle_bytes) = (0, 0);
        // The end of the last object whose row is before.
        let mut passed = low;
        let mut hint = (self.position_of)(offsets.start);
        while low < high {
            let hinted = hint.take().filter(|position| (low..high).contains(position));
            let position = hinted.unwrap_or(if is_turn_of_first { low } else { lacking.end });
            let Some(object) = self.object_from(position)?.filter(|object| object.segment < high) else {
                high = if position == lacking.end { lacking.start } else { position };
                lacking = low.midpoint(high)..low.midpoint(high);
                continue;
            };
            let (row, end) = match self.row_or_gap(position, &object) {
                Err(StoreError::Downloading(download)) if middle_bytes > 0 && hinted.is_none() => {
                    let (walked, count) = if is_turn_of_first {
                        (first_bytes, WALK_TOGETHER)
                    } else {
                        (lacking.end - lacking.start, WALK_TOGETHER / 2)
                    };
                    // What is read in vain stays in proportion to what had to be read.
                    let ahead = position..high.min(object.end.max(object.segment + 3 * walked));
                    return Err(StoreError::Downloading(self.walk(ahead, count).unwrap_or(download)));
                }
                Err(error @ StoreError::Remote { .. }) if unreadable.len() < UNREADABLE_MAX => {
                    unreadable.push((object, error));
                    (None, object.end)
                }
                row => row?,
            };
            let begin = object.segment.min(if position == lacking.end { lacking.start } else { position });
            let has_queue = row.is_some();
            if position == low {
                first_bytes += (end - object.segment) * if has_queue { FIRST_SHARE } else { 1 };
            } else if position == lacking.end && !has_queue {
                middle_bytes += end - object.segment;
            }
            match row {
                Some(row) if is_before(&row) => {
                    (low, passed, offsets.start) = (object.end, object.end, offsets.start.max(row.end))
                }
                Some(row) => {
                    (high, offsets.end, found) = (begin, offsets.end.min(row.first), Some((object, row)))
                }
                None if position == low => low = end,
                None if position == lacking.end => lacking = begin..end,
                None => {}
            }
            if has_queue {
                if offsets.is_empty() && (found.is_some() || offsets.start == self.offsets.end) {
                    return Ok(found);
                }
                hint = (self.position_of)(offsets.start.midpoint(offsets.end));
            }
            if lacking.start <= low {
                low = low.max(lacking.end);
            }
            if lacking.start <= low || high <= lacking.start || lacking.is_empty() {
                lacking = low.midpoint(high)..low.midpoint(high);
            }
            is_turn_of_first = first_bytes < FIRST_SHARE * middle_bytes;
        }
        let (end, row) = found.as_ref().map_or((u64::MAX, None), |(object, row)| (object.segment, Some(row)));
        unreadable
            .retain(|(object, _)| passed < object.end && object.segment < end && !is_passed(object, row));
        unreadable.pop().map_or(Ok(found), |(_, error)| Err(error))
    }

    /// As `row_from`, for a consumer whose last message was in this segment.
    fn row_behind(&self, segment: u64, offset: u64) -> Result<Option<(Object, Row)>, StoreError> {
        let mut position = segment.max(self.range.start);
        while let Some(object) = self.object_from(position)? {
            match self.row_or_gap(position, &object) {
                Ok((Some(row), _)) if offset < row.end => return Ok(Some((object, row))),
                Ok((None, _)) if (self.position_of)(offset).is_some() => return self.row_from(offset),
                Ok((_, end)) => position = end,
                Err(_) => return self.row_from(offset),
            }
        }
        Ok(None)
    }

    /// The row in the first object from a position on, and from where on the next row may be.
    fn row_or_gap(&self, position: u64, object: &Object) -> Result<(Option<Row>, u64), StoreError> {
        if let Some(end) = self.gaps.end_at(&self.row_name, object.segment) {
            return Ok((None, end));
        }
        let row = row_in(self.index, &self.gaps, &self.row_name, (position, object))?;
        let row = row.filter(|row| match self.name {
            RemoteQueue::Of { .. } => true,
            RemoteQueue::Light { queue, .. } => row.last_position >= queue.begins_at,
        });
        Ok((row, object.end))
    }

    /// Starts to read the directories of the first objects of these positions side by side, up to the next known gap. `None` if too
    /// many searches do that.
    fn walk(&self, mut positions: Range<u64>, count: u64) -> Option<Download> {
        let permit = Arc::clone(&self.reader.walks).try_acquire_owned().ok()?;
        let (count, mut reads) = ((self.index.0.budget / WALK_CACHE_BYTES).clamp(1, count), Vec::new());
        while (reads.len() as u64) < count
            && let Ok(Some(object)) = self.object_from(positions.start)
            && object.segment < positions.end
            && self.gaps.end_at(&self.row_name, object.segment).is_none()
        {
            let position = std::mem::replace(&mut positions.start, object.end);
            let (cache, gaps, name) =
                (Arc::clone(self.index.0), Arc::clone(&self.gaps), self.row_name.clone());
            reads.push(async move {
                for _ in 0..=ROW_DOWNLOADS {
                    // The search meets any other error itself.
                    let Err(StoreError::Downloading(download)) =
                        row_in(Index(&cache), &gaps, &name, (position, &object))
                    else {
                        break;
                    };
                    download.ended().await;
                }
            });
        }
        let (end, ended) = oneshot::channel::<()>();
        self.index.0.threads.spawn(async move {
            join_all(reads).await;
            drop((permit, end));
        });
        Some(Download::new(ended.map(drop).shared()))
    }

    fn object_from(&self, position: u64) -> Result<Option<Object>, StoreError> {
        self.index.object_from(&self.objects, position)
    }
}

/// The row in the first object from a position on. Notes a gap if it has none.
fn row_in(
    index: Index<'_>,
    gaps: &Gaps,
    name: &RowName,
    (position, object): (u64, &Object),
) -> Result<Option<Row>, StoreError> {
    let value = index.get(object, name.directory, &name.key)?;
    if value.is_none() {
        gaps.add(name, position.min(object.segment)..object.end);
    }
    Ok(value.map(|value| Row::decode(&value)))
}
