//! Plans an append: gives each entry its position and header, then writes neighbouring entries with one system call.
//!
//! The leader's records go from the proposers' buffers to the file without a copy. A follower writes entries as the leader sent
//! them, after it checked that they continue its log byte for byte.

use std::io::IoSlice;
use std::ops::Range;

use bytes::Bytes;
use disk::{Bug, Segments, planted};

use crate::error::LogError;
use crate::storage::batch::SharedBatch;
use crate::storage::codec;
use crate::storage::entry::{EntryContent, NewEntry};
use crate::storage::entry_header::{
    ENTRY_HEADER_BYTES, EntryHeader, EntryId, EntryKind, FILLER_BYTES, entry_position, filler,
};
use crate::storage::log::LogTail;
use crate::storage::recovery::ScanCursor;
use crate::storage::stamper::OffsetStamper;

#[derive(Debug)]
pub(crate) struct AppendPlan {
    segment_bytes: u64,
    start: u64,
    end: u64,
    last: Option<EntryId>,
    last_crc: u32,
    /// The store timestamp of entries proposed here: the leader's clock, even if it was set back.
    timestamp: u64,
    /// How far that clock may be behind. Added to the headers' timestamps, so that no entry expires early.
    clock_uncertainty_ms: u64,
    entries: Vec<PlannedEntry>,
}

#[derive(Debug)]
struct PlannedEntry {
    id: EntryId,
    position: u64,
    is_membership: bool,
    /// The header, unless `parts` starts with it.
    header: Option<[u8; ENTRY_HEADER_BYTES]>,
    parts: Vec<Bytes>,
}

impl AppendPlan {
    pub(crate) fn after(log_end: ScanCursor, segment_bytes: u64, unix_ms: i64) -> Self {
        Self {
            segment_bytes,
            start: log_end.position,
            end: log_end.position,
            last: log_end.last,
            last_crc: log_end.last_crc,
            timestamp: u64::try_from(unix_ms).unwrap_or(0),
            clock_uncertainty_ms: 0,
            entries: Vec::new(),
        }
    }

    /// Adds an entry. A local proposal is encoded and gets its offsets from `stamper`; a leader's entry is checked.
    pub(crate) fn add(&mut self, entry: NewEntry, stamper: &mut dyn OffsetStamper) -> Result<(), LogError> {
        let id = entry.id;
        self.clock_uncertainty_ms = stamper.clock_uncertainty_ms();
        match entry.content {
            EntryContent::Stored(bytes) => {
                stamper.reset();
                self.add_stored(id, bytes)
            }
            EntryContent::Blank => {
                stamper.reset();
                self.add_body(id, EntryKind::Blank, Vec::new(), 0);
                Ok(())
            }
            EntryContent::Members(members) => {
                let body = codec::encode("members", &members)?;
                self.add_body(id, EntryKind::Membership, vec![body.into()], 1);
                Ok(())
            }
            EntryContent::Proposed(batch) => {
                self.add_proposed(id, &batch, stamper);
                Ok(())
            }
        }
    }

    /// The positions that the append takes.
    pub(crate) fn span(&self) -> Range<u64> {
        self.start..self.end
    }

    /// The index of the first entry; 0 without any.
    pub(crate) fn first_index(&self) -> u64 {
        self.entries.first().map_or(0, |first| first.id.index)
    }

    /// Where the log ends after the append.
    pub(crate) fn end(&self) -> ScanCursor {
        ScanCursor { last: self.last, last_crc: self.last_crc, position: self.end }
    }

    pub(crate) fn write(&self, segments: &Segments) -> Result<(), LogError> {
        let mut end = self.start;
        let mut run: Vec<IoSlice<'_>> = Vec::with_capacity(self.entries.len() * 2);
        let mut run_start = end;
        for planned in &self.entries {
            if planned.position != end || end.is_multiple_of(self.segment_bytes) {
                debug_assert!(
                    planned.position.is_multiple_of(self.segment_bytes),
                    "an entry follows the previous one directly, or starts a segment"
                );
                write_run(segments, run_start, &mut run)?;
                let left = planned.position - end;
                if left > 0 {
                    // Pad the rest of the segment.
                    let words = filler(left);
                    segments
                        .write_at(end, &[IoSlice::new(&words[..left.min(FILLER_BYTES as u64) as usize])])?;
                }
                run_start = planned.position;
            }
            end = planned.position + planned.total_bytes();
            run.extend(planned.header.iter().map(|header| IoSlice::new(header)));
            run.extend(planned.parts.iter().map(|part| IoSlice::new(part)));
        }
        write_run(segments, run_start, &mut run)
    }

    /// Makes the written entries the tail of the log.
    pub(crate) fn commit(self, tail: &mut LogTail) {
        debug_assert_eq!(self.start, tail.end, "appends reach the log in the order of their plans");
        for planned in &self.entries {
            tail.index.push(planned.id.index, planned.position, planned.is_membership);
            tail.first.get_or_insert(planned.id.index);
        }
        (tail.end, tail.last, tail.last_crc) = (self.end, self.last, self.last_crc);
    }

    fn add_proposed(&mut self, id: EntryId, batch: &SharedBatch, stamper: &mut dyn OffsetStamper) {
        let (bytes, count) = {
            let cell = batch.state.lock();
            (cell.batch.bytes(), cell.batch.count())
        };
        let position = entry_position(self.end, (ENTRY_HEADER_BYTES + bytes) as u64, self.segment_bytes);
        let body_position = position + ENTRY_HEADER_BYTES as u64;
        let timestamp = self.timestamp;
        if batch.kind == EntryKind::Records {
            stamper.stamp(id.term, body_position, timestamp, &mut batch.state.lock().batch);
            let stamped = batch.state.lock().batch.bytes();
            let stamped_position =
                entry_position(self.end, (ENTRY_HEADER_BYTES + stamped) as u64, self.segment_bytes);
            assert!(
                stamped <= bytes && stamped_position == position,
                "stamping must neither enlarge nor move an entry"
            );
        }
        let records = batch.take_records(id, body_position, timestamp);
        if planted(Bug::AckBeforeQuorum) {
            batch.completions().complete();
        }
        self.add_body(id, batch.kind, records, count);
    }

    fn add_body(&mut self, id: EntryId, kind: EntryKind, parts: Vec<Bytes>, count: u32) {
        let body: usize = parts.iter().map(Bytes::len).sum();
        let position = entry_position(self.end, (ENTRY_HEADER_BYTES + body) as u64, self.segment_bytes);
        let (timestamp, previous_crc) =
            (self.timestamp.saturating_add(self.clock_uncertainty_ms), self.last_crc);
        let mut header =
            EntryHeader { total_bytes: 0, crc: 0, kind, id, position, count, previous_crc, timestamp };
        let encoded = header.encode(parts.iter().map(|part| part.as_ref()));
        self.push(&header, Some(encoded), parts);
    }

    fn add_stored(&mut self, id: EntryId, bytes: Bytes) -> Result<(), LogError> {
        let Some(header) = EntryHeader::decode(&bytes) else { return Err(LogError::EntryUnreadable) };
        let index = id.index;
        let expect = |what, found: u64, expected: u64| {
            if found == expected { Ok(()) } else { Err(LogError::Diverged { index, what, found, expected }) }
        };
        expect("index", header.id.index, index)?;
        expect("size", header.total_bytes.into(), bytes.len() as u64)?;
        expect(
            "position",
            header.position,
            entry_position(self.end, header.total_bytes.into(), self.segment_bytes),
        )?;
        if let Some(last) = self.last {
            expect("index", index, last.index + 1)?;
            expect("the previous entry's checksum", header.previous_crc.into(), self.last_crc.into())?;
        }
        self.push(&header, None, vec![bytes]);
        Ok(())
    }

    fn push(&mut self, header: &EntryHeader, encoded: Option<[u8; ENTRY_HEADER_BYTES]>, parts: Vec<Bytes>) {
        let (id, position) = (header.id, header.position);
        let is_membership = header.kind == EntryKind::Membership;
        self.entries.push(PlannedEntry { id, position, is_membership, header: encoded, parts });
        self.end = position + u64::from(header.total_bytes);
        (self.last, self.last_crc) = (Some(id), header.crc);
    }
}

impl PlannedEntry {
    fn total_bytes(&self) -> u64 {
        let header = if self.header.is_some() { ENTRY_HEADER_BYTES } else { 0 };
        header as u64 + self.parts.iter().map(|part| part.len() as u64).sum::<u64>()
    }
}

fn write_run(segments: &Segments, start: u64, run: &mut Vec<IoSlice<'_>>) -> Result<(), LogError> {
    if !run.is_empty() {
        segments.write_at(start, run)?;
        run.clear();
    }
    Ok(())
}
