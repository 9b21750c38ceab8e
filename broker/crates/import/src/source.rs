//! A point-in-time view of RocketMQ's store: its mode, whether the broker runs, and the files of its log.
//!
//! Invariant: the limits for reading a running broker's log are sampled here, before any byte of the log is read.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use config::BrokerRole;
use disk::{Disk, DiskLock, OpenMode, read_file, reject_dangling_link};
use store_dir::marker;

use crate::dledger::{self, u64_at};
use crate::error::{ImportError, io_error};
use crate::light_queues::refuse_light_queues;
use crate::settings::ImportSettings;

/// Source: RocketMQ 5.3.3 `UtilAll.offset2FileName`.
const NAME_DIGITS: usize = 20;

/// Directories of unsupported features. Their topics would be served as ordinary ones, with wrong offsets.
const UNSUPPORTED: [(&str, &str); 3] = [
    (
        "batchconsumequeue",
        "the messages of topics with queue.type=BatchCQ cannot be imported. Delete these topics first",
    ),
    (
        "compaction/compactionLog",
        "Trireme has no topics with cleanup.policy=COMPACTION. Delete these topics first, and then this directory, which RocketMQ leaves behind",
    ),
    (marker::RAFT, "this is the store of a Trireme replica"),
];

/// How the broker replicated its log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SourceMode {
    /// A master, with slaves or without.
    Classic,
    Controller,
    /// With the directory of DLedger's index and checkpoint, and the last entry that is known to be committed.
    DLedger {
        directory: PathBuf,
        committed: Option<u64>,
    },
}

/// A file that is named by the offset of its first byte.
#[derive(Debug, Clone)]
pub(crate) struct NumberedFile {
    pub(crate) path: PathBuf,
    pub(crate) start: u64,
    pub(crate) bytes: u64,
}

#[derive(Debug)]
pub(crate) struct SourceStore {
    pub(crate) root: PathBuf,
    pub(crate) mode: SourceMode,
    pub(crate) segment_bytes: u64,
    /// The files of the log without gaps, up to the last one that was written to.
    pub(crate) segments: Vec<NumberedFile>,
    /// From this offset on the log has DLedger's format.
    pub(crate) dledger_from: u64,
    /// The directories that RocketMQ appends to; at least one.
    pub(crate) log_directories: Vec<PathBuf>,
    pub(crate) is_running: bool,
    /// Whether the broker was shut down gracefully.
    pub(crate) is_clean: bool,
    /// The store time of the last flushed message, from the checkpoint.
    pub(crate) flushed_ms: i64,
    /// In controller mode: the offset up to which the slaves have confirmed the log, from the checkpoint.
    pub(crate) confirmed_offset: u64,
    /// Keeps a stopped broker from starting.
    _lock: Option<DiskLock>,
}

impl SourceStore {
    pub(crate) fn open(disk: &dyn Disk, settings: &ImportSettings) -> Result<Self, ImportError> {
        let config = &settings.config;
        let root = config.root_dir();
        if !disk.exists(&root.join(marker::CHECKPOINT)) {
            return Err(ImportError::NoStore { path: root });
        }
        for (name, what) in UNSUPPORTED {
            let path = root.join(name);
            if disk.list(&path).is_ok_and(|entries| !entries.is_empty()) {
                return Err(ImportError::Unsupported { path, what });
            }
        }
        refuse_light_queues(disk, config)?;
        crate::refuse_tiered_data(disk, config)?;
        let (is_running, lock) = lock(disk, &root)?;
        let checkpoint = read_file(disk, &root.join(marker::CHECKPOINT))?.unwrap_or_default();
        let (mode, dledger_directories) = mode(disk, settings)?;
        check_directories(
            disk,
            if dledger_directories.is_empty() {
                &settings.classic_log_directories
            } else {
                &dledger_directories
            },
            settings,
        )?;
        let mut segments = log_files(disk, &settings.classic_log_directories)?;
        let mut dledger_files = log_files(disk, &dledger_directories)?;
        let in_use = if dledger_directories.is_empty() { &mut segments } else { &mut dledger_files };
        in_use.extend(log_files(disk, &settings.read_only_directories)?);
        // A directory may be named as read-only too.
        in_use.sort_by(|one, other| (one.start, &one.path).cmp(&(other.start, &other.path)));
        in_use.dedup_by(|one, other| one.path == other.path);
        let dledger_from = dledger_files.first().map_or(u64::MAX, |file| file.start);
        for unused in segments.extract_if(.., |file| file.start >= dledger_from) {
            if is_written(disk, &unused)? {
                let what = "it and DLedger's log both have messages at these offsets. Remove the one that the broker does not use";
                return Err(ImportError::Unsupported { path: unused.path, what });
            }
        }
        segments.extend(dledger_files);
        let segment_bytes = config.store.commit_log_segment.0;
        for file in segments.iter().filter(|file| file.bytes != segment_bytes) {
            reject_dangling_link(disk, &file.path)?;
        }
        // RocketMQ allocates files ahead.
        while segments.last().map(|last| is_written(disk, last)).transpose()? == Some(false) {
            segments.pop();
        }
        check_sequence(&segments, segment_bytes)?;
        Ok(Self {
            mode,
            segment_bytes,
            segments,
            dledger_from,
            log_directories: if dledger_directories.is_empty() {
                settings.classic_log_directories.clone()
            } else {
                dledger_directories
            },
            is_running,
            is_clean: !disk.exists(&root.join(marker::ABORT)),
            flushed_ms: u64_at(&checkpoint, 0).unwrap_or(0).cast_signed(),
            confirmed_offset: u64::try_from(u64_at(&checkpoint, 32).unwrap_or(0).cast_signed()).unwrap_or(0),
            root,
            _lock: lock,
        })
    }

    pub(crate) fn is_slave(&self, settings: &ImportSettings) -> bool {
        self.mode == SourceMode::Classic && settings.config.store.broker_role == BrokerRole::Slave
    }

    /// The offset of the first byte that has not expired.
    pub(crate) fn start(&self) -> u64 {
        self.segments.first().map_or(0, |first| first.start)
    }

    pub(crate) fn files_end(&self) -> u64 {
        self.segments.last().map_or(0, |last| last.start + self.segment_bytes)
    }

    pub(crate) fn segment(&self, position: u64) -> Option<&NumberedFile> {
        let nth = position.checked_sub(self.start())? / self.segment_bytes;
        self.segments.get(usize::try_from(nth).ok()?)
    }

    pub(crate) fn corruption_error(&self, position: u64, reason: String) -> ImportError {
        let at = position % self.segment_bytes;
        let named = || self.log_directories[0].join(file_name(position - at));
        let path = self.segment(position).map_or_else(named, |file| file.path.clone());
        ImportError::Corrupt { path, at, position, reason }
    }
}

/// Returns whether RocketMQ runs on the store, and the lock if it could be taken.
fn lock(disk: &dyn Disk, root: &Path) -> Result<(bool, Option<DiskLock>), ImportError> {
    let path = root.join(marker::LOCK);
    if !disk.exists(&path) {
        return Ok((false, None));
    }
    match disk.lock(&path) {
        Ok(lock) => Ok((false, Some(lock))),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok((true, None)),
        // A read-only store cannot be locked. Without `abort` it was closed.
        Err(error)
            if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem)
                && !disk.exists(&root.join(marker::ABORT)) =>
        {
            Ok((false, None))
        }
        Err(error) => Err(io_error("lock", &path)(error)),
    }
}

/// The mode, and the directories of DLedger's entries. The files decide, because the operator may have added the keys of a Raft
/// group to the configuration already.
fn mode(disk: &dyn Disk, settings: &ImportSettings) -> Result<(SourceMode, Vec<PathBuf>), ImportError> {
    let (root, keys) = (settings.config.root_dir(), &settings.config.raft);
    let directory = root.join(format!("dledger-{}", keys.self_id));
    if keys.enabled && disk.exists(&directory) {
        let mut data = settings.dledger_directories.clone();
        if data.is_empty() {
            data.push(directory.join("data"));
        } else if !data.iter().any(|path| disk.exists(path)) {
            return Err(ImportError::NoStore { path: data.remove(0) });
        }
        let committed = dledger::committed_index(disk, &directory);
        return Ok((SourceMode::DLedger { directory, committed }, data));
    }
    if disk.exists(&settings.epoch_file) && disk.exists(&settings.identity_file) {
        return Ok((SourceMode::Controller, Vec::new()));
    }
    let entries = disk.list(&root).map_err(io_error("list", &root))?;
    if let Some(other) = entries.iter().find(|entry| entry.is_directory && entry.name.starts_with("dledger-"))
    {
        let what = "enableDLegerCommitLog and dLegerSelfId do not name it. Use the configuration file of this replica";
        return Err(ImportError::Unsupported { path: root.join(&other.name), what });
    }
    Ok((SourceMode::Classic, Vec::new()))
}

/// Refuses a log with a directory that may be unmounted: its files would look expired.
fn check_directories(
    disk: &dyn Disk,
    written: &[PathBuf],
    settings: &ImportSettings,
) -> Result<(), ImportError> {
    let missing = written.iter().find(|path| written.len() > 1 && !disk.exists(path));
    let is_empty = |path: &&PathBuf| numbered_files(disk, path).is_ok_and(|files| files.is_empty());
    missing.or_else(|| settings.read_only_directories.iter().find(is_empty)).map_or(Ok(()), |path| {
        let what = "it has no commit log files. Mount it; if they have all expired, remove it from storePathCommitLog and \
                    readOnlyCommitLogStorePaths";
        Err(ImportError::Unsupported { path: path.clone(), what })
    })
}

fn check_sequence(segments: &[NumberedFile], segment_bytes: u64) -> Result<(), ImportError> {
    if let Some(file) =
        segments.iter().find(|file| file.bytes != segment_bytes || file.start % segment_bytes != 0)
    {
        return Err(ImportError::SegmentSize {
            path: file.path.clone(),
            found: file.bytes,
            configured: segment_bytes,
        });
    }
    match segments.windows(2).find(|pair| pair[0].start + segment_bytes != pair[1].start) {
        Some(pair) if pair[0].start == pair[1].start => Err(ImportError::Unsupported {
            path: pair[1].path.clone(),
            what: "another directory of the log has a file of the same name. Remove the one that the broker does not use",
        }),
        Some(pair) => Err(ImportError::SegmentMissing {
            path: pair[1].path.with_file_name(file_name(pair[0].start + segment_bytes)),
        }),
        None => Ok(()),
    }
}

fn file_name(start: u64) -> String {
    format!("{start:0NAME_DIGITS$}")
}

/// Whether anything was written to a log file. Probes past the first sector, which may be corrupt.
pub(crate) fn is_written(disk: &dyn Disk, file: &NumberedFile) -> Result<bool, ImportError> {
    const PROBE_BYTES: usize = 64 << 10;
    Ok(read_at(disk, &file.path, 0, PROBE_BYTES)?.iter().any(|byte| *byte != 0))
}

/// The files of a log that is spread over these directories, in the order of their offsets.
pub(crate) fn log_files(disk: &dyn Disk, directories: &[PathBuf]) -> Result<Vec<NumberedFile>, ImportError> {
    let mut files = Vec::new();
    for directory in directories {
        files.extend(numbered_files(disk, directory)?);
    }
    files.sort_by_key(|file| file.start);
    Ok(files)
}

/// The files of a log or a queue in the order of their offsets; none if the directory is missing.
pub(crate) fn numbered_files(disk: &dyn Disk, directory: &Path) -> Result<Vec<NumberedFile>, ImportError> {
    if !disk.exists(directory) {
        return Ok(Vec::new());
    }
    let entries = disk.list(directory).map_err(io_error("list", directory))?;
    let files = entries.into_iter().filter(|entry| !entry.is_directory && entry.name.len() == NAME_DIGITS);
    let numbered = files.filter_map(|entry| {
        Some(NumberedFile {
            start: entry.name.parse().ok()?,
            path: directory.join(entry.name),
            bytes: entry.bytes,
        })
    });
    Ok(numbered.collect())
}

pub(crate) fn read_at(disk: &dyn Disk, path: &Path, at: u64, len: usize) -> Result<Vec<u8>, ImportError> {
    let mut bytes = vec![0; len];
    let read = disk.open(path, OpenMode::Read).and_then(|file| file.read_at(at, &mut bytes));
    bytes.truncate(read.map_err(io_error("read", path))?);
    Ok(bytes)
}
