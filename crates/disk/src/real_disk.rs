//! The `Disk` implementation for the real file system.
//!
//! Invariant: nothing is written through a map, and a mapped part is never truncated. Mapped bytes are returned only
//! after the kernel has faulted them in, so that an unreadable page is an error and not a signal.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use rustix::io::Errno;

use crate::access::{self, OWNER_ONLY};
use crate::disk::{DirectoryEntry, Disk, DiskFile, DiskLock, DiskSpace, OpenMode, ReleaseResult, boot_id};
use crate::file_lock::FileLock;
use crate::file_map::{FileMap, PROCESS_BUDGET};
use crate::mmap;
use crate::planted::{Bug, planted};
use crate::platform;
use crate::populated_pages::PopulatedPages;

const GROUP_MASK: u32 = 0o070;

/// The most slices that one `pwritev` takes on Linux (`UIO_MAXIOV`).
const SLICES_MAX: usize = 1024;

/// The machine's own file system.
#[derive(Debug, Default, Clone, Copy)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut missing: Vec<PathBuf> = Vec::new();
        let mut at = path;
        while !at.as_os_str().is_empty() && !at.exists() {
            missing.push(at.to_path_buf());
            match at.parent() {
                Some(parent) => at = parent,
                None => break,
            }
        }
        for directory in missing.iter().rev() {
            match fs::create_dir(directory) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                _ => self.sync_dir(&parent_of(directory))?,
            }
        }
        Ok(())
    }

    fn create_dir_all_unsynced(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirectoryEntry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            // A dangling link is listed as itself, so that it is not mistaken for a deleted file.
            let followed = entry
                .metadata()
                .map(|own| if own.is_symlink() { fs::metadata(entry.path()).unwrap_or(own) } else { own });
            match followed {
                Ok(metadata) => {
                    entries.push(to_entry(entry.file_name().to_string_lossy().into_owned(), &metadata)?)
                }
                // Removed between the two calls.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        entries.sort_by(|left, right| left.name.cmp(&right.name));
        Ok(entries)
    }

    fn metadata(&self, path: &Path) -> io::Result<DirectoryEntry> {
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        to_entry(name, &fs::metadata(path)?)
    }

    fn open(&self, path: &Path, open_mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true);
        let file = match open_mode {
            OpenMode::Read => options.open(path),
            OpenMode::Write => options.write(true).open(path),
            OpenMode::Create => access::create(options.write(true).create(true).truncate(false), path),
            OpenMode::CreateNew => access::create(options.write(true).create_new(true), path),
            OpenMode::CreatePrivate => options.write(true).create_new(true).mode(OWNER_ONLY).open(path),
        };
        Ok(Arc::new(RealFile {
            file: file?,
            map: FileMap::new(&PROCESS_BUDGET),
            written_end: AtomicU64::new(0),
        }))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::hard_link(from, to)
    }

    fn copy_access(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (source, target) = (fs::metadata(from)?, fs::metadata(to)?);
        let mut mode = source.mode();
        if source.uid() != target.uid() || source.gid() != target.gid() {
            let chowned = chown(to, Some(source.uid()), Some(source.gid()));
            // Only root may give files away; the owner of a file may still choose among its own groups.
            if chowned.is_err()
                && source.gid() != target.gid()
                && chown(to, None, Some(source.gid())).is_err()
            {
                mode &= !GROUP_MASK;
            }
        }
        fs::set_permissions(to, Permissions::from_mode(mode))
    }

    fn deny_others(&self, path: &Path) -> io::Result<()> {
        access::deny_others(path)
    }

    fn check_writable(&self, path: &Path) -> io::Result<()> {
        access::check_writable(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        if planted(Bug::DirectoryUnsynced) {
            return Ok(());
        }
        File::open(path)?.sync_all()
    }

    fn sync_all(&self, path: &Path) -> io::Result<()> {
        platform::sync_all(path)
    }

    fn exists(&self, path: &Path) -> bool {
        path.exists()
    }

    fn is_link(&self, path: &Path) -> bool {
        path.is_symlink()
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        let stats = rustix::fs::statvfs(path)?;
        Ok(DiskSpace {
            total: stats.f_blocks * stats.f_frsize,
            available: stats.f_bavail * stats.f_frsize,
            used: stats.f_blocks.saturating_sub(stats.f_bfree) * stats.f_frsize,
        })
    }

    fn boot_and_mount_id(&self, path: &Path) -> Option<u128> {
        let boot = u128::from_str_radix(&boot_id(self).replace('-', ""), 16).ok()?;
        Some(boot.rotate_left(1) ^ u128::from(platform::mount_id(path)?))
    }

    /// Prefers the creation time to the inode, because a copy often reuses the inode of the removed original.
    fn file_identity(&self, path: &Path) -> Option<u128> {
        let file = fs::metadata(path).ok()?;
        let created = file.created().ok().and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
        Some(
            created.map_or_else(|| std::os::unix::fs::MetadataExt::ino(&file).into(), |time| time.as_nanos()),
        )
    }

    fn lock(&self, path: &Path) -> io::Result<DiskLock> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        FileLock::acquire(file).map(DiskLock::from_guard)
    }

    fn lock_directory(&self, path: &Path) -> io::Result<Option<DiskLock>> {
        match File::open(path).and_then(FileLock::acquire_directory) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(error),
            taken => Ok(taken.ok().map(DiskLock::from_guard)),
        }
    }

    fn open_directory(&self, path: &Path) -> Option<File> {
        File::open(path).ok()
    }
}

/// The directory that holds `path`; the current one for a bare name.
pub(crate) fn parent_of(path: &Path) -> PathBuf {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent.to_path_buf(),
        _ => PathBuf::from("."),
    }
}

fn to_entry(name: String, metadata: &fs::Metadata) -> io::Result<DirectoryEntry> {
    let is_directory = metadata.is_dir();
    let bytes = if is_directory { 0 } else { metadata.len() };
    Ok(DirectoryEntry { name, is_directory, bytes, modified: metadata.modified()? })
}

#[derive(Debug)]
struct RealFile {
    file: File,
    map: FileMap,
    /// Where the furthest write ends; 0 before the first.
    written_end: AtomicU64,
}

impl RealFile {
    /// The end of what this process has written; `usize::MAX` for a file that it has only read.
    fn data_end(&self) -> usize {
        match self.written_end.load(Relaxed) {
            0 => usize::MAX,
            end => usize::try_from(end).unwrap_or(usize::MAX),
        }
    }

    /// Reads through the map. `None` if pages must be faulted in ("populated") and `may_populate` returns false.
    fn read_mapped(
        &self,
        position: u64,
        len: usize,
        may_populate: impl Fn(&[u8]) -> bool,
    ) -> io::Result<Option<Bytes>> {
        if len == 0 {
            return Ok(Some(Bytes::new()));
        }
        let start = usize::try_from(position).map_err(|_| io::ErrorKind::UnexpectedEof)?;
        let end = start.checked_add(len).ok_or(io::ErrorKind::UnexpectedEof)?;
        if let Some(bytes) = self.map.get_populated(start..end) {
            return Ok(Some(bytes));
        }
        let view = self.map.view(&self.file, &(start..end))?;
        let data_end = self.data_end();
        let around = PopulatedPages::populate_range(&view.bytes, &(start..end), data_end);
        // If another program truncated the file, populating its last page still succeeds. Only a later page reveals the
        // truncation, so without one the file's length is checked.
        let has_later_page = around.end > end.next_multiple_of(mmap::page_bytes());
        if !may_populate(&view.bytes[around]) {
            return Ok(None);
        }
        if (has_later_page || self.len()? >= end as u64) && view.populate(&(start..end), data_end) {
            return Ok(Some(view.bytes.slice(start..end)));
        }
        // Fall back to a copy, which returns the disk's error, and works where maps cannot be populated.
        let mut copy = vec![0; len];
        if self.read_at(position, &mut copy)? < len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(Some(copy.into()))
    }
}

impl DiskFile for RealFile {
    fn descriptor(&self) -> Option<u64> {
        Some(self.file.as_raw_fd().unsigned_abs().into())
    }

    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, position)?;
        self.written_end.fetch_max(position + bytes.len() as u64, Relaxed);
        Ok(())
    }

    fn write_vectored_at(&self, mut position: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        for slices in slices.chunks(SLICES_MAX) {
            let total: usize = slices.iter().map(|slice| slice.len()).sum();
            let mut written = loop {
                match rustix::io::pwritev(&self.file, slices, position) {
                    Err(Errno::INTR) => {}
                    other => break other?,
                }
            };
            position += total as u64;
            if written == total {
                continue;
            }
            // A short write is rare (a signal, a nearly full disk): the rest is written slice by slice.
            let mut at = position - total as u64 + written as u64;
            for slice in slices {
                let skip = written.min(slice.len());
                written -= skip;
                self.file.write_all_at(&slice[skip..], at)?;
                at += (slice.len() - skip) as u64;
            }
        }
        self.written_end.fetch_max(position, Relaxed);
        Ok(())
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut read = 0;
        while read < buffer.len() {
            match self.file.read_at(&mut buffer[read..], position + read as u64) {
                Ok(0) => break,
                Ok(count) => read += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(read)
    }

    fn read_bytes(&self, position: u64, len: usize) -> io::Result<Bytes> {
        self.read_mapped(position, len, |_| true).map(Option::unwrap_or_default)
    }

    fn read_cached(&self, position: u64, len: usize) -> io::Result<Option<Bytes>> {
        self.read_mapped(position, len, mmap::is_cached)
    }

    fn advise_will_need(&self, position: u64, len: usize) {
        platform::advise_will_need(&self.file, position..position + len as u64);
    }

    fn evict(&self, position: u64, len: usize) {
        platform::evict(&self.file, position..position + len as u64);
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        match platform::reserve(&self.file, len) {
            // Without preallocation, at least set the size.
            Err(Errno::OPNOTSUPP) if self.len()? < len => self.set_len(len),
            Err(Errno::OPNOTSUPP) => Ok(()),
            other => Ok(other?),
        }
    }

    fn zero(&self, position: u64, len: u64) -> io::Result<()> {
        if len == 0 {
            return Ok(());
        }
        match platform::zero(&self.file, position, len) {
            // Zeroing a range can need free space for metadata, whereas writing zeros needs none.
            Err(Errno::OPNOTSUPP | Errno::NOSPC | Errno::DQUOT) => write_zeros(&self.file, position, len),
            other => Ok(other?),
        }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.map.set_len(&self.file, len)
    }

    fn release(&self, bytes: u64) -> io::Result<ReleaseResult> {
        let metadata = self.file.metadata()?;
        // Another hard link may belong to a backup.
        if metadata.nlink() > 0 {
            return Ok(ReleaseResult::All);
        }
        if !self.map.close() {
            return Ok(ReleaseResult::InUse);
        }
        let left = metadata.len().saturating_sub(bytes);
        self.file.set_len(left)?;
        Ok(if left == 0 { ReleaseResult::All } else { ReleaseResult::Partial })
    }
}

fn write_zeros(file: &File, mut position: u64, mut len: u64) -> io::Result<()> {
    static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];
    while len > 0 {
        let count = len.min(ZEROS.len() as u64);
        file.write_all_at(&ZEROS[..count as usize], position)?;
        position += count;
        len -= count;
    }
    Ok(())
}

#[cfg(test)]
#[path = "real_disk_tests.rs"]
mod tests;
