//! Rewrites bytes after a failed sync, and repairs corrupt bytes with data from another replica.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use super::salvage::read_skipping_unreadable;
use super::{Segment, Segments, parse_name};
use crate::disk::{DirectoryEntry, Disk, DiskFile, OpenMode};
use crate::error::DiskError;

/// The extension of a repaired copy that has not replaced its segment yet.
pub(super) const REPAIRED_EXTENSION: &str = "repaired";

const COPY_BYTES: usize = 1 << 20;

/// The smallest range that covers all writes made while a segment is copied.
#[derive(Debug)]
pub(super) struct DirtyRange {
    from: AtomicU64,
    to: AtomicU64,
}

impl DirtyRange {
    fn empty() -> Self {
        Self { from: AtomicU64::new(u64::MAX), to: AtomicU64::new(0) }
    }

    pub(super) fn record(&self, position: u64, len: u64) {
        self.from.fetch_min(position, Ordering::Relaxed);
        self.to.fetch_max(position + len, Ordering::Relaxed);
    }

    fn range(&self) -> Range<u64> {
        self.from.load(Ordering::Relaxed)..self.to.load(Ordering::Relaxed)
    }
}

impl Segments {
    /// Rewrites and syncs `from..to`. Crash recovery does this for everything that may not be on the disk, because
    /// Linux marks pages as clean after a failed sync: a later sync succeeds, the next process reads the pages, and a
    /// power cut loses them.
    pub fn rewrite(&self, from: u64, to: u64) -> Result<(), DiskError> {
        let mut start = self.segment_start(from).max(self.start());
        while start < to {
            if let Some(segment) = self.segment_at(start) {
                let end = start + self.segment_bytes;
                let failed = |error| DiskError::io("write again", &segment.path, error);
                let file = segment.file(&*self.disk)?;
                let range = from.max(start) - start..to.min(end) - start;
                // Also rewrite the last byte, to persist the file size, which the failed sync may have lost.
                for range in [range, self.segment_bytes - 1..self.segment_bytes] {
                    // Unreadable bytes stay as they are until a repair replaces them.
                    read_skipping_unreadable(&**file, range, &mut |at, bytes| file.write_at(at, bytes))
                        .map_err(failed)?;
                }
                self.sync_segment(&segment)?;
            }
            start += self.segment_bytes;
        }
        Ok(())
    }

    /// Durably replaces corrupt bytes with `bytes`. A patched copy replaces the segment, so that bytes which readers
    /// hold do not change.
    pub fn repair(&self, position: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.repair_ranges(&[(position, bytes)])
    }

    /// Like [`Self::repair`], for several ranges of one segment. They must cover all its unreadable bytes.
    pub fn repair_ranges(&self, parts: &[(u64, &[u8])]) -> Result<(), DiskError> {
        let _repair_lock = self.repair_lock.lock();
        let Some((position, _)) = parts.first() else { return Ok(()) };
        let start = self.segment_start(*position);
        let segment = self.segment_at(start).ok_or_else(|| self.out_of_range(start, 0))?;
        for (position, bytes) in parts {
            let len = bytes.len() as u64;
            if *position < start || position + len > start + self.segment_bytes {
                return Err(self.out_of_range(*position, len));
            }
        }
        *self.writes_during_copy.write() = Some(DirtyRange::empty());
        let path = segment.path.with_extension(REPAIRED_EXTENSION);
        let replaced = self
            .create_patched_copy(&segment, &path, start, parts)
            .and_then(|copy| self.replace(&segment, &path, start, copy));
        *self.writes_during_copy.write() = None;
        if replaced.is_err() && self.disk.exists(&path) {
            // Free the space of the copy. The next repair creates it again.
            let _ = self.disk.remove(&path);
        }
        match replaced {
            Err(error) if error.is_full() => self.overwrite(&segment, start, parts),
            replaced => replaced,
        }
    }

    /// Repairs a segment in place, if a copy does not fit on the disk. Only corrupt bytes change, and readers reject
    /// those.
    fn overwrite(&self, segment: &Segment, start: u64, parts: &[(u64, &[u8])]) -> Result<(), DiskError> {
        let file = segment.file(&*self.disk)?;
        let written = parts.iter().try_for_each(|(position, bytes)| file.write_at(position - start, bytes));
        written.map_err(|error| DiskError::io("repair", &segment.path, error))?;
        self.sync_segment(segment)?;
        self.unreadable_ranges(start).map(drop)
    }

    /// Copies a segment and patches in `parts`. The writer continues meanwhile.
    fn create_patched_copy(
        &self,
        segment: &Segment,
        path: &Path,
        start: u64,
        parts: &[(u64, &[u8])],
    ) -> Result<Arc<dyn DiskFile>, DiskError> {
        let failed = |error| DiskError::io("repair", path, error);
        if self.disk.exists(path) {
            self.disk.remove(path).map_err(failed)?;
        }
        // Check first: a failing allocation briefly fills the disk, which could make retention delete messages.
        if self.disk.space(&segment.path).map_err(failed)?.available < self.segment_bytes {
            return Err(failed(std::io::ErrorKind::StorageFull.into()));
        }
        let copy = self.disk.open(path, OpenMode::CreateNew).map_err(failed)?;
        copy.allocate(self.segment_bytes).map_err(failed)?;
        let old = segment.file(&*self.disk)?;
        let write = &mut |at, bytes: &[u8]| write_unless_zeros(&*copy, at, bytes);
        let lost = read_skipping_unreadable(&**old, 0..self.segment_bytes, write).map_err(failed)?;
        if let Some(lost) = lost.iter().find(|lost| !is_covered(start + lost.start..start + lost.end, parts))
        {
            let error = DiskError::io("read", &segment.path, rustix::io::Errno::IO.into());
            return Err(self.record_read_error(start + lost.start, error));
        }
        for (position, bytes) in parts {
            copy.write_at(position - start, bytes).map_err(failed)?;
        }
        copy.sync_data().map_err(failed)?;
        Ok(copy)
    }

    /// Replaces the segment by the copy, with the bytes that were written to the segment meanwhile.
    fn replace(
        &self,
        segment: &Arc<Segment>,
        path: &Path,
        start: u64,
        copy: Arc<dyn DiskFile>,
    ) -> Result<(), DiskError> {
        let failed = |error| DiskError::io("repair", path, error);
        let _directory_lock = self.directory_lock.lock();
        let writes_during_copy = self.writes_during_copy.write();
        if self.segment_at(start).is_none_or(|current| !Arc::ptr_eq(&current, segment)) {
            // The segment was dropped or truncated away meanwhile.
            return Err(self.out_of_range(start, 0));
        }
        let written = writes_during_copy.as_ref().map_or(0..0, DirtyRange::range);
        let (from, to) = (written.start.max(start), written.end.min(start + self.segment_bytes));
        if from < to {
            let old = segment.file(&*self.disk)?;
            copy_changes(&**old, &*copy, from - start..to - start).map_err(failed)?;
            copy.sync_data().map_err(failed)?;
        }
        self.disk.rename(path, &segment.path).map_err(failed)?;
        {
            let mut list = self.segment_list.write();
            let index = (start - list.start) / self.segment_bytes;
            let repaired = Segment { path: segment.path.clone(), file: OnceLock::from(copy) };
            list.files[index as usize] = Arc::new(repaired);
        }
        self.clear_unreadable(start);
        self.sync_directory()
    }
}

/// Skips a write of zeros, which a new file already holds.
fn write_unless_zeros(copy: &dyn DiskFile, at: u64, bytes: &[u8]) -> io::Result<()> {
    if bytes.iter().all(|byte| *byte == 0) { Ok(()) } else { copy.write_at(at, bytes) }
}

fn is_covered(mut range: Range<u64>, parts: &[(u64, &[u8])]) -> bool {
    while range.start < range.end {
        let ranges = parts.iter().map(|(position, bytes)| *position..position + bytes.len() as u64);
        let Some(part) = ranges.into_iter().find(|part| part.contains(&range.start)) else { return false };
        range.start = part.end;
    }
    true
}

/// Writes to `copy` the bytes of a range in which it differs from `old`.
fn copy_changes(old: &dyn DiskFile, copy: &dyn DiskFile, range: Range<u64>) -> io::Result<()> {
    let (mut source, mut target) = (vec![0; COPY_BYTES], vec![0; COPY_BYTES]);
    let mut at = range.start;
    while at < range.end {
        let count = COPY_BYTES.min((range.end - at) as usize);
        let (source, target) = (&mut source[..count], &mut target[..count]);
        old.read_at(at, source)?;
        copy.read_at(at, target)?;
        if source != target {
            copy.write_at(at, source)?;
        }
        at += count as u64;
    }
    Ok(())
}

/// Removes repaired copies and staged segments that a crash left behind.
pub(super) fn remove_unfinished_copies(
    disk: &dyn Disk,
    directory: &Path,
    entries: &mut Vec<DirectoryEntry>,
) -> Result<(), DiskError> {
    let is_unfinished = |entry: &DirectoryEntry| {
        let name = entry.name.strip_suffix(REPAIRED_EXTENSION).and_then(|name| name.strip_suffix('.'));
        name.is_some_and(|name| parse_name(name).is_some())
    };
    for entry in entries.extract_if(.., |entry| is_unfinished(entry)) {
        let path = directory.join(entry.name);
        disk.remove(&path).map_err(|error| DiskError::io("remove", &path, error))?;
    }
    Ok(())
}
