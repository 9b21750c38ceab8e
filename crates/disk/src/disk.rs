//! The file system abstraction: [`Disk`] and [`DiskFile`].
//!
//! `RealDisk` and the tests' `MemDisk` implement it. All other code takes an `Arc<dyn Disk>`, so that a test can
//! simulate a power cut.

use std::any::Any;
use std::fmt::{self, Debug};
use std::fs::File;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;

use crate::platform;

/// Where Linux, and a simulated machine, expose the boot id.
const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

/// How a file is opened. A created file is never accessible to "others".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// To read a file that exists.
    Read,
    /// To read and write a file that exists.
    Write,
    /// To read and write; creates a missing file.
    Create,
    /// To read and write a file that must not exist yet.
    CreateNew,
    /// Like `CreateNew`, but only the owner can open the file.
    CreatePrivate,
}

/// One name in a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectoryEntry {
    /// The last component of the path.
    pub name: String,
    /// Whether it is a directory.
    pub is_directory: bool,
    /// The size of the file; 0 for a directory.
    pub bytes: u64,
    /// The modification time.
    pub modified: SystemTime,
}

/// The size and usage of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// The size of the file system, in bytes.
    pub total: u64,
    /// Bytes that an ordinary process may still write.
    pub available: u64,
    /// Bytes in use. What is neither used nor available is reserved for other users.
    pub used: u64,
}

impl DiskSpace {
    /// The used part of the space that this process could ever use, from 0.0 to 1.0, as `df` counts it. Blocks beyond a quota or
    /// reserved for other users count neither as used nor as available. A file system without a size counts as full.
    pub fn used_ratio(&self) -> f64 {
        let usable = self.used + self.available;
        if usable == 0 { 1.0 } else { self.used as f64 / usable as f64 }
    }

    /// How many bytes must be deleted until no more than this percentage is used.
    pub fn bytes_above_percent(&self, percent: u8) -> u64 {
        self.used.saturating_sub((self.used + self.available) / 100 * u64::from(percent))
    }
}

/// An exclusive lock on a file or directory; released when its last clone is dropped, or when the process dies.
#[derive(Clone)]
pub struct DiskLock(#[allow(dead_code, reason = "held for its Drop")] Arc<dyn Any + Send + Sync>);

impl DiskLock {
    /// Wraps a value that releases the lock when it is dropped.
    pub fn from_guard(guard: impl Any + Send + Sync) -> Self {
        Self(Arc::new(guard))
    }
}

impl Debug for DiskLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DiskLock")
    }
}

/// A file system.
pub trait Disk: Send + Sync + Debug {
    /// Creates a directory and its missing parents, and syncs the parent of each new directory.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Like `create_dir_all`, but not durable until `sync_dir` of each parent, or `sync_all`.
    fn create_dir_all_unsynced(&self, path: &Path) -> io::Result<()>;
    /// Lists a directory in the order of names. It follows symbolic links.
    fn list(&self, path: &Path) -> io::Result<Vec<DirectoryEntry>>;
    /// The metadata of a file or directory.
    fn metadata(&self, path: &Path) -> io::Result<DirectoryEntry>;
    /// Opens a file. The name of a new file is durable only after `sync_dir` of its directory.
    fn open(&self, path: &Path, open_mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;
    /// Removes a file. Open handles and mapped bytes of it stay usable.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory and everything in it.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Renames a file, and replaces a file that has the new name already.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Creates a hard link; `to` must not exist. Some file systems do not support this.
    fn link(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Copies the mode and owner of `from` to `to`, as far as this process may. Never grants more access than `from`
    /// does. A no-op on a disk without modes.
    fn copy_access(&self, from: &Path, to: &Path) -> io::Result<()> {
        let _ = (from, to);
        Ok(())
    }
    /// Like `chmod o=`. A no-op on a disk without modes.
    fn deny_others(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }
    /// Fails if this process may not create files in the directory. A disk without modes allows that everywhere.
    fn check_writable(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }
    /// Makes the entries of a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Makes all data and directory entries under `path` durable. For thousands of small files this is much cheaper
    /// than a sync of each.
    fn sync_all(&self, path: &Path) -> io::Result<()>;
    /// Whether the path exists.
    fn exists(&self, path: &Path) -> bool;
    /// Whether the path is a symbolic link.
    fn is_link(&self, _path: &Path) -> bool {
        false
    }
    /// The usage of the file system that holds `path`.
    fn space(&self, path: &Path) -> io::Result<DiskSpace>;
    /// An id that changes with each boot and each mount of the file system at `path`, after which unsynced data may be
    /// gone. `None` if unknown.
    fn boot_and_mount_id(&self, _path: &Path) -> Option<u128> {
        None
    }
    /// An id that a file keeps across renames, and that a copy does not share. `None` if unknown.
    fn file_identity(&self, _path: &Path) -> Option<u128> {
        None
    }
    /// Locks the file at `path` (created when missing) against every other process and against this one; `WouldBlock` when it is
    /// locked already.
    fn lock(&self, path: &Path) -> io::Result<DiskLock>;
    /// Like `lock`, for an existing directory. `None` where directories cannot be locked.
    fn lock_directory(&self, _path: &Path) -> io::Result<Option<DiskLock>> {
        Ok(None)
    }
    /// Opens a directory for [`pin_directory`](crate::pin_directory). `None` if that fails, or if the disk is
    /// simulated.
    fn open_directory(&self, _path: &Path) -> Option<File> {
        None
    }
    /// On a disk from [`pin_directory`](crate::pin_directory): the directory's path, if it has since been moved,
    /// deleted, or hidden by a mount.
    fn displaced_path(&self) -> Option<&Path> {
        None
    }
}

/// An open file.
pub trait DiskFile: Send + Sync + Debug {
    /// Writes all of `bytes`.
    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()>;
    /// Writes all slices back to back with as few system calls as possible.
    fn write_vectored_at(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()>;
    /// Reads until the buffer is full or the file ends. Returns how many bytes were read.
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize>;
    /// Reads a range; on a real disk as a zero-copy slice of a memory map. All pages are faulted in first, and an
    /// unreadable one is an error, so request no more than you need. Meant for preallocated files: a range must not be
    /// overwritten while a reader holds it.
    fn read_bytes(&self, position: u64, len: usize) -> io::Result<Bytes>;
    /// Like `read_bytes`, but `None` on a page cache miss. A miss would trigger a large read-ahead, which suits only
    /// sequential reads.
    fn read_cached(&self, position: u64, len: usize) -> io::Result<Option<Bytes>> {
        self.read_bytes(position, len).map(Some)
    }
    /// Starts to load these pages into the page cache, without waiting. A later `read_at` of the range then triggers no
    /// read-ahead.
    fn advise_will_need(&self, _position: u64, _len: usize) {}
    /// Drops these bytes from the page cache, unless a reader has mapped them.
    fn evict(&self, _position: u64, _len: usize) {}
    /// Makes data and size durable. After an error it is unknown what was persisted, so the caller must not retry.
    fn sync_data(&self) -> io::Result<()>;
    /// Preallocates at least `len` bytes, so that a later write cannot hit a full disk.
    fn allocate(&self, len: u64) -> io::Result<()>;
    /// Zeroes a range inside the file, and keeps its blocks allocated.
    fn zero(&self, position: u64, len: u64) -> io::Result<()>;
    /// The size of the file.
    fn len(&self) -> io::Result<u64>;
    /// Whether the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Sets the size. Refuses to truncate a mapped part, because reading that part would raise `SIGBUS`.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Frees the last `bytes` of an unlinked file, which the caller no longer reads. A no-op on a disk where closing a
    /// large file is cheap.
    fn release(&self, _bytes: u64) -> io::Result<ReleaseResult> {
        Ok(ReleaseResult::All)
    }
    /// The file descriptor, if the operating system has opened the file.
    fn descriptor(&self) -> Option<u64> {
        None
    }
}

/// How much [`DiskFile::release`] has freed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReleaseResult {
    /// Everything that can be freed in steps: the file may be closed.
    All,
    /// A part, and more is left.
    Partial,
    /// Nothing, because a reader holds bytes of the file.
    InUse,
}

/// The boot id, which changes each time the disk's machine starts; empty when the system has none.
pub fn boot_id(disk: &dyn Disk) -> String {
    let mut bytes = [0; 64];
    match disk.open(Path::new(BOOT_ID_PATH), OpenMode::Read).and_then(|file| file.read_at(0, &mut bytes)) {
        Ok(count) => String::from_utf8_lossy(&bytes[..count]).trim().to_owned(),
        Err(_) => platform::boot_id_without_proc(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_reserved_for_other_users_are_no_sign_of_fullness() {
        // 252 GiB in all, 12 used, 80 available: what `df` calls 13 %.
        let space = DiskSpace { total: 252, available: 80, used: 12 };
        assert!((0.13..0.14).contains(&space.used_ratio()));
        assert_eq!(DiskSpace { total: 0, available: 0, used: 0 }.used_ratio(), 1.0);
    }
}
