//! The files of one consume queue: sparse, equally sized, and named by their first byte's offset in the queue. They
//! hold a 20-byte *unit* ([`ConsumeQueueUnit`]) for each queue offset.
//!
//! Invariant: the files are contiguous and have their full size. At most one per queue stays open, within a store-wide
//! limit. A new file's name is durable only after `sync`; until then its units can be rebuilt from the log. A queue
//! keeps its file size when the configured size changes.

mod listing;
mod unit_reader;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use disk::{Disk, DiskError, DiskFile, OpenMode};
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;

use super::open_files::OpenFiles;
use super::unit::{ConsumeQueueUnit, UNIT_BYTES};
use crate::error::StoreError;

const UNIT: usize = UNIT_BYTES as usize;
/// Units per write when filling or zeroing.
const CHUNK_UNITS: u64 = 4096;
/// Up to this many units are read without an allocation.
const STACK_UNITS: usize = 64;

#[derive(Debug)]
pub(crate) struct QueueFiles {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    /// The configured size, until `load` finds files of another one.
    file_bytes: AtomicU64,
    open_files: Arc<OpenFiles>,
    state: Mutex<Inner>,
    /// Set by every use, cleared by the sweep that closes unused files.
    is_used: AtomicBool,
    /// Whether reading a file has failed with data loss.
    pub(super) is_unreadable: AtomicBool,
}

#[derive(Debug, Default)]
struct Inner {
    /// The byte at which the first file begins.
    start: u64,
    count: u64,
    /// The open file, and the byte at which it starts.
    handle: Option<(u64, Arc<dyn DiskFile>)>,
    /// Files written since the last sync.
    unsynced: SmallVec<u64, 2>,
    /// A file whose tail was zeroed after a crash and not synced since. Startup relies on it only after a clean stop.
    zeroed_file: Option<u64>,
    /// A file was created or removed since the directory was last synced.
    are_file_names_unsynced: bool,
    /// The directory entries of the queue and its topic are not durable yet.
    is_directory_unsynced: bool,
    is_directory_created: bool,
}

impl QueueFiles {
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        directory: PathBuf,
        file_bytes: u64,
        open_files: Arc<OpenFiles>,
    ) -> Self {
        Self {
            disk,
            directory,
            file_bytes: AtomicU64::new(file_bytes),
            open_files,
            state: Mutex::default(),
            is_used: AtomicBool::new(false),
            is_unreadable: AtomicBool::new(false),
        }
    }

    /// Lists the files. A directory that does not exist has none.
    pub(crate) fn load(&self) -> Result<(), StoreError> {
        let list = match self.disk.list(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            list => list.map_err(|error| DiskError::io("list", &self.directory, error))?,
        };
        let files = listing::files(&self.directory, &list);
        let file_bytes = listing::detect_file_size(&files, self.file_bytes())
            .ok_or_else(|| StoreError::QueueCorrupt { path: self.directory.clone() })?;
        self.file_bytes.store(file_bytes, Ordering::Relaxed);
        let mut state = self.state.lock();
        state.is_directory_created = true;
        state.start = files.first().map_or(0, |file| file.start);
        state.count = files.len() as u64;
        // A crash interrupted the file's creation, or the file size has grown.
        if let Some(last) = files.last().filter(|last| last.bytes < file_bytes) {
            let file = self.open(last.start, OpenMode::Write)?;
            file.set_len(file_bytes)
                .map_err(|error| DiskError::io("extend", &self.path(last.start), error))?;
        }
        Ok(())
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        self.file_bytes.load(Ordering::Relaxed)
    }

    /// The first unit that a file could hold, and the unit after the last.
    pub(crate) fn offset_span(&self) -> (u64, u64) {
        let state = self.state.lock();
        (state.start / UNIT_BYTES, (state.start + state.count * self.file_bytes()) / UNIT_BYTES)
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(crate) fn file_units(&self) -> u64 {
        self.file_bytes() / UNIT_BYTES
    }

    /// Reads up to `count` units from unit `from` on; fewer when a file ends.
    pub(crate) fn read(
        &self,
        from: u64,
        count: usize,
        out: &mut Vec<ConsumeQueueUnit>,
    ) -> Result<(), StoreError> {
        let position = from * UNIT_BYTES;
        let start = position - position % self.file_bytes();
        let count = count.min(((start + self.file_bytes() - position) / UNIT_BYTES) as usize);
        let mut small = [0; STACK_UNITS * UNIT];
        let mut large = Vec::new();
        let buffer = if count <= STACK_UNITS {
            &mut small[..count * UNIT]
        } else {
            large.resize(count * UNIT, 0);
            large.as_mut_slice()
        };
        let file = self.file(start)?;
        let read = file.read_at(position - start, buffer).map_err(|error| self.read_error(start, error))?;
        out.extend(buffer[..read].as_chunks::<UNIT>().0.iter().map(ConsumeQueueUnit::decode));
        Ok(())
    }

    /// Writes units from queue offset `from` on, creating files as needed. If the queue starts inside its first file, the
    /// earlier offsets are filled with holes (units without a message).
    pub(crate) fn write(&self, from: u64, units: &[ConsumeQueueUnit]) -> Result<(), StoreError> {
        let mut from = from;
        let mut units = units;
        while !units.is_empty() {
            let start = self.file_start(from);
            let left = self.file_units() - from % self.file_units();
            let (chunk, rest) = units.split_at(units.len().min(left as usize));
            self.ensure_file(start, from)?;
            self.write_in_file(start, from, chunk)?;
            from += chunk.len() as u64;
            units = rest;
        }
        Ok(())
    }

    /// Makes what was written durable.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        let (unsynced, are_file_names_unsynced, is_directory_unsynced) = {
            let mut state = self.state.lock();
            let names = std::mem::take(&mut state.are_file_names_unsynced);
            (std::mem::take(&mut state.unsynced), names, std::mem::take(&mut state.is_directory_unsynced))
        };
        for start in unsynced {
            self.sync_file(start)?;
        }
        // A new directory needs three syncs: the queue's directory, the topic's, and `consumequeue`.
        let changed = if is_directory_unsynced { 3 } else { usize::from(are_file_names_unsynced) };
        for directory in self.directory.ancestors().take(changed) {
            self.disk.sync_dir(directory).map_err(|error| DiskError::io("sync", directory, error))?;
        }
        Ok(())
    }

    /// Marks the files as synced; the caller is about to sync everything written so far.
    pub(crate) fn mark_synced(&self) {
        let mut state = self.state.lock();
        state.unsynced.clear();
        (state.zeroed_file, state.are_file_names_unsynced, state.is_directory_unsynced) =
            (None, false, false);
    }

    /// Syncs the file that `truncate_torn` zeroed, because the startup after a clean stop trusts the files.
    pub(crate) fn sync_zeroed_units(&self) -> Result<(), StoreError> {
        let zeroed_file = self.state.lock().zeroed_file.take();
        zeroed_file.map_or(Ok(()), |start| self.sync_file(start))
    }

    pub(crate) fn has_unsynced_zeroing(&self) -> bool {
        self.state.lock().zeroed_file.is_some()
    }

    fn sync_file(&self, start: u64) -> Result<(), StoreError> {
        if self.has_file(start) {
            let file = self.file(start)?;
            file.sync_data().map_err(|error| DiskError::io("sync", &self.path(start), error))?;
        }
        Ok(())
    }

    /// Whether something was written since the last sync.
    pub(crate) fn is_unsynced(&self) -> bool {
        let state = self.state.lock();
        !state.unsynced.is_empty() || state.are_file_names_unsynced
    }

    /// Discards the units from `end` on: removes later files and zeroes the rest of this one. Assumes that written
    /// units are contiguous.
    pub(crate) fn truncate(&self, end: u64) -> Result<(), StoreError> {
        self.drop_after(end)?;
        let (first, limit) = self.offset_span();
        let mut at = end.max(first);
        let mut units = Vec::new();
        // Start with a small read: usually there is nothing to zero.
        let mut count = STACK_UNITS;
        while at < limit {
            units.clear();
            self.read(at, count, &mut units)?;
            count = CHUNK_UNITS as usize;
            let written = units.iter().take_while(|unit| !unit.is_unwritten()).count() as u64;
            if written == 0 {
                break;
            }
            self.fill(at, at + written, ConsumeQueueUnit::UNWRITTEN)?;
            at += written;
        }
        Ok(())
    }

    /// Like `truncate`, but after a crash: a power cut may have persisted later units and lost earlier ones.
    pub(crate) fn truncate_torn(&self, end: u64) -> Result<(), StoreError> {
        self.drop_after(end)?;
        let (first, limit) = self.offset_span();
        let end = end.max(first);
        if end == limit {
            return Ok(());
        }
        let start = self.file_start(end);
        self.state.lock().zeroed_file = Some(start);
        let file = self.file(start)?;
        // Truncate and re-extend the file, which needs no read and keeps it sparse. `load` extends a file that a
        // crash left short.
        for bytes in [end * UNIT_BYTES - start, self.file_bytes()] {
            file.set_len(bytes).map_err(|error| DiskError::io("truncate", &self.path(start), error))?;
        }
        Ok(())
    }

    /// Removes the files that end at or before unit `unit`, except the last.
    pub(crate) fn drop_before(&self, unit: u64) -> Result<usize, StoreError> {
        let mut dropped = 0;
        loop {
            let mut state = self.state.lock();
            if state.count < 2 || state.start + self.file_bytes() > unit * UNIT_BYTES {
                return Ok(dropped);
            }
            let start = state.start;
            state.start += self.file_bytes();
            self.drop_file(state, start)?;
            dropped += 1;
        }
    }

    /// Replaces these files with those of a rebuilt queue, one rename each.
    pub(crate) fn replace_with(&self, rebuilt: &Self) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        if state.handle.take().is_some() {
            self.open_files.release();
        }
        let failed = |error| DiskError::io("replace", &self.directory, error);
        self.disk.create_dir_all(&self.directory).map_err(failed)?;
        let names = |directory: &Path| -> io::Result<Vec<String>> {
            let names = self.disk.list(directory)?.into_iter().map(|entry| entry.name);
            Ok(names.filter(|name| listing::parse_name(name).is_some()).collect())
        };
        let new_names =
            if self.disk.exists(&rebuilt.directory) { names(&rebuilt.directory) } else { Ok(Vec::new()) };
        let new_names = new_names.map_err(failed)?;
        for name in &new_names {
            self.disk.rename(&rebuilt.directory.join(name), &self.directory.join(name)).map_err(failed)?;
        }
        for name in names(&self.directory).map_err(failed)?.iter().filter(|name| !new_names.contains(name)) {
            self.disk.remove(&self.directory.join(name)).map_err(failed)?;
        }
        self.disk.sync_dir(&self.directory).map_err(failed)?;
        let (start, count) = {
            let rebuilt = rebuilt.state.lock();
            (rebuilt.start, rebuilt.count)
        };
        *state = Inner { start, count, is_directory_created: true, ..Inner::default() };
        Ok(())
    }

    pub(crate) fn sync_parent(&self) -> Result<(), StoreError> {
        let parent = self.directory.parent().unwrap_or(&self.directory);
        Ok(self.disk.sync_dir(parent).map_err(|error| DiskError::io("sync", parent, error))?)
    }

    /// Like `remove_all`, but also if `load` was never called.
    pub(crate) fn force_remove_all(&self) -> Result<(), StoreError> {
        self.state.lock().is_directory_created = true;
        self.remove_all()
    }

    /// Removes the directory with all files.
    pub(crate) fn remove_all(&self) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        let is_created = state.is_directory_created;
        if state.handle.is_some() {
            self.open_files.release();
        }
        *state = Inner::default();
        if is_created && self.disk.exists(&self.directory) {
            let removed = self.disk.remove_dir_all(&self.directory);
            removed.map_err(|error| DiskError::io("remove", &self.directory, error))?;
        }
        Ok(())
    }

    /// Closes the open file and stops tracking the files, without deleting them.
    pub(crate) fn detach(&self) {
        if std::mem::take(&mut *self.state.lock()).handle.is_some() {
            self.open_files.release();
        }
    }

    /// Closes the open file unless it was used since the last call.
    pub(crate) fn close_unused(&self) {
        if self.is_used.swap(false, Ordering::Relaxed) {
            return;
        }
        let mut state = self.state.lock();
        if state.handle.take().is_some() {
            self.open_files.release();
        }
    }

    /// Removes the files that hold no unit before `end`; a queue that starts at offset 0 keeps its first file.
    fn drop_after(&self, end: u64) -> Result<(), StoreError> {
        let end_byte = end * UNIT_BYTES;
        loop {
            let state = self.state.lock();
            let last = state.start + state.count.saturating_sub(1) * self.file_bytes();
            let is_needed = last < end_byte || (last == 0 && end == 0);
            if state.count == 0 || is_needed {
                return Ok(());
            }
            self.drop_file(state, last)?;
        }
    }

    /// Removes the first or the last file.
    fn drop_file(&self, mut state: MutexGuard<'_, Inner>, start: u64) -> Result<(), StoreError> {
        state.count -= 1;
        state.unsynced.retain(|unsynced| *unsynced != start);
        state.are_file_names_unsynced = true;
        self.drop_handle(&mut state, start);
        drop(state);
        self.remove(start)
    }

    fn write_in_file(&self, start: u64, from: u64, units: &[ConsumeQueueUnit]) -> Result<(), StoreError> {
        debug_assert!(
            (from + units.len() as u64) * UNIT_BYTES <= start + self.file_bytes(),
            "a write stays within one file"
        );
        let mut bytes = Vec::with_capacity(units.len() * UNIT);
        for unit in units {
            bytes.extend_from_slice(&unit.encode());
        }
        self.mark_unsynced(start);
        let file = self.file(start)?;
        file.write_at(from * UNIT_BYTES - start, &bytes)
            .map_err(|error| DiskError::io("write", &self.path(start), error))?;
        Ok(())
    }

    fn mark_unsynced(&self, start: u64) {
        let mut state = self.state.lock();
        if !state.unsynced.contains(&start) {
            state.unsynced.push(start);
        }
    }

    /// Writes `unit` to all offsets in `from..to`, which lie in one file.
    fn fill(&self, from: u64, to: u64, unit: ConsumeQueueUnit) -> Result<(), StoreError> {
        let mut at = from;
        while at < to {
            let count = (to - at).min(CHUNK_UNITS);
            let start = self.file_start(at);
            self.write_in_file(start, at, &vec![unit; count as usize])?;
            at += count;
        }
        Ok(())
    }

    /// Creates the file at byte `start` unless it exists. The queue's first file is prefilled up to offset `from`.
    fn ensure_file(&self, start: u64, from: u64) -> Result<(), StoreError> {
        if self.has_file(start) {
            return Ok(());
        }
        self.create_file(start)?;
        let is_first = self.state.lock().count == 0;
        if is_first {
            // Prefill before counting the file, so that a retry after a full disk starts over.
            self.fill(start / UNIT_BYTES, from, ConsumeQueueUnit::HOLE)?;
        }
        let mut state = self.state.lock();
        assert!(
            is_first || state.start + state.count * self.file_bytes() == start,
            "the files of a queue are contiguous"
        );
        if is_first {
            state.start = start;
        }
        state.count += 1;
        state.are_file_names_unsynced = true;
        Ok(())
    }

    /// Creates a file of full size, and its directory.
    fn create_file(&self, start: u64) -> Result<(), StoreError> {
        if !self.state.lock().is_directory_created {
            let created = self.disk.create_dir_all_unsynced(&self.directory);
            created.map_err(|error| DiskError::io("create", &self.directory, error))?;
            // Set even if creating the file fails, so that restarting the queue removes the directory.
            let mut state = self.state.lock();
            (state.is_directory_created, state.is_directory_unsynced) = (true, true);
        }
        let path = self.path(start);
        let file =
            self.disk.open(&path, OpenMode::Create).map_err(|error| DiskError::io("create", &path, error))?;
        file.set_len(self.file_bytes()).map_err(|error| DiskError::io("extend", &path, error))?;
        Ok(())
    }

    fn has_file(&self, start: u64) -> bool {
        let state = self.state.lock();
        state.start <= start && start < state.start + state.count * self.file_bytes()
    }

    /// Opens a file, and caches the handle if the open-file limit allows.
    pub(super) fn file(&self, start: u64) -> Result<Arc<dyn DiskFile>, StoreError> {
        self.is_used.store(true, Ordering::Relaxed);
        let mut state = self.state.lock();
        if let Some((open, file)) = &state.handle
            && *open == start
        {
            return Ok(file.clone());
        }
        let file = self.open(start, OpenMode::Write)?;
        if state.handle.is_some() || self.open_files.try_acquire(&*file) {
            state.handle = Some((start, file.clone()));
        }
        Ok(file)
    }

    fn drop_handle(&self, state: &mut Inner, start: u64) {
        if state.handle.as_ref().is_some_and(|(open, _)| *open == start) {
            state.handle = None;
            self.open_files.release();
        }
    }

    fn open(&self, start: u64, open_mode: OpenMode) -> Result<Arc<dyn DiskFile>, StoreError> {
        let path = self.path(start);
        Ok(self.disk.open(&path, open_mode).map_err(|error| DiskError::io("open", &path, error))?)
    }

    fn remove(&self, start: u64) -> Result<(), StoreError> {
        let path = self.path(start);
        Ok(self.disk.remove(&path).map_err(|error| DiskError::io("remove", &path, error))?)
    }

    /// The byte at which the file that contains queue offset `unit` starts.
    pub(super) fn file_start(&self, unit: u64) -> u64 {
        let position = unit * UNIT_BYTES;
        position - position % self.file_bytes()
    }

    pub(super) fn path(&self, start: u64) -> PathBuf {
        self.directory.join(format!("{start:020}"))
    }
}

impl Drop for QueueFiles {
    fn drop(&mut self) {
        if self.state.get_mut().handle.take().is_some() {
            self.open_files.release();
        }
    }
}

#[cfg(test)]
mod tests {
    use doubles::MemDisk;

    use super::super::queue::ConsumeQueue;
    use super::*;
    use crate::consume_queue::queue::extend::OffsetSource;

    const FILE_UNITS: u64 = 20;
    /// All messages of these tests lie before.
    const LOG_END: u64 = 10_000;

    fn queue(disk: &MemDisk) -> ConsumeQueue {
        let open_files = Arc::new(OpenFiles::new(8, u64::MAX));
        let disk = Arc::new(disk.clone());
        ConsumeQueue::new(disk, "/T/0".into(), FILE_UNITS * UNIT_BYTES, open_files, Arc::from("T"), 0)
    }

    fn extend(queue: &ConsumeQueue, offset: u64) {
        let unit = ConsumeQueueUnit { physical_offset: offset * 100, bytes: 100, tags_code: 0 };
        queue.extend(offset, unit, OffsetSource::LogScan).unwrap();
    }

    #[test]
    fn a_file_stays_open_only_within_the_budget_of_descriptors() {
        for (descriptor_budget, stays_open) in [(u64::MAX, true), (0, false)] {
            let directory = tempfile::tempdir().unwrap();
            let open_files = Arc::new(OpenFiles::new(1, descriptor_budget));
            let (disk, path) = (Arc::new(disk::RealDisk), directory.path().join("T/0"));
            let file_bytes = FILE_UNITS * UNIT_BYTES;
            let queue = ConsumeQueue::new(disk, path, file_bytes, Arc::clone(&open_files), Arc::from("T"), 0);
            extend(&queue, 0);
            queue.write_out().unwrap();
            queue.sync().unwrap();
            assert_eq!(queue.unit(0).unwrap().map(|unit| unit.bytes), Some(100));
            assert_eq!(open_files.is_open_file_limit_reached(), stays_open);
        }
    }

    #[test]
    fn a_file_that_could_not_be_filled_because_the_disk_was_full_is_filled_later() {
        let disk = MemDisk::new();
        let before = queue(&disk);
        before.restart_at(12).unwrap();
        (12..14).for_each(|offset| extend(&before, offset));
        disk.fail_write(1, io::ErrorKind::StorageFull);
        assert!(before.write_out().is_err());
        before.write_out().unwrap();
        before.sync().unwrap();
        let after = queue(&disk);
        after.load().unwrap();
        after.retain_before(LOG_END, &|_| Ok(true)).unwrap();
        assert_eq!(after.max_offset(), 14);
        assert_eq!(after.unit(11).unwrap(), Some(ConsumeQueueUnit::HOLE));
        assert_eq!(after.unit(12).unwrap().map(|unit| unit.physical_offset), Some(1200));
    }

    #[test]
    fn a_queue_restarted_after_the_disk_was_full_leaves_no_file_behind() {
        let disk = MemDisk::new();
        let before = queue(&disk);
        before.restart_at(12).unwrap();
        extend(&before, 12);
        disk.fail_write(1, io::ErrorKind::StorageFull);
        assert!(before.write_out().is_err());
        before.restart_at(52).unwrap();
        extend(&before, 52);
        before.write_out().unwrap();
        let after = queue(&disk);
        after.load().unwrap();
        after.retain_before(LOG_END, &|_| Ok(true)).unwrap();
        assert_eq!(after.max_offset(), 53);
    }
}
