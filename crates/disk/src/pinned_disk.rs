//! A `Disk` wrapper that binds a path to one directory, even if the directory is moved or a volume is mounted over it.
//!
//! A lock belongs to a directory, not to its path. A broker that followed the path would write into a store that it has
//! not locked.

use std::borrow::Cow;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{DirectoryEntry, Disk, DiskFile, DiskLock, DiskSpace, OpenMode};
use crate::platform;

/// Returns a disk on which `path`, and every path below it, always resolves to the directory that is there now. `None`
/// if [`Disk::open_directory`] returns `None`.
pub fn pin_directory(disk: &Arc<dyn Disk>, path: &Path) -> Option<Arc<dyn Disk>> {
    let directory = disk.open_directory(path)?;
    let alias = platform::directory_alias(&directory)
        .filter(|alias| is_same_directory(alias, &directory).unwrap_or(false));
    Some(Arc::new(PinnedDisk { inner: Arc::clone(disk), path: path.to_owned(), directory, alias }))
}

#[derive(Debug)]
struct PinnedDisk {
    inner: Arc<dyn Disk>,
    path: PathBuf,
    /// It stays open, so that no other directory gets its inode.
    directory: File,
    /// A path that always leads to `directory`. On a system without one, each call checks `path` first.
    alias: Option<PathBuf>,
}

impl PinnedDisk {
    fn resolve<'a>(&self, path: &'a Path) -> io::Result<Cow<'a, Path>> {
        match (path.strip_prefix(&self.path), &self.alias) {
            (Ok(inside), Some(alias)) => Ok(alias.join(inside).into()),
            (Ok(_), None) if self.is_displaced() => {
                let text = format!(
                    "{} is no longer the directory that this process has locked",
                    self.path.display()
                );
                Err(io::Error::other(text))
            }
            _ => Ok(path.into()),
        }
    }

    /// Whether `path` no longer leads to the pinned directory. Errors other than `NotFound` prove nothing.
    fn is_displaced(&self) -> bool {
        match is_same_directory(&self.path, &self.directory) {
            Ok(is_same) => !is_same,
            Err(error) => error.kind() == ErrorKind::NotFound,
        }
    }
}

fn is_same_directory(path: &Path, directory: &File) -> io::Result<bool> {
    let at_path = fs::metadata(path)?;
    let pinned = directory.metadata()?;
    Ok((at_path.dev(), at_path.ino()) == (pinned.dev(), pinned.ino()))
}

impl Disk for PinnedDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir_all(&self.resolve(path)?)
    }

    fn create_dir_all_unsynced(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir_all_unsynced(&self.resolve(path)?)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirectoryEntry>> {
        self.inner.list(&self.resolve(path)?)
    }

    fn metadata(&self, path: &Path) -> io::Result<DirectoryEntry> {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Ok(DirectoryEntry { name, ..self.inner.metadata(&self.resolve(path)?)? })
    }

    fn open(&self, path: &Path, open_mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.inner.open(&self.resolve(path)?, open_mode)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner.remove(&self.resolve(path)?)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner.remove_dir_all(&self.resolve(path)?)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(&self.resolve(from)?, &self.resolve(to)?)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.link(&self.resolve(from)?, &self.resolve(to)?)
    }

    fn copy_access(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.copy_access(&self.resolve(from)?, &self.resolve(to)?)
    }

    fn deny_others(&self, path: &Path) -> io::Result<()> {
        self.inner.deny_others(&self.resolve(path)?)
    }

    fn check_writable(&self, path: &Path) -> io::Result<()> {
        self.inner.check_writable(&self.resolve(path)?)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.sync_dir(&self.resolve(path)?)
    }

    fn sync_all(&self, path: &Path) -> io::Result<()> {
        self.inner.sync_all(&self.resolve(path)?)
    }

    fn exists(&self, path: &Path) -> bool {
        self.resolve(path).is_ok_and(|path| self.inner.exists(&path))
    }

    fn is_link(&self, path: &Path) -> bool {
        // Whether the pinned path itself is a link depends on its entry in the parent directory, so do not resolve it.
        if path == self.path {
            return self.inner.is_link(path);
        }
        self.resolve(path).is_ok_and(|path| self.inner.is_link(&path))
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.inner.space(&self.resolve(path)?)
    }

    fn boot_and_mount_id(&self, path: &Path) -> Option<u128> {
        self.inner.boot_and_mount_id(&self.resolve(path).ok()?)
    }

    fn file_identity(&self, path: &Path) -> Option<u128> {
        self.inner.file_identity(&self.resolve(path).ok()?)
    }

    fn lock(&self, path: &Path) -> io::Result<DiskLock> {
        self.inner.lock(&self.resolve(path)?)
    }

    fn lock_directory(&self, path: &Path) -> io::Result<Option<DiskLock>> {
        self.inner.lock_directory(&self.resolve(path)?)
    }

    fn open_directory(&self, path: &Path) -> Option<File> {
        self.inner.open_directory(&self.resolve(path).ok()?)
    }

    fn displaced_path(&self) -> Option<&Path> {
        self.inner.displaced_path().or_else(|| self.is_displaced().then_some(&*self.path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{RealDisk, replace_file};

    #[test]
    fn nothing_changes_in_a_directory_that_has_taken_the_path() {
        let temp_dir = tempfile::tempdir().unwrap();
        let [path, moved] = ["store", "moved"].map(|name| temp_dir.path().join(name));
        let file = path.join("config/topics");
        fs::create_dir_all(path.join("config")).unwrap();
        let inner: Arc<dyn Disk> = Arc::new(RealDisk);
        let pinned = pin_directory(&inner, &path).unwrap();
        let checking =
            PinnedDisk { inner, path: path.clone(), directory: File::open(&path).unwrap(), alias: None };
        for disk in [&*pinned, &checking] {
            replace_file(disk, &file, b"own").unwrap();
            assert_eq!(disk.metadata(&path).unwrap(), RealDisk.metadata(&path).unwrap());
            assert_eq!(disk.boot_and_mount_id(&path), RealDisk.boot_and_mount_id(&path));
        }

        fs::rename(&path, &moved).unwrap();
        fs::create_dir_all(path.join("config")).unwrap();
        fs::write(&file, "other").unwrap();
        for disk in [&*pinned, &checking] {
            // Without an alias these calls fail.
            _ = replace_file(disk, &file, b"own");
            _ = disk.create_dir_all(&path.join("index"));
            _ = disk.remove_dir_all(&path.join("config"));
            assert_eq!(fs::read(&file).unwrap(), b"other");
            assert_eq!(path.read_dir().unwrap().count(), 1);
            replace_file(disk, &temp_dir.path().join("store.conf"), b"outside").unwrap();
        }
    }

    #[test]
    fn a_directory_is_displaced_when_its_path_no_longer_leads_to_it() {
        let temp_dir = tempfile::tempdir().unwrap();
        let [path, moved] = ["store", "moved"].map(|name| temp_dir.path().join(name));
        fs::create_dir(&path).unwrap();
        let disk = pin_directory(&(Arc::new(RealDisk) as _), &path).unwrap();
        fs::write(path.join("checkpoint"), "").unwrap();
        assert_eq!(disk.displaced_path(), None);
        fs::rename(&path, &moved).unwrap();
        assert_eq!(disk.displaced_path(), Some(&*path));
        std::os::unix::fs::symlink(&moved, &path).unwrap();
        assert_eq!(disk.displaced_path(), None);
        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
        assert_eq!(disk.displaced_path(), Some(&*path));
    }
}
