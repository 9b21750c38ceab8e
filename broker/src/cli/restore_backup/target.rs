//! The store directories that a restore replaces, with their symlinks, free space and ownership.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, lchown};
use std::path::{Path, PathBuf};

use disk::{Disk, RealDisk, reject_dangling_link};
use store_dir::{LockedStoreDir, OpenPurpose, StoreEntry, StorePlan, WritableStoreDir, marker};

use super::backup::{DESCRIPTION_FILE, LOG_DIR};
use super::error::{BackupError, io_error};
use crate::config::Config;

const QUEUES_DIR: &str = "consumequeue";
/// How many directory levels are searched for a nested store or backup: enough for `backups/monday/broker-a`.
const NESTED_DEPTH: usize = 3;

pub(super) struct RestoreTarget {
    pub(super) root: PathBuf,
    pub(super) log: PathBuf,
    /// The user and group of the root directory, or of its nearest parent: those of the broker.
    uid: u32,
    gid: u32,
}

impl RestoreTarget {
    /// Changes nothing. Fails if the plan would delete what belongs to another store, or a backup.
    pub(super) fn open(
        config: &Config,
        plan: &StorePlan,
        deleted_logs: &[PathBuf],
    ) -> Result<Self, BackupError> {
        let absolute = |path: PathBuf| std::path::absolute(&path).map_err(io_error("resolve", &path));
        let (root, log) = (absolute(config.root_dir())?, absolute(config.commit_log_dir())?);
        let owner = fs::metadata(nearest_existing(&root)).map_err(io_error("read", &root))?;
        let target = Self { root, log, uid: owner.uid(), gid: owner.gid() };
        // The owner of a log outside the store cannot be determined while its broker is stopped: a restore drill that
        // changes only `storePathRootDir` still points to the real broker's log.
        reject_dangling_link(&RealDisk, &target.log)?;
        let (root, log) = (canonical(&target.root), canonical(&target.log));
        let may_delete = log.starts_with(&root) || deleted_logs.iter().any(|named| canonical(named) == log);
        if !may_delete && plan.replaces_store && plan.to_remove.iter().any(StoreEntry::is_segment) {
            return Err(BackupError::LogOutsideStore { log, root });
        }
        for entry in plan.to_remove.iter().filter(|entry| !entry.path.ends_with(QUEUES_DIR)) {
            if let Some(path) = nested_store(&entry.path, NESTED_DEPTH)? {
                return Err(BackupError::InsideStore { path, store: target.root });
            }
        }
        Ok(target)
    }

    /// Names the root directory, and the log's directory if it is outside, for the operator.
    pub(super) fn directories(&self) -> String {
        let (root, log) = (canonical(&self.root), canonical(&self.log));
        match log.starts_with(&root) {
            true => root.display().to_string(),
            false => format!("{} and {}", root.display(), log.display()),
        }
    }

    /// Fails if emptying the store would delete this path.
    pub(super) fn check_outside(&self, path: &Path) -> Result<(), BackupError> {
        let (path, store) = (canonical(path), canonical(&self.root));
        if path.starts_with(&store) { Err(BackupError::InsideStore { path, store }) } else { Ok(()) }
    }

    /// Fails unless `needed` bytes fit once the current log is deleted.
    pub(super) fn check_space(&self, needed: u64) -> Result<(), BackupError> {
        let space = RealDisk.space(nearest_existing(&self.log)).map_err(io_error("measure", &self.log))?;
        let present = entries(&self.log)?.into_iter().filter_map(|path| fs::metadata(path).ok());
        let available = space.available + present.map(|file| file.blocks() * 512).sum::<u64>();
        // Some file systems do not report their size.
        if space.total > 0 && needed > available {
            return Err(BackupError::NoSpace { path: self.log.clone(), available, needed });
        }
        Ok(())
    }

    /// Whether `bytes` fit beside the current log. Other brokers may run on this disk, and would delete or refuse messages if it
    /// got too full.
    pub(super) fn has_space_for_copy(&self, config: &Config, bytes: u64) -> bool {
        let percent = config.store.disk_clean_forcibly.min(config.store.disk_warning);
        RealDisk.space(nearest_existing(&self.log)).is_ok_and(|space| {
            space.used + bytes <= (space.used + space.available) / 100 * u64::from(percent)
        })
    }

    /// Makes the locked store writable. A new directory belongs to the broker's OS user.
    pub(super) fn take_ownership(
        &self,
        directory: LockedStoreDir,
        purpose: OpenPurpose<'_>,
    ) -> Result<WritableStoreDir, BackupError> {
        self.create_directory(&self.root)?;
        Ok(directory.own(purpose)?)
    }

    pub(super) fn path_of(&self, name: &Path) -> PathBuf {
        name.strip_prefix(LOG_DIR).map_or_else(|_| self.root.join(name), |segment| self.log.join(segment))
    }

    pub(super) fn create(
        &self,
        writable_dir: &WritableStoreDir,
        name: &Path,
    ) -> Result<(PathBuf, File), BackupError> {
        check_not_moved(writable_dir)?;
        let path = self.path_of(name);
        self.create_directory(path.parent().unwrap_or(&self.root))?;
        // The metadata files contain passwords.
        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)
            .map_err(io_error("create", &path))?;
        Ok((path, file))
    }

    fn create_directory(&self, path: &Path) -> Result<(), BackupError> {
        let missing: Vec<&Path> = path.ancestors().take_while(|directory| !directory.exists()).collect();
        for directory in missing.into_iter().rev() {
            let created =
                DirBuilder::new().mode(0o750).create(directory).and_then(|()| self.set_owner(directory));
            created
                .and_then(|()| directory.parent().map_or(Ok(()), |parent| RealDisk.sync_dir(parent)))
                .map_err(io_error("create", directory))?;
        }
        Ok(())
    }

    /// Hands the files to the broker's user, syncs the directories, and removes the restore marker.
    pub(super) fn finish(&self, writable_dir: &WritableStoreDir) -> Result<(), BackupError> {
        check_not_moved(writable_dir)?;
        for directory in [&self.log, &self.root].into_iter().filter(|directory| directory.exists()) {
            self.chown_and_sync(directory)?;
        }
        Ok(writable_dir.remove_marker(marker::RESTORING)?)
    }

    fn chown_and_sync(&self, directory: &Path) -> Result<(), BackupError> {
        for path in entries(directory)?.into_iter().filter(|path| !path.ends_with("lost+found")) {
            self.set_owner(&path).map_err(io_error("change the owner of", &path))?;
            if path.is_dir() && !path.is_symlink() {
                self.chown_and_sync(&path)?;
            }
        }
        RealDisk.sync_dir(directory).map_err(io_error("sync", directory))
    }

    fn set_owner(&self, path: &Path) -> io::Result<()> {
        match lchown(path, Some(self.uid), Some(self.gid)) {
            // Only root may do that. Any other user is the one that runs the broker.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
            result => result,
        }
    }
}

/// Fails if the store's directory was moved. The restore writes by path instead of through the locked directory's handle,
/// in order to set owners and modes.
pub(super) fn check_not_moved(writable_dir: &WritableStoreDir) -> Result<(), BackupError> {
    writable_dir
        .disk()
        .displaced_path()
        .map_or(Ok(()), |path| Err(BackupError::Displaced { path: path.to_owned() }))
}

/// The absolute path, without symbolic links if it exists.
fn canonical(path: &Path) -> PathBuf {
    fs::canonicalize(path).or_else(|_| std::path::absolute(path)).unwrap_or_else(|_| path.to_owned())
}

/// A backup or another broker's store: this directory, or one at most `depth` levels below it.
fn nested_store(path: &Path, depth: usize) -> Result<Option<PathBuf>, BackupError> {
    if path.is_symlink() || !path.is_dir() {
        return Ok(None);
    }
    if [DESCRIPTION_FILE, QUEUES_DIR, LOG_DIR].iter().any(|name| path.join(name).exists()) {
        return Ok(Some(path.to_owned()));
    }
    let Some(depth) = depth.checked_sub(1) else { return Ok(None) };
    entries(path)?.iter().find_map(|entry| nested_store(entry, depth).transpose()).transpose()
}

fn nearest_existing(path: &Path) -> &Path {
    path.ancestors().find(|path| path.exists()).unwrap_or(path)
}

fn entries(directory: &Path) -> Result<Vec<PathBuf>, BackupError> {
    let listed = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        listed => {
            listed.and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>())
        }
    };
    listed.map_err(io_error("list", directory))
}
