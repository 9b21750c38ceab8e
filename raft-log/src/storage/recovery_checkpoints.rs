//! Recovery checkpoints save a start from reading the whole log again. There is one for each segment: it says where entries
//! begin and how the last one ends, as far as the segment is durable. A start then reads only what was written later.
//!
//! Always true: a checkpoint describes durable bytes that do not change; it is removed before any of them are cut. Losing one
//! only makes a start slower. A start does not read the entries that checkpoints describe: `repair::scrub` does that soon after.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use disk::{Disk, DiskError, Segments, bak_path, read_whole, replace_file, take_directory};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::error::LogError;
use crate::storage::codec;
use crate::storage::entry_header::{ENTRY_HEADER_BYTES, EntryHeader, EntryId, EntryKind};
use crate::storage::index::{POINT_BYTES, Points};
use crate::storage::log::Log;
use crate::storage::recovery::{Recovered, Start, header_at, pass_sound, skip_filler};

/// Checkpoints are saved when the log grew by this much: a start has to read about as much at most.
pub(crate) const CHECKPOINT_INTERVAL_BYTES: u64 = 64 * 1024 * 1024;

/// A check reads so much at a time for a caller that then reads the same bytes. They must still be in the page cache.
const CHECK_STEP_BYTES: u64 = 4 * 1024 * 1024;

/// The file with the position up to which a restore has verified the log, as decimal text. The first start removes it.
const VERIFIED: &str = "verified";

/// Describes a segment, up to where it was durable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecoveryCheckpoint {
    /// Where the segment begins.
    pub(crate) segment: u64,
    /// The entry before the segment's first one, and its checksum.
    pub(crate) before: Option<(EntryId, u32)>,
    /// Index and position of some entries in rising order; the segment's first one is always among them.
    pub(crate) points: Points,
    /// Index and position of every membership entry.
    pub(crate) memberships: Points,
    /// The last entry that is described.
    pub(crate) last: EntryId,
    pub(crate) last_position: u64,
    pub(crate) last_crc: u32,
    /// Where it ends.
    pub(crate) end: u64,
}

/// The recovery checkpoints of a log.
#[derive(Debug)]
pub(crate) struct RecoveryCheckpoints {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    /// For each segment the position up to which its checkpoint describes it. Locked while a file is written or removed, and
    /// while the log is cut.
    kept: Mutex<BTreeMap<u64, u64>>,
}

/// No checkpoint is saved while this is held.
pub(crate) struct SaveGuard<'a> {
    _guard: MutexGuard<'a, BTreeMap<u64, u64>>,
}

impl RecoveryCheckpoints {
    /// Opens the directory.
    pub(crate) fn open(disk: Arc<dyn Disk>, directory: PathBuf) -> Result<Self, LogError> {
        take_directory(&*disk, &directory)?;
        let mut kept = BTreeMap::new();
        for entry in disk.list(&directory).map_err(|error| DiskError::io("list", &directory, error))? {
            if let Ok(segment) = entry.name.parse() {
                kept.insert(segment, segment);
            }
        }
        Ok(Self { disk, directory, kept: Mutex::new(kept) })
    }

    /// Moves recovery behind the entries that checkpoints describe, as long as each checkpoint continues the one before and
    /// agrees with the log. The others are removed.
    pub(crate) fn advance(&self, segments: &Segments, found: &mut Recovered) -> Result<(), LogError> {
        let mut kept = self.kept.lock();
        let mut unproven = std::mem::take(&mut *kept);
        // Where the first entry begins; the end stays where it is as long as there is none.
        let begin = skip_filler(segments, found.end)?;
        let mut segment = segments.segment_start(begin);
        while let Some(checkpoint) = self.read(segment)
            && checkpoint.continues(found)
            && checkpoint.agrees_with(segments)
        {
            unproven.remove(&segment);
            kept.insert(segment, checkpoint.end);
            checkpoint.extend(found, begin);
            segment += segments.segment_bytes();
        }
        for segment in unproven.into_keys() {
            tracing::debug!(segment, "a recovery checkpoint does not fit the log and is removed");
            self.remove(segment)?;
        }
        Ok(())
    }

    /// Removes, durably, every checkpoint that describes something behind `position`. None is saved until the returned guard is
    /// dropped.
    pub(crate) fn forget_from(&self, position: u64) -> Result<SaveGuard<'_>, LogError> {
        let mut kept = self.kept.lock();
        let gone: Vec<u64> =
            kept.iter().filter(|(_, end)| **end > position).map(|(segment, _)| *segment).collect();
        for segment in &gone {
            self.remove(*segment)?;
            kept.remove(segment);
        }
        if !gone.is_empty() {
            let synced = self.disk.sync_dir(&self.directory);
            synced.map_err(|error| DiskError::io("sync", &self.directory, error))?;
        }
        Ok(SaveGuard { _guard: kept })
    }

    /// Removes all checkpoints of a log that does not run, durably.
    pub(crate) fn forget_all(self) -> Result<(), LogError> {
        self.kept.lock().values_mut().for_each(|end| *end = u64::MAX);
        self.forget_from(0).map(drop)
    }

    /// Saves the checkpoints of a log that does not run, whose entries have just been verified.
    pub(crate) fn save_verified(&self, checkpoints: &[RecoveryCheckpoint]) -> Result<(), LogError> {
        checkpoints.iter().try_for_each(|checkpoint| self.write(checkpoint))?;
        let end = checkpoints.last().map_or(0, |last| last.end);
        Ok(replace_file(&*self.disk, &self.directory.join(VERIFIED), end.to_string().as_bytes())?)
    }

    /// The position up to which the log was verified since it last ran; 0 if it was not.
    fn take_verified(&self) -> u64 {
        let path = self.directory.join(VERIFIED);
        let text = read_whole(&*self.disk, &path).ok().flatten().filter(|_| self.disk.remove(&path).is_ok());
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
        let bytes = read_whole(&*self.disk, &self.path(segment)).ok().flatten()?;
        let checkpoint = codec::decode_file::<RecoveryCheckpoint>("recovery checkpoint", &bytes);
        checkpoint.filter(|checkpoint| checkpoint.segment == segment)
    }

    fn path(&self, segment: u64) -> PathBuf {
        self.directory.join(format!("{segment:020}"))
    }
}

impl RecoveryCheckpoint {
    /// Describes the first entry of a segment, to which a walk has come from `before`.
    pub(crate) fn begin(segment: u64, before: Start, first: &EntryHeader) -> Self {
        let mut checkpoint = Self {
            segment,
            before: before.last.map(|last| (last, before.last_crc)),
            points: Points::new(),
            memberships: Points::new(),
            last: first.id,
            last_position: first.position,
            last_crc: first.crc,
            end: first.position,
        };
        checkpoint.add(first);
        checkpoint
    }

    /// Describes the segment's next entry too.
    pub(crate) fn add(&mut self, header: &EntryHeader) {
        let point = (header.id.index, header.position);
        if self.points.last().is_none_or(|(_, last)| header.position >= last + POINT_BYTES) {
            self.points.push(point);
        }
        if header.kind == EntryKind::Membership {
            self.memberships.push(point);
        }
        self.last = header.id;
        self.last_position = header.position;
        self.last_crc = header.crc;
        self.end = Start::behind(header).position;
    }

    /// Whether it continues the entries that recovery has found so far.
    fn continues(&self, found: &Recovered) -> bool {
        let is_newer = found.last.is_none_or(|last| last.index < self.last.index);
        let begins = match (found.first, found.last) {
            (None, None) => self.before.is_none(),
            // Entries up to `found.last` are purged; that one may lie inside this segment.
            (None, Some(last)) => self.points.first().is_some_and(|(first, _)| *first <= last.index + 1),
            (Some(_), last) => last.map(|last| (last, found.last_crc)) == self.before,
        };
        begins && is_newer && self.end > found.end
    }

    /// Whether the log still holds the checkpoint's last entry. A start asks this for every segment, so the disk must not read ahead.
    fn agrees_with(&self, segments: &Segments) -> bool {
        let header = segments.read_exactly(self.last_position, ENTRY_HEADER_BYTES);
        segments.end() >= self.end
            && header.ok().and_then(|bytes| EntryHeader::decode(&bytes)).is_some_and(|found| {
                found.id == self.last
                    && found.crc == self.last_crc
                    && found.position == self.last_position
                    && found.position + u64::from(found.total) == self.end
            })
    }

    /// Moves recovery behind the entries of this checkpoint; `begin` is where the log's first entry lies.
    fn extend(self, found: &mut Recovered, begin: u64) {
        let next = found.last.map_or(0, |last| last.index + 1);
        let is_first = found.first.is_none();
        let begin = if is_first { (next, begin) } else { self.points[0] };
        let behind = self.points.into_iter().filter(|(index, _)| *index > begin.0);
        let memberships = self.memberships.into_iter().filter(|(index, _)| *index >= begin.0);
        found.index.restore(std::iter::once(begin).chain(behind), memberships);
        found.first.get_or_insert(begin.0);
        found.last = Some(self.last);
        (found.last_crc, found.end) = (self.last_crc, self.end);
    }
}

/// The index's content for a segment that gets a checkpoint.
struct Outline {
    segment: u64,
    /// Where the segment ends, or its durable part.
    limit: u64,
    points: Points,
    memberships: Points,
    /// Where to start walking: at the segment's first entry or at an earlier one; and the entry before.
    start: u64,
    before: Option<(EntryId, u32)>,
}

impl Log {
    /// Saves checkpoints for what became durable since the last time, and removes those of deleted segments. Reads only a few
    /// entry headers.
    pub(crate) fn save_checkpoints(&self) -> Result<(), LogError> {
        let segments = self.segments();
        let mut kept = self.checkpoints.kept.lock();
        while let Some((segment, _)) = kept.first_key_value()
            && *segment < segments.start()
        {
            self.checkpoints.remove(*segment)?;
            kept.pop_first();
        }
        let durable = self.flusher.synced();
        let first = segments.segment_start(self.tail.read().first_position.max(segments.start()));
        let mut segment = kept.last_key_value().map_or(first, |(segment, _)| *segment);
        while segment <= durable {
            let end = segment + segments.segment_bytes();
            let checkpoint =
                self.outline(segment, durable.min(end)).map(|outline| outline.describe(segments));
            if let Some(checkpoint) = checkpoint.transpose()?.flatten() {
                self.checkpoints.write(&checkpoint)?;
                kept.insert(segment, checkpoint.end);
            }
            segment = end;
        }
        Ok(())
    }

    /// Reads the entries from one position to another again, which a start leaves out where checkpoints describe them.
    pub(crate) fn check_again(&self, from: u64, to: u64) -> Result<(), LogError> {
        self.check_to(from, to, to).map(drop)
    }

    /// The same for the first few megabytes. Returns the position after them, at which an entry ends, or `to`.
    pub(crate) fn check_step(&self, from: u64, to: u64) -> Result<u64, LogError> {
        Ok(self.check_to(from, to.min(from + CHECK_STEP_BYTES), to)?.min(to))
    }

    /// Returns where the walk has stopped, at `limit` or after it. It skips what is purged.
    fn check_to(&self, from: u64, limit: u64, durable: u64) -> Result<u64, LogError> {
        let check = || {
            let end = pass_sound(self.segments(), self.before(from)?, limit)?;
            if end < limit {
                return Err(LogError::Damaged { position: skip_filler(self.segments(), end)?, durable });
            }
            Ok(end)
        };
        self.read_whole_after_damage(check())
    }

    /// Reads what openraft reads at a start, which cannot wait for a repair: the entry `applied`, the last one at or before it that changed
    /// the members, all behind it, and those that tell where terms begin. The first start after a restore leaves out the
    /// entries after `applied` that the restore has verified: it has no member to repair them from, and checks each as it applies it.
    pub(crate) fn check_applied(&self, applied: u64) -> Result<(), LogError> {
        let header = self.read_whole_after_damage(self.header(applied))?;
        self.read_whole_after_damage(self.members_at(applied))?;
        self.read_whole_after_damage(self.search_terms())?;
        let is_purged = self.purged().is_some_and(|purged| applied <= purged.index);
        let from = header.map(|header| header.position + u64::from(header.total));
        let from = from.or_else(|| is_purged.then(|| self.beginning().position));
        let verified = self.checkpoints.take_verified();
        let from = from.map(|from| from.max(verified));
        from.filter(|from| *from < self.end()).map_or(Ok(()), |from| self.check_again(from, self.end()))
    }

    /// Reads the entries of a binary search for the changes of the leader. Source: openraft `LogIdList::get_key_log_ids`.
    fn search_terms(&self) -> Result<(), LogError> {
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

    /// Returns `outcome`. If it is that an entry is damaged, all checkpoints are removed: one of them describes the entry, and the next
    /// start has to read it. Which one is unknown, because a damaged entry does not say where the next one begins.
    pub(crate) fn read_whole_after_damage<T>(&self, outcome: Result<T, LogError>) -> Result<T, LogError> {
        if let Err(LogError::Damaged { .. } | LogError::EntryChecksum { .. }) = outcome {
            // The checkpoints also said how far the log was durable. Nothing below may be taken for a torn end.
            self.durable_mark.lock().write(&self.durable().to_be_bytes(), true)?;
            drop(self.checkpoints.forget_from(0)?);
        }
        outcome
    }

    /// A position up to which the log is committed: the end of that entry, or if a header on the way to it is damaged, behind that
    /// header.
    pub(crate) fn committed_end(&self) -> u64 {
        match self.committed().map_or(Ok(None), |id| self.header(id.index)) {
            Ok(Some(last)) => Start::behind(&last).position,
            Err(LogError::Damaged { position, .. }) => position + 1,
            Ok(None) | Err(_) => self.beginning().position,
        }
    }

    /// The state of the log before the entry at `position`.
    fn before(&self, position: u64) -> Result<Start, LogError> {
        let mut start = self.beginning();
        let point = position.checked_sub(1).and_then(|before| self.tail.read().index.point_at(before));
        let mut headers = Headers { segments: self.segments(), position: start.position, limit: position };
        headers.position = point.map_or(headers.position, |(_, point)| point);
        while let Some(header) = headers.next()? {
            let end = header.position + u64::from(header.total);
            start = Start { last: Some(header.id), last_crc: header.crc, position: end };
        }
        Ok(start)
    }

    fn outline(&self, segment: u64, limit: u64) -> Option<Outline> {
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
        Some(Outline { segment, limit, points, memberships, start, before })
    }
}

impl Outline {
    /// The checkpoint; `None` when no durable entry begins in the segment, or damage hides the last one.
    fn describe(self, segments: &Segments) -> Result<Option<RecoveryCheckpoint>, LogError> {
        let Self { segment, limit, points, memberships, start, mut before } = self;
        let mut headers = Headers { segments, position: start, limit };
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
        // A damaged size can hide the entries after it. A start would then continue where no entry begins, and no member could repair
        // that position.
        let end = Start::behind(&last).position;
        let is_last = skip_filler(segments, end)? >= limit
            || (limit == segment + segments.segment_bytes()
                && header_at(segments, limit)?.is_some_and(|next| next.id.index == last.id.index + 1));
        if !is_last && EntryHeader::check(&segments.salvage(last.position, last.total as usize)?).is_err() {
            return Ok(None);
        }
        let behind = points.into_iter().filter(|(index, _)| *index > first.id.index);
        Ok(Some(RecoveryCheckpoint {
            segment,
            before,
            points: std::iter::once((first.id.index, first.position)).chain(behind).collect(),
            memberships,
            last: last.id,
            last_position: last.position,
            last_crc: last.crc,
            end,
        }))
    }
}

/// Walks from one entry header to the next, as long as whole entries lie before the limit.
struct Headers<'a> {
    segments: &'a Segments,
    position: u64,
    limit: u64,
}

impl Headers<'_> {
    fn next(&mut self) -> Result<Option<EntryHeader>, LogError> {
        let position = skip_filler(self.segments, self.position)?;
        let header = header_at(self.segments, position)?;
        let header = header
            .filter(|header| header.position == position && position + u64::from(header.total) <= self.limit);
        if let Some(header) = &header {
            self.position = position + u64::from(header.total);
        }
        Ok(header)
    }
}
