//! Everything that a store's marks say, read once.
//!
//! Always true: the look writes nothing, and cannot fail. What is unreadable is a fact too: it stops a start, and not the restore that
//! replaces it.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use disk::{DirectoryEntry, Disk, DiskError, bak_path, check_link, read_whole};
use raft_log::LogLabel;
use serde::Deserialize;
use store::StoreConfig;

use crate::error::Refusal;
use crate::foreign_store::ForeignFiles;
use crate::half_store::Halves;
use crate::mark;
use crate::origin::{Origin, TieredOrigin};
use crate::overlay::Overlay;

/// Where a checkpoint of this broker has its signature, and its prefix in every version. RocketMQ leaves these bytes zero.
const SIGNATURE_AT: usize = 2048;
const SIGNATURE: &[u8] = b"TRIREME";
/// These make no directory a used one. It may be a mount point.
const NO_CONTENT: [&str; 3] = [mark::LOCK, mark::RESTORING, "lost+found"];
const SEGMENT_NAME_DIGITS: usize = 20;

/// A store as it was when it was locked.
#[derive(Debug, Clone)]
pub struct Facts {
    /// The root directory.
    pub root: PathBuf,
    /// The directory of the commit log.
    pub log: PathBuf,
    /// Whether it has been used.
    pub usage: Usage,
    /// Whether it is a copy.
    pub origin: Origin,
    /// The same for tiered storage.
    pub tiered_origin: TieredOrigin,
    /// Whether `mqbroker import` has created it.
    pub is_import: bool,
    /// Whether it was superseded, and runs so that its messages can be read.
    pub is_rescue: bool,
    /// Whether Raft's directory exists. Only the log says whether it belongs to a group.
    pub has_raft_directory: bool,
    /// The generation of the group in which it last ran; 0 for a classic store.
    pub generation: u64,
    /// Whose Raft log it has.
    pub label: Result<Option<LogLabel>, Refusal>,
    /// The store that it is imported from.
    pub(crate) import_source: Option<PathBuf>,
    /// The directory of the log that an unfinished restore has named.
    pub(crate) restoring: Option<RestoringLog>,
    pub(crate) accepts_log: bool,
    pub(crate) has_own_checkpoint: bool,
    /// Whether it has a lock file or a log directory, which a broker creates first.
    pub(crate) was_opened: bool,
    pub(crate) foreign: ForeignFiles,
    pub(crate) halves: Result<Halves, Refusal>,
    /// A segment that is a link to a disk that is not mounted. Both logs would take it for a truncated one.
    pub(crate) links: Result<(), Refusal>,
    /// What the root directory holds besides the log.
    pub(crate) in_root: Result<Vec<Entry>, Refusal>,
    pub(crate) in_log: Result<Vec<Entry>, Refusal>,
}

/// How far a root directory has been used, in rising order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Usage {
    /// It has nothing that describes a log.
    Unused,
    /// It has tables or queues, as an operator prepares them, and no checkpoint.
    Prepared,
    /// It is a store that this broker has not taken over, such as RocketMQ's.
    Foreign,
    /// An import has written it, and no broker has started on it.
    Imported,
    /// This broker has run on it. It is its own, whatever else lies there.
    Served,
}

/// The configuration may have changed since a restore was interrupted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RestoringLog {
    Configured,
    Other,
}

/// A file, link or directory in the store's root or in the directory of its commit log.
#[derive(Debug, Clone)]
pub struct Entry {
    /// Its path.
    pub path: PathBuf,
    pub(crate) name: String,
    /// False for a link to a directory.
    pub(crate) is_directory: bool,
}

impl Entry {
    /// Whether it is named as a segment, or as an unfinished one.
    pub fn is_segment(&self) -> bool {
        let stem = self.path.file_stem().and_then(OsStr::to_str);
        stem.is_some_and(|stem| stem.len() == SEGMENT_NAME_DIGITS && stem.parse::<u64>().is_ok())
    }
}

impl Facts {
    pub(crate) fn read(shared: &Arc<dyn Disk>, config: &StoreConfig) -> Self {
        let (disk, root, log) = (&**shared, config.root.clone(), config.commit_log_directory());
        let has = |name: &str| disk.exists(&root.join(name));
        // The readers of Raft's files set a damaged one aside.
        let overlay: Arc<dyn Disk> = Arc::new(Overlay::new(shared, UNIX_EPOCH));
        let raft = root.join(mark::RAFT);
        let label = LogLabel::read(&*overlay, &raft).map_err(|error| Refusal::Label(Arc::new(error)));
        let (is_import, has_raft_directory) = (has(mark::IMPORT), has(mark::RAFT));
        let has_own_checkpoint = has_signature(disk, &root);
        let is_store = has_raft_directory || has(mark::CHECKPOINT);
        let usage =
            if !is_store && ![mark::ABORT, "checkpoint.bak", "config", "consumequeue"].into_iter().any(has) {
                Usage::Unused
            } else if is_import || disk.exists(&bak_path(&root.join(mark::IMPORT))) {
                // A replica creates the first at its start, and a classic broker the second.
                if has_raft_directory || has(mark::ORIGIN) { Usage::Served } else { Usage::Imported }
            } else if !matches!(label, Ok(None)) || has_own_checkpoint {
                Usage::Served
            } else if is_store {
                Usage::Foreign
            } else {
                Usage::Prepared
            };
        let in_log = content(disk, &log, &log);
        Self {
            usage,
            origin: Origin::read(disk, &root, is_import),
            tiered_origin: TieredOrigin::read(disk, &root),
            is_import,
            is_rescue: has(mark::RESCUE),
            has_raft_directory,
            generation: raft_log::kept_identity(&overlay, &raft).generation,
            label,
            import_source: import_source(disk, &root),
            restoring: restoring(disk, &root, &log),
            accepts_log: has(mark::ACCEPT_LOG),
            has_own_checkpoint,
            was_opened: has(mark::LOCK) || has("commitlog"),
            foreign: ForeignFiles::read(disk, &root),
            halves: Halves::read(shared, config).map_err(Refusal::from),
            links: in_log.iter().flatten().try_for_each(|file| Ok(check_link(disk, &file.path)?)),
            in_root: content(disk, &root, &log),
            in_log,
            root,
            log,
        }
    }
}

fn has_signature(disk: &dyn Disk, root: &Path) -> bool {
    let checkpoint = read_whole(disk, &root.join(mark::CHECKPOINT)).ok().flatten().unwrap_or_default();
    checkpoint.get(SIGNATURE_AT..).is_some_and(|bytes| bytes.starts_with(SIGNATURE))
}

fn import_source(disk: &dyn Disk, root: &Path) -> Option<PathBuf> {
    #[derive(Deserialize)]
    struct Import {
        source: PathBuf,
    }
    // Without hard links a replaced file has only the name of its backup for a moment.
    let path = root.join(mark::IMPORT);
    let text = read_whole(disk, &if disk.exists(&path) { path } else { bak_path(&path) }).ok()??;
    serde_json::from_slice::<Import>(&text).ok().map(|import| import.source)
}

fn restoring(disk: &dyn Disk, root: &Path, log: &Path) -> Option<RestoringLog> {
    let named = read_whole(disk, &root.join(mark::RESTORING)).transpose()?.unwrap_or_default();
    let is_same = absolute(Path::new(OsStr::from_bytes(&named))) == absolute(log);
    Some(if is_same { RestoringLog::Configured } else { RestoringLog::Other })
}

/// The entries of a directory, without the one that leads to the log.
fn content(disk: &dyn Disk, directory: &Path, log: &Path) -> Result<Vec<Entry>, Refusal> {
    let listed = match disk.list(directory) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        listed => listed.map_err(|error| DiskError::io("list", directory, error))?,
    };
    let entry = |DirectoryEntry { name, is_directory, .. }| {
        let path = directory.join(&name);
        Entry { is_directory: is_directory && !disk.is_link(&path), path, name }
    };
    let log_paths = spellings(disk, log);
    let directory_paths = spellings(disk, directory);
    let leads_to_log = |name: &str| {
        directory_paths
            .iter()
            .any(|directory| log_paths.iter().any(|log| log.starts_with(directory.join(name))))
    };
    let counts = |entry: &Entry| !NO_CONTENT.contains(&entry.name.as_str()) && !leads_to_log(&entry.name);
    Ok(listed.into_iter().map(entry).filter(counts).collect())
}

/// The absolute path, and what it becomes as the symbolic links in it are resolved from left to right.
fn spellings(disk: &dyn Disk, path: &Path) -> BTreeSet<PathBuf> {
    let path = absolute(path);
    // Only the machine's own disk opens directories, and only that disk has links.
    let ancestors = path.ancestors().filter(|ancestor| disk.open_directory(ancestor).is_some());
    let resolve =
        |ancestor: &Path| Some(ancestor.canonicalize().ok()?.join(path.strip_prefix(ancestor).ok()?));
    ancestors.filter_map(resolve).chain([path.clone()]).collect()
}

pub(crate) fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}
