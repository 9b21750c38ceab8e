//! The staging directory of an unfinished backup.
//!
//! Each command writes to its own directory in `<name>.partial`, and renames another command's leftovers before
//! deleting them. So even on a network share without locks, a backup has the files of one command only, and loses none
//! after its rename to the final name.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use disk::DiskLock;

use super::file_copy::CHECKSUMS_FILE;

/// A staging directory. It is deleted on drop, unless [`Self::publish`] has given it its final name.
pub(super) struct PartialBackup {
    pub path: PathBuf,
    /// `<name>.partial`, which tells a rerun that this broker name is unfinished.
    marker: PathBuf,
    /// Whether `marker` outlives this value: an earlier command left it, and the name is still unfinished.
    pub keeps_partial_dir: bool,
    /// A lock on `marker`, which works even if the broker name's lock file cannot be locked.
    _lock: File,
}

pub(super) fn partial_path(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}.partial"))
}

pub(super) fn create_partial(partial: &Path) -> io::Result<()> {
    partial.parent().map_or(Ok(()), fs::create_dir_all)?;
    // The metadata files contain passwords.
    DirBuilder::new().recursive(true).mode(0o700).create(partial)
}

impl PartialBackup {
    /// Creates the directory, and deletes what an interrupted command has left. `lock` is the outcome of locking the name.
    pub fn acquire(directory: &Path, name: &str, lock: &io::Result<DiskLock>) -> anyhow::Result<Self> {
        let marker = partial_path(directory, name);
        Self::acquire_in(&marker, lock).with_context(|| format!("cannot create {}", marker.display()))
    }

    fn acquire_in(marker: &Path, name_lock: &io::Result<DiskLock>) -> anyhow::Result<Self> {
        const BUSY_MESSAGE: &str =
            "another backup is writing to it, on this machine or another one, so this backup was skipped";
        ensure!(!name_lock.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock), BUSY_MESSAGE);
        ensure!(!marker.is_symlink(), "it is a symbolic link: remove it");
        let keeps_partial_dir = marker.exists();
        create_partial(marker)?;
        let leftovers = fs::read_dir(marker)?.collect::<io::Result<Vec<_>>>()?;
        let lock = File::open(marker)?;
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => bail!(BUSY_MESSAGE),
            Err(error) if name_lock.is_err() && !leftovers.is_empty() => {
                bail!("it exists, and cannot be locked ({error}): remove it if no other backup is running")
            }
            _ => {}
        }
        let unused_path = || marker.join(format!("{:016x}", runtime::Runtime::system().random()));
        for entry in leftovers {
            let trash_path = unused_path();
            fs::rename(entry.path(), &trash_path)?;
            if trash_path.symlink_metadata()?.is_dir() {
                fs::remove_dir_all(&trash_path)?;
            } else {
                fs::remove_file(&trash_path)?;
            }
        }
        let path = unused_path();
        create_partial(&path)?;
        Ok(Self { path, marker: marker.to_owned(), keeps_partial_dir, _lock: lock })
    }

    /// Durably renames the backup to `target`, if every file in its `SHA256SUMS` exists.
    pub fn publish(&self, target: &Path) -> anyhow::Result<()> {
        // On a network share, `open` reaches the server, while `stat` may be cached.
        let open = |name: &str| {
            File::open(self.path.join(name)).with_context(|| {
                format!(
                    "{name} has vanished from {}: make sure that no other program deletes files there, and that a network share supports locks",
                    self.path.display()
                )
            })
        };
        for line in io::read_to_string(open(CHECKSUMS_FILE)?)?.lines() {
            open(line.split_once("  ").map_or(line, |(_, name)| name))?;
        }
        rename_durably(&self.path, target)
    }
}

impl Drop for PartialBackup {
    fn drop(&mut self) {
        // The next command deletes what remains.
        drop(fs::remove_dir_all(&self.path));
        if !self.keeps_partial_dir {
            drop(fs::remove_dir(&self.marker));
        }
    }
}

/// Moves a backup, creating the parent of `to` if necessary.
pub(super) fn rename_durably(from: &Path, to: &Path) -> anyhow::Result<()> {
    let rename = || {
        let to = std::path::absolute(to)?;
        let parent = to.parent().expect("a backup has a parent directory");
        let is_new = !parent.exists();
        fs::create_dir_all(parent)?;
        fs::rename(from, &to)?;
        let mut changed = parent.ancestors().take(1 + usize::from(is_new));
        changed.try_for_each(|directory| File::open(directory)?.sync_all())
    };
    rename().with_context(|| format!("cannot rename {} to {}", from.display(), to.display()))
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::super::file_copy::FileCopy;
    use super::*;

    #[test]
    fn a_backup_gets_its_name_only_with_every_listed_file() {
        let directory = TempDir::new().unwrap();
        let target = directory.path().join("run/a");
        let partial = PartialBackup::acquire(directory.path(), "a", &Ok(DiskLock::from_guard(()))).unwrap();
        let write = |name, content: &str| FileCopy::write(&partial.path, name, content.as_bytes()).unwrap();
        write(CHECKSUMS_FILE, &write("raft/vote", "vote"));
        fs::remove_file(partial.path.join("raft/vote")).unwrap();
        assert!(partial.publish(&target).unwrap_err().to_string().contains("raft/vote has vanished"));
        assert!(!target.exists());
        write("raft/vote", "vote");
        partial.publish(&target).unwrap();
        drop(partial);
        assert!(target.join("raft/vote").exists() && !partial_path(directory.path(), "a").exists());
    }

    #[test]
    fn the_later_of_two_commands_succeeds_without_locks() {
        let directory = TempDir::new().unwrap();
        let target = directory.path().join("a");
        let acquire =
            || PartialBackup::acquire(directory.path(), "a", &Ok(DiskLock::from_guard(()))).unwrap();
        let earlier = acquire();
        earlier._lock.unlock().unwrap();
        let earlier_line = FileCopy::write(&earlier.path, "file", &b"earlier"[..]).unwrap();
        let later = acquire();
        let later_line = FileCopy::write(&later.path, "file", &b"later"[..]).unwrap();
        for (partial, line) in [(&earlier, earlier_line), (&later, later_line)] {
            FileCopy::write(&partial.path, CHECKSUMS_FILE, line.as_bytes()).unwrap();
        }
        assert!(earlier.publish(&target).is_err());
        drop(earlier);
        later.publish(&target).unwrap();
        assert_eq!(fs::read(target.join("file")).unwrap(), b"later");
    }
}
