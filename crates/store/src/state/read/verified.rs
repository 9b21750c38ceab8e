//! Verifies every message that the store reads from its log (docs/design/storage.md#every-read-is-verified).
//!
//! In a Raft log, a record is checked against its entry's checksum or its page checksums. A *classic* record (outside a
//! Raft entry) must match its own checksums, lengths and position. Invariant: corrupt bytes are never returned, and are
//! skipped only if no replica or slave has a copy.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use disk::{Bug, DiskError, planted};
use protocol::message::{RecordHead, physical_offset, record_head};

use super::cold_reads::MERGED_GAP_BYTES_MAX;
use crate::commit_log::{
    Enclosing, PAGE_BYTES, RECORD_BYTES_MAX, RECORD_HEAD_BYTES, StoredRecord, VerifiedEntry,
    handle_corrupt_entry, set_physical_offset,
};
use crate::consume_queue::{ConsumeQueue, ConsumeQueueUnit};
use crate::error::StoreError;
use crate::state::StoreState;

/// A message this young and this close to the log's end is "fresh": consumers get it unverified.
const FRESH_TTL: Duration = Duration::from_millis(250);
const FRESH_BYTES: u64 = 64 << 20;

/// The most bytes of neighbouring records that are read together.
const FETCHED_BYTES_MAX: u64 = 512 << 10;

/// The log's end at two recent times, older first. Maintained by readers, so that appends need no clock.
#[derive(Debug, Default)]
pub(crate) struct RecentLogEnds([Option<(Instant, u64)>; 2]);

impl RecentLogEnds {
    /// The position from which the log is fresh, given its current `end`.
    fn fresh_from(&mut self, now: Instant, end: u64) -> u64 {
        let age = |at: Instant| now.saturating_duration_since(at);
        let [older, newer] = &mut self.0;
        if newer.is_none_or(|(at, _)| age(at) >= FRESH_TTL / 2) {
            *older = newer.replace((now, end));
        }
        let recent = self.0.into_iter().flatten().find(|(at, _)| age(*at) < FRESH_TTL);
        recent.map_or(end, |(_, end)| end).max(end.saturating_sub(FRESH_BYTES))
    }
}

/// What the log has where a reader expects a record.
#[derive(Debug)]
pub(super) enum RecordCheck<'b> {
    /// The record matches its entry's checksum or its page checksums.
    Intact(StoredRecord<'b>),
    /// A record whose own fields show no corruption.
    SelfConsistent(StoredRecord<'b>),
    /// The log is intact there, and has no such record.
    Absent,
    /// No intact record: it is corrupt, or there never was one.
    Corrupt,
}

/// One read of some messages, in the order of the log.
#[derive(Debug)]
pub(crate) struct VerifiedRead<'a> {
    state: &'a StoreState,
    /// From this position on the log needs no check.
    fresh_from: u64,
    /// The bytes that were fetched last, and where they begin.
    fetched: (u64, Bytes),
    /// Whether `fetched` came from the disk and matches its page checksums.
    has_intact_pages: bool,
    /// The queue being read sequentially, and the next offset to fetch.
    pub(super) cursor: Option<(&'a ConsumeQueue, u64)>,
    /// That queue's records are already prefetched up to this offset.
    read_ahead_to: u64,
    /// The Raft entry, if any, that encloses the last verified record.
    enclosing: Option<Enclosing>,
}

impl<'a> VerifiedRead<'a> {
    /// A read that checks everything: its messages may be copied under a new checksum.
    pub(crate) fn new(state: &'a StoreState) -> Self {
        Self {
            state,
            fresh_from: u64::MAX,
            fetched: (0, Bytes::new()),
            has_intact_pages: false,
            cursor: None,
            read_ahead_to: 0,
            enclosing: None,
        }
    }

    /// A read for a consumer, which does not check what was just written.
    pub(crate) fn for_consumer(state: &'a StoreState, now: Instant) -> Self {
        let fresh_from = state.recent_log_ends.lock().fresh_from(now, state.applied());
        Self { fresh_from, ..Self::new(state) }
    }

    /// The visible message that starts at `position`, if any. The position is arbitrary: it may come from a client.
    pub(crate) fn message_at(&mut self, position: u64) -> Result<Option<Bytes>, StoreError> {
        let read = self.read_at(position);
        self.unless_expired(position, read)
    }

    /// The message of a unit (queue entry) that has its own checksum, as in a light queue (LMQ); `None` if it has expired or
    /// is corrupt beyond repair.
    pub(super) fn message_of(&mut self, unit: &ConsumeQueueUnit) -> Result<Option<Bytes>, StoreError> {
        let read = self.read_unit(unit);
        self.unless_expired(unit.physical_offset, read)
    }

    fn unless_expired(
        &self,
        position: u64,
        read: Result<Option<Bytes>, StoreError>,
    ) -> Result<Option<Bytes>, StoreError> {
        read.or_else(|error| if position < self.state.segments.start() { Ok(None) } else { Err(error) })
    }

    fn read_at(&mut self, position: u64) -> Result<Option<Bytes>, StoreError> {
        let segment_bytes = self.state.segments.segment_bytes();
        let visible = self.state.applied().saturating_sub(position);
        let left = (segment_bytes - position % segment_bytes).min(visible).min(RECORD_BYTES_MAX);
        if left < RECORD_HEAD_BYTES as u64 {
            return Ok(None);
        }
        let head = self.fetch(position, RECORD_HEAD_BYTES, &[])?;
        let len = match head.as_deref().map(record_head) {
            Some(RecordHead::Message { len }) if u64::from(len) <= left => len as usize,
            _ => RECORD_HEAD_BYTES,
        };
        let bytes = self.fetch(position, len, &[])?;
        if planted(Bug::CopyUnverified) {
            return Ok(bytes.filter(|bytes| StoredRecord::parse(bytes).is_some()));
        }
        // Even in intact pages, a body may look like a record.
        self.has_intact_pages = self.has_intact_pages
            && bytes
                .as_deref()
                .and_then(StoredRecord::parse)
                .is_some_and(|record| self.find_unit(position, &record).is_some());
        match self.verify(position, len, bytes.as_deref())? {
            RecordCheck::Intact(_) => return Ok(bytes),
            RecordCheck::SelfConsistent(record) if self.matches_unit(position, &record) => {
                return Ok(bytes.map(|bytes| with_corrected_position(bytes, position)));
            }
            RecordCheck::Absent => return Ok(None),
            RecordCheck::SelfConsistent(_) | RecordCheck::Corrupt => {}
        }
        // Only a correct stored position shows that this was a record, and not part of a body.
        if head.is_none_or(|head| physical_offset(&head) == Some(position)) {
            self.handle_corrupt(position, bytes.is_some())?;
        }
        Ok(None)
    }

    /// Whether a classic record agrees with its unit, which has a second copy of its position and of its tags.
    fn matches_unit(&self, position: u64, record: &StoredRecord<'_>) -> bool {
        match self.find_unit(position, record) {
            Some(unit) => !record.has_corrupt_tags(unit.tags_code),
            None => record.physical_offset == position,
        }
    }

    /// The unit that points to the record at `position`.
    fn find_unit(&self, position: u64, record: &StoredRecord<'_>) -> Option<ConsumeQueueUnit> {
        let queue = self.state.queues.find(record.topic_text(), record.queue_id);
        let queue = queue.filter(|queue| record.queue_offset >= queue.min_offset());
        let unit = queue.and_then(|queue| queue.unit(record.queue_offset).ok()?);
        unit.filter(|unit| unit.is_message() && unit.physical_offset == position)
    }

    fn read_unit(&mut self, unit: &ConsumeQueueUnit) -> Result<Option<Bytes>, StoreError> {
        let (position, len) = (unit.physical_offset, unit.bytes as usize);
        let bytes = self.fetch(position, len, &[])?;
        if bytes.is_some() && self.is_fresh(position) {
            return Ok(bytes);
        }
        match self.verify(position, len, bytes.as_deref())? {
            RecordCheck::Intact(_) => Ok(bytes),
            RecordCheck::SelfConsistent(record) if !record.has_corrupt_tags(unit.tags_code) => {
                Ok(bytes.map(|bytes| with_corrected_position(bytes, position)))
            }
            _ => self.handle_corrupt(position, bytes.is_some()).map(|()| None),
        }
    }

    pub(super) fn is_fresh(&self, position: u64) -> bool {
        position >= self.fresh_from
    }

    /// Unverified log bytes; `None` if unreadable. Also fetches the records of nearby `next` units.
    pub(super) fn fetch(
        &mut self,
        position: u64,
        len: usize,
        next: &[ConsumeQueueUnit],
    ) -> Result<Option<Bytes>, StoreError> {
        let (segments, end) = (&self.state.segments, position + len as u64);
        if position < self.fetched.0 || end > self.fetched.0 + self.fetched.1.len() as u64 {
            let segment_end = segments.segment_start(position) + segments.segment_bytes();
            let (mut to, limit) = (end, segment_end.min(position + FETCHED_BYTES_MAX));
            let is_near = |unit: &&ConsumeQueueUnit| {
                let is_near =
                    (to..=to + MERGED_GAP_BYTES_MAX).contains(&unit.physical_offset) && unit.end() <= limit;
                to = if is_near { unit.end() } else { to };
                is_near
            };
            let near = &next[..next.iter().take_while(is_near).count()];
            let fetched = match self.load(position, to) {
                // The unreadable part may belong to another record.
                Err(error) if error.is_unreadable() => {
                    segments.read(position, len).map(|bytes| (position, bytes))
                }
                read => read,
            };
            self.fetched = match fetched {
                Err(error) if error.is_unreadable() => return Ok(None),
                fetched => fetched?,
            };
            if !self.is_fresh(position) {
                // Prefetch them all, so that the cache misses overlap.
                near.iter().for_each(|unit| self.prefetch(unit, RECORD_HEAD_BYTES));
            }
        }
        let at = (position - self.fetched.0) as usize;
        Ok(Some(self.fetched.1.slice(at..at + len)))
    }

    /// Bytes of the log that include those between two positions, and where they begin.
    fn load(&mut self, from: u64, to: u64) -> Result<(u64, Bytes), DiskError> {
        let (state, len) = (self.state, (to - from) as usize);
        let segments = &*state.segments;
        self.has_intact_pages = false;
        if self.is_fresh(from) {
            return Ok((from, segments.read(from, len)?));
        } else if let Some(bytes) = segments.read_cached(from, len)? {
            return Ok((from, bytes));
        }
        match self.cursor {
            Some((_, offset)) if offset < self.read_ahead_to => {}
            Some((queue, offset)) => self.read_ahead_to = state.read_ahead(queue, offset),
            None => state.record_uncached_lookup(from),
        }
        let start = segments.segment_start(from);
        let from = start.max(from / PAGE_BYTES * PAGE_BYTES);
        // A copy must not reach beyond what is visible: a later fetch may use it.
        let to = to
            .next_multiple_of(PAGE_BYTES)
            .min(start + segments.segment_bytes())
            .min(state.applied())
            .max(to);
        let pages = segments.read_exact(from, (to - from) as usize)?;
        self.has_intact_pages = !segments.is_only_copy() && state.page_checksums.verify(from, &pages);
        Ok((from, pages))
    }

    /// CPU-prefetches the first bytes of a unit's record, if they were fetched.
    pub(super) fn prefetch(&self, unit: &ConsumeQueueUnit, len_max: usize) {
        let (from, fetched) = &self.fetched;
        let rest = unit.physical_offset.checked_sub(*from).and_then(|at| fetched.get(at as usize..));
        if let Some(rest) = rest {
            disk::prefetch(&rest[..rest.len().min(unit.bytes as usize).min(len_max)]);
        }
    }

    /// Appends a message to the slices of a result. Neighbours that were fetched together become one slice.
    pub(super) fn append(&self, slices: &mut Vec<Bytes>, message: Bytes) {
        let (fetched, own) = (self.fetched.1.as_ptr_range(), message.as_ptr_range());
        match slices.last_mut() {
            Some(last)
                if last.as_ptr_range().end == own.start
                    && fetched.start <= last.as_ptr()
                    && own.end <= fetched.end =>
            {
                let at = last.as_ptr().addr() - fetched.start.addr();
                *last = self.fetched.1.slice(at..at + last.len() + message.len());
            }
            _ => slices.push(message),
        }
    }

    /// Verifies the `len` bytes just fetched at `position` (`None` if unreadable). Fails at a corrupt entry that
    /// another replica has.
    pub(super) fn verify<'b>(
        &mut self,
        position: u64,
        len: usize,
        bytes: Option<&'b [u8]>,
    ) -> Result<RecordCheck<'b>, StoreError> {
        let segments = &*self.state.segments;
        let record = bytes.and_then(StoredRecord::parse).filter(|record| record.bytes.len() == len);
        if let Some(record) = record
            && (planted(Bug::ReadUnverified) || (self.has_intact_pages && record.physical_offset == position))
        {
            return Ok(RecordCheck::Intact(record));
        }
        let has_record = |entry: &Arc<VerifiedEntry>| entry.has_record(position, len);
        if !matches!(&self.enclosing, Some(Enclosing::Cached(entry) | Enclosing::Verified(entry)) if has_record(entry))
        {
            self.enclosing = Some(self.state.entry_verifier.find_enclosing(segments, position, len)?);
        }
        match (&self.enclosing, record) {
            (Some(Enclosing::Filler), _) => return Ok(RecordCheck::Absent),
            (Some(Enclosing::Verified(entry)), _) if !has_record(entry) => return Ok(RecordCheck::Absent),
            (Some(Enclosing::Verified(_)), Some(record)) => return Ok(RecordCheck::Intact(record)),
            (Some(Enclosing::Cached(entry)), Some(record)) if entry.verifies(position, record.bytes) => {
                return Ok(RecordCheck::Intact(record));
            }
            (Some(Enclosing::Verified(_) | Enclosing::Cached(_)), _) => {
                return handle_corrupt_entry(segments, position).map(|()| RecordCheck::Corrupt);
            }
            (Some(Enclosing::Corrupt(from)), _) => handle_corrupt_entry(segments, *from)?,
            (Some(Enclosing::Classic) | None, _) => {}
        }
        let record =
            record.filter(|record| record.position_matches_within_one_bit(position) && record.is_intact());
        Ok(record.map_or(RecordCheck::Corrupt, RecordCheck::SelfConsistent))
    }

    /// Fails if another replica can repair the corrupt record. Otherwise logs the message as lost.
    pub(super) fn handle_corrupt(&self, position: u64, is_readable: bool) -> Result<(), StoreError> {
        let segments = &self.state.segments;
        if segments.request_repair(position) {
            return Err(StoreError::RepairPending { position });
        }
        let file = segments.segment_start(position);
        if is_readable {
            tracing::error!(position, "skipping a corrupt message. Check this disk");
        } else if !segments.is_only_copy() {
            // On a replica, the Raft log repairs unreadable sectors, so do not skip the message.
            return Err(StoreError::RecordCorrupt { position });
        } else if self.state.last_unreadable_segment.swap(file, Ordering::Relaxed) != file {
            tracing::error!(position, "skipping messages that cannot be read. Check this disk");
        }
        self.state.corrupt_before.fetch_max(position.saturating_add(1), Ordering::Relaxed);
        Ok(())
    }
}

/// Fixes a classic record's stored position, copying the record only if that is corrupt.
pub(super) fn with_corrected_position(record: Bytes, position: u64) -> Bytes {
    if physical_offset(&record) == Some(position) {
        return record;
    }
    let mut patched = BytesMut::from(&record[..]);
    set_physical_offset(&mut patched, position);
    patched.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_written_a_moment_ago_and_near_the_end_is_fresh() {
        let (mut ends, started_at) = (RecentLogEnds::default(), Instant::now());
        let far = 1 << 30;
        for (ms, end, fresh_from) in [
            (0, 100, 100),
            (100, 200, 100),
            (200, 300, 100),
            (300, 400, 300),
            (3_000, 500, 500),
            (3_001, far, far - FRESH_BYTES),
        ] {
            assert_eq!(ends.fresh_from(started_at + Duration::from_millis(ms), end), fresh_from, "{ms} ms");
        }
    }
}
