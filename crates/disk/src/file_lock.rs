//! An exclusive lock on a file.
//!
//! It takes two locks. `flock` excludes every version of this broker, also within one process, and `mqadmin backup`
//! checks for it. The `fcntl` record lock excludes RocketMQ. On NFS and SMB, `flock` is itself a record lock of the
//! whole file: it does both jobs, and conflicts with our own record lock (flock(2), "NFS details").

use std::fs::File;
use std::io;

use rustix::fs::FlockOperation::{self, NonBlockingLockExclusive, Unlock};
use rustix::io::Errno;
use rustix::process::{Flock, FlockType, fcntl_getlk};

pub(crate) struct FileLock(File);

impl FileLock {
    /// `WouldBlock` when the file is locked already.
    pub(crate) fn acquire(file: File) -> io::Result<Self> {
        let file_lock = Self(file);
        lock(&file_lock.0).map(|()| file_lock)
    }

    /// Locks a directory with `flock` only, because a directory cannot have an exclusive record lock.
    pub(crate) fn acquire_directory(directory: File) -> io::Result<Self> {
        directory.flock(NonBlockingLockExclusive).map(|()| Self(directory))
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // Closing the file is not enough: a child process shares it between its fork and its exec.
        drop(self.0.flock(Unlock));
    }
}

/// The locking system calls, which tests mock to simulate other file systems.
trait Lockable {
    fn flock(&self, operation: FlockOperation) -> io::Result<()>;
    fn try_record_lock(&self) -> io::Result<bool>;
    /// Whether the system reports a lock that conflicts with the record lock.
    fn reports_conflict(&self) -> bool;
}

fn lock(file: &impl Lockable) -> io::Result<()> {
    file.flock(NonBlockingLockExclusive)?;
    if file.try_record_lock()? {
        return Ok(());
    }
    // A conflict that remains without our `flock` is with another process.
    file.flock(Unlock)?;
    if file.reports_conflict() {
        return Err(io::ErrorKind::WouldBlock.into());
    }
    file.flock(NonBlockingLockExclusive)?;
    // This succeeds if the conflict was with a RocketMQ broker that has just exited.
    file.try_record_lock().map(drop)
}

impl Lockable for File {
    fn flock(&self, operation: FlockOperation) -> io::Result<()> {
        Ok(rustix::fs::flock(self, operation)?)
    }

    fn try_record_lock(&self) -> io::Result<bool> {
        match rustix::fs::fcntl_lock(self, NonBlockingLockExclusive) {
            Ok(()) => Ok(true),
            Err(Errno::ACCESS | Errno::AGAIN) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn reports_conflict(&self) -> bool {
        // The query can fail only on a network file system, where `flock` detects every conflict.
        matches!(fcntl_getlk(self, &Flock::from(FlockType::WriteLock)), Ok(Some(_)))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[derive(Debug, Default)]
    struct FakeFile {
        is_nfs: bool,
        other_has_flock: bool,
        other_has_record: bool,
        has_flock: Cell<bool>,
        has_record: Cell<bool>,
    }

    impl Lockable for FakeFile {
        fn flock(&self, operation: FlockOperation) -> io::Result<()> {
            if self.other_has_flock || (self.is_nfs && self.other_has_record) {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            self.has_flock.set(operation != Unlock);
            Ok(())
        }

        fn try_record_lock(&self) -> io::Result<bool> {
            self.has_record.set(!self.reports_conflict());
            Ok(self.has_record.get())
        }

        fn reports_conflict(&self) -> bool {
            self.other_has_record || (self.is_nfs && (self.other_has_flock || self.has_flock.get()))
        }
    }

    #[test]
    fn only_another_process_keeps_a_file_from_being_locked_on_nfs_and_elsewhere() {
        for is_nfs in [false, true] {
            let free = FakeFile { is_nfs, ..FakeFile::default() };
            lock(&free).unwrap();
            assert_eq!((free.has_flock.get(), free.has_record.get()), (true, !is_nfs));
            for (other_has_flock, other_has_record) in [(true, false), (false, true), (true, true)] {
                let taken = FakeFile { is_nfs, other_has_flock, other_has_record, ..FakeFile::default() };
                assert_eq!(lock(&taken).unwrap_err().kind(), io::ErrorKind::WouldBlock, "{taken:?}");
            }
        }
    }
}
