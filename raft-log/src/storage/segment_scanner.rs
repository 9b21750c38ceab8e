//! Scans and verifies any part of the segments without an index. Segments consist of items: entries, fillers (the padding at a
//! segment's end), and before the first entry *classic* records, which were stored without Raft. Every segment starts with an
//! item. Reads use `Segments::read_best_effort`, which returns unreadable bytes as `FF`, so they count as corrupt.

use std::sync::Arc;

use bytes::Bytes;
use disk::Segments;
use memchr::memmem;

use crate::error::LogError;
use crate::storage::entry_header::{ENTRY_HEADER_MAGIC, EntryHeader, FILLER_BYTES, filler, is_filler};
use crate::storage::recovery::{ScanCursor, header_at};

/// Whether these bytes are exactly one intact record of a classic store, at this position of its log.
pub type RecordValidator = fn(&[u8], u64) -> bool;

/// An item that claims a larger size is corrupt.
const ITEM_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// How much a search reads at a time.
const SEARCH_BYTES: u64 = 256 * 1024;

/// The magic follows the size.
const MAGIC_OFFSET: u64 = 4;

/// An intact entry, filler or classic record.
#[derive(Debug, Clone)]
pub(crate) struct LogItem {
    pub(crate) position: u64,
    /// For a filler, only its size and magic.
    pub(crate) bytes: Bytes,
    /// The header, if it is an entry.
    pub(crate) header: Option<EntryHeader>,
    /// The cursor after the item.
    pub(crate) next: ScanCursor,
}

impl LogItem {
    pub(crate) fn is_classic_record(&self) -> bool {
        self.header.is_none() && self.bytes.len() > FILLER_BYTES
    }
}

#[derive(Debug, Clone)]
pub(crate) struct SegmentScanner {
    pub(crate) segments: Arc<Segments>,
    /// Without it no classic record counts as intact.
    pub(crate) record_validator: Option<RecordValidator>,
}

impl SegmentScanner {
    pub(crate) fn segment_end(&self, position: u64) -> u64 {
        self.segments.segment_start(position) + self.segments.segment_bytes()
    }

    /// The length of the item that starts with this size and magic, if it fits at `position`.
    pub(crate) fn claimed_len(&self, head: &[u8], position: u64) -> Option<usize> {
        let len =
            if is_filler(head) { FILLER_BYTES } else { u32::from_be_bytes(*head.first_chunk()?) as usize };
        let len_max = (self.segment_end(position) - position).min(ITEM_BYTES_MAX);
        (FILLER_BYTES..=len_max as usize).contains(&len).then_some(len)
    }

    /// Parses local or fetched bytes, if they are an intact item that continues `cursor`.
    pub(crate) fn check(&self, bytes: Bytes, cursor: ScanCursor) -> Option<LogItem> {
        let position = cursor.position;
        let filler = self.filler(cursor);
        if bytes == filler.bytes {
            return Some(filler);
        }
        let end = position + bytes.len() as u64;
        if let Ok(header) = EntryHeader::check(&bytes) {
            let item = LogItem { position, bytes, header: Some(header), next: ScanCursor::after(&header) };
            return cursor.is_continued_by(&header, position).then_some(item);
        }
        let is_classic_record = cursor.last.is_none()
            && self.record_validator.is_some_and(|is_classic_record| is_classic_record(&bytes, position));
        is_classic_record.then(|| LogItem { position, bytes, header: None, next: ScanCursor::at(end) })
    }

    /// The filler that would end the segment here.
    pub(crate) fn filler(&self, cursor: ScanCursor) -> LogItem {
        let (position, end) = (cursor.position, self.segment_end(cursor.position));
        let bytes = Bytes::copy_from_slice(&filler(end - position));
        LogItem { position, bytes, header: None, next: ScanCursor { position: end, ..cursor } }
    }

    /// The item at `cursor`, if it is intact.
    pub(crate) fn item_at(&self, cursor: ScanCursor) -> Result<Option<LogItem>, LogError> {
        let position = cursor.position;
        if !(self.segments.start()..self.segments.end()).contains(&position) {
            return Ok(None);
        }
        if self.segment_end(position) - position < FILLER_BYTES as u64 {
            return Ok(Some(self.filler(cursor)));
        }
        let head = self.segments.read_best_effort(position, FILLER_BYTES)?;
        let Some(len) = self.claimed_len(&head, position) else { return Ok(None) };
        Ok(self.check(self.segments.read_best_effort(position, len)?, cursor))
    }

    /// Scans intact items up to `to`. Stops earlier only at corruption.
    pub(crate) fn skip_intact(&self, mut cursor: ScanCursor, to: u64) -> Result<ScanCursor, LogError> {
        while cursor.position < to
            && let Some(item) = self.item_at(cursor)?
        {
            cursor = item.next;
        }
        Ok(cursor)
    }

    /// Like `skip_intact`, for a short scan that leaves the page cache to other readers.
    pub(crate) fn skip_intact_uncached(
        &self,
        mut cursor: ScanCursor,
        to: u64,
    ) -> Result<ScanCursor, LogError> {
        let mut buffer = Bytes::new();
        while cursor.position < to
            && let Some(item) = self.take_item(&mut buffer, cursor, to)
        {
            cursor = item.next;
            if cursor.position >= self.segment_end(item.position) {
                buffer.clear();
            }
        }
        // If that stopped early, a normal read distinguishes corruption from an I/O error.
        self.skip_intact(cursor, to)
    }

    /// Takes the next item from `buffer`, which it refills at least up to `to` if necessary.
    fn take_item(&self, buffer: &mut Bytes, cursor: ScanCursor, to: u64) -> Option<LogItem> {
        let position = cursor.position;
        let fill = |buffer: &mut Bytes, len: usize| {
            if buffer.len() < len {
                let read_len = len.max((to.min(self.segment_end(position)) - position) as usize);
                let more = self
                    .segments
                    .read_without_caching(position + buffer.len() as u64, read_len - buffer.len())
                    .ok()?;
                *buffer = if buffer.is_empty() { more } else { [&buffer[..], &more[..]].concat().into() };
            }
            Some(())
        };
        fill(buffer, FILLER_BYTES)?;
        let len = self.claimed_len(&buffer[..FILLER_BYTES], position)?;
        fill(buffer, len)?;
        self.check(buffer.split_to(len), cursor)
    }

    /// The first intact entry that starts between two positions. The checksum covers an entry's position, so stale
    /// content of a file that release 0.4.0 reused never matches.
    pub(crate) fn find_entry(&self, from: u64, to: u64) -> Result<Option<EntryHeader>, LogError> {
        let magic = ENTRY_HEADER_MAGIC.to_be_bytes();
        let (mut at, to) = (from.max(self.segments.start()), to.min(self.segments.end()));
        while at < to {
            let end = (at + SEARCH_BYTES).min(to).min(self.segment_end(at));
            let read_to = (end + MAGIC_OFFSET + 3).min(self.segment_end(at));
            let bytes = self.segments.read_best_effort(at, (read_to - at) as usize)?;
            for found in memmem::find_iter(bytes.get(MAGIC_OFFSET as usize..).unwrap_or_default(), &magic) {
                let position = at + found as u64;
                if header_at(&self.segments, position)?.is_some_and(|header| header.position == position)
                    && let Some(LogItem { header: Some(header), .. }) =
                        self.item_at(ScanCursor::at(position))?
                {
                    return Ok(Some(header));
                }
            }
            at = end;
        }
        Ok(None)
    }

    /// Where a scan can resume after the corruption at `cursor`, within its segment. Also returns whether that is among
    /// classic records, which may have been corrupt before any member copied them.
    pub(crate) fn skip_corruption(
        &self,
        cursor: ScanCursor,
        to: u64,
    ) -> Result<(ScanCursor, bool), LogError> {
        let to = to.min(self.segment_end(cursor.position));
        let next = self.find_entry(cursor.position + 1, to)?;
        let is_classic = cursor.last.is_none()
            && header_at(&self.segments, cursor.position)?.is_none()
            && next.is_none_or(|next| next.id.index == 0);
        Ok((ScanCursor::at(next.map_or(to, |next| next.position)), is_classic))
    }
}
