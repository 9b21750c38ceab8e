//! Sequential reader for a commit log, in RocketMQ's plain ("classic") format or made of Raft entries. A scan is a *walk*.
//!
//! It enters Raft entries that hold messages, and skips other entries, fillers (segment padding) and [`PADDING_RECORD`]s. Each
//! message's magic, lengths, position and checksums are verified. Where a crash may have torn writes, the unchecksummed
//! parts are checked for tearing too. Scans that rebuild derived data also verify each entry's checksum.
//!
//! By default a walk stops at the first invalid record: a replica's log is complete, and a slave waits for more bytes
//! from its master. Recovery and searches skip ahead to the next intact record instead (see `corruption`).

use std::ops::Range;

use bytes::Bytes;
use disk::{Bug, Segments, planted};
use protocol::light_queue;
use protocol::message::{
    ENTRY_HEADER_BYTES, ENTRY_KIND_AT, ENTRY_KIND_MESSAGES, ENTRY_KIND_METADATA_CHANGES, FILLER_BYTES_MIN,
    MAGIC_ENTRY, RecordHead, physical_offset, record_head,
};

use super::corruption::find_resync_point;
use super::entry_verifier::{handle_corrupt_entry, is_intact_entry};
use super::record::{RECORD_HEAD_BYTES, StoredRecord};
use crate::error::StoreError;

/// How much of the log is read at once; a longer record is read whole.
const READ_BYTES: usize = 1 << 20;
/// No message is longer, whatever `maxMessageSize` says.
pub(crate) const RECORD_BYTES_MAX: u64 = 16 << 20;
/// How many bytes the head of the next record or entry needs.
const PEEK_BYTES: usize =
    if ENTRY_HEADER_BYTES > RECORD_HEAD_BYTES { ENTRY_HEADER_BYTES } else { RECORD_HEAD_BYTES };

/// Replaces an entry header in a log imported from DLedger, so that messages keep their physical offsets
/// (docs/adr/0046-import.md). It starts with a size and a magic like any record, and has no zeros that could pass for a
/// lost write.
pub const PADDING_RECORD: [u8; 48] = *b"\0\0\0\x30TRIS........................................";

/// What a walk finds.
#[derive(Debug)]
pub(crate) enum LogItem<'a> {
    /// An intact message.
    Message(&'a StoredRecord<'a>),
    /// A Raft entry with changes to the replicated metadata.
    Changes {
        /// Where the entry begins.
        position: u64,
        /// The entry's body.
        changes: &'a [u8],
    },
}

#[derive(Debug)]
pub(crate) struct LogReader<'a> {
    segments: &'a Segments,
    /// Where the next record, filler or entry begins.
    position: u64,
    /// The walk ends here.
    limit: u64,
    skips_corruption: bool,
    /// Whether to verify entries, and fail at corruption that another replica can repair.
    awaits_repair: bool,
    /// Whether to also yield corrupt messages that were fully written.
    includes_corrupt: bool,
    /// Writes from this position on may have been torn by a crash.
    torn_from: u64,
    /// The end of the segment that holds `position`, or the limit.
    end: u64,
    /// Read buffer, within that segment.
    bytes: Bytes,
    /// Offset of `position` in `bytes`.
    at: usize,
    /// An earlier walk found no intact record between the corruption that ended it and this position.
    scanned_to: u64,
    has_segment_size_mismatch: bool,
    corrupt_positions: Vec<u64>,
    first_entry: Option<u64>,
    /// Whether to yield entries with metadata changes instead of skipping them.
    includes_changes: bool,
    /// What the walk logs at the end of each segment.
    progress: Option<&'static str>,
}

impl<'a> LogReader<'a> {
    pub(crate) fn new(segments: &'a Segments, from: u64, limit: u64) -> Self {
        Self {
            segments,
            position: from,
            limit,
            skips_corruption: false,
            awaits_repair: false,
            includes_corrupt: false,
            torn_from: u64::MAX,
            end: 0,
            bytes: Bytes::new(),
            at: 0,
            scanned_to: 0,
            has_segment_size_mismatch: false,
            corrupt_positions: Vec::new(),
            first_entry: None,
            includes_changes: false,
            progress: None,
        }
    }

    /// Skips corruption: the walk ends only where no intact message follows.
    pub(crate) fn skip_corrupt(self) -> Self {
        Self { skips_corruption: true, ..self }
    }

    /// Like `skip_corrupt`, but requests a repair and fails if another replica may have the corrupt data.
    pub(crate) fn repair_or_skip_corrupt(self) -> Self {
        Self { awaits_repair: !planted(Bug::RebuildUnverified), ..self.skip_corrupt() }
    }

    /// Also yields corrupt messages that were fully written, so that they keep their queue offsets. Only for building
    /// queues: each read verifies the message again and can trigger a repair.
    pub(crate) fn include_corrupt(self) -> Self {
        Self { includes_corrupt: true, ..self }
    }

    /// Treats everything from `position` on as possibly torn by a crash.
    pub(crate) fn torn_from(self, position: u64) -> Self {
        Self { torn_from: position, ..self }
    }

    /// Avoids searching again where an earlier walk found nothing, up to `position`.
    pub(crate) fn scanned_to(self, position: u64) -> Self {
        Self { scanned_to: position, ..self }
    }

    /// Logs `progress` with the position after each segment.
    pub(crate) fn with_progress_log(self, progress: &'static str) -> Self {
        Self { progress: Some(progress), ..self }
    }

    /// Whether the walk ended because the log was written with another segment size.
    pub(crate) fn has_segment_size_mismatch(&self) -> bool {
        self.has_segment_size_mismatch
    }

    /// Whether the walk skipped corruption or ended at it.
    pub(crate) fn has_seen_corruption(&self) -> bool {
        !self.corrupt_positions.is_empty()
    }

    /// Where the next record would begin: the end of the log once the walk has stopped.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// The position of the first Raft entry, if the walk found one.
    pub(crate) fn first_entry(&self) -> Option<u64> {
        self.first_entry
    }

    /// Calls `visit` for each intact message, until the log ends or `visit` returns false.
    pub(crate) fn walk(
        &mut self,
        visit: &mut dyn FnMut(&StoredRecord<'_>) -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        self.includes_changes = false;
        self.walk_all(|_| true, &mut |item| match item {
            LogItem::Message(record) => visit(record),
            LogItem::Changes { .. } => Ok(true),
        })
    }

    /// Like `walk`, but also yields metadata changes. Stops at the first position that `may_read` rejects.
    pub(crate) fn walk_with_changes(
        &mut self,
        may_read: impl FnMut(u64) -> bool,
        visit: &mut dyn FnMut(LogItem<'_>) -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        self.includes_changes = true;
        self.walk_all(may_read, visit)
    }

    fn walk_all(
        &mut self,
        mut may_read: impl FnMut(u64) -> bool,
        visit: &mut dyn FnMut(LogItem<'_>) -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        loop {
            if self.position >= self.end {
                let is_first = self.end == 0;
                if !self.enter_segment() {
                    return Ok(());
                }
                if let Some(progress) = self.progress.filter(|_| !is_first) {
                    tracing::info!(position = self.position, end = self.limit, "{progress}");
                }
            }
            if !may_read(self.position) {
                return Ok(());
            }
            self.fill_buffer(PEEK_BYTES)?;
            match record_head(self.rest()) {
                // Also buffer the next record's head, which shows whether this record is complete.
                RecordHead::Message { len } => {
                    self.fill_buffer((len as usize).min(RECORD_BYTES_MAX as usize) + RECORD_HEAD_BYTES)?;
                }
                RecordHead::Unknown { magic: MAGIC_ENTRY, len } => self.visit_entry(len)?,
                _ => {}
            }
            let rest = self.rest();
            let len = match record_head(rest) {
                RecordHead::Message { .. } => match self.intact_record(rest) {
                    Some(record) if !visit(LogItem::Message(&record))? => return Ok(()),
                    record => record.map(|record| record.bytes.len()),
                },
                RecordHead::Filler { len } => self.is_filler(len).then_some(len as usize),
                RecordHead::Unknown { magic: MAGIC_ENTRY, len } => {
                    // The limit may lie between two messages of an entry.
                    let left = match rest.get(ENTRY_KIND_AT) {
                        Some(&ENTRY_KIND_MESSAGES) if self.limit < self.segments.end() => {
                            (self.segment_end() - self.position) as usize
                        }
                        _ => self.left(),
                    };
                    let step = entry_step(rest, len, left);
                    if self.should_read_changes()
                        && let Some(changes) = step.and_then(|len| rest.get(ENTRY_HEADER_BYTES..len))
                        && !visit(LogItem::Changes { position: self.position, changes })?
                    {
                        return Ok(());
                    }
                    self.first_entry = self.first_entry.or_else(|| step.map(|_| self.position));
                    step
                }
                RecordHead::Unknown { .. } if rest.starts_with(&PADDING_RECORD) => Some(PADDING_RECORD.len()),
                // An entry may leave too little space in its segment for a filler.
                RecordHead::End if self.left() < FILLER_BYTES_MIN && self.end == self.segment_end() => {
                    Some(self.left())
                }
                RecordHead::Unknown { .. } | RecordHead::End => None,
            };
            match len {
                Some(len) => {
                    self.position += len as u64;
                    self.at = self.bytes.len().min(self.at + len);
                }
                None if self.skip_corruption()? => {}
                None => return Ok(()),
            }
        }
    }

    /// Verifies and buffers the current entry, if the walk needs that.
    fn visit_entry(&mut self, len: u32) -> Result<(), StoreError> {
        if self.awaits_repair && !is_intact_entry(self.segments, self.position, len)? {
            handle_corrupt_entry(self.segments, self.position)?;
            self.corrupt_positions.push(self.position);
        }
        if self.should_read_changes() { self.fill_buffer(len as usize) } else { Ok(()) }
    }

    /// Whether the current entry holds metadata changes that the walk must yield.
    fn should_read_changes(&self) -> bool {
        self.includes_changes && self.rest().get(ENTRY_KIND_AT) == Some(&ENTRY_KIND_METADATA_CHANGES)
    }

    /// Moves to the segment that holds `position`; false at the end of the log.
    fn enter_segment(&mut self) -> bool {
        self.end = self.segment_end().min(self.limit);
        self.position < self.end && self.position < self.segments.end()
    }

    /// Reads at least this many bytes from here on, or all that the segment has left.
    fn fill_buffer(&mut self, len: usize) -> Result<(), StoreError> {
        let left = self.left();
        if self.rest().len() < len.min(left) {
            // Unreadable sectors count as corruption.
            self.bytes = self.segments.read_best_effort(self.position, left.min(len.max(READ_BYTES)))?;
            self.at = 0;
        }
        Ok(())
    }

    /// How many bytes there are up to the end of the segment, or to the limit.
    fn left(&self) -> usize {
        self.end.saturating_sub(self.position) as usize
    }

    /// Skips to the next intact record; false if the log ends here.
    fn skip_corruption(&mut self) -> Result<bool, StoreError> {
        let (from, head) = (self.position, self.rest());
        // In the torn range, zeros mark the log's end. Avoid scanning the gigabytes of zeros that usually follow.
        let is_unwritten = || head.iter().take(RECORD_HEAD_BYTES).all(|byte| *byte == 0);
        if self.awaits_repair && self.segments.request_repair(from) {
            return Err(StoreError::RepairPending { position: from });
        }
        if !self.skips_corruption || (from >= self.torn_from && is_unwritten()) {
            return Ok(false);
        }
        self.corrupt_positions.push(from);
        let limit = self.limit.min(self.segments.end());
        let scan_from = from.max(self.scanned_to.saturating_sub(RECORD_BYTES_MAX));
        let Some(next) = find_resync_point(self.segments, scan_from, limit, self.torn_from)? else {
            return Ok(false);
        };
        self.has_segment_size_mismatch = self.is_size_mismatch(next);
        if self.has_segment_size_mismatch {
            return Ok(false);
        }
        tracing::error!(
            from,
            to = next,
            "the commit log is corrupt here and these messages are lost; serving the rest"
        );
        (self.position, self.end, self.bytes, self.at) = (next, 0, Bytes::new(), 0);
        Ok(true)
    }

    /// Why a walk stopped before its limit, when it should have reached it.
    pub(crate) fn stop_error(&self) -> StoreError {
        let position = self.position;
        match record_head(self.rest()) {
            RecordHead::Message { .. } => StoreError::RecordCorrupt { position },
            RecordHead::Filler { len } => {
                StoreError::UnrecognizedRecord { position, magic: protocol::message::MAGIC_FILLER, len }
            }
            RecordHead::Unknown { magic, len } => StoreError::UnrecognizedRecord { position, magic, len },
            RecordHead::End => StoreError::UnexpectedLogEnd { position, expected: self.limit },
        }
    }

    /// The buffered bytes not yet consumed.
    fn rest(&self) -> &[u8] {
        &self.bytes[self.at..]
    }

    fn segment_end(&self) -> u64 {
        self.segments.segment_start(self.position) + self.segments.segment_bytes()
    }

    /// A filler always covers the rest of its segment.
    fn is_filler(&self, len: u32) -> bool {
        let end = self.segment_end();
        u64::from(len) == end - self.position && len as usize >= FILLER_BYTES_MIN && end <= self.limit
    }

    fn intact_record<'b>(&self, rest: &'b [u8]) -> Option<StoredRecord<'b>> {
        let record = StoredRecord::parse(rest).filter(|record| {
            // A record that deletes light queues (LMQ) is applied at once and never verified again, so it must be intact.
            let tolerates_corruption =
                self.includes_corrupt && record.topic != light_queue::EXPIRY_TOPIC.as_bytes();
            if tolerates_corruption { record.was_fully_written() } else { record.is_intact() }
        })?;
        let after = &rest[record.bytes.len()..];
        // Tolerate one flipped bit in the stored position if the next record starts where this one ends.
        let is_at_position = record.physical_offset == self.position
            || (record.position_matches_within_one_bit(self.position) && self.is_followed_by_record(after));
        if !is_at_position {
            return None;
        }
        let is_last = || matches!(record_head(after), RecordHead::End | RecordHead::Unknown { .. });
        let may_be_torn = self.position >= self.torn_from;
        let is_torn = may_be_torn && (record.has_zero_run() || (record.ends_in_zero() && is_last()));
        (!is_torn).then_some(StoredRecord { physical_offset: self.position, ..record })
    }

    /// Whether `after`, the bytes that follow the current record, start with a correctly positioned record, a spacer,
    /// or this segment's filler.
    fn is_followed_by_record(&self, after: &[u8]) -> bool {
        let position = self.position + (self.rest().len() - after.len()) as u64;
        match record_head(after) {
            RecordHead::Message { .. } => physical_offset(after) == Some(position),
            RecordHead::Filler { len } => position + u64::from(len) == self.segment_end(),
            RecordHead::Unknown { .. } | RecordHead::End => after.starts_with(&PADDING_RECORD),
        }
    }

    /// Whether the log was written with another segment size: the record or filler does not fit this segment's end, yet
    /// the log continues right after it.
    fn is_size_mismatch(&self, next: u64) -> bool {
        let end = self.segment_end();
        match record_head(self.rest()) {
            RecordHead::Message { len } => next == self.position + u64::from(len) && next > end,
            RecordHead::Filler { len } => next == self.position + u64::from(len) && next != end,
            RecordHead::Unknown { .. } | RecordHead::End => false,
        }
    }
}

/// The positions of corrupt entries and records in a range of an offline log.
pub fn find_corruption(segments: &Segments, positions: Range<u64>) -> Result<Vec<u64>, StoreError> {
    let mut reader = LogReader::new(segments, positions.start, positions.end).repair_or_skip_corrupt();
    reader.walk(&mut |_| Ok(true))?;
    reader.corrupt_positions.dedup();
    Ok(reader.corrupt_positions)
}

/// How far to advance from a Raft entry's start: past the header if it holds messages, otherwise past the whole entry.
/// `None` if the entry exceeds `left`.
fn entry_step(rest: &[u8], len: u32, left: usize) -> Option<usize> {
    let len = len as usize;
    let kind = rest.get(ENTRY_KIND_AT).filter(|_| (ENTRY_HEADER_BYTES..=left).contains(&len))?;
    Some(if *kind == ENTRY_KIND_MESSAGES { ENTRY_HEADER_BYTES } else { len })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::io::IoSlice;
    use std::sync::Arc;

    use bytes::BytesMut;
    use doubles::MemDisk;
    use protocol::message::{MessageFields, encode_filler, encode_record, set_offsets_and_store_time};

    use super::*;

    const SEGMENT_BYTES: u64 = 1024;
    /// A kind of entry that holds no messages.
    const KIND_OTHER: u8 = 3;

    struct TestLog {
        segments: Segments,
        end: u64,
    }

    impl TestLog {
        fn new() -> Self {
            let disk = Arc::new(MemDisk::new());
            Self { segments: Segments::open(disk, "/log".into(), SEGMENT_BYTES).unwrap(), end: 0 }
        }

        fn write(&mut self, bytes: &[u8]) {
            self.segments.write_at(self.end, &[IoSlice::new(bytes)]).unwrap();
            self.end += bytes.len() as u64;
        }

        fn message(&self, at: u64) -> Vec<u8> {
            let host = "127.0.0.1:1".parse().unwrap();
            let mut out = BytesMut::new();
            encode_record(&MessageFields::new("T", 0, b"body", host, host), &mut out).unwrap();
            set_offsets_and_store_time(&mut out, 0, at, 0);
            out.to_vec()
        }

        fn entry(&mut self, kind: u8, body: &[u8]) {
            let mut header = vec![0; ENTRY_HEADER_BYTES];
            header[..4].copy_from_slice(&((ENTRY_HEADER_BYTES + body.len()) as u32).to_be_bytes());
            header[4..8].copy_from_slice(&MAGIC_ENTRY.to_be_bytes());
            header[ENTRY_KIND_AT] = kind;
            self.write(&[&header, body].concat());
        }

        fn entry_of_messages(&mut self, count: usize) {
            let mut body = Vec::new();
            for _ in 0..count {
                body.extend(self.message(self.end + (ENTRY_HEADER_BYTES + body.len()) as u64));
            }
            self.entry(ENTRY_KIND_MESSAGES, &body);
        }

        fn fill(&mut self) {
            let left = SEGMENT_BYTES - self.end % SEGMENT_BYTES;
            let mut filler = BytesMut::new();
            encode_filler(left as u32, &mut filler);
            self.write(&filler);
            self.end += left - filler.len() as u64;
        }

        /// How many messages a walk finds, and where it stops.
        fn walk(&self, limit: u64) -> (usize, u64) {
            let mut reader = LogReader::new(&self.segments, 0, limit);
            let mut count = 0;
            let walked = reader.walk(&mut |_| {
                count += 1;
                Ok(true)
            });
            walked.unwrap();
            (count, reader.position())
        }
    }

    #[test]
    fn messages_are_found_before_between_and_inside_raft_entries() {
        let mut log = TestLog::new();
        log.write(&log.message(0));
        log.entry(0, b"");
        log.entry_of_messages(3);
        // A command may hold bytes that look like a message. They are not read.
        log.entry(KIND_OTHER, &log.message(log.end + ENTRY_HEADER_BYTES as u64));
        log.entry_of_messages(1);
        log.fill();
        let rest = SEGMENT_BYTES as usize - ENTRY_HEADER_BYTES - 3;
        log.entry(KIND_OTHER, &vec![7; rest]);
        log.end += 3;
        log.entry_of_messages(2);
        assert_eq!(log.walk(u64::MAX), (7, log.end));
        assert_eq!(log.walk(log.end), (7, log.end));
    }

    #[test]
    fn a_walk_can_end_between_two_messages_of_an_entry() {
        let mut log = TestLog::new();
        log.entry_of_messages(3);
        let limit = (ENTRY_HEADER_BYTES + 2 * log.message(0).len()) as u64;
        assert_eq!(log.walk(limit), (2, limit));
    }

    #[test]
    fn a_walk_that_stops_too_early_says_why() {
        let stop_error = |bytes: &[u8]| {
            let mut log = TestLog::new();
            log.write(bytes);
            let mut reader = LogReader::new(&log.segments, 0, 500);
            reader.walk(&mut |_| Ok(true)).unwrap();
            assert_eq!(reader.position(), 0);
            reader.stop_error()
        };
        let mut corrupt = TestLog::new().message(0);
        corrupt[90] ^= 1;
        assert_matches!(stop_error(&corrupt), StoreError::RecordCorrupt { position: 0 });
        assert_matches!(
            stop_error(&[7; 8]),
            StoreError::UnrecognizedRecord { position: 0, magic: 0x0707_0707, .. }
        );
        assert_matches!(stop_error(&[0; 8]), StoreError::UnexpectedLogEnd { position: 0, expected: 500 });
        let short = [&8_u32.to_be_bytes()[..], &MAGIC_ENTRY.to_be_bytes()].concat();
        assert_matches!(
            stop_error(&short),
            StoreError::UnrecognizedRecord { magic: MAGIC_ENTRY, len: 8, .. }
        );
    }
}
