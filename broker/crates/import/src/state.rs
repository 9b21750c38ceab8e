//! `import.json` in the new store: the import's source, progress and comparison totals.
//!
//! Invariant: the file claims nothing that is not durable, and `Finished` is written last.

use std::path::{Path, PathBuf};

use disk::{Disk, bak_path, read_file, replace_file};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use store_dir::marker;

use crate::broker_facts::BrokerFacts;
use crate::error::ImportError;
use crate::source::{SourceStore, is_written, log_files, read_at};
use crate::source_reader::SourceCursor;
use crate::tables::run_id;
use crate::tally::{ByQueue, QueueTally};

/// This many bytes after the log's end are checksummed, to detect a later append.
const AFTER_END_BYTES: usize = 128;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ImportState {
    /// The root of the old store.
    pub(crate) source: PathBuf,
    pub(crate) stage: ImportStage,
    /// The log is copied and compared up to here.
    pub(crate) cursor: Option<SourceCursor>,
    /// The counts and checksums of the copied messages.
    pub(crate) queues: ByQueue<QueueTally>,
    /// What the running broker reported at the last dry run.
    #[serde(default)]
    pub(crate) running: BrokerFacts,
    /// Whether only RocketMQ's proxy checked the users.
    #[serde(default)]
    pub(crate) has_users_of_proxy: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ImportStage {
    /// No broker may start on the store.
    Copying,
    /// The store has everything.
    Finished(SourceEnd),
    /// The store is empty, and its replica copies the log from the imported replica.
    Joined(SourceEnd),
}

/// The end of the source's log when it was imported. It shows later whether RocketMQ has run again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SourceEnd {
    pub(crate) directory: PathBuf,
    /// The other directories of a log that has several.
    #[serde(default)]
    others: Vec<PathBuf>,
    position: u64,
    /// The start of the last written file, and the checksum of its bytes at the position.
    last_file: Option<(u64, u32)>,
    /// Identifies the last run of a broker with metadata in RocksDB.
    #[serde(default)]
    run: String,
}

impl SourceEnd {
    pub(crate) fn capture(disk: &dyn Disk, source: &SourceStore, position: u64) -> Result<Self, ImportError> {
        let mut others: Vec<PathBuf> = source.log_directories.iter().map(|path| absolute(path)).collect();
        let last_file = last_file(disk, &others, position)?;
        Ok(Self {
            directory: others.remove(0),
            others,
            position,
            last_file,
            run: run_id(disk, &source.root)?,
        })
    }

    /// Whether the log has grown since, or RocksDB was opened again in the store `root`. A log that was deleted, as a whole or in part,
    /// has not grown.
    pub(crate) fn has_changed(&self, disk: &dyn Disk, root: &Path) -> Result<bool, ImportError> {
        let has_run =
            || run_id(disk, root).map(|run| !self.run.is_empty() && !run.is_empty() && run != self.run);
        let directories = [std::slice::from_ref(&self.directory), &self.others].concat();
        Ok(match (last_file(disk, &directories, self.position)?, self.last_file) {
            (Some(now), Some(then)) => now.0 >= then.0 && (now != then || has_run()?),
            (now, _) => now.is_some(),
        })
    }
}

fn last_file(
    disk: &dyn Disk,
    directories: &[PathBuf],
    position: u64,
) -> Result<Option<(u64, u32)>, ImportError> {
    for file in log_files(disk, directories)?.iter().rev() {
        if is_written(disk, file)? {
            let after = read_at(disk, &file.path, position.saturating_sub(file.start), AFTER_END_BYTES)?;
            return Ok(Some((file.start, crc32fast::hash(&after))));
        }
    }
    Ok(None)
}

impl ImportState {
    pub(crate) fn new(source: &Path) -> Self {
        Self {
            source: absolute(source),
            stage: ImportStage::Copying,
            cursor: None,
            queues: ByQueue::new(),
            running: BrokerFacts::default(),
            has_users_of_proxy: false,
        }
    }

    pub(crate) fn load(disk: &dyn Disk, store: &Path) -> Result<Option<Self>, ImportError> {
        load_json(disk, &store.join(marker::IMPORT))
    }

    pub(crate) fn save(&self, disk: &dyn Disk, store: &Path) -> Result<(), ImportError> {
        save_json(disk, &store.join(marker::IMPORT), self)
    }
}

/// Reads a file of the import; `None` if it was never written. Without hard links, a file that is being replaced
/// briefly exists only as its backup.
pub(crate) fn load_json<T: DeserializeOwned>(disk: &dyn Disk, path: &Path) -> Result<Option<T>, ImportError> {
    let name = if disk.exists(path) { path.to_owned() } else { bak_path(path) };
    let Some(text) = read_file(disk, &name)?.filter(|text| !text.is_empty()) else { return Ok(None) };
    let malformed =
        |_| ImportError::Malformed { path: name, expected: "the JSON that mqbroker import writes" };
    serde_json::from_slice(&text).map_err(malformed)
}

pub(crate) fn save_json(disk: &dyn Disk, path: &Path, value: &impl Serialize) -> Result<(), ImportError> {
    let malformed = |_| ImportError::Malformed { path: path.to_owned(), expected: "paths in UTF-8" };
    Ok(replace_file(disk, path, &serde_json::to_vec(value).map_err(malformed)?)?)
}

pub(crate) fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).as_deref().unwrap_or(path).components().collect()
}
