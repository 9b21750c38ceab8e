//! Locks a store, and grants write access to it.
//!
//! Invariant: a [`WritableStoreDir`] holds the lock from before its *facts* (paths, marker files, Raft state) were read until
//! it is released or dropped. Its disk is *pinned*: it accesses the locked directories by descriptor, so that a later mount
//! cannot redirect a write.

pub(crate) mod identity;

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use disk::{Disk, DiskError, DiskLock, OpenMode, Segments, pin_directory, replace_file};
use parking_lot::Mutex;
use store::{MessageStore, StoreConfig, StoreError, StoreHooks};

use crate::decision::{StorePlan, decide};
use crate::error::StoreRefusal;
use crate::facts::{StoreEntry, StoreFacts, absolute};
use crate::marker;
use crate::origin::{self, StoreProvenance, TieredOrigin};
use crate::overlay::OverlayDisk;
use crate::permissions::restrict_permissions;
use crate::purpose::{OpenPurpose, ServeMode};

/// A store that no other process uses, and its facts. Nothing has been written to it.
#[derive(Debug)]
pub struct LockedStoreDir {
    disk: Arc<dyn Disk>,
    config: StoreConfig,
    /// `None` in a directory without a lock file. That may be a mistyped path or a bare mount point, where a refusal
    /// must create no file.
    lock: Option<DiskLock>,
    /// Whether `lock` covers the directory of the commit log too.
    has_log_lock: bool,
    facts: Box<StoreFacts>,
}

/// A store that this process may write to.
#[derive(Debug)]
pub struct WritableStoreDir {
    disk: Arc<dyn Disk>,
    config: StoreConfig,
    lock: Mutex<Option<DiskLock>>,
    facts: Box<StoreFacts>,
    plan: StorePlan,
}

impl LockedStoreDir {
    /// Locks the store that `config` names, and reads its markers.
    pub fn lock(disk: &Arc<dyn Disk>, config: StoreConfig) -> Result<Self, StoreRefusal> {
        let path = config.root.join(marker::LOCK);
        let mut disk = Arc::clone(disk);
        let lock = disk.exists(&path).then(|| lock_store(&mut disk, &config.root)).transpose()?;
        let facts = Box::new(StoreFacts::read(&disk, &config));
        Ok(Self { facts, disk, config, lock, has_log_lock: false })
    }

    /// The state of the store when it was locked.
    pub fn facts(&self) -> &StoreFacts {
        &self.facts
    }

    /// A disk for inspecting the store, such as its log entries. Writes to it stay in memory.
    pub fn overlay(&self) -> Arc<dyn Disk> {
        Arc::new(OverlayDisk::new(&self.disk, UNIX_EPOCH))
    }

    /// Takes ownership of the store for `purpose`, unless [`decide`] refuses.
    pub fn own(self, purpose: OpenPurpose<'_>) -> Result<WritableStoreDir, StoreRefusal> {
        let Self { mut disk, config, lock, has_log_lock, mut facts } = self;
        let mut plan = decide(&facts, purpose)?;
        let root = &config.root;
        let Some(mut lock) = lock else {
            // Probe the log's lock first, so that this refusal also leaves no lock file.
            lock_log(&*disk, &facts.log)?;
            disk.create_dir_all(root).map_err(io_error("create", root))?;
            let lock = Some(lock_store(&mut disk, root)?);
            // Another process may have used the store since the facts were read.
            let facts = Box::new(StoreFacts::read(&disk, &config));
            return Self { facts, disk, config, lock, has_log_lock }.own(purpose);
        };
        if matches!(purpose, OpenPurpose::Serve(_)) && !disk.exists(&facts.log) && !disk.is_link(&facts.log) {
            disk.create_dir_all(&facts.log).map_err(io_error("create", &facts.log))?;
        }
        if !has_log_lock {
            let pinned = pin_directory(&disk, &facts.log);
            let is_pinned = pinned.is_some();
            disk = pinned.unwrap_or(disk);
            lock = DiskLock::from_guard((lock, lock_log(&*disk, &facts.log)?));
            // The log's volume may have been mounted since the facts were read.
            if is_pinned && disk.list(&facts.log).is_ok_and(|entries| !entries.is_empty()) {
                *facts = StoreFacts::read(&disk, &config);
                plan = decide(&facts, purpose)?;
            }
        }
        if let OpenPurpose::Serve(mode) = purpose {
            check_writable(&*disk, &facts, mode)?;
            restrict_permissions(&*disk, &facts);
        }
        plan.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        Ok(WritableStoreDir { disk, config, lock: Mutex::new(Some(lock)), facts, plan })
    }
}

impl WritableStoreDir {
    /// The state of the store before the first write.
    pub fn facts(&self) -> &StoreFacts {
        &self.facts
    }

    /// The disk for every access to the store. Through any other, a later mount could redirect the store's paths.
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// Reads the facts again under the same lock, for the next step of a command.
    pub fn reload(&self) -> LockedStoreDir {
        // Ignore the `restoring` marker: this owner wrote it.
        let facts = Box::new(StoreFacts { restoring: None, ..StoreFacts::read(&self.disk, &self.config) });
        let (disk, config) = (Arc::clone(&self.disk), self.config.clone());
        LockedStoreDir { disk, config, lock: Some(self.disk_lock()), has_log_lock: true, facts }
    }

    /// Releases the lock once every message store opened from this value is closed. Explicit, because parts of a
    /// stopped broker may still hold this value.
    pub fn release(&self) {
        *self.lock.lock() = None;
    }

    fn disk_lock(&self) -> DiskLock {
        self.lock.lock().clone().expect("the store is not opened after `release`")
    }

    /// Opens and recovers the message store of a master or slave.
    pub fn open_store(&self, hooks: StoreHooks) -> Result<Arc<MessageStore>, StoreError> {
        MessageStore::open_locked(self.disk_lock(), self.config.clone(), Arc::clone(&self.disk), hooks)
    }

    /// Opens the message store on `segments`, which Raft writes.
    pub fn open_store_on_segments(
        &self,
        segments: &Arc<Segments>,
        hooks: StoreHooks,
    ) -> Result<Arc<MessageStore>, StoreError> {
        let (segments, disk) = (Arc::clone(segments), Arc::clone(&self.disk));
        MessageStore::open_locked_with_external_log(
            self.disk_lock(),
            segments,
            self.config.clone(),
            disk,
            hooks,
        )
    }

    /// Deletes the plan's `to_remove`. The root and log directories stay, because they may be mount points.
    pub fn clear(&self) -> Result<(), DiskError> {
        for StoreEntry { path, is_directory, .. } in &self.plan.to_remove {
            match if *is_directory { self.disk.remove_dir_all(path) } else { self.disk.remove(path) } {
                // A mount point, which is empty now.
                Err(error) if *is_directory && error.kind() == ErrorKind::ResourceBusy => {}
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                removed => removed.map_err(io_error("remove", path))?,
            }
        }
        Ok(())
    }

    /// Keeps [`Self::clear`] from deleting `path`, which this owner has overwritten.
    pub fn exclude_from_clear(&mut self, path: &Path) {
        self.plan.to_remove.retain(|entry| absolute(&entry.path) != absolute(path));
    }

    /// Writes the `restoring` marker, and empties the store.
    pub fn start_restore(&self) -> Result<(), DiskError> {
        let (path, log) = (self.facts.root.join(marker::RESTORING), absolute(&self.facts.log));
        let text = log.as_os_str().as_encoded_bytes();
        if self.plan.replaces_store && self.facts.restoring.is_none() {
            // Write atomically: a full disk must not leave a partial marker in a store that is still intact.
            replace_file(&*self.disk, &path, text)?;
        } else {
            // Write in place: a leftover temporary file would make the directory count as used.
            let written = self.disk.open(&path, OpenMode::Create).and_then(|file| {
                file.write_at(0, text)?;
                file.set_len(text.len() as u64)?;
                file.sync_data()?;
                self.disk.sync_dir(&self.facts.root)
            });
            written.map_err(io_error("write", &path))?;
        }
        self.clear()
    }

    /// Ends a restore from the object store. A backup contains its own marker instead.
    pub fn mark_restored(&self) -> Result<(), DiskError> {
        let (disk, root) = (&self.disk, &self.facts.root);
        let path = root.join(marker::RESTORING);
        disk.sync_dir(root).map_err(io_error("sync", root))?;
        disk.rename(&path, &root.join(marker::RESTORED))
            .and_then(|()| disk.sync_dir(root))
            .map_err(io_error("rename", &path))
    }

    /// Removes the operator's `accept-log` marker after a start, so that it cannot hide a later mismatch.
    pub fn remove_accept_log_marker(&self) -> Result<(), DiskError> {
        if !self.facts.has_accept_log_marker {
            return Ok(());
        }
        let path = self.facts.root.join(marker::ACCEPT_LOG);
        tracing::warn!(mark = %path.display(), "the commit log was accepted as it is; removing the marker file");
        self.remove_marker(marker::ACCEPT_LOG)
    }

    /// Marks the store as the original, which distinguishes it from all existing copies.
    pub fn mark_store_as_original(&self) -> Result<(), DiskError> {
        let root = &self.facts.root;
        self.remove_marker(marker::RESTORED)?;
        if self.disk.file_identity(root).is_none() {
            return self.remove_marker(marker::ORIGIN);
        }
        origin::write(&*self.disk, root, marker::ORIGIN, StoreProvenance::text)
            .map_err(io_error("write", &root.join(marker::ORIGIN)))
    }

    /// Makes the next master on this store treat it as a copy.
    pub fn mark_as_slave_copy(&self) -> Result<(), DiskError> {
        match self.facts.origin {
            StoreProvenance::Original | StoreProvenance::Unmarked => {
                replace_file(&*self.disk, &self.facts.root.join(marker::ORIGIN), b"slave\n")
            }
            StoreProvenance::Copy | StoreProvenance::Restored | StoreProvenance::Backup => Ok(()),
        }
    }

    /// Makes the store the original for tiered storage. `site` identifies its machine, address and directory.
    pub fn mark_tiered_original(&self, site: &str) -> io::Result<()> {
        let text = |identity| Some(TieredOrigin::text(identity, site));
        origin::write(&*self.disk, &self.facts.root, marker::TIERED_ORIGIN, text)
    }

    /// Creates a marker durably, unless it exists.
    pub fn add_marker(&self, name: &str, content: &[u8]) -> Result<(), DiskError> {
        let path = self.facts.root.join(name);
        if self.disk.exists(&path) { Ok(()) } else { replace_file(&*self.disk, &path, content) }
    }

    /// Removes a marker durably, if it exists.
    pub fn remove_marker(&self, name: &str) -> Result<(), DiskError> {
        let path = self.facts.root.join(name);
        if !self.disk.exists(&path) {
            return Ok(());
        }
        let directory = path.parent().unwrap_or(&self.facts.root);
        self.disk
            .remove(&path)
            .and_then(|()| self.disk.sync_dir(directory))
            .map_err(io_error("remove", &path))
    }
}

/// Pins the disk to the root directory, and locks the store. The directory is locked too: an operator may take the lock file for a stale
/// one, and delete it while its broker runs.
fn lock_store(disk: &mut Arc<dyn Disk>, root: &Path) -> Result<DiskLock, StoreRefusal> {
    if let Some(pinned) = pin_directory(disk, root) {
        *disk = pinned;
    }
    let path = root.join(marker::LOCK);
    let directory = disk.lock_directory(root).map_err(|_| StoreRefusal::Locked { path: path.clone() })?;
    Ok(DiskLock::from_guard((directory, lock_file(&**disk, &path)?)))
}

/// Checks each directory, since each may be a separate volume. Otherwise the broker would start, and fail at its first
/// message or topic.
fn check_writable(disk: &dyn Disk, facts: &StoreFacts, mode: &ServeMode) -> Result<(), DiskError> {
    // A replica has its metadata in the log, and only reads `config`.
    let tables = (!matches!(mode, ServeMode::Replica(_))).then(|| facts.root.join("config"));
    for path in [&facts.root, &facts.log, &facts.root.join("consumequeue")].into_iter().chain(&tables) {
        match disk.check_writable(path).map_err(io_error("write to", path)) {
            Err(error) if error.is_denied() => return Err(error),
            // The directory may not exist yet. The code that uses it reports other failures.
            _ => {}
        }
    }
    Ok(())
}

/// Locks the log's directory: a copied configuration file may name another root directory but the same log.
fn lock_log(disk: &dyn Disk, log: &Path) -> Result<Option<DiskLock>, StoreRefusal> {
    disk.lock_directory(log).map_err(|_| StoreRefusal::Locked { path: log.to_owned() })
}

fn lock_file(disk: &dyn Disk, path: &Path) -> Result<DiskLock, StoreRefusal> {
    disk.lock(path).map_err(|error| match error.kind() {
        ErrorKind::WouldBlock => StoreRefusal::Locked { path: path.to_owned() },
        _ => DiskError::io("lock", path, error).into(),
    })
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DiskError {
    move |error| DiskError::io(action, path, error)
}
