//! Finds the end of a log after a crash: scans the entries, and verifies each checksum and its link to the previous
//! entry.
//!
//! Invariant: durable data is never truncated. A bad entry below the durable watermark (the saved end of the synced bytes) is
//! corruption, to be repaired from another member. A later one ends the log, once `repair::offline` has found no reason to keep
//! it. An unreadable entry counts as bad: `Segments::read_best_effort` returns its bytes as `FF`.

use disk::{Bug, Segments, planted};

use crate::error::LogError;
use crate::storage::entry_header::{
    ENTRY_HEADER_BYTES, EntryHeader, EntryId, EntryKind, FILLER_BYTES, filler,
};
use crate::storage::index::PositionIndex;

/// A scan's position, and the entry before it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ScanCursor {
    pub(crate) last: Option<EntryId>,
    pub(crate) last_crc: u32,
    pub(crate) position: u64,
}

impl ScanCursor {
    /// A cursor with no known previous entry.
    pub(crate) fn at(position: u64) -> Self {
        Self { last: None, last_crc: 0, position }
    }

    pub(crate) fn after(header: &EntryHeader) -> Self {
        Self {
            last: Some(header.id),
            last_crc: header.crc,
            position: header.position + u64::from(header.total_bytes),
        }
    }

    /// Whether the entry with this header, which lies at `position`, is the next one here.
    pub(crate) fn is_continued_by(&self, header: &EntryHeader, position: u64) -> bool {
        let follows = |last: EntryId| {
            header.id.index == last.index + 1
                && (header.id.term, header.id.node) >= (last.term, last.node)
                && header.previous_crc == self.last_crc
        };
        header.position == position && self.last.is_none_or(follows)
    }
}

/// The entries that a scan has found.
#[derive(Debug)]
pub(crate) struct ScanResult {
    pub(crate) index: PositionIndex,
    /// The index of the first entry.
    pub(crate) first: Option<u64>,
    pub(crate) last: Option<EntryId>,
    pub(crate) last_crc: u32,
    /// Where the last good entry ends.
    pub(crate) end: u64,
}

impl ScanResult {
    pub(crate) fn at(start: ScanCursor) -> Self {
        Self {
            index: PositionIndex::default(),
            first: None,
            last: start.last,
            last_crc: start.last_crc,
            end: start.position,
        }
    }

    pub(crate) fn cursor(&self) -> ScanCursor {
        ScanCursor { last: self.last, last_crc: self.last_crc, position: self.end }
    }

    pub(crate) fn advance(&mut self, header: &EntryHeader, position: u64) {
        self.last = Some(header.id);
        self.last_crc = header.crc;
        self.end = position + u64::from(header.total_bytes);
    }
}

/// Continues a scan to the end of the log. Ending before `durable` is corruption.
pub(crate) fn scan_to_end(
    segments: &Segments,
    mut scanned: ScanResult,
    durable: u64,
) -> Result<ScanResult, LogError> {
    while let Some((header, position)) = next_entry(segments, &scanned)? {
        scanned.index.push(header.id.index, position, header.kind == EntryKind::Membership);
        scanned.first.get_or_insert(header.id.index);
        log_progress(segments, position, segments.end());
        scanned.advance(&header, position);
    }
    if scanned.end < durable && !planted(Bug::CorruptionTruncatesLog) {
        return Err(LogError::Corrupt { position: skip_filler(segments, scanned.end)?, durable });
    }
    Ok(scanned)
}

/// Reads entries again from `start` on, up to `limit`. Returns the position of the first bad one.
pub(crate) fn first_corrupt(
    segments: &Segments,
    start: ScanCursor,
    limit: u64,
) -> Result<Option<u64>, LogError> {
    let end = scan_intact(segments, start, limit)?;
    (end < limit).then(|| skip_filler(segments, end)).transpose()
}

/// Verifies entries from `start` to `limit`, and returns the end of the last intact one. That is before `limit` only if
/// a bad one follows.
pub(crate) fn scan_intact(segments: &Segments, start: ScanCursor, limit: u64) -> Result<u64, LogError> {
    let mut scanned = ScanResult::at(start);
    while scanned.end < limit
        && let Some((header, position)) = next_entry(segments, &scanned)?
    {
        log_progress(segments, position, limit);
        scanned.advance(&header, position);
    }
    Ok(scanned.end)
}

/// Logs the first entry of each segment, except in the last segment of a scan.
fn log_progress(segments: &Segments, position: u64, end: u64) {
    if position == segments.segment_start(position) && position + segments.segment_bytes() < end {
        tracing::info!(position, end, "checking the log");
    }
}

/// The entry that follows those found so far, if there is one.
pub(crate) fn next_entry(
    segments: &Segments,
    scanned: &ScanResult,
) -> Result<Option<(EntryHeader, u64)>, LogError> {
    let position = skip_filler(segments, scanned.end)?;
    let Some(header) = header_at(segments, position)? else { return Ok(None) };
    if !scanned.cursor().is_continued_by(&header, position) {
        return Ok(None);
    }
    let bytes = segments.read_best_effort(position, header.total_bytes as usize)?;
    Ok(EntryHeader::check(&bytes).is_ok().then_some((header, position)))
}

/// Where the next entry would start: at `end`, or in the next segment if a filler (padding) lies there.
pub(crate) fn skip_filler(segments: &Segments, end: u64) -> Result<u64, LogError> {
    let left = segments.segment_bytes() - end % segments.segment_bytes();
    if left == segments.segment_bytes() || !contains(segments, end) {
        return Ok(end);
    }
    if left < FILLER_BYTES as u64 || segments.read_best_effort(end, FILLER_BYTES)? == filler(left)[..] {
        return Ok(end + left);
    }
    Ok(end)
}

/// The entry header at `position`, not yet checked.
pub(crate) fn header_at(segments: &Segments, position: u64) -> Result<Option<EntryHeader>, LogError> {
    if !contains(segments, position) || !fits(segments, position, ENTRY_HEADER_BYTES as u32) {
        return Ok(None);
    }
    let header = EntryHeader::decode(&segments.read_best_effort(position, ENTRY_HEADER_BYTES)?);
    Ok(header.filter(|header| fits(segments, position, header.total_bytes)))
}

fn contains(segments: &Segments, position: u64) -> bool {
    segments.start() <= position && position < segments.end()
}

fn fits(segments: &Segments, position: u64, total: u32) -> bool {
    position % segments.segment_bytes() + u64::from(total) <= segments.segment_bytes()
}
