//! An in-memory disk that loses unsynced data in a crash, and injects faults.
//!
//! A test writes through it, cuts the power with `crash` or `crash_with(seed)`, reopens everything and checks what is
//! left. A crash invalidates handles and locks. Directory entries are durable only after their directory's sync;
//! unsynced ones are lost, newest first.

mod faults;
mod handle;
mod inode;

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use disk::{Bug, DirectoryEntry, Disk, DiskFile, DiskLock, DiskSpace, OpenMode, planted};
use parking_lot::{Condvar, Mutex};
use runtime::Clock;

use faults::{Faults, Rng};
use handle::MemFile;
use inode::{FileChange, Inode};

type Names = BTreeMap<PathBuf, Node>;

/// A disk in memory; clones share it.
#[derive(Debug, Clone, Default)]
pub struct MemDisk(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
pub(crate) struct Inner {
    pub(crate) inodes: Vec<Inode>,
    names: Names,
    /// The names as they would be found after a crash.
    durable_names: Names,
    /// Changes of names that were not synced, oldest first.
    unsynced_names: Vec<NameChange>,
    /// Counts crashes. A handle from an earlier epoch is invalid.
    pub(crate) epoch: u64,
    locks: Vec<PathBuf>,
    capacity: Option<u64>,
    pub(crate) faults: Faults,
    pub(crate) syncs: u64,
    changes: u64,
    /// The clock for the times of files; without one each change comes a millisecond after the one before.
    clock: Option<Arc<dyn Clock>>,
    /// Which operations are stalled, and the condition variable that wakes them.
    pub(crate) stalled: Arc<(Mutex<Stalled>, Condvar)>,
}

/// Which operations block on a hanging disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Stalled {
    pub(crate) syncs: bool,
    pub(crate) writes: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Node {
    Directory,
    File(usize),
}

/// One atomic change of the name space.
#[derive(Debug, Clone)]
struct NameChange {
    removed: Option<PathBuf>,
    added: Option<(PathBuf, Node)>,
}

impl NameChange {
    fn apply(&self, names: &mut Names) {
        if let Some(path) = &self.removed {
            names.remove(path);
        }
        if let Some((path, node)) = &self.added {
            names.insert(path.clone(), *node);
        }
    }

    fn touches(&self, directory: &Path) -> bool {
        let is_in = |path: &PathBuf| parent_of(path) == directory;
        self.removed.as_ref().is_some_and(is_in) || self.added.as_ref().is_some_and(|(path, _)| is_in(path))
    }
}

impl MemDisk {
    /// An empty disk without faults.
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty disk whose files have the times of this clock.
    pub fn with_clock(clock: Arc<dyn Clock>) -> Self {
        let disk = Self::default();
        disk.0.lock().clock = Some(clock);
        disk
    }

    /// Cuts the power: everything that was not synced is gone.
    pub fn crash(&self) {
        self.0.lock().crash(None);
    }

    /// Cuts the power: of the unsynced data some is kept, some torn, some gone, as the seed decides.
    pub fn crash_with(&self, seed: u64) {
        self.0.lock().crash(Some(Rng::from_seed(seed)));
    }

    /// The `nth` sync of a file from now fails with EIO and loses the unsynced data, as on Linux.
    pub fn fail_sync(&self, nth: u64) {
        self.0.lock().faults.fail_sync(nth);
    }

    /// The `nth` sync of a directory from now fails with EIO.
    pub fn fail_sync_dir(&self, nth: u64) {
        self.0.lock().faults.fail_sync_dir(nth);
    }

    /// The `nth` write from now fails with `kind`, for instance `StorageFull`.
    pub fn fail_write(&self, nth: u64, kind: io::ErrorKind) {
        self.0.lock().faults.fail_write(nth, kind);
    }

    /// The `nth` read from now fails with EIO.
    pub fn fail_read(&self, nth: u64) {
        self.0.lock().faults.fail_read(nth);
    }

    /// Makes syncs of files wait until this is called with false, as on a slow disk.
    pub fn stall_syncs(&self, are_stalled: bool) {
        self.stall(Stalled { syncs: are_stalled, writes: false });
    }

    /// Makes writes and syncs of files wait until this is called with false, as on a disk that hangs.
    pub fn stall_writes(&self, are_stalled: bool) {
        self.stall(Stalled { syncs: are_stalled, writes: are_stalled });
    }

    fn stall(&self, what: Stalled) {
        let stalled = Arc::clone(&self.0.lock().stalled);
        *stalled.0.lock() = what;
        stalled.1.notify_all();
    }

    /// After this many more changes (writes, syncs, names) nothing works until the next `crash`.
    pub fn power_off_after(&self, changes: u64) {
        self.0.lock().faults.power_off_after(changes);
    }

    /// Lets the disk hold this many bytes in all.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.0.lock().capacity = bytes;
    }

    /// Flips a bit of a file's durable bytes.
    pub fn corrupt(&self, path: &Path, position: u64) {
        let mut inner = self.0.lock();
        if let Some(Node::File(inode)) = inner.names.get(path).copied() {
            inner.inodes[inode].corrupt(position);
        }
    }

    /// Loses a range of a file: reads of it fail with EIO until it is written again, as a whole or in whole blocks.
    pub fn make_unreadable(&self, path: &Path, range: Range<u64>) {
        let mut inner = self.0.lock();
        if let Some(Node::File(inode)) = inner.names.get(path).copied() {
            inner.inodes[inode].make_unreadable(range);
        }
    }

    /// How many file syncs there were so far.
    pub fn syncs(&self) -> u64 {
        self.0.lock().syncs
    }

    /// How many changes there were so far; see `power_off_after`.
    pub fn changes(&self) -> u64 {
        self.0.lock().changes
    }
}

impl Inner {
    fn crash(&mut self, mut rng: Option<Rng>) {
        for inode in &mut self.inodes {
            inode.crash(rng.as_mut());
        }
        let count = self.unsynced_names.len() as u64;
        let surviving = rng.as_mut().map_or(0, |rng| rng.below(count + 1));
        for change in self.unsynced_names.drain(..).take(surviving as usize) {
            change.apply(&mut self.durable_names);
        }
        self.names = self.durable_names.clone();
        // A file whose directory was lost cannot be reached any more.
        let directories: HashSet<PathBuf> = self
            .names
            .iter()
            .filter(|(_, node)| **node == Node::Directory)
            .map(|(path, _)| path.clone())
            .collect();
        self.names.retain(|path, _| {
            let mut parents =
                path.ancestors().skip(1).filter(|part| part.parent().is_some() && *part != Path::new("."));
            parents.all(|part| part.as_os_str().is_empty() || directories.contains(part))
        });
        self.durable_names = self.names.clone();
        self.epoch += 1;
        self.locks.clear();
        self.faults = Faults::default();
    }

    pub(crate) fn before_change(&mut self) -> io::Result<()> {
        self.changes += 1;
        self.faults.before_change()
    }

    fn now(&self) -> SystemTime {
        let ms = self.clock.as_ref().map_or(self.changes, |clock| clock.unix_ms().unsigned_abs());
        UNIX_EPOCH + Duration::from_millis(ms)
    }

    /// Changes a file's bytes.
    pub(crate) fn change_file(&mut self, inode: usize, change: FileChange) {
        let now = self.now();
        self.inodes[inode].change(change, now);
    }

    fn change_name(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        self.unsynced_names.push(change);
    }

    /// Makes the names in a directory durable.
    fn sync_names(&mut self, directory: &Path) {
        let (synced, unsynced) =
            self.unsynced_names.drain(..).partition(|change: &NameChange| change.touches(directory));
        self.unsynced_names = unsynced;
        for change in &synced as &Vec<NameChange> {
            change.apply(&mut self.durable_names);
        }
    }

    fn used(&self) -> u64 {
        let inode = |node: &Node| if let Node::File(inode) = node { Some(*inode) } else { None };
        let mut inodes: Vec<usize> = self.names.values().filter_map(inode).collect();
        inodes.sort_unstable();
        inodes.dedup();
        inodes.into_iter().map(|inode| self.inodes[inode].visible.len() as u64).sum()
    }

    /// Fails if growing `inode` to `end` exceeds the disk's capacity.
    pub(crate) fn check_free_space(&self, inode: usize, end: u64) -> io::Result<()> {
        let growth = end.saturating_sub(self.inodes[inode].visible.len() as u64);
        match self.capacity {
            Some(capacity) if growth > 0 && self.used() + growth > capacity => {
                Err(io::ErrorKind::StorageFull.into())
            }
            _ => Ok(()),
        }
    }

    /// A path and all its descendants, which follow it in sort order.
    fn tree<'a>(&'a self, path: &'a Path) -> impl Iterator<Item = (&'a PathBuf, &'a Node)> {
        self.names.range(path.to_path_buf()..).take_while(move |(name, _)| name.starts_with(path))
    }

    fn is_directory(&self, path: &Path) -> bool {
        let is_root = path.parent().is_none() || path == Path::new(".");
        is_root || self.names.get(path) == Some(&Node::Directory)
    }

    fn describe(&self, path: &Path, node: Node) -> DirectoryEntry {
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        match node {
            Node::Directory => DirectoryEntry { name, is_directory: true, bytes: 0, modified: UNIX_EPOCH },
            Node::File(inode) => {
                let inode = &self.inodes[inode];
                let bytes = inode.visible.len() as u64;
                DirectoryEntry { name, is_directory: false, bytes, modified: inode.modified }
            }
        }
    }
}

impl Disk for MemDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.0.lock();
        let mut missing: Vec<&Path> = path.ancestors().filter(|part| !inner.is_directory(part)).collect();
        missing.retain(|part| !part.as_os_str().is_empty());
        for directory in missing.into_iter().rev() {
            inner.before_change()?;
            let added = Some((directory.to_path_buf(), Node::Directory));
            inner.change_name(NameChange { removed: None, added });
            inner.sync_names(&parent_of(directory));
        }
        Ok(())
    }

    fn create_dir_all_unsynced(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.0.lock();
        let mut missing: Vec<&Path> = path.ancestors().filter(|part| !inner.is_directory(part)).collect();
        missing.retain(|part| !part.as_os_str().is_empty());
        for directory in missing.into_iter().rev() {
            inner.before_change()?;
            let added = Some((directory.to_path_buf(), Node::Directory));
            inner.change_name(NameChange { removed: None, added });
        }
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirectoryEntry>> {
        let mut inner = self.0.lock();
        inner.faults.read()?;
        if !inner.is_directory(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let children = inner.tree(path).filter(|(child, _)| child.parent() == Some(path));
        Ok(children.map(|(child, node)| inner.describe(child, *node)).collect())
    }

    fn metadata(&self, path: &Path) -> io::Result<DirectoryEntry> {
        let inner = self.0.lock();
        let node = inner.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(inner.describe(path, *node))
    }

    fn open(&self, path: &Path, open_mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut inner = self.0.lock();
        let inode = match (inner.names.get(path).copied(), open_mode) {
            (Some(Node::Directory), _) => return Err(io::ErrorKind::IsADirectory.into()),
            (Some(Node::File(_)), OpenMode::CreateNew | OpenMode::CreatePrivate) => {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            (Some(Node::File(inode)), _) => inode,
            (None, OpenMode::Read | OpenMode::Write) => return Err(io::ErrorKind::NotFound.into()),
            (None, OpenMode::Create | OpenMode::CreateNew | OpenMode::CreatePrivate) => {
                if !inner.is_directory(&parent_of(path)) {
                    return Err(io::ErrorKind::NotFound.into());
                }
                inner.before_change()?;
                let now = inner.now();
                inner.inodes.push(Inode::empty(now));
                let inode = inner.inodes.len() - 1;
                inner.change_name(NameChange {
                    removed: None,
                    added: Some((path.to_path_buf(), Node::File(inode))),
                });
                inode
            }
        };
        Ok(Arc::new(MemFile { disk: self.0.clone(), inode, epoch: inner.epoch }))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.0.lock();
        inner.before_change()?;
        match inner.names.get(path) {
            Some(Node::File(_)) => {
                inner.change_name(NameChange { removed: Some(path.to_path_buf()), added: None });
                Ok(())
            }
            Some(Node::Directory) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.0.lock();
        inner.before_change()?;
        let to_remove: Vec<PathBuf> = inner.tree(path).map(|(name, _)| name.clone()).collect();
        if to_remove.is_empty() {
            return Err(io::ErrorKind::NotFound.into());
        }
        for name in to_remove.into_iter().rev() {
            inner.change_name(NameChange { removed: Some(name), added: None });
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut inner = self.0.lock();
        inner.before_change()?;
        let node = inner.names.get(from).copied().ok_or(io::ErrorKind::NotFound)?;
        if matches!(node, Node::Directory) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        inner.change_name(NameChange {
            removed: Some(from.to_path_buf()),
            added: Some((to.to_path_buf(), node)),
        });
        Ok(())
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut inner = self.0.lock();
        inner.before_change()?;
        let node = inner.names.get(from).copied().ok_or(io::ErrorKind::NotFound)?;
        if inner.names.contains_key(to) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        inner.change_name(NameChange { removed: None, added: Some((to.to_path_buf(), node)) });
        Ok(())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        if planted(Bug::DirectoryUnsynced) {
            return Ok(());
        }
        let mut inner = self.0.lock();
        inner.before_change()?;
        inner.faults.sync_dir()?;
        inner.sync_names(path);
        Ok(())
    }

    fn sync_all(&self, _path: &Path) -> io::Result<()> {
        let mut inner = self.0.lock();
        inner.before_change()?;
        inner.syncs += 1;
        let outcome = inner.faults.sync();
        let inner = &mut *inner;
        for inode in &mut inner.inodes {
            if outcome.is_ok() { inode.sync() } else { inode.discard_unsynced() }
        }
        if outcome.is_ok() {
            inner.unsynced_names.clear();
            inner.durable_names = inner.names.clone();
        }
        outcome
    }

    fn exists(&self, path: &Path) -> bool {
        let inner = self.0.lock();
        inner.is_directory(path) || inner.names.contains_key(path)
    }

    fn space(&self, _path: &Path) -> io::Result<DiskSpace> {
        let inner = self.0.lock();
        let (total, used) = (inner.capacity.unwrap_or(1 << 40), inner.used());
        Ok(DiskSpace { total, available: total.saturating_sub(used), used })
    }

    fn boot_and_mount_id(&self, _path: &Path) -> Option<u128> {
        Some(u128::from(self.0.lock().epoch))
    }

    fn lock(&self, path: &Path) -> io::Result<DiskLock> {
        let file = self.open(path, OpenMode::Create)?;
        drop(file);
        let mut inner = self.0.lock();
        if inner.locks.iter().any(|locked| locked == path) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        inner.locks.push(path.to_path_buf());
        Ok(DiskLock::from_guard(MemLock {
            disk: self.0.clone(),
            path: path.to_path_buf(),
            epoch: inner.epoch,
        }))
    }
}

struct MemLock {
    disk: Arc<Mutex<Inner>>,
    path: PathBuf,
    epoch: u64,
}

impl Drop for MemLock {
    fn drop(&mut self) {
        let mut inner = self.disk.lock();
        if inner.epoch == self.epoch {
            inner.locks.retain(|locked| *locked != self.path);
        }
    }
}

fn parent_of(path: &Path) -> PathBuf {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or_else(|| Path::new(".")).to_owned()
}

#[cfg(test)]
#[path = "mem_disk_tests.rs"]
mod tests;
