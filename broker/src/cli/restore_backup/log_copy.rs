//! Copies a backup's commit log. A single pass verifies the checksums, checks a replica's entries, and copies.
//!
//! Until the copy is installed, its segments have the extension of unfinished repairs. So the existing store stays intact,
//! and its next start deletes them.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use disk::{Disk, Segments};
use raft_log::CopyCheck;
use store_dir::{OverlayDisk, WritableStoreDir, marker};

use super::backup::{Backup, BackupPart, LOG_DIR};
use super::error::{BackupError, io_error};
use super::target::{RestoreTarget, check_not_moved};
use crate::error::BrokerError;
use crate::log::OperationError;
use crate::log::raft::start_copy_check;
use crate::server::broker::StartParams;

/// The extension of the files that `disk::Segments` deletes when it opens a log.
const TEMP_EXTENSION: &str = "repaired";

/// A copy that is deleted unless it is installed.
pub(super) struct LogCopy {
    segments: Vec<PathBuf>,
    /// Checks the Raft entries for corruption as they are copied; `None` for a master without Raft.
    check: Option<CopyCheck>,
}

impl LogCopy {
    pub(super) fn create(
        start: &StartParams,
        backup: &Backup,
        target: &RestoreTarget,
        writable_dir: &mut WritableStoreDir,
    ) -> Result<Self, BackupError> {
        let mut copy = Self { segments: Vec::new(), check: start_check(start, backup) };
        let Self { segments, check } = &mut copy;
        backup.read(
            &format!("{}: copying", start.config.identity().broker),
            BackupPart::Log,
            &mut |name| {
                let name = name.with_extension(TEMP_EXTENSION);
                let path = target.path_of(&name);
                // An interrupted restore may have left this file.
                drop(fs::remove_file(&path));
                writable_dir.exclude_from_clear(&path);
                segments.push(path);
                target.create(writable_dir, &name).map(Some)
            },
            &mut |positions| check.iter_mut().for_each(|check| check.advance(positions.clone())),
        )?;
        Ok(copy)
    }

    /// Makes the copy the log of a store that has the backup's other files. Returns whether the copy is known to be intact.
    pub(super) fn install(mut self, writable_dir: &WritableStoreDir) -> Result<bool, BackupError> {
        check_not_moved(writable_dir)?;
        while let Some(path) = self.segments.pop() {
            fs::rename(&path, path.with_extension("")).map_err(io_error("rename", &path))?;
        }
        let Some(check) = self.check.take() else { return Ok(false) };
        let finished = check.finish(writable_dir.disk(), &writable_dir.facts().root.join(marker::RAFT));
        Ok(finished.map_err(OperationError::from).map_err(BrokerError::from)?)
    }
}

impl Drop for LogCopy {
    fn drop(&mut self) {
        self.segments.iter().for_each(|path| drop(fs::remove_file(path)));
    }
}

/// Returns `None` if the backup cannot be opened as a log; the later check of the copy then reports the error.
fn start_check(start: &StartParams, backup: &Backup) -> Option<CopyCheck> {
    if !start.config.raft.enabled {
        return None;
    }
    // The overlay keeps all writes in memory, so that opening the log does not change the backup.
    let disk: Arc<dyn Disk> = Arc::new(OverlayDisk::new(&start.disk, UNIX_EPOCH));
    let segment_bytes = start.config.store.commit_log_segment.0;
    let segments = Segments::open(Arc::clone(&disk), backup.directory.join(LOG_DIR), segment_bytes).ok()?;
    start_copy_check(&*disk, &backup.directory.join(marker::RAFT), segments)
}
