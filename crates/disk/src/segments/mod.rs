//! A log on disk: a directory of equally sized segment files, each named by its start offset in 20 digits, as in
//! RocketMQ. `store` uses it for the commit log, and `raft-log` for the replicated log.
//!
//! Invariants:
//! - The segments are contiguous, and each has its full size.
//! - A segment's directory entry is durable before its first byte is written.
//! - Bytes that a reader holds stay readable after their segment is dropped or repaired. Only corrupt bytes can change.
//! - Only one thread writes, which the log's owner ensures. Any thread may read or sync.

mod prefill;
mod prepend;
mod reads;
mod release;
mod rewrite;
mod salvage;

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use parking_lot::{Mutex, RwLock};

use crate::disk::{DirectoryEntry, Disk, DiskFile, DiskSpace, OpenMode};
use crate::error::DiskError;
pub use prepend::StagedSegment;
use release::DroppedSegments;
use rewrite::{DirtyRange, remove_unfinished_copies};
use salvage::RepairRequests;
pub(crate) use salvage::is_data_loss;
pub use salvage::salvage;

/// Digits of a segment's name. Source: RocketMQ 5.3.3 `UtilAll.offset2FileName`.
const NAME_DIGITS: usize = 20;

/// The one directory that a file system itself puts at the root of a volume.
const VOLUME_DIRECTORY: &str = "lost+found";

/// One segment, as retention sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentInfo {
    /// The position of its first byte.
    pub start: u64,
    /// The position after its last byte.
    pub end: u64,
    /// When it was last written.
    pub modified: SystemTime,
}

/// A directory of segments.
#[derive(Debug)]
pub struct Segments {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    segment_bytes: u64,
    /// Whether no Raft replica has another copy of these segments.
    is_only_copy: bool,
    segment_list: RwLock<SegmentList>,
    /// Held while segments are created or removed, so that `prepare_next` cannot race with `write_at` or `truncate`.
    /// Contains the path of a segment that could be neither completed nor removed.
    directory_lock: Mutex<Option<PathBuf>>,
    /// Held by the thread that repairs a segment.
    repair_lock: Mutex<()>,
    /// The range written while a repair copies a segment. Write-locked while the copy replaces the segment, because
    /// writes to the old file would then be lost.
    writes_during_copy: RwLock<Option<DirtyRange>>,
    /// Set after a failed sync. The kernel reports the error only once, and it is unknown what was persisted.
    is_sync_failed: AtomicBool,
    /// A position that the disk could not read; `u64::MAX` when there is none.
    unreadable: AtomicU64,
    repairs: Mutex<RepairRequests>,
    /// Unlinked segments that still take space. `None` unless a worker frees them in steps.
    dropped: Mutex<Option<DroppedSegments>>,
}

#[derive(Debug)]
struct SegmentList {
    /// The start of the first segment; in an empty log, the start of the next one.
    start: u64,
    files: VecDeque<Arc<Segment>>,
}

/// One file, opened when it is first used.
#[derive(Debug)]
struct Segment {
    path: PathBuf,
    file: OnceLock<Arc<dyn DiskFile>>,
}

impl Segments {
    /// Opens, or creates, the directory of a log that can be repaired from another copy. A short last segment is
    /// extended to its full size.
    pub fn open(disk: Arc<dyn Disk>, directory: PathBuf, segment_bytes: u64) -> Result<Self, DiskError> {
        Self::open_inner(disk, directory, segment_bytes, false)
    }

    /// Like [`Self::open`], for a log without another copy. A short, non-empty last segment is an error and stays
    /// untouched: it is corrupt, or belongs to a log with smaller segments.
    pub fn open_only_copy(
        disk: Arc<dyn Disk>,
        directory: PathBuf,
        segment_bytes: u64,
    ) -> Result<Self, DiskError> {
        Self::open_inner(disk, directory, segment_bytes, true)
    }

    fn open_inner(
        disk: Arc<dyn Disk>,
        directory: PathBuf,
        segment_bytes: u64,
        is_only_copy: bool,
    ) -> Result<Self, DiskError> {
        assert!(segment_bytes > 0, "a segment has at least one byte");
        disk.create_dir_all(&directory).map_err(|error| DiskError::io("create", &directory, error))?;
        let mut entries = disk.list(&directory).map_err(|error| DiskError::io("list", &directory, error))?;
        remove_unfinished_copies(&*disk, &directory, &mut entries)?;
        for entry in entries.iter().filter(|entry| entry.bytes != segment_bytes) {
            crate::reject_dangling_link(&*disk, &directory.join(&entry.name))?;
        }
        let listed = check_entries(&directory, entries, segment_bytes)?;
        let start = listed.first().map_or(0, |(start, _)| *start);
        let mut files: VecDeque<_> =
            listed.iter().map(|(start, _)| Arc::new(Segment::new(&directory, *start))).collect();
        if let (Some(last), Some((_, bytes))) = (files.back(), listed.last())
            && *bytes < segment_bytes
        {
            if is_only_copy && !last.is_unwritten(&*disk)? {
                let path = last.path.clone();
                return Err(DiskError::SegmentSize { path, bytes: *bytes, segment_bytes });
            }
            // A crash occurred between creating and preallocating the file.
            match last.preallocate(&*disk, segment_bytes) {
                // The disk is full. Remove the unwritten file; it is recreated when needed.
                Err(error) if error.is_full() && last.is_unwritten(&*disk)? => {
                    tracing::warn!(path = %last.path.display(), "the disk is full; removing an incomplete segment");
                    disk.remove(&last.path).map_err(|error| DiskError::io("remove", &last.path, error))?;
                    files.pop_back();
                }
                allocated => allocated?,
            }
        }
        // After a failed sync, the directory may list entries that are not on the disk.
        disk.sync_dir(&directory).map_err(|error| DiskError::io("sync", &directory, error))?;
        let list = RwLock::new(SegmentList { start, files });
        Ok(Self {
            disk,
            directory,
            segment_bytes,
            is_only_copy,
            segment_list: list,
            directory_lock: Mutex::default(),
            repair_lock: Mutex::default(),
            writes_during_copy: RwLock::default(),
            is_sync_failed: AtomicBool::new(false),
            unreadable: AtomicU64::new(u64::MAX),
            repairs: Mutex::default(),
            dropped: Mutex::default(),
        })
    }

    /// The directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The size of each segment.
    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// Whether no replica has the bytes of these segments, so that they cannot be repaired.
    pub fn is_only_copy(&self) -> bool {
        self.is_only_copy
    }

    /// The position of the first retained byte.
    pub fn start(&self) -> u64 {
        self.segment_list.read().start
    }

    /// The end of the last segment file, written or not; equal to `start` when there is none.
    pub fn end(&self) -> u64 {
        let list = self.segment_list.read();
        list.start + list.files.len() as u64 * self.segment_bytes
    }

    /// The start of the segment that holds, or will hold, `position`.
    pub fn segment_start(&self, position: u64) -> u64 {
        position - position % self.segment_bytes
    }

    /// The segments, oldest first, with the times of their last writes.
    pub fn list(&self) -> Result<Vec<SegmentInfo>, DiskError> {
        let (first, paths): (u64, Vec<PathBuf>) = {
            let list = self.segment_list.read();
            (list.start, list.files.iter().map(|segment| segment.path.clone()).collect())
        };
        let mut infos = Vec::with_capacity(paths.len());
        for (index, path) in paths.iter().enumerate() {
            let start = first + index as u64 * self.segment_bytes;
            match self.disk.metadata(path) {
                Ok(entry) => {
                    infos.push(SegmentInfo {
                        start,
                        end: start + self.segment_bytes,
                        modified: entry.modified,
                    });
                }
                // Dropped by another thread since.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(DiskError::io("stat", path, error)),
            }
        }
        Ok(infos)
    }

    /// Writes slices back to back inside one segment. Creates the next segment when `position` is where it begins. An empty
    /// log accepts any position; its first segment then starts at the segment boundary below.
    pub fn write_at(&self, position: u64, slices: &[IoSlice<'_>]) -> Result<(), DiskError> {
        let len: u64 = slices.iter().map(|slice| slice.len() as u64).sum();
        if position % self.segment_bytes + len > self.segment_bytes {
            return Err(self.out_of_range(position, len));
        }
        let mut writes_during_copy = self.writes_during_copy.read();
        let segment = match self.segment_at(position) {
            Some(segment) => segment,
            None => {
                // Avoid a deadlock: a repair takes `directory_lock`, and then waits for this lock.
                drop(writes_during_copy);
                self.create_segment(self.segment_start(position))?;
                writes_during_copy = self.writes_during_copy.read();
                self.segment_at(position).ok_or_else(|| self.out_of_range(position, len))?
            }
        };
        if let Some(dirty) = &*writes_during_copy {
            dirty.record(position, len);
        }
        let written = segment.file(&*self.disk)?.write_vectored_at(position % self.segment_bytes, slices);
        written.map_err(|error| DiskError::io("write", &segment.path, error))
    }

    /// Makes `from..to` durable. May run concurrently with `write_at`, and skips dropped segments. After one failure
    /// all syncs fail, on every thread.
    pub fn sync(&self, from: u64, to: u64) -> Result<(), DiskError> {
        if self.is_sync_failed.load(Ordering::Acquire) {
            return Err(DiskError::FlushFailed);
        }
        let mut start = self.segment_start(from).max(self.start());
        while start < to {
            if let Some(segment) = self.segment_at(start) {
                self.sync_segment(&segment)?;
            }
            start += self.segment_bytes;
        }
        // Another thread's sync may have consumed the error for these bytes.
        if self.is_sync_failed.load(Ordering::Acquire) { Err(DiskError::FlushFailed) } else { Ok(()) }
    }

    /// Truncates the log at `position`, durably: unlinks later segments, newest first, then zeroes the rest of this
    /// one. A crash in between can leave stale bytes after `position`, but never a later segment.
    pub fn truncate(&self, position: u64) -> Result<(), DiskError> {
        let _directory_lock = self.directory_lock.lock();
        self.truncate_locked(position)
    }

    fn truncate_locked(&self, position: u64) -> Result<(), DiskError> {
        debug_assert!(self.directory_lock.is_locked(), "segments are removed under the directory lock");
        if position < self.start() {
            return Err(self.out_of_range(position, 0));
        }
        let mut removed = false;
        while self.end() > position && self.end() - self.segment_bytes >= position {
            let Some(last) = self.segment_list.write().files.pop_back() else { break };
            self.disk.remove(&last.path).map_err(|error| DiskError::io("remove", &last.path, error))?;
            removed = true;
        }
        if removed {
            self.sync_directory()?;
        }
        let at = position % self.segment_bytes;
        if at > 0
            && let Some(segment) = self.segment_at(position)
        {
            let file = segment.file(&*self.disk)?;
            if let Some(dirty) = &*self.writes_during_copy.read() {
                dirty.record(position, self.segment_bytes - at);
            }
            file.zero(at, self.segment_bytes - at)
                .map_err(|error| DiskError::io("zero", &segment.path, error))?;
            self.sync_segment(&segment)?;
        }
        Ok(())
    }

    /// Unlinks every segment, newest first, durably; the next write may begin anywhere.
    pub fn clear(&self) -> Result<(), DiskError> {
        // Another thread may create the first segment of an empty log meanwhile, and the log then begins there.
        let _directory_lock = self.directory_lock.lock();
        self.truncate_locked(self.start())
    }

    /// Creates the segment after the one that holds `position`, so that the writer does not wait for it; callable from
    /// any thread.
    pub fn prepare_next(&self, position: u64) -> Result<(), DiskError> {
        let next = self.segment_start(position) + self.segment_bytes;
        if self.end() == next && !self.segment_list.read().files.is_empty() {
            self.create_segment(next)
        } else {
            Ok(())
        }
    }

    /// Creates the segments for `from..to`, so that a write there cannot hit a full disk. They must continue the
    /// existing segments. Callable from any thread.
    pub fn reserve(&self, from: u64, to: u64) -> Result<(), DiskError> {
        let mut start = self.segment_start(from);
        while start < to {
            self.create_segment(start)?;
            start += self.segment_bytes;
        }
        Ok(())
    }

    /// Creates the segment that begins at `start`, unless the log has it. Any other file of that name belongs to another log, and
    /// is an error.
    fn create_segment(&self, start: u64) -> Result<(), DiskError> {
        debug_assert!(start.is_multiple_of(self.segment_bytes), "a segment starts at a multiple of its size");
        let mut unfinished = self.directory_lock.lock();
        let (is_empty, end) = (self.segment_list.read().files.is_empty(), self.end());
        if !is_empty && self.start() <= start && start < end {
            return Ok(());
        }
        if !is_empty && start != end {
            return Err(self.out_of_range(start, 0));
        }
        // Retry removing the file that an earlier failed attempt left behind.
        unfinished.take_if(|path| self.disk.remove(path).is_ok() || !self.disk.exists(path));
        self.check_free_space()?;
        let mut segment = Segment::new(&self.directory, start);
        let created = self.disk.open(&segment.path, OpenMode::CreateNew);
        segment.file = created.map_err(|error| DiskError::io("create", &segment.path, error))?.into();
        let allocated = segment.preallocate(&*self.disk, self.segment_bytes);
        // Without the directory sync a crash can lose the whole file, although its bytes were synced and acknowledged.
        if let Err(error) = allocated.and_then(|()| self.sync_directory()) {
            // Free the space; the segment is created again later.
            *unfinished = self.disk.remove(&segment.path).is_err().then_some(segment.path);
            return Err(error);
        }
        let mut list = self.segment_list.write();
        if is_empty {
            list.start = start;
        }
        debug_assert_eq!(
            list.start + list.files.len() as u64 * self.segment_bytes,
            start,
            "the segments are contiguous"
        );
        list.files.push_back(Arc::new(segment));
        Ok(())
    }

    /// Fails if another segment does not fit. A failing allocation would briefly take all free space from the disk's
    /// other files.
    fn check_free_space(&self) -> Result<(), DiskError> {
        // Some file systems do not report their size.
        let is_too_small = |space: DiskSpace| space.total > 0 && space.available < self.segment_bytes;
        let is_full = || self.disk.space(&self.directory).is_ok_and(is_too_small);
        if is_full() {
            self.free_dropped_segments_now();
            if is_full() {
                return Err(DiskError::io("allocate", &self.directory, io::ErrorKind::StorageFull.into()));
            }
        }
        Ok(())
    }

    fn sync_segment(&self, segment: &Segment) -> Result<(), DiskError> {
        segment.file(&*self.disk)?.sync_data().map_err(|error| {
            self.is_sync_failed.store(true, Ordering::Release);
            DiskError::io("sync", &segment.path, error)
        })
    }

    fn sync_directory(&self) -> Result<(), DiskError> {
        self.disk.sync_dir(&self.directory).map_err(|error| DiskError::io("sync", &self.directory, error))
    }

    fn segment_at(&self, position: u64) -> Option<Arc<Segment>> {
        self.find(&self.segment_list.read(), position).cloned()
    }

    fn find<'a>(&self, list: &'a SegmentList, position: u64) -> Option<&'a Arc<Segment>> {
        let index = position.checked_sub(list.start)? / self.segment_bytes;
        list.files.get(usize::try_from(index).ok()?)
    }

    fn out_of_range(&self, position: u64, len: u64) -> DiskError {
        DiskError::OutOfRange { position, len, start: self.start(), end: self.end() }
    }
}

impl Segment {
    fn new(directory: &Path, start: u64) -> Self {
        Self { path: directory.join(format!("{start:0NAME_DIGITS$}")), file: OnceLock::new() }
    }

    fn file(&self, disk: &dyn Disk) -> Result<&Arc<dyn DiskFile>, DiskError> {
        if let Some(file) = self.file.get() {
            return Ok(file);
        }
        let file = disk
            .open(&self.path, OpenMode::Write)
            .map_err(|error| DiskError::io("open", &self.path, error))?;
        Ok(self.file.get_or_init(|| file))
    }

    /// Whether nothing was ever written to the segment: a written one never starts with eight zeros.
    fn is_unwritten(&self, disk: &dyn Disk) -> Result<bool, DiskError> {
        let mut head = [0; 8];
        let read = self.file(disk)?.read_at(0, &mut head);
        read.map_err(|error| DiskError::io("read", &self.path, error))?;
        Ok(head == [0; 8])
    }

    fn preallocate(&self, disk: &dyn Disk, segment_bytes: u64) -> Result<(), DiskError> {
        let file = self.file(disk)?;
        file.allocate(segment_bytes).map_err(|error| DiskError::io("allocate", &self.path, error))?;
        file.sync_data().map_err(|error| DiskError::io("sync", &self.path, error))
    }
}

/// Validates a directory listing, and returns `(start, bytes)` of its contiguous segments.
fn check_entries(
    directory: &Path,
    entries: Vec<DirectoryEntry>,
    segment_bytes: u64,
) -> Result<Vec<(u64, u64)>, DiskError> {
    let mut listed: Vec<(u64, u64)> = Vec::with_capacity(entries.len());
    for entry in entries {
        if entry.is_directory && entry.name == VOLUME_DIRECTORY {
            continue;
        }
        let start = parse_name(&entry.name).filter(|start| !entry.is_directory && start % segment_bytes == 0);
        let Some(start) = start else {
            let directory = directory.to_path_buf();
            return Err(DiskError::ForeignFile { directory, name: entry.name, segment_bytes });
        };
        listed.push((start, entry.bytes));
    }
    listed.sort_unstable();
    for pair in listed.windows(2) {
        let (missing, next) = (pair[0].0 + segment_bytes, pair[1].0);
        if missing != next {
            return Err(DiskError::SegmentGap { directory: directory.to_path_buf(), missing, next });
        }
    }
    let last = listed.len().saturating_sub(1);
    for (index, (start, bytes)) in listed.iter().enumerate() {
        if *bytes > segment_bytes || (*bytes < segment_bytes && index != last) {
            let path = directory.join(format!("{start:0NAME_DIGITS$}"));
            return Err(DiskError::SegmentSize { path, bytes: *bytes, segment_bytes });
        }
    }
    Ok(listed)
}

fn parse_name(name: &str) -> Option<u64> {
    let is_decimal = name.len() == NAME_DIGITS && name.bytes().all(|byte| byte.is_ascii_digit());
    if is_decimal { name.parse().ok() } else { None }
}
