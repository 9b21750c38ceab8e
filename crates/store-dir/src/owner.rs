//! The lock of a store, and the right to write to it.
//!
//! Always true: an [`OwnedStore`] has held the lock since before its facts were read, and holds it until it is released or dropped.
//! Its disk is pinned to the directories that it has locked.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use disk::{Disk, DiskError, DiskLock, OpenHow, Segments, pin, replace_file};
use parking_lot::Mutex;
use store::{Hooks, MessageStore, StoreConfig, StoreError};

use crate::closing::close_store;
use crate::decision::{Plan, decide};
use crate::error::Refusal;
use crate::facts::{Entry, Facts, absolute};
use crate::mark;
use crate::origin::{self, Origin, TieredOrigin};
use crate::overlay::Overlay;
use crate::purpose::{Mode, Purpose};

/// A store that no other process uses, and its facts. Nothing has been written to it.
#[derive(Debug)]
pub struct StoreDir {
    disk: Arc<dyn Disk>,
    config: StoreConfig,
    /// `None` in a directory without a lock file. It may be a mistyped path or a bare mount point, where a refusal must leave nothing.
    lock: Option<DiskLock>,
    /// Whether `lock` covers the directory of the commit log too.
    has_log_lock: bool,
    facts: Box<Facts>,
}

/// A store that this process may write to.
#[derive(Debug)]
pub struct OwnedStore {
    disk: Arc<dyn Disk>,
    config: StoreConfig,
    lock: Mutex<Option<DiskLock>>,
    facts: Box<Facts>,
    plan: Plan,
}

impl StoreDir {
    /// Locks the store that `config` names, and reads its marks.
    pub fn lock(disk: &Arc<dyn Disk>, config: StoreConfig) -> Result<Self, Refusal> {
        let path = config.root.join(mark::LOCK);
        let mut disk = Arc::clone(disk);
        let lock = disk.exists(&path).then(|| lock_store(&mut disk, &config.root)).transpose()?;
        let facts = Box::new(Facts::read(&disk, &config));
        Ok(Self { facts, disk, config, lock, has_log_lock: false })
    }

    /// What the marks say.
    pub fn facts(&self) -> &Facts {
        &self.facts
    }

    /// A disk for a closer look, such as at the entries of the log. What is written to it stays in memory.
    pub fn overlay(&self) -> Arc<dyn Disk> {
        Arc::new(Overlay::new(&self.disk, UNIX_EPOCH))
    }

    /// Takes the store for this purpose, unless [`decide`] refuses that.
    pub fn own(self, purpose: Purpose<'_>) -> Result<OwnedStore, Refusal> {
        let Self { mut disk, config, lock, has_log_lock, mut facts } = self;
        let mut plan = decide(&facts, purpose)?;
        let root = &config.root;
        let Some(mut lock) = lock else {
            // This refusal too comes before the lock file.
            lock_log(&*disk, &facts.log)?;
            disk.create_dir_all(root).map_err(failed("create", root))?;
            let lock = Some(lock_store(&mut disk, root)?);
            // Another process may have come and gone since the look.
            let facts = Box::new(Facts::read(&disk, &config));
            return Self { facts, disk, config, lock, has_log_lock }.own(purpose);
        };
        if matches!(purpose, Purpose::Serve(_)) && !disk.exists(&facts.log) && !disk.is_link(&facts.log) {
            disk.create_dir_all(&facts.log).map_err(failed("create", &facts.log))?;
        }
        if !has_log_lock {
            let pinned = pin(&disk, &facts.log);
            let is_pinned = pinned.is_some();
            disk = pinned.unwrap_or(disk);
            lock = DiskLock::holding((lock, lock_log(&*disk, &facts.log)?));
            // The volume of the log may have been mounted since the look.
            if is_pinned && disk.list(&facts.log).is_ok_and(|entries| !entries.is_empty()) {
                *facts = Facts::read(&disk, &config);
                plan = decide(&facts, purpose)?;
            }
        }
        if let Purpose::Serve(mode) = purpose {
            check_writable(&*disk, &facts, mode)?;
            close_store(&*disk, &facts);
        }
        plan.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        Ok(OwnedStore { disk, config, lock: Mutex::new(Some(lock)), facts, plan })
    }
}

impl OwnedStore {
    /// What the marks said before the first write.
    pub fn facts(&self) -> &Facts {
        &self.facts
    }

    /// The disk for every access to the store. On any other disk its paths may lead to another store.
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// The store as this owner has made it, under the same lock, for the next step of a command.
    pub fn look_again(&self) -> StoreDir {
        // The mark of an unfinished restore is this owner's.
        let facts = Box::new(Facts { restoring: None, ..Facts::read(&self.disk, &self.config) });
        let (disk, config) = (Arc::clone(&self.disk), self.config.clone());
        StoreDir { disk, config, lock: Some(self.disk_lock()), has_log_lock: true, facts }
    }

    /// Lets another process have the store, once the stores that were opened from it are closed. The parts of a stopped broker may
    /// still refer to this value.
    pub fn release(&self) {
        *self.lock.lock() = None;
    }

    fn disk_lock(&self) -> DiskLock {
        self.lock.lock().clone().expect("a store is not opened after its release")
    }

    /// Opens the messages as a classic store, and recovers it.
    pub fn open_store(&self, hooks: Hooks) -> Result<Arc<MessageStore>, StoreError> {
        MessageStore::open_locked(self.disk_lock(), self.config.clone(), Arc::clone(&self.disk), hooks)
    }

    /// Opens them on a log that Raft writes.
    pub fn open_store_on(
        &self,
        segments: &Arc<Segments>,
        hooks: Hooks,
    ) -> Result<Arc<MessageStore>, StoreError> {
        let (segments, disk) = (Arc::clone(segments), Arc::clone(&self.disk));
        MessageStore::open_locked_on(self.disk_lock(), segments, self.config.clone(), disk, hooks)
    }

    /// Deletes what the plan names. Either directory may be a mount point, so they stay.
    pub fn clear(&self) -> Result<(), DiskError> {
        for Entry { path, is_directory, .. } in &self.plan.removes {
            match if *is_directory { self.disk.remove_dir_all(path) } else { self.disk.remove(path) } {
                // A mount point, which is empty now.
                Err(error) if *is_directory && error.kind() == ErrorKind::ResourceBusy => {}
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                removed => removed.map_err(failed("remove", path))?,
            }
        }
        Ok(())
    }

    /// Keeps [`Self::clear`] from deleting a file that this owner has written in the place of one in the plan.
    pub fn spare(&mut self, path: &Path) {
        self.plan.removes.retain(|entry| absolute(&entry.path) != absolute(path));
    }

    /// Marks the store as unfinished, and empties it.
    pub fn begin_restore(&self) -> Result<(), DiskError> {
        let (path, log) = (self.facts.root.join(mark::RESTORING), absolute(&self.facts.log));
        let text = log.as_os_str().as_encoded_bytes();
        if self.plan.replaces_store && self.facts.restoring.is_none() {
            // On a full disk the mark must not appear in part: the store is still intact.
            replace_file(&*self.disk, &path, text)?;
        } else {
            // A temporary file would make an empty directory a used one.
            let written = self.disk.open(&path, OpenHow::Create).and_then(|file| {
                file.write_at(0, text)?;
                file.set_len(text.len() as u64)?;
                file.sync_data()?;
                self.disk.sync_dir(&self.facts.root)
            });
            written.map_err(failed("write", &path))?;
        }
        self.clear()
    }

    /// Ends a restore from the object store. A backup brings its own mark.
    pub fn mark_restored(&self) -> Result<(), DiskError> {
        let (disk, root) = (&self.disk, &self.facts.root);
        let path = root.join(mark::RESTORING);
        disk.sync_dir(root).map_err(failed("sync", root))?;
        disk.rename(&path, &root.join(mark::RESTORED))
            .and_then(|()| disk.sync_dir(root))
            .map_err(failed("rename", &path))
    }

    /// Removes the operator's mark after a start, so that it cannot excuse a later accident.
    pub fn end_acceptance(&self) -> Result<(), DiskError> {
        if !self.facts.accepts_log {
            return Ok(());
        }
        let path = self.facts.root.join(mark::ACCEPT_LOG);
        tracing::warn!(mark = %path.display(), "the commit log was accepted as it is; removing the mark");
        self.remove_mark(mark::ACCEPT_LOG)
    }

    /// Makes the store the original, from which all copies differ that exist now.
    pub fn mark_original(&self) -> Result<(), DiskError> {
        let root = &self.facts.root;
        self.remove_mark(mark::RESTORED)?;
        if self.disk.identity(root).is_none() {
            return self.remove_mark(mark::ORIGIN);
        }
        origin::write(&*self.disk, root, mark::ORIGIN, Origin::text)
            .map_err(failed("write", &root.join(mark::ORIGIN)))
    }

    /// Has the next master on this store take it for a copy.
    pub fn mark_slave(&self) -> Result<(), DiskError> {
        match self.facts.origin {
            Origin::Original | Origin::Unmarked => {
                replace_file(&*self.disk, &self.facts.root.join(mark::ORIGIN), b"slave\n")
            }
            Origin::Copy | Origin::Restored | Origin::Backup => Ok(()),
        }
    }

    /// Makes the store the original for tiered storage, at this site.
    pub fn mark_tiered_original(&self, site: &str) -> io::Result<()> {
        let text = |identity| Some(TieredOrigin::text(identity, site));
        origin::write(&*self.disk, &self.facts.root, mark::TIERED_ORIGIN, text)
    }

    /// Creates a mark durably, unless it exists.
    pub fn add_mark(&self, name: &str, content: &[u8]) -> Result<(), DiskError> {
        let path = self.facts.root.join(name);
        if self.disk.exists(&path) { Ok(()) } else { replace_file(&*self.disk, &path, content) }
    }

    /// Removes a mark durably, if it exists.
    pub fn remove_mark(&self, name: &str) -> Result<(), DiskError> {
        let path = self.facts.root.join(name);
        if !self.disk.exists(&path) {
            return Ok(());
        }
        let directory = path.parent().unwrap_or(&self.facts.root);
        self.disk.remove(&path).and_then(|()| self.disk.sync_dir(directory)).map_err(failed("remove", &path))
    }
}

/// Pins the disk to the root directory, and locks the store. The directory is locked too: an operator may take the lock file for a stale
/// one, and delete it while its broker runs.
fn lock_store(disk: &mut Arc<dyn Disk>, root: &Path) -> Result<DiskLock, Refusal> {
    if let Some(pinned) = pin(disk, root) {
        *disk = pinned;
    }
    let path = root.join(mark::LOCK);
    let directory = disk.lock_directory(root).map_err(|_| Refusal::Locked { path: path.clone() })?;
    Ok(DiskLock::holding((directory, lock_file(&**disk, &path)?)))
}

/// Each of these directories may be a volume of its own. The broker would otherwise start, and fail at its first message or topic.
fn check_writable(disk: &dyn Disk, facts: &Facts, mode: &Mode) -> Result<(), DiskError> {
    // A replica has its tables in the log, and only reads `config`.
    let tables = (!matches!(mode, Mode::Replica(_))).then(|| facts.root.join("config"));
    for path in [&facts.root, &facts.log, &facts.root.join("consumequeue")].into_iter().chain(&tables) {
        match disk.check_writable(path).map_err(failed("write to", path)) {
            Err(error) if error.is_denied() => return Err(error),
            // The directory may not exist yet. The code that uses it reports other failures.
            _ => {}
        }
    }
    Ok(())
}

/// A copied configuration file may name another root directory and the same log.
fn lock_log(disk: &dyn Disk, log: &Path) -> Result<Option<DiskLock>, Refusal> {
    disk.lock_directory(log).map_err(|_| Refusal::Locked { path: log.to_owned() })
}

fn lock_file(disk: &dyn Disk, path: &Path) -> Result<DiskLock, Refusal> {
    disk.lock(path).map_err(|error| match error.kind() {
        ErrorKind::WouldBlock => Refusal::Locked { path: path.to_owned() },
        _ => DiskError::io("lock", path, error).into(),
    })
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DiskError {
    move |error| DiskError::io(action, path, error)
}
