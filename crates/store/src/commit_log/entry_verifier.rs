//! Verifies records that are read from a Raft log against their entry's checksum, which covers every byte.
//!
//! A record does not point to its entry, so we search backwards for a header whose stored position is correct. A
//! message body can imitate such a header. Invariant: only an entry that matches its checksum validates a record.
//!
//! An entry may hold a megabyte of records. It is read whole once, and the running checksum at each record boundary is
//! cached, so later reads check only their own record.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use disk::Segments;
use memchr::memmem::Finder;
use parking_lot::RwLock;
use protocol::message::{
    ENTRY_HEADER_BYTES, ENTRY_KIND_AT, ENTRY_KIND_MESSAGES, FILLER_BYTES_MIN, MAGIC_ENTRY, RecordHead,
    physical_offset, record_head,
};

use super::log_reader::PADDING_RECORD;
use super::record::{read_u32, read_u64};
use crate::error::StoreError;

/// Field offsets in an entry header. Source: `raft-log/src/storage/entry_header.rs`.
const MAGIC_AT: usize = 4;
const CRC_AT: usize = 8;
const CHECKED_FROM: usize = 12;
const POSITION_AT: usize = 40;
const CRC: CrcAlgorithm = CrcAlgorithm::Crc32Iscsi;

/// Limit of the backward search: over twice the largest entry, so that it reaches the entry before a corrupt header.
const SEARCH_BYTES_MAX: u64 = 32 << 20;
/// A search reads this much first, and then eight times as much in each step.
const STEP_BYTES_MIN: u64 = 128;
const STEP_BYTES_MAX: u64 = 256 << 10;

/// Smaller entries are not cached.
const CACHED_BYTES_MIN: u64 = 8 << 10;
/// Cache limit: four million records.
const CACHE_BYTES_MAX: usize = 32 << 20;
/// Memory per cached entry, excluding its checksums.
const ENTRY_OVERHEAD_BYTES: usize = 128;

const MAGIC_BYTES: [u8; 4] = MAGIC_ENTRY.to_be_bytes();
static MAGIC: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(&MAGIC_BYTES));

#[derive(Debug)]
pub(crate) struct EntryVerifier {
    /// Before this position the log has RocketMQ's plain ("classic") format, without Raft entries.
    classic_end: AtomicU64,
    cache: RwLock<EntryCache>,
}

#[derive(Debug, Default)]
struct EntryCache {
    by_start: BTreeMap<u64, Arc<VerifiedEntry>>,
    /// Entry positions in eviction order, oldest first.
    order: VecDeque<u64>,
    bytes: usize,
}

/// What encloses a log position.
#[derive(Debug)]
pub(crate) enum Enclosing {
    /// A previously verified entry that contains the requested record.
    Cached(Arc<VerifiedEntry>),
    /// An entry that matches its checksum now.
    Verified(Arc<VerifiedEntry>),
    /// The unused end of a segment.
    Filler,
    /// Plain records outside any entry, written by a master or slave.
    Classic,
    /// No intact entry. Repair must start at this position.
    Corrupt(u64),
}

#[derive(Debug)]
pub(crate) struct VerifiedEntry {
    start: u64,
    /// The offset in the entry and the running checksum at each record boundary.
    running_crcs: Box<[(u32, u32)]>,
}

impl EntryVerifier {
    pub(crate) fn new(segments: &Segments) -> Self {
        let classic_end = if segments.is_only_copy() { u64::MAX } else { 0 };
        Self { classic_end: AtomicU64::new(classic_end), cache: RwLock::default() }
    }

    /// Clears the cache, because a replica's log may have been replaced.
    pub(crate) fn clear(&self, segments: &Segments) {
        self.classic_end.store(Self::new(segments).classic_end.into_inner(), Ordering::Relaxed);
        *self.cache.write() = EntryCache::default();
    }

    /// Finds what encloses a record of `len` bytes. `position` must be in the written part of the log.
    pub(crate) fn find_enclosing(
        &self,
        segments: &Segments,
        position: u64,
        len: usize,
    ) -> Result<Enclosing, StoreError> {
        let classic_end = self.classic_end.load(Ordering::Relaxed);
        if position < classic_end {
            return Ok(Enclosing::Classic);
        }
        if let Some((_, entry)) = self.cache.read().by_start.range(..=position).next_back()
            && entry.has_record(position, len)
        {
            return Ok(Enclosing::Cached(Arc::clone(entry)));
        }
        let start = segments.segment_start(position);
        let segment_end = start + segments.segment_bytes();
        let search_start = start.max(classic_end).max(position.saturating_sub(SEARCH_BYTES_MAX));
        // Where the nearest entry claims to end.
        let mut nearest_end = None;
        let (mut to, mut step) = (position + 1, STEP_BYTES_MIN);
        while to > search_start {
            let from = search_start.max(to.saturating_sub(step));
            for (entry_start, end) in find_headers(segments, from, to)?.into_iter().rev() {
                nearest_end.get_or_insert(end);
                if (position + 1..=segment_end).contains(&end)
                    && let Some(entry) = VerifiedEntry::verify(
                        entry_start,
                        &read(segments, entry_start, (end - entry_start) as usize)?,
                    )
                {
                    return Ok(Enclosing::Verified(self.cache_entry(entry, end)));
                }
            }
            (to, step) = (from, (step * 8).min(STEP_BYTES_MAX));
        }
        let classic_end = match nearest_end {
            Some(end) if end <= position && is_filler(segments, end)? => return Ok(Enclosing::Filler),
            Some(_) => return Ok(Enclosing::Corrupt(position)),
            None if starts_with_record(segments, segment_end)? => segment_end,
            None if starts_with_record(segments, start)? => position + 1,
            None => return Ok(Enclosing::Corrupt(search_start)),
        };
        self.classic_end.fetch_max(classic_end, Ordering::Relaxed);
        Ok(Enclosing::Classic)
    }

    fn cache_entry(&self, entry: VerifiedEntry, end: u64) -> Arc<VerifiedEntry> {
        let entry = Arc::new(entry);
        let has_several = entry.running_crcs.len() > 2;
        if !has_several || end - entry.start < CACHED_BYTES_MIN {
            return entry;
        }
        let mut cache = self.cache.write();
        if cache.by_start.insert(entry.start, Arc::clone(&entry)).is_none() {
            cache.order.push_back(entry.start);
            cache.bytes += entry.memory_bytes();
        }
        while cache.bytes > CACHE_BYTES_MAX
            && let Some(oldest) = cache.order.pop_front()
        {
            let freed = cache.by_start.remove(&oldest).map_or(0, |oldest| oldest.memory_bytes());
            cache.bytes -= freed;
        }
        entry
    }
}

impl VerifiedEntry {
    /// `None` unless these bytes are an entry that matches its checksum.
    fn verify(start: u64, bytes: &[u8]) -> Option<Self> {
        let mut digest = Digest::new(CRC);
        digest.update(bytes.get(CHECKED_FROM..ENTRY_HEADER_BYTES)?);
        let mut at = ENTRY_HEADER_BYTES;
        let mut running_crcs = vec![(at as u32, digest.get_state() as u32)];
        while bytes[ENTRY_KIND_AT] == ENTRY_KIND_MESSAGES
            && let RecordHead::Message { len: len @ 1.. } = record_head(&bytes[at..])
            && let Some(record) = bytes[at..].get(..len as usize)
        {
            digest.update(record);
            at += record.len();
            running_crcs.push((at as u32, digest.get_state() as u32));
        }
        digest.update(&bytes[at..]);
        (read_u32(bytes, CRC_AT) == Some(digest.finalize() as u32))
            .then(|| Self { start, running_crcs: running_crcs.into() })
    }

    /// Whether a record of this size begins at a position.
    pub(crate) fn has_record(&self, position: u64, len: usize) -> bool {
        self.checksums(position, len).is_some()
    }

    /// Whether `record` matches this entry's checksums for the record at `position`.
    pub(crate) fn verifies(&self, position: u64, record: &[u8]) -> bool {
        self.checksums(position, record.len()).is_some_and(|(before, after)| {
            let mut digest = Digest::new_with_init_state(CRC, before.into());
            digest.update(record);
            digest.get_state() as u32 == after
        })
    }

    /// The running checksum before and after a record.
    fn checksums(&self, position: u64, len: usize) -> Option<(u32, u32)> {
        let at = u32::try_from(position.checked_sub(self.start)?).ok()?;
        let nth = self.running_crcs.binary_search_by_key(&at, |(at, _)| *at).ok()?;
        let (end, after) = *self.running_crcs.get(nth + 1)?;
        ((end - at) as usize == len).then_some((self.running_crcs[nth].1, after))
    }

    fn memory_bytes(&self) -> usize {
        ENTRY_OVERHEAD_BYTES + size_of_val(&*self.running_crcs)
    }
}

/// Whether the entry of `len` bytes at a position matches its checksum.
pub(super) fn is_intact_entry(segments: &Segments, position: u64, len: u32) -> Result<bool, StoreError> {
    let left = segments.segment_bytes() - position % segments.segment_bytes();
    if !(ENTRY_HEADER_BYTES as u64..=left).contains(&u64::from(len)) {
        return Ok(false);
    }
    let bytes = segments.read_best_effort(position, len as usize)?;
    Ok(read_u32(&bytes, CRC_AT) == Some(crc_fast::checksum(CRC, &bytes[CHECKED_FROM..]) as u32))
}

/// Requests a repair and fails if another replica may have the corrupt entry. Otherwise this is the only copy, and each
/// record is judged by its own fields.
pub(crate) fn handle_corrupt_entry(segments: &Segments, position: u64) -> Result<(), StoreError> {
    if segments.request_repair(position) {
        return Err(StoreError::RepairPending { position });
    }
    tracing::error!(position, "a log entry is corrupt and has no other copy. Check this disk");
    Ok(())
}

/// Start and claimed end of each entry whose header begins in `from..to` of one segment and has the correct stored
/// position.
fn find_headers(segments: &Segments, from: u64, to: u64) -> Result<Vec<(u64, u64)>, StoreError> {
    let segment_end = segments.segment_start(from) + segments.segment_bytes();
    let bytes = read(segments, from, (segment_end.min(to + ENTRY_HEADER_BYTES as u64) - from) as usize)?;
    let header = |magic: usize| {
        let at = magic.checked_sub(MAGIC_AT)?;
        let entry_start = read_u64(&bytes, at + POSITION_AT)
            .filter(|position| *position == from + at as u64 && *position < to)?;
        Some((entry_start, entry_start + u64::from(read_u32(&bytes, at)?)))
    };
    Ok(MAGIC.find_iter(&bytes).filter_map(header).collect())
}

/// Like [`Segments::read_best_effort`] (unreadable bytes become `FF`), but without read-ahead.
fn read(segments: &Segments, position: u64, len: usize) -> Result<Bytes, StoreError> {
    let read = segments.read_cached_or_exact(position, len);
    Ok(read.or_else(|_| segments.read_best_effort(position, len))?)
}

fn is_filler(segments: &Segments, position: u64) -> Result<bool, StoreError> {
    let left = segments.segment_bytes() - position % segments.segment_bytes();
    Ok(left < FILLER_BYTES_MIN as u64
        || matches!(
            record_head(&segments.read_best_effort(position, FILLER_BYTES_MIN)?),
            RecordHead::Filler { .. }
        ))
}

/// Whether this segment starts with a classic record or a `PADDING_RECORD` (padding in an imported log). A single bit flip leaves
/// either the magic or the position intact.
fn starts_with_record(segments: &Segments, start: u64) -> Result<bool, StoreError> {
    if start >= segments.end() {
        return Ok(false);
    }
    let head = segments.read_best_effort(start, PADDING_RECORD.len())?;
    Ok(match record_head(&head) {
        RecordHead::Message { .. } => true,
        RecordHead::Unknown { magic, .. } if magic != MAGIC_ENTRY => {
            head.starts_with(&PADDING_RECORD[..FILLER_BYTES_MIN])
                || head.ends_with(&PADDING_RECORD[FILLER_BYTES_MIN..])
                || physical_offset(&head) == Some(start)
        }
        _ => false,
    })
}
