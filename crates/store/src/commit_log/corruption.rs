//! Distinguishes corruption in the middle of a log from the log's end.
//!
//! The log ends where no intact record follows. It also ends at the first missing write: in a power cut the disk may
//! persist a later unsynced write and lose an earlier one, neither of which was acknowledged as synced. Unlike
//! corruption, a missing write leaves zeroed sectors in the preallocated file.

use std::sync::LazyLock;

use disk::Segments;
use memchr::memmem::Finder;
use protocol::message::{FILLER_BYTES_MIN, MAGIC_FILLER, MAGIC_V1, MAGIC_V2, RecordHead, record_head};

use super::record::StoredRecord;
use crate::error::StoreError;

/// Common prefix of both message magics. The magic follows the record's size.
const MESSAGE_MAGIC: [u8; 3] = {
    let [first, second, third, _] = MAGIC_V1.to_be_bytes();
    [first, second, third]
};
const _: () = assert!(MAGIC_V1 >> 8 == MAGIC_V2 >> 8, "both message magics share a prefix");
/// The magic of a filler: the record that pads the unused end of a segment.
const FILLER_MAGIC: [u8; 4] = MAGIC_FILLER.to_be_bytes();
const SIZE_BYTES: usize = 4;

/// The least that a disk writes at once.
const SECTOR_BYTES: usize = 512;
/// A partial sector needs at least this many zeros to count as a missing write. Fewer may belong to a record: the high
/// bytes of a size, an empty list of properties.
const MISSING_BYTES_MIN: usize = 3;

static MESSAGE_FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(&MESSAGE_MAGIC));
static FILLER_FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(&FILLER_MAGIC));

/// The next intact record after `corrupt_at`, or `None` if the log ends there. A crash may have torn the bytes from
/// `torn_from` on.
pub(super) fn find_resync_point(
    segments: &Segments,
    corrupt_at: u64,
    limit: u64,
    torn_from: u64,
) -> Result<Option<u64>, StoreError> {
    let mut at = corrupt_at;
    while at < limit {
        let start = segments.segment_start(at);
        let segment_end = start + segments.segment_bytes();
        let end = segment_end.min(limit);
        let chunk = SegmentChunk {
            bytes: &segments.read_best_effort(at, (end - at) as usize)?,
            at,
            start,
            segment_end,
        };
        let durable = usize::try_from(torn_from.saturating_sub(at)).unwrap_or(usize::MAX);
        let missing = chunk.missing_write(durable);
        // Skip the corrupt position itself.
        let from = usize::from(at == corrupt_at);
        let found = chunk.find_intact(from, missing.unwrap_or(chunk.bytes.len()));
        if let Some(found) = found {
            return Ok((!chunk.has_only_zeros_before(found, durable)).then_some(at + found as u64));
        }
        if missing.is_some() {
            return Ok(None);
        }
        at = end;
    }
    Ok(None)
}

/// The first record boundary after an arbitrary position of an intact log.
pub(crate) fn next_record_after(segments: &Segments, at: u64, limit: u64) -> Result<Option<u64>, StoreError> {
    find_resync_point(segments, at, limit, u64::MAX)
}

/// Whether `from..to` contains a zeroed sector, the sign of a lost write.
pub(crate) fn has_missing_write(segments: &Segments, from: u64, to: u64) -> Result<bool, StoreError> {
    let mut at = from;
    while at < to {
        let start = segments.segment_start(at);
        let segment_end = start + segments.segment_bytes();
        let end = segment_end.min(to);
        let chunk = SegmentChunk {
            bytes: &segments.read_best_effort(at, (end - at) as usize)?,
            at,
            start,
            segment_end,
        };
        if chunk.missing_write(0).is_some() {
            return Ok(true);
        }
        at = end;
    }
    Ok(false)
}

/// Bytes of one segment, up to its end or the log's end.
struct SegmentChunk<'a> {
    bytes: &'a [u8],
    /// Log position of `bytes`.
    at: u64,
    start: u64,
    segment_end: u64,
}

impl SegmentChunk<'_> {
    /// The first intact message in `from..to` whose stored position is correct, or else the segment's filler.
    fn find_intact(&self, from: usize, to: usize) -> Option<usize> {
        let is_message = |start: &usize| {
            let record = StoredRecord::parse(&self.bytes[*start..]);
            record
                .is_some_and(|record| record.physical_offset == self.at + *start as u64 && record.is_intact())
        };
        let is_filler = |start: &usize| match record_head(&self.bytes[*start..]) {
            RecordHead::Filler { len } => self.at + *start as u64 + u64::from(len) == self.segment_end,
            _ => false,
        };
        let record_start = |magic: usize| magic.checked_sub(SIZE_BYTES).filter(|start| *start >= from);
        let is_before = |start: &usize| *start < to;
        let messages = MESSAGE_FINDER.find_iter(self.bytes).filter_map(record_start).take_while(is_before);
        let fillers = FILLER_FINDER.find_iter(self.bytes).filter_map(record_start).take_while(is_before);
        { messages }.find(is_message).or_else(|| { fillers }.find(is_filler))
    }

    /// The first all-zero sector after the chunk's `durable` (synced) bytes. Zeros after a filler do not count.
    fn missing_write(&self, durable: usize) -> Option<usize> {
        let mut from = durable;
        while from < self.bytes.len() {
            let to = self.sector_end(from);
            let sector = &self.bytes[from..to];
            if sector.len() >= MISSING_BYTES_MIN && is_all_zeros(sector) {
                return (!self.is_after_filler(from)).then_some(from);
            }
            from = to;
        }
        None
    }

    /// Whether the chunk looks like a filler, possibly corrupt: eight bytes that are not all zero, then zeros to the
    /// segment's end.
    fn is_after_filler(&self, zeros_at: usize) -> bool {
        let is_end = self.at + self.bytes.len() as u64 == self.segment_end;
        let Some((words, after)) = self.bytes.split_at_checked(FILLER_BYTES_MIN) else { return false };
        is_end && zeros_at > 0 && !is_all_zeros(words) && is_all_zeros(after)
    }

    /// Whether only zeros precede the intact record at `found` in its sector, where the previous record should end.
    fn has_only_zeros_before(&self, found: usize, durable: usize) -> bool {
        let in_file = (self.at - self.start) as usize + found;
        let from = found.saturating_sub(in_file % SECTOR_BYTES).max(durable);
        from < found && found - from >= MISSING_BYTES_MIN && is_all_zeros(&self.bytes[from..found])
    }

    fn sector_end(&self, from: usize) -> usize {
        let in_file = (self.at - self.start) as usize + from;
        (from + SECTOR_BYTES - in_file % SECTOR_BYTES).min(self.bytes.len())
    }
}

fn is_all_zeros(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}
