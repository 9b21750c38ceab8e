//! A machine's disk as one process sees it.
//!
//! Invariant: after the process has exited, its remaining tasks cannot change the disk. A test can choose the last
//! change, and so kill the process in the middle of any work, including startup and shutdown.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use disk::{DirectoryEntry, Disk, DiskFile, DiskLock, DiskSpace, OpenMode};
use doubles::MemDisk;
use runtime::SimulatedProcess;

use super::corruption::BLOCK_BYTES;
use super::group::BrokerGroup;

/// The access of a process to its machine's disk.
#[derive(Debug)]
pub(super) struct DiskAccess {
    has_exited: AtomicBool,
    /// Whether the process ends because its machine loses its power.
    is_power_cut: AtomicBool,
    /// Changes until the process is killed; `u64::MAX` means never.
    changes_left: AtomicU64,
    /// The process is killed in a write to its log that is longer than this.
    write_bytes_max: AtomicU64,
}

impl Default for DiskAccess {
    fn default() -> Self {
        let [has_exited, is_power_cut] = [false, false].map(AtomicBool::new);
        let [changes_left, write_bytes_max] = [u64::MAX; 2].map(AtomicU64::new);
        Self { has_exited, is_power_cut, changes_left, write_bytes_max }
    }
}

impl DiskAccess {
    pub(super) fn mark_exited(&self) {
        self.has_exited.store(true, Ordering::Relaxed);
    }

    /// Records that the coming exit is a power cut.
    pub(super) fn cut_power(&self) {
        self.is_power_cut.store(true, Ordering::Relaxed);
    }

    /// Whether the machine has lost its power.
    pub(super) fn is_power_cut(&self) -> bool {
        self.is_power_cut.load(Ordering::Relaxed)
    }

    /// Allows this many more changes to the disk, and kills the process at the next.
    pub(super) fn kill_after(&self, changes: u64) {
        self.changes_left.store(changes, Ordering::Relaxed);
    }

    /// Kills the process at the first block boundary more than `bytes` into a write to its log.
    pub(super) fn kill_in_write(&self, bytes: u64) {
        self.write_bytes_max.store(bytes, Ordering::Relaxed);
    }

    /// Whether a change takes effect. Does not return if the process is killed at this change.
    fn may_change(&self) -> bool {
        match self.changes_left.load(Ordering::Relaxed) {
            u64::MAX => {}
            0 => SimulatedProcess::exit_simulated("killed while it changed its disk"),
            left => self.changes_left.store(left - 1, Ordering::Relaxed),
        }
        !self.has_exited.load(Ordering::Relaxed)
    }

    /// Runs `action` unless the process has exited. An exited process gets success, so that no task panics while it is
    /// dropped.
    fn change(&self, action: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        if self.may_change() { action() } else { Ok(()) }
    }
}

#[derive(Debug, Clone)]
pub(super) struct ProcessDisk {
    pub(super) disk: MemDisk,
    pub(super) access: Arc<DiskAccess>,
}

impl Disk for ProcessDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.access.change(|| self.disk.create_dir_all(path))
    }

    fn create_dir_all_unsynced(&self, path: &Path) -> io::Result<()> {
        self.access.change(|| self.disk.create_dir_all_unsynced(path))
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirectoryEntry>> {
        self.disk.list(path)
    }

    fn metadata(&self, path: &Path) -> io::Result<DirectoryEntry> {
        self.disk.metadata(path)
    }

    fn open(&self, path: &Path, how: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let creates_file = !matches!(how, OpenMode::Read | OpenMode::Write);
        if creates_file && !self.access.may_change() {
            return Err(io::Error::new(io::ErrorKind::BrokenPipe, "the process has ended"));
        }
        let is_log = path.starts_with(BrokerGroup::FIRST.commit_log());
        Ok(Arc::new(ProcessFile {
            file: self.disk.open(path, how)?,
            is_log,
            access: Arc::clone(&self.access),
        }))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.access.change(|| self.disk.remove(path))
    }

    /// Removes one entry at a time, as an OS does, so that a kill may leave any part.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        for entry in self.disk.list(path).unwrap_or_default() {
            let inner = path.join(&entry.name);
            if entry.is_directory { self.remove_dir_all(&inner) } else { self.remove(&inner) }?;
        }
        self.access.change(|| self.disk.remove_dir_all(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.access.change(|| self.disk.rename(from, to))
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.access.change(|| self.disk.link(from, to))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.access.change(|| self.disk.sync_dir(path))
    }

    fn sync_all(&self, path: &Path) -> io::Result<()> {
        self.access.change(|| self.disk.sync_all(path))
    }

    fn exists(&self, path: &Path) -> bool {
        self.disk.exists(path)
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.disk.space(path)
    }

    fn boot_and_mount_id(&self, path: &Path) -> Option<u128> {
        self.disk.boot_and_mount_id(path)
    }

    /// A machine runs one process, which loses its locks when it ends.
    fn lock(&self, path: &Path) -> io::Result<DiskLock> {
        self.open(path, OpenMode::Create)?;
        Ok(DiskLock::from_guard(()))
    }
}

#[derive(Debug)]
struct ProcessFile {
    file: Arc<dyn DiskFile>,
    is_log: bool,
    access: Arc<DiskAccess>,
}

impl DiskFile for ProcessFile {
    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        self.access.change(|| self.file.write_at(position, bytes))
    }

    fn write_vectored_at(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        self.access.change(|| {
            let limit = position.saturating_add(self.access.write_bytes_max.load(Ordering::Relaxed));
            let written_bytes = limit
                .checked_next_multiple_of(BLOCK_BYTES)
                .map_or(usize::MAX, |end| (end - position) as usize);
            if self.is_log && written_bytes < slices.iter().map(|slice| slice.len()).sum::<usize>() {
                let bytes = slices.iter().flat_map(|slice| slice.iter().copied());
                self.file.write_at(position, &Vec::from_iter(bytes.take(written_bytes)))?;
                SimulatedProcess::exit_simulated("killed in a write to its log");
            }
            self.file.write_vectored_at(position, slices)
        })
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(position, buffer)
    }

    fn read_bytes(&self, position: u64, len: usize) -> io::Result<Bytes> {
        self.file.read_bytes(position, len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.access.change(|| self.file.sync_data())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.access.change(|| self.file.allocate(len))
    }

    fn zero(&self, position: u64, len: u64) -> io::Result<()> {
        self.access.change(|| self.file.zero(position, len))
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.access.change(|| self.file.set_len(len))
    }
}
