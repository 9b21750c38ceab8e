//! Reads a store's marker files and directories once, into [`StoreFacts`].
//!
//! Invariant: reading writes nothing and cannot fail. A read error is recorded as a fact, because it must stop a
//! broker's start but not a restore that replaces the store.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use disk::{DirectoryEntry, Disk, DiskError, bak_path, read_file, reject_dangling_link};
use raft_log::LogInfo;
use serde::Deserialize;
use store::StoreConfig;

use crate::error::StoreRefusal;
use crate::marker;
use crate::origin::{StoreProvenance, TieredOrigin};
use crate::overlay::OverlayDisk;
use crate::partial_store::LogFacts;
use crate::unservable_store::ForeignFiles;

/// The offset of Trireme's signature in the checkpoint file. RocketMQ leaves these bytes zero. `SIGNATURE` is the
/// prefix that all versions share.
const SIGNATURE_OFFSET: usize = 2048;
const SIGNATURE: &[u8] = b"TRIREME";
/// A directory with only these entries counts as empty. It may be a mount point.
const IGNORED_ENTRIES: [&str; 3] = [marker::LOCK, marker::RESTORING, "lost+found"];
const SEGMENT_NAME_DIGITS: usize = 20;

/// The state of a store when it was locked.
#[derive(Debug, Clone)]
pub struct StoreFacts {
    /// The root directory.
    pub root: PathBuf,
    /// The directory of the commit log.
    pub log: PathBuf,
    /// How far the store has been used.
    pub usage: StoreLifeStage,
    /// Whether the store is the original or a copy.
    pub origin: StoreProvenance,
    /// Whether it is a copy of the store that last used the object store of tiered storage.
    pub tiered_origin: TieredOrigin,
    /// Whether `mqbroker import` created the store.
    pub is_import: bool,
    /// Whether the Raft group was restarted from another store, and this one runs only so that its messages can be read.
    pub is_rescue: bool,
    /// Whether Raft's directory exists. Only the log says whether it belongs to a group.
    pub has_raft_directory: bool,
    /// The generation of the store's last Raft group, which each `--beginNewGroup` raises; 0 for a master or slave.
    pub generation: u64,
    /// The group and node that own the Raft log, if there is one.
    pub raft_log_info: Result<Option<LogInfo>, StoreRefusal>,
    pub(crate) import_source: Option<PathBuf>,
    /// Set if a restore is unfinished: which log directory its marker names.
    pub(crate) restoring: Option<RestoringLog>,
    /// With it, an operator accepts a mismatched commit log.
    pub(crate) has_accept_log_marker: bool,
    pub(crate) has_trireme_checkpoint: bool,
    /// Whether the store has a lock file or a log directory, which a broker creates first.
    pub(crate) was_opened: bool,
    pub(crate) rocketmq_files: ForeignFiles,
    pub(crate) log_facts: Result<LogFacts, StoreRefusal>,
    /// An error if a segment is a symlink to an unmounted disk. Recovery would treat it as truncated.
    pub(crate) dangling_link_check: Result<(), StoreRefusal>,
    /// What the root directory holds besides the log.
    pub(crate) root_entries: Result<Vec<StoreEntry>, StoreRefusal>,
    pub(crate) log_entries: Result<Vec<StoreEntry>, StoreRefusal>,
}

/// How far a root directory has been used, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoreLifeStage {
    /// Nothing in the directory describes a log.
    Unused,
    /// Has metadata or consume queues, as an operator prepares them, but no checkpoint.
    Prepared,
    /// A store that Trireme has not run on, such as RocketMQ's.
    Foreign,
    /// Written by an import; no broker has started on it.
    Imported,
    /// Trireme has run on the store and owns it, whatever other files it contains.
    Served,
}

/// Whether an interrupted restore used the log directory that is configured now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RestoringLog {
    ConfiguredDirectory,
    Other,
}

/// A file, link or directory in the store's root or in the directory of its commit log.
#[derive(Debug, Clone)]
pub struct StoreEntry {
    /// Its path.
    pub path: PathBuf,
    pub(crate) name: String,
    /// False for a link to a directory.
    pub(crate) is_directory: bool,
}

impl StoreEntry {
    /// Whether the name is that of a segment, complete or temporary.
    pub fn is_segment(&self) -> bool {
        let stem = self.path.file_stem().and_then(OsStr::to_str);
        stem.is_some_and(|stem| stem.len() == SEGMENT_NAME_DIGITS && stem.parse::<u64>().is_ok())
    }
}

impl StoreFacts {
    pub(crate) fn read(shared_disk: &Arc<dyn Disk>, config: &StoreConfig) -> Self {
        let (disk, root, log) = (&**shared_disk, config.root.clone(), config.commit_log_directory());
        let has = |name: &str| disk.exists(&root.join(name));
        // Read through an overlay, because the readers of Raft's files rename a corrupt one.
        let overlay: Arc<dyn Disk> = Arc::new(OverlayDisk::new(shared_disk, UNIX_EPOCH));
        let raft = root.join(marker::RAFT);
        let raft_log_info =
            LogInfo::read(&*overlay, &raft).map_err(|error| StoreRefusal::Label(Arc::new(error)));
        let (is_import, has_raft_directory) = (has(marker::IMPORT), has(marker::RAFT));
        let has_trireme_checkpoint = has_signature(disk, &root);
        let is_store = has_raft_directory || has(marker::CHECKPOINT);
        let usage = if !is_store
            && ![marker::ABORT, "checkpoint.bak", "config", "consumequeue"].into_iter().any(has)
        {
            StoreLifeStage::Unused
        } else if is_import || disk.exists(&bak_path(&root.join(marker::IMPORT))) {
            // At startup a replica creates the Raft directory, and a master or slave the `origin` marker.
            if has_raft_directory || has(marker::ORIGIN) {
                StoreLifeStage::Served
            } else {
                StoreLifeStage::Imported
            }
        } else if !matches!(raft_log_info, Ok(None)) || has_trireme_checkpoint {
            StoreLifeStage::Served
        } else if is_store {
            StoreLifeStage::Foreign
        } else {
            StoreLifeStage::Prepared
        };
        let log_entries = list_entries(disk, &log, &log);
        Self {
            usage,
            origin: StoreProvenance::read(disk, &root, is_import),
            tiered_origin: TieredOrigin::read(disk, &root),
            is_import,
            is_rescue: has(marker::RESCUE),
            has_raft_directory,
            generation: raft_log::persisted_identity(&overlay, &raft).generation,
            raft_log_info,
            import_source: import_source(disk, &root),
            restoring: restoring(disk, &root, &log),
            has_accept_log_marker: has(marker::ACCEPT_LOG),
            has_trireme_checkpoint,
            was_opened: has(marker::LOCK) || has("commitlog"),
            rocketmq_files: ForeignFiles::read(disk, &root),
            log_facts: LogFacts::read(shared_disk, config).map_err(StoreRefusal::from),
            dangling_link_check: log_entries
                .iter()
                .flatten()
                .try_for_each(|file| Ok(reject_dangling_link(disk, &file.path)?)),
            root_entries: list_entries(disk, &root, &log),
            log_entries,
            root,
            log,
        }
    }
}

fn has_signature(disk: &dyn Disk, root: &Path) -> bool {
    let checkpoint = read_file(disk, &root.join(marker::CHECKPOINT)).ok().flatten().unwrap_or_default();
    checkpoint.get(SIGNATURE_OFFSET..).is_some_and(|bytes| bytes.starts_with(SIGNATURE))
}

fn import_source(disk: &dyn Disk, root: &Path) -> Option<PathBuf> {
    #[derive(Deserialize)]
    struct Import {
        source: PathBuf,
    }
    // Without hard links, a file that is being replaced briefly exists only as its `.bak`.
    let path = root.join(marker::IMPORT);
    let text = read_file(disk, &if disk.exists(&path) { path } else { bak_path(&path) }).ok()??;
    serde_json::from_slice::<Import>(&text).ok().map(|import| import.source)
}

fn restoring(disk: &dyn Disk, root: &Path, log: &Path) -> Option<RestoringLog> {
    let named = read_file(disk, &root.join(marker::RESTORING)).transpose()?.unwrap_or_default();
    let is_same = absolute(Path::new(OsStr::from_bytes(&named))) == absolute(log);
    Some(if is_same { RestoringLog::ConfiguredDirectory } else { RestoringLog::Other })
}

/// The entries of a directory, except the one that is or contains the log directory.
fn list_entries(disk: &dyn Disk, directory: &Path, log: &Path) -> Result<Vec<StoreEntry>, StoreRefusal> {
    let listed = match disk.list(directory) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        listed => listed.map_err(|error| DiskError::io("list", directory, error))?,
    };
    let entry = |DirectoryEntry { name, is_directory, .. }| {
        let path = directory.join(&name);
        StoreEntry { is_directory: is_directory && !disk.is_link(&path), path, name }
    };
    let log_paths = path_aliases(disk, log);
    let directory_paths = path_aliases(disk, directory);
    let leads_to_log = |name: &str| {
        directory_paths
            .iter()
            .any(|directory| log_paths.iter().any(|log| log.starts_with(directory.join(name))))
    };
    let is_content =
        |entry: &StoreEntry| !IGNORED_ENTRIES.contains(&entry.name.as_str()) && !leads_to_log(&entry.name);
    Ok(listed.into_iter().map(entry).filter(is_content).collect())
}

/// The absolute path, and what it becomes as the symbolic links in it are resolved from left to right.
fn path_aliases(disk: &dyn Disk, path: &Path) -> BTreeSet<PathBuf> {
    let path = absolute(path);
    // Only the real disk can open directories, and only it has symlinks.
    let ancestors = path.ancestors().filter(|ancestor| disk.open_directory(ancestor).is_some());
    let resolve =
        |ancestor: &Path| Some(ancestor.canonicalize().ok()?.join(path.strip_prefix(ancestor).ok()?));
    ancestors.filter_map(resolve).chain([path.clone()]).collect()
}

pub(crate) fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}
