//! Implements `--salvage`: discards corrupt entries of which this log has the last copy.
//!
//! Blank entries replace them, with the same indexes, and with the checksum that the next intact entry links to. So
//! every other entry keeps its bytes, every message its position, and any release can copy the log. A member of the old
//! group may still have the real entries, so a salvaged log must start a new group.

use std::ops::Range;
use std::sync::Arc;

use disk::{Disk, Segments};

use crate::config::RaftLogConfig;
use crate::error::LogError;
use crate::repair::stopped_log::StoppedLog;
use crate::storage::entry_header::{ENTRY_HEADER_BYTES, EntryHeader, EntryId, EntryKind, FILLER_BYTES};
use crate::storage::log::write_raw;
use crate::storage::recovery::{ScanCursor, header_at};

/// A corrupt range of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostRange {
    /// The range's positions.
    pub positions: Range<u64>,
    /// The indexes of its entries; `None` at the end of the log, where their number is unknown.
    pub indexes: Option<Range<u64>>,
}

/// A salvage plan for a stopped log.
#[derive(Debug)]
pub struct Salvage<'a> {
    log: StoppedLog<'a>,
    gaps: Vec<Gap>,
    /// The corrupt tail, and whether it is more than a torn write.
    end: Option<(Range<u64>, bool)>,
}

/// Corruption between two intact entries.
#[derive(Debug)]
struct Gap {
    before: ScanCursor,
    /// The cursor required after the gap: the last lost entry, as far as known, and its checksum.
    after: ScanCursor,
    indexes: Range<u64>,
    timestamp: u64,
}

impl<'a> Salvage<'a> {
    /// Reads the whole log, and changes nothing. `None` if there is no log.
    pub fn plan(
        config: &'a RaftLogConfig,
        disk: &'a Arc<dyn Disk>,
        segments: &Arc<Segments>,
    ) -> Result<Option<Self>, LogError> {
        let Some(mut log) = StoppedLog::open(config, disk, segments)? else { return Ok(None) };
        let corruption = log.find_corruption()?;
        let durable_end = corruption
            .filter(|corruption| corruption.is_durable || corruption.is_committed)
            .map(|corruption| corruption.known_log_end);
        let (scanner, first_entry) = (log.scanner.clone(), log.manifest.start_cursor());
        let (mut cursor, mut gaps) = (ScanCursor::at(segments.start().min(first_entry.position)), Vec::new());
        while cursor.position < first_entry.position {
            cursor = scanner.skip_intact(cursor, first_entry.position)?;
            if cursor.position < first_entry.position {
                let next = scanner.find_entry(cursor.position + 1, first_entry.position)?;
                let after = next.map_or(first_entry, |next| cursor_before(&next));
                // Classic records, stored without Raft, lie before entry 0. Readers skip corruption among them.
                let is_classic = cursor.last.is_none()
                    && header_at(segments, cursor.position)?.is_none()
                    && (after.last.is_none() || cursor.position > segments.start());
                if is_classic {
                    cursor = ScanCursor::at(after.position.min(scanner.segment_end(cursor.position)));
                } else {
                    // Where nothing precedes the gap, the number of its entries is unknown, and does not matter.
                    let bytes = after.position - segments.segment_start(cursor.position);
                    let first = next_index(after).saturating_sub(bytes.div_ceil(segments.segment_bytes()));
                    let first = cursor.last.map_or(first, |_| next_index(cursor));
                    let timestamp = next.map_or(0, |next| next.timestamp);
                    gaps.extend(Gap::between(cursor, first, after, timestamp, segments));
                    cursor = after;
                }
            }
        }
        cursor = first_entry;
        loop {
            cursor = scanner.skip_intact(cursor, u64::MAX)?;
            let is_end = cursor.position >= log.scanned.end && corruption.is_none();
            let mut next = if is_end { None } else { scanner.find_entry(cursor.position + 1, u64::MAX)? };
            let gap = loop {
                let Some(entry) = next else { break None };
                match Gap::between(
                    cursor,
                    next_index(cursor),
                    cursor_before(&entry),
                    entry.timestamp,
                    segments,
                ) {
                    Some(gap) => break Some(gap),
                    None => next = scanner.find_entry(entry.position + 1, u64::MAX)?,
                }
            };
            let Some(gap) = gap else { break };
            cursor = gap.after;
            gaps.push(gap);
        }
        let durable_end = durable_end.unwrap_or(0).max(log.scanned.end);
        let is_in_doubt = corruption.is_some_and(|corruption| corruption.position == cursor.position);
        let is_lost = cursor.position < durable_end;
        let end =
            (is_lost || is_in_doubt).then(|| (cursor.position..durable_end.max(cursor.position), is_lost));
        Ok(Some(Self { log, gaps, end }))
    }

    /// The ranges that are discarded. A corrupt filler (the padding at a segment's end) loses nothing.
    pub fn lost(&self) -> Vec<LostRange> {
        let gaps = self.gaps.iter().filter(|gap| !gap.indexes.is_empty());
        let gaps = gaps.map(|gap| LostRange {
            positions: gap.before.position..gap.after.position,
            indexes: Some(gap.indexes.clone()),
        });
        let end = self.end.iter().filter(|(_, is_lost)| *is_lost);
        gaps.chain(end.map(|(positions, _)| LostRange { positions: positions.clone(), indexes: None }))
            .collect()
    }

    /// Whether the log starts with classic records that no snapshot covers, so that a replay cannot rebuild the metadata.
    pub fn needs_broker_state_file(&self) -> Result<bool, LogError> {
        Ok(self.log.manifest.prefix_end > 0 && self.log.snapshots()?.current().is_none())
    }

    /// Discards nothing. The next start reads the whole log, and repairs it from the other members.
    pub fn leave_to_repair(self) -> Result<(), LogError> {
        self.log.remove_checkpoints()
    }

    /// Changes the log, durably. After a crash, plan again.
    pub fn apply(self) -> Result<(), LogError> {
        if self.gaps.is_empty() && self.end.is_none() {
            return Ok(());
        }
        self.log.remove_checkpoints()?;
        // Keep the id of the snapshot's last entry: a log without it would be reset.
        let snapshot_last = self.log.snapshots()?.current().and_then(|snapshot| snapshot.last);
        self.gaps.iter().try_for_each(|gap| self.fill(gap, snapshot_last))?;
        self.end.as_ref().map_or(Ok(()), |(positions, _)| self.log.truncate(positions.start))
    }

    fn fill(&self, gap: &Gap, known: Option<EntryId>) -> Result<(), LogError> {
        let (scanner, segments) = (&self.log.scanner, &self.log.scanner.segments);
        let mut cursor = gap.before;
        let leader = cursor.last.unwrap_or(EntryId { term: 0, node: 0, index: 0 });
        let close_segment = |cursor: ScanCursor| {
            let filler = scanner.filler(cursor);
            let mut bytes = vec![0; (filler.next.position - cursor.position) as usize];
            bytes.iter_mut().zip(&filler.bytes).for_each(|(byte, word)| *byte = *word);
            write_raw(segments, cursor.position, &bytes)
        };
        let starts = segments.segment_start(cursor.position)..gap.after.position;
        starts
            .step_by(segments.segment_bytes() as usize)
            .try_for_each(|start| self.log.make_readable(start))?;
        for (index, slot) in gap.indexes.clone().zip(gap.slots(segments).unwrap_or_default()) {
            if cursor.position < slot.start {
                close_segment(cursor)?;
            }
            let id = known.filter(|known| known.index == index);
            let id = id.unwrap_or_else(|| EntryId { index, ..cursor.last.unwrap_or(leader) });
            let (position, previous_crc, timestamp) = (slot.start, cursor.last_crc, gap.timestamp);
            let kind = EntryKind::Blank;
            let mut header =
                EntryHeader { total_bytes: 0, crc: 0, kind, id, position, count: 0, previous_crc, timestamp };
            let body = vec![0; (slot.end - slot.start) as usize - ENTRY_HEADER_BYTES];
            if index + 1 == gap.indexes.end {
                header.count = count_with_crc(header, &body, gap.after.last_crc);
            }
            let head = header.encode([&body[..]].into_iter());
            write_raw(segments, position, &[&head[..], &body].concat())?;
            cursor = ScanCursor::after(&header);
        }
        if cursor.position < gap.after.position {
            close_segment(cursor)?;
        }
        Ok(segments.sync(gap.before.position, gap.after.position)?)
    }
}

/// The cursor before an entry. The previous entry's real term may be earlier.
fn cursor_before(entry: &EntryHeader) -> ScanCursor {
    let last = entry.id.index.checked_sub(1).map(|index| EntryId { index, ..entry.id });
    ScanCursor { last, last_crc: entry.previous_crc, position: entry.position }
}

fn next_index(cursor: ScanCursor) -> u64 {
    cursor.last.map_or(0, |last| last.index + 1)
}

impl Gap {
    /// `None` if no entries from the index `first` on can link `before` to `after`.
    fn between(
        before: ScanCursor,
        first: u64,
        after: ScanCursor,
        timestamp: u64,
        segments: &Segments,
    ) -> Option<Self> {
        let end = next_index(after);
        let gap = Self { before, after, indexes: first..end, timestamp };
        let is_linked = first < end || (first == end && before.last_crc == after.last_crc);
        (is_linked && before.last <= after.last && gap.slots(segments).is_some()).then_some(gap)
    }

    /// The ranges of the blank entries. Each segment gets at least one, and they are of about one size, so that none is too large
    /// to be replicated.
    fn slots(&self, segments: &Segments) -> Option<Vec<Range<u64>>> {
        let (count, header_bytes) = (self.indexes.end - self.indexes.start, ENTRY_HEADER_BYTES as u64);
        // One span per segment: its start, its length, and its number of entries.
        let (mut spans, mut at) = (Vec::new(), self.before.position);
        while at < self.after.position {
            let end = segments.segment_start(at) + segments.segment_bytes();
            let span_end =
                if end <= self.after.position { end - FILLER_BYTES as u64 } else { self.after.position };
            spans.push((at, span_end.saturating_sub(at), 1));
            at = end;
        }
        // The first segment may have had only its filler left.
        let is_closed = at <= self.after.position || spans.len() > 1;
        if is_closed
            && spans.first().is_some_and(|(_, len, _)| *len < header_bytes || count < spans.len() as u64)
        {
            spans.remove(0);
        }
        if count > (self.after.position - self.before.position) / header_bytes {
            return None;
        }
        for _ in 0..count.checked_sub(spans.len() as u64)? {
            spans.iter_mut().max_by_key(|(_, len, count)| len / (count + 1))?.2 += 1;
        }
        let slots = spans.iter().flat_map(|&(start, len, count)| {
            (0..count).map(move |nth| start + len * nth / count..start + len * (nth + 1) / count)
        });
        Some(slots.collect::<Vec<_>>())
            .filter(|slots| slots.iter().all(|slot| slot.end - slot.start >= header_bytes))
    }
}

/// Finds the `count`, unused in a blank entry, that gives the entry this checksum. A CRC is linear, and 32 consecutive
/// bits reach every value.
fn count_with_crc(header: EntryHeader, body: &[u8], crc: u32) -> u32 {
    let crc_with = |count| {
        let mut header = EntryHeader { count, ..header };
        header.encode([body].into_iter());
        header.crc
    };
    let base = crc_with(0);
    // Gaussian elimination over pairs of a change of the checksum and the count that causes it.
    let reduce = |basis: &[(u32, u32)], pair: (u32, u32)| {
        basis.iter().fold(pair, |pair, row| pair.min((pair.0 ^ row.0, pair.1 ^ row.1)))
    };
    let mut basis = Vec::new();
    for count in (0..32).map(|bit| 1 << bit) {
        basis.push(reduce(&basis, (crc_with(count) ^ base, count)));
    }
    let (remainder, count) = reduce(&basis, (crc ^ base, 0));
    debug_assert!(remainder == 0, "the 32 bits of the count reach every checksum");
    count
}
