//! Recovery checkpoints spare startup from reading the whole log. Each segment has one, which indexes its durable entries, so a
//! start reads only what was written later.
//!
//! Invariant: a checkpoint describes only durable bytes, and is removed before any of them are truncated. Losing one
//! only slows a start. `repair::scrub` verifies the skipped entries soon after the start.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use disk::{Disk, DiskError, Segments, bak_path, create_and_sync_dir, read_file, replace_file};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::error::LogError;
use crate::storage::codec;
use crate::storage::entry_header::{ENTRY_HEADER_BYTES, EntryHeader, EntryId, EntryKind};
use crate::storage::index::{IndexPoints, POINT_INTERVAL_BYTES};
use crate::storage::log::LocalLog;
use crate::storage::recovery::{ScanCursor, ScanResult, header_at, scan_intact, skip_filler};

/// Checkpoints are saved when the log grew by this much: a start has to read about as much at most.
pub(crate) const CHECKPOINT_INTERVAL_BYTES: u64 = 64 * 1024 * 1024;

/// The step size of a verification whose caller then reads the same bytes, which must still be in the page cache.
const VERIFY_CHUNK_BYTES: u64 = 4 * 1024 * 1024;

/// The file with the position up to which a restore has verified the log, as decimal text. The first start removes it.
const VERIFIED_FILE: &str = "verified";

/// Describes a segment, up to where it was durable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecoveryCheckpoint {
    /// The segment's start position.
    pub(crate) segment: u64,
    /// The entry before the segment's first one, and its checksum.
    pub(crate) before: Option<(EntryId, u32)>,
    /// Index and position of some entries in rising order; the segment's first one is always among them.
    pub(crate) points: IndexPoints,
    /// Index and position of every membership entry.
    pub(crate) memberships: IndexPoints,
    /// The last entry that is described.
    pub(crate) last: EntryId,
    pub(crate) last_position: u64,
    pub(crate) last_crc: u32,
    /// The end of that entry.
    pub(crate) end: u64,
}

#[derive(Debug)]
pub(crate) struct RecoveryCheckpoints {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    /// How far each segment's checkpoint reaches. Locked while a file is written or removed, and during a truncation.
    saved_ends: Mutex<BTreeMap<u64, u64>>,
}

/// No checkpoint is saved while this is held.
pub(crate) struct SaveGuard<'a> {
    _guard: MutexGuard<'a, BTreeMap<u64, u64>>,
}

impl RecoveryCheckpoints {
    pub(crate) fn open(disk: Arc<dyn Disk>, directory: PathBuf) -> Result<Self, LogError> {
        create_and_sync_dir(&*disk, &directory)?;
        let mut saved_ends = BTreeMap::new();
        for entry in disk.list(&directory).map_err(|error| DiskError::io("list", &directory, error))? {
            if let Ok(segment) = entry.name.parse() {
                saved_ends.insert(segment, segment);
            }
        }
        Ok(Self { disk, directory, saved_ends: Mutex::new(saved_ends) })
    }

    /// Advances `scanned` past the checkpoints, as long as each continues the previous one and matches the log. Removes
    /// the others.
    pub(crate) fn advance(&self, segments: &Segments, scanned: &mut ScanResult) -> Result<(), LogError> {
        let mut saved_ends = self.saved_ends.lock();
        let mut unverified = std::mem::take(&mut *saved_ends);
        // The first entry may follow a segment's padding. `scanned.end` must not move until an entry is found.
        let start = skip_filler(segments, scanned.end)?;
        let mut segment = segments.segment_start(start);
        while let Some(checkpoint) = self.read(segment)
            && checkpoint.continues(scanned)
            && checkpoint.matches_log(segments)
        {
            unverified.remove(&segment);
            saved_ends.insert(segment, checkpoint.end);
            checkpoint.extend(scanned, start);
            segment += segments.segment_bytes();
        }
        for segment in unverified.into_keys() {
            tracing::debug!(segment, "a recovery checkpoint does not match the log and is removed");
            self.remove(segment)?;
        }
        Ok(())
    }

    /// Durably removes every checkpoint that reaches past `position`. None is saved until the returned guard is
    /// dropped.
    pub(crate) fn remove_from(&self, position: u64) -> Result<SaveGuard<'_>, LogError> {
        let mut saved_ends = self.saved_ends.lock();
        let removed: Vec<u64> =
            saved_ends.iter().filter(|(_, end)| **end > position).map(|(segment, _)| *segment).collect();
        for segment in &removed {
            self.remove(*segment)?;
            saved_ends.remove(segment);
        }
        if !removed.is_empty() {
            let synced = self.disk.sync_dir(&self.directory);
            synced.map_err(|error| DiskError::io("sync", &self.directory, error))?;
        }
        Ok(SaveGuard { _guard: saved_ends })
    }

    /// Removes all checkpoints of a stopped log, durably.
    pub(crate) fn remove_all(self) -> Result<(), LogError> {
        self.saved_ends.lock().values_mut().for_each(|end| *end = u64::MAX);
        self.remove_from(0).map(drop)
    }

    /// Saves the checkpoints of a stopped log, whose entries have just been verified.
    pub(crate) fn save_verified(&self, checkpoints: &[RecoveryCheckpoint]) -> Result<(), LogError> {
        checkpoints.iter().try_for_each(|checkpoint| self.write(checkpoint))?;
        let end = checkpoints.last().map_or(0, |last| last.end);
        Ok(replace_file(&*self.disk, &self.directory.join(VERIFIED_FILE), end.to_string().as_bytes())?)
    }

    /// The position up to which the log was verified since it last ran; 0 if it was not.
    fn take_verified(&self) -> u64 {
        let path = self.directory.join(VERIFIED_FILE);
        let text = read_file(&*self.disk, &path).ok().flatten().filter(|_| self.disk.remove(&path).is_ok());
        text.and_then(|text| String::from_utf8(text).ok()?.parse().ok()).unwrap_or(0)
    }

    fn write(&self, checkpoint: &RecoveryCheckpoint) -> Result<(), LogError> {
        let bytes = codec::encode_file("recovery checkpoint", checkpoint)?;
        Ok(replace_file(&*self.disk, &self.path(checkpoint.segment), &bytes)?)
    }

    fn remove(&self, segment: u64) -> Result<(), LogError> {
        let path = self.path(segment);
        for path in [bak_path(&path), path] {
            if self.disk.exists(&path) {
                self.disk.remove(&path).map_err(|error| DiskError::io("remove", &path, error))?;
            }
        }
        Ok(())
    }

    fn read(&self, segment: u64) -> Option<RecoveryCheckpoint> {
        let bytes = read_file(&*self.disk, &self.path(segment)).ok().flatten()?;
        let checkpoint = codec::decode_file::<RecoveryCheckpoint>("recovery checkpoint", &bytes);
        checkpoint.filter(|checkpoint| checkpoint.segment == segment)
    }

    fn path(&self, segment: u64) -> PathBuf {
        self.directory.join(format!("{segment:020}"))
    }
}

impl RecoveryCheckpoint {
    /// Starts a checkpoint with a segment's first entry, which follows `before`.
    pub(crate) fn new(segment: u64, before: ScanCursor, first: &EntryHeader) -> Self {
        let mut checkpoint = Self {
            segment,
            before: before.last.map(|last| (last, before.last_crc)),
            points: IndexPoints::new(),
            memberships: IndexPoints::new(),
            last: first.id,
            last_position: first.position,
            last_crc: first.crc,
            end: first.position,
        };
        checkpoint.add(first);
        checkpoint
    }

    pub(crate) fn add(&mut self, header: &EntryHeader) {
        let point = (header.id.index, header.position);
        if self.points.last().is_none_or(|(_, last)| header.position >= last + POINT_INTERVAL_BYTES) {
            self.points.push(point);
        }
        if header.kind == EntryKind::Membership {
            self.memberships.push(point);
        }
        self.last = header.id;
        self.last_position = header.position;
        self.last_crc = header.crc;
        self.end = ScanCursor::after(header).position;
    }

    /// Whether this checkpoint continues the entries that recovery has found so far.
    fn continues(&self, scanned: &ScanResult) -> bool {
        let is_newer = scanned.last.is_none_or(|last| last.index < self.last.index);
        let is_contiguous = match (scanned.first, scanned.last) {
            (None, None) => self.before.is_none(),
            // Entries up to `last` are purged; it may lie inside this segment.
            (None, Some(last)) => self.points.first().is_some_and(|(first, _)| *first <= last.index + 1),
            (Some(_), last) => last.map(|last| (last, scanned.last_crc)) == self.before,
        };
        is_contiguous && is_newer && self.end > scanned.end
    }

    /// Whether the log still holds the checkpoint's last entry. Startup checks every segment, so it uses `read_exact`, which does not read ahead.
    fn matches_log(&self, segments: &Segments) -> bool {
        let header = segments.read_exact(self.last_position, ENTRY_HEADER_BYTES);
        segments.end() >= self.end
            && header.ok().and_then(|bytes| EntryHeader::decode(&bytes)).is_some_and(|last| {
                last.id == self.last
                    && last.crc == self.last_crc
                    && last.position == self.last_position
                    && last.position + u64::from(last.total_bytes) == self.end
            })
    }

    /// Advances `scanned` past this checkpoint; `start` is the position of the log's first entry.
    fn extend(self, scanned: &mut ScanResult, start: u64) {
        let next = scanned.last.map_or(0, |last| last.index + 1);
        let is_first = scanned.first.is_none();
        let start = if is_first { (next, start) } else { self.points[0] };
        let later = self.points.into_iter().filter(|(index, _)| *index > start.0);
        let memberships = self.memberships.into_iter().filter(|(index, _)| *index >= start.0);
        scanned.index.restore(std::iter::once(start).chain(later), memberships);
        scanned.first.get_or_insert(start.0);
        scanned.last = Some(self.last);
        (scanned.last_crc, scanned.end) = (self.last_crc, self.end);
    }
}

/// The in-memory index of one segment, from which its checkpoint is built.
struct CheckpointDraft {
    segment: u64,
    /// Where the segment ends, or its durable part.
    limit: u64,
    points: IndexPoints,
    memberships: IndexPoints,
    /// Where the header scan starts: at or before the segment's first entry.
    start: u64,
    before: Option<(EntryId, u32)>,
}

impl LocalLog {
    /// Saves checkpoints for what became durable since the last time, and removes those of deleted segments. Reads only a few
    /// entry headers.
    pub(crate) fn save_checkpoints(&self) -> Result<(), LogError> {
        let segments = self.segments();
        let mut saved_ends = self.checkpoints.saved_ends.lock();
        while let Some((segment, _)) = saved_ends.first_key_value()
            && *segment < segments.start()
        {
            self.checkpoints.remove(*segment)?;
            saved_ends.pop_first();
        }
        let durable = self.flusher.synced();
        let first = segments.segment_start(self.tail.read().first_position.max(segments.start()));
        let mut segment = saved_ends.last_key_value().map_or(first, |(segment, _)| *segment);
        while segment <= durable {
            let end = segment + segments.segment_bytes();
            let checkpoint = self.draft(segment, durable.min(end)).map(|draft| draft.build(segments));
            if let Some(checkpoint) = checkpoint.transpose()?.flatten() {
                debug_assert!(checkpoint.end <= durable, "a checkpoint describes only durable bytes");
                self.checkpoints.write(&checkpoint)?;
                saved_ends.insert(segment, checkpoint.end);
            }
            segment = end;
        }
        Ok(())
    }

    /// Verifies the entries between two positions, which recovery skips where checkpoints cover them.
    pub(crate) fn verify_range(&self, from: u64, to: u64) -> Result<(), LogError> {
        self.verify_up_to(from, to, to).map(drop)
    }

    /// Like `verify_range`, for the first few megabytes. Returns the end of the last verified entry, or `to`.
    pub(crate) fn verify_next_chunk(&self, from: u64, to: u64) -> Result<u64, LogError> {
        Ok(self.verify_up_to(from, to.min(from + VERIFY_CHUNK_BYTES), to)?.min(to))
    }

    /// Returns where the scan stopped, at or after `limit`. Skips purged entries.
    fn verify_up_to(&self, from: u64, limit: u64, durable: u64) -> Result<u64, LogError> {
        let check = || {
            let end = scan_intact(self.segments(), self.cursor_before(from)?, limit)?;
            if end < limit {
                return Err(LogError::Corrupt { position: skip_filler(self.segments(), end)?, durable });
            }
            Ok(end)
        };
        self.drop_checkpoints_if_corrupt(check())
    }

    /// Verifies what openraft reads at startup, when it cannot wait for a repair: the entry `applied`, its membership
    /// entry, all later entries, and those of the search for term boundaries. The first start after a restore skips the
    /// later entries that the restore verified: it has no member to repair them from, and checks each as it applies it.
    pub(crate) fn verify_startup_entries(&self, applied: u64) -> Result<(), LogError> {
        let header = self.drop_checkpoints_if_corrupt(self.header(applied))?;
        self.drop_checkpoints_if_corrupt(self.members_at(applied))?;
        self.drop_checkpoints_if_corrupt(self.read_term_boundaries())?;
        let is_purged = self.purged().is_some_and(|purged| applied <= purged.index);
        let from = header.map(|header| header.position + u64::from(header.total_bytes));
        let from = from.or_else(|| is_purged.then(|| self.start_cursor().position));
        let verified = self.checkpoints.take_verified();
        let from = from.map(|from| from.max(verified));
        from.filter(|from| *from < self.end()).map_or(Ok(()), |from| self.verify_range(from, self.end()))
    }

    /// Reads the entries of a binary search for the changes of the leader. Source: openraft `LogIdList::get_key_log_ids`.
    fn read_term_boundaries(&self) -> Result<(), LogError> {
        let id = |index| {
            Ok::<_, LogError>(self.read(index..index + 1, usize::MAX, |entry| Ok(entry.header.id))?.pop())
        };
        let first = id(self.purged().map_or(0, |purged| purged.index + 1))?;
        let mut ranges: Vec<(EntryId, EntryId)> = first.zip(self.last()).into_iter().collect();
        while let Some((first, last)) = ranges.pop() {
            if first != (EntryId { index: first.index, ..last })
                && first.index + 1 < last.index
                && let Some(middle) = id(first.index.midpoint(last.index))?
            {
                ranges.extend([(first, middle), (middle, last)]);
            }
        }
        Ok(())
    }

    /// Passes `outcome` through, and removes all checkpoints if it reports corruption, so that the next start reads the
    /// corrupt entry. Which checkpoint covers it is unknown, because a corrupt entry does not say where the next one
    /// starts.
    pub(crate) fn drop_checkpoints_if_corrupt<T>(&self, outcome: Result<T, LogError>) -> Result<T, LogError> {
        if let Err(LogError::Corrupt { .. } | LogError::EntryChecksum { .. }) = outcome {
            // Save the watermark first: without the checkpoints, durable corruption could pass for a torn tail.
            self.durable_watermark.lock().write(&self.durable().to_be_bytes(), true)?;
            drop(self.checkpoints.remove_from(0)?);
        }
        outcome
    }

    /// The end of the last committed entry; or, if a header before it is corrupt, one byte past that header's position.
    pub(crate) fn committed_end(&self) -> u64 {
        match self.committed().map_or(Ok(None), |id| self.header(id.index)) {
            Ok(Some(last)) => ScanCursor::after(&last).position,
            Err(LogError::Corrupt { position, .. }) => position + 1,
            Ok(None) | Err(_) => self.start_cursor().position,
        }
    }

    /// The id, checksum and end of the entry before the one at `position`.
    fn cursor_before(&self, position: u64) -> Result<ScanCursor, LogError> {
        let mut start = self.start_cursor();
        let point = position.checked_sub(1).and_then(|before| self.tail.read().index.point_at(before));
        let mut headers =
            HeaderScanner { segments: self.segments(), position: start.position, limit: position };
        headers.position = point.map_or(headers.position, |(_, point)| point);
        while let Some(header) = headers.next()? {
            let end = header.position + u64::from(header.total_bytes);
            start = ScanCursor { last: Some(header.id), last_crc: header.crc, position: end };
        }
        Ok(start)
    }

    fn draft(&self, segment: u64, limit: u64) -> Option<CheckpointDraft> {
        let tail = self.tail.read();
        let limit = limit.min(tail.end);
        let (points, memberships) = tail.index.between(segment, limit);
        let point = segment.checked_sub(1).and_then(|position| tail.index.point_at(position));
        let (start, before) = match point {
            Some((_, position)) => (position, None),
            None => {
                tail.first?;
                (tail.first_position, tail.purged.map(|purged| (purged, tail.purged_crc)))
            }
        };
        Some(CheckpointDraft { segment, limit, points, memberships, start, before })
    }
}

impl CheckpointDraft {
    /// The checkpoint; `None` if no durable entry starts in the segment, or corruption hides the last one.
    fn build(self, segments: &Segments) -> Result<Option<RecoveryCheckpoint>, LogError> {
        let Self { segment, limit, points, memberships, start, mut before } = self;
        let mut headers = HeaderScanner { segments, position: start, limit };
        let first = loop {
            match headers.next()? {
                None => return Ok(None),
                Some(header) if header.position < segment => before = Some((header.id, header.crc)),
                Some(header) => break header,
            }
        };
        let mut last = first;
        headers.position =
            points.last().map_or(headers.position, |(_, position)| headers.position.max(*position));
        while let Some(header) = headers.next()? {
            last = header;
        }
        // A corrupt size can hide later entries. Recovery would then resume where no entry starts, which no member
        // could repair.
        let end = ScanCursor::after(&last).position;
        let is_last = skip_filler(segments, end)? >= limit
            || (limit == segment + segments.segment_bytes()
                && header_at(segments, limit)?.is_some_and(|next| next.id.index == last.id.index + 1));
        if !is_last
            && EntryHeader::check(&segments.read_best_effort(last.position, last.total_bytes as usize)?)
                .is_err()
        {
            return Ok(None);
        }
        let later = points.into_iter().filter(|(index, _)| *index > first.id.index);
        Ok(Some(RecoveryCheckpoint {
            segment,
            before,
            points: std::iter::once((first.id.index, first.position)).chain(later).collect(),
            memberships,
            last: last.id,
            last_position: last.position,
            last_crc: last.crc,
            end,
        }))
    }
}

/// Iterates over entry headers, as long as whole entries lie before the limit.
struct HeaderScanner<'a> {
    segments: &'a Segments,
    position: u64,
    limit: u64,
}

impl HeaderScanner<'_> {
    fn next(&mut self) -> Result<Option<EntryHeader>, LogError> {
        let position = skip_filler(self.segments, self.position)?;
        let header = header_at(self.segments, position)?;
        let header = header.filter(|header| {
            header.position == position && position + u64::from(header.total_bytes) <= self.limit
        });
        if let Some(header) = &header {
            self.position = position + u64::from(header.total_bytes);
        }
        Ok(header)
    }
}
