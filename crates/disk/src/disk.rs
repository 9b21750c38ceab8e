//! The file system that the crates above need, as two traits: `Disk` and `DiskFile`.
//!
//! `RealDisk` implements them, and so does the tests' `MemDisk`. All code above takes an `Arc<dyn Disk>`, so that a test can cut the power.

use std::any::Any;
use std::fmt::{self, Debug};
use std::fs::File;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;

use crate::platform;

/// Where Linux identifies the present boot. Simulated machines do the same.
const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

/// How a file is opened. Accounts outside its group can open no file that is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// To read a file that exists.
    Read,
    /// To read and write a file that exists.
    Write,
    /// To read and write; the file is made when it does not exist.
    Create,
    /// To read and write a file that must not exist yet.
    CreateNew,
    /// The same; only the file's owner can open it.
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
    /// When its bytes last changed.
    pub modified: SystemTime,
}

/// How much room a file system has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// The size of the file system.
    pub total: u64,
    /// Bytes that an ordinary process may still write.
    pub available: u64,
    /// Bytes that files hold. What is neither used nor available is reserved for other users.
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

/// A lock on a directory's lock file; released when its last clone is dropped, or when the process dies.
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
    /// Creates a directory and its missing parents, and syncs each new name into the directory that holds it.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// The same without a sync: after a crash the directories may be gone, unless `sync_dir` of each parent or `sync_all` came
    /// before.
    fn create_dir_all_unsynced(&self, path: &Path) -> io::Result<()>;
    /// Lists a directory in the order of names. It follows symbolic links.
    fn list(&self, path: &Path) -> io::Result<Vec<DirectoryEntry>>;
    /// Describes the file or directory of this name.
    fn metadata(&self, path: &Path) -> io::Result<DirectoryEntry>;
    /// Opens a file. The name of a new file is durable only after `sync_dir` of its directory.
    fn open(&self, path: &Path, open_mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;
    /// Removes a file. Open handles and mapped bytes of it stay usable.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory and everything in it.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Renames a file, and replaces a file that has the new name already.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Gives a file a second name, which must not exist yet. Some file systems cannot do that.
    fn link(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Gives a file the mode and the owner of another one, as far as this process may; it never grants more than those did. A disk
    /// without modes and owners has nothing to do.
    fn copy_access(&self, from: &Path, to: &Path) -> io::Result<()> {
        let _ = (from, to);
        Ok(())
    }
    /// Takes all rights to a file or directory from the accounts outside its group. A disk without modes has nothing to do.
    fn deny_others(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }
    /// Fails if this process may not create files in the directory. A disk without modes allows that everywhere.
    fn check_writable(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }
    /// Makes the names in a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Makes everything durable that was written under the directory `path`, bytes and names: for thousands of small files
    /// much cheaper than a sync of each.
    fn sync_all(&self, path: &Path) -> io::Result<()>;
    /// Whether the name exists.
    fn exists(&self, path: &Path) -> bool;
    /// Whether the name is a symbolic link.
    fn is_link(&self, _path: &Path) -> bool {
        false
    }
    /// The room on the file system that holds `path`.
    fn space(&self, path: &Path) -> io::Result<DiskSpace>;
    /// Identifies the present life of the file system that holds `path`. It changes when the machine starts and when the file system
    /// is mounted; unsynced data may be gone then. `None` when it is not known.
    fn mount_epoch(&self, _path: &Path) -> Option<u128> {
        None
    }
    /// A number that a file keeps from its creation on, also when it is renamed, and that a copy of it does not have. `None` when it
    /// is not known.
    fn file_identity(&self, _path: &Path) -> Option<u128> {
        None
    }
    /// Locks the file at `path` (created when missing) against every other process and against this one; `WouldBlock` when it is
    /// locked already.
    fn lock(&self, path: &Path) -> io::Result<DiskLock>;
    /// The same for a directory that exists. `None` where directories cannot be locked.
    fn lock_directory(&self, _path: &Path) -> io::Result<Option<DiskLock>> {
        Ok(None)
    }
    /// Opens a directory for [`pin_directory`](crate::pin_directory). `None` if it cannot be opened, and on a disk that is not the machine's own.
    fn open_directory(&self, _path: &Path) -> Option<File> {
        None
    }
    /// The path of a pinned directory that has been moved, deleted, or hidden by a mount.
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
    /// Shares bytes of the file; on a real disk a slice of a map, without a copy. All of them are read before this returns: bytes
    /// that the disk cannot read are an error, so request no more than you need. Meant for preallocated files: bytes that were handed
    /// out must not be written again while a reader holds them.
    fn read_bytes(&self, position: u64, len: usize) -> io::Result<Bytes>;
    /// As `read_bytes`, but `None` if that would read the disk: it reads far around the bytes, which suits only a walk through the file.
    fn read_cached(&self, position: u64, len: usize) -> io::Result<Option<Bytes>> {
        self.read_bytes(position, len).map(Some)
    }
    /// Starts to read the pages of these bytes into the page cache, and does not wait. `read_at` of these bytes then reads no others.
    fn advise_will_need(&self, _position: u64, _len: usize) {}
    /// Drops these bytes from the page cache, unless a reader has mapped them.
    fn evict(&self, _position: u64, _len: usize) {}
    /// Makes bytes and size durable. After an error it is unknown what was kept: the caller must not try again.
    fn sync_data(&self) -> io::Result<()>;
    /// Makes the file at least `len` bytes long with room reserved on the disk, so that a later write cannot find the disk full.
    fn allocate(&self, len: u64) -> io::Result<()>;
    /// Sets a range inside the file to zero, and keeps its room.
    fn zero(&self, position: u64, len: u64) -> io::Result<()>;
    /// The size of the file.
    fn len(&self) -> io::Result<u64>;
    /// Whether the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Sets the size; refused below what was mapped, because a signal kills a process that reads a map beyond the end of its file.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Gives the room of the last `bytes` back to the disk, if the file has no name any more. The caller reads no more of it. A disk
    /// on which closing a large file costs nothing has nothing to do.
    fn release(&self, _bytes: u64) -> io::Result<ReleaseResult> {
        Ok(ReleaseResult::All)
    }
    /// The file descriptor, if the operating system has opened the file.
    fn descriptor(&self) -> Option<u64> {
        None
    }
}

/// What [`DiskFile::release`] has given back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReleaseResult {
    /// All that it can: the file may be closed.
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
